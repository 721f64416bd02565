//! The table of APIs: every fact about each supported request.
//!
//! `ApiVersions`, decoding, encoding, dispatch (`with_request!`), the broker's request loop, size limits,
//! authorisation and the table in docs/apis.md use it. An API is added only when the daemon has a handler for
//! it, so every advertised API works.
//!
//! CONTRIBUTING.md lists the steps to add an API. The shape tests compare the shapes of a row (see `shape.rs`) with
//! kafka-protocol.
//!
//! These columns are optional. They stand in this order before `at most`:
//!
//! | column | field | without it |
//! |---|---|---|
//! | `before authentication` | [`Row::before_authentication`] | the client must be authenticated |
//! | `without throttle_time` | | the response has a throttle time |
//! | `overlaps others` | [`Row::overlaps`] | the request waits for earlier responses |
//! | `waits ForRecords` | [`Row::wait`] | [`Wait::Short`] |
//! | `shard memory Never` | [`Row::needs_shard_memory`] | [`ShardMemory::IfLarge`] |

use bytes::{Bytes, BytesMut};
use flowstone_types::AclOperation;
use kafka_protocol::protocol::{Decodable, Encodable, HeaderVersion};

use crate::api::{
    ApiRequest, LISTS, LOGIN, Listener, Need, On, RECORDS, Row, RunsOn, SMALL, ShardMemory, Wait,
};
use crate::{add_voter, messages as m, newest, release_4_4, transactions};

/// Sets the throttle time of a response. The third argument is there if the response has none.
macro_rules! set_throttle_time {
    ($response:ident, $ms:ident) => {
        $response.throttle_time_ms = $ms
    };
    ($response:ident, $ms:ident, $without:ident) => {{
        let _ = $response;
    }};
}

