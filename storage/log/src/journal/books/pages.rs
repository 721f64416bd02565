//! The frames of one page that have no entries: marks and confirmations.
//!
//! A mark tells a replay that a log was truncated or deleted, without flushing any other log. Each
//! file with such records of the log gets the mark. So each file can be replayed on its own, and
//! the files need no order. Logs that are truncated or deleted together share a frame.
//!
//! A confirmation is an empty frame. It records that the earlier frames are durable. Without it, a
//! replay would mistake damage to the last frame for a torn write.

use alloc::vec::Vec;

use flowstone_types::PartitionId;

use super::{Books, Effect, File, PAGE, Phase};
use crate::journal::{MARKS_MAX, Mark};

/// Marks extend a full file by at most this much.
const EXTENSION_BYTES_MAX: u64 = 1 << 20;

/// A write of one page that is in flight.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Page {
    /// The page has this many of the waiting marks.
    Marks(usize),
    /// The page confirms the earlier frames. The previous frame has this many of the waiting marks.
    Confirmation(usize),
}

impl<L> Books<L> {
    /// Requests a mark in each file that needs it. The log must have no append in flight. For
    /// [`Mark::Cut`], all journaled batches of the log must be flushed. A replay is then correct
    /// whichever of the marks it finds.
    pub fn mark(&mut self, log: u64, partition: PartitionId, mark: Mark) {
        assert!(matches!(mark, Mark::Cut | Mark::Deleted), "other marks belong to an append");
        for at in 0..self.files.len() {
            let file = &mut self.files[at];
            if file.logs.get(&log).is_some_and(|it| mark == Mark::Cut || it.is_new) {
                file.marks.push((log, partition, mark));
                self.advance(at);
            }
        }
    }

    /// Whether a mark of this log waits for its write, or for the end of that write.
    pub fn has_waiting_mark(&self, log: u64) -> bool {
        self.files.iter().flat_map(|file| &file.marks).any(|(id, ..)| *id == log)
    }

    /// Whether a replay would create the directory of this log.
    pub fn would_create(&self, log: u64) -> bool {
        self.files.iter().any(|file| file.logs.get(&log).is_some_and(|it| it.is_new))
    }

    /// Ends an [`Effect::WritePage`]. After a failure, the next frame overwrites that page.
    pub fn page_written(&mut self, at: usize, is_durable: bool) {
        let file = &mut self.files[at];
        let page = file.page.take().expect("a page is in flight");
        if is_durable {
            file.frames += 1;
            file.settled = file.frames;
            file.position += PAGE;
        }
        match page {
            Page::Marks(count) if is_durable => {
                return self.write_page(at, Page::Confirmation(count), Vec::new());
            }
            Page::Confirmation(count) if is_durable => file.apply_marks(count),
            Page::Marks(count) | Page::Confirmation(count) => drop(file.marks.drain(..count)),
        }
        self.advance(at);
    }

    /// Requests a confirmation after the file's frames, including those in flight.
    pub(super) fn confirm(&mut self, at: usize) {
        let file = &mut self.files[at];
        file.wants_confirmation = file.is_used();
        self.advance(at);
    }

    /// Begins the next page of a file that has no write in flight.
    pub(super) fn write_next_page(&mut self, at: usize) {
        let file = &mut self.files[at];
        let wants_confirmation = core::mem::take(&mut file.wants_confirmation);
        if file.marks.is_empty() && !wants_confirmation {
            return;
        }
        let fits = file.position + 2 * PAGE <= file.bytes + EXTENSION_BYTES_MAX;
        if self.is_closed || file.is_torn || !fits {
            file.marks.clear(); // A truncation then waits until the file is emptied.
        } else if !file.marks.is_empty() {
            let marks = file.marks.iter().take(MARKS_MAX);
            let marks: Vec<_> = marks.map(|(_, partition, mark)| (*partition, *mark)).collect();
            self.write_page(at, Page::Marks(marks.len()), marks);
        } else if file.phase == Phase::InUse {
            self.write_page(at, Page::Confirmation(0), Vec::new());
        }
    }

    fn write_page(&mut self, at: usize, page: Page, marks: Vec<(PartitionId, Mark)>) {
        let file = &mut self.files[at];
        assert!(file.page.is_none() && !self.appends.are_in(at), "only appends overlap in a file");
        assert!(file.settled == file.frames, "a page follows only durable frames");
        file.page = Some(page);
        file.used = file.used.max(file.position + PAGE);
        let position = file.position;
        self.effects.push_back(Effect::WritePage {
            file: at,
            position,
            stamp: file.stamp(),
            marks,
        });
    }
}

impl<L> File<L> {
    /// Notes that the first `count` waiting marks are durable.
    fn apply_marks(&mut self, count: usize) {
        for (log, _, mark) in self.marks.drain(..count) {
            if mark == Mark::Cut {
                self.logs.remove(&log);
            } else if let Some(journaled) = self.logs.get_mut(&log) {
                journaled.is_new = false;
            }
        }
    }
}
