//! Time as a value: two kinds that cannot be mixed up.

use core::fmt;
use core::time::Duration;

/// The milliseconds of a config key or of a request. A negative number counts as zero.
pub fn millis(ms: impl Into<i64>) -> Duration {
    Duration::from_millis(u64::try_from(ms.into()).unwrap_or(0))
}

/// A point of the monotonic clock, in nanoseconds since an unspecified start. For time-outs and
/// deadlines; never written to disk.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Default)]
pub struct Instant(pub u64);

impl Instant {
    /// A deadline no one reaches.
    pub const NEVER: Self = Self(u64::MAX);

    /// This point, `delay` later; saturates at [`Instant::NEVER`].
    #[must_use]
    #[inline]
    pub fn after(self, delay: Duration) -> Self {
        let nanos = u64::try_from(delay.as_nanos()).unwrap_or(u64::MAX);
        Self(self.0.saturating_add(nanos))
    }

    /// This point, `delay` earlier; never before the clock's start.
    #[must_use]
    #[inline]
    pub fn before(self, delay: Duration) -> Self {
        Self(self.0.saturating_sub(u64::try_from(delay.as_nanos()).unwrap_or(u64::MAX)))
    }

    /// How long ago `earlier` was; zero where it is still to come.
    #[inline]
    pub fn since(self, earlier: Self) -> Duration {
        Duration::from_nanos(self.0.saturating_sub(earlier.0))
    }
}

/// Wall-clock time in milliseconds since 1970 (UTC), as Kafka writes it; -1 where there is none.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Default)]
pub struct Timestamp(pub i64);

impl Timestamp {
    /// "No timestamp": Kafka's -1.
    pub const NONE: Self = Self(-1);
}

impl fmt::Display for Timestamp {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

/// The time, by both clocks.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Now {
    /// The monotonic clock: every deadline is by it.
    pub clock: Instant,
    /// The wall clock: what is written in batches and told to operators.
    pub wall: Timestamp,
}
