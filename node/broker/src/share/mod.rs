//! Share groups (KIP-932): performs what node/rules/share decides.
//!
//! | file | job |
//! |---|---|
//! | `sessions` | opens and closes share sessions, and takes acknowledgements to their partitions |
//! | `fetch`, `read` | visit the partitions of a ShareFetch on any shard, and wait for records |
//! | `partitions`, `leader` | the share partitions of a shard, and the task that loads and stores each |
//! | `groups` | asks the group coordinator, and changes the state that it asks for |
//! | `state_calls`, `peers`, `state_messages` | ask share coordinators on any broker |

pub mod fetch;
pub mod groups;
mod leader;
pub mod partitions;
pub mod peers;
pub mod read;
pub mod sessions;
pub mod settings;
pub mod state_calls;
pub mod state_messages;
