//! Raft's view of the log: where it starts and ends, how much is flushed, and its epochs.
//!
//! The shell has the log's bytes.
//!
//! Invariants:
//!
//! - `start <= flushed <= end`.
//! - Epochs and their start offsets increase strictly. Each epoch here has a batch in the log.
//! - Truncation also removes epochs (KAFKA-10706).

use crate::settings::EpochStart;
use crate::snapshot::SnapshotId;
use alloc::vec::Vec;
use flowstone_types::{LeaderEpoch, Offset};

/// The log.
#[derive(Clone, Debug)]
pub struct Log {
    /// Where the log starts. If `start.end` is not 0, everything below it is only in a snapshot.
    start: SnapshotId,
    epochs: Vec<EpochStart>,
    end: Offset,
    flushed: Offset,
    /// The number of truncations that the shell has not confirmed yet.
    cutting: u32,
    /// The snapshot that will replace the log.
    installing: Option<SnapshotId>,
}

/// How a replica's log relates to this one.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Position {
    /// The replica's log is the beginning of this one.
    Valid,
    /// The replica's log diverges from this one here, or before.
    Diverging(EpochEnd),
    /// The replica needs this snapshot first.
    Snapshot(SnapshotId),
}

/// The end of an epoch.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct EpochEnd {
    /// The epoch.
    pub epoch: LeaderEpoch,
    /// The offset after its last batch.
    pub end: Offset,
}

impl Log {
    /// A log that is completely flushed. `start` is its start offset, and the epoch of the batch before that.
    pub fn new(start: SnapshotId, epochs: Vec<EpochStart>, end: Offset) -> Self {
        assert!(epochs.is_sorted_by(|a, b| a.epoch < b.epoch && a.start < b.start));
        assert!(start.end <= end);
        Self { start, epochs, end, flushed: end, cutting: 0, installing: None }
    }

    /// The log start offset.
    pub const fn start(&self) -> Offset {
        self.start.end
    }

    /// The log end offset.
    pub const fn end(&self) -> Offset {
        self.end
    }

    /// Everything below this offset is flushed.
    pub const fn flushed(&self) -> Offset {
        self.flushed
    }

    /// The epoch of the last batch. If there is none, the epoch of the snapshot at the log's start.
    pub fn last_epoch(&self) -> LeaderEpoch {
        self.epochs.last().map_or(self.start.epoch, |last| last.epoch)
    }

    /// Whether all disk operations are complete. Only then may a Fetch confirm the log.
    pub fn is_settled(&self) -> bool {
        self.flushed == self.end && self.cutting == 0 && self.installing.is_none()
    }

    /// Whether a snapshot will replace the log.
    pub const fn is_being_replaced(&self) -> bool {
        self.installing.is_some()
    }

    /// The epoch of the last batch below `end`.
    pub fn epoch_before(&self, end: Offset) -> LeaderEpoch {
        let last = self.epochs.iter().rev().find(|epoch| epoch.start < end);
        last.map_or(self.start.epoch, |epoch| epoch.epoch)
    }

    /// The last epoch that is not above `epoch`, and its end. A leader compares a replica's log with it
    /// (KIP-101, KIP-279).
    pub fn end_of(&self, epoch: LeaderEpoch) -> EpochEnd {
        let above = self.epochs.iter().position(|known| known.epoch > epoch);
        let end = above.map_or(self.end, |above| self.epochs[above].start);
        let below = above.unwrap_or(self.epochs.len()).checked_sub(1);
        // The epoch is lower than all known ones. This log has none of the replica's records of that epoch.
        let first = self.start.epoch.min(epoch);
        EpochEnd { epoch: below.map_or(first, |below| self.epochs[below].epoch), end }
    }

    /// Compares this log with a replica's log, which ends at `end` with a batch of `epoch`. `snapshots` are the
    /// oldest and the newest that can be sent.
    pub fn compare(
        &self,
        end: Offset,
        epoch: LeaderEpoch,
        snapshots: Option<(SnapshotId, SnapshotId)>,
    ) -> Position {
        if let Some((oldest, newest)) = snapshots {
            let before = end < self.start.end
                || (end == self.start.end && end > Offset::ZERO && epoch != self.start.epoch)
                || (self.start.end > Offset::ZERO && epoch < oldest.epoch);
            // KIP-630: a snapshot is faster for an empty replica.
            if before || end == Offset::ZERO {
                return Position::Snapshot(newest);
            }
        }
        let ours = self.end_of(epoch);
        if ours.epoch == epoch && end <= ours.end {
            Position::Valid
        } else {
            Position::Diverging(ours)
        }
    }

    /// Notes a new batch, from the log's end to `end`.
    pub fn append(&mut self, epoch: LeaderEpoch, end: Offset) {
        assert!(end > self.end, "a batch has records");
        assert!(epoch >= self.last_epoch(), "epochs never go back");
        assert!(self.installing.is_none(), "nothing is appended to a log that is being replaced");
        if self.epochs.last().is_none_or(|last| last.epoch < epoch) {
            self.epochs.push(EpochStart { epoch, start: self.end });
        }
        self.end = end;
    }

    /// Notes a flush. It is ignored while a truncation is in progress.
    pub fn flush(&mut self, end: Offset) {
        if self.cutting == 0 && self.installing.is_none() {
            assert!(end <= self.end, "what is flushed was appended");
            self.flushed = self.flushed.max(end);
        }
    }

    /// Where to truncate, so that no record remains that the leader does not have. In the leader's log,
    /// `leader.epoch` ends at `leader.end`.
    pub fn cut_for(&self, leader: EpochEnd) -> Offset {
        let ours = self.end_of(leader.epoch);
        if ours.epoch == leader.epoch { ours.end.min(leader.end) } else { ours.end }
    }

    /// Truncates the log to `end`.
    pub fn truncate(&mut self, end: Offset) {
        assert!(self.start.end <= end, "what is in snapshots only cannot be cut off");
        assert!(end <= self.end, "a cut does not lengthen");
        self.epochs.retain(|epoch| epoch.start < end);
        self.end = end;
        self.flushed = self.flushed.min(end);
        self.cutting += 1;
    }

    /// The oldest truncation is complete.
    pub fn truncated(&mut self) {
        self.cutting = self.cutting.checked_sub(1).expect("each cut is confirmed once");
    }

    /// A snapshot will replace the log.
    pub fn replace(&mut self, id: SnapshotId) {
        assert!(self.installing.is_none(), "one at a time");
        self.installing = Some(id);
    }

    /// The snapshot was not valid. The log stays.
    pub fn replace_failed(&mut self, id: SnapshotId) {
        assert!(self.installing.take() == Some(id), "only what was to be installed is refused");
    }

    /// The snapshot has replaced the log.
    pub fn replaced(&mut self, id: SnapshotId) {
        assert!(self.installing == Some(id), "only what was to be installed is installed");
        *self = Self { cutting: self.cutting, ..Self::new(id, Vec::new(), id.end) };
    }

    /// Removes everything below the end of a snapshot.
    pub fn drop_before(&mut self, id: SnapshotId) {
        assert!(self.start.end <= id.end, "the start never goes back");
        assert!(id.end <= self.end, "a snapshot covers what the log holds");
        let first = self.epochs.iter().rposition(|epoch| epoch.start <= id.end);
        self.epochs.drain(..first.unwrap_or(0));
        if let Some(first) = self.epochs.first_mut() {
            first.start = first.start.max(id.end);
        }
        if id.end == self.end {
            self.epochs.clear();
        }
        self.start = id;
    }
}
