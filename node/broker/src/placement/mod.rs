//! Moves partitions between the shards of this broker: performs what node/rules/placement decides.
//!
//! | file | job |
//! |---|---|
//! | `task` | collects the load of all shards, and asks for moves |
//! | `moves` | leads all shards through the steps of a move |
//! | `hand_over` | the steps of the old owner and of the new one |

mod hand_over;
mod moves;
pub mod task;
