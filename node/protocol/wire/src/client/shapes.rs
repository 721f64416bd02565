//! The shape of each response that kafka-protocol can decode. `shape.rs` has the notation.
//!
//! Separate from the API table, because a client may call APIs that the daemon does not serve. The tests in
//! `hostile/responses.rs` compare every shape with kafka-protocol's decoder.

use super::Request;
use crate::messages as m;

/// Code that runs once for each type of request.
pub trait RequestVisitor {
    /// Runs for the request `R`.
    fn visit<R: Request>(&mut self);
}

macro_rules! responses {
    ($( $request:ident { $($since:literal.. $shape:literal),+ $(,)? } )+) => {
        /// The shape of the response body of an API key and version.
        pub(crate) fn response_shape(key: i16, version: i16) -> Option<&'static str> {
            let shapes: &[(i16, &str)] = match key {
                $( m::$request::KEY => &[$( ($since, $shape) ),+], )+
                _ => &[],
            };
            shapes.iter().rfind(|(since, _)| *since <= version).map(|(_, shape)| *shape)
        }

        /// Visits every request whose response can be decoded, ascending by key. For tests and fuzzing.
        pub fn each_request(visitor: &mut impl RequestVisitor) {
            $( visitor.visit::<m::$request>(); )+
        }
    };
}

