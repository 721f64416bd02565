//! What the members of one group were told, and the rules for owners and offsets.
//!
//! A member that was removed believes that it owns its partitions, until it hears of that. So the rules go by epochs and not by
//! time: an epoch gives a partition to one member, and a member cannot commit once a later epoch has given the partition away.

use std::collections::BTreeMap;

use flowstone_history::Commits;

use super::Partition;
use crate::seeds::Stats;

#[derive(Default)]
pub struct Ledger {
    /// The place that was assigned each partition, by member epoch or generation.
    owners: BTreeMap<Partition, BTreeMap<i32, usize>>,
    /// How often the epochs may have begun again.
    pub resets: u32,
    commits: BTreeMap<Partition, Commits>,
    /// The commits that were sent. Each has its number as its offset.
    sent: i64,
    pub acknowledged: u64,
}

impl Ledger {
    /// A member has joined in `epoch`. As in Kafka, the epochs begin again when an empty group changes its type.
    /// Returns whether a later epoch was known.
    pub fn joined(&mut self, epoch: i32) -> bool {
        let is_reset = self.newest() > epoch;
        self.resets += u32::from(is_reset);
        for owners in self.owners.values_mut() {
            owners.retain(|known, _| *known < epoch);
        }
        is_reset
    }

    /// The newest epoch in which a partition was assigned.
    pub fn newest(&self) -> i32 {
        self.owners.values().flat_map(BTreeMap::keys).copied().max().unwrap_or(0)
    }

    /// A response in `epoch` has assigned the partition to the member in `place`.
    pub fn assigned(&mut self, partition: Partition, epoch: i32, place: usize) {
        let owner = *self.owners.entry(partition).or_default().entry(epoch).or_insert(place);
        assert!(owner == place, "{partition:?} has two owners in epoch {epoch}: {owner}, {place}");
    }

    /// An epoch after `epoch` in which the partition was assigned to another place.
    pub fn given_away(&self, partition: Partition, epoch: i32, place: usize) -> Option<i32> {
        let mut later = self.owners.get(&partition)?.range(epoch + 1..);
        later.find(|(_, owner)| **owner != place).map(|(epoch, _)| *epoch)
    }

    /// Returns the offset of a new commit.
    pub fn begin_commit(&mut self, partition: Partition) -> i64 {
        self.sent += 1;
        let offset = self.sent;
        self.commits(partition).committing(offset);
        offset
    }

    pub fn commits(&mut self, partition: Partition) -> &mut Commits {
        self.commits.entry(partition).or_default()
    }

    /// The partitions with an acknowledged commit.
    pub fn committed(&self) -> Vec<Partition> {
        self.commits.iter().filter(|(_, it)| it.floor() > 0).map(|(it, _)| *it).collect()
    }

    pub fn stats(&self) -> Stats {
        Stats { sent: self.sent as u64, acknowledged: self.acknowledged, ..Stats::default() }
    }
}
