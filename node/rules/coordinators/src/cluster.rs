//! What the coordinator needs to know of the cluster. The shell answers from its metadata image.

use crate::request::Text;
use crate::share::ShareConfig;
use crate::streams::StreamsConfig;
use alloc::vec::Vec;
use flowstone_types::{NodeId, PartitionId, Timestamp, Uuid};

/// The topics, brokers and group configs of the cluster.
pub trait Cluster {
    /// The topic with this name.
    fn topic(&self, name: &str) -> Option<Topic>;

    /// The name of the topic with this id.
    fn topic_name(&self, id: Uuid) -> Option<Text>;

    /// Whether a topic with this name and id exists. A zero id matches any topic of that name.
    fn has_topic(&self, name: &str, id: Uuid) -> bool {
        self.topic(name).is_some_and(|topic| id.is_zero() || topic.id == id)
    }

    /// The topic with this id, if it is deleted and can be undeleted.
    fn kept_topic(&self, _id: Uuid) -> Option<Topic> {
        None
    }

    /// The time by which offsets expire, if the wall clock may be wrong.
    fn guarded_time(&self) -> Option<Timestamp> {
        None
    }

    /// The racks of a partition's replicas, in any order.
    fn racks(&self, partition: PartitionId) -> Vec<&str>;

    /// The [`topic_hash`](crate::topic_hash) of a topic that exists. That reads all its partitions, so the shell keeps the result.
    fn topic_hash(&self, name: &str) -> Option<u64> {
        Some(crate::topic_hash(name, self.topic(name)?, self))
    }

    /// A metadata offset since which no topic was created, deleted or given more partitions, and no ACL changed.
    fn topics_version(&self) -> i64;

    /// The configs that are set for this group.
    fn group_config(&self, group: &str) -> GroupConfig;

    /// A registered broker that cannot coordinate consumer groups. While there is one, no such group is created.
    fn outdated_broker(&self) -> Option<NodeId>;

    /// The configs of a share group: its own, or else the server's.
    fn share_config(&self, group: &str) -> ShareConfig;

    /// The configs of a streams group: its own, or else the server's.
    fn streams_config(&self, group: &str) -> StreamsConfig;

    /// A registered broker that cannot coordinate streams groups. While there is one, no such group is created.
    fn broker_without_streams(&self) -> Option<NodeId>;
}

/// A topic that exists.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Topic {
    /// The topic's id.
    pub id: Uuid,
    /// The number of partitions.
    pub partitions: i32,
}

/// The configs of one group. A value replaces that of [`ConsumerConfig`](crate::ConsumerConfig).
#[derive(Clone, Copy, Default, PartialEq, Eq, Debug)]
pub struct GroupConfig {
    /// `consumer.session.timeout.ms`.
    pub session_timeout_ms: Option<i32>,
    /// `consumer.heartbeat.interval.ms`.
    pub heartbeat_interval_ms: Option<i32>,
    /// `consumer.assignment.interval.ms`.
    pub assignment_interval_ms: Option<i32>,
}
