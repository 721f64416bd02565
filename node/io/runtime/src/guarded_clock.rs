//! The time for every removal by age: the wall clock, except after a jump ahead.
//!
//! A clock that is set back makes data younger, which deletes nothing. One that jumps ahead would delete new data, so the new
//! time counts only once it has lasted.

use std::cell::Cell;
use std::time::Duration;

use flowstone_types::{Instant, Timestamp};
use tracing::warn;

use crate::task::{now, shard_index, wall_clock};

/// A smaller step of the wall clock, in milliseconds, is believed at once.
pub const JUMP_MS_MIN: i64 = 60_000;
/// Time enough for NTP or an operator to correct the clock.
pub const JUMP_LASTS: Duration = Duration::from_hours(1);

thread_local! {
    static GUARD: Cell<ClockGuard> = Cell::default();
}

/// The time by which ages are judged. A shard trusts the clock at its first call, unless it has other [evidence](ClockEvidence).
/// Timestamps that are stored come from [`wall_clock`]: if a jump was right, they would otherwise be old an hour later.
pub fn guarded_clock() -> Timestamp {
    let wall = wall_clock();
    let now = now();
    let before = replace_guard(ClockGuard::default());
    let mut guard = before;
    let time = guard.time(wall, now);
    replace_guard(guard);
    if guard.jump != before.jump && shard_index() == 0 {
        if guard.jump.is_some() {
            warn!(
                ms = wall.0 - time.0,
                "the system clock jumped ahead: retention and all other removals by age ignore this for an hour. Correct the clock if it is wrong"
            );
        } else {
            warn!("retention and all other removals by age follow the system clock again");
        }
    }
    time
}

/// What a node has learned about its wall clock from another source.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum ClockEvidence {
    /// The time may be as early as this. A later wall clock counts as a jump.
    MayBe(Timestamp),
    /// The wall clock is right.
    Confirmed,
    /// The wall clock is ahead of another one. A jump has to last anew.
    Contradicted,
}

/// Changes what [`guarded_clock`] believes on this shard.
pub fn note_clock_evidence(evidence: ClockEvidence) {
    let mut guard = replace_guard(ClockGuard::default());
    guard.note(evidence, now());
    replace_guard(guard);
}

/// How far the wall clock is ahead of [`guarded_clock`], while a jump is not believed.
pub fn clock_jump() -> Option<Duration> {
    let ms = wall_clock().0.saturating_sub(guarded_clock().0);
    (ms > JUMP_MS_MIN).then(|| Duration::from_millis(ms.unsigned_abs()))
}

fn replace_guard(guard: ClockGuard) -> ClockGuard {
    world!(GUARD.replace(guard), crate::sim::replace_clock_guard(guard))
}

/// What a shard has seen of the wall clock. An offset is the wall clock less the monotonic one, in ms.
#[derive(Clone, Copy, Default)]
pub(crate) struct ClockGuard {
    believed: Option<i64>,
    /// An offset that is not believed yet, and when it was first seen.
    jump: Option<(i64, Instant)>,
}

const fn monotonic_ms(now: Instant) -> i64 {
    (now.0 / 1_000_000) as i64
}

impl ClockGuard {
    fn note(&mut self, evidence: ClockEvidence, now: Instant) {
        match evidence {
            ClockEvidence::MayBe(time) => {
                let offset = time.0.saturating_sub(monotonic_ms(now));
                self.believed = Some(offset.min(self.believed.unwrap_or(offset)));
            }
            ClockEvidence::Confirmed => self.believed = None,
            ClockEvidence::Contradicted => self.jump = self.jump.map(|(offset, _)| (offset, now)),
        }
    }

    fn time(&mut self, wall: Timestamp, now: Instant) -> Timestamp {
        let monotonic = monotonic_ms(now);
        let offset = wall.0.saturating_sub(monotonic);
        let is_ahead_of = |other: i64| offset.saturating_sub(other) > JUMP_MS_MIN;
        if let Some(believed) = self.believed.filter(|believed| is_ahead_of(*believed)) {
            self.jump.take_if(|(earlier, _)| is_ahead_of(*earlier));
            if now.since(self.jump.get_or_insert((offset, now)).1) < JUMP_LASTS {
                return Timestamp(monotonic.saturating_add(believed));
            }
        }
        *self = Self { believed: Some(offset), jump: None };
        wall
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const HOUR_MS: i64 = 3_600_000;

    #[test]
    fn evidence_begins_prolongs_and_ends_a_jump() {
        let may_be = |hours| Some(ClockEvidence::MayBe(Timestamp(hours * HOUR_MS)));
        let mut guard = ClockGuard::default();
        // Hours after the start, the evidence at that time, hours believed. The wall clock began at 900.
        for (after, evidence, believed) in [
            (0, may_be(500), 500),
            (0, may_be(700), 500),
            (1, Some(ClockEvidence::Contradicted), 501),
            (2, None, 902),
            (3, may_be(503), 503),
            (3, Some(ClockEvidence::Confirmed), 903),
            (4, may_be(999), 904),
        ] {
            let now = Instant(7_000_000_000).after(Duration::from_hours(after));
            if let Some(evidence) = evidence {
                guard.note(evidence, now);
            }
            let time = guard.time(Timestamp((900 + after as i64) * HOUR_MS), now);
            assert_eq!(time, Timestamp(believed * HOUR_MS), "{after} {evidence:?}");
        }
    }

    #[test]
    fn a_jump_ahead_counts_once_it_has_lasted_and_one_back_at_once() {
        let mut guard = ClockGuard::default();
        // Hours after the start by the monotonic clock, hours that the wall clock shows, hours believed.
        for (after, shown, believed) in [
            (0, 500, 500),
            (1, 501, 501),
            (2, 526, 502), // A day ahead,
            (2, 502, 502), // and put right.
            (3, 527, 503),
            (4, 528, 528), // It stays so.
            (5, 505, 505),
            (6, 507, 506),
            (7, 900, 507), // A second jump must last, too.
            (8, 901, 901),
        ] {
            let now = Instant(7_000_000_000).after(Duration::from_hours(after));
            let time = guard.time(Timestamp(shown * HOUR_MS), now);
            assert_eq!(time, Timestamp(believed * HOUR_MS), "{after} {shown}");
        }
    }
}
