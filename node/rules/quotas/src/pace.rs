//! The measure of one quota.
//!
//! Kafka adds up what a client used in the last samples, and throttles it until the average is within the quota. Here
//! one number is enough: the time at which all that was used would be used up at the allowed rate. The average and the
//! first burst are the same. After the burst, the rate is even, while Kafka's goes up and down with its samples.

use core::sync::atomic::{AtomicU64, Ordering::Relaxed};
use core::time::Duration;
use flowstone_types::Instant;

/// How much the clients that share a quota have used. All shards count in it, without a lock.
#[derive(Debug)]
pub struct Pace {
    /// Units a second, as the bits of an `f64`.
    rate: AtomicU64,
    /// When all that was used would be used up at this rate, in nanoseconds of the clock.
    used_until: AtomicU64,
    burst: Duration,
    throttle_max: Duration,
    units: AtomicU64,
    throttles: AtomicU64,
    throttled_ms: AtomicU64,
}

/// What was counted since the start.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Totals {
    /// Units that were used.
    pub units: u64,
    /// How often a client was throttled,
    pub throttles: u64,
    /// and for how long, in milliseconds.
    pub throttled_ms: u64,
}

impl Pace {
    /// Nothing was used yet. What is not used adds up for the time of `burst`. Nobody is throttled for longer than
    /// `throttle_max`; what was used beyond that is forgiven.
    pub fn new(units_per_second: f64, burst: Duration, throttle_max: Duration) -> Self {
        Self {
            rate: AtomicU64::new(units_per_second.to_bits()),
            used_until: AtomicU64::new(0),
            burst,
            throttle_max,
            units: AtomicU64::new(0),
            throttles: AtomicU64::new(0),
            throttled_ms: AtomicU64::new(0),
        }
    }

    /// What was counted since the start.
    pub fn totals(&self) -> Totals {
        Totals {
            units: self.units.load(Relaxed),
            throttles: self.throttles.load(Relaxed),
            throttled_ms: self.throttled_ms.load(Relaxed),
        }
    }

    /// Units a second.
    pub fn rate(&self) -> f64 {
        f64::from_bits(self.rate.load(Relaxed))
    }

    /// Changes the rate. What was used at another rate is forgiven.
    pub fn set_rate(&self, units_per_second: f64) {
        if self.rate.swap(units_per_second.to_bits(), Relaxed) != units_per_second.to_bits() {
            self.used_until.store(0, Relaxed);
        }
    }

    /// Counts units that a client has used. Returns how long it must be throttled.
    pub fn take(&self, units: u64, now: Instant) -> Duration {
        let next = |until| Some(self.after(until, units, now));
        let (Ok(before) | Err(before)) = self.used_until.try_update(Relaxed, Relaxed, next);
        self.units.fetch_add(units, Relaxed);
        let throttle = self.throttle(before, units, now);
        self.count_throttle(throttle);
        throttle
    }

    /// How long [`Self::take`] would throttle for these units. Nothing is counted.
    pub fn foresee(&self, units: u64, now: Instant) -> Duration {
        self.throttle(self.used_until.load(Relaxed), units, now)
    }

    /// As [`Self::take_within`], and counts in the totals. After the time in the error, the same units fit.
    pub fn admit(&self, units: u64, now: Instant) -> Result<(), Duration> {
        self.take_within(units, now).inspect_err(|throttle| self.count_throttle(*throttle))?;
        self.units.fetch_add(units, Relaxed);
        Ok(())
    }

    fn count_throttle(&self, throttle: Duration) {
        if !throttle.is_zero() {
            self.throttles.fetch_add(1, Relaxed);
            self.throttled_ms.fetch_add(throttle.as_millis() as u64, Relaxed);
        }
    }

    /// Counts units only if nobody has to be throttled for them. The error is how long. Where nothing was used, any number is
    /// taken.
    pub fn take_within(&self, units: u64, now: Instant) -> Result<(), Duration> {
        let is_within = |until: u64| until <= now.0 || self.throttle(until, units, now).is_zero();
        let next = |until| is_within(until).then(|| self.after(until, units, now));
        let taken = self.used_until.try_update(Relaxed, Relaxed, next);
        taken.map(drop).map_err(|until| self.throttle(until, units, now))
    }

    /// Forgives what was used beyond the burst and these `units`.
    pub(crate) fn forgive_all_but(&self, units: u64, now: Instant) {
        self.used_until.fetch_min(self.after(now.after(self.burst).0, units, now), Relaxed);
    }

    /// What `used_until` becomes with more units.
    fn after(&self, until: u64, units: u64, now: Instant) -> u64 {
        let cost = (units as f64 / self.rate() * 1e9) as u64; // A cast saturates.
        let most = now.after(self.burst).after(self.throttle_max);
        until.max(now.0).saturating_add(cost).min(most.0)
    }

    fn throttle(&self, until: u64, units: u64, now: Instant) -> Duration {
        Instant(self.after(until, units, now)).since(now.after(self.burst))
    }

    /// Whether all that was used is used up, so that a new measure would say the same.
    pub fn is_whole(&self, now: Instant) -> bool {
        self.used_until.load(Relaxed) <= now.0
    }
}
