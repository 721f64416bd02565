//! The target's offset for an offset of the source, in `mode = copy`.
//!
//! Invariant: a translated offset is never ahead. A consumer that continues there may read records again, but skips none.

/// Runs that are kept for each partition: 6 KiB. Each transaction begins a new run, because its marker takes an offset.
const RUNS_MAX: usize = 256;

/// Records with consecutive offsets in the source and in the target.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Run {
    /// The first offset in the source.
    pub source: i64,
    /// The first offset in the target.
    pub target: i64,
    /// The number of records.
    pub count: i64,
}

/// Runs in ascending order. The older they are, the more of them are missing.
#[derive(Default, Debug)]
pub struct Translation(Vec<Run>);

impl Translation {
    pub fn push(&mut self, run: Run) {
        match self.0.last_mut() {
            Some(last)
                if (last.source + last.count, last.target + last.count)
                    == (run.source, run.target) =>
            {
                last.count += run.count;
            }
            Some(last) if run.source < last.source + last.count => {}
            _ => self.0.push(run),
        }
        if self.0.len() > RUNS_MAX {
            self.thin();
        }
    }

    /// Removes the run whose loss adds the fewest records to read again, relative to a consumer's lag there.
    fn thin(&mut self) {
        let end = self.0[self.0.len() - 1].source;
        let loss = |at: usize| {
            (self.0[at + 1].source - self.0[at - 1].source) as f64
                / (end - self.0[at].source + 1) as f64
        };
        let least = (1..self.0.len() - 1).min_by(|a, b| loss(*a).total_cmp(&loss(*b)));
        self.0.remove(least.expect("there are more than two runs"));
    }

    /// Takes all runs of `later`.
    pub fn append(&mut self, later: &mut Self) {
        for run in std::mem::take(&mut later.0) {
            self.push(run);
        }
    }

    /// `None` if the offset is before all runs.
    pub fn translate(&self, offset: i64) -> Option<i64> {
        let run = self.0[..self.0.partition_point(|run| run.source <= offset)].last()?;
        Some(run.target + run.count.min(offset - run.source))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn offsets_within_runs_and_gaps_are_exact() {
        let mut translation = Translation::default();
        for (source, target, count) in [(10, 0, 2), (12, 2, 3), (20, 6, 1)] {
            translation.push(Run { source, target, count });
        }
        let translated = [9, 10, 14, 15, 19, 20, 99].map(|offset| translation.translate(offset));
        assert_eq!(translated, [None, Some(0), Some(4), Some(5), Some(5), Some(6), Some(7)]);
    }

    #[test]
    fn a_long_history_is_never_ahead_and_repeats_a_small_part_of_the_lag() {
        let mut translation = Translation::default();
        let runs = 5_000;
        for run in 0..runs {
            translation.push(Run { source: run * 10, target: run * 11, count: 10 });
        }
        assert_eq!(translation.0.len(), RUNS_MAX);
        for offset in 0..runs * 10 {
            let behind = offset + offset / 10 - translation.translate(offset).unwrap();
            assert!((0..=(runs * 10 - offset) / 5).contains(&behind), "{offset}: {behind}");
        }
    }
}
