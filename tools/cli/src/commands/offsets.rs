//! The offsets of those partitions whose leaders answer. One fault must not hide the other partitions.

use std::collections::{BTreeMap, BTreeSet};

use crate::client::Cluster;
use crate::failure::Failure;

/// Asks for offsets, and notes which are missing.
#[derive(Default)]
pub struct KnownOffsets {
    /// The brokers that have not answered. They are not asked again.
    silent: BTreeSet<i32>,
    /// The partitions without a leader, such as `orders-3`.
    pub leaderless: BTreeSet<String>,
    /// Why leaders have not answered.
    pub failures: Vec<Failure>,
}

impl KnownOffsets {
    /// As [`Cluster::offsets`], without the partitions whose offsets are not known now.
    pub fn ask(
        &mut self,
        cluster: &mut Cluster,
        topic: &str,
        partitions: &[i32],
        at: i64,
    ) -> Result<BTreeMap<i32, i64>, Failure> {
        let layout = cluster.topic(topic)?;
        let led: BTreeSet<i32> = layout.led(partitions).into_iter().collect();
        let leaderless = partitions.iter().filter(|index| !led.contains(*index));
        self.leaderless.extend(leaderless.map(|index| format!("{topic}-{index}")));
        let mut offsets = BTreeMap::new();
        for (leader, indices) in layout.by_leader(&Vec::from_iter(led))? {
            if self.silent.contains(&leader) {
                continue;
            }
            match cluster.offsets(topic, &indices, at) {
                Ok(found) => offsets.extend(found),
                Err(failure) if failure.may_pass() => {
                    self.silent.insert(leader);
                    self.failures.push(failure);
                }
                Err(failure) => return Err(failure),
            }
        }
        Ok(offsets)
    }
}
