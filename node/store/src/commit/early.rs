//! Journals batches early: while their segment is being created, and the one before it is being flushed.
//!
//! The journal gets a copy, with the segment and the position that the batches will have. They stay
//! among the waiting batches until the preparation (`preparation.rs`) copies them into pages. After
//! a crash, the journal's replay creates the missing files.
//!
//! These batches have no disk space in a segment yet. So they are journaled early only while the
//! volume has far more free space than all waiting batches need. If another program takes that
//! space, the batches may use the directory's reserve (`reserve.rs`), because the journal cannot
//! free its own space before they are in their segments.

use flowstone_log::journal::Missing;
use flowstone_log::{Activity, space};
use flowstone_runtime::{PAGE_BYTES, shard_count};
use flowstone_types::Offset;

use super::group::Preparation;
use crate::log::{Health, Inner, Pending, State};
use crate::tail::Run;
use crate::write::{WRITE_BYTES_MAX, batches};

/// The future place of the first waiting batch that is not in the journal.
struct Place {
    /// Its index in [`State::pending`].
    at: usize,
    segment: Offset,
    position: u64,
}

impl State {
    /// Whether the journal has batches of this log that are not yet copied into the segment's
    /// pages.
    pub fn has_early_batches(&self) -> bool {
        self.built_end() < self.ends.submitted()
    }

    /// Whether the first waiting batch needs a new segment, or was journaled early.
    pub fn awaits_segment(&self) -> bool {
        !self.writer.created || !self.begins_with_batch() || self.has_early_batches()
    }

    /// The place of the first batch that the journal lacks. `None` if the journal must not take
    /// that batch now.
    fn early_place(&self, batches_max: usize) -> Option<Place> {
        let mut segment = self.writer.base;
        let mut position = self.writer.built;
        let from = self.ends.submitted();
        for (at, pending) in self.pending.iter().enumerate().take(batches_max) {
            match pending {
                Pending::Seal(sealed) if at == 0 => (segment, position) = (sealed.next, 0),
                // The journal is at most one segment ahead of the files.
                Pending::Seal(_) | Pending::Move(_) => break,
                Pending::Batch(batch) if batch.last < from => position += batch.bytes.len() as u64,
                Pending::Batch(batch) => {
                    // A batch after a gap in the offsets is not journaled early: the previous
                    // segment's file must first be cut to the end of its batches.
                    let follows = batch.begins == from && (position > 0 || segment == from);
                    let fits = batch.bytes.len() <= WRITE_BYTES_MAX;
                    return (follows && fits).then_some(Place { at, segment, position });
                }
            }
        }
        None
    }
}

impl Inner {
    /// Whether [`Inner::build_early`] returns a run.
    pub(super) fn may_journal_early(&self, state: &State) -> bool {
        let dir = self.log_dir();
        let waiting_bytes_max = (self.shard.config.waiting_bytes_max * shard_count()) as u64;
        // A journal replay that has to create the partition's directory restores only the records.
        // The log's stored state of removed tombstones would be lost.
        let has_only_records =
            || !state.cleaning.tombstones.is_stored() && !self.tasks.has(Activity::Tombstones);
        state.awaits_segment()
            && state.uses_journal()
            && matches!(state.health, Health::Online)
            && state.group.preparation != Some(Preparation::Awaited)
            && state.early_place(self.shard.config.routing.early_batches_max).is_some()
            && space::limit(dir.space().free()) >= waiting_bytes_max
            && !dir.reserve().is_lent()
            && (state.is_home_durable || has_only_records() && dir.may_journal_new_logs())
    }

    /// A copy of the next batches for the journal, and what a replay may have to create for them.
    pub(super) fn build_early(&self) -> Option<(Run, Missing)> {
        let state = self.state.borrow();
        let place = state.early_place(usize::MAX).filter(|_| self.may_journal_early(&state));
        let Place { at, segment, position } = place?;
        let (count, _) = state.next_run(at);
        // Zeros fill the page before `position`, because a replay does not write those bytes.
        let before = &[0; PAGE_BYTES][..position as usize % PAGE_BYTES];
        let batches = batches(state.pending.range(at..), count);
        let missing = if state.is_home_durable { Missing::Segment } else { Missing::Directory };
        Some((Run::build(segment, position, before, batches, &state.tail), missing))
    }
}
