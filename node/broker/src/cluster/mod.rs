//! This node in its cluster: the metadata quorum, the broker's registration, and requests to and from the controller.
//!
//! | direction | files |
//! |---|---|
//! | metadata comes in | `quorum_task` receives each image, and `image_changes` applies the image to the replicas, and with `cordons` to the log directories |
//! | planned moves | `hand_overs` tells the leaders what the controller asks of them |
//! | to the active controller | `controller_link` sends requests of this broker, and `forward` those of clients |
//! | from other nodes | `node_apis` lists the requests, `node_requests` dispatches them to the quorum, `controller_rpcs` or `envelope` |
//! | evidence for the controller | `neighbours` finds brokers whose process has ended, `flushed_run` shows that a crash has lost nothing, and `recovered_logs` tells where the other logs end |
//! | when others may lead in its place | `standing` gathers the evidence, and tells the leaders on all shards one verdict |
//! | before Kafka's timeouts | `stalls/` handles silent followers, slow disks, and a broker that is cut off |
//! | before anything expires | `clock` checks the wall clock against the last run (`stored_clock`), the active controller and the brokers |
//! | for health checks | `health` finds the disks, replicas and metadata that do not work |
//! | for the log | `ignored_settings` finds the keys of the file that the metadata overrides |
//! | deleted topics | `kept_logs` reports the logs that are kept for an undelete, and removes them in the end |
//! | within this node | `controller_calls` reaches the controller from any shard |
//!
//! `quorum`, `membership`, `producer_ids` and `pending_topics` hold the state that these tasks change. `peers` carries small calls
//! to other brokers.

pub mod auto_create;
pub mod clock;
pub mod controller_calls;
pub mod controller_link;
pub mod controller_rpcs;
pub mod cordons;
pub mod envelope;
pub mod flushed_run;
pub mod forward;
mod hand_overs;
pub mod health;
pub mod ignored_settings;
pub mod image_changes;
pub mod kept_logs;
pub mod membership;
pub mod membership_task;
pub mod mutation_quota;
pub mod neighbours;
pub mod node_apis;
pub mod node_requests;
pub mod own_produce;
pub mod peers;
pub mod pending_topics;
pub mod producer_ids;
pub mod quorum;
pub mod quorum_task;
mod recovered_logs;
pub mod replica_dirs;
pub mod stalls;
mod standing;
mod stored_clock;
pub mod token_sweep;
pub mod witness;
