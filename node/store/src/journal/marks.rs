//! Tells a replay that a log was truncated or deleted, without flushing any other log.
//!
//! Each file with such records of the log gets a frame with a mark. So a file says by itself what a replay takes from it, and the
//! files need no order. Logs that are truncated or deleted together share these frames.
//!
//! Invariant: the records are flushed in their segments before their cut is written, and no segment changes before all cuts are
//! durable. So a replay may find any part of the cuts.

use std::rc::Rc;

use flowstone_log::journal::{MARKS_MAX, Mark};
use flowstone_runtime::{PAGE_BYTES, spawn};

use super::frames::{empty_frame, mark_frame};
use super::{Journal, JournalFile};
use crate::error::StorageError;
use crate::log::Inner;

/// Marks extend a full file by at most this much.
const EXTENSION_BYTES_MAX: u64 = 1 << 20;

impl Journal {
    /// Returns once a replay brings nothing of this log back. All that it has journaled is flushed, and it has no commits.
    pub async fn cut(self: &Rc<Self>, log: &Inner) -> Result<(), StorageError> {
        assert!(log.is_suspended(), "a log has no commits during its cut");
        let journaled = log.state.borrow().ends.journaled();
        let flushed = log.state.borrow().ends.flushed();
        assert!(journaled <= flushed, "journaled records are flushed before their cut");
        self.mark(log, Mark::Cut, |file| file.oldest_segments.contains_key(&log.id)).await;
        self.records_cut();
        self.release(log).await // A file that has taken no cut is emptied.
    }

    /// Keeps a replay from creating the directory of a closed log again. A deletion frees space, so it goes on if that fails.
    pub async fn keep_deleted(self: &Rc<Self>, log: &Inner) {
        assert!(log.is_closed(), "a log is closed before its deletion is marked");
        let would_create = |file: &JournalFile| file.new_logs.contains(&log.id);
        self.mark(log, Mark::Deleted, would_create).await;
        if self.books.borrow().files.iter().any(would_create) {
            self.dir.replay_may_create_deleted_log();
        }
    }

    /// Writes a mark to each file that `needs` it. Returns when those writes have ended, also if they have failed.
    async fn mark(self: &Rc<Self>, log: &Inner, mark: Mark, needs: impl Fn(&JournalFile) -> bool) {
        for (at, file) in self.books.borrow_mut().files.iter_mut().enumerate() {
            if needs(file) {
                file.marks.push((log.id, log.partition, mark));
                let journal = self.clone();
                let writing = file.writing.clone();
                spawn(async move {
                    let _writing = writing.acquire().await;
                    journal.write_marks(at).await;
                });
            }
        }
        let waits = |file: &JournalFile| file.marks.iter().any(|(id, ..)| *id == log.id);
        while self.books.borrow().files.iter().any(waits) {
            self.changed.notified().await;
        }
    }

    /// Writes the marks that wait for a file. The caller holds [`JournalFile::writing`].
    pub(super) async fn write_marks(&self, at: usize) {
        loop {
            let (marks, may_write) = {
                let books = self.books.borrow();
                let Some(file) = books.files.get(at).filter(|it| !it.marks.is_empty()) else {
                    return;
                };
                let end = file.position + 2 * PAGE_BYTES as u64;
                let marks = file.marks.iter().take(MARKS_MAX).map(|(_, id, mark)| (*id, *mark));
                let marks: Vec<_> = marks.collect();
                (marks, !books.closed && end <= file.bytes + EXTENSION_BYTES_MAX)
            };
            // With the empty frame behind it, damage to this frame cannot look like a torn write.
            let is_durable = may_write
                && self.append_page(at, |stamp| mark_frame(stamp, &marks)).await
                && self.append_page(at, empty_frame).await;
            if let Some(file) = self.books.borrow_mut().files.get_mut(at) {
                for (id, _, mark) in file.marks.drain(..marks.len()).filter(|_| is_durable) {
                    file.new_logs.remove(&id);
                    if mark == Mark::Cut {
                        file.logs.remove(&id);
                        file.oldest_segments.remove(&id);
                    }
                }
            }
            self.changed.notify_all();
        }
    }
}
