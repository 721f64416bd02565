//! The start offset of each leader epoch: for OffsetForLeaderEpoch and for followers that diverge.
//!
//! Kept in memory, stored in `leader-epoch-checkpoint`. Invariant: epochs and start offsets both
//! grow strictly. The file may lack the newest epochs: recovery reads them from the batches.

use alloc::string::String;
use alloc::vec::Vec;
use core::cmp::Ordering;
use core::fmt::Write;
use flowstone_batch::BatchHeader;
use flowstone_types::{LeaderEpoch, Offset};

use crate::checkpoint::{CorruptCheckpoint, Lines};

/// The leader epochs of one log.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Epochs {
    entries: Vec<(LeaderEpoch, Offset)>,
    dirty: bool,
}

impl Epochs {
    /// Notes that the batch at `start` was written in `epoch`. A known epoch keeps its start
    /// offset. Entries that contradict the new one are dropped, as in Kafka.
    pub fn assign(&mut self, epoch: LeaderEpoch, start: Offset) {
        if epoch < LeaderEpoch(0) {
            return; // Old batches without an epoch.
        }
        if self.entries.last().is_some_and(|(last, at)| *last == epoch && *at <= start) {
            return;
        }
        self.entries.retain(|(known, at)| *known < epoch && *at < start);
        self.entries.push((epoch, start));
        self.dirty = true;
    }

    /// Corrects the epochs from a batch that was found in the log. The batch is always right, so
    /// epochs that contradict it are removed.
    pub fn found(&mut self, epoch: LeaderEpoch, start: Offset) {
        if epoch < LeaderEpoch(0) {
            return; // Old batches without an epoch.
        }
        let before = self.entries.len();
        self.entries.retain(|(known, at)| match known.cmp(&epoch) {
            Ordering::Less => *at < start,
            Ordering::Equal => *at <= start,
            Ordering::Greater => *at > start,
        });
        self.dirty |= self.entries.len() != before;
        if self.of(start) != epoch {
            let at = self.entries.partition_point(|(known, _)| *known < epoch);
            self.entries.insert(at, (epoch, start));
            self.dirty = true;
        }
    }

    /// Whether an epoch is known to begin at `offset`.
    pub fn starts_at(&self, offset: Offset) -> bool {
        self.entries.binary_search_by_key(&offset, |(_, start)| *start).is_ok()
    }

    /// The epoch of the newest batch; `None` for an empty log.
    pub fn latest(&self) -> Option<LeaderEpoch> {
        self.entries.last().map(|(epoch, _)| *epoch)
    }

    /// The epoch in which the batch at `offset` was written, or -1 if it is unknown.
    pub fn of(&self, offset: Offset) -> LeaderEpoch {
        let after = self.entries.partition_point(|(_, start)| *start <= offset);
        after.checked_sub(1).map_or(LeaderEpoch::NONE, |at| self.entries[at].0)
    }

    /// Whether a batch's epoch differs from the known epoch of its offsets. Old batches have no
    /// epoch.
    pub fn contradict(&self, batch: &BatchHeader) -> bool {
        let known = self.of(batch.base_offset);
        let told = batch.leader_epoch;
        known != told && known != LeaderEpoch::NONE && told != LeaderEpoch::NONE
    }

    /// Whether the log's last batch wins against a checkpoint that was stored later and contradicts
    /// it. No checksum covers either epoch. The batch `before` the last one decides if it can.
    /// Otherwise the lower epoch wins, because an epoch that is too high would fence the leader.
    pub fn is_outweighed_by(&self, before: Option<&BatchHeader>, last: &BatchHeader) -> bool {
        let known = self.of(last.base_offset);
        let told = last.leader_epoch;
        match before.map(|it| it.leader_epoch) {
            _ if known == LeaderEpoch::NONE => true,
            Some(before) if told <= before => told == before,
            Some(_) | None => told < known,
        }
    }

