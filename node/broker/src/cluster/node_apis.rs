//! The requests of other nodes that controller listeners take: those of the metadata quorum, and those of brokers to the
//! active controller.
//!
//! They are declared with `flowstone_schema`, apart from the API table of clients.

use flowstone_controller::messages::{
    AllocateProducerIdsRequest, AlterPartitionRequest, AssignReplicasToDirsRequest,
    BrokerHeartbeatRequest, BrokerRegistrationRequest, ControllerRegistrationRequest,
    EnvelopeRequest,
};
use flowstone_raft::messages::{
    AddRaftVoterRequest, BeginQuorumEpochRequest, EndQuorumEpochRequest, FETCH_VERSION_MIN,
    FetchRequest, FetchSnapshotRequest, RemoveRaftVoterRequest, UpdateRaftVoterRequest,
    VoteRequest,
};
use flowstone_schema::Message;
use flowstone_types::AclOperation::{self, Alter, ClusterAction};
use flowstone_wire::PeerApi;

const fn api<M: Message>(needs: AclOperation) -> PeerApi {
    PeerApi { name: M::NAME, key: M::KEY, lowest: M::VERSION_MIN, highest: M::VERSION_MAX, needs }
}

/// The requests that controller listeners take besides those of the API table.
pub const PEER_APIS: &[PeerApi] = &[
    PeerApi { lowest: FETCH_VERSION_MIN, ..api::<FetchRequest>(ClusterAction) },
    api::<VoteRequest>(ClusterAction),
    api::<BeginQuorumEpochRequest>(ClusterAction),
    api::<EndQuorumEpochRequest>(ClusterAction),
    api::<AlterPartitionRequest>(ClusterAction),
    api::<EnvelopeRequest>(ClusterAction),
    api::<FetchSnapshotRequest>(ClusterAction),
    api::<BrokerRegistrationRequest>(ClusterAction),
    api::<BrokerHeartbeatRequest>(ClusterAction),
    api::<AllocateProducerIdsRequest>(ClusterAction),
    api::<ControllerRegistrationRequest>(ClusterAction),
    api::<AssignReplicasToDirsRequest>(ClusterAction),
    api::<AddRaftVoterRequest>(Alter),
    api::<RemoveRaftVoterRequest>(Alter),
    api::<UpdateRaftVoterRequest>(ClusterAction),
];

/// The API of a frame on a controller listener, if it is one of these.
pub fn of_frame(frame: &[u8]) -> Option<&'static PeerApi> {
    of_key(i16::from_be_bytes(*frame.first_chunk()?))
}

/// The API with this key, if it is one of these.
pub fn of_key(key: i16) -> Option<&'static PeerApi> {
    PEER_APIS.iter().find(|api| api.key == key)
}

/// Kafka's name of an API.
pub fn name(api: &PeerApi) -> &'static str {
    api.name.trim_end_matches("Request")
}

/// Whether an API adds or removes a voter.
pub fn changes_voters(api: &PeerApi) -> bool {
    [AddRaftVoterRequest::KEY, RemoveRaftVoterRequest::KEY].contains(&api.key)
}
