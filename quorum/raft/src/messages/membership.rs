//! UpdateRaftVoter (key 82): KIP-853.

use crate::control::{KraftVersionRange, VoterEndpoint};
use alloc::string::String;
use alloc::vec::Vec;
use flowstone_schema::schema;
use flowstone_types::Uuid;

schema! {
    /// A voter sends its endpoints and supported versions.
    message UpdateRaftVoterRequest = 82, versions 0..=0, flexible 0 {
        /// The cluster id. Null if it is unknown.
        cluster_id: Option<String>,
        /// The leader's epoch that the voter knows.
        current_leader_epoch: i32,
        /// The voter.
        voter_id: i32,
        /// Its directory id.
        voter_directory_id: Uuid,
        /// Its endpoints.
        listeners: Vec<VoterEndpoint>,
        /// The levels of `kraft.version` that it supports.
        kraft_version_feature: KraftVersionRange,
    }

    /// Answers [`UpdateRaftVoterRequest`].
    message UpdateRaftVoterResponse = 82, versions 0..=0, flexible 0 {
        /// How long the request was throttled.
        throttle_time_ms: i32,
        /// The error.
        error_code: i16,
        /// The leader that the answering node knows.
        current_leader: UpdatedLeader [tag(0)],
    }

    /// The leader and its endpoint.
    struct UpdatedLeader {
        /// Its node id. -1 for none.
        leader_id: i32 = -1,
        /// Its epoch.
        leader_epoch: i32 = -1,
        /// Its host.
        host: String,
        /// Its port.
        port: i32,
    }
}
