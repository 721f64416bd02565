//! The lag of groups in time, from the end offsets that earlier scrapes have seen.
//!
//! No record is read, because that would cost a disk read for each group and partition in each
//! scrape. So the reported lag is never too high, and it starts from zero at a new coordinator.

use flowstone_types::{Instant, PartitionId};
use std::collections::BTreeMap;
use std::time::Duration;

/// The most samples of all partitions, which take 3 MB. Each partition keeps at least its oldest
/// and its newest sample.
const SAMPLES_MAX: usize = 200_000;
/// The most samples of one partition.
const PARTITION_SAMPLES_MAX: usize = 128;

/// The partitions with a lag in one scrape: the lowest committed offset, and the end offset if the
/// leader has reported it.
#[derive(Default)]
pub struct Unread(BTreeMap<PartitionId, (i64, Option<i64>)>);

impl Unread {
    /// Adds the committed offset of one group.
    pub fn add(&mut self, id: PartitionId, committed: i64, end: Option<i64>) {
        let (lowest, _) = self.0.entry(id).or_insert((committed, end));
        *lowest = committed.min(*lowest);
    }
}

/// End offsets in ascending order, each with the time at which it was first seen.
#[derive(Default)]
pub struct EndHistory(BTreeMap<PartitionId, Vec<(i64, Instant)>>);

impl EndHistory {
    /// For how long the record at `offset` is known to exist.
    pub fn age(&self, id: PartitionId, offset: i64, now: Instant) -> Duration {
        let first = self.0.get(&id).and_then(|all| all.iter().find(|(end, _)| *end > offset));
        first.map_or(Duration::ZERO, |(_, seen)| now.since(*seen))
    }

    /// Adds the end offsets of a scrape, and forgets the samples that all groups have read.
    pub fn note(&mut self, Unread(unread): Unread, now: Instant) {
        self.0.retain(|id, _| unread.contains_key(id));
        let samples_max = (SAMPLES_MAX / unread.len().max(1)).clamp(2, PARTITION_SAMPLES_MAX);
        for (id, (committed, end)) in unread {
            let Some(end) = end else { continue };
            let samples = self.0.entry(id).or_default();
            samples.retain(|(known, _)| (committed + 1..=end).contains(known));
            if samples.last().is_none_or(|(last, _)| *last < end) {
                samples.push((end, now));
            }
            while samples.len() > samples_max {
                // Remove the sample that leaves the smallest gap, relative to its age.
                let gap = |at: &usize| {
                    let (before, after) = (samples[at - 1].1, samples[at + 1].1);
                    after.since(before).as_millis() * 10_000 / now.since(before).as_millis().max(1)
                };
                let least = (1..samples.len() - 1).min_by_key(gap).expect("there are three");
                samples.remove(least);
            }
            samples.shrink_to(samples_max + 1);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use flowstone_types::Uuid;

    #[test]
    fn the_age_of_a_record_is_close_and_never_too_high() {
        let id = PartitionId { topic: Uuid(1), index: 0 };
        let mut history = EndHistory::default();
        let at = |seconds| Instant::default().after(Duration::from_secs(seconds));
        for second in 0..2_000 {
            let mut unread = Unread::default();
            unread.add(id, 0, Some(second as i64 + 1));
            history.note(unread, at(second));
        }
        assert_eq!(history.0[&id].len(), PARTITION_SAMPLES_MAX);
        assert_eq!(history.age(id, 0, at(2_000)).as_secs(), 2_000);
        for age in 0..2_000 {
            let told = history.age(id, 2_000 - age as i64, at(2_000)).as_secs();
            assert!((age * 9 / 10..=age).contains(&told), "{told} for {age}");
        }
        history.note(Unread::default(), at(2_000));
        assert!(history.0.is_empty());
    }
}