macro_rules! apis {
    ($(
        $key:literal $name:ident($request:ident => $response:ident) $lowest:literal..=$highest:literal,
        advertised from $advertised:literal, $listener:ident, $runs_on:ident,
        $(before $authentication:ident,)? $(without $throttle_time:ident,)?
        $(overlaps $others:ident,)? $(waits $wait:ident,)? $(shard memory $memory:ident,)? at most $limit:ident,
        needs { $( $($when:literal:)? $($operation:ident $on:ident)|+; )* },
        $about:literal,
        { $($since:literal.. $shape:literal),+ };
    )+) => {
        /// The supported APIs. The number is the API key.
        #[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
        #[repr(i16)]
        pub enum Api {
            $( #[doc = $about] $name = $key, )+
        }

        impl Api {
            /// Every supported API, ascending by key.
            pub const ALL: &[Self] = &[$( Self::$name ),+];

            /// The API with this key.
            pub const fn from_key(key: i16) -> Option<Self> {
                match key {
                    $( $key => Some(Self::$name), )+
                    _ => None,
                }
            }

            /// The row of this API.
            pub const fn row(self) -> &'static Row {
                match self {
                    $( Self::$name => const { &Row {
                        api: Self::$name,
                        name: stringify!($name),
                        lowest: $lowest,
                        highest: $highest,
                        advertised_lowest: $advertised,
                        listener: Listener::$listener,
                        runs_on: RunsOn::$runs_on,
                        before_authentication: false $(|| stringify!($authentication).len() > 0)?,
                        overlaps: false $(|| stringify!($others).len() > 0)?,
                        wait: [$( Wait::$wait, )? Wait::Short][0],
                        needs_shard_memory: [$( ShardMemory::$memory, )? ShardMemory::IfLarge][0],
                        request_bytes_max: $limit,
                        needs: &[$( Need {
                            when: concat!($($when)?),
                            any_of: &[$( (AclOperation::$operation, On::$on) ),+],
                        } ),*],
                        about: $about,
                        shapes: &[$( ($since, $shape) ),+],
                    } }, )+
                }
            }

            /// The version that kafka-protocol must use for `version`. It differs if Kafka gave a new number to
            /// an unchanged format and kafka-protocol does not know it yet. Versions with a new format are in
            /// `newest.rs` and `release_4_4.rs`.
            fn codec_version(self, version: i16) -> i16 {
                match self {
                    Self::ListOffsets => version.min(10), // 11 adds a special time (KIP-1023).
                    Self::DescribeLogDirs => version.min(4), // 5 changes the response's body.
                    Self::WriteTxnMarkers => 1,              // 2 changes the request's body.
                    Self::AddRaftVoter => 0,                 // 1 changes the request's body.
                    Self::ApiVersions => version.min(4),     // 5 changes the request's body.
                    Self::DeleteGroups => version.min(2),    // 3 changes the response's body.
                    Self::TxnOffsetCommit => version.min(5), // 6 changes both bodies.
                    _ => version,
                }
            }

            /// The version of the request header for `version` (1, or 2 with tagged fields).
            pub fn request_header_version(self, version: i16) -> i16 {
                let version = self.codec_version(version);
                match self {
                    $( Self::$name => m::$request::header_version(version), )+
                }
            }

            /// The version of the response header for `version` (0, or 1 with tagged fields).
            pub fn response_header_version(self, version: i16) -> i16 {
                let version = self.codec_version(version);
                match self {
                    $( Self::$name => m::$response::header_version(version), )+
                }
            }
        }

        /// A decoded request. The daemon dispatches on it.
        #[derive(Clone, PartialEq, Debug)]
        pub enum RequestBody {
            $( #[doc = $about] $name(m::$request), )+
        }

        impl RequestBody {
            /// Decodes a body whose shape was checked.
            pub(crate) fn decode(api: Api, version: i16, body: &mut Bytes) -> Result<Self, String> {
                match (api, version) {
                    (Api::OffsetCommit, 10..) => {
                        return newest::offset_commit(version, body).map(Self::OffsetCommit);
                    }
                    (Api::OffsetFetch, 10..) => {
                        return newest::offset_fetch(version, body).map(Self::OffsetFetch);
                    }
                    (Api::WriteTxnMarkers, _) => {
                        return transactions::markers(version, body).map(Self::WriteTxnMarkers);
                    }
                    (Api::ApiVersions, 5..) => {
                        return release_4_4::api_versions(version, body).map(Self::ApiVersions);
                    }
                    (Api::TxnOffsetCommit, 6..) => {
                        return release_4_4::txn_commit(version, body).map(Self::TxnOffsetCommit);
                    }
                    (Api::AddRaftVoter, 1..) => return add_voter::read(body).map(Self::AddRaftVoter),
                    _ => {}
                }
                let version = api.codec_version(version);
                match api {
                    $( Api::$name => m::$request::decode(body, version).map(Self::$name), )+
                }
                .map_err(|error| format!("{error:#}"))
            }

            /// Appends the body, encoded as a client does.
            pub(crate) fn encode(&self, version: i16, buffer: &mut BytesMut) -> Result<(), String> {
                match (self, version) {
                    (Self::OffsetCommit(request), 10..) => {
                        return newest::put_offset_commit(request, version, buffer);
                    }
                    (Self::OffsetFetch(request), 10..) => {
                        return newest::put_offset_fetch(request, version, buffer);
                    }
                    (Self::WriteTxnMarkers(request), _) => {
                        return transactions::put_markers(request, version, buffer);
                    }
                    (Self::ApiVersions(request), 5..) => {
                        return release_4_4::put_api_versions(request, version, buffer);
                    }
                    (Self::TxnOffsetCommit(request), 6..) => {
                        return release_4_4::put_txn_commit(request, version, buffer);
                    }
                    (Self::AddRaftVoter(request), _) => return add_voter::put(request, version, buffer),
                    _ => {}
                }
                let version = self.api().codec_version(version);
                match self {
                    $( Self::$name(request) => request.encode(buffer, version), )+
                }
                .map_err(|error| format!("{error:#}"))
            }

            /// The API of this request.
            pub const fn api(&self) -> Api {
                match self {
                    $( Self::$name(_) => Api::$name, )+
                }
            }
        }

        /// A response that is ready to be encoded.
        #[derive(Clone, PartialEq, Debug)]
        pub enum ResponseBody {
            $( #[doc = $about] $name(m::$response), )+
        }

        impl ResponseBody {
            /// Decodes a response body, for tools that compare our codec with others. DescribeLogDirs works
            /// only below version 5, because the fields of version 5 are only written. The peer is trusted, as
            /// in [`crate::client`].
            pub fn decode(api: Api, version: i16, body: &mut Bytes) -> Result<Self, String> {
                match (api, version) {
                    (Api::DeleteGroups, 3..) => {
                        return release_4_4::deleted_groups(version, body).map(Self::DeleteGroups);
                    }
                    (Api::TxnOffsetCommit, 6..) => {
                        return release_4_4::txn_committed(version, body).map(Self::TxnOffsetCommit);
                    }
                    _ => {}
                }
                let version = api.codec_version(version);
                match api {
                    $( Api::$name => m::$response::decode(body, version).map(Self::$name), )+
                }
                .map_err(|error| format!("{error:#}"))
            }

            /// The API of this response.
            pub const fn api(&self) -> Api {
                match self {
                    $( Self::$name(_) => Api::$name, )+
                }
            }

            /// Tells the client for how long it is throttled. Some responses, and some versions of others, cannot.
            pub fn set_throttle_time(&mut self, ms: i32) {
                match self {
                    $( Self::$name(response) => {
                        set_throttle_time!(response, ms $(, $throttle_time)?);
                    } )+
                }
            }

            /// Appends the body to `buffer`, records included.
            pub(crate) fn encode(&self, version: i16, buffer: &mut BytesMut) -> Result<(), String> {
                match (self, version) {
                    (Self::DescribeLogDirs(response), 5..) => {
                        return newest::describe_log_dirs(response, buffer);
                    }
                    (Self::DeleteGroups(response), 3..) => {
                        return release_4_4::put_deleted_groups(response, version, buffer);
                    }
                    (Self::TxnOffsetCommit(response), 6..) => {
                        return release_4_4::put_txn_committed(response, version, buffer);
                    }
                    _ => {}
                }
                let version = self.api().codec_version(version);
                match self {
                    $( Self::$name(response) => response.encode(buffer, version), )+
                }
                .map_err(|error| format!("{error:#}"))
            }
        }

        /// Evaluates an expression with the request in a [`RequestBody`], which has another type for each API:
        /// `with_request!(body, request => answer(request))`.
        #[macro_export]
        macro_rules! with_request {
            ($body:expr, $each:ident => $work:expr) => {
                match $body {
                    $( $crate::RequestBody::$name($each) => $work, )+
                }
            };
        }

        $( impl ApiRequest for m::$request {
            const API: Api = Api::$name;
            type Response = m::$response;
        } )+

        $( impl From<m::$response> for ResponseBody {
            fn from(response: m::$response) -> Self {
                Self::$name(response)
            }
        } )+
    };
}

apis! {
    0 Produce(ProduceRequest => ProduceResponse) 3..=13, advertised from 0, Broker, Broker,
        overlaps others, shard memory Always, at most RECORDS,
        needs { Write Topic; "a transaction": Write TransactionalId; },
        "Append record batches; acks 0, 1 and all; topic ids since 13",
        { 3.. "s24[s[4b]]", 9.. "S24(S(4ST)T)T", 13.. "S24(u(4ST)T)T" };
    1 Fetch(FetchRequest => FetchResponse) 4..=18, advertised from 4, Broker, Broker,
        waits ForRecords, shard memory Never, at most LISTS,
        needs { "a consumer": Read Topic; "a follower": ClusterAction Cluster; },
        "Read record batches; long poll, sessions, topic ids since 13",
        {
            4.. "44441[s[484]]", 5.. "44441[s[4884]]", 7.. "4444144[s[4884]][s[4]]",
            9.. "4444144[s[44884]][s[4]]", 11.. "4444144[s[44884]][s[4]]s",
            12.. "4444144(S(448484T)T)(S(4)T)S<0S>", 13.. "4444144(u(448484T)T)(u(4)T)S<0S>",
            15.. "444144(u(448484T)T)(u(4)T)S<0S;148T>",
            17.. "444144(u(448484<0u>)T)(u(4)T)S<0S;148T>",
            18.. "444144(u(448484<0u;18>)T)(u(4)T)S<0S;148T>"
        };
    2 ListOffsets(ListOffsetsRequest => ListOffsetsResponse) 1..=11, advertised from 1, Broker, Broker,
        shard memory Never, at most LISTS,
        needs { Describe Topic; },
        "Offsets by time: earliest, latest, greatest timestamp, any timestamp",
        {
            1.. "4[s[48]]", 2.. "41[s[48]]", 4.. "41[s[448]]", 6.. "41(S(448T)T)T",
            10.. "41(S(448T)T)4T"
        };
    3 Metadata(MetadataRequest => MetadataResponse) 0..=13, advertised from 0, Broker, Broker,
        at most LISTS,
        needs { Describe Topic; "a missing topic that is created": Create Cluster | Create Topic; },
        "Brokers, topics and their leaders; creates topics where that is on",
        {
            0.. "[s]", 4.. "[s]1", 8.. "[s]111", 9.. "(ST)111T", 10.. "(uST)111T", 11.. "(uST)11T"
        };
    8 OffsetCommit(OffsetCommitRequest => OffsetCommitResponse) 2..=10, advertised from 2, Broker, Broker,
        at most LISTS,
        needs { Read Group; Read Topic; },
        "Keep a group's position; topic ids since 10",
        {
            2.. "s4s8[s[48s]]", 5.. "s4s[s[48s]]", 6.. "s4s[s[484s]]", 7.. "s4ss[s[484s]]",
            8.. "S4SS(S(484ST)T)T", 10.. "S4SS(u(484ST)T)T"
        };
    9 OffsetFetch(OffsetFetchRequest => OffsetFetchResponse) 1..=10, advertised from 1, Broker, Broker,
        at most LISTS,
        needs { Describe Group; Describe Topic; },
        "A group's position, for several groups since 8; topic ids since 10",
        {
            1.. "s[s[4]]", 6.. "S(S(4)T)T", 7.. "S(S(4)T)1T", 8.. "(S(S(4)T)T)1T",
            9.. "(SS4(S(4)T)T)1T", 10.. "(SS4(u(4)T)T)1T"
        };
    10 FindCoordinator(FindCoordinatorRequest => FindCoordinatorResponse) 0..=6, advertised from 0, Broker, Broker,
        at most LISTS,
        needs {
            "a group": Describe Group;
            "a transactional id": Describe TransactionalId;
            "a share group's state": ClusterAction Cluster;
        },
        "Which broker coordinates a group, a transactional id or a share partition",
        { 0.. "s", 1.. "s1", 3.. "S1T", 4.. "1(S)T" };
    11 JoinGroup(JoinGroupRequest => JoinGroupResponse) 0..=9, advertised from 0, Broker, Broker,
        waits ForMembers, at most LISTS,
        needs { Read Group; },
        "Enter a classic group; static members since 5",
        {
            0.. "s4ss[sb]", 1.. "s44ss[sb]", 5.. "s44sss[sb]", 6.. "S44SSS(SST)T",
            8.. "S44SSS(SST)ST"
        };
    12 Heartbeat(HeartbeatRequest => HeartbeatResponse) 0..=4, advertised from 0, Broker, Broker,
        at most SMALL,
        needs { Read Group; },
        "Stay in a classic group",
        { 0.. "s4s", 3.. "s4ss", 4.. "S4SST" };
    13 LeaveGroup(LeaveGroupRequest => LeaveGroupResponse) 0..=5, advertised from 0, Broker, Broker,
        at most LISTS,
        needs { Read Group; },
        "Leave a classic group, or have members leave",
        { 0.. "ss", 3.. "s[ss]", 4.. "S(SST)T", 5.. "S(SSST)T" };
    14 SyncGroup(SyncGroupRequest => SyncGroupResponse) 0..=5, advertised from 0, Broker, Broker,
        waits ForMembers, at most LISTS,
        needs { Read Group; },
        "Hand out and get a classic group's assignment",
        { 0.. "s4s[sb]", 3.. "s4ss[sb]", 4.. "S4SS(SST)T", 5.. "S4SSSS(SST)T" };
    15 DescribeGroups(DescribeGroupsRequest => DescribeGroupsResponse) 0..=6, advertised from 0, Broker, Broker,
        at most LISTS,
        needs { Describe Group; },
        "State and members of classic groups",
        { 0.. "[s]", 3.. "[s]1", 5.. "(S)1T" };
    16 ListGroups(ListGroupsRequest => ListGroupsResponse) 0..=5, advertised from 0, Broker, Broker,
        at most SMALL,
        needs { Describe Cluster | Describe Group; },
        "All groups, by state since 4 and by type since 5",
        { 0.. "", 3.. "T", 4.. "(S)T", 5.. "(S)(S)T" };
    17 SaslHandshake(SaslHandshakeRequest => SaslHandshakeResponse) 0..=1, advertised from 0, BrokerAndController, Broker,
        before authentication, without throttle_time, at most SMALL,
        needs {},
        "Choose the SASL mechanism",
        { 0.. "s" };
    18 ApiVersions(ApiVersionsRequest => ApiVersionsResponse) 0..=5, advertised from 0, BrokerAndController, Broker,
        before authentication, at most SMALL,
        needs {},
        "This table, and the features; any version is answered",
        { 0.. "", 3.. "SST", 5.. "SSS4T" };
    19 CreateTopics(CreateTopicsRequest => CreateTopicsResponse) 2..=7, advertised from 2, BrokerAndController, Controller,
        at most LISTS,
        needs { Create Cluster | Create Topic; "the configs in the response": DescribeConfigs Topic; },
        "New topics, with configs and placement, or only checked",
        { 2.. "[s42[4[4]][ss]]41", 5.. "(S42(4(4)T)(SST)T)41T" };
    20 DeleteTopics(DeleteTopicsRequest => DeleteTopicsResponse) 1..=6, advertised from 1, BrokerAndController, Controller,
        at most LISTS,
        needs { Delete Topic | Delete Cluster; }, // An ACL for ALL on the cluster is enough.
        "Delete topics by name, or by id since 6",
        { 1.. "[s]4", 4.. "(S)4T", 6.. "(SuT)4T" };
    21 DeleteRecords(DeleteRecordsRequest => DeleteRecordsResponse) 0..=2, advertised from 0, Broker, Broker,
        at most LISTS,
        needs { Delete Topic; },
        "Drop the records below an offset",
        { 0.. "[s[48]]4", 2.. "(S(48T)T)4T" };
    22 InitProducerId(InitProducerIdRequest => InitProducerIdResponse) 0..=5, advertised from 0, Broker, Broker,
        at most SMALL,
        needs {
            "a transactional producer": Write TransactionalId;
            "an idempotent producer": IdempotentWrite Cluster | Write AnyTopic;
        },
        "An id and an epoch for an idempotent or transactional producer",
        { 0.. "s4", 2.. "S4T", 3.. "S482T" };
    23 OffsetForLeaderEpoch(OffsetForLeaderEpochRequest => OffsetForLeaderEpochResponse) 2..=4, advertised from 2, Broker, Broker,
        shard memory Never, at most LISTS,
        needs { Describe Topic | ClusterAction Cluster; },
        "Where a leader's epoch ended",
        { 2.. "[s[444]]", 3.. "4[s[444]]", 4.. "4(S(444T)T)T" };
    24 AddPartitionsToTxn(AddPartitionsToTxnRequest => AddPartitionsToTxnResponse) 0..=5, advertised from 0, Broker, Broker,
        at most LISTS,
        needs {
            "a producer": Write TransactionalId;
            "a producer": Write Topic;
            "a broker": ClusterAction Cluster;
        },
        "Add partitions to a transaction; from brokers, also to verify them, since 4",
        { 0.. "s82[s[4]]", 3.. "S82(S(4)T)T", 4.. "(S821(S(4)T)T)T" };
    25 AddOffsetsToTxn(AddOffsetsToTxnRequest => AddOffsetsToTxnResponse) 0..=4, advertised from 0, Broker, Broker,
        at most SMALL,
        needs { Write TransactionalId; Read Group; },
        "Add a group's offsets to a transaction",
        { 0.. "s82s", 3.. "S82ST" };
    26 EndTxn(EndTxnRequest => EndTxnResponse) 0..=5, advertised from 0, Broker, Broker,
        at most SMALL,
        needs { Write TransactionalId; },
        "Commit or abort a transaction; a new epoch for each since 5",
        { 0.. "s821", 3.. "S821T" };
    27 WriteTxnMarkers(WriteTxnMarkersRequest => WriteTxnMarkersResponse) 1..=2, advertised from 1, Broker, Broker,
        without throttle_time, at most LISTS,
        needs { Alter Cluster | ClusterAction Cluster; },
        "End a transaction in partitions",
        { 1.. "(821(S(4)T)4T)T", 2.. "(821(S(4)T)41T)T" };
    28 TxnOffsetCommit(TxnOffsetCommitRequest => TxnOffsetCommitResponse) 0..=6, advertised from 0, Broker, Broker,
        at most LISTS,
        needs { Write TransactionalId; Read Group; Read Topic; },
        "Commit a group's offsets in a transaction; topic ids since 6",
        { 0.. "ss82[s[48s]]", 2.. "ss82[s[484s]]", 3.. "SS824SS(S(484ST)T)T", 6.. "SS824SS(u(484ST)T)T" };
    29 DescribeAcls(DescribeAclsRequest => DescribeAclsResponse) 1..=3, advertised from 1, BrokerAndController, Broker,
        at most SMALL,
        needs { Describe Cluster; },
        "ACLs by resource, principal, host, operation and permission",
        { 1.. "1s1ss11", 2.. "1S1SS11T" };
    30 CreateAcls(CreateAclsRequest => CreateAclsResponse) 1..=3, advertised from 1, BrokerAndController, Controller,
        at most LISTS,
        needs { Alter Cluster; },
        "Add ACLs",
        { 1.. "[1s1ss11]", 2.. "(1S1SS11T)T" };
    31 DeleteAcls(DeleteAclsRequest => DeleteAclsResponse) 1..=3, advertised from 1, BrokerAndController, Controller,
        at most LISTS,
        needs { Alter Cluster; },
        "Remove the ACLs that filters select",
        { 1.. "[1s1ss11]", 2.. "(1S1SS11T)T" };
    32 DescribeConfigs(DescribeConfigsRequest => DescribeConfigsResponse) 1..=4, advertised from 1, BrokerAndController, Broker,
        at most LISTS,
        needs {
            "topics": DescribeConfigs Topic;
            "groups": DescribeConfigs Group;
            "other resources": DescribeConfigs Cluster;
        },
        "Configs with their sources, synonyms, types and documentation",
        { 1.. "[1s[s]]1", 3.. "[1s[s]]11", 4.. "(1S(S)T)11T" };
    33 AlterConfigs(AlterConfigsRequest => AlterConfigsResponse) 0..=2, advertised from 0, BrokerAndController, Controller,
        at most LISTS,
        needs {
            "topics": AlterConfigs Topic;
            "groups": AlterConfigs Group;
            "other resources": AlterConfigs Cluster;
        },
        "Replace all configs of a topic or broker (the old way)",
        { 0.. "[1s[ss]]1", 2.. "(1S(SST)T)1T" };
    34 AlterReplicaLogDirs(AlterReplicaLogDirsRequest => AlterReplicaLogDirsResponse) 1..=2, advertised from 1, Broker, Broker,
        at most LISTS,
        needs { Alter Cluster; },
        "Move replicas to other data directories of their broker",
        { 1.. "[s[s[4]]]", 2.. "(S(S(4)T)T)T" };
    35 DescribeLogDirs(DescribeLogDirsRequest => DescribeLogDirsResponse) 1..=5, advertised from 1, Broker, Broker,
        at most LISTS,
        needs { Describe Cluster; },
        "Sizes of data directories and of the partitions in them",
        { 1.. "[s[4]]", 2.. "(S(4)T)T" };
    36 SaslAuthenticate(SaslAuthenticateRequest => SaslAuthenticateResponse) 0..=2, advertised from 0, BrokerAndController, Broker,
        before authentication, without throttle_time, at most LOGIN,
        needs {},
        "SASL authentication messages; session lifetimes since 1",
        { 0.. "b", 2.. "ST" };
    37 CreatePartitions(CreatePartitionsRequest => CreatePartitionsResponse) 0..=3, advertised from 0, BrokerAndController, Controller,
        at most LISTS,
        needs { Alter Topic; },
        "More partitions for a topic",
        { 0.. "[s4[[4]]]41", 2.. "(S4((4)T)T)41T" };
    38 CreateDelegationToken(CreateDelegationTokenRequest => CreateDelegationTokenResponse) 1..=3, advertised from 1, BrokerAndController, Controller,
        at most SMALL,
        needs { "a token for another owner": CreateTokens User; },
        "A new delegation token; for another owner since 3",
        { 1.. "[ss]8", 2.. "(SST)8T", 3.. "SS(SST)8T" };
    39 RenewDelegationToken(RenewDelegationTokenRequest => RenewDelegationTokenResponse) 1..=2, advertised from 1, BrokerAndController, Controller,
        at most SMALL,
        needs {},
        "Extend the life of a delegation token, by its owner or a renewer",
        { 1.. "b8", 2.. "S8T" };
    40 ExpireDelegationToken(ExpireDelegationTokenRequest => ExpireDelegationTokenResponse) 1..=2, advertised from 1, BrokerAndController, Controller,
        at most SMALL,
        needs {},
        "End a delegation token, by its owner or a renewer",
        { 1.. "b8", 2.. "S8T" };
    41 DescribeDelegationToken(DescribeDelegationTokenRequest => DescribeDelegationTokenResponse) 1..=3, advertised from 1, BrokerAndController, Broker,
        at most SMALL,
        needs { "tokens of others": Describe DelegationToken | DescribeTokens User; },
        "Delegation tokens, with their secrets",
        { 1.. "[ss]", 2.. "(SST)T" };
    42 DeleteGroups(DeleteGroupsRequest => DeleteGroupsResponse) 0..=3, advertised from 0, Broker, Broker,
        at most LISTS,
        needs { Delete Group; },
        "Delete empty groups",
        { 0.. "[s]", 2.. "(S)T" };
    43 ElectLeaders(ElectLeadersRequest => ElectLeadersResponse) 0..=2, advertised from 0, BrokerAndController, Controller,
        at most LISTS,
        needs { Alter Cluster; },
        "Elect the preferred replicas as leaders, or any replica where there is no leader",
        { 0.. "[s[4]]4", 1.. "1[s[4]]4", 2.. "1(S(4)T)4T" };
    44 IncrementalAlterConfigs(IncrementalAlterConfigsRequest => IncrementalAlterConfigsResponse) 0..=1, advertised from 0, BrokerAndController, Controller,
        at most LISTS,
        needs {
            "topics": AlterConfigs Topic;
            "groups": AlterConfigs Group;
            "other resources": AlterConfigs Cluster;
        },
        "Set, delete, append to and subtract from configs",
        { 0.. "[1s[s1s]]1", 1.. "(1S(S1ST)T)1T" };
    45 AlterPartitionReassignments(AlterPartitionReassignmentsRequest => AlterPartitionReassignmentsResponse) 0..=1, advertised from 0, BrokerAndController, Controller,
        at most LISTS,
        needs { Alter Cluster; },
        "Move partitions to other brokers, or stop doing so",
        { 0.. "4(S(4(4)T)T)T", 1.. "41(S(4(4)T)T)T" };
    46 ListPartitionReassignments(ListPartitionReassignmentsRequest => ListPartitionReassignmentsResponse) 0..=0, advertised from 0, BrokerAndController, Controller,
        at most LISTS,
        needs { Describe Cluster; },
        "Partitions that are being moved to other brokers",
        { 0.. "4(S(4)T)T" };
    47 OffsetDelete(OffsetDeleteRequest => OffsetDeleteResponse) 0..=0, advertised from 0, Broker, Broker,
        at most LISTS,
        needs { Delete Group; Read Topic; },
        "Forget a group's position in some topics",
        { 0.. "s[s[4]]" };
    48 DescribeClientQuotas(DescribeClientQuotasRequest => DescribeClientQuotasResponse) 0..=1, advertised from 0, Broker, Broker,
        at most LISTS,
        needs { DescribeConfigs Cluster; },
        "Quotas by user, client id and address",
        { 0.. "[s1s]1", 1.. "(S1ST)1T" };
    49 AlterClientQuotas(AlterClientQuotasRequest => AlterClientQuotasResponse) 0..=1, advertised from 0, BrokerAndController, Controller,
        at most LISTS,
        needs { AlterConfigs Cluster; },
        "Set and remove quotas",
        { 0.. "[[ss][s81]]1", 1.. "((SST)(S81T)T)1T" };
    50 DescribeUserScramCredentials(DescribeUserScramCredentialsRequest => DescribeUserScramCredentialsResponse) 0..=0, advertised from 0, BrokerAndController, Broker,
        at most LISTS,
        needs { Describe Cluster; },
        "Which users have SCRAM credentials",
        { 0.. "(ST)T" };
    51 AlterUserScramCredentials(AlterUserScramCredentialsRequest => AlterUserScramCredentialsResponse) 0..=0, advertised from 0, BrokerAndController, Controller,
        at most LISTS,
        needs { Alter Cluster; },
        "Set and delete SCRAM credentials",
        { 0.. "(S1T)(S14SST)T" };
    55 DescribeQuorum(DescribeQuorumRequest => DescribeQuorumResponse) 0..=2, advertised from 0, BrokerAndController, Controller,
        without throttle_time, at most SMALL,
        needs { Describe Cluster; },
        "Leader, voters and observers of the metadata quorum",
        { 0.. "(S(4T)T)T" };
    57 UpdateFeatures(UpdateFeaturesRequest => UpdateFeaturesResponse) 0..=2, advertised from 0, BrokerAndController, Controller,
        at most LISTS,
        needs { Alter Cluster; },
        "Change the feature levels of the cluster, such as `metadata.version`",
        { 0.. "4(S21T)T", 1.. "4(S21T)1T" };
    60 DescribeCluster(DescribeClusterRequest => DescribeClusterResponse) 0..=2, advertised from 0, BrokerAndController, Broker,
        at most SMALL,
        needs { "authorized operations": Describe Cluster; "controllers": Alter Cluster; },
        "Cluster id, brokers or controllers",
        { 0.. "1T", 1.. "11T", 2.. "111T" };
    61 DescribeProducers(DescribeProducersRequest => DescribeProducersResponse) 0..=0, advertised from 0, Broker, Broker,
        at most LISTS,
        needs { Read Topic; },
        "Which producers a partition remembers",
        { 0.. "(S(4)T)T" };
    64 UnregisterBroker(UnregisterBrokerRequest => UnregisterBrokerResponse) 0..=0, advertised from 0, BrokerAndController, Controller,
        at most SMALL,
        needs { Alter Cluster; },
        "Forget a broker that is gone for good",
        { 0.. "4T" };
    65 DescribeTransactions(DescribeTransactionsRequest => DescribeTransactionsResponse) 0..=0, advertised from 0, Broker, Broker,
        at most LISTS,
        needs { Describe TransactionalId; "its topics": Describe Topic; },
        "The producer, state and partitions of transactional ids",
        { 0.. "(S)T" };
    66 ListTransactions(ListTransactionsRequest => ListTransactionsResponse) 0..=2, advertised from 0, Broker, Broker,
        at most LISTS,
        needs { Describe TransactionalId; },
        "Transactional ids by state and producer id; by duration since 1, by pattern since 2",
        { 0.. "(S)(8)T", 1.. "(S)(8)8T", 2.. "(S)(8)8ST" };
    68 ConsumerGroupHeartbeat(ConsumerGroupHeartbeatRequest => ConsumerGroupHeartbeatResponse) 0..=1, advertised from 0, Broker, Broker,
        at most LISTS,
        needs { Read Group; Describe Topic; },
        "Join, stay in or leave a consumer group; regular expressions since 1",
        { 0.. "SS4SS4(S)S(u(4)T)T", 1.. "SS4SS4(S)BS(u(4)T)T" };
    69 ConsumerGroupDescribe(ConsumerGroupDescribeRequest => ConsumerGroupDescribeResponse) 0..=1, advertised from 0, Broker, Broker,
        at most LISTS,
        needs { Describe Group; },
        "State, members and assignments of consumer groups",
        { 0.. "(S)1T" };
    74 ListConfigResources(ListConfigResourcesRequest => ListConfigResourcesResponse) 0..=1, advertised from 0, Broker, Broker,
        at most SMALL,
        needs { DescribeConfigs Cluster; },
        "Which resources have configs",
        { 0.. "T", 1.. "(1)T" };
    75 DescribeTopicPartitions(DescribeTopicPartitionsRequest => DescribeTopicPartitionsResponse) 0..=0, advertised from 0, Broker, Broker,
        at most LISTS,
        needs { Describe Topic; },
        "Topics and their partitions, page by page",
        { 0.. "(ST)4?{S4T}T" };
    76 ShareGroupHeartbeat(ShareGroupHeartbeatRequest => ShareGroupHeartbeatResponse) 1..=1, advertised from 1, Broker, Broker,
        at most LISTS,
        needs { Read Group; Describe Topic; },
        "Join, stay in or leave a share group",
        { 1.. "SS4S(S)T" };
    77 ShareGroupDescribe(ShareGroupDescribeRequest => ShareGroupDescribeResponse) 1..=1, advertised from 1, Broker, Broker,
        at most LISTS,
        needs { Describe Group; },
        "State, members and assignments of share groups",
        { 1.. "(S)1T" };
    78 ShareFetch(ShareFetchRequest => ShareFetchResponse) 1..=2, advertised from 1, Broker, Broker,
        waits ForRecords, shard memory Never, at most LISTS,
        needs { Read Group; Read Topic; },
        "Acquire records for a share consumer, and acknowledge others; record limits and renewals since 2",
        { 1.. "SS444444(u(4(88(1)T)T)T)(u(4)T)T", 2.. "SS44444411(u(4(88(1)T)T)T)(u(4)T)T" };
    79 ShareAcknowledge(ShareAcknowledgeRequest => ShareAcknowledgeResponse) 1..=2, advertised from 1, Broker, Broker,
        at most LISTS,
        needs { Read Group; Read Topic; },
        "Accept, release or reject acquired records; renew their locks since 2",
        { 1.. "SS4(u(4(88(1)T)T)T)T", 2.. "SS41(u(4(88(1)T)T)T)T" };
    80 AddRaftVoter(AddRaftVoterRequest => AddRaftVoterResponse) 0..=1, advertised from 0, Broker, Controller,
        at most SMALL,
        needs { Alter Cluster; },
        "Make an observer of the metadata quorum a voter",
        { 0.. "S44u(SS2T)T", 1.. "S44u(SS2T)1T" };
    81 RemoveRaftVoter(RemoveRaftVoterRequest => RemoveRaftVoterResponse) 0..=0, advertised from 0, Broker, Controller,
        at most SMALL,
        needs { Alter Cluster; },
        "Make a voter of the metadata quorum an observer",
        { 0.. "S4uT" };
    83 InitializeShareGroupState(InitializeShareGroupStateRequest => InitializeShareGroupStateResponse) 0..=0, advertised from 0, Broker, Broker,
        without throttle_time, at most LISTS,
        needs { ClusterAction Cluster; },
        "Create or reset the state of share partitions; from brokers",
        { 0.. "S(u(448T)T)T" };
    84 ReadShareGroupState(ReadShareGroupStateRequest => ReadShareGroupStateResponse) 0..=0, advertised from 0, Broker, Broker,
        without throttle_time, at most LISTS,
        needs { ClusterAction Cluster; },
        "Load the state of share partitions, and fence earlier leaders; from brokers",
        { 0.. "S(u(44T)T)T" };
    85 WriteShareGroupState(WriteShareGroupStateRequest => WriteShareGroupStateResponse) 0..=1, advertised from 0, Broker, Broker,
        without throttle_time, at most LISTS,
        needs { ClusterAction Cluster; },
        "Store acknowledgements and delivery counts; from brokers",
        { 0.. "S(u(4448(8812T)T)T)T", 1.. "S(u(44484(8812T)T)T)T" };
    86 DeleteShareGroupState(DeleteShareGroupStateRequest => DeleteShareGroupStateResponse) 0..=0, advertised from 0, Broker, Broker,
        without throttle_time, at most LISTS,
        needs { ClusterAction Cluster; },
        "Delete the state of share partitions; from brokers",
        { 0.. "S(u(4T)T)T" };
    87 ReadShareGroupStateSummary(ReadShareGroupStateSummaryRequest => ReadShareGroupStateSummaryResponse) 0..=1, advertised from 0, Broker, Broker,
        without throttle_time, at most LISTS,
        needs { ClusterAction Cluster; },
        "The start offsets of share partitions; from brokers",
        { 0.. "S(u(44T)T)T" };
    88 StreamsGroupHeartbeat(StreamsGroupHeartbeatRequest => StreamsGroupHeartbeatResponse) 0..=1, advertised from 0, Broker, Broker,
        at most LISTS,
        needs { Read Group; Describe Topic; "a missing internal topic": Create Cluster | Create Topic; },
        "Join, stay in or leave a streams group; creates its internal topics",
        { 0.. "SS44SS4?{4(S(S)(S)(S42(SST)T)(S)(S42(SST)T)((2)(2)(2)T)T)T}(S(4)T)(S(4)T)(S(4)T)S?{S2T}(SST)(S48T)(S48T)1T" };
    89 StreamsGroupDescribe(StreamsGroupDescribeRequest => StreamsGroupDescribeResponse) 0..=1, advertised from 0, Broker, Broker,
        at most LISTS,
        needs { Describe Group; },
        "State, topology, members and tasks of streams groups",
        { 0.. "(S)1T", 1.. "(S)11T" };
    90 DescribeShareGroupOffsets(DescribeShareGroupOffsetsRequest => DescribeShareGroupOffsetsResponse) 0..=1, advertised from 0, Broker, Broker,
        at most LISTS,
        needs { Describe Group; Describe Topic; },
        "The start offsets of share groups; their lag since 1",
        { 0.. "(S(S(4)T)T)T" };
    91 AlterShareGroupOffsets(AlterShareGroupOffsetsRequest => AlterShareGroupOffsetsResponse) 0..=0, advertised from 0, Broker, Broker,
        at most LISTS,
        needs { Read Group; Read Topic; },
        "Set the start offsets of an empty share group",
        { 0.. "S(S(48T)T)T" };
    92 DeleteShareGroupOffsets(DeleteShareGroupOffsetsRequest => DeleteShareGroupOffsetsResponse) 0..=0, advertised from 0, Broker, Broker,
        at most LISTS,
        needs { Delete Group; Read Topic; },
        "Delete the state that an empty share group has in some topics",
        { 0.. "S(ST)T" };
    94 UnregisterController(UnregisterControllerRequest => UnregisterControllerResponse) 0..=0, advertised from 0, BrokerAndController, Controller,
        at most SMALL,
        needs { Alter Cluster; },
        "Forget a controller that is gone for good",
        { 0.. "4T" };
}
