//! Measures for how long a shard's loop does not look at its sockets and drives.
//!
//! The delay of a turn is the time that its tasks have run, plus the time by which the kernel has overrun the loop's sleep. So it
//! includes long tasks, a wait in the kernel, and a thread that gets no CPU.

use std::time::Duration;

use flowstone_types::Instant;

use crate::histogram::Histogram;

/// A delay of this length is a stall.
const STALL_NANOS_MIN: u64 = 5_000_000;
/// The latest stalls that are remembered.
const STALLS_MAX: usize = 32;
/// A thread that is stopped in its sleep notices only what overruns the sleep. So the sleeps of a watched loop are short.
const WATCHED_SLEEP_MAX: Duration = Duration::from_millis(25);
/// An idle shard is not woken for longer than this.
const WATCHED_FOR: Duration = Duration::from_secs(1);

/// The delays of one loop.
#[derive(Default)]
pub(super) struct Delays {
    pub all: Histogram,
    /// When each stall began and ended. The oldest is overwritten.
    stalls: [(Instant, Instant); STALLS_MAX],
    next_stall: usize,
    /// When the last turn ended. `None` before the first one.
    turn_ended: Option<Instant>,
    watched_until: Instant,
}

impl Delays {
    pub fn watch(&mut self, now: Instant) {
        self.watched_until = now.after(WATCHED_FOR);
    }

    /// When a sleep that begins now must end.
    pub fn wakes_at(&self, due: Instant, now: Instant) -> Instant {
        if now < self.watched_until { due.min(now.after(WATCHED_SLEEP_MAX)) } else { due }
    }

    /// Notes a turn that entered the kernel at `entered`, and should have left it by `due`.
    pub fn turned(&mut self, entered: Instant, due: Instant, ended: Instant) {
        let began = self.turn_ended.replace(ended).unwrap_or(entered);
        let worked = entered.0 - began.0;
        let overrun = ended.0.saturating_sub(due.max(entered).0);
        self.all.record(worked + overrun);
        for (nanos, until) in [(worked, entered), (overrun, ended)] {
            if nanos >= STALL_NANOS_MIN {
                self.stalls[self.next_stall] = (Instant(until.0 - nanos), until);
                self.next_stall = (self.next_stall + 1) % STALLS_MAX;
            }
        }
    }

    pub fn stalled_since(&self, since: Instant) -> Duration {
        let (newer, older) = self.stalls.split_at(self.next_stall);
        let recent = older.iter().chain(newer).rev().take_while(|(_, ended)| *ended > since);
        recent.map(|(began, ended)| ended.since(since.max(*began))).sum()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const fn at(ms: u64) -> Instant {
        Instant(ms * 1_000_000)
    }

    #[test]
    fn long_tasks_and_overrun_sleeps_are_stalls_and_idle_time_is_not() {
        let mut delays = Delays::default();
        delays.turned(at(1), at(900), at(500));
        delays.turned(at(501), at(900), at(900));
        assert_eq!(delays.stalled_since(at(0)), Duration::ZERO);
        delays.turned(at(1_000), at(1_025), at(1_325));
        let stalled = [0, 950, 1_125, 1_325].map(|ms| delays.stalled_since(at(ms)).as_millis());
        assert_eq!(stalled, [400, 350, 200, 0]);
        assert_eq!((delays.all.count(), delays.all.sum().as_millis()), (3, 401));
    }

    #[test]
    fn only_a_watched_loop_wakes_early() {
        let mut delays = Delays::default();
        delays.watch(at(10));
        assert_eq!(delays.wakes_at(at(5_000), at(100)), at(125));
        assert_eq!(delays.wakes_at(at(110), at(100)), at(110));
        assert_eq!(delays.wakes_at(at(5_000), at(1_010)), at(5_000));
    }
}
