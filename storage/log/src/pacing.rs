//! Decides how much other work a drive gets, from the delay of its commits.
//!
//! A limit on the bytes in flight (`scheduling.rs`) is enough for a drive that serves requests in parallel. Other drives serve
//! one request at a time, or stall once a quota is used up. Their commits stay fast only if the drive is idle most of the time,
//! so other work pauses. Where reads delay no commit, their limit rises (`read_limit.rs`).
//!
//! Invariant: each kind of work may transfer twice as many bytes as the commits before it pauses.
//! So pauses never keep followers, consumers or retention from catching up with producers.

#[cfg(test)]
mod drive_model;
mod read_limit;

use core::time::Duration;

use flowstone_types::Instant;

use read_limit::{Commit, ReadLimit};

/// A commit is delayed if it takes twice the usual time, and at least this long.
const DELAYED_MIN: Duration = Duration::from_micros(500);
/// After a delayed commit, other work is paced for this many commits. So work that would raise the
/// p99 is always paced.
const PACED_COMMITS: u64 = 500;
const PACED_COMMITS_MAX: u64 = 10_000;
/// A pause is this many times as long as the request before it.
const PAUSE_FACTOR: u32 = 2;
const PAUSE_MAX: Duration = Duration::from_millis(50);
const CREDIT_FACTOR: usize = 2;
/// Unused credit is halved this often. Otherwise it would allow a long burst without pauses.
const CREDIT_HALF_LIFE: Duration = Duration::from_millis(100);

/// The kinds of work that pause independently of each other.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Work {
    /// Reads for fetches.
    Read,
    /// As [`crate::scheduling::Class::Background`].
    Background,
    /// Freeing the space of deleted files.
    Deletion,
}

/// The pauses of one drive.
#[derive(Default, Debug)]
pub struct Pacer {
    /// The average time of a commit without other work.
    usual: Duration,
    /// Whether a commit without other work was measured. Until then, `usual` is the time of the
    /// first commit.
    is_usual_known: bool,
    reads: ReadLimit,
    /// When the last read ended.
    read_at: Instant,
    paced_commits: u64,
    /// When the last request of other work ended.
    worked_at: Instant,
    credit_bytes: [usize; 3],
    halved_at: Instant,
    paused_until: [Instant; 3],
}

impl Pacer {
    /// Notes the end of a commit of `bytes`.
    pub fn committed(&mut self, bytes: usize, began: Instant, now: Instant) {
        let is_alone = self.worked_at < began;
        if self.usual.is_zero() || is_alone && !self.is_usual_known {
            self.usual = now.since(began);
            self.is_usual_known = is_alone;
        }
        let took = now.since(began);
        let delayed = (self.usual * 2).max(DELAYED_MIN);
        self.paced_commits = self.paced_commits.saturating_sub(1);
        let commit = Commit { began, ended: now, is_beside_reads: self.read_at >= began };
        // A delay is first blamed on a raised read limit. Pauses are for a drive that cannot handle
        // even the lowest limit.
        let is_limit_suspect = commit.is_beside_reads && self.reads.was_raised_at(began);
        let usual = self.is_usual_known.then_some(self.usual);
        self.reads.committed(commit, usual, self.paced_commits == 0);
        if is_alone {
            let sum = self.usual.as_nanos() * 15 + took.min(delayed).as_nanos();
            self.usual = Duration::from_nanos((sum / 16) as u64);
        } else if took >= delayed && !is_limit_suspect {
            // A long commit has delayed many requests.
            let times = (took.as_nanos() / delayed.as_nanos()) as u64;
            self.paced_commits =
                (self.paced_commits + times * PACED_COMMITS).min(PACED_COMMITS_MAX);
        }
        if now.since(self.halved_at) >= CREDIT_HALF_LIFE {
            self.credit_bytes = self.credit_bytes.map(|bytes| bytes / 2);
            self.halved_at = now;
        }
        for credit in &mut self.credit_bytes {
            *credit += CREDIT_FACTOR * bytes;
        }
    }

    /// Notes the end of a request of `bytes`, on a drive that has commits.
    pub fn worked(&mut self, work: Work, bytes: usize, began: Instant, now: Instant) {
        self.worked_at = now;
        if work == Work::Read {
            self.read_at = now;
        }
        let credit = &mut self.credit_bytes[work as usize];
        if let Some(left) = credit.checked_sub(bytes) {
            *credit = left;
        } else if self.paced_commits > 0 {
            let until = &mut self.paused_until[work as usize];
            *until = now.after((now.since(began) * PAUSE_FACTOR).min(PAUSE_MAX)).max(*until);
        }
    }

    /// Notes that a read has waited for the limit on bytes in flight.
    pub const fn read_has_waited(&mut self) {
        self.reads.is_reached = true;
    }

    /// The bytes that reads may have in flight beyond the limit of all other work.
    pub const fn extra_read_bytes(&self) -> usize {
        self.reads.extra_bytes()
    }

    /// No request of this kind begins before this time.
    pub const fn paused_until(&self, work: Work) -> Instant {
        self.paused_until[work as usize]
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const READ_BYTES: usize = 512 << 10;

    /// How many of 100 reads are followed by a pause. Each ends during a commit of `bytes`. The times are in microseconds.
    fn pauses(pacer: &mut Pacer, bytes: usize, alone: u64, beside: u64) -> usize {
        let mut now = pacer.worked_at.after(PAUSE_MAX);
        let mut commit = |has_read| {
            let began = now.after(PAUSE_MAX);
            now = began.after(Duration::from_micros(if has_read { beside } else { alone }));
            if has_read {
                pacer.worked(Work::Read, READ_BYTES, began, now);
            }
            pacer.committed(bytes, began, now);
            assert!(pacer.paused_until(Work::Deletion) < now);
            pacer.paused_until(Work::Read) > now
        };
        (0..PACED_COMMITS_MAX + 100).filter(|count| commit(*count >= PACED_COMMITS_MAX)).count()
    }

    #[test]
    fn work_pauses_only_while_it_delays_commits() {
        let mut pacer = Pacer::default();
        assert_eq!(pauses(&mut pacer, 0, 300, 1_000), 99);
        assert_eq!(pauses(&mut pacer, 0, 30, 400), 0);
        assert_eq!(pauses(&mut pacer, 0, 4_000, 7_000), 0);
    }

    #[test]
    fn work_keeps_ahead_of_producers() {
        assert_eq!(pauses(&mut Pacer::default(), READ_BYTES / 2, 300, 10_000), 0);
        assert!(pauses(&mut Pacer::default(), READ_BYTES / 4, 300, 10_000) > 40);
    }
}
