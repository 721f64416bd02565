//! Decides at the end of a slow first copy whether it may lack tombstones.
//!
//! The cleaner removes a tombstone only after the earlier records of its key. So none of them matters if the source still has
//! every record that the backup had read before it passed the missing offsets.

use std::collections::BTreeMap;
use std::time::Duration;

use flowstone_client::{Fetcher, IsolationLevel, Network};

use super::Session;
use super::records::FETCH_WAIT;
use crate::{Doubt, PartitionKey};

/// The other partitions wait while the records are counted. A first copy that has taken longer stays in doubt.
const COUNTED_WITHIN: Duration = Duration::from_mins(1);

impl<N: Network> Session<'_, N> {
    /// Ends the doubt about a partition whose first copy is complete, or warns of it.
    pub(super) async fn judge_slow_copy(&mut self, key: PartitionKey, topic: &str) {
        let partition = self.writer.manifest().partition(key);
        let (Some(began), Some(_), Some(from)) =
            (partition.began, partition.caught_up, partition.may_lack_tombstones_from)
        else {
            return;
        };
        let Some(Doubt { end, records }) = self.doubts.remove(&key) else { return };
        let is_short = self.host.wall_clock() - began < COUNTED_WITHIN.as_millis() as i64;
        if is_short && self.count_records(topic, key.index, end).await == Some(records) {
            self.writer.end_doubt(key);
        } else {
            self.host.warn(format!(
                "{topic}-{}: the first copy took longer than delete.retention.ms, so it may lack tombstones from offset {from} on. Raise that config, and back up into a new location",
                key.index
            ));
        }
    }

    /// The source's records below `end`. `None` if they cannot be counted in time.
    async fn count_records(&mut self, topic: &str, index: i32, end: i64) -> Option<u64> {
        let positions = BTreeMap::from([(index, 0)]);
        let mut fetcher =
            Fetcher::new(topic.to_owned(), positions, IsolationLevel::ReadUncommitted);
        let began = self.now();
        let mut count = 0;
        while fetcher.positions[&index] < end {
            if self.elapsed(began) >= COUNTED_WITHIN || self.host.is_stopping() {
                return None;
            }
            let fetched = fetcher.poll(&mut self.cluster, FETCH_WAIT, drop).await.ok()?;
            let records = fetched.iter().flat_map(|it| &it.records);
            count += records.filter(|it| it.offset.0 < end).count() as u64;
        }
        Some(count)
    }
}
