//! The daemon: config, connections, one handler for each Kafka API, controller, metrics.
//!
//! It is also a library, so that the simulator runs exactly this code. [`Boot`] is a node, and [`Boot::run`]
//! runs one of its shards.
//!
//! Begin reading at `network/connection.rs`, then see "A request's way" in ARCHITECTURE.md.

mod acls;
mod api;
mod audit;
mod budget;
mod cluster;
mod cluster_view;
mod coordinator;
mod daemon;
mod delegation;
mod deleted_topics;
mod fetch;
mod life;
mod login;
mod metrics;
mod network;
mod node;
mod own_rights;
mod partition;
mod peer_log;
mod permissions;
mod policy;
mod principal;
mod quotas;
mod refusal;
mod replicas;
mod replication;
mod settings;
mod shard;
mod shard_calls;
mod shard_mail;
mod store_room;
mod strays;
mod throttles;
mod tls;
mod traffic;
mod volumes;
mod wakes;

pub use daemon::probe::{Probe, ProbedReplica, ReplicaState};
pub use daemon::start::Boot;
pub use node::Served;
