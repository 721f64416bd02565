//! The cluster as the tests' coordinator sees it.

use flowstone_coordinators::{Cluster, GroupConfig, ShareConfig, StreamsConfig, Text, Topic};
use flowstone_types::{NodeId, PartitionId, Timestamp, Uuid};
use std::cell::Cell;
use std::collections::BTreeMap;

#[derive(Clone, Default)]
pub struct Topics {
    by_name: BTreeMap<Text, Topic>,
    kept: Vec<Topic>,
    deleted: Vec<(Text, Uuid)>,
    pub racks: BTreeMap<PartitionId, Vec<&'static str>>,
    pub version: i64,
    pub guarded_time: Option<Timestamp>,
    /// How often a topic was looked up.
    pub lookups: Cell<usize>,
    pub group_config: GroupConfig,
    pub streams: StreamsConfig,
    pub outdated_broker: Option<NodeId>,
}

impl Topics {
    /// Creates a topic, or changes its number of partitions.
    pub fn add(&mut self, name: &str, id: Uuid, partitions: i32) {
        self.by_name.insert(name.into(), Topic { id, partitions });
        self.version += 1;
    }

    /// Deletes a topic so that it can be undeleted.
    pub fn keep(&mut self, name: &str) {
        self.kept.extend(self.by_name.remove(name));
        self.version += 1;
    }

    pub fn delete(&mut self, name: &str, id: Uuid) {
        self.by_name.remove(name);
        self.deleted.push((name.into(), id));
        self.version += 1;
    }
}

impl Cluster for Topics {
    fn topic(&self, name: &str) -> Option<Topic> {
        self.lookups.update(|count| count + 1);
        self.by_name.get(name).copied()
    }

    fn topic_name(&self, id: Uuid) -> Option<Text> {
        self.lookups.update(|count| count + 1);
        self.by_name.iter().find(|(_, topic)| topic.id == id).map(|(name, _)| name.clone())
    }

    /// Tests of offsets need not create their topics.
    fn has_topic(&self, name: &str, id: Uuid) -> bool {
        !self.deleted.iter().any(|(gone, its)| **gone == *name && (id.is_zero() || id == *its))
    }

    fn kept_topic(&self, id: Uuid) -> Option<Topic> {
        self.kept.iter().copied().find(|topic| topic.id == id)
    }

    fn racks(&self, partition: PartitionId) -> Vec<&str> {
        self.racks.get(&partition).cloned().unwrap_or_default()
    }

    fn guarded_time(&self) -> Option<Timestamp> {
        self.guarded_time
    }

    fn topics_version(&self) -> i64 {
        self.version
    }

    fn group_config(&self, _: &str) -> GroupConfig {
        self.group_config
    }

    fn share_config(&self, _: &str) -> ShareConfig {
        ShareConfig::default()
    }

    fn outdated_broker(&self) -> Option<NodeId> {
        self.outdated_broker
    }

    fn streams_config(&self, _: &str) -> StreamsConfig {
        self.streams
    }

    fn broker_without_streams(&self) -> Option<NodeId> {
        self.outdated_broker
    }
}

/// So many seeds from `FLOWSTONE_SEED`, or from 0. Each is printed before it is played.
pub fn seeds(count: u64) -> impl Iterator<Item = u64> {
    let first = std::env::var("FLOWSTONE_SEED").map_or(0, |seed| seed.parse().expect("a number"));
    (first..first + count).inspect(|seed| println!("FLOWSTONE_SEED={seed}"))
}
