//! Decides which requests a drive gets beside its commits. All shards share one scheduler for each log directory.
//!
//! A commit never waits here. But in the drive it waits behind the bytes that are in flight, so
//! those bytes are limited. The limit grows with the bytes of the commits: otherwise a follower
//! could never catch up with a drive that producers keep busy. Reads get more while that does not
//! delay commits, which `pacing.rs` measures.
//!
//! Invariant: each class may have one request in flight, whatever the limit is. So no class starves, and a task may wait for a
//! task of another class.

use alloc::collections::BTreeMap;
use core::time::Duration;

use crate::pacing::Work;

/// The limit on bytes in flight while small commits run. An NVMe drive needs a quarter of a
/// millisecond for them.
pub(crate) const BESIDE_COMMITS_BYTES: usize = 1 << 20;
/// The limit on bytes in flight on a drive without commits.
pub(crate) const ALONE_BYTES: usize = 32 << 20;
/// The next commit is expected within this time after a commit.
pub const COMMITS_EXPECTED_FOR: Duration = Duration::from_millis(200);
/// A smaller request counts as this many bytes. That limits the number of requests.
pub const REQUEST_BYTES_MIN: usize = 64 << 10;

/// What a request is for, the most urgent first.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Class {
    /// A read that a response waits for.
    Fetch,
    /// Work that later commits need: the flush of a segment, which frees space in the journal, or a partition that a write waits for.
    Flush,
    /// A read for a later response.
    ReadAhead,
    /// Compaction, moves, new partitions, and zeros for the journal.
    Background,
}

impl Class {
    /// The kind of work whose pauses apply to this class. `None` if the class never pauses.
    pub const fn work(self) -> Option<Work> {
        match self {
            Self::Fetch | Self::ReadAhead => Some(Work::Read),
            Self::Background => Some(Work::Background),
            Self::Flush => None,
        }
    }
}

/// The shares of the classes while all of them wait.
const WEIGHTS: [usize; 4] = [4, 4, 2, 1];

/// Whether a drive has commits.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Commits {
    /// The drive had no commit recently.
    Idle,
    /// The drive has commits.
    Active {
        /// The bytes of the commits in flight.
        bytes: usize,
        /// As [`crate::pacing::Pacer::extra_read_bytes`].
        extra_read_bytes: usize,
    },
}

impl Commits {
    /// The size of the requests into which background work is cut.
    pub const fn step_bytes(self) -> usize {
        match self {
            Self::Idle => 1 << 20,
            Self::Active { .. } => BESIDE_COMMITS_BYTES / 4,
        }
    }

    /// The limit on all bytes in flight, if reads have `read_bytes` of them.
    fn limit(self, read_bytes: usize) -> usize {
        match self {
            Self::Idle => ALONE_BYTES,
            Self::Active { bytes, extra_read_bytes } => {
                BESIDE_COMMITS_BYTES + bytes + extra_read_bytes.min(read_bytes)
            }
        }
    }
}

/// A request that waits or is in flight.
#[derive(Debug)]
pub struct Ticket {
    class: usize,
    number: u64,
    bytes: usize,
}

/// The requests of one drive. `W` wakes a task. Each task has one request at a time, which limits the queues.
#[derive(Debug)]
pub struct Scheduler<W> {
    in_flight: [usize; WEIGHTS.len()],
    /// The waiting requests by ticket number, each with its bytes.
    waiting: [BTreeMap<u64, (usize, W)>; WEIGHTS.len()],
    tickets: u64,
}

impl<W> Default for Scheduler<W> {
    fn default() -> Self {
        Self { in_flight: Default::default(), waiting: Default::default(), tickets: 0 }
    }
}

impl<W> Scheduler<W> {
    /// Adds a request. If `wait` is called, the request waits until [`Scheduler::admit`] returns that value.
    pub fn ask(
        &mut self,
        class: Class,
        bytes: usize,
        commits: Commits,
        wait: impl FnOnce() -> W,
    ) -> Ticket {
        let class = class as usize;
        let bytes = bytes.max(REQUEST_BYTES_MIN);
        self.tickets += 1;
        let is_next = self.waiting[class].is_empty()
            && self.next_class().is_none_or(|other| self.rank(class) < self.rank(other));
        if is_next && self.fits(class, bytes, commits) {
            self.in_flight[class] += bytes;
        } else {
            self.waiting[class].insert(self.tickets, (bytes, wait()));
        }
        Ticket { class, number: self.tickets, bytes }
    }

