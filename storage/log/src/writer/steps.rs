//! The steps that bring queued batches into pages: ending segments, and changing the write mode.
//!
//! A step follows from the writer's state alone. So after a failed step, the caller just asks again.
//! One task at a time performs these steps.

use super::queue::Queued;
use super::{Cursor, NextRun, SegmentEnd, Writer};

/// What the first queued entry needs next.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Step {
    /// Nothing is queued.
    Idle,
    /// Copy these batches into pages, once the segment has space. Then call [`Writer::built`].
    Build(NextRun),
    /// Change the log's files.
    Disk(DiskStep),
    /// Call [`Writer::switch_mode`].
    SwitchMode,
    /// Call [`Writer::segment_ended`].
    EndSegment,
    /// Cut the segment's file to its batches, durably. Then call [`Writer::segment_ended`]. A gap
    /// in the offsets follows, and recovery would mistake a gap after zeros for a loss.
    CutAndEndSegment(SegmentEnd),
    /// Remove the empty segment's file, and cut the previous segment's file to its batches, both
    /// durably. Then call [`Writer::segment_ended`].
    ReplaceSegment,
}

/// A step toward stable storage.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum DiskStep {
    /// Write the built batches. Then call [`Writer::write_done`].
    Write,
    /// Perform a [`Writer::plan_flush`] of all segments.
    Flush,
    /// Remove the marker file, after [`Writer::begin_marker_removal`].
    RemoveMarker,
}

impl<E> Writer<E> {
    /// What the first queued entry needs next.
    pub fn next_step(&self) -> Step {
        let Some(queued) = self.queue.front().filter(|_| self.is_open()) else { return Step::Idle };
        let on_stable_storage = |step| self.step_to_stable_storage().map_or(step, Step::Disk);
        if self.must_switch_mode() {
            if self.is_cached() {
                return on_stable_storage(Step::SwitchMode);
            }
            return self.after_write(Step::SwitchMode);
        }
        match queued {
            Queued::Batch(_) => Step::Build(self.run_from(0)),
            Queued::Replace(_) => on_stable_storage(Step::ReplaceSegment),
            Queued::Seal(end) if self.is_before_gap() => {
                on_stable_storage(Step::CutAndEndSegment(*end))
            }
            // A segment is flushed before it ends, so a later segment proves that it is complete.
            Queued::Seal(_) if self.ends.is_flush_needed() && !self.defers_flushes() => {
                self.after_write(Step::Disk(DiskStep::Flush))
            }
            Queued::Seal(_) => self.after_write(Step::EndSegment),
        }
    }

    /// The next step until all built batches and the names of their files are flushed, and the
    /// marker file is gone. A log needs that before its offsets get a gap.
    pub fn step_to_stable_storage(&self) -> Option<DiskStep> {
        if !self.is_open() {
            None
        } else if self.unwritten_bytes() > 0 {
            Some(DiskStep::Write)
        } else if self.ends.is_flush_needed() || self.mode.deferred_name().is_some() {
            Some(DiskStep::Flush)
        } else {
            self.mode.may_have_marker().then_some(DiskStep::RemoveMarker)
        }
    }

    const fn after_write(&self, step: Step) -> Step {
        if self.unwritten_bytes() > 0 { Step::Disk(DiskStep::Write) } else { step }
    }

    /// Whether the segment is completely written, and the next one begins after a gap in the offsets.
    pub(super) fn is_before_gap(&self) -> bool {
        let Some(Queued::Seal(end)) = self.queue.front() else { return false };
        self.unwritten_bytes() == 0 && self.ends.written() < end.next
    }

    /// Moves on to the next segment. Does nothing if the log has failed or closed meanwhile.
    pub fn segment_ended(&mut self) {
        let next = match self.queue.front().filter(|_| self.is_open()) {
            None => return,
            Some(Queued::Batch(_)) => unreachable!("a segment ends where that is queued"),
            Some(Queued::Replace(base)) => *base,
            Some(Queued::Seal(end)) => {
                let Cursor { segment, written, .. } = self.cursor;
                assert_eq!((segment, written), (end.base, end.bytes), "all batches are written");
                if self.ends.is_flush_needed() {
                    self.mode.defer_flush(*end);
                }
                end.next
            }
        };
        self.queue.pop_front();
        self.cursor = Cursor::new(next);
    }
}
