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
/// Consumers wait for reads, and pauses cost them two thirds of their rate. So reads pause only after a commit of this length.
const DELAYED_FOR_READS_MIN: Duration = Duration::from_millis(20);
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

impl Work {
    const ALL: [Self; 3] = [Self::Read, Self::Background, Self::Deletion];

    /// A shorter commit never makes this work pause.
    const fn delayed_min(self) -> Duration {
        match self {
            Self::Read => DELAYED_FOR_READS_MIN,
            Self::Background | Self::Deletion => DELAYED_MIN,
        }
    }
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
    /// For how many more commits each kind of work is paced.
    paced_commits: [u64; 3],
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
        self.paced_commits = self.paced_commits.map(|commits| commits.saturating_sub(1));
        let commit = Commit { began, ended: now, is_beside_reads: self.read_at >= began };
        // A delay is first blamed on a raised read limit. Pauses are for a drive that cannot handle
        // even the lowest limit.
        let is_limit_suspect = commit.is_beside_reads && self.reads.was_raised_at(began);
        let usual = self.is_usual_known.then_some(self.usual);
        self.reads.committed(commit, usual, self.paced_commits == [0; 3]);
        if is_alone {
            let sum = self.usual.as_nanos() * 15 + took.min(delayed).as_nanos();
            self.usual = Duration::from_nanos((sum / 16) as u64);
        } else if took >= delayed && !is_limit_suspect {
            // Consumers must not pay for other work, or for reads that began while the drive had no commits.
            let are_reads_suspect = commit.is_beside_reads && self.reads.was_limited_at(began);
            for work in Work::ALL.into_iter().filter(|it| *it != Work::Read || are_reads_suspect) {
                // A long commit has delayed many requests.
                let times = (took.as_nanos() / delayed.max(work.delayed_min()).as_nanos()) as u64;
                let paced = &mut self.paced_commits[work as usize];
                *paced = (*paced + times * PACED_COMMITS).min(PACED_COMMITS_MAX);
            }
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
        } else if self.paced_commits[work as usize] > 0 {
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

    const REQUEST_BYTES: usize = 512 << 10;

    /// How many of 100 requests are followed by a pause. Each ends during a commit of `bytes`. The times are in microseconds.
    fn pauses(pacer: &mut Pacer, work: Work, bytes: usize, alone: u64, beside: u64) -> usize {
        let mut now = pacer.worked_at.after(PAUSE_MAX);
        let mut commit = |has_work| {
            let began = now.after(PAUSE_MAX);
            now = began.after(Duration::from_micros(if has_work { beside } else { alone }));
            if has_work {
                pacer.worked(work, REQUEST_BYTES, began, now);
            }
            pacer.committed(bytes, began, now);
            assert!(pacer.paused_until(Work::Deletion) < now);
            pacer.paused_until(work) > now
        };
        (0..PACED_COMMITS_MAX + 100).filter(|count| commit(*count >= PACED_COMMITS_MAX)).count()
    }

    #[test]
    fn work_pauses_only_while_it_delays_commits() {
        let mut pacer = Pacer::default();
        assert_eq!(pauses(&mut pacer, Work::Background, 0, 300, 1_000), 99);
        assert_eq!(pauses(&mut pacer, Work::Background, 0, 30, 400), 0);
        assert_eq!(pauses(&mut pacer, Work::Background, 0, 4_000, 7_000), 0);
    }

    #[test]
    fn reads_pause_only_while_commits_stall() {
        let pauses = |alone, beside| pauses(&mut Pacer::default(), Work::Read, 0, alone, beside);
        assert_eq!(pauses(300, 19_000), 0);
        assert_eq!(pauses(300, 20_000), 99);
        assert_eq!(pauses(15_000, 29_000), 0);
    }

    #[test]
    fn reads_do_not_pause_for_a_stall_that_pauses_cannot_prevent() {
        let at = |ms| Instant(0).after(Duration::from_millis(ms));
        let pauses_after = |work, began| {
            let mut pacer = Pacer::default();
            pacer.committed(0, at(1_000), at(1_001));
            pacer.worked(work, REQUEST_BYTES, at(began), at(began + 50));
            pacer.committed(0, at(began), at(began + 50));
            pacer.worked(Work::Read, REQUEST_BYTES, at(began + 50), at(began + 51));
            pacer.paused_until(Work::Read) > at(began + 51)
        };
        assert!(pauses_after(Work::Read, 1_010));
        assert!(!pauses_after(Work::Background, 1_010));
        assert!(!pauses_after(Work::Read, 5_000), "the first commit after an idle time");
    }

    #[test]
    fn work_keeps_ahead_of_producers() {
        for (work, beside) in [(Work::Background, 10_000), (Work::Read, 20_000)] {
            let pauses = |bytes| pauses(&mut Pacer::default(), work, bytes, 300, beside);
            assert_eq!(pauses(REQUEST_BYTES / 2), 0);
            assert!(pauses(REQUEST_BYTES / 4) > 40);
        }
    }
}
