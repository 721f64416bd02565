//! Chooses which runs are evicted from the tails of a shard. The oldest runs go first, but logs
//! without readers get only a part of the memory.
//!
//! Runs that were built together share a huge page, which is reused only once all of them are gone.
//! So runs are evicted in the order in which they were built, however often they are read.

use std::collections::{BTreeSet, HashMap};

use flowstone_log::Activity;
use flowstone_types::{Instant, Offset};
use foldhash::fast::FixedState;

use crate::log::{Log, OpenLog};
use crate::store::Shard;
use crate::tail::Tail;

/// While some logs have readers, the logs without readers keep one in this many bytes. That is
/// enough for the runs that are only in the journal.
const UNREAD_SHARE: usize = 3;

#[derive(Clone, Copy, PartialEq, Eq)]
enum Class {
    Read,
    Unread,
    /// The log's oldest run is evicted as soon as it is in its segment.
    Leaving,
}

/// The logs that have tails.
#[derive(Default)]
pub(crate) struct Tails {
    /// For each log: its eviction rank, and the memory of all its runs. The rank is the log's
    /// class, and the time at which its oldest run was built.
    logs: HashMap<u64, ((Class, Instant), usize), FixedState>,
    by_age: [BTreeSet<(Instant, u64)>; 3],
    memory: [usize; 3],
}

impl Tails {
    /// The memory of all tails.
    pub fn memory(&self) -> usize {
        self.memory.iter().sum()
    }

    /// The memory of the tails that must wait for a write before they can shrink.
    pub fn leaving(&self) -> usize {
        self.memory[Class::Leaving as usize]
    }

    /// No longer counts a log's tail.
    pub fn remove(&mut self, log: u64) {
        self.set(log, None, 0);
    }

    /// Counts a log's tail. `None` means that it is empty.
    fn set(&mut self, log: u64, rank: Option<(Class, Instant)>, memory: usize) {
        let before = match rank {
            Some(rank) => self.logs.insert(log, (rank, memory)),
            None => self.logs.remove(&log),
        };
        let moves = before.map(|(rank, _)| rank) != rank;
        if let Some(((class, oldest), memory)) = before {
            self.memory[class as usize] -= memory;
            if moves {
                self.by_age[class as usize].remove(&(oldest, log));
            }
        }
        if let Some((class, oldest)) = rank {
            self.memory[class as usize] += memory;
            self.by_age[class as usize].extend(moves.then_some((oldest, log)));
        }
    }

    /// The log that loses a run next, if the tails take more than `room`.
    fn next_to_shrink(&self, room: usize) -> Option<u64> {
        let [read_bytes, unread_bytes, _] = self.memory;
        let [read, unread, _] = &self.by_age;
        if read_bytes + unread_bytes <= room {
            return None;
        }
        let read = read.first().filter(|_| unread_bytes <= room / UNREAD_SHARE);
        read.into_iter().chain(unread.first()).min().map(|(_, log)| *log)
    }
}

impl Shard {
    /// Notes that a log's tail has changed, and evicts runs if memory is short.
    pub fn tail_used(&self, log: &OpenLog) {
        self.count_tail(log.id, &log.state.borrow().tail);
        self.shrink_cache();
    }

    /// The same, but nothing is evicted yet.
    pub fn count_tail(&self, log: u64, tail: &Tail) {
        let class = if tail.is_read() { Class::Read } else { Class::Unread };
        let rank = tail.oldest().map(|oldest| (class, oldest));
        self.tails.borrow_mut().set(log, rank, tail.memory());
    }

    /// Evicts runs while the tails take more than `room`.
    pub fn shrink_tails(&self, room: usize) {
        let mut tails = self.tails.borrow_mut();
        let logs = self.logs.borrow();
        while let Some(log) = tails.next_to_shrink(room) {
            let Some(Log(inner)) = logs.get(&log) else {
                tails.remove(log);
                continue;
            };
            let mut state = inner.state.borrow_mut();
            // A log that is offline or closed writes nothing more, so all its runs may go.
            let written = if state.writer.is_open() {
                state.writer.ends().written()
            } else {
                Offset(i64::MAX)
            };
            let is_dropped = state.tail.drop_oldest(written).is_some();
            let class = if is_dropped { tails.logs[&log].0.0 } else { Class::Leaving };
            tails.set(log, state.tail.oldest().map(|oldest| (class, oldest)), state.tail.memory());
            if is_dropped {
                continue;
            }
            // The tail is empty, or its oldest run is not in its segment yet.
            let needs_write = state.tail.memory() > 0 && !inner.tasks.has(Activity::Write);
            drop(state);
            if needs_write {
                crate::write_back::start(inner);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_oldest_run_goes_first_unless_unread_logs_take_too_much() {
        let mut tails = Tails::default();
        tails.set(1, Some((Class::Read, Instant(20))), 30);
        tails.set(2, Some((Class::Read, Instant(10))), 30);
        tails.set(2, Some((Class::Read, Instant(10))), 50);
        assert_eq!((tails.next_to_shrink(80), tails.next_to_shrink(79)), (None, Some(2)));
        tails.set(3, Some((Class::Unread, Instant(30))), 30);
        assert_eq!((tails.next_to_shrink(90), tails.next_to_shrink(89)), (Some(2), Some(3)));
        tails.set(3, Some((Class::Leaving, Instant(30))), 30);
        tails.remove(2);
        assert_eq!((tails.memory(), tails.next_to_shrink(30)), (60, None));
    }
}
