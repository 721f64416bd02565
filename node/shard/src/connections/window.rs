//! How many bytes of produce requests one connection may have unanswered.
//!
//! Followers copy the records of all partitions in turn, so each appended batch delays the commits
//! of all others. More requests in flight raise the rate only while commits are quick. Once commits
//! are slow, further requests should wait at their producer.

use flowstone_types::Instant;
use std::time::Duration;

/// The largest window. Five batches of Kafka's default maximum size fit.
const BYTES_MAX: u64 = 8 << 20;
/// The smallest window. Five batches of the Java producer's default size fit. After a larger
/// request, the next one is read only once the reply is sent, as in Kafka.
const BYTES_MIN: u64 = 128 << 10;
/// A produce that is unanswered for this long is late.
const LATE_AFTER: Duration = Duration::from_millis(250);

/// The window of one connection: its limit on unanswered bytes. Each late reply halves the window,
/// and each quick reply enlarges it by the size of its request.
#[derive(Clone, Copy)]
pub struct Window {
    bytes: u64,
    /// The time from which the oldest unanswered produce counts as late.
    late_at: Instant,
}

impl Window {
    /// The window of a new connection. It starts small, because many producers that start at once
    /// would otherwise append for seconds before the first reply is late.
    pub const NEW: Self = Self { bytes: BYTES_MIN, late_at: Instant::NEVER };
    /// The window of a connection whose commits are quick.
    #[cfg(test)]
    pub const OPEN: Self = Self { bytes: BYTES_MAX, ..Self::NEW };

    /// Whether a connection with this many `unanswered` bytes may read another request.
    #[inline]
    pub fn admits(self, unanswered: u64, now: Instant) -> bool {
        unanswered < if now < self.late_at { self.bytes } else { BYTES_MIN }
    }

    /// Notes that the oldest unanswered produce was read at `read_at`.
    #[must_use]
    pub fn awaiting(self, read_at: Instant) -> Self {
        Self { late_at: read_at.after(LATE_AFTER), ..self }
    }

    /// Adapts the window after the oldest produces have got their replies. Those produces had
    /// `answered` of the connection's `unanswered` bytes.
    #[must_use]
    pub fn after_replies(self, answered: u64, unanswered: u64, now: Instant) -> Self {
        let bytes =
            if now < self.late_at { self.bytes + answered } else { self.bytes.min(unanswered) / 2 };
        Self { bytes: bytes.clamp(BYTES_MIN, BYTES_MAX), late_at: Instant::NEVER }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MIB: u64 = 1 << 20;

    fn at(ms: u64) -> Instant {
        Instant(ms * 1_000_000)
    }

    #[test]
    fn a_new_window_doubles_with_each_quick_round_trip() {
        assert!(Window::NEW.admits(100_000, at(0)) && !Window::NEW.admits(140_000, at(0)));
        let round = |it: Window, _| it.awaiting(at(0)).after_replies(it.bytes, it.bytes, at(10));
        assert_eq!(
            [1, 6].map(|count| (0..count).fold(Window::NEW, round).bytes),
            [MIB / 4, 8 * MIB]
        );
    }

    #[test]
    fn behind_a_late_produce_only_small_ones_are_read() {
        let window = Window::OPEN.awaiting(at(1_000));
        assert!(window.admits(7 * MIB, at(1_249)));
        assert!(!window.admits(140_000, at(1_250)));
        assert!(window.admits(100_000, at(60_000)));
    }

    #[test]
    fn late_replies_close_the_window_and_quick_ones_open_it() {
        let reply = |window: Window, ms| {
            window.awaiting(at(0)).after_replies(MIB, window.bytes.clamp(MIB, 4 * MIB), at(ms))
        };
        let after = |first, ms, count| (0..count).fold(first, |window, _| reply(window, ms));
        assert_eq!(
            [1, 2, 9].map(|count| after(Window::OPEN, 300, count).bytes),
            [2 * MIB, MIB, BYTES_MIN]
        );
        let closed = after(Window::OPEN, 300, 9);
        assert!(closed.admits(0, at(0)), "one request always fits");
        assert_eq!(
            [1, 9].map(|count| after(closed, 10, count).bytes),
            [MIB + BYTES_MIN, BYTES_MAX]
        );
    }
}
