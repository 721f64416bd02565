//! The RPCs of the quorum in all versions of Apache Kafka 4.3.1.
//!
//! Separate because these are only Kafka's lists of fields. The requests that clients send too are declared in storage/messages.
//!
//! A field that only adds information is `ignorable`, even if it is not in Kafka's own definition. Raft fills
//! in all fields that it knows, and older versions leave them out. `VoteRequest.pre_vote` is not `ignorable`: a
//! pre-vote without this field would count as a vote and depose a leader (KIP-996). So encoding it in an old
//! version fails, and the shell reports [`Failure::UnsupportedVersion`](crate::Failure).

mod epoch;
mod fetch_snapshot;
mod membership;
mod vote;

pub use epoch::{
    BeginPartition, BeginQuorumEpochRequest, BeginQuorumEpochResponse, BeginTopic, Candidate,
    EndPartition, EndQuorumEpochRequest, EndQuorumEpochResponse, EndTopic, EpochPartition,
    EpochTopic,
};
pub use fetch_snapshot::{
    FetchSnapshotRequest, FetchSnapshotResponse, PieceId, PieceLeader, PiecePartition,
    PieceRequestPartition, PieceRequestTopic, PieceTopic,
};
pub use flowstone_messages::add_raft_voter_request::Listener as AddedListener;
pub use flowstone_messages::describe_quorum_request::{
    PartitionData as DescribePartition, TopicData as DescribeTopic,
};
pub use flowstone_messages::describe_quorum_response::{
    Listener as QuorumListener, Node as QuorumNode, PartitionData as DescribedPartition,
    ReplicaState as QuorumReplica, TopicData as DescribedTopic,
};
pub use flowstone_messages::fetch_request::{
    FetchPartition, FetchTopic, ReplicaState as ReplicaEpoch,
};
pub use flowstone_messages::fetch_response::{
    EpochEndOffset, FetchableTopicResponse as FetchedTopic, LeaderIdAndEpoch as CurrentLeader,
    NodeEndpoint as FetchEndpoint, PartitionData as FetchedPartition,
    SnapshotId as FetchedSnapshotId,
};
pub use flowstone_messages::{
    AddRaftVoterRequest, AddRaftVoterResponse, BrokerId, DescribeQuorumRequest,
    DescribeQuorumResponse, FetchRequest, FetchResponse, RemoveRaftVoterRequest,
    RemoveRaftVoterResponse, TopicName,
};
pub use membership::{UpdateRaftVoterRequest, UpdateRaftVoterResponse, UpdatedLeader};
pub use vote::{VotePartition, VoteRequest, VoteResponse, VoteTopic, VotedPartition, VotedTopic};

use crate::control::VoterEndpoint;
use alloc::string::{String, ToString};
use flowstone_schema::{answered, schema};
use flowstone_types::CLUSTER_METADATA;

/// The first version of Fetch on controller listeners.
pub const FETCH_VERSION_MIN: i16 = 12;
/// From this version of Fetch on, the replica id is in `replica_state`.
const REPLICA_STATE_SINCE: i16 = 15;

/// A fetch that has its replica id in both fields, as `version` takes it.
pub fn fetch_in(version: i16, mut request: FetchRequest) -> FetchRequest {
    if version >= REPLICA_STATE_SINCE {
        request.replica_id = BrokerId(-1);
    }
    request
}

/// An AddRaftVoter request as `version` takes it. Version 0 is always answered after the commit.
pub fn add_voter_in(version: i16, mut request: AddRaftVoterRequest) -> AddRaftVoterRequest {
    request.ack_when_committed |= version == 0;
    request
}

/// `__cluster_metadata`.
pub fn metadata_topic() -> TopicName {
    TopicName(CLUSTER_METADATA.into())
}

impl From<&AddedListener> for VoterEndpoint {
    fn from(AddedListener { name, host, port, .. }: &AddedListener) -> Self {
        Self { name: name.to_string(), host: host.to_string(), port: *port, ..Self::default() }
    }
}

impl From<VoterEndpoint> for AddedListener {
    fn from(VoterEndpoint { name, host, port, .. }: VoterEndpoint) -> Self {
        Self::default().with_name(name.into()).with_host(host.into()).with_port(port)
    }
}

impl From<VoterEndpoint> for QuorumListener {
    fn from(VoterEndpoint { name, host, port, .. }: VoterEndpoint) -> Self {
        Self::default().with_name(name.into()).with_host(host.into()).with_port(port)
    }
}

schema! {
    /// The endpoint of the leader that a response names, for the listener that received the request.
    struct NodeEndpoint {
        /// Its node id.
        node_id: i32,
        /// Its host.
        host: String,
        /// Its port.
        port: u16,
    }
}

answered! {
    VoteRequest by VoteResponse,
    BeginQuorumEpochRequest by BeginQuorumEpochResponse,
    EndQuorumEpochRequest by EndQuorumEpochResponse,
    FetchSnapshotRequest by FetchSnapshotResponse,
    UpdateRaftVoterRequest by UpdateRaftVoterResponse,
}
