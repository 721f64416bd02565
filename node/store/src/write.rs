//! Writes one log's built batches to its segment, and reports the results to its writer.
//!
//! Separate from the group commit, which decides when a log is written. Invariants: a log has one write at a
//! time. Pages stay in memory until they are in their segment.

use std::io;
use std::rc::Rc;

use flowstone_log::Activity;
use flowstone_log::writer::{Extent, WriteKind};
use flowstone_runtime::{CachedWrite, turn_began, write_cached};
use flowstone_types::Offset;

use crate::error::{Action, StorageError};
use crate::log::{LogState, OpenLog, OpenLogState};
use crate::tail::Unwritten;

impl OpenLogState {
    /// The next write to the segment, if built runs wait for one.
    pub fn next_write(&self) -> Option<Unwritten> {
        let written = self.writer.ends().written();
        let position = self.writer.cursor().written;
        if !self.writer.is_open() {
            None
        } else if self.writer.is_cached() {
            self.tail.unwritten_batches(written, position)
        } else {
            self.tail.unwritten(written, position)
        }
    }
}

impl OpenLog {
    /// Writes all built runs to their segment.
    pub async fn write(self: &Rc<Self>) -> Result<(), StorageError> {
        let _writing = self.tasks.begin(Activity::Write).await;
        let kind = self.state.borrow().writer.write_kind();
        self.write_built(kind).await
    }

    /// Waits until everything below `end`, which must be built, is in its segment. Another task may
    /// do the write, because the writes of a busy log follow each other without a pause.
    pub async fn write_up_to(self: &Rc<Self>, end: Offset) -> Result<(), StorageError> {
        let is_written = |state: &OpenLogState| state.writer.ends().written() >= end;
        self.until(|state| self.tasks.may_begin(Activity::Write) || is_written(state)).await;
        if is_written(&self.state.borrow()) {
            return Ok(());
        }
        self.write().await
    }

    /// Writes the runs that are built now. Later runs accumulate until they fill a large write.
    async fn write_built(&self, kind: WriteKind) -> Result<(), StorageError> {
        assert!(self.tasks.has(Activity::Write), "a log has one write at a time");
        let end = self.state.borrow().writer.cursor().built;
        let next_write = || {
            let state = self.state.borrow();
            (state.writer.cursor().written < end).then(|| state.next_write()).flatten()
        };
        while let Some(Unwritten { extent, parts }) = next_write() {
            let file = self.shard.file(self, extent.segment, false).await?;
            let offset = extent.start;
            let result = match kind {
                WriteKind::Cached => {
                    let write = CachedWrite { file, parts, offset };
                    Box::pin(write_cached(vec![write])).await.remove(0)
                }
                WriteKind::Direct => file.write_at(parts, offset).await,
                WriteKind::Synchronous => file.write_durably_at(parts, offset).await,
            };
            self.end_write(extent, kind, result)?;
        }
        self.shard.tail_used(self);
        Ok(())
    }

    /// Notes the result of a write to the segment.
    pub fn end_write(
        &self,
        write: Extent,
        kind: WriteKind,
        result: io::Result<()>,
    ) -> Result<(), StorageError> {
        result.map_err(|error| {
            StorageError::io(Action::Write, &self.log_path(write.segment))(error)
        })?;
        if kind == WriteKind::Synchronous {
            self.check_flush()?;
        }
        if self.is_closed() {
            return Ok(());
        }
        let mut state = self.state.borrow_mut();
        state.must_be_open()?; // A log that has failed during the write has dropped its runs.
        let bytes = state.writer.write_done(write, kind, turn_began());
        self.shard.unwritten.set(self.shard.unwritten.get().saturating_sub(bytes));
        if kind == WriteKind::Cached {
            state.tail.drop_cached(write.next, 1);
        } else {
            self.disk().written_bytes.update(|written| written + bytes);
            state.tail.merge_small_runs(write.next);
        }
        Ok(())
    }

    /// Writes the built runs, and flushes if the writer asks for that. Returns whether it flushed.
    /// With `overlaps`, the next group's write may begin during this flush.
    pub async fn write_through(self: &Rc<Self>, overlaps: bool) -> Result<bool, StorageError> {
        let writing = self.tasks.begin(Activity::Write).await;
        // One synchronous write replaces a write and an fdatasync. That saves a round trip through
        // the shard's event loop, and one of the kernel's few io_uring worker threads.
        if !overlaps
            && self.state.borrow().writer.may_write_synchronously()
            && let Some(_flushing) = self.tasks.try_begin(Activity::Flush)
        {
            return self.write_built(WriteKind::Synchronous).await.map(|()| true);
        }
        let kind = self.state.borrow().writer.write_kind();
        self.write_built(kind).await?;
        drop(writing);
        if !self.state.borrow().writer.wants_flush() {
            return Ok(false);
        }
        let end = self.state.borrow().writer.ends().written();
        let is_flushed = |state: &OpenLogState| state.writer.ends().flushed() >= end;
        self.until(|state| self.tasks.may_begin(Activity::Flush) || is_flushed(state)).await;
        if is_flushed(&self.state.borrow()) {
            return Ok(false);
        }
        self.flush().await.map(|()| true)
    }

    /// Waits until everything below `end` is flushed in its segment, or the log is deleted. After
    /// an error, the log waits for space or goes offline.
    pub async fn settle(
        self: Rc<Self>,
        end: impl Fn(&OpenLogState) -> Offset,
    ) -> Result<(), StorageError> {
        let end = |state: &OpenLogState| end(state).min(state.writer.ends().appended());
        let is_built = |state: &OpenLogState| state.writer.built_end() >= end(state);
        let is_flushed = |state: &OpenLogState| state.writer.ends().flushed() >= end(state);
        loop {
            // A busy log's synchronous writes follow each other without a pause. They may flush up
            // to `end` before this task gets its turn.
            self.until(|state| {
                let is_ready = is_built(state) || !state.writer.is_online();
                is_ready && self.tasks.may_begin(Activity::Flush) || is_flushed(state)
            })
            .await;
            {
                let state = self.state.borrow();
                match state.writer.status() {
                    _ if is_flushed(&state) => return Ok(()),
                    // At a shutdown, a closed log may have failed earlier. Report an error, so that
                    // the journal keeps its batches.
                    LogState::Closed if self.shard.closed.get() => {
                        return Err(StorageError::Closed);
                    }
                    LogState::Closed => return Ok(()),
                    LogState::Failed(error) => return Err(error.clone()),
                    LogState::Full if !is_built(&state) => {
                        return Err(StorageError::DiskFull(self.path().to_path_buf()));
                    }
                    LogState::Online | LogState::Full => {}
                }
            }
            let settled = async {
                let end = end(&self.state.borrow());
                self.write_up_to(end).await?;
                self.flush().await
            };
            if let Err(error) = settled.await {
                self.trouble(&error);
                return Err(error);
            }
        }
    }

    /// Handles a failed write. The log waits if space or file descriptors are short, and otherwise
    /// goes offline.
    pub fn trouble(self: &Rc<Self>, error: &StorageError) {
        if !error.may_pass() {
            self.fail(error);
            return;
        }
        let mut state = self.state.borrow_mut();
        if !std::mem::replace(&mut state.group.is_queued, true) {
            self.committer().retry(self.clone());
        }
        if state.writer.found_no_space(|batch| self.disk().backlog.keep(batch)) {
            tracing::warn!(log = %self.path().display(), %error, "the log cannot be written until this write succeeds; retrying twice a second");
            self.release_room(&mut state);
            drop(state);
            self.watcher.stalled(error);
            self.tasks.notify();
        }
    }
}
