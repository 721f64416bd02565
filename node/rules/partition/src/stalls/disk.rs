//! Whether the disk of a log directory is slow.
//!
//! A late group commit is only a reason to look, because it may be large or may have waited for a CPU. Small test writes decide.
//! A disk that still commits many bytes is busy, not slow.

use super::timing::{Check, Repeats};
use core::time::Duration;
use flowstone_types::Instant;

/// A disk that commits so many bytes a second is busy. Any disk that works is faster.
const BUSY_BYTES_PER_SECOND: u128 = 16 << 20;

/// What is known about the speed of a disk. In each state but the first, test writes are made.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default, Debug)]
pub enum DiskSpeed {
    /// Its commits are in time.
    #[default]
    Quick,
    /// A commit was late.
    Testing,
    /// Its test writes are slow, but not for long yet. Its replicas do not count as healthy.
    Doubtful,
    /// It was slow, and its test writes are quick again. Its replicas stay out of their ISRs.
    Recovering,
    /// Its replicas leave their ISRs.
    Slow,
}

/// What a disk has done since the last check.
#[derive(Clone, Copy, Debug)]
pub struct DiskSample {
    /// Whether a group commit was slow, or has not ended.
    pub has_late_commit: bool,
    /// The bytes of its group commits.
    pub bytes: u64,
    /// The test write.
    pub test: Option<TestWrite>,
}

/// The time of a test write.
#[derive(Clone, Copy, Debug)]
pub enum TestWrite {
    /// It has not ended.
    Running(Duration),
    /// It has ended.
    Took(Duration),
}

/// Follows the speed of one disk.
#[derive(Clone, Copy, Default, Debug)]
pub struct DiskWatch {
    speed: DiskSpeed,
    /// Since when it has been late without being busy; while it recovers, since when it has been quick.
    since: Instant,
    /// Whether the last check with a result has found a slow test write.
    was_slow: bool,
    repeats: Repeats,
}

impl DiskWatch {
    /// The result of the last check.
    pub const fn speed(&self) -> DiskSpeed {
        self.speed
    }

    /// Makes a check.
    pub fn check(&mut self, check: Check, sample: DiskSample) -> DiskSpeed {
        use DiskSpeed::{Doubtful, Quick, Recovering, Slow, Testing};
        let Check { timing, now, is_late } = check;
        let is_slow = match sample.test {
            Some(TestWrite::Took(time)) => Some(time >= timing.slow_write()),
            Some(TestWrite::Running(time)) => (time >= timing.slow_write()).then_some(true),
            None => None,
        };
        let is_busy = u128::from(sample.bytes) * 1_000_000
            >= BUSY_BYTES_PER_SECOND * timing.interval().as_micros();
        let (is_excused, lasted) = (is_late || is_busy, now.since(self.since));
        (self.speed, self.since) = match (self.speed, is_slow) {
            (Quick, _) | (Testing | Doubtful, Some(false)) => (
                if sample.has_late_commit { Testing } else { Quick },
                now.before(timing.interval()),
            ),
            (Testing | Doubtful, Some(true)) if is_excused => (Doubtful, now),
            (Testing | Doubtful, Some(true)) if lasted < timing.limit => (Doubtful, self.since),
            (Testing | Doubtful, Some(true)) => {
                self.repeats.note(check);
                (Slow, now)
            }
            (Slow, Some(false)) => (Recovering, now),
            // A single slow write happens on any disk.
            (Recovering, Some(true)) if self.was_slow && !is_excused => (Slow, now),
            (Recovering, Some(false)) if lasted >= timing.backoff(self.repeats.count) => {
                (Quick, now)
            }
            (Slow | Recovering, _) | (Testing | Doubtful, None) => (self.speed, self.since),
        };
        self.was_slow = is_slow.unwrap_or(self.was_slow);
        self.speed
    }
}
