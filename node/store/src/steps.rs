//! Performs the steps of a log's writer: copies queued batches into pages, ends segments, and enters
//! or leaves the page cache.
//!
//! Invariant: one task at a time performs the steps of a log. It is a group commit, a preparation
//! or a truncation.

use std::rc::Rc;

use bytes::Bytes;
use flowstone_log::writer::{Cursor, DiskStep, NextRun, SegmentEnd, Step};
use flowstone_log::{Activity, FileKind, names};
use flowstone_runtime::{Buffer, PAGE_BYTES};

use crate::error::{Action, StorageError};
use crate::load::remove;
use crate::log::{OpenLog, OpenLogState};
use crate::tail::{Run, Tail};

/// In a group for the segments or the page cache, a log adds no further batches once it has this many bytes.
const LOG_BYTES_MAX: usize = 4 << 20;

impl OpenLogState {
    /// Copies a run into new pages that begin with `before`.
    fn new_run(&self, before: &[u8], run: NextRun) -> Run {
        let Cursor { segment, built, .. } = self.writer.cursor();
        Run::build(segment, built, before, self.writer.batches_of(run), &self.tail)
    }

    /// Copies a run into pages, if the page in which it begins is in memory.
    fn run_from_memory(&mut self, run: NextRun) -> Option<Run> {
        let Cursor { segment, built, .. } = self.writer.cursor();
        let in_place = self.tail.build_in_place(segment, built, self.writer.batches_of(run));
        in_place.or_else(|| Some(self.new_run(&self.page_in_memory()?, run)))
    }

    /// The start of the page in which the next run begins, if it is in memory.
    fn page_in_memory(&self) -> Option<Bytes> {
        let Cursor { segment, built, .. } = self.writer.cursor();
        let in_page = built as usize % PAGE_BYTES;
        // A write to the page cache begins with its batches, so the bytes before them do not
        // matter.
        let is_unused = in_page == 0 || self.writer.is_cached();
        let zeros = || is_unused.then(|| Bytes::from_static(&[0; PAGE_BYTES][..in_page]));
        self.tail.page_before(segment, built).or_else(zeros)
    }

    /// The next run, if it needs no other step, and the segment has space for it.
    fn run_with_space(&self) -> Option<NextRun> {
        let Step::Build(run) = self.writer.next_step() else { return None };
        self.writer.cursor().has_space_for(run.bytes as u64).then_some(run)
    }
}

impl OpenLog {
    /// Copies the next queued batches into pages, if that needs no I/O.
    pub fn build_now(&self) -> Option<Run> {
        let mut state = self.state.borrow_mut();
        let next = state.run_with_space()?;
        let run = state.run_from_memory(next)?;
        self.note_built(&mut state, next, &run);
        Some(run)
    }

    /// Copies further batches for a group that has `bytes` of this log. Returns the group's new bytes.
    pub fn build_more(&self, mut bytes: usize) -> usize {
        while (1..LOG_BYTES_MAX).contains(&bytes)
            && !self.state.borrow().group.is_preparing()
            && let Some(run) = self.build_now()
        {
            bytes += run.len();
        }
        bytes
    }

    /// Performs the writer's steps until one run is copied into pages. `None` if nothing is queued.
    pub async fn build(self: &Rc<Self>) -> Result<Option<Run>, StorageError> {
        loop {
            let step = self.state.borrow().writer.next_step();
            match step {
                Step::Idle => return Ok(None),
                Step::Build(next) => {
                    if let Some(run) = self.build_with_io(next).await? {
                        return Ok(Some(run));
                    }
                }
                Step::Disk(step) => self.perform(step).await?,
                Step::SwitchMode => self.switch_mode(),
                Step::EndSegment => self.end_segment(None).await?,
                Step::CutAndEndSegment(end) => self.end_segment(Some(end)).await?,
                Step::ReplaceSegment => self.replace_segment().await?,
            }
        }
    }

    /// Writes and flushes all that is queued, and removes the marker file.
    pub async fn bring_to_stable_storage(self: &Rc<Self>) -> Result<(), StorageError> {
        while self.build().await?.is_some() {}
        let next_step = || self.state.borrow().writer.step_to_stable_storage();
        while let Some(step) = next_step() {
            self.perform(step).await?;
        }
        Ok(())
    }

