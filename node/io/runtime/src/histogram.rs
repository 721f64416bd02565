//! A histogram of durations that costs a dozen instructions for each sample, so a request can afford one for each of its stages.

use std::time::Duration;

/// Each power of two has `1 << STEP_BITS` buckets. So a quantile is wrong by at most 3 %, or by a microsecond.
const STEP_BITS: u32 = 4;
const STEPS: u64 = 1 << STEP_BITS;

/// Counts durations. It grows with its longest sample: to 2 KiB for 100 ms, and to 4 KiB for an hour.
#[derive(Clone, Default, Debug)]
pub struct Histogram {
    counts: Vec<u64>,
    sum_nanos: u64,
}

impl Histogram {
    /// Adds a sample.
    #[inline]
    pub fn record(&mut self, nanos: u64) {
        self.sum_nanos = self.sum_nanos.wrapping_add(nanos);
        let bucket = bucket_of(nanos / 1000);
        match self.counts.get_mut(bucket) {
            Some(count) => *count += 1,
            None => self.record_longest(bucket),
        }
    }

    #[cold]
    fn record_longest(&mut self, bucket: usize) {
        self.counts.resize(bucket, 0);
        self.counts.push(1);
    }

    /// Adds the samples of another histogram.
    pub fn add(&mut self, other: &Self) {
        self.counts.resize(self.counts.len().max(other.counts.len()), 0);
        self.counts.iter_mut().zip(&other.counts).for_each(|(count, more)| *count += more);
        self.sum_nanos = self.sum_nanos.wrapping_add(other.sum_nanos);
    }

    /// Removes all samples, and keeps the memory.
    pub fn clear(&mut self) {
        self.counts.fill(0);
        self.sum_nanos = 0;
    }

    /// The number of samples.
    pub fn count(&self) -> u64 {
        self.counts.iter().sum()
    }

    /// The sum of the samples.
    pub const fn sum(&self) -> Duration {
        Duration::from_nanos(self.sum_nanos)
    }

    /// The number of samples below `micros`, which must be a power of two.
    pub fn count_below(&self, micros: u64) -> u64 {
        assert!(micros.is_power_of_two(), "other limits may lie within a bucket");
        self.counts.iter().take(bucket_of(micros)).sum()
    }

    /// The duration that this share of the samples does not exceed. Zero without samples.
    pub fn quantile(&self, share: f64) -> Duration {
        let mut left = ((self.count() as f64 * share).ceil() as u64).max(1);
        let bucket = self.counts.iter().position(|count| {
            left = left.saturating_sub(*count);
            left == 0
        });
        Duration::from_micros(bucket.map_or(0, middle_of))
    }
}

/// The first 32 buckets are one microsecond wide, the next 16 two, the next 16 four, and so on.
#[inline]
const fn bucket_of(micros: u64) -> usize {
    let width_bits = (micros | STEPS).ilog2() - STEP_BITS;
    (width_bits as u64 * STEPS + (micros >> width_bits)) as usize
}

const fn middle_of(bucket: usize) -> u64 {
    let width_bits = (bucket as u64 / STEPS).saturating_sub(1);
    ((bucket as u64 - width_bits * STEPS) << width_bits) + (1 << width_bits) / 2
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_sample_is_found_again_within_three_percent() {
        for micros in (0..5_000).chain((0..60).map(|bits| (u64::MAX / 1000) >> bits)) {
            let found = middle_of(bucket_of(micros));
            assert!(found.abs_diff(micros) <= micros / 32, "{micros}: {found}");
        }
    }

    #[test]
    fn quantiles_and_limits_count_the_samples_of_all_parts() {
        let mut all = Histogram::default();
        let mut slow = Histogram::default();
        assert_eq!(all.quantile(0.5), Duration::ZERO);
        (0..98).for_each(|_| all.record(20_000));
        slow.record(1_023_999);
        slow.record(1_024_000);
        all.add(&slow);
        assert_eq!(
            [0.5, 0.98, 0.99, 1.0].map(|it| all.quantile(it).as_micros()),
            [20, 20, 1008, 1056]
        );
        assert_eq!([16, 32, 1024, 1 << 30].map(|it| all.count_below(it)), [0, 98, 99, 100]);
        assert_eq!(all.sum(), Duration::from_nanos(98 * 20_000 + 2_047_999));
        all.clear();
        assert_eq!((all.count(), all.quantile(1.0)), (0, Duration::ZERO));
    }
}
