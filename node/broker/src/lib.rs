//! The daemon: config, connections, one handler for each Kafka API, controller, metrics.
//!
//! It is also a library, so that the simulator runs exactly this code. [`Boot`] is a node, and [`Boot::run`]
//! runs one of its shards.
//!
//! Begin reading at `network/connection.rs`, then see "A request's way" in ARCHITECTURE.md.

mod acls;
mod api;
mod audit;
mod cluster;
mod coordinator;
mod daemon;
mod delegation;
mod fetch;
mod login;
mod metrics;
mod network;
mod permissions;
mod policy;
mod principal;
mod quotas;
mod security;
mod shard;
mod shard_calls;
mod shard_mail;
mod tls;

pub use daemon::probe::{Probe, ProbedReplica, ReplicaState};
pub use daemon::start::Boot;
pub use flowstone_base::node::Served;
