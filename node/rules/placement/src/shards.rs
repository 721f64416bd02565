//! The shard of a partition, as a function of its id.
//!
//! Nodes with nearly the same number of shards group their partitions alike, also if some keep a shard for their controller. So the
//! fetch of a follower's shard concerns one shard of the leader.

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
/// A slot belongs to the shard with its number. The partitions of the spare slots, whose numbers `shards` lacks, take turns on
/// all of `shards`.
#[inline]
pub fn home_of(id: PartitionId, shards: &Range<usize>) -> usize {
    let slots = slots_of_node(shards.end);
    let slot = slot_of(id, slots);
    if shards.contains(&slot) {
        return slot;
    }
    let count = shards.len() as u64;
    let spare_slots = slots as u64 - count;
    let rank = if slot < shards.start { slot } else { slot - shards.len() };
    let round = position_of(id) / slots as u64;
    shards.start + ((round * spare_slots + rank as u64) % count) as usize
}

/// Rounds a node's number of shards up to a usual number of cores: any up to 8, then 10, 12, 14, 16, 20, 24, 28, 32, 40 and so on.
#[inline]
fn slots_of_node(shards: usize) -> usize {
    let step = (shards.next_power_of_two() / 8).max(1);
    shards.next_multiple_of(step)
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
