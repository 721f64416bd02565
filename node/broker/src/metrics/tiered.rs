//! The figures of tiered storage (KIP-963). As in Kafka, a broker without a store has none.

use super::scrape::Scrape;
use super::text::Series;
use flowstone_base::remote_counters::{Count, RemoteWork};
use flowstone_wire::tiered::{TieredPartition, TieredStatus};
use std::collections::BTreeMap;

impl Scrape {
    /// A counter for each topic, and its total.
    pub fn remote_count(&self, out: &mut Series<'_>, work: RemoteWork, of: fn(&Count) -> u64) {
        // A topic has its series before its first upload, so that an alert can compare the lag with it.
        let mut sums: BTreeMap<&str, u64> =
            self.tiered_leaders().map(|it| (it.topic.as_str(), 0)).collect();
        for (topic, counts) in self.shards.iter().flat_map(|shard| &shard.remote) {
            *sums.entry(topic).or_default() += of(&counts[work as usize]);
        }
        for (topic, sum) in sums {
            out.put(&[topic], sum);
        }
    }

    /// A sum over the partitions that this broker leads, for each topic and for all.
    pub fn remote_sum(&self, out: &mut Series<'_>, of: fn(&TieredPartition) -> i64) {
        let mut sums: BTreeMap<&str, i64> = self.tiered.iter().map(|_| ("", 0)).collect();
        for partition in self.tiered_leaders() {
            for topic in ["", partition.topic.as_str()] {
                *sums.entry(topic).or_default() += of(partition);
            }
        }
        for (topic, sum) in sums {
            out.put(&[topic], sum);
        }
    }

    /// A fact about the store, as 0 or 1.
    pub fn store_flag(&self, out: &mut Series<'_>, of: fn(&TieredStatus) -> bool) {
        if let Some(status) = &self.tiered {
            out.put(&[], u8::from(of(status)));
        }
    }

    fn tiered_leaders(&self) -> impl Iterator<Item = &TieredPartition> {
        self.tiered.iter().flat_map(|status| &status.partitions)
    }
}
