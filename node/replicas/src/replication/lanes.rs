//! Which connection to a leader gets the next fetch.
//!
//! A fetch without new records waits at the leader (a long poll). A replica that has just stored records must not wait
//! behind it, so there are several connections. One of them is for short polls only: it is free again soon, whatever the
//! others do. When a long poll ends without records, it waits for the short one, and both go on as one request. So
//! replicas without traffic gather in few requests. A request that brings records keeps its connection until they are stored, so
//! the fetch that reports them never waits for a connection. Meanwhile its other replicas move to another connection, if they are
//! few. Many stay in their session, and a free connection is kept instead, if there is one.
//!
//! Pure: it knows neither requests nor time.

use std::time::Duration;

/// Connections for long polls.
const LONG: usize = 3;
/// All connections to one leader, of one shard.
pub const LANES: usize = LONG + 1;
/// The connection for short polls.
pub const SHORT: usize = LONG;
/// Up to this many replicas move to another connection, so that they need not wait while others store records.
pub const FEW_REPLICAS: usize = 16;
/// How long a short poll waits at the leader. A replica waits at most this long for a connection.
pub const SHORT_POLL: Duration = Duration::from_millis(10);

/// From this many replicas on, a long poll waits longer: without traffic, their polls are all that a broker does.
const MANY_REPLICAS: usize = 256;
/// By at most this much. A leader without a controller takes a follower for gone that is a second late.
const LONGER_BY_MAX: Duration = Duration::from_millis(500);

/// How long a long poll for so many replicas waits for records. `usual` is `replica.fetch.wait.max.ms`. It is extended up to
/// `limit`, and at most doubled.
pub fn long_poll(usual: Duration, replicas: usize, limit: Duration) -> Duration {
    let longer = (usual + usual.min(LONGER_BY_MAX)).min(limit);
    if replicas >= MANY_REPLICAS { usual.max(longer) } else { usual }
}

/// The connections to one leader that are in use.
#[derive(Default)]
pub struct Lanes {
    busy: [bool; LANES],
    /// A long poll has ended without records, and waits for the short one.
    is_gathering: bool,
}

impl Lanes {
    /// The connection for replicas that are ready: one for long polls if there is one, and rather one that sends a request anyway.
    /// `None` if all have to wait until another request has ended.
    pub fn for_ready(&self, has_replicas: impl Fn(usize) -> bool) -> Option<usize> {
        let free = (0..LANES).filter(|lane| self.is_free(*lane));
        free.min_by_key(|lane| (*lane == SHORT, !has_replicas(*lane)))
    }

    /// Whether a request may be sent on this connection.
    pub const fn is_free(&self, lane: usize) -> bool {
        !self.busy[lane] && !self.is_gathering
    }

    /// A request was sent.
    pub const fn take(&mut self, lane: usize) {
        self.busy[lane] = true;
    }

    /// Frees a connection, and keeps one for long polls instead that is free and has no replicas. Returns the one that is kept.
    pub fn swap(&mut self, lane: usize, has_replicas: impl Fn(usize) -> bool) -> usize {
        let spare = (0..LONG).find(|spare| self.is_free(*spare) && !has_replicas(*spare));
        let kept = spare.unwrap_or(lane);
        self.busy.swap(lane, kept);
        kept
    }

    /// A request has ended, with new records or without.
    pub fn ended(&mut self, lane: usize, had_records: bool) {
        self.busy[lane] = false;
        self.is_gathering = !had_records && self.busy[SHORT];
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn all_sent() -> Lanes {
        let mut lanes = Lanes::default();
        for lane in 0..LANES {
            assert_eq!(lanes.for_ready(|_| false), Some(lane));
            lanes.take(lane);
        }
        assert_eq!(lanes.for_ready(|_| false), None);
        lanes
    }

    #[test]
    fn many_replicas_go_on_while_a_spare_connection_is_kept() {
        let mut lanes = Lanes::default();
        lanes.take(0);
        assert_eq!(lanes.swap(0, |lane| lane < 2), 2);
        assert_eq!(lanes.for_ready(|lane| lane == 1), Some(1), "it sends a request anyway");
        lanes.take(0);
        assert_eq!(lanes.swap(0, |lane| lane < 2), 0, "there is no spare one");
        assert!(!lanes.is_free(0));
    }

    #[test]
    fn many_replicas_are_polled_less_often() {
        let ms = Duration::from_millis;
        assert_eq!(long_poll(ms(500), 255, ms(15_000)), ms(500));
        assert_eq!(long_poll(ms(500), 256, ms(15_000)), ms(1_000));
        assert_eq!(long_poll(ms(2_000), 256, ms(15_000)), ms(2_500));
        assert_eq!(long_poll(ms(500), 256, ms(750)), ms(750));
        assert_eq!(long_poll(ms(500), 256, ms(0)), ms(500));
    }

    #[test]
    fn replicas_with_records_do_not_wait_for_others() {
        let mut lanes = all_sent();
        lanes.ended(1, true);
        assert_eq!(lanes.for_ready(|_| false), Some(1));
    }

    #[test]
    fn replicas_with_records_do_not_wait_for_a_gathering() {
        let mut lanes = all_sent();
        lanes.ended(0, false);
        lanes.ended(1, true);
        assert_eq!(lanes.for_ready(|_| false), Some(0));
    }

    #[test]
    fn replicas_without_records_go_on_together() {
        let mut lanes = all_sent();
        lanes.ended(0, false);
        assert_eq!(lanes.for_ready(|_| false), None, "the short poll ends soon");
        lanes.ended(SHORT, false);
        assert_eq!(lanes.for_ready(|_| false), Some(0), "for both");
        lanes.take(0);
        lanes.ended(2, false);
        assert_eq!(lanes.for_ready(|_| false), Some(2), "there is no short poll to wait for");
    }
}
