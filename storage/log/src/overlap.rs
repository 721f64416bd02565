//! Decides whether a group commit begins while earlier ones of its route are in flight.
//!
//! Without overlap, a batch waits for the running write and then for its own. On a fast drive this
//! wait is short, and makes the groups larger. A drive that serves one request at a time, or is at
//! its quota, would only queue the writes. So writes overlap while the drive is slow, and an
//! overlapping write takes less time than two writes in sequence.
//!
//! A busy shard notices the end of a write late, so a fast drive can have a slow average. A slow
//! drive has no fast writes at all. So a single fast write pauses the overlap.

use core::time::Duration;

/// The most groups of one route that are in flight.
pub const GROUPS_MAX: usize = 4;
/// The nanoseconds that one byte takes at 500 MB/s. This part of a write's time does not count as
/// latency.
const BYTE_NANOS: u64 = 2;
/// How many writes go without overlap after a fast write, or after overlapping was too slow. Then a
/// *trial* tests overlapping again. The pause grows while the trials fail.
const PAUSE_WRITES_MIN: u32 = 32;
const PAUSE_WRITES_MAX: u32 = 8_192;
/// A trial has succeeded after this many overlapping writes.
const TRIAL_WRITES: u32 = 128;

/// The write times that one route has measured.
#[derive(Debug)]
pub struct Overlap {
    slow_nanos: u64,
    /// The average time of a write that began alone; 0 before the first one.
    alone_nanos: u64,
    /// That average without the transfer time of the writes' bytes.
    latency_nanos: u64,
    /// The average time of a write that began while others were in flight.
    beside_nanos: u64,
    overlapped_writes: u32,
    paused_writes: u32,
    next_pause_writes: u32,
}

impl Overlap {
    /// Creates the state for a drive that counts as slow if its latency exceeds `slow`.
    pub fn new(slow: Duration) -> Self {
        Self {
            slow_nanos: u64::try_from(slow.as_nanos()).unwrap_or(u64::MAX),
            alone_nanos: 0,
            latency_nanos: 0,
            beside_nanos: 0,
            overlapped_writes: 0,
            paused_writes: 0,
            next_pause_writes: PAUSE_WRITES_MIN,
        }
    }

    /// Whether writes overlap now.
    pub const fn is_on(&self) -> bool {
        self.paused_writes == 0 && self.latency_nanos > self.slow_nanos
    }

    /// The least time between the starts of overlapping writes. Writes that start together also end
    /// together, and a batch that arrives meanwhile would have to wait for all of them.
    pub const fn spacing(&self) -> Duration {
        Duration::from_nanos(self.latency_nanos / GROUPS_MAX as u64)
    }

    /// Notes a write of `bytes` that took `nanos`.
    pub fn ended(&mut self, nanos: u64, bytes: usize, was_alone: bool) {
        if self.alone_nanos == 0 {
            self.alone_nanos = nanos.max(1);
            self.latency_nanos = nanos.saturating_sub(bytes as u64 * BYTE_NANOS);
        }
        if nanos <= self.slow_nanos {
            self.paused_writes = self.paused_writes.max(PAUSE_WRITES_MIN);
        }
        // One stall must not change an average much.
        let limited = nanos.min(self.alone_nanos.max(self.slow_nanos).saturating_mul(4)).max(1);
        if was_alone {
            let latency = limited.min(nanos.saturating_sub(bytes as u64 * BYTE_NANOS));
            self.alone_nanos = (3 * self.alone_nanos + limited) / 4;
            self.latency_nanos = (3 * self.latency_nanos + latency) / 4;
            self.beside_nanos = self.beside_nanos.max(self.alone_nanos);
        } else if self.is_on() {
            self.beside_nanos = (15 * self.beside_nanos + limited) / 16;
            self.alone_nanos = self.alone_nanos.min(self.beside_nanos);
            self.latency_nanos = self.latency_nanos.min(self.alone_nanos);
            self.judge();
        }
        if self.paused_writes > 0 {
            self.paused_writes -= 1;
            self.beside_nanos = self.alone_nanos;
        }
    }

    fn judge(&mut self) {
        self.overlapped_writes = self.overlapped_writes.saturating_add(1);
        if self.overlapped_writes == TRIAL_WRITES {
            self.next_pause_writes = PAUSE_WRITES_MIN;
        }
        if self.beside_nanos > 2 * self.alone_nanos {
            self.paused_writes = self.next_pause_writes;
            self.overlapped_writes = 0;
            self.next_pause_writes = PAUSE_WRITES_MAX.min(4 * self.next_pause_writes);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MILLI: u64 = 1_000_000;

    fn overlap() -> Overlap {
        Overlap::new(Duration::from_micros(400))
    }

    /// How many of 10,000 writes of a busy shard overlap.
    fn overlapped(overlap: &mut Overlap, alone: u64, beside: u64, bytes: usize) -> usize {
        let mut write = || {
            let is_on = overlap.is_on();
            overlap.ended(if is_on { beside } else { alone }, bytes, !is_on);
            is_on
        };
        (0..10_000).filter(|_| write()).count()
    }

    #[test]
    fn only_a_slow_drive_that_serves_requests_in_parallel_gets_several() {
        assert_eq!(overlapped(&mut overlap(), MILLI / 10, MILLI / 10, 0), 0);
        assert_eq!(overlapped(&mut overlap(), 2 * MILLI, 2 * MILLI, 4 << 20), 0, "large writes");
        assert_eq!(overlapped(&mut overlap(), MILLI, MILLI * 3 / 2, 0), 9_999);
        let trials = overlapped(&mut overlap(), MILLI, 4 * MILLI, 0);
        assert!((1..50).contains(&trials), "{trials} on a drive that serves one at a time");
    }

    #[test]
    fn a_drive_that_changes_is_followed() {
        let mut overlap = overlap();
        overlapped(&mut overlap, MILLI, MILLI, 0);
        assert!(overlapped(&mut overlap, 20 * MILLI, 20 * MILLI, 0) > 9_900);
        assert!(overlap.spacing() > Duration::from_millis(4));
        assert!(overlapped(&mut overlap, MILLI / 10, MILLI / 10, 0) < 100);
    }

    #[test]
    fn a_busy_shard_does_not_take_a_fast_drive_for_a_slow_one() {
        let mut overlap = overlap();
        for _ in 0..10 {
            overlap.ended(MILLI / 10, 0, true);
            for _ in 0..20 {
                overlap.ended(MILLI, 0, true);
                assert!(!overlap.is_on());
            }
        }
    }

    #[test]
    fn a_stall_of_all_writes_in_flight_does_not_end_the_overlap() {
        let mut overlap = overlap();
        overlapped(&mut overlap, MILLI, MILLI, 0);
        for _ in 0..GROUPS_MAX {
            overlap.ended(400 * MILLI, 0, false);
        }
        assert!(overlap.is_on());
    }
}
