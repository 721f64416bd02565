//! The daemon: its start and shutdown, listeners, coordinators, metrics, and one handler for each
//! Kafka API. node/shard has the request loop, Produce and Fetch.
//!
//! The daemon is also a library, so that the simulator runs exactly this code. [`Boot`] is a node,
//! and [`Boot::run`] runs one of its shards.
//!
//! Begin reading at `broker.rs`. ARCHITECTURE.md describes the folders and the way of a request.

mod api;
mod broker;
mod cluster;
mod coordinator;
mod daemon;
mod disk_encryption;
mod metrics;
mod network;
mod next_records;
mod placement;
mod registry;
mod services;
mod share;
mod tiered_status;
mod transactions;

pub use daemon::probe::{Probe, ProbedController, ProbedReplica, ReplicaState, ShardWork};
pub use daemon::start::Boot;
pub use daemon::{log_filter, log_writer};
pub use flowstone_base::node::Served;
pub use metrics::metrics_table;
