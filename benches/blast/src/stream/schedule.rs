//! When the records of one producer are due. Pure.
//!
//! Invariant: the times do not depend on when records are taken. A producer that was held up gets all that it has missed.

use std::time::Duration;

/// Even intervals between a start and an end. The default has no record.
#[derive(Default)]
pub struct Schedule {
    start: Duration,
    /// Zero if the rate has no limit. A record is then due when it is taken.
    interval_seconds: f64,
    end: Duration,
    taken: u64,
}

impl Schedule {
    /// The part of one producer in a rate that `count` producers share. They take turns, so that their requests do not coincide.
    pub fn new(now: Duration, records_s: f64, producer: usize, count: usize) -> Self {
        Self {
            start: now + Duration::from_secs_f64(producer as f64 / records_s),
            interval_seconds: count as f64 / records_s,
            end: Duration::MAX,
            taken: 0,
        }
    }

    /// No further record becomes due. Those that are due already can still be taken.
    pub fn end(&mut self, now: Duration) {
        self.end = if self.has_limit() { self.end.min(now) } else { Duration::ZERO };
    }

    /// When the next record is due.
    pub fn next_at(&self) -> Option<Duration> {
        let at = self.start + Duration::from_secs_f64(self.taken as f64 * self.interval_seconds);
        (at < self.end).then_some(at)
    }

    /// Takes the next record if it is due, and returns since when.
    pub fn take(&mut self, now: Duration) -> Option<Duration> {
        let at = self.next_at().filter(|at| *at <= now)?;
        self.taken += 1;
        Some(if self.has_limit() { at } else { now })
    }

    /// The number of records that are due and not taken.
    pub fn overdue(&self, now: Duration) -> u64 {
        let Some(at) = self.next_at().filter(|at| *at <= now && self.has_limit()) else { return 0 };
        1 + (now.min(self.end).saturating_sub(at).as_secs_f64() / self.interval_seconds) as u64
    }

    fn has_limit(&self) -> bool {
        self.interval_seconds > 0.0
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const fn seconds(count: u64) -> Duration {
        Duration::from_secs(count)
    }

    fn taken(schedule: &mut Schedule, now: u64) -> Vec<u64> {
        std::iter::from_fn(|| schedule.take(seconds(now))).map(|at| at.as_secs()).collect()
    }

    #[test]
    fn records_that_were_held_up_keep_their_times() {
        let mut second_of_four = Schedule::new(seconds(100), 1.0, 1, 4);
        assert!(taken(&mut second_of_four, 100).is_empty());
        assert_eq!(second_of_four.overdue(seconds(110)), 3);
        assert_eq!(taken(&mut second_of_four, 110), [101, 105, 109]);
        assert_eq!(second_of_four.overdue(seconds(110)), 0);
    }

    #[test]
    fn the_end_drops_no_record_that_was_due() {
        let mut schedule = Schedule::new(seconds(100), 0.5, 0, 1);
        schedule.end(seconds(105));
        assert_eq!(schedule.overdue(seconds(200)), 3);
        assert_eq!(taken(&mut schedule, 200), [100, 102, 104]);
        assert_eq!((schedule.next_at(), schedule.overdue(seconds(200))), (None, 0));
    }

    #[test]
    fn without_a_limit_a_record_is_always_due_until_the_end() {
        let mut schedule = Schedule::new(seconds(100), f64::INFINITY, 3, 4);
        assert_eq!(schedule.take(seconds(100)), Some(seconds(100)));
        assert_eq!(schedule.take(seconds(107)), Some(seconds(107)));
        assert_eq!(schedule.overdue(seconds(108)), 0);
        schedule.end(seconds(108));
        assert_eq!(schedule.take(seconds(109)), None);
        assert_eq!(Schedule::default().take(seconds(1)), None);
    }
}
