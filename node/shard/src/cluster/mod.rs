//! What a shard knows of the metadata quorum, the registration and the other brokers. The tasks of node/broker change this state.

pub mod brokers;
pub mod leader_hints;
pub mod lost_coordinators;
pub mod membership;
pub mod new_logs;
pub mod peers;
pub mod pending_topics;
pub mod producer_ids;
pub mod quorum;
pub mod state;
