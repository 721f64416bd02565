//! Whether the disk of a log directory is slow.
//!
//! A late group commit is only a reason to look, because it may be large or may have waited for a CPU. Small test writes decide.
//! A disk that still commits many bytes is busy, not slow. So is one that may be writing the page cache back.
//!
//! A commit may also hang alone, as on one bad member of a RAID. Then its age decides.

use super::timing::{Check, Timing};
use core::time::Duration;
use flowstone_types::Instant;

/// A disk that commits so many bytes a second is busy. Any disk that works is faster.
const BUSY_BYTES_PER_SECOND: u128 = 16 << 20;
/// A group commit hangs if it runs for so many times `flowstone.silence.ms`.
const HANGS_AFTER_LIMITS: u32 = 10;

/// What is known about the speed of a disk. In each state but the first, test writes are made.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default, Debug)]
pub enum DiskSpeed {
    /// Its commits are in time.
    #[default]
    Quick,
    /// A commit was late.
    Testing,
    /// Its test writes are slow or a commit does not end, but not for long yet. Its replicas do not count as healthy.
    Doubtful,
    /// Its replicas leave their ISRs, until a test write is quick.
    Slow,
}

/// What a disk has done since the last check.
#[derive(Clone, Copy, Debug)]
pub struct DiskSample {
    /// Whether a group commit was slow, or another write has not ended in time.
    pub has_late_commit: bool,
    /// The age of the oldest group commit that has not ended.
    pub commit_running: Duration,
    /// The bytes of its group commits.
    pub bytes: u64,
    /// For how long the kernel's write-back may delay a test write. Zero without dirty pages.
    pub write_back_delay: Duration,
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
    /// Since when it has been late without an excuse.
    late_since: Instant,
}

impl DiskWatch {
    /// The result of the last check.
    pub const fn speed(&self) -> DiskSpeed {
        self.speed
    }

    /// Makes a check.
    pub fn check(&mut self, check: Check, sample: DiskSample) -> DiskSpeed {
        use DiskSpeed::{Doubtful, Quick, Slow, Testing};
        let Check { timing, now, is_late, patience } = check;
        let (time, has_ended) = match sample.test {
            Some(TestWrite::Took(time)) => (time, true),
            Some(TestWrite::Running(time)) => (time, false),
            None => (Duration::ZERO, false),
        };
        if self.speed == Quick || (has_ended && time < timing.slow_write()) {
            self.late_since = now.before(timing.interval());
            self.speed = if sample.has_late_commit { Testing } else { Quick };
        } else if time >= timing.slow_write() {
            let commits_much = u128::from(sample.bytes) * 1_000_000
                >= BUSY_BYTES_PER_SECOND * timing.interval().as_micros();
            let is_busy = commits_much || time < sample.write_back_delay;
            if is_late || is_busy || (has_ended && time < Timing { limit: patience }.slow_write()) {
                self.late_since = now;
            }
            if now.since(self.late_since) >= patience {
                self.speed = Slow;
            }
            self.speed = self.speed.max(Doubtful);
        }
        if !is_late && sample.commit_running >= HANGS_AFTER_LIMITS * patience {
            self.speed = Slow;
        } else if sample.commit_running >= timing.limit {
            self.speed = self.speed.max(Doubtful);
        }
        self.speed
    }
}
