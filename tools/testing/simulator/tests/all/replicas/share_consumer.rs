//! The member `m` of the share group `g`, which subscribes to the topic, and its share sessions.

use std::time::Duration;

use super::cluster::Cluster;
use super::requests::{LONG_PATIENCE, records_in};
use flowstone_runtime::{now, sleep};
use flowstone_simulator::client::Client;
use flowstone_simulator::share_requests::{Sharer, offsets_request};
use flowstone_simulator::workload::code;
use flowstone_types::PartitionId;
use flowstone_wire::ErrorCode;

/// The acknowledgement of an acquired offset that has no record.
const GAP: i8 = 0;
const MEMBER: Sharer<'_> = Sharer("g", "m");

#[derive(Default)]
pub struct ShareConsumer {
    epoch: i32,
}

impl ShareConsumer {
    /// Sends a heartbeat. Returns the partition with this index, if it is assigned.
    pub async fn beat(&mut self, cluster: &Cluster, index: i32) -> Option<PartitionId> {
        let request = MEMBER.heartbeat(self.epoch, &["t"]);
        let answer = cluster.have_done(1, &request, |it| it.error_code).await;
        self.epoch = answer.member_epoch;
        let topic = answer.assignment?.topic_partitions.pop()?;
        let id = PartitionId { topic: topic.topic_id, index };
        topic.partitions.contains(&index).then_some(id)
    }

    /// Sends heartbeats until it gets the partition.
    pub async fn assigned(&mut self, cluster: &Cluster, index: i32) -> PartitionId {
        cluster.until("it has a coordinator", async |it| it.coordinator().await.is_some()).await;
        let end = now().after(LONG_PATIENCE);
        loop {
            if let Some(partition) = self.beat(cluster, index).await {
                return partition;
            }
            assert!(now() < end, "partition {index} is not assigned");
            sleep(Duration::from_millis(200)).await;
        }
    }
}

/// A share session for one partition.
pub struct Session {
    client: Client,
    partition: PartitionId,
    epoch: i32,
}

impl Session {
    pub async fn new(cluster: &Cluster, leader: i32, partition: PartitionId) -> Self {
        Self { client: cluster.connect(leader).await, partition, epoch: 0 }
    }

    fn next_epoch(&mut self) -> i32 {
        self.epoch += 1;
        self.epoch - 1
    }

    /// Fetches once, and returns the offsets of the acquired records. Like Kafka's consumer, it reports gaps itself.
    pub async fn fetch(&mut self) -> Vec<i64> {
        let request = MEMBER.fetch(self.next_epoch(), self.partition, 500, 100);
        let response = self.client.ask(2, &request).await.unwrap();
        assert_eq!(code(response.error_code), ErrorCode::None);
        let Some(found) = response.responses.iter().flat_map(|it| &it.partitions).next() else {
            return Vec::new();
        };
        let sent = records_in(&found.records);
        let acquired =
            found.acquired_records.iter().flat_map(|it| it.first_offset..=it.last_offset);
        let (offsets, gaps): (Vec<_>, Vec<_>) =
            acquired.partition(|offset| sent.iter().any(|it| it.offset.0 == *offset));
        if !gaps.is_empty() {
            self.acknowledge(&gaps, GAP).await;
        }
        offsets
    }

    /// Fetches until it has the record at `last`. Returns the offsets of all records that it got.
    pub async fn fetch_through(&mut self, last: i64) -> Vec<i64> {
        let mut offsets = Vec::new();
        let end = now().after(Duration::from_secs(20));
        while !offsets.contains(&last) {
            assert!(now() < end, "only {offsets:?} are delivered");
            offsets.extend(self.fetch().await);
            sleep(Duration::from_millis(50)).await;
        }
        offsets
    }

    /// Acknowledges records. That must succeed.
    pub async fn acknowledge(&mut self, offsets: &[i64], kind: i8) {
        let ranges = offsets.iter().map(|offset| (*offset..=*offset, kind));
        let request = MEMBER.acknowledge(self.next_epoch(), self.partition, ranges);
        let answer = self.client.ask(2, &request).await.unwrap();
        assert_eq!(code(answer.error_code), ErrorCode::None);
        assert_eq!(
            code(answer.responses[0].partitions[0].error_code),
            ErrorCode::None,
            "{offsets:?}"
        );
    }
}

/// The start offset that the share coordinator has for the first partition.
pub async fn start_offset(cluster: &Cluster) -> i64 {
    let request = offsets_request("g", "t", 1);
    let described = cluster.have_done(0, &request, |it| match it.groups[0].error_code {
        0 => it.groups[0].topics[0].partitions[0].error_code,
        error => error,
    });
    described.await.groups[0].topics[0].partitions[0].start_offset
}
