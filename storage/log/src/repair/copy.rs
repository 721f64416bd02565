//! Collects the batches for new copies of segments. Any replica may supply batches, including the
//! damaged replica.
//!
//! Replicas compact on their own. So one replica may still have a value, and another may have
//! removed that value and its tombstone. A replica that has removed the tombstones below an offset
//! has also removed all records that they delete. The same holds for abort markers.
//!
//! Invariant: the copy skips offsets only if they held no tombstone, or if all earlier batches are from replicas that had removed
//! the records which that tombstone deletes. So no deleted key and no aborted record returns.

use alloc::vec::Vec;
use core::ops::Range;

use bytes::Bytes;
use flowstone_batch::BatchHeader;
use flowstone_types::{NodeId, Offset};

use super::{Fetched, Unfit, is_complete};
use crate::epochs::Epochs;

/// A replica that supplies batches.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Source {
    /// The damaged log itself.
    Own,
    /// The replica on this broker.
    Broker(NodeId),
}

/// How much of a log is copied.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Scope {
    /// One segment of a log that has not been compacted.
    Segment,
    /// All segments.
    Log,
}

/// The state of one copy.
pub struct LogCopy {
    /// Whether the cleanup policy is `compact`. If not, a replica that does not report
    /// `expired_below` has removed no tombstone.
    is_compacted: bool,
    /// The offsets of the current segment after its last batch.
    free: Range<Offset>,
    /// The offset to fetch next.
    next: Offset,
    /// The copy has no record that a tombstone below this offset deletes.
    clean_below: Offset,
    /// The source of all batches so far, if that source has never reported which tombstones it has
    /// removed.
    silent_source: Option<Source>,
    /// Whether the copy has taken longer than `delete.retention.ms`.
    is_late: bool,
    /// The offset after the last tombstone or marker that the copy may lack. `None` if that is unknown.
    pub expired_below: Option<Offset>,
    /// Records below this offset may have replaced records that the copy lacks.
    pub compacted_below: Offset,
}

/// [`LogCopy::clean_below`] of a log without records.
const ALL_CLEAN: Offset = Offset(i64::MAX);

impl LogCopy {
    /// No batches yet.
    pub const fn new(scope: Scope, is_compacted: bool) -> Self {
        Self {
            is_compacted,
            free: Offset::ZERO..Offset::ZERO,
            next: Offset::ZERO,
            clean_below: match scope {
                Scope::Segment => Offset::ZERO, // The earlier segments stay as they are.
                Scope::Log => ALL_CLEAN,
            },
            silent_source: None,
            is_late: false,
            expired_below: Some(Offset::ZERO),
            compacted_below: Offset::ZERO,
        }
    }

    /// Begins the segment with these offsets.
    pub const fn begin_segment(&mut self, offsets: Range<Offset>) {
        self.next = offsets.start;
        self.free = offsets;
    }

    /// Leaves out the records below the log start offset. Returns whether this skips any offsets of
    /// the segment.
    pub fn skip_deleted(&mut self, log_start: Offset) -> bool {
        let is_skipped = self.next < log_start.min(self.free.end);
        self.next = self.next.max(log_start);
        is_skipped
    }

    /// Notes that the copy has taken longer than `delete.retention.ms`. Apache Kafka may have removed tombstones by now.
    pub const fn note_late(&mut self) {
        self.is_late = true;
    }

    /// The offset to fetch next. `None` once the segment is whole.
    pub fn wanted(&self) -> Option<Offset> {
        (self.next < self.free.end).then_some(self.next)
    }

    /// The first offset of the segment that lies between the batches of a response.
    pub fn first_gap(&self, fetched: &Fetched) -> Option<Offset> {
        let mut next = self.next;
        for (header, _) in fetched.intact() {
            if header.base_offset > next {
                return (next < self.free.end).then_some(next);
            }
            next = header.last_offset().plus(1);
        }
        None
    }

