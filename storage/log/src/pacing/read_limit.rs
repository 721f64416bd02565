//! Finds how many bytes of reads a drive can have in flight without delaying its commits.
//!
//! The limit doubles after each round of commits that were as fast as usual, and halves when commits are delayed. A limit that
//! reads have not reached proves nothing, and so does not rise.
//!
//! Invariant: after each halving, the limit stays down until the delayed commits are about one in [`PACED_COMMITS`]. So the search
//! does not set the p99 of producers.

use core::time::Duration;

use flowstone_types::Instant;

use super::{DELAYED_MIN, PACED_COMMITS};
use crate::scheduling::{ALONE_BYTES, BESIDE_COMMITS_BYTES, COMMITS_EXPECTED_FOR};

const DOUBLINGS_MAX: u32 = (ALONE_BYTES / BESIDE_COMMITS_BYTES).ilog2();
/// The commits of one round. At 20 commits a second, the limit doubles four times a second.
const ROUND_COMMITS: u32 = 4;
/// The limit may rise again at once after this many delayed commits. A single delay may have any
/// cause.
const FREE_DELAYS: u64 = 2;
/// Delayed commits beyond this number are forgotten.
const COUNTED_DELAYS_MAX: u64 = 10;

/// A commit that has ended.
#[derive(Clone, Copy)]
pub(super) struct Commit {
    pub began: Instant,
    pub ended: Instant,
    /// Whether a read has ended meanwhile.
    pub is_beside_reads: bool,
}

/// The limit on reads of one drive.
#[derive(Default, Debug)]
pub(super) struct ReadLimit {
    /// Whether a read has waited for the limit in this round.
    pub is_reached: bool,
    doublings: u32,
    changed_at: Instant,
    /// The end of the first commit after that change. Earlier commits may wait behind the reads of the old limit.
    settled_at: Instant,
    /// The end of the last commit.
    committed_at: Instant,
    /// The end of the first commit after an idle time. Earlier commits may wait behind unlimited
    /// reads.
    limited_since: Instant,
    /// The average time of a commit while reads run at the lowest limit.
    at_lowest: Option<Duration>,
    round: Round,
    /// Whether the limit has just risen, and no round has confirmed it yet.
    is_on_trial: bool,
    /// Each delayed commit adds [`PACED_COMMITS`], and each commit takes one off.
    debt: u64,
}

#[derive(Default, Debug)]
struct Round {
    commits: u32,
    time: Duration,
    has_unlimited_reads: bool,
}

impl ReadLimit {
    pub const fn extra_bytes(&self) -> usize {
        (BESIDE_COMMITS_BYTES << self.doublings) - BESIDE_COMMITS_BYTES
    }

    /// Whether a commit that started at `began` may have waited behind more reads than the lowest
    /// limit allows.
    pub fn was_raised_at(&self, began: Instant) -> bool {
        self.doublings > 0 || began < self.settled_at
    }

    /// Whether a commit that started at `began` has met only reads that began under a limit. It must have been noted.
    pub fn was_limited_at(&self, began: Instant) -> bool {
        began >= self.limited_since
    }

    /// Notes a commit. `usual` is the time of a commit without other work, if there was one.
    pub fn committed(&mut self, commit: Commit, usual: Option<Duration>, may_rise: bool) {
        let Commit { began, ended, is_beside_reads } = commit;
        self.debt = self.debt.saturating_sub(1);
        if began.since(core::mem::replace(&mut self.committed_at, ended)) >= COMMITS_EXPECTED_FOR {
            self.limited_since = ended;
        }
        if self.settled_at == Instant::NEVER && began >= self.changed_at {
            self.settled_at = ended;
        }
        if began < self.settled_at || !is_beside_reads {
            return;
        }
        let took = ended.since(began);
        let delayed = self.expected(usual).map(|expected| (expected * 2).max(DELAYED_MIN));
        if let Some(delayed) = delayed.filter(|delayed| took >= *delayed && self.doublings > 0) {
            self.halve(1 + (took.as_nanos() / delayed.as_nanos()).ilog2(), ended);
            return;
        }
        self.round.commits += 1;
        self.round.time += took;
        self.round.has_unlimited_reads |= !self.was_limited_at(began);
        if self.round.commits == ROUND_COMMITS {
            self.end_round(usual, may_rise, ended);
        }
    }

    fn end_round(&mut self, usual: Option<Duration>, may_rise: bool, now: Instant) {
        let Round { time, has_unlimited_reads, .. } = core::mem::take(&mut self.round);
        let average = time / ROUND_COMMITS;
        let is_reached = core::mem::take(&mut self.is_reached);
        if self.doublings == 0 && !has_unlimited_reads {
            self.at_lowest = Some(average);
        }
        let Some(expected) = self.expected(usual) else { return };
        if average > (expected * 3 / 2).max(DELAYED_MIN / 2) {
            if self.doublings > 0 {
                self.halve(1, now);
            }
            return;
        }
        self.is_on_trial = false;
        if may_rise
            && is_reached
            && self.doublings < DOUBLINGS_MAX
            && self.debt <= FREE_DELAYS * PACED_COMMITS
        {
            self.change_to(self.doublings + 1, now);
        }
    }

    /// The time of a commit that reads do not delay. On a drive that always has reads, this time
    /// can be measured only at the lowest limit.
    fn expected(&self, usual: Option<Duration>) -> Option<Duration> {
        usual.into_iter().chain(self.at_lowest).min()
    }

    fn halve(&mut self, times: u32, now: Instant) {
        // If a raised limit fails before a round has confirmed it, it has delayed all commits since
        // it rose.
        let delays = if self.is_on_trial { u64::from(ROUND_COMMITS) + 1 } else { 1 };
        self.debt = (self.debt + delays * PACED_COMMITS).min(COUNTED_DELAYS_MAX * PACED_COMMITS);
        self.change_to(self.doublings.saturating_sub(times), now);
    }

    fn change_to(&mut self, doublings: u32, now: Instant) {
        self.is_on_trial = doublings > self.doublings;
        self.doublings = doublings;
        self.changed_at = now;
        self.settled_at = Instant::NEVER;
        self.round = Round::default();
        self.is_reached = false;
    }
}
