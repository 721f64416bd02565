//! Replaces the old segments with the segments of a new copy. This uses the swap of compaction,
//! which both Flowstone and Apache Kafka can finish at startup.
//!
//! Invariant: before the swap is committed, the log's other files are valid for both the old and
//! the new segments.

use std::ops::Range;

use flowstone_log::FileKind;
use flowstone_log::compaction::swap::{cleaned_file, swap_file};
use flowstone_log::compaction::{Checkpoint, Span};
use flowstone_log::names::segment_file;
use flowstone_log::repair::Scope;
use flowstone_types::{Offset, TombstoneState};

use super::copy::Attempt;
use super::{Repair, Sources, Unrepaired};
use crate::cleaning::{Pass, Stop};
use crate::error::StorageError;
use crate::home::segment_files;
use crate::load::remove;
use crate::log::Log;

impl<S: Sources> Repair<'_, S> {
    /// Replaces those of `spans` that the log still has. Returns their offsets.
    pub(super) async fn swap(
        &self,
        pass: &Pass<'_>,
        spans: &[Span],
        mut attempt: Attempt,
    ) -> Result<Range<Offset>, Unrepaired> {
        let log = Log(self.log.clone());
        let compacted_below = attempt.copy.compacted_below;
        if attempt.scope == Scope::Log {
            // The copy may lack values that later records have replaced.
            self.replicated(|state| state.writer.ends().durable() >= compacted_below).await?;
        }
        let spans = self.drop_expired(pass, spans, &mut attempt).await?;
        let offsets = spans[0].segment.base..spans[spans.len() - 1].end;
        if attempt.scope == Scope::Log || attempt.has_skipped {
            self.remove_snapshots(pass, &offsets).await?;
        }
        if attempt.scope == Scope::Segment {
            pass.swap(spans, &attempt.segments, Offset::ZERO).await?;
            return Ok(offsets);
        }
        // The copy may have values that this log had removed. No tombstone may expire before a pass has removed them again.
        self.log.state.borrow_mut().cleaning.start_over();
        pass.store(Checkpoint::default()).await?;
        let before = log.tombstone_state().expired_below;
        let after = attempt.copy.expired_below;
        if before != after {
            store_expired_below(&log, None).await?;
        }
        let swapped = pass.swap(spans, &attempt.segments, compacted_below).await;
        if self.log.state.borrow().cleaning.is_untruncated() {
            store_expired_below(&log, if swapped.is_ok() { after } else { before }).await?;
        }
        swapped?;
        Ok(offsets)
    }

    /// Removes the copies of the segments that retention has deleted meanwhile. Returns the other spans.
    async fn drop_expired<'s>(
        &self,
        pass: &Pass<'_>,
        spans: &'s [Span],
        attempt: &mut Attempt,
    ) -> Result<&'s [Span], Stop> {
        let _step = pass.step().await?;
        let start = self.log.state.borrow().core.local_start();
        let spans = &spans[spans.partition_point(|span| span.end <= start)..];
        let first = spans.first().ok_or(Stop::Outdated)?.segment.base;
        let expired: Vec<_> = attempt.segments.extract_if(.., |it| it.base < first).collect();
        // Remove the indexes first. Without the `*.log.cleaned` files, startup would treat the
        // indexes as a committed swap.
        let indexes =
            expired.iter().flat_map(|it| FileKind::ALL.map(|kind| swap_file(it.base, kind)));
        remove(&self.log.path(), &indexes.collect::<Vec<_>>()).await?;
        let batches = expired.iter().map(|it| cleaned_file(it.base, FileKind::Log));
        remove(&self.log.path(), &batches.collect::<Vec<_>>()).await?;
        Ok(spans)
    }

    /// Removes the producer snapshots at these offsets. They may have a transaction open whose marker the copy lacks.
    async fn remove_snapshots(&self, pass: &Pass<'_>, offsets: &Range<Offset>) -> Result<(), Stop> {
        let log = self.log;
        let _step = pass.step().await?;
        // A recovery must begin at the snapshot after these offsets, in the next segment, and must
        // know the log start offset.
        log.make_active().await?;
        log.note();
        log.log_dir().checkpoint().await?;
        let mut files = segment_files(&log.path()).await?;
        files.retain(|(at, kind)| *kind == FileKind::Snapshot && offsets.contains(at));
        let names: Vec<_> = files.iter().map(|(at, kind)| segment_file(*at, *kind)).collect();
        Ok(remove(&log.path(), &names).await?)
    }
}

async fn store_expired_below(log: &Log, expired_below: Option<Offset>) -> Result<(), StorageError> {
    log.store_tombstone_state(TombstoneState { expired_below, ..log.tombstone_state() }).await
}