// Each request, with the shapes of its response and the first version that has each shape.
responses! {
    ProduceRequest {
        3.. "[s[4288]]4", 5.. "[s[42888]]4", 8.. "[s[42888[4s]s]]4", 9.. "(S(42888(4ST)ST)T)4T",
        10.. "(S(42888(4ST)S<044T>)T)4<0(4S4ST)>", 13.. "(u(42888(4ST)S<044T>)T)4<0(4S4ST)>",
    }
    FetchRequest {
        4.. "4[s[4288[88]b]]", 5.. "4[s[42888[88]b]]", 7.. "424[s[42888[88]b]]", 11.. "424[s[42888[88]4b]]",
        12.. "424(S(42888(88T)4S<048T;144T;284T>)T)T", 13.. "424(u(42888(88T)4S<048T;144T;284T>)T)T",
        16.. "424(u(42888(88T)4S<048T;144T;284T>)T)<0(4S4ST)>",
    }
    ListOffsetsRequest { 1.. "[s[4288]]", 2.. "4[s[4288]]", 4.. "4[s[42884]]", 6.. "4(S(42884T)T)T" }
    MetadataRequest {
        0.. "[4s4][2s[244[4][4]]]", 1.. "[4s4s]4[2s1[244[4][4]]]", 2.. "[4s4s]s4[2s1[244[4][4]]]",
        3.. "4[4s4s]s4[2s1[244[4][4]]]", 5.. "4[4s4s]s4[2s1[244[4][4][4]]]", 7.. "4[4s4s]s4[2s1[2444[4][4][4]]]",
        8.. "4[4s4s]s4[2s1[2444[4][4][4]]4]4", 9.. "4(4S4ST)S4(2S1(2444(4)(4)(4)T)4T)4T",
        10.. "4(4S4ST)S4(2Su1(2444(4)(4)(4)T)4T)4T", 11.. "4(4S4ST)S4(2Su1(2444(4)(4)(4)T)4T)T",
        13.. "4(4S4ST)S4(2Su1(2444(4)(4)(4)T)4T)2T",
    }
    OffsetCommitRequest { 2.. "[s[42]]", 3.. "4[s[42]]", 8.. "4(S(42T)T)T", 10.. "4(u(42T)T)T" }
    OffsetFetchRequest {
        1.. "[s[48s2]]", 2.. "[s[48s2]]2", 3.. "4[s[48s2]]2", 5.. "4[s[484s2]]2", 6.. "4(S(484S2T)T)2T",
        8.. "4(S(S(484S2T)T)2T)T", 10.. "4(S(u(484S2T)T)2T)T",
    }
    FindCoordinatorRequest { 0.. "24s4", 1.. "42s4s4", 3.. "42S4S4T", 4.. "4(S4S42ST)T" }
    JoinGroupRequest {
        0.. "24sss[sb]", 2.. "424sss[sb]", 5.. "424sss[ssb]", 6.. "424SSS(SSST)T", 7.. "424SSSS(SSST)T", 9.. "424SSS1S(SSST)T",
    }
    HeartbeatRequest { 0.. "2", 1.. "42", 4.. "42T" }
    LeaveGroupRequest { 0.. "2", 1.. "42", 3.. "42[ss2]", 4.. "42(SS2T)T" }
    SyncGroupRequest { 0.. "2b", 1.. "42b", 4.. "42ST", 5.. "42SSST" }
    DescribeGroupsRequest {
        0.. "[2ssss[sssbb]]", 1.. "4[2ssss[sssbb]]", 3.. "4[2ssss[sssbb]4]", 4.. "4[2ssss[ssssbb]4]",
        5.. "4(2SSSS(SSSSSST)4T)T", 6.. "4(2SSSSS(SSSSSST)4T)T",
    }
    ListGroupsRequest { 0.. "2[ss]", 1.. "42[ss]", 3.. "42(SST)T", 4.. "42(SSST)T", 5.. "42(SSSST)T" }
    SaslHandshakeRequest { 0.. "2[s]" }
    ApiVersionsRequest { 0.. "2[222]", 1.. "2[222]4", 3.. "2(222T)4<0(S22T);18;2(S22T);31>" }
    CreateTopicsRequest { 2.. "4[s2s]", 5.. "4(S2S42(SS111T)<02>)T", 7.. "4(Su2S42(SS111T)<02>)T" }
    DeleteTopicsRequest { 1.. "4[s2]", 4.. "4(S2T)T", 5.. "4(S2ST)T", 6.. "4(Su2ST)T" }
    DeleteRecordsRequest { 0.. "4[s[482]]", 2.. "4(S(482T)T)T" }
    InitProducerIdRequest { 0.. "4282", 2.. "4282T", 6.. "428282T" }
    OffsetForLeaderEpochRequest { 2.. "4[s[2448]]", 4.. "4(S(2448T)T)T" }
    AddPartitionsToTxnRequest { 0.. "4[s[42]]", 3.. "4(S(42T)T)T", 4.. "42(S(S(42T)T)T)T" }
    AddOffsetsToTxnRequest { 0.. "42", 3.. "42T" }
    EndTxnRequest { 0.. "42", 3.. "42T", 5.. "4282T" }
    WriteTxnMarkersRequest { 1.. "(8(S(42T)T)T)T" }
    TxnOffsetCommitRequest { 0.. "4[s[42]]", 3.. "4(S(42T)T)T" }
    DescribeAclsRequest { 1.. "42s[1s1[ss11]]", 2.. "42S(1S1(SS11T)T)T" }
    CreateAclsRequest { 1.. "4[2s]", 2.. "4(2ST)T" }
    DeleteAclsRequest { 1.. "4[2s[2s1s1ss11]]", 2.. "4(2S(2S1S1SS11T)T)T" }
    DescribeConfigsRequest { 1.. "4[2s1s[ss111[ss1]]]", 3.. "4[2s1s[ss111[ss1]1s]]", 4.. "4(2S1S(SS111(SS1T)1ST)T)T" }
    AlterConfigsRequest { 0.. "4[2s1s]", 2.. "4(2S1ST)T" }
    AlterReplicaLogDirsRequest { 1.. "4[s[42]]", 2.. "4(S(42T)T)T" }
    DescribeLogDirsRequest {
        1.. "4[2s[s[4881]]]", 2.. "4(2S(S(4881T)T)T)T", 3.. "42(2S(S(4881T)T)T)T", 4.. "42(2S(S(4881T)T)88T)T",
    }
    SaslAuthenticateRequest { 0.. "2sb", 1.. "2sb8", 2.. "2SS8T" }
    CreatePartitionsRequest { 0.. "4[s2s]", 2.. "4(S2ST)T" }
    CreateDelegationTokenRequest { 1.. "2ss888sb4", 2.. "2SS888SS4T", 3.. "2SSSS888SS4T" }
    RenewDelegationTokenRequest { 1.. "284", 2.. "284T" }
    ExpireDelegationTokenRequest { 1.. "284", 2.. "284T" }
    DescribeDelegationTokenRequest { 1.. "2[ss888sb[ss]]4", 2.. "2(SS888SS(SST)T)4T", 3.. "2(SSSS888SS(SST)T)4T" }
    DeleteGroupsRequest { 0.. "4[s2]", 2.. "4(S2T)T" }
    ElectLeadersRequest { 0.. "4[s[42s]]", 1.. "42[s[42s]]", 2.. "42(S(42ST)T)T" }
    IncrementalAlterConfigsRequest { 0.. "4[2s1s]", 1.. "4(2S1ST)T" }
    AlterPartitionReassignmentsRequest { 0.. "42S(S(42ST)T)T", 1.. "412S(S(42ST)T)T" }
    ListPartitionReassignmentsRequest { 0.. "42S(S(4(4)(4)(4)T)T)T" }
    OffsetDeleteRequest { 0.. "24[s[42]]" }
    DescribeClientQuotasRequest { 0.. "42s[[ss][s8]]", 1.. "42S((SST)(S8T)T)T" }
    AlterClientQuotasRequest { 0.. "4[2s[ss]]", 1.. "4(2S(SST)T)T" }
    DescribeUserScramCredentialsRequest { 0.. "42S(S2S(14T)T)T" }
    AlterUserScramCredentialsRequest { 0.. "4(S2ST)T" }
    VoteRequest { 0.. "2(S(42441T)T)T", 1.. "2(S(42441T)T)<0(4S2T)>" }
    BeginQuorumEpochRequest { 0.. "2[s[4244]]", 1.. "2(S(4244T)T)<0(4S2T)>" }
    EndQuorumEpochRequest { 0.. "2[s[4244]]", 1.. "2(S(4244T)T)<0(4S2T)>" }
    DescribeQuorumRequest {
        0.. "2(S(42448(48T)(48T)T)T)T", 1.. "2(S(42448(4888T)(4888T)T)T)T", 2.. "2S(S(42S448(4u888T)(4u888T)T)T)(4(SS2T)T)T",
    }
    AlterPartitionRequest { 2.. "42(u(4244(4)14T)T)T" }
    UpdateFeaturesRequest { 0.. "42S(S2ST)T", 2.. "42ST" }
    EnvelopeRequest { 0.. "S2T" }
    FetchSnapshotRequest { 0.. "42(S(4284T88S<044T>)T)T", 1.. "42(S(4284T88S<044T>)T)<0(4S2T)>" }
    DescribeClusterRequest { 0.. "42SS4(4S4ST)4T", 1.. "42S1S4(4S4ST)4T", 2.. "42S1S4(4S4S1T)4T" }
    DescribeProducersRequest { 0.. "4(S(42S(844848T)T)T)T" }
    BrokerRegistrationRequest { 0.. "428T" }
    BrokerHeartbeatRequest { 0.. "42111T" }
    UnregisterBrokerRequest { 0.. "42ST" }
    DescribeTransactionsRequest { 0.. "4(2SS4882(S(4)T)T)T" }
    ListTransactionsRequest { 0.. "42(S)(S8ST)T" }
    AllocateProducerIdsRequest { 0.. "4284T" }
    ConsumerGroupHeartbeatRequest { 0.. "42SS44?{(u(4)T)T}T" }
    ConsumerGroupDescribeRequest {
        0.. "4(2SSS44S(SSS4SS(S)S(uS(4)T)T(uS(4)T)TT)4T)T", 1.. "4(2SSS44S(SSS4SS(S)S(uS(4)T)T(uS(4)T)T1T)4T)T",
    }
    ControllerRegistrationRequest { 0.. "42ST" }
    GetTelemetrySubscriptionsRequest { 0.. "42u4(1)441(S)T" }
    PushTelemetryRequest { 0.. "42T" }
    AssignReplicasToDirsRequest { 0.. "42(u(u(42T)T)T)T" }
    ListConfigResourcesRequest { 0.. "42(ST)T", 1.. "42(S1T)T" }
    DescribeTopicPartitionsRequest { 0.. "4(2Su1(2444(4)(4)(4)(4)(4)T)4T)?{S4T}T" }
    ShareGroupHeartbeatRequest { 1.. "42SS44?{(u(4)T)T}T" }
    ShareGroupDescribeRequest { 1.. "4(2SSS44S(SS4SS(S)(uS(4)T)TT)4T)T" }
    ShareFetchRequest { 1.. "42S4(u(42S2S44TS(882T)T)T)(4S4ST)T" }
    ShareAcknowledgeRequest { 1.. "42S(u(42S44TT)T)(4S4ST)T", 2.. "42S4(u(42S44TT)T)(4S4ST)T" }
    AddRaftVoterRequest { 0.. "42ST" }
    RemoveRaftVoterRequest { 0.. "42ST" }
    UpdateRaftVoterRequest { 0.. "42<044S4T>" }
    InitializeShareGroupStateRequest { 0.. "(u(42ST)T)T" }
    ReadShareGroupStateRequest { 0.. "(u(42S48(8812T)T)T)T" }
    WriteShareGroupStateRequest { 0.. "(u(42ST)T)T" }
    DeleteShareGroupStateRequest { 0.. "(u(42ST)T)T" }
    ReadShareGroupStateSummaryRequest { 0.. "(u(42S448T)T)T", 1.. "(u(42S4484T)T)T" }
    StreamsGroupHeartbeatRequest {
        0.. "42SS4444(1ST)(S(4)T)(S(4)T)(S(4)T)4(S2T(S(4)T)(S(4)T)T)T",
        1.. "42SS4448(1ST)(S(4)T)(S(4)T)(S(4)T)14(S2T(S(4)T)(S(4)T)T)T",
    }
    StreamsGroupDescribeRequest {
        0.. "4(2SSS44?{4(S(S)(S)(S42(SST)T)(S42(SST)T)T)T}(S4SSSS4S?{S2T}(SST)(S48T)(S48T)(S(4)T)(S(4)T)(S(4)T)T(S(4)T)(S(4)T)(S(4)T)T1T)4T)T",
        1.. "4(2SSS44?{4(S(S)(S)(S42(SST)T)(S42(SST)T)T)T}(S4SSSS4S?{S2T}(SST)(S48T)(S48T)(S(4)T)(S(4)T)(S(4)T)T(S(4)T)(S(4)T)(S(4)T)T1T)4\
             ?{(S(S1(S)S(S)(S)T)T)(S1(S)S(S)(S)TS1(S)S(S)(S)TT)T}1ST)T",
    }
    DescribeShareGroupOffsetsRequest { 0.. "4(S(Su(4842ST)T)2ST)T", 1.. "4(S(Su(48482ST)T)2ST)T" }
    AlterShareGroupOffsetsRequest { 0.. "42S(Su(42ST)T)T" }
    DeleteShareGroupOffsetsRequest { 0.. "42S(Su2ST)T" }
    UnregisterControllerRequest { 0.. "42ST" }
}
