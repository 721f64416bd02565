//! The daemon: config, connections, one handler for each Kafka API, controller, metrics.
//!
//! It is also a library, so that the simulator runs exactly this code. [`Boot`] is a node, and [`Boot::run`]
//! runs one of its shards.
//!
//! Begin reading at `connection.rs`, then see "A request's way" in ARCHITECTURE.md.

mod acls;
mod address_limits;
mod api;
mod arriving;
mod audit;
mod auto_create;
mod brokers;
mod budget;
mod client;
mod client_memory;
mod cluster_view;
mod connection;
mod connection_counts;
mod connection_watch;
mod connections;
mod controller_calls;
mod controller_requests;
mod creations;
mod delegation;
mod deleted_topics;
mod disks;
mod envelope;
mod fetch;
mod forward;
mod frames;
mod full_disks;
mod group_calls;
mod group_log;
mod groups;
mod http;
mod image_changes;
mod joining;
mod leader_hints;
mod life;
mod listener;
mod login;
mod membership;
mod metrics;
mod node;
mod notify;
mod own_rights;
mod partition;
mod peer_api;
mod peer_log;
mod peer_requests;
mod peers;
mod permissions;
mod policy;
mod principal;
mod probe;
mod produce_room;
mod producer_ids;
mod quorum;
mod quorum_images;
mod quotas;
mod refusal;
mod replica_dirs;
mod replicas;
mod replication;
mod replies;
mod settings;
mod shard;
mod shard_calls;
mod start;
mod store_room;
mod strays;
mod throttles;
mod tls;
mod to_controller;
mod token_sweep;
mod traffic;
mod volumes;
mod wakes;

pub use node::Served;
pub use probe::{Probe, ProbedReplica, ReplicaState};
pub use start::Boot;