    /// Kafka's `endOffsetFor`. Returns the largest epoch that is not above `epoch`, and the start
    /// offset of the next epoch. For the latest epoch, that offset is `log_end`. Returns (-1, -1)
    /// if the answer is unknown.
    pub fn end_of(&self, epoch: LeaderEpoch, log_end: Offset) -> (LeaderEpoch, Offset) {
        let unknown = (LeaderEpoch::NONE, Offset(-1));
        if epoch == LeaderEpoch::NONE {
            return unknown;
        }
        if self.latest() == Some(epoch) {
            return (epoch, log_end);
        }
        let after = self.entries.partition_point(|(known, _)| *known <= epoch);
        match (after.checked_sub(1), self.entries.get(after)) {
            (_, None) => unknown, // Above every epoch we know.
            (None, Some((_, start))) => (epoch, *start),
            (Some(at), Some((_, start))) => (self.entries[at].0, *start),
        }
    }

    /// Forgets the epochs that began at or after `end`; returns whether there were any.
    pub fn truncate_from_end(&mut self, end: Offset) -> bool {
        let before = self.entries.len();
        self.entries.retain(|(_, start)| *start < end);
        let is_changed = self.entries.len() != before;
        self.dirty |= is_changed;
        is_changed
    }

    /// Forgets the epochs that ended before `start`. The epoch that contains `start` now begins
    /// there.
    pub fn truncate_from_start(&mut self, start: Offset) {
        let after = self.entries.partition_point(|(_, at)| *at <= start);
        if let Some(covering) = after.checked_sub(1)
            && (covering > 0 || self.entries[0].1 < start)
        {
            self.entries.drain(..covering);
            self.entries[0].1 = start;
            self.dirty = true;
        }
    }

    /// Moves the start of the first epoch down to `start`, if records before `start` were deleted.
    /// The deleted records may include the epoch's first batch, and compaction may have left a gap
    /// after that batch. If the epoch began too late, a former leader would keep its uncommitted
    /// records in that gap. The log must have no batch between `start` and its first known epoch.
    pub fn extend_to_start(&mut self, start: Offset) {
        if let Some((_, first)) = self.entries.first_mut()
            && Offset::ZERO < start
            && start < *first
        {
            *first = start;
            self.dirty = true;
        }
    }

    /// Takes the epochs before the first known one from `earlier`.
    pub fn prepend(&mut self, earlier: &Self) {
        let Some((_, start)) = earlier.entries.first() else { return };
        if self.entries.first().is_none_or(|(_, first)| start < first) {
            for (epoch, start) in core::mem::replace(&mut self.entries, earlier.entries.clone()) {
                self.assign(epoch, start);
            }
            self.dirty = true;
        }
    }

    /// Each epoch with its start offset, the oldest first.
    pub fn entries(&self) -> &[(LeaderEpoch, Offset)] {
        &self.entries
    }

    /// The file's text, if it changed since the last call.
    pub fn take_dirty(&mut self) -> Option<String> {
        core::mem::take(&mut self.dirty).then(|| self.encode())
    }

    /// Notes that the text from the last `take_dirty` was not stored.
    pub fn mark_dirty(&mut self) {
        self.dirty = true;
    }

    /// The file's text.
    pub fn encode(&self) -> String {
        let mut text = String::new();
        let _ = write!(text, "0\n{}\n", self.entries.len());
        for (epoch, start) in &self.entries {
            let _ = writeln!(text, "{epoch} {start}");
        }
        text
    }

    /// Reads the file.
    pub fn decode(text: &str) -> Result<Self, CorruptCheckpoint> {
        let mut epochs = Self::default();
        for line in Lines::open(text)? {
            let line = line?;
            let (epoch, start) = line.split_once(' ').ok_or(CorruptCheckpoint::Line)?;
            let epoch: i32 = epoch.parse().map_err(|_| CorruptCheckpoint::Line)?;
            let start: i64 = start.parse().map_err(|_| CorruptCheckpoint::Line)?;
            if epoch < 0 || start < 0 {
                return Err(CorruptCheckpoint::Line);
            }
            epochs.assign(LeaderEpoch(epoch), Offset(start));
        }
        epochs.dirty = false;
        Ok(epochs)
    }

    /// Number of epochs known.
    pub fn len(&self) -> usize {
        self.entries.len()
    }

