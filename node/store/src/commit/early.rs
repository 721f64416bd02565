//! Journals batches early: while their segment is being created, and the previous segment is being
//! flushed.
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
use flowstone_log::writer::EarlyRun;
use flowstone_log::{Activity, space};
use flowstone_runtime::{PAGE_BYTES, shard_count};

use super::group::Preparation;
use crate::log::{OpenLog, OpenLogState};
use crate::tail::Run;

impl OpenLog {
    /// The batches that [`OpenLog::build_early`] would copy.
    pub(super) fn early_run(&self, state: &OpenLogState) -> Option<EarlyRun> {
        let early = state.writer.early_run(self.shard.config.routing.early_batches_max)?;
        let dir = self.log_dir();
        let waiting_bytes_max = (self.shard.config.waiting_bytes_max * shard_count()) as u64;
        // A journal replay that has to create the partition's directory restores only the records.
        // The log's stored state of removed tombstones would be lost.
        let has_only_records =
            || !state.cleaning.tombstones.is_stored() && !self.tasks.has(Activity::Tombstones);
        let is_allowed = state.uses_journal()
            && state.group.preparation != Some(Preparation::Awaited)
            && space::limit(dir.space().free()) >= waiting_bytes_max
            && !dir.reserve().is_lent()
            && (state.is_home_durable || has_only_records() && dir.may_journal_new_logs());
        is_allowed.then_some(early)
    }

    /// A copy of the next batches for the journal, and what a replay may have to create for them.
    pub(super) fn build_early(&self) -> Option<(Run, Missing)> {
        let state = self.state.borrow();
        let EarlyRun { run, segment, position } = self.early_run(&state)?;
        // Zeros fill the page before `position`, because a replay does not write those bytes.
        let before = &[0; PAGE_BYTES][..position as usize % PAGE_BYTES];
        let batches = state.writer.batches_of(run);
        let missing = if state.is_home_durable { Missing::Segment } else { Missing::Directory };
        Some((Run::build(segment, position, before, batches, &state.tail), missing))
    }
}
