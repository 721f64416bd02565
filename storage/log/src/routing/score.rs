//! Decides whether the route of a trial is better than the preferred one.
//!
//! At a fixed rate, both routes do the same work, and the wait decides. Producers that wait for their responses show the
//! difference in the rate instead. Their wait can mislead: a request for many partitions waits for its last flush, while the
//! average batch waits half as long.

use core::time::Duration;

use super::{DiskTotals, Route};

/// How well a route has done in one window, or on average.
#[derive(Clone, Copy, Debug)]
pub(super) struct Score {
    /// The wait, weighted by [`Route::cost`].
    cost: u128,
    /// [`DiskTotals::progress`] in a second.
    progress_rate: u128,
    /// The same, if the write-back that the journal has left for later counts too.
    promised_rate: u128,
}

pub(super) fn per_second(bytes: u64, elapsed: Duration) -> u128 {
    u128::from(bytes) * 1_000_000_000 / elapsed.as_nanos()
}

impl Score {
    pub fn of(route: Route, totals: &DiskTotals, elapsed: Duration) -> Self {
        let rate = |bytes: u64| per_second(bytes, elapsed);
        let wait_nanos = totals.backlog_byte_nanos / u128::from(totals.progress().max(1));
        Self {
            cost: route.cost(wait_nanos),
            progress_rate: rate(totals.progress()),
            promised_rate: rate(totals.progress().max(2 * totals.durable_bytes)),
        }
    }

    /// The average after one more window.
    pub const fn averaged_with(self, window: Self) -> Self {
        const fn moved(average: u128, value: u128) -> u128 {
            (7 * average + value) / 8
        }
        Self {
            cost: moved(self.cost, window.cost),
            progress_rate: moved(self.progress_rate, window.progress_rate),
            promised_rate: moved(self.promised_rate, window.promised_rate),
        }
    }

    pub const fn beats(self, preferred: Self) -> bool {
        self.carries_clearly_more(preferred)
            || self.cost < preferred.cost && !preferred.carries_clearly_more(self)
    }

    const fn carries_clearly_more(self, other: Self) -> bool {
        is_clearly_more(self.progress_rate, other.promised_rate)
    }

    pub const fn waits_clearly_longer(self, preferred: Self) -> bool {
        is_clearly_more(self.cost, preferred.cost)
    }
}

/// Two windows under the same load usually differ by less than a quarter.
const fn is_clearly_more(one: u128, other: u128) -> bool {
    4 * one > 5 * other
}
