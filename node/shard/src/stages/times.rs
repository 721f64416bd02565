//! A histogram for each kind of request and each stage.

use super::names::{Stage, Timed};
use flowstone_runtime::Histogram;
use flowstone_wire::symptoms::{RequestTimes, StageTimes};

/// A value for each kind of request and each stage.
type Table<T> = [[T; Stage::ALL.len()]; Timed::ALL.len()];

/// The stage times of one shard, or of several.
#[derive(Clone, Default)]
pub struct Times {
    /// The current window.
    newer: Table<Histogram>,
    /// The window before it.
    older: Table<Histogram>,
    /// The number of samples before those windows.
    earlier: Table<u64>,
}

impl Times {
    #[inline]
    pub(super) fn record(&mut self, timed: Timed, stage: Stage, nanos: u64) {
        self.newer[timed as usize][stage as usize].record(nanos);
    }

    /// Adds the times of another shard.
    pub fn add(&mut self, other: &Self) {
        for (timed, stage) in cells() {
            self.newer[timed][stage].add(&other.newer[timed][stage]);
            self.older[timed][stage].add(&other.older[timed][stage]);
            self.earlier[timed][stage] += other.earlier[timed][stage];
        }
    }

    /// How many of these requests have ever passed a stage, and their times in the last one to two windows.
    pub fn of(&self, requests: &[Timed], stage: Stage) -> (u64, Histogram) {
        let mut earlier = 0;
        let mut recent = Histogram::default();
        for timed in requests.iter().map(|it| *it as usize) {
            earlier += self.earlier[timed][stage as usize];
            recent.add(&self.newer[timed][stage as usize]);
            recent.add(&self.older[timed][stage as usize]);
        }
        (earlier + recent.count(), recent)
    }

    /// The recent times, for the console.
    pub fn report(&self) -> Vec<RequestTimes> {
        let of_stage = |timed, stage: Stage| {
            let (_, recent) = self.of(&[timed], stage);
            let [median_micros, p99_micros] =
                [0.5, 0.99].map(|it| recent.quantile(it).as_micros() as i64);
            StageTimes {
                stage: stage.name().to_owned(),
                median_micros,
                p99_micros,
                ..StageTimes::default()
            }
        };
        let recent =
            Timed::ALL.into_iter().filter(|it| self.of(&[*it], Stage::Local).1.count() > 0);
        let of_request = |timed: Timed| RequestTimes {
            request: timed.name().to_owned(),
            stages: Stage::ALL.map(|stage| of_stage(timed, stage)).into(),
            ..RequestTimes::default()
        };
        recent.map(of_request).collect()
    }

    pub(super) fn begin_window(&mut self) {
        std::mem::swap(&mut self.newer, &mut self.older);
        for (timed, stage) in cells() {
            self.earlier[timed][stage] += self.newer[timed][stage].count();
            self.newer[timed][stage].clear();
        }
    }
}

fn cells() -> impl Iterator<Item = (usize, usize)> {
    (0..Timed::ALL.len()).flat_map(|timed| (0..Stage::ALL.len()).map(move |stage| (timed, stage)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn quantiles_cover_two_windows_and_counts_cover_all() {
        let mut times = Times::default();
        let seen = |times: &Times| {
            let (count, recent) = times.of(&Timed::ALL, Stage::Local);
            (count, recent.quantile(1.0).as_micros())
        };
        times.record(Timed::Produce, Stage::Local, 9_000);
        times.begin_window();
        times.record(Timed::FetchFollower, Stage::Local, 5_000);
        assert_eq!(seen(&times), (2, 9));
        times.begin_window();
        assert_eq!(seen(&times), (2, 5));
        times.add(&times.clone());
        assert_eq!(seen(&times), (4, 5));
        let report = times.report();
        assert_eq!((report.len(), &*report[0].request), (1, "FetchFollower"));
    }
}