    /// Whether no epoch is known.
    pub fn is_empty(&self) -> bool {
        self.entries.is_empty()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn epochs(entries: &[(i32, i64)]) -> Epochs {
        let mut epochs = Epochs::default();
        for (epoch, start) in entries {
            epochs.assign(LeaderEpoch(*epoch), Offset(*start));
        }
        epochs
    }

    #[test]
    fn end_offsets_follow_kip_101() {
        let known = epochs(&[(2, 10), (4, 20), (7, 30)]);
        for (asked, (epoch, end)) in [
            (-1, (-1, -1)),
            (0, (0, 10)),
            (2, (2, 20)),
            (3, (2, 20)),
            (4, (4, 30)),
            (7, (7, 99)),
            (8, (-1, -1)),
        ] {
            assert_eq!(
                known.end_of(LeaderEpoch(asked), Offset(99)),
                (LeaderEpoch(epoch), Offset(end)),
                "{asked}"
            );
        }
        for (offset, epoch) in [(9, -1), (10, 2), (25, 4), (1000, 7)] {
            assert_eq!(known.of(Offset(offset)), LeaderEpoch(epoch));
        }
    }

    #[test]
    fn an_epoch_without_batches_gives_way() {
        let mut known = epochs(&[(1, 0), (2, 10)]);
        known.assign(LeaderEpoch(3), Offset(10));
        assert_eq!(known, {
            let mut e = epochs(&[(1, 0), (3, 10)]);
            e.dirty = true;
            e
        });
    }

    #[test]
    fn batches_that_are_found_correct_the_file() {
        let found = |file: &[(i32, i64)], batches: &[(i32, i64)]| {
            let mut known = epochs(file);
            for (epoch, batch) in batches {
                known.found(LeaderEpoch(*epoch), Offset(*batch));
            }
            known.entries.iter().map(|(epoch, start)| (epoch.0, start.0)).collect::<Vec<_>>()
        };
        let lacks = [(0, 0), (2, 30), (4, 50)];
        let batches = [(-1, 0), (0, 5), (1, 10), (1, 15), (2, 20), (2, 25)];
        assert_eq!(found(&lacks, &batches), [(0, 0), (1, 10), (2, 20), (4, 50)]);
        // The log was truncated, and went on in the same epoch or in a later one.
        let ahead = [(0, 0), (5, 100)];
        assert_eq!(found(&ahead, &[(0, 80), (5, 90), (5, 100)]), [(0, 0), (5, 90)]);
        assert_eq!(found(&ahead, &[(0, 80), (6, 90), (6, 100)]), [(0, 0), (6, 90)]);
        assert_eq!(found(&ahead, &[(0, 80), (0, 100), (5, 110)]), [(0, 0), (5, 110)]);
        assert!(epochs(&lacks).starts_at(Offset(30)) && !epochs(&lacks).starts_at(Offset(31)));
    }

    #[test]
    fn truncation_keeps_the_epoch_that_covers_the_start() {
        let mut known = epochs(&[(1, 0), (2, 10), (3, 20)]);
        known.truncate_from_start(Offset(15));
        assert_eq!(known.encode(), "0\n2\n2 15\n3 20\n");
        known.truncate_from_end(Offset(20));
        assert_eq!(known.encode(), "0\n1\n2 15\n");
        known.truncate_from_end(Offset(0));
        assert!(known.is_empty());
    }

    #[test]
    fn the_file_goes_there_and_back_and_lies_are_refused() {
        let mut known = epochs(&[(0, 0), (5, 1234)]);
        let text = known.take_dirty().unwrap();
        assert_eq!(text, "0\n2\n0 0\n5 1234\n");
        assert_eq!(Epochs::decode(&text), Ok(known));
        for bad in [
            "",
            "1\n0\n",
            "0\n2\n0 0\n",
            "0\n1\n0 0\n1 1\n",
            "0\n1\nx y\n",
            "0\n1\n\0\0\0\n",
            "0\n-1\n",
        ] {
            assert!(Epochs::decode(bad).is_err(), "{bad:?}");
        }
    }
}
