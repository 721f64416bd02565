//! Share groups (KIP-932): performs what node/rules/share decides.
//!
//! | file | job |
//! |---|---|
//! | `sessions` | opens and closes share sessions, and takes acknowledgements to their partitions |
//! | `fetch`, `read` | visit the partitions of a ShareFetch on any shard, and wait for records |
//! | `leader` | the task that loads and stores a share partition |
//! | `dead_letters` | writes the dead-letter topic of a share partition |
//! | `hand_over` | takes share partitions to another shard |
//! | `groups` | asks the group coordinator, and changes the state that it asks for |
//! | `state_calls` | asks share coordinators on any broker |

mod dead_letters;
pub mod fetch;
pub mod groups;
pub mod hand_over;
mod leader;
pub mod read;
pub mod sessions;
pub mod state_calls;
