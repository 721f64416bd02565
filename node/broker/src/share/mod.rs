//! Share groups (KIP-932): performs what node/rules/share decides.
//!
//! | file | job |
//! |---|---|
//! | `partitions`, `settings`, `figures` | the state of a shard's share partitions, their configs, and their metrics |
//! | `sessions` | opens and closes share sessions, and takes acknowledgements to their partitions |
//! | `fetch`, `read` | visit the partitions of a ShareFetch on any shard, and wait for records |
//! | `leader` | the task that loads and stores a share partition |
//! | `dead_letters`, `dead_letter_writes` | write the dead-letter topic of a share partition |
//! | `hand_over` | takes share partitions to another shard |
//! | `groups` | asks the group coordinator, and changes the state that it asks for |
//! | `state_calls`, `state_messages`, `peers` | ask share coordinators on any broker |
//!
//! `api/share_fetch.rs` applies a request's session and acknowledgements, and then fetches. The task of a share partition sends
//! all its changes to the share coordinator in one write. Acknowledgements are confirmed once that write is committed.

pub mod dead_letter_writes;
mod dead_letters;
pub mod fetch;
pub mod figures;
pub mod groups;
pub mod hand_over;
mod leader;
pub mod partitions;
mod peers;
pub mod read;
pub mod sessions;
pub mod settings;
pub mod state_calls;
pub mod state_messages;
