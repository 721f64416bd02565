//! Reads ranges of offsets of a topic, for `consume`, the console's search and records, and the age of a lag.
//!
//! Invariant: a reader returns each record of its ranges once, and none from their ends on. It reports each jump over deleted records.

mod start;

pub use start::{Start, start_of_last};

use std::collections::BTreeMap;
use std::ops::Range;
use std::time::Duration;

pub use flowstone_client::{Fetched, OffsetReset};

use crate::client::{Cluster, Fetcher, IsolationLevel, block_on};
use crate::failure::Failure;

/// The end of a range that follows its partition for ever.
pub const NO_END: i64 = i64::MAX;

/// Reads partitions of one topic.
pub struct Reader {
    /// It has only the partitions that have not reached their ends.
    fetcher: Fetcher,
    /// The range that is left of each partition.
    ranges: BTreeMap<i32, Range<i64>>,
}

impl Reader {
    /// Reads a range of each of these partitions.
    pub fn new(
        topic: &str,
        ranges: impl IntoIterator<Item = (i32, Range<i64>)>,
        isolation: IsolationLevel,
    ) -> Self {
        let fetcher = Fetcher::new(topic.to_owned(), BTreeMap::new(), isolation);
        let mut reader = Self { fetcher, ranges: BTreeMap::new() };
        reader.add(ranges);
        reader
    }

    /// Reads a range of one partition, with the records of aborted and open transactions.
    pub fn of_partition(topic: &str, index: i32, range: Range<i64>) -> Self {
        Self::new(topic, [(index, range)], IsolationLevel::ReadUncommitted)
    }

    /// Also reads these partitions.
    pub fn add(&mut self, ranges: impl IntoIterator<Item = (i32, Range<i64>)>) {
        for (index, range) in ranges {
            self.fetcher.positions.extend((!range.is_empty()).then_some((index, range.start)));
            self.ranges.insert(index, range);
        }
    }

    /// Whether it has a range of this partition.
    pub fn has(&self, index: i32) -> bool {
        self.ranges.contains_key(&index)
    }

    /// The next offset of one of its partitions.
    pub fn position(&self, index: i32) -> i64 {
        self.ranges[&index].start
    }

    /// Whether all partitions have reached their ends.
    pub fn is_done(&self) -> bool {
        self.fetcher.positions.is_empty()
    }

    /// Asks each leader once, and waits up to `wait` for a first record.
    pub fn poll(
        &mut self,
        cluster: &mut Cluster,
        wait: Duration,
        on_reset: impl FnMut(OffsetReset),
    ) -> Result<Vec<Fetched>, Failure> {
        let mut fetched = block_on(self.fetcher.poll(cluster, wait, on_reset))?;
        for part in &mut fetched {
            let end = self.ranges[&part.partition].end;
            part.records.truncate(part.records.partition_point(|record| record.offset.0 < end));
        }
        self.fetcher.positions.retain(|index, position| {
            let range = self.ranges.get_mut(index).expect("each position has a range");
            range.start = range.end.min(*position);
            !range.is_empty()
        });
        Ok(fetched)
    }
}
