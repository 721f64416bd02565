//! The times that follow from `flowstone.silence.ms`. The comments give them for the default of one second.

use core::time::Duration;
use flowstone_types::Instant;

/// A lower limit would keep the shards busy with checks, and count every flush as slow.
const LIMIT_MIN: Duration = Duration::from_millis(100);

/// `flowstone.silence.ms`, if it is not 0.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Timing {
    /// How long a broker may be silent, or a disk slow.
    pub limit: Duration,
}

/// One of the periodic checks.
#[derive(Clone, Copy, Debug)]
pub struct Check {
    /// The times in force.
    pub timing: Timing,
    /// When it is made.
    pub now: Instant,
    /// This broker itself was paused or short of CPU, so the time since the last check proves nothing.
    pub is_late: bool,
    /// How long a stall must last. It is the limit, or up to ten times that while this broker's own timers are late.
    pub patience: Duration,
}

/// How late this broker's timers were in the last seconds. On a host that is short of CPU, every write and every response looks slow.
#[derive(Clone, Copy, Default, Debug)]
pub struct Lateness(Duration);

impl Lateness {
    /// The check at `now`, after a pause that began at `since`. Timers that are up to 20 ms late change nothing.
    pub fn check(&mut self, timing: Timing, since: Instant, now: Instant) -> Check {
        let late = now.since(since).saturating_sub(timing.interval());
        self.0 = late.min(timing.interval()).max(self.0 * 15 / 16);
        Check {
            timing,
            now,
            is_late: late > timing.interval(),
            patience: timing.limit.max(self.0 * 50),
        }
    }
}

impl Timing {
    /// `None` if only Kafka's timeouts apply.
    pub fn of(silence_ms: i32) -> Option<Self> {
        let limit = Duration::from_millis(silence_ms.unsigned_abs().into()).max(LIMIT_MIN);
        (silence_ms > 0).then_some(Self { limit })
    }

    /// The pause between two checks: 200 ms.
    pub fn interval(self) -> Duration {
        self.limit / 5
    }

    /// A write is slow if it takes this long: 100 ms.
    pub fn slow_write(self) -> Duration {
        self.limit / 10
    }
}
