//! The coordinators of a shard. `runtime.rs` and `log.rs` serve every kind; `groups.rs`, `transactions.rs` and
//! `share_states.rs` connect one pure core each.

pub mod all;
mod group_cluster;
mod group_log;
pub mod groups;
mod log;
pub mod memory;
pub mod runtime;
mod share_states;
pub mod transactions;
