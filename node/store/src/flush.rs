//! Flushes the segments of one log.
//!
//! Invariant: a log has one flush at a time, and a failure takes the directory offline before another
//! flush can succeed. The kernel reports an error to only one of two concurrent flushes (fsyncgate).

use std::rc::Rc;

use flowstone_log::Activity;
use flowstone_runtime::turn_began;
use flowstone_types::Offset;

use crate::error::{Action, StorageError};
use crate::home::flush_names;
use crate::log::{Inner, State};

/// What a flush covers. Both include the names of new segments.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Scope {
    /// The segments that have ended in the page cache (`page_cache.rs`).
    Ended,
    /// Those, and the current segment.
    All,
}

impl State {
    fn set_flushed(&mut self, end: Offset) {
        self.ends.set_flushed(end);
        self.page_cache.ended.retain(|(_, segment_end)| *segment_end > end);
    }
}

impl Inner {
    /// Flushes all that is written.
    pub async fn flush(self: &Rc<Self>) -> Result<(), StorageError> {
        let _flushing = self.tasks.begin(Activity::Flush).await;
        self.flush_segments(Scope::All).await
    }

    /// Flushes the segments that have ended, and the name of the current one. Only a log in the page cache can need that.
    pub async fn flush_ended(self: &Rc<Self>) -> Result<(), StorageError> {
        if !self.state.borrow().page_cache.is_used {
            return Ok(());
        }
        let _flushing = self.tasks.begin(Activity::Flush).await;
        self.flush_segments(Scope::Ended).await
    }

    /// Flushes for a caller that holds [`Activity::Flush`].
    pub async fn flush_segments(self: &Rc<Self>, scope: Scope) -> Result<(), StorageError> {
        assert!(self.tasks.has(Activity::Flush), "a log has one flush at a time");
        if self.is_closed() {
            return Ok(()); // A new log may have the same path by now.
        }
        let (ended, writer, written, has_new_name) = {
            let mut state = self.state.borrow_mut();
            state.must_go_on()?;
            let has_new_name = std::mem::take(&mut state.page_cache.has_new_name);
            (state.page_cache.ended.clone(), state.writer, state.ends.written(), has_new_name)
        };
        // The segment may have ended while this task waited, and the next one has no file yet.
        let current = (scope == Scope::All && writer.created).then_some(writer.base);
        let bases = ended.iter().map(|(base, _)| *base).chain(current);
        let result = self.sync_files(bases, has_new_name).await;
        // After another flush in this directory has failed, the disk may have dropped these writes
        // too.
        if let Err(error) = self.dir_failure().map_or(result, Err) {
            self.state.borrow_mut().page_cache.has_new_name |= has_new_name;
            if !error.may_pass() {
                self.fail(&error);
            }
            return Err(error);
        }
        match ended.back() {
            Some((_, end)) if scope == Scope::Ended && *end < written => {
                self.state.borrow_mut().set_flushed(*end);
            }
            None if scope == Scope::Ended => {}
            _ => self.flushed(written),
        }
        Ok(())
    }

    /// If a file cannot be opened for a temporary reason, no flush has failed, and the caller may try again.
    async fn sync_files(
        &self,
        bases: impl Iterator<Item = Offset>,
        has_new_name: bool,
    ) -> Result<(), StorageError> {
        for base in bases {
            let file = self.shard.file(self, base, false).await?;
            if let Err(error) = file.datasync().await {
                let error = StorageError::io(Action::Flush, &self.log_path(base))(error);
                self.fail(&error);
                return Err(error);
            }
        }
        if has_new_name { flush_names(&self.path()).await } else { Ok(()) }
    }

    /// Notes that everything below `end` is flushed in its segment.
    pub fn flushed(&self, end: Offset) {
        let mut state = self.state.borrow_mut();
        state.set_flushed(end);
        state.health.has_space();
        state.unflushed.since = state.ends.is_flush_needed().then(turn_began);
        state.unflushed.records = state.core.end().0 - end.0;
        state.unflushed.is_due = false;
        // Batches from `end` on that asked for a flush still wait for one.
        state.unflushed.barrier = state.unflushed.last_barrier.filter(|at| *at >= end).map(|_| end);
    }
}
