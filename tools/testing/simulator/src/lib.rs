//! Runs the daemon's real code under simulated crashes, torn writes, failing disks and cut
//! connections. A seed determines the whole run.
//!
//! A scenario builds a cluster from a seed, and runs clients and faults in it.
//! [`flowstone_history`] then checks what the clients saw. [`seeds`] runs many seeds, and prints
//! the command that replays a failed one.

pub mod client;
mod consumers;
pub mod crash_points;
mod crowd;
pub mod daemon_log;
mod link;
pub mod nemesis;
mod network;
pub mod parts;
pub mod records;
pub mod routes;
pub mod scenarios;
pub mod seeds;
pub mod share_requests;
mod store_node;
pub mod workload;
