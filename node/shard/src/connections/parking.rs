//! Decides what happens to a request or a response that waits for a slow network link while memory
//! is short.
//!
//! A clock cannot tell a slow link from a dead one, so no transfer has a deadline. A transfer that holds memory which others need
//! is *parked*: its bytes leave the memory, and it goes on at the pace of its link. `frames.rs` parks requests, and
//! `parked_response.rs` parks responses.
//!
//! Invariant: only a connection on which no byte has moved for a while is closed.

use flowstone_base::budget::Budget;
use std::time::Duration;

/// How long a transfer may keep its memory while others wait for that memory. Parking costs disk operations, and a fast link
/// takes a batch of 1 MiB in much less time.
const HOLD_MAX: Duration = Duration::from_millis(100);
/// How long a transfer may keep its memory while nobody waits for the pool, but less than one in
/// [`FREE_SHARE`] of its bytes is free. Other clients get smaller responses while the pool is that
/// low.
const HOLD_WHILE_LOW_MAX: Duration = Duration::from_secs(1);
const FREE_SHARE: u64 = 4;

/// A parked transfer is closed once no byte has moved for this long, because it holds files and disk space. Kafka's clients
/// have given up by then: this is the default of `request.timeout.ms`.
const PARKED_SILENCE_MAX: Duration = Duration::from_secs(30);
/// A transfer that holds memory which others need, and that cannot be parked, is closed once no
/// byte has moved for this long.
pub const SILENCE_MAX: Duration = Duration::from_secs(10);

/// Whether a transfer must be parked after it has held memory of `budget` for `held_for`.
pub fn must_park(budget: &Budget, held_for: Duration) -> bool {
    held_for >= HOLD_MAX && budget.is_awaited()
        || held_for >= HOLD_WHILE_LOW_MAX && budget.free() < budget.limit() / FREE_SHARE
}

/// How long a transfer may go without moving a byte before it is closed. `is_stuck` says that
/// memory is short, and that no spill file takes bytes.
pub fn silence_max(is_parked: bool, is_stuck: bool) -> Option<Duration> {
    is_stuck.then_some(SILENCE_MAX).or(is_parked.then_some(PARKED_SILENCE_MAX))
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::pin::pin;
    use std::task::{Context, Waker};

    #[test]
    fn a_transfer_is_parked_the_sooner_the_more_others_need_its_memory() {
        let budget = Budget::new(100);
        let after =
            || [99, 100, 1000, 999_000].map(|ms| must_park(&budget, Duration::from_millis(ms)));
        let mut held = budget.hold(75);
        assert_eq!(after(), [false; 4]);
        held.set(76);
        assert_eq!(after(), [false, false, true, true]);
        let mut other = pin!(budget.take(30));
        assert!(other.as_mut().poll(&mut Context::from_waker(Waker::noop())).is_pending());
        assert_eq!(after(), [false, true, true, true]);
    }
}
