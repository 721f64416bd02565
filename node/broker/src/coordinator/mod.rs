//! The coordinators of a shard.
//!
//! | file | job |
//! |---|---|
//! | `runtime`, `log`, `all`, `memory` | load, append and keep time for every kind of coordinator |
//! | `groups`, `transactions`, `share_states` | connect one pure core each |
//! | `group_calls` | asks a group coordinator on any shard |
//! | `commit_rounds` | gathers offset commits while records flow |
//! | `recovered_ends` | lowers the offsets that lie beyond the end of a recovered log |
//! | `markers` | sends and appends the markers that end transactions |

pub mod all;
mod commit_rounds;
pub mod group_calls;
mod group_cluster;
mod group_log;
pub mod groups;
mod log;
pub mod markers;
pub mod memory;
pub mod recovered_ends;
pub mod runtime;
mod share_states;
pub mod transactions;
