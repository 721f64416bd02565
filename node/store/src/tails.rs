//! Limits the memory of all tails of a shard: the oldest run of any log is evicted first.
//!
//! Runs that were built together share a huge page, which is reused only once all of them are gone. So they leave in the
//! order in which they came, however often they are read.

use std::collections::{BTreeSet, HashMap};

use flowstone_log::Activity;
use flowstone_runtime::pinned_bytes;
use flowstone_types::{Instant, Offset};

use crate::log::Log;
use crate::store::Shard;

/// The tails keep one in this many bytes of their limit, however much memory is pinned.
const KEPT_SHARE: usize = 4;

/// The logs whose tails count.
pub(crate) struct Tails {
    /// For each log: when its oldest run was built, and the memory of all its runs.
    logs: HashMap<u64, (Instant, usize)>,
    by_age: BTreeSet<(Instant, u64)>,
    memory: usize,
    limit: usize,
}

impl Tails {
    pub fn new(limit: usize) -> Self {
        Self { logs: HashMap::new(), by_age: BTreeSet::new(), memory: 0, limit }
    }

    /// The memory of all tails.
    pub fn memory(&self) -> usize {
        self.memory
    }

    /// No longer counts a log's tail.
    pub fn remove(&mut self, log: u64) {
        self.set(log, None, 0);
    }

    /// Counts a log's tail, whose oldest run was built at `oldest`. `None` means that it is empty.
    fn set(&mut self, log: u64, oldest: Option<Instant>, memory: usize) {
        let before = match oldest {
            Some(oldest) => self.logs.insert(log, (oldest, memory)),
            None => self.logs.remove(&log),
        };
        self.memory =
            self.memory + oldest.map_or(0, |_| memory) - before.map_or(0, |(_, memory)| memory);
        let before = before.map(|(oldest, _)| oldest);
        if before != oldest {
            if let Some(before) = before {
                self.by_age.remove(&(before, log));
            }
            self.by_age.extend(oldest.map(|oldest| (oldest, log)));
        }
    }

    /// The log with the oldest run, if the tails and `pinned` bytes together take too much.
    fn oldest_in_excess(&self, pinned: usize) -> Option<u64> {
        let limit = self.limit.saturating_sub(pinned).max(self.limit / KEPT_SHARE);
        self.by_age.first().filter(|_| self.memory > limit).map(|(_, log)| *log)
    }
}

impl Shard {
    /// Notes that a log's tail has changed and holds `memory` bytes.
    pub fn tail_used(&self, log: u64, memory: usize) {
        let oldest = |Log(inner): &Log| inner.state.borrow().tail.oldest();
        let oldest = self.logs.borrow().get(&log).and_then(oldest);
        self.tails.borrow_mut().set(log, oldest, memory);
        self.shrink_tails();
    }

    /// Evicts the oldest runs while all tails hold too much. Pages that clients have not read yet take from the same limit.
    pub fn shrink_tails(&self) {
        let (mut tails, logs) = (self.tails.borrow_mut(), self.logs.borrow());
        let pinned = pinned_bytes();
        while let Some(log) = tails.oldest_in_excess(pinned) {
            let Some(Log(inner)) = logs.get(&log) else {
                tails.remove(log);
                continue;
            };
            let mut state = inner.state.borrow_mut();
            // A log that is offline or closed writes nothing more, so all its runs may go.
            let written = if state.goes_on() { state.ends.written() } else { Offset(i64::MAX) };
            if let Some(dropped) = state.tail.drop_oldest(written) {
                self.let_go.set(self.let_go.get() + dropped as u64);
                tails.set(log, state.tail.oldest(), state.tail.memory());
                continue;
            }
            // Empty, or not in its segment yet: it counts again once it is.
            tails.remove(log);
            let needs_write = state.tail.memory() > 0 && !inner.tasks.has(Activity::Write);
            drop(state);
            if needs_write {
                inner.write_back();
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_oldest_run_goes_first_and_pinned_pages_count() {
        let mut tails = Tails::new(100);
        tails.set(1, Some(Instant(20)), 30);
        tails.set(2, Some(Instant(10)), 30);
        tails.set(2, Some(Instant(10)), 50);
        assert_eq!((tails.oldest_in_excess(20), tails.oldest_in_excess(21)), (None, Some(2)));
        tails.set(2, Some(Instant(30)), 20);
        assert_eq!(tails.oldest_in_excess(51), Some(1));
        tails.remove(1);
        assert_eq!((tails.memory(), tails.oldest_in_excess(1000)), (20, None));
    }
}
