//! Decides which batches of a log the journal may take, and notes when they are durable there.
//!
//! The journal takes built runs. It also takes batches *early*: while their segment is being
//! created, and the previous segment is being flushed. Early batches stay queued until their
//! segment exists.

use flowstone_types::Offset;

use super::queue::Queued;
use super::{NextRun, WRITE_BYTES_MAX, Writer};
use crate::journal::Missing;

/// Queued batches that the journal may take early, and the place that they will have.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct EarlyRun {
    /// The batches.
    pub run: NextRun,
    /// The base offset of their segment.
    pub segment: Offset,
    /// Their position in that segment.
    pub position: u64,
}

impl<E> Writer<E> {
    /// Whether the log's small writes go to the journal.
    pub fn uses_journal(&self) -> bool {
        self.flushes_each_group()
    }

    /// Whether the journal may take a run of `bytes` that follows the offset `first`. Once the
    /// journal has the run, all batches below its end are durable. So all earlier batches must be
    /// stable by then. They are not stable if a weaker mode has not flushed them, or if a full disk
    /// has refused them.
    pub fn may_journal(&self, first: Offset, bytes: usize) -> bool {
        bytes <= WRITE_BYTES_MAX && first <= self.ends.submitted() && self.uses_journal()
    }

    /// Whether the journal has all batches below `end`, or is writing them.
    pub fn is_submitted(&self, end: Offset) -> bool {
        end <= self.ends.submitted()
    }

    /// Notes that a write to the journal begins, which has the batches up to `end`.
    pub fn journal_write_begun(&mut self, end: Offset) {
        self.ends.submit(end);
    }

    /// Notes that the journal has the batches from `first` to `end`. Its writes end in their order.
    pub fn journal_write_done(&mut self, first: Offset, end: Offset, missing: Missing) {
        self.ends.set_journaled(first, end);
        if missing == Missing::Nothing {
            self.found_space();
        }
    }

    /// Notes that a write to the journal has failed, and with it all later ones.
    pub const fn journal_write_failed(&mut self) {
        self.ends.withdraw();
    }

    /// Whether the journal has batches that are still queued.
    pub fn has_early_batches(&self) -> bool {
        self.built_end() < self.ends.submitted()
    }

    /// Whether the first queued batch needs a new segment, or was journaled early.
    pub fn awaits_segment(&self) -> bool {
        !self.cursor.has_file || self.next_batch().is_none() || self.has_early_batches()
    }

    /// The first batches that the journal lacks, if it may take them early. At most `queued_max`
    /// entries of the queue are searched.
    pub fn early_run(&self, queued_max: usize) -> Option<EarlyRun> {
        if !self.awaits_segment() || !self.uses_journal() || !self.is_online() {
            return None;
        }
        let mut segment = self.cursor.segment;
        let mut position = self.cursor.built;
        let from = self.ends.submitted();
        for (at, queued) in self.queue.iter().enumerate().take(queued_max) {
            match queued {
                Queued::Seal(end) if at == 0 => (segment, position) = (end.next, 0),
                // The journal is at most one segment ahead of the files.
                Queued::Seal(_) | Queued::Replace(_) => break,
                Queued::Batch(batch) if batch.last < from => position += batch.bytes.len() as u64,
                Queued::Batch(batch) => {
                    // A batch after a gap in the offsets is not journaled early: the previous
                    // segment's file must first be cut to the end of its batches.
                    let follows = batch.previous_end == from && (position > 0 || segment == from);
                    let fits = batch.bytes.len() <= WRITE_BYTES_MAX;
                    let run = || EarlyRun { run: self.run_from(at), segment, position };
                    return (follows && fits).then(run);
                }
            }
        }
        None
    }
}
