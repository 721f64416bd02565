//! Tells a reset of offsets from the commits of a consumer that assigns its own partitions.
//!
//! Both come from outside the group, and their requests look alike. But such a consumer commits again and again on one connection.
//! So only the first commits of such a *run* are in the audit log.

use flowstone_types::Instant;
use std::collections::HashMap;
use std::hash::{BuildHasher, RandomState};
use std::time::Duration;

/// So many commits of a run are in the log. A tool that stays connected may reset one group several times.
const LOGGED_MAX: u8 = 5;
/// A commit after this pause begins another run.
const PAUSE: Duration = Duration::from_mins(5);
/// The runs that a shard remembers, in less than 1 MiB. With more, it forgets them all.
const RUNS_MAX: usize = 25_000;

/// The runs of one shard, by the hash of their connection and their group.
#[derive(Default)]
pub struct CommitRuns {
    runs: HashMap<u64, Run>,
    hasher: RandomState,
}

struct Run {
    stored: u8,
    last: Instant,
}

impl CommitRuns {
    /// Whether a commit from outside the group belongs in the log.
    pub fn is_reset(&mut self, connection: u64, group: &str, now: Instant) -> bool {
        let key = self.hasher.hash_one((connection, group));
        let Some(run) = self.runs.get_mut(&key) else { return true };
        if now.since(run.last) >= PAUSE {
            run.stored = 0;
        }
        run.last = now;
        run.stored < LOGGED_MAX
    }

    /// Counts such a commit, once it is stored. A client repeats a commit that has failed. Returns whether it is the last one
    /// of its run in the log.
    pub fn note_stored(&mut self, connection: u64, group: &str, now: Instant) -> bool {
        if self.runs.len() >= RUNS_MAX {
            self.runs.clear();
        }
        let key = self.hasher.hash_one((connection, group));
        let run = self.runs.entry(key).or_insert(Run { stored: 0, last: now });
        run.stored += 1;
        run.stored == LOGGED_MAX
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// How many of these commits are in the log, if one comes each minute from `first` on.
    fn logged(runs: &mut CommitRuns, who: (u64, &str), first: u64, count: u64) -> usize {
        let (connection, group) = who;
        let times = (first..first + count).map(|it| Instant(0).after(Duration::from_mins(it)));
        let is_logged = |now: &Instant| {
            let is_reset = runs.is_reset(connection, group, *now);
            if is_reset {
                runs.note_stored(connection, group, *now);
            }
            is_reset
        };
        times.filter(is_logged).count()
    }

    #[test]
    fn a_consumer_hides_no_reset() {
        let runs = &mut CommitRuns::default();
        assert_eq!(logged(runs, (1, "g"), 0, 1000), 5);
        assert_eq!(logged(runs, (2, "g"), 1000, 1), 1, "another connection");
        assert_eq!(logged(runs, (1, "h"), 1000, 1), 1, "another group");
        assert_eq!(logged(runs, (1, "g"), 1004, 10), 5, "after a pause");
    }

    #[test]
    fn commits_that_fail_do_not_count() {
        let mut runs = CommitRuns::default();
        assert!((0..100).all(|_| runs.is_reset(1, "g", Instant(0))));
    }

    #[test]
    fn few_runs_are_remembered() {
        let mut runs = CommitRuns::default();
        for connection in 0..=RUNS_MAX as u64 {
            runs.note_stored(connection, "g", Instant(0));
        }
        assert_eq!(runs.runs.len(), 1);
    }
}