    /// Returns the batches of a response for the current segment, up to the first unfit batch.
    /// Fails if the very first batch is unfit.
    pub fn add(
        &mut self,
        source: Source,
        fetched: &Fetched,
        epochs: &Epochs,
    ) -> Result<Vec<(BatchHeader, Bytes)>, Unfit> {
        let from = self.next;
        let mut intact = fetched.intact();
        let mut taken = Vec::new();
        while self.wanted().is_some() {
            let next = intact.next().ok_or(Unfit::NoBatch(self.next));
            let checked = next.and_then(|(header, batch)| {
                let is_taken = self.pass(&header, source, fetched, epochs)?;
                Ok(is_taken.then_some((header, batch)))
            });
            match checked {
                Ok(batch) => taken.extend(batch),
                Err(unfit) if self.next == from => return Err(unfit),
                Err(_) => break,
            }
        }
        if !taken.is_empty() {
            let is_only_source =
                self.clean_below == ALL_CLEAN || self.silent_source == Some(source);
            let is_silent = fetched.expired_below.is_none();
            self.silent_source = (is_only_source && is_silent).then_some(source);
            self.clean_below = self.clean_below.min(fetched.expired_below.unwrap_or(Offset::ZERO));
        }
        Ok(taken)
    }

    /// Advances past a batch, or to the segment's end. Returns whether the batch is in the segment.
    fn pass(
        &mut self,
        header: &BatchHeader,
        source: Source,
        fetched: &Fetched,
        epochs: &Epochs,
    ) -> Result<bool, Unfit> {
        let base = header.base_offset;
        let behind = header.last_offset().plus(1);
        let end = self.free.end;
        if base >= end {
            self.skip_to(end, source, fetched)?;
            self.next = end;
            return Ok(false);
        }
        if base < self.free.start || behind <= self.next.max(base) || behind > end {
            return Err(Unfit::Offsets(base));
        }
        if !self.fits_epochs(header, epochs) {
            return Err(Unfit::Epoch(base));
        }
        let lacks_below = if is_complete(header) { base } else { behind };
        if lacks_below > self.next {
            self.skip_to(lacks_below, source, fetched)?;
        }
        self.next = behind;
        self.free.start = behind;
        Ok(true)
    }

    /// Accepts that the source lacks records from the next offset up to `end`.
    fn skip_to(&mut self, end: Offset, source: Source, fetched: &Fetched) -> Result<(), Unfit> {
        // The offset after the last tombstone that may have been in the gap.
        let lacked_below = match fetched.expired_below {
            Some(expired_below) => expired_below.min(end),
            None if self.is_compacted => end,
            None => Offset::ZERO,
        };
        let is_unchanged = self.silent_source == Some(source)
            && fetched.expired_below.is_none()
            && (fetched.tells_expiry || !self.is_late);
        if lacked_below > self.next.max(self.clean_below) && !is_unchanged {
            return Err(Unfit::MayRevive(self.next));
        }
        if fetched.expired_below.is_none() {
            self.expired_below = None;
        } else if lacked_below > self.next {
            self.expired_below = self.expired_below.and(Some(lacked_below));
        }
        self.compacted_below = self.compacted_below.max(fetched.high_watermark);
        Ok(())
    }

    /// Whether a batch belongs to this log's history. A log that was copied from a compacted log
    /// knows an epoch only from the first batch that it received. So in a compacted log, a batch
    /// may also have the next epoch, or an epoch between the two.
    fn fits_epochs(&self, header: &BatchHeader, epochs: &Epochs) -> bool {
        let known = epochs.of(header.base_offset);
        let mut all = epochs.entries().iter().map(|(epoch, _)| *epoch);
        let is_between = |next| (known..=next).contains(&header.leader_epoch);
        !epochs.contradict(header)
            || self.is_compacted && all.find(|epoch| *epoch > known).is_some_and(is_between)
    }
}
