//! Decides when the journal's files are overwritten with zeros, because they may hold records that were removed.
//!
//! Otherwise a quiet node would keep those records, whatever retention says. A file is erased when it is emptied for its
//! next use.

use std::rc::Rc;
use std::time::Duration;

use flowstone_runtime::{PAGE_BYTES, now};
use flowstone_types::Instant;

use super::Journal;

/// The least time between two rounds that erase the files. A round writes up to the whole journal.
const ERASE_PAUSE: Duration = Duration::from_mins(5);
/// The least time between a truncation and the round that it causes.
const CUT_PAUSE: Duration = Duration::from_mins(1);

/// When the next round of erasing begins.
#[derive(Default)]
pub(super) struct Erasure {
    /// Records were removed since the last one began.
    is_wanted: bool,
    not_before: Instant,
}

impl Erasure {
    /// Whether one begins now.
    fn begins(&mut self, now: Instant) -> bool {
        let begins = self.is_wanted && now >= self.not_before;
        if begins {
            *self = Self { is_wanted: false, not_before: now.after(ERASE_PAUSE) };
        }
        begins
    }
}

impl Journal {
    /// Notes that segments were removed. The files may still hold their records.
    pub fn segments_removed(&self) {
        self.books.borrow_mut().erasure.is_wanted = true;
    }

    /// The same for a truncation. Erasing flushes all logs, so it waits until the failover that has caused the truncation is over.
    pub(super) fn records_cut(&self) {
        let erasure = &mut self.books.borrow_mut().erasure;
        if !std::mem::replace(&mut erasure.is_wanted, true) {
            erasure.not_before = erasure.not_before.max(now().after(CUT_PAUSE));
        }
    }

    /// Has one more file emptied and overwritten with zeros, if one may hold such records. Call it again and again.
    pub fn erase_step(self: &Rc<Self>) {
        let mut books = self.books.borrow_mut();
        if books.erasure.begins(now()) {
            for file in &mut books.files {
                file.is_to_erase = file.used > PAGE_BYTES as u64;
            }
        }
        let next = books.files.iter().position(|file| file.is_to_erase && !file.emptying);
        let next = next.filter(|_| !books.closed);
        drop(books);
        if let Some(at) = next {
            self.empty(at, Duration::ZERO);
        }
    }
}
