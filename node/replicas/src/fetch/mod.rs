//! The read of one partition for a consumer or a follower, with its memory and its fetch session.
//!
//! The broker's `fetch` folder reads all partitions of a request, on any shard.

pub mod empty_batches;
pub mod memory;
pub mod partition_read;
pub mod places;
pub mod reader;
pub(crate) mod sent;
pub mod session;
pub mod tiered;
mod wanted;
pub mod watch;
