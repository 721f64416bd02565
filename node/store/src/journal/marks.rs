//! Tells a replay that a log was truncated or deleted, and waits until no journal file has a log's records.
//!
//! Invariant: the records are flushed in their segments before their cut is written, and no segment
//! changes before all cuts are durable. So a replay is correct whichever of the cuts it finds.

use std::rc::Rc;
use std::time::Duration;

use flowstone_log::journal::Mark;
use flowstone_runtime::{deadline, now};
use flowstone_types::{Offset, PartitionId};

use super::Journal;
use super::reuse::EMPTY_RETRY;
use crate::error::StorageError;
use crate::log::OpenLog;

/// How long a truncation or a move of a log keeps waiting for the journal's files to be emptied,
/// once a shutdown has begun.
const CLOSE_PATIENCE: Duration = Duration::from_secs(10);
/// Above the base offset of any segment.
const ALL: Offset = Offset(i64::MAX);

impl Journal {
    /// Returns once a replay would restore nothing of this log. All journaled batches of the log
    /// must be flushed, and the log must have no commits.
    pub async fn cut(self: &Rc<Self>, log: &OpenLog) -> Result<(), StorageError> {
        assert!(log.is_suspended(), "a log has no commits during its cut");
        let journaled = log.state.borrow().writer.ends().journaled();
        let flushed = log.state.borrow().writer.ends().flushed();
        assert!(journaled <= flushed, "journaled records are flushed before their cut");
        self.mark(log, Mark::Cut).await;
        self.books.borrow_mut().records_cut(now());
        self.release(log).await // A file that has taken no cut is emptied.
    }

    /// Keeps a replay from creating the directory of a closed log again. A deletion frees space, so
    /// it continues even if this fails.
    pub async fn keep_deleted(self: &Rc<Self>, log: &OpenLog) {
        assert!(log.is_closed(), "a log is closed before its deletion is marked");
        self.mark(log, Mark::Deleted).await;
        if self.books.borrow().would_create(log.id) {
            self.dir.replay_may_create_deleted_log();
        }
    }

    /// Writes a mark to each file that needs it. Returns when those writes have ended, even if they
    /// have failed.
    async fn mark(self: &Rc<Self>, log: &OpenLog, mark: Mark) {
        self.change(|books| books.mark(log.id, log.partition, mark));
        while self.books.borrow().has_waiting_mark(log.id) {
            self.changed.notified().await;
        }
    }

    /// Whether a replay may find records of this log.
    pub fn refers_to(&self, log: &OpenLog) -> bool {
        self.books.borrow().refers_below(log.id, ALL)
    }

    /// Notes that a closed log is being deleted.
    pub fn deleted(&self, log: &OpenLog) {
        self.books.borrow_mut().note_deleted(log.id, log.partition);
    }

    /// Waits until no journal file refers to this log, so that a replay restores nothing of it. No
    /// batch of the log may be on its way to the journal. Logs that wait at the same time share the
    /// work of emptying the files.
    pub async fn release(self: &Rc<Self>, log: &OpenLog) -> Result<(), StorageError> {
        let mut closing = None;
        let is_wanted = || {
            let is_late = log.shard.closed.get()
                && now() >= closing.get_or_insert_with(now).after(CLOSE_PATIENCE);
            !is_late && log.state.borrow().writer.is_open()
        };
        self.release_while(log.id, ALL, is_wanted).await
    }

    /// Waits until a replay would write nothing to this log's segments below `end`, which are
    /// sealed. The log may go on taking batches.
    pub async fn release_below(
        self: &Rc<Self>,
        log: &OpenLog,
        end: Offset,
        is_wanted: impl FnMut() -> bool,
    ) -> Result<(), StorageError> {
        self.release_while(log.id, end, is_wanted).await
    }

    /// Waits until no journal file has records of a deleted log of this partition. A replica that
    /// is reassigned away and back has the same topic id, so a replay would write the old records
    /// into its new log.
    pub async fn release_deleted(
        self: &Rc<Self>,
        id: PartitionId,
        is_wanted: impl FnMut() -> bool,
    ) -> Result<(), StorageError> {
        let Some(log) = self.books.borrow().deleted_log(id) else { return Ok(()) };
        self.release_while(log, ALL, is_wanted).await
    }

    async fn release_while(
        self: &Rc<Self>,
        log: u64,
        end: Offset,
        mut is_wanted: impl FnMut() -> bool,
    ) -> Result<(), StorageError> {
        loop {
            let changed = self.changed.notified();
            if !self.books.borrow().refers_below(log, end) {
                return Ok(());
            }
            if let Some(error) = self.dir.failure() {
                return Err(error);
            }
            if !is_wanted() || self.books.borrow().is_closed() {
                return Err(StorageError::Closed);
            }
            self.change(|books| books.release_below(log, end));
            deadline(now().after(EMPTY_RETRY), changed).await;
        }
    }
}
