//! The coordinators of a shard. `runtime.rs` and `log.rs` serve every kind; `groups.rs` and `transactions.rs` connect one
//! pure crate each.

pub mod group_calls;
mod group_cluster;
mod group_log;
pub mod groups;
pub mod leaderships;
mod log;
pub mod runtime;
pub mod transactions;
