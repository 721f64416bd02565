//! Decides which shard of a broker owns which partition.
//!
//! A request costs a write, a wake-up and a round of replication for each shard that it touches. So
//! the partitions with traffic share as few shards as their load allows. An idle partition stays on
//! its *home shard*, which a hash of its id selects.
//!
//! | file | what it decides |
//! |---|---|
//! | `shards.rs` | a partition's home shard, and its shard if only some are used |
//! | `width.rs` | how many shards are used |
//! | `even.rs` | which partitions leave a shard that has more work than the others |
//! | `planner.rs` | which partitions have traffic, and when they move |

#![no_std]
extern crate alloc;

mod even;
mod planner;
mod shards;
#[cfg(test)]
mod tests;
mod width;

pub use planner::{Move, PartitionLoad, Planner, ShardLoad};
pub use shards::{Shards, home_of};