    /// Ends a request, even if it still waits. Call [`Scheduler::admit`] afterwards, until it
    /// returns `None`.
    pub fn end(&mut self, ticket: &Ticket) {
        if self.waiting[ticket.class].remove(&ticket.number).is_none() {
            self.in_flight[ticket.class] -= ticket.bytes;
        }
    }

    /// Begins the next request that waits, if it fits.
    pub fn admit(&mut self, commits: Commits) -> Option<W> {
        let class = self.next_class()?;
        let bytes = self.waiting[class].values().next()?.0;
        if !self.fits(class, bytes, commits) {
            return None;
        }
        self.in_flight[class] += bytes;
        self.waiting[class].pop_first().map(|(_, (_, waiter))| waiter)
    }

    /// The waiting class that is furthest below its share.
    fn next_class(&self) -> Option<usize> {
        let waiting = (0..WEIGHTS.len()).filter(|class| !self.waiting[*class].is_empty());
        waiting.min_by_key(|class| self.rank(*class))
    }

    fn rank(&self, class: usize) -> (usize, usize) {
        (self.in_flight[class] / WEIGHTS[class], class)
    }

    fn fits(&self, class: usize, bytes: usize, commits: Commits) -> bool {
        let mut after = self.in_flight;
        after[class] += bytes;
        let read_bytes = after[Class::Fetch as usize] + after[Class::ReadAhead as usize];
        self.in_flight[class] == 0 || after.iter().sum::<usize>() <= commits.limit(read_bytes)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const CLASSES: [Class; 4] = [Class::Fetch, Class::Flush, Class::ReadAhead, Class::Background];

    const fn active(bytes: usize) -> Commits {
        Commits::Active { bytes, extra_read_bytes: 0 }
    }

    /// How many requests of `bytes` each class gets in flight, if all have many.
    fn in_flight(commits: Commits, bytes: usize) -> [usize; 4] {
        let mut drive = Scheduler::default();
        let first = CLASSES.map(|class| drive.ask(class, ALONE_BYTES, commits, || unreachable!()));
        for class in CLASSES.repeat(100) {
            drive.ask(class, bytes, commits, || class);
        }
        for ticket in &first {
            drive.end(ticket);
        }
        let mut counts = [0; 4];
        while let Some(class) = drive.admit(commits) {
            counts[class as usize] += 1;
        }
        counts
    }

    #[test]
    fn the_classes_share_a_limit_that_follows_the_commits() {
        assert_eq!(in_flight(active(0), 1 << 20), [1, 1, 1, 1]);
        assert_eq!(in_flight(active(0), 1), [6, 5, 3, 2]);
        assert_eq!(in_flight(active(10 << 20), 1 << 20), [4, 4, 2, 1]);
        assert_eq!(in_flight(Commits::Idle, 1 << 20), [12, 11, 6, 3]);
    }

    #[test]
    fn only_reads_get_the_extra_bytes() {
        let commits = Commits::Active { bytes: 0, extra_read_bytes: 7 << 20 };
        let begun = CLASSES.map(|class| {
            let mut drive = Scheduler::default();
            let mut waiting = 0;
            for _ in 0..20 {
                drive.ask(class, 1 << 20, commits, || waiting += 1);
            }
            20 - waiting
        });
        assert_eq!(begun, [8, 1, 8, 1]);
    }

    #[test]
    fn a_small_request_passes_a_large_one_only_if_that_gives_up() {
        let mut drive = Scheduler::default();
        let commits = active(0);
        let [first, large, small] =
            [1, 1 << 20, 2].map(|bytes| drive.ask(Class::Fetch, bytes, commits, || bytes));
        assert_eq!(drive.admit(commits), None);
        drive.end(&large);
        assert_eq!(drive.admit(commits), Some(2));
        drive.end(&first);
        drive.end(&small);
        assert_eq!(drive.in_flight, [0; 4]);
    }
}
