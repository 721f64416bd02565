//! How fast the new replicas of moves grow, from the sizes that earlier pages have seen.

use std::collections::{HashMap, VecDeque};
use std::sync::Mutex;

use crate::commands::partitions::Place;

/// The rate is the mean of this time. A throttled copy advances in steps, which may be minutes apart.
const WINDOW_MS: i64 = 300_000;
/// The least time between two samples. So a move has at most 150.
const SAMPLE_MS_MIN: i64 = 2_000;

/// The sizes of one move at one time.
#[derive(Clone, Copy)]
pub struct Sample {
    /// Milliseconds since 1970.
    pub at_ms: i64,
    /// The bytes of the smallest new replica.
    pub copied: u64,
    /// The bytes of the partition.
    pub size: u64,
}

/// How a move advances.
#[derive(PartialEq, Eq, Debug)]
pub struct Pace {
    /// The bytes that are copied in a second.
    pub bytes_per_second: u64,
    /// `None` if the copy does not gain on the partition.
    pub seconds_left: Option<u64>,
}

/// The samples of the moves that pages have shown within the window.
#[derive(Default)]
pub struct Copies(Mutex<HashMap<Place, VecDeque<Sample>>>);

impl Copies {
    /// Adds a sample. `None` until there is an earlier one to compare it with.
    pub fn note(&self, place: &Place, new: Sample) -> Option<Pace> {
        let mut all = self.0.lock().expect("no panic");
        let is_recent = |old: &Sample| new.at_ms - old.at_ms <= WINDOW_MS;
        all.retain(|_, samples| samples.back().is_some_and(is_recent));
        let samples = all.entry(place.clone()).or_default();
        // A copy that has shrunk has begun again.
        samples.retain(|old| is_recent(old) && old.copied <= new.copied);
        let is_earlier = |old: &Sample| new.at_ms - old.at_ms >= SAMPLE_MS_MIN;
        let first = samples.front().copied().filter(is_earlier);
        if samples.back().is_none_or(is_earlier) {
            samples.push_back(new);
        }
        first.map(|first| pace(first, new))
    }
}

fn pace(first: Sample, last: Sample) -> Pace {
    let ms = (last.at_ms - first.at_ms) as u64;
    let left = |it: Sample| it.size.saturating_sub(it.copied);
    let gained = left(first).saturating_sub(left(last));
    Pace {
        bytes_per_second: (last.copied - first.copied) * 1000 / ms,
        seconds_left: (gained > 0)
            .then(|| (left(last) as f64 / gained as f64 * ms as f64) as u64 / 1000),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_time_left_counts_what_producers_add() {
        let copies = Copies::default();
        let note = |seconds: i64, copied, size| {
            let pace = copies
                .note(&("t".to_owned(), 0), Sample { at_ms: seconds * 1000, copied, size })?;
            Some((pace.bytes_per_second, pace.seconds_left))
        };
        assert_eq!([note(0, 0, 9_000), note(1, 100, 9_000)], [None, None]);
        assert_eq!(note(10, 1_000, 9_000), Some((100, Some(80))));
        assert_eq!(note(20, 2_000, 10_000), Some((100, Some(160))));
        assert_eq!(note(30, 3_000, 13_000), Some((100, None)));
        assert_eq!(note(900, 4_000, 13_000), None);
    }
}
