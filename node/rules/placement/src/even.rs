//! Evens out the work of the shards in use, with few moves.
//!
//! Each move lowers the sum of the squares of the shards' work. So under a constant load the moves end.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::vec::Vec;
use flowstone_types::PartitionId;

/// A shard gives partitions away while it has more than so many percent of the mean work.
const UNEVEN_PERCENT: u64 = 120;

#[derive(Default)]
struct Shard {
    work: u64,
    partitions: BTreeMap<u64, BTreeSet<PartitionId>>,
}

/// Takes the shard and the work of each partition. Returns those that should be on another of `shards`, with that shard.
pub fn even_out(
    shards: impl Iterator<Item = usize>,
    partitions: impl Iterator<Item = (PartitionId, usize, u64)>,
) -> Vec<(PartitionId, usize)> {
    let mut all: BTreeMap<usize, Shard> = shards.map(|it| (it, Shard::default())).collect();
    for (id, shard, work) in partitions.filter(|(.., work)| *work > 0) {
        let shard = all.get_mut(&shard).expect("a partition is placed on a shard in use");
        shard.work += work;
        shard.partitions.entry(work).or_default().insert(id);
    }
    let limit =
        all.values().map(|it| it.work).sum::<u64>() / all.len() as u64 * UNEVEN_PERCENT / 100;
    let mut changes = Vec::new();
    while let Some((work, from)) = all.iter().map(|(index, it)| (it.work, *index)).max()
        && work > limit
    {
        let mut busiest = all.remove(&from).expect("it was just found");
        let Some((to, idlest)) = all.iter_mut().min_by_key(|(_, it)| it.work) else { break };
        // A larger partition would only swap the roles of the two shards.
        if let Some((id, work)) = busiest.take_at_most((work - idlest.work) / 3 * 2) {
            idlest.work += work;
            changes.push((id, *to));
            all.insert(from, busiest);
        }
    }
    changes
}

impl Shard {
    /// Removes the partition with the most work up to `limit`.
    fn take_at_most(&mut self, limit: u64) -> Option<(PartitionId, u64)> {
        let (&work, ids) = self.partitions.range_mut(..=limit).next_back()?;
        let id = ids.pop_first()?;
        if ids.is_empty() {
            self.partitions.remove(&work);
        }
        self.work -= work;
        Some((id, work))
    }
}
