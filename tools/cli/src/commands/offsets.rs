//! The offsets of those partitions whose leaders answer. One fault must not hide the other partitions.

use std::collections::{BTreeMap, BTreeSet};

use flowstone_wire::messages::list_offsets_request::{ListOffsetsPartition, ListOffsetsTopic};
use flowstone_wire::messages::{BrokerId, ListOffsetsRequest};
use flowstone_wire::topic_name;

use crate::client::Cluster;
use crate::failure::{Failure, check};

/// Asks for offsets, and notes which are missing.
#[derive(Default)]
pub struct KnownOffsets {
    /// The brokers that have not answered. They are not asked again.
    silent: BTreeSet<i32>,
    /// The brokers that have refused a partition until the timeout. Their other partitions are asked for without a retry.
    refusing: BTreeSet<i32>,
    /// The partitions that those have refused.
    refused: BTreeSet<String>,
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
            let mut result = Ok(BTreeMap::new());
            if !self.refusing.contains(&leader) {
                result = cluster.offsets(topic, &indices, at);
                if matches!(&result, Err(it @ Failure::Refused { .. }) if it.may_pass()) {
                    self.refusing.insert(leader);
                }
            }
            if self.refusing.contains(&leader) {
                result = self.ask_once(cluster, leader, topic, &indices, at);
            }
            match result {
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

    /// The offsets that `leader` tells at once. Each partition that it refuses is one failure.
    fn ask_once(
        &mut self,
        cluster: &mut Cluster,
        leader: i32,
        topic: &str,
        partitions: &[i32],
        at: i64,
    ) -> Result<BTreeMap<i32, i64>, Failure> {
        let partition = |index: &i32| {
            ListOffsetsPartition::default().with_partition_index(*index).with_timestamp(at)
        };
        let asked = ListOffsetsTopic::default()
            .with_name(topic_name(topic))
            .with_partitions(partitions.iter().map(partition).collect());
        let request =
            ListOffsetsRequest::default().with_replica_id(BrokerId(-1)).with_topics(vec![asked]);
        let response = cluster.call(leader, |_| request)?;
        let mut offsets = BTreeMap::new();
        for answer in response.topics.into_iter().flat_map(|topic| topic.partitions) {
            let name = format!("{topic}-{}", answer.partition_index);
            match check(|| format!("offsets of {name}"), answer.error_code, None) {
                Ok(()) => offsets.extend([(answer.partition_index, answer.offset)]),
                Err(failure) if !failure.may_pass() => return Err(failure),
                Err(failure) => self.failures.extend(self.refused.insert(name).then_some(failure)),
            }
        }
        Ok(offsets)
    }
}
