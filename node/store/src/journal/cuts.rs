//! Takes a truncated log out of the journal, without flushing any other log.
//!
//! Each file that has records of the log gets a cut frame, which makes them void. So a file says by itself what a replay takes from
//! it, and the files need no order. Logs that are truncated together share these frames.
//!
//! Invariant: the records are flushed in their segments before their cut is written, and no segment changes before all cuts are
//! durable. So a replay may find any part of the cuts.

use std::rc::Rc;

use flowstone_log::journal::CUTS_MAX;
use flowstone_runtime::{PAGE_BYTES, spawn};

use super::frames::{cut_frame, empty_frame};
use super::{Journal, JournalFile};
use crate::error::StorageError;
use crate::log::Inner;

/// Cut frames extend a full file by at most this much. Then the file is emptied.
const EXTENSION_BYTES_MAX: u64 = 1 << 20;

impl Journal {
    /// Returns once a replay brings nothing of this log back. All that it has journaled is flushed, and it has no commits.
    pub async fn cut(self: &Rc<Self>, log: &Inner) -> Result<(), StorageError> {
        for (at, file) in self.books.borrow_mut().files.iter_mut().enumerate() {
            if file.oldest_segments.contains_key(&log.id) {
                file.cuts.push((log.id, log.partition));
                let (journal, writing) = (self.clone(), file.writing.clone());
                spawn(async move {
                    let _writing = writing.acquire().await;
                    journal.write_cuts(at).await;
                });
            }
        }
        let waits = |file: &JournalFile| file.cuts.iter().any(|(id, _)| *id == log.id);
        while self.books.borrow().files.iter().any(waits) {
            self.changed.notified().await;
        }
        self.records_cut();
        self.release(log).await // A file that has taken no cut is emptied.
    }

    /// Writes the cuts that wait for a file. The caller holds [`JournalFile::writing`].
    pub(super) async fn write_cuts(&self, at: usize) {
        loop {
            let (cuts, may_write) = {
                let books = self.books.borrow();
                let Some(file) = books.files.get(at).filter(|it| !it.cuts.is_empty()) else {
                    return;
                };
                let end = file.position + 2 * PAGE_BYTES as u64;
                let cuts: Vec<_> = file.cuts.iter().take(CUTS_MAX).map(|(_, id)| *id).collect();
                (cuts, !books.closed && end <= file.bytes + EXTENSION_BYTES_MAX)
            };
            // With the empty frame behind it, damage to the cut frame cannot look like a torn write.
            let is_durable = may_write
                && self.append_page(at, |stamp| cut_frame(stamp, &cuts)).await
                && self.append_page(at, empty_frame).await;
            if let Some(file) = self.books.borrow_mut().files.get_mut(at) {
                for (id, _) in file.cuts.drain(..cuts.len()) {
                    if is_durable {
                        file.logs.remove(&id);
                        file.oldest_segments.remove(&id);
                    }
                }
            }
            self.changed.notify_all();
        }
    }
}
