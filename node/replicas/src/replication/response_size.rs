//! How many bytes a follower asks one leader for. The bytes are reserved before the request is sent, so a response never waits
//! for memory. A connection has at most one response with records under way.
//!
//! Each connection takes a part of what is free, so that some memory remains for the next, however many there are.

use flowstone_base::budget::{Budget, Held};
use std::rc::Rc;

/// A connection asks for at least this much. A leader sends the first batch whatever its size.
const BYTES_MIN: u64 = 64 << 10;
/// A connection whose replicas are behind takes one in this many of the bytes that it could have.
const BEHIND_SHARE: u64 = 2;
/// The same for any other connection.
const CAUGHT_UP_SHARE: u64 = 8;

/// The memory for the responses of one connection.
pub struct ResponseSize(Held);

impl ResponseSize {
    /// Holds nothing of `budget` yet.
    pub fn new(budget: &Rc<Budget>) -> Self {
        Self(Held::none(budget))
    }

    /// The `max_bytes` of the next request. `configured` is `replica.fetch.response.max.bytes`.
    pub fn for_request(&mut self, configured: i32) -> i32 {
        if self.0.bytes() == 0 {
            self.answered(0, configured);
        }
        configured.min(self.0.bytes() as i32)
    }

    /// The leader has sent all that it had, or all that it could: `bytes` of records.
    pub fn answered(&mut self, bytes: usize, configured: i32) {
        let own = self.0.bytes();
        let is_behind = bytes as u64 > own / 2;
        let share = if is_behind { BEHIND_SHARE } else { CAUGHT_UP_SHARE };
        let part = (own + self.0.budget().free()) / share;
        self.0.set(part.max(BYTES_MIN).min(configured.unsigned_abs().into()));
    }

    /// The connection has no replicas any more.
    pub fn release(&mut self) {
        self.0.set(0);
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

    #[test]
    fn idle_leaders_leave_memory_for_a_busy_one() {
        let all = asked(32, 49, 1);
        assert!(all[0] > 3 * MIB && all[1] < MIB, "{all:?}");
    }
}
