//! Flushes the segments of one log.
//!
//! Invariant: a log has one flush at a time, and a failure takes the directory offline before another
//! flush can succeed. The kernel reports an error to only one of two concurrent flushes (fsyncgate).

use std::rc::Rc;

use flowstone_log::Activity;
use flowstone_log::writer::{Flush, FlushScope};
use flowstone_runtime::turn_began;

use crate::error::{Action, StorageError};
use crate::home::flush_names;
use crate::log::OpenLog;

impl OpenLog {
    /// Flushes all that is written.
    pub async fn flush(self: &Rc<Self>) -> Result<(), StorageError> {
        let _flushing = self.tasks.begin(Activity::Flush).await;
        self.flush_segments(FlushScope::All).await
    }

    /// Flushes the segments that have ended, and the name of the current segment. Only a log in the
    /// page cache can need that.
    pub async fn flush_ended(self: &Rc<Self>) -> Result<(), StorageError> {
        if !self.state.borrow().writer.is_cached() {
            return Ok(());
        }
        let _flushing = self.tasks.begin(Activity::Flush).await;
        self.flush_segments(FlushScope::Ended).await
    }

    /// Flushes for a caller that holds [`Activity::Flush`].
    pub async fn flush_segments(self: &Rc<Self>, scope: FlushScope) -> Result<(), StorageError> {
        assert!(self.tasks.has(Activity::Flush), "a log has one flush at a time");
        if self.is_closed() {
            return Ok(()); // A new log may have the same path by now.
        }
        self.state.borrow().must_be_open()?;
        let flush = self.state.borrow().writer.plan_flush(scope);
        let result = self.sync_files(&flush).await;
        if let Err(error) = self.check_flush().and(result) {
            if !error.may_pass() {
                self.fail(&error);
            }
            return Err(error);
        }
        self.state.borrow_mut().writer.flush_done(&flush, turn_began());
        Ok(())
    }

    /// Fails if another flush in this directory has failed. The disk may have dropped this log's
    /// writes too, although their own flush has succeeded.
    pub fn check_flush(&self) -> Result<(), StorageError> {
        self.dir_failure().map_or(Ok(()), Err)
    }

    /// If a file cannot be opened for a temporary reason, no flush has failed, and the caller may try again.
    async fn sync_files(&self, flush: &Flush) -> Result<(), StorageError> {
        for base in flush.segments() {
            let file = self.shard.file(self, base, false).await?;
            if let Err(error) = file.datasync().await {
                let error = StorageError::io(Action::Flush, &self.log_path(base))(error);
                self.fail(&error);
                return Err(error);
            }
        }
        if flush.has_directory() { flush_names(&self.path()).await } else { Ok(()) }
    }
}
