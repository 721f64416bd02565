//! The shard of a partition, as a function of its id.
//!
//! Nodes with equally many shards group their partitions alike, also if some of them keep a shard for their controller. So the fetch
//! of a follower's shard concerns one shard of the leader.

use core::ops::Range;
use flowstone_types::PartitionId;

/// The shards of a broker that may own partitions.
#[derive(Clone, Debug)]
pub struct Shards {
    /// Their numbers.
    pub all: Range<usize>,
    /// How many of them can run at the same time.
    pub cpus: usize,
    /// The shards in use begin so far into `all`. Brokers that share a host should differ in it.
    pub offset: usize,
}

/// The one of `shards` that opens a partition's log when the broker starts.
///
/// Each shard of the node has a slot, also one below `shards`. The partitions of such a slot take turns on `shards`.
#[inline]
pub fn home_of(id: PartitionId, shards: &Range<usize>) -> usize {
    let slot = slot_of(id, shards.end);
    if slot >= shards.start {
        return slot;
    }
    let round = position_of(id) / shards.end as u64;
    shards.start + (round % shards.len() as u64) as usize
}

/// The partitions of a topic follow each other round all slots.
#[inline]
fn slot_of(id: PartitionId, count: usize) -> usize {
    (position_of(id) % count as u64) as usize
}

/// Each topic starts at another position.
#[inline]
fn position_of(id: PartitionId) -> u64 {
    let folded = (id.topic.0 ^ (id.topic.0 >> 64)) as u64;
    folded.wrapping_add(id.index as u64)
}

impl Shards {
    /// The shard of a partition with traffic, if `width` shards are used.
    pub(crate) fn of(&self, id: PartitionId, width: usize) -> usize {
        if width == self.all.len() { home_of(id, &self.all) } else { self.at(slot_of(id, width)) }
    }

    /// One of the shards in use.
    pub(crate) fn at(&self, slot: usize) -> usize {
        self.all.start + (self.offset + slot) % self.all.len()
    }

    /// The width for a load that needs `count` shards: a power of two, or all shards once it needs all CPUs.
    pub(crate) fn round_up(&self, count: u64) -> usize {
        let count = count.next_power_of_two() as usize;
        let all = self.all.len();
        if count > 1 && count >= self.cpus.min(all) { all } else { count }
    }
}
