//! How many bytes a follower asks one leader for. The bytes are reserved before the request is sent, so a response never waits
//! for memory. A connection has at most one response with records under way.
//!
//! Each connection takes only a part of the free memory, so that some remains for the next
//! connection, however many there are.

use flowstone_base::budget::{Budget, Held};
use std::rc::Rc;

/// A connection asks for at least this much. A leader sends the first batch whatever its size.
const BYTES_MIN: u64 = 64 << 10;
/// A connection whose replicas are behind takes one in this many of the bytes that it could have.
const BEHIND_SHARE: u64 = 2;
/// The same for any other connection.
const CAUGHT_UP_SHARE: u64 = 8;
/// After a timeout, each large response raises the size by one in this many of its bytes.
const GROWTH_SHARE: u64 = 16;

/// The memory for the responses of one connection.
pub struct ResponseSize {
    held: Held,
    /// The size that the link is likely to carry within `replica.socket.timeout.ms`.
    link_bytes: u64,
}

impl ResponseSize {
    /// Holds nothing of `budget` yet.
    pub fn new(budget: &Rc<Budget>) -> Self {
        Self { held: Held::none(budget), link_bytes: u64::MAX }
    }

    /// The `max_bytes` of the next request. `configured` is `replica.fetch.response.max.bytes`.
    pub fn for_request(&mut self, configured: i32) -> i32 {
        if self.held.bytes() == 0 {
            self.answered(0, configured);
        }
        configured.min(self.held.bytes() as i32)
    }

    /// Adapts the size after a response with `bytes` of records. The leader has sent all that it
    /// had, or all that fit.
    pub fn answered(&mut self, bytes: usize, configured: i32) {
        let own = self.held.bytes();
        let is_behind = bytes as u64 > own / 2;
        let share = if is_behind { BEHIND_SHARE } else { CAUGHT_UP_SHARE };
        if is_behind {
            self.link_bytes = self.link_bytes.saturating_add(own / GROWTH_SHARE);
        }
        let part = ((own + self.held.budget().free()) / share).min(self.link_bytes);
        self.held.set(part.max(BYTES_MIN).min(configured.unsigned_abs().into()));
    }

    /// The response to a request with this `max_bytes` has not arrived in time. On a slow link, a
    /// smaller response may arrive in time.
    pub fn timed_out(&mut self, max_bytes: i32) {
        self.link_bytes = (u64::from(max_bytes.unsigned_abs()) / 2).max(BYTES_MIN);
        self.release();
    }

    /// Frees the memory of a connection that has no replicas any more.
    pub fn release(&mut self) {
        self.held.set(0);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MIB: i32 = 1 << 20;
    /// The default of `replica.fetch.response.max.bytes`.
    const CONFIGURED: i32 = 10 * MIB;

    /// What each connection asks for in the end, if the first `behind` get full responses.
    fn asked(limit_mib: u64, connections: usize, behind: usize) -> Vec<i32> {
        let budget = Budget::new(limit_mib << 20);
        let mut all: Vec<_> = (0..connections).map(|_| ResponseSize::new(&budget)).collect();
        for _ in 0..50 {
            for (at, size) in all.iter_mut().enumerate() {
                let asked = size.for_request(CONFIGURED);
                size.answered(if at < behind { asked as usize } else { 0 }, CONFIGURED);
                assert!(budget.used() <= budget.limit() + connections as u64 * BYTES_MIN);
            }
        }
        all.iter_mut().map(|size| size.for_request(CONFIGURED)).collect()
    }

    #[test]
    fn replicas_that_catch_up_from_many_leaders_share_the_memory() {
        let all = asked(4, 4, 4);
        assert!(
            all.iter().sum::<i32>() <= 4 * MIB && all.iter().all(|it| *it > MIB / 2),
            "{all:?}"
        );
    }

    #[test]
    fn with_enough_memory_the_configured_size_counts() {
        assert_eq!(asked(32, 2, 2), [CONFIGURED; 2]);
    }

    /// The link carries 1 MiB within the timeout, and later any size.
    #[test]
    fn few_responses_time_out_on_a_slow_link() {
        let mut size = ResponseSize::new(&Budget::new(1 << 30));
        let mut arrives = |link_bytes: i32| {
            let asked = size.for_request(CONFIGURED);
            if asked > link_bytes {
                size.timed_out(asked);
                return None;
            }
            size.answered(asked as usize, CONFIGURED);
            Some(asked)
        };
        // Four timeouts halve the configured size. Afterwards, one request in twelve tries too much.
        assert_eq!((0..100).filter(|_| arrives(MIB).is_none()).count(), 4 + 8);
        assert!((0..60).any(|_| arrives(i32::MAX) == Some(CONFIGURED)));
    }

    #[test]
    fn idle_leaders_leave_memory_for_a_busy_one() {
        let all = asked(32, 49, 1);
        assert!(all[0] > 3 * MIB && all[1] < MIB, "{all:?}");
    }
}
