//! The background task of a log in the page cache: its flushes, and its marker file.
//!
//! No group commit waits for this task. [`flowstone_log::writer`] decides what it does.

use std::rc::Rc;
use std::time::Duration;

use flowstone_log::recovery::encode_unflushed;
use flowstone_log::writer::FlushScope;
use flowstone_log::{Activity, names};
use flowstone_runtime::{sleep, spawn};

use crate::error::StorageError;
use crate::home::write_file;
use crate::load::remove;
use crate::log::OpenLog;

/// The pause before a flush that found no file descriptor is retried.
const FLUSH_RETRY: Duration = Duration::from_millis(500);

impl OpenLog {
    /// Starts the background task, if it has work and is not running.
    pub fn flush_in_background(self: &Rc<Self>) {
        if self.state.borrow().has_background_task || !self.has_background_work() {
            return;
        }
        self.state.borrow_mut().has_background_task = true;
        let log = self.clone();
        spawn(async move {
            while log.has_background_work() {
                let flushed = log.do_background_work().await;
                log.report();
                log.store_sealed();
                if flushed.is_err() && log.state.borrow().writer.is_open() {
                    sleep(FLUSH_RETRY).await;
                }
            }
            log.state.borrow_mut().has_background_task = false;
        });
    }

    fn has_background_work(&self) -> bool {
        self.state.borrow().writer.has_background_work(self.is_suspended())
    }

    /// A flush that acknowledgements are waiting for is done first.
    async fn do_background_work(self: &Rc<Self>) -> Result<(), StorageError> {
        let committer = self.committer().clone();
        let _permit = committer.flushing.acquire().await;
        let _flushing = self.tasks.begin(Activity::Flush).await;
        if self.state.borrow().writer.wants_flush() {
            self.flush_segments(FlushScope::All).await?;
            committer.count_flush();
            self.report();
        }
        self.write_marker_if_due().await;
        self.flush_segments(FlushScope::Ended).await
    }

    async fn write_marker_if_due(&self) {
        let is_suspended = self.is_suspended();
        let segment = self.state.borrow_mut().writer.begin_marker_write(is_suspended);
        let Some(segment) = segment else { return };
        let path = self.path();
        let write = write_file(&path, names::UNFLUSHED, encode_unflushed(segment));
        match self.log_dir().beside_reserve(&path, write).await {
            Ok(()) => self.state.borrow_mut().writer.marker_written(),
            Err(error) if error.may_pass() => {} // The segment is flushed when it ends.
            Err(error) => self.fail(&error),
        }
    }

    /// Removes the marker file, if the writer still asks for that when no flush is running.
    pub async fn remove_marker(&self) -> Result<(), StorageError> {
        let _flushing = self.tasks.begin(Activity::Flush).await;
        if self.state.borrow_mut().writer.begin_marker_removal() {
            remove(&self.path(), &[names::UNFLUSHED.to_owned()]).await?;
            self.state.borrow_mut().writer.marker_removed();
        }
        Ok(())
    }
}
