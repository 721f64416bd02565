//! Finds out whether a client waits for the answers to its offset commits. Commits may be delayed
//! only for clients that do not wait.
//!
//! A client that sends a commit before the last one is answered does not wait. But with quick
//! answers, commits never overlap. So if a client commits often, one of its commits is delayed from
//! time to time, as a *trial*.

use flowstone_types::Instant;
use std::time::Duration;

/// How long a client counts as asynchronous after its commits have overlapped. This is also the
/// pause between two trials.
const COUNTS_FOR: Duration = Duration::from_secs(1);
/// A trial follows this many commits within [`COUNTS_FOR`]. So trials do not raise the p99 of a client that waits.
const TRIAL_AFTER_COMMITS: u32 = 200;

/// The offset commits of one connection.
#[derive(Default)]
pub struct CommitPace {
    asynchronous_until: Instant,
    counted_until: Instant,
    commits: u32,
    may_wait: bool,
}

impl CommitPace {
    /// Notes a commit. `overlaps` is true if the previous commit has no answer yet.
    pub fn note(&mut self, overlaps: bool, now: Instant) {
        if overlaps {
            self.asynchronous_until = now.after(COUNTS_FOR);
        }
        if now >= self.counted_until {
            self.counted_until = now.after(COUNTS_FOR);
            self.commits = 0;
        }
        self.commits += 1;
        self.may_wait = now < self.asynchronous_until || self.commits == TRIAL_AFTER_COMMITS;
    }

    /// Whether the last commit may be delayed.
    pub const fn may_wait(&self) -> bool {
        self.may_wait
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// How many commits of three seconds may wait.
    fn delayed(every_ms: usize, overlaps_at_ms: Option<u64>) -> usize {
        let mut pace = CommitPace::default();
        let may_wait = |ms: &u64| {
            pace.note(Some(*ms) == overlaps_at_ms, Instant(ms * 1_000_000));
            pace.may_wait()
        };
        (0..3000).step_by(every_ms).filter(may_wait).count()
    }

    #[test]
    fn only_frequent_commits_get_a_trial_and_only_one_in_a_second() {
        assert_eq!([1, 5, 6, 1000].map(|ms| delayed(ms, None)), [3, 3, 0, 0]);
    }

    #[test]
    fn an_overlap_counts_for_a_second() {
        assert_eq!(delayed(10, Some(500)), 100);
    }
}