    async fn perform(self: &Rc<Self>, step: DiskStep) -> Result<(), StorageError> {
        match step {
            DiskStep::Write => self.write().await,
            DiskStep::Flush => self.flush().await,
            DiskStep::RemoveMarker => self.remove_marker().await,
        }
    }

    /// Gets disk space and the first page for a run, and copies it. `None` if the next step has
    /// changed meanwhile. For example, a full disk may take preallocated space back (`space.rs`).
    async fn build_with_io(&self, next: NextRun) -> Result<Option<Run>, StorageError> {
        self.take_disk(next.bytes as u64).await?;
        let before = self.state.borrow().page_in_memory();
        let before = match before {
            Some(before) => before,
            None => self.read_page().await?,
        };
        let mut state = self.state.borrow_mut();
        let Some(next) = state.writer.recheck(next) else { return Ok(None) };
        let run = state.new_run(&before, next);
        self.note_built(&mut state, next, &run);
        Ok(Some(run))
    }

    fn note_built(&self, state: &mut OpenLogState, next: NextRun, run: &Run) {
        state.writer.built(next, run.extent());
        // Batches that were queued before the disk became full no longer count in `room_waiting`,
        // because `trouble` has released their bytes.
        let bytes = run.len().min(state.room_waiting);
        state.room_waiting -= bytes;
        state.room_in_flight += bytes;
        state.group.bytes += run.len();
        state.tail.push(run);
        self.shard.unwritten.set(self.shard.unwritten.get() + run.len() as u64);
    }

    /// Reads the start of the page in which the next run begins, because that page is no longer in
    /// memory.
    async fn read_page(&self) -> Result<Bytes, StorageError> {
        let Cursor { segment, built, .. } = self.state.borrow().writer.cursor();
        let in_page = built as usize % PAGE_BYTES;
        let file = self.shard.file(self, segment, false).await?;
        let page = built - in_page as u64;
        let (result, buffer) = file.read_at(Buffer::with_capacity(PAGE_BYTES), page).await;
        let path = self.log_path(segment);
        result.map_err(StorageError::io(Action::Read, &path))?;
        if buffer.len() < in_page {
            return Err(StorageError::Damaged {
                path,
                what: "the file is shorter than what was written to it".into(),
            });
        }
        Ok(buffer.freeze().slice(..in_page))
    }

    /// Lets the log enter or leave the page cache.
    fn switch_mode(&self) {
        let mut state = self.state.borrow_mut();
        if state.writer.is_cached() {
            state.tail = Tail::default(); // Its first pages may lack the bytes before their batches.
        }
        let waiting = state.room_waiting + state.room_in_flight;
        self.room(&state).give(waiting);
        state.writer.switch_mode();
        self.room(&state).take(waiting);
    }

    /// Ends the segment, after cutting its file if `cut` asks for that.
    async fn end_segment(self: &Rc<Self>, cut: Option<SegmentEnd>) -> Result<(), StorageError> {
        let _allocating = self.tasks.begin(Activity::Allocate).await;
        if let Some(SegmentEnd { base, bytes, .. }) = cut {
            self.cut_file(base, bytes).await?;
        }
        self.state.borrow_mut().writer.segment_ended();
        self.flush_in_background();
        self.store_sealed();
        Ok(())
    }

    /// Replaces a segment without batches by one at a later offset.
    async fn replace_segment(self: &Rc<Self>) -> Result<(), StorageError> {
        let Cursor { segment, has_file, .. } = self.state.borrow().writer.cursor();
        // A stored segment is cut already.
        let unstored =
            self.state.borrow().sealing.range(..segment).next_back().map(|it| it.1.end());
        if let Some(SegmentEnd { base, bytes, .. }) = unstored {
            self.cut_file(base, bytes).await?;
        }
        if has_file {
            self.cut_file(segment, 0).await?;
            self.shard.forget_file(self.id, segment);
            remove(&self.path(), &[names::segment_file(segment, FileKind::Log)]).await?;
        }
        self.state.borrow_mut().writer.segment_ended();
        Ok(())
    }
}
