//! A count, and its rate over the last minute as Kafka measures it.

use flowstone_types::Instant;
use std::cell::Cell;
use std::time::Duration;

/// Kafka's `metrics.sample.window.ms`. A rate covers the current sample and the one before.
const SAMPLE: Duration = Duration::from_secs(30);

/// Counts events.
#[derive(Default)]
pub struct PerMinute {
    total: Cell<u64>,
    samples: Cell<Samples>,
}

#[derive(Clone, Copy, Default)]
struct Samples {
    since: Instant,
    current: u64,
    before: u64,
}

impl Samples {
    fn at(self, now: Instant) -> Self {
        match now.since(self.since) {
            passed if passed < SAMPLE => self,
            passed if passed < SAMPLE * 2 => {
                Self { since: self.since.after(SAMPLE), current: 0, before: self.current }
            }
            _ => Self { since: now, current: 0, before: 0 },
        }
    }
}

impl PerMinute {
    /// Counts one event.
    pub fn note(&self, now: Instant) {
        let samples = self.samples.get().at(now);
        self.samples.set(Samples { current: samples.current + 1, ..samples });
        self.total.set(self.total.get() + 1);
    }

    /// All events so far.
    pub fn total(&self) -> u64 {
        self.total.get()
    }

    /// Events a minute.
    pub fn rate(&self, now: Instant) -> f64 {
        let samples = self.samples.get().at(now);
        let passed = SAMPLE + now.since(samples.since);
        (samples.current + samples.before) as f64 * 60.0 / passed.as_secs_f64()
    }
}

#[test]
fn a_rate_covers_up_to_a_minute() {
    let at = |seconds| Instant::default().after(Duration::from_secs(seconds));
    let count = PerMinute::default();
    (0..10).for_each(|second| count.note(at(second)));
    assert_eq!((count.total(), count.rate(at(0)), count.rate(at(30))), (10, 20.0, 20.0));
    assert!(count.rate(at(45)) < 20.0);
    assert_eq!((count.total(), count.rate(at(60))), (10, 0.0));
}
