//! A member of a consumer group. Each of its three records has a part here, shared so that a copy is cheap.

use super::request::{JOIN_EPOCH, TopicPartitions};
use crate::request::{Protocol, Text};
use alloc::collections::{BTreeMap, BTreeSet};
use alloc::sync::Arc;
use alloc::vec::Vec;
use flowstone_types::{Instant, PartitionId};

pub(crate) type Partitions = BTreeSet<PartitionId>;
/// Partitions, each with the member epoch in which it was assigned (KIP-1251).
pub(crate) type PartitionEpochs = BTreeMap<PartitionId, i32>;

#[derive(Clone, Debug)]
pub(crate) struct Member {
    pub metadata: Arc<Metadata>,
    pub current: Arc<Current>,
    /// `None` until a target assignment includes the member.
    pub target: Option<Arc<Partitions>>,
    /// When the session ends.
    pub session_ends: Instant,
    /// By when the member must revoke its partitions. A classic member must send JoinGroup or SyncGroup by then.
    pub step_ends: Instant,
}

/// What the member has said about itself.
#[derive(Clone, Default, PartialEq, Eq, Debug)]
pub(crate) struct Metadata {
    pub instance: Option<Text>,
    pub rack: Option<Text>,
    pub client_id: Text,
    pub client_host: Text,
    pub topics: BTreeSet<Text>,
    /// Empty if the member has none.
    pub regex: Text,
    pub rebalance_timeout_ms: i32,
    pub assignor: Option<Text>,
    pub classic: Option<Classic>,
}

/// The data of a member that uses the classic protocol.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct Classic {
    pub session_timeout_ms: i32,
    pub protocols: Vec<Protocol>,
}

/// How far the member is on the way to its target.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct Current {
    pub epoch: i32,
    /// The epoch that the member has if the last answer was lost.
    pub previous_epoch: i32,
    pub progress: Progress,
    pub assigned: PartitionEpochs,
    pub revoking: PartitionEpochs,
}

/// The numbers are those of Kafka's record.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Progress {
    /// The member has the target of its epoch.
    Stable = 0,
    /// The member must revoke partitions before it gets the next epoch.
    Unrevoked = 1,
    /// The member waits for partitions that others must revoke.
    Unreleased = 2,
}

impl Default for Current {
    fn default() -> Self {
        Self {
            epoch: JOIN_EPOCH,
            previous_epoch: -1,
            progress: Progress::Stable,
            assigned: BTreeMap::new(),
            revoking: BTreeMap::new(),
        }
    }
}

impl Default for Member {
    fn default() -> Self {
        Self {
            metadata: Arc::default(),
            current: Arc::default(),
            target: None,
            session_ends: Instant::NEVER,
            step_ends: Instant::NEVER,
        }
    }
}

impl Member {
    pub fn is_classic(&self) -> bool {
        self.metadata.classic.is_some()
    }

    pub fn is_reconciled_to(&self, assignment_epoch: i32) -> bool {
        self.current.progress == Progress::Stable && self.current.epoch == assignment_epoch
    }

    /// The memory for the member's partitions. An owned partition is also in the group's count of owners.
    pub fn partition_bytes(&self) -> usize {
        let owned = self.current.assigned.len() + self.current.revoking.len();
        (2 * owned + self.target.as_deref().map_or(0, Partitions::len)) * size_of::<PartitionId>()
    }

    pub fn deadline(&self) -> Instant {
        self.session_ends.min(self.step_ends)
    }

    pub fn target(&self) -> impl Iterator<Item = &PartitionId> {
        self.target.as_deref().into_iter().flatten()
    }
}

impl Metadata {
    pub fn regex(&self) -> Option<&Text> {
        Some(&self.regex).filter(|regex| !regex.is_empty())
    }

    pub fn protocols(&self) -> &[Protocol] {
        self.classic.as_ref().map_or(&[], |classic| &classic.protocols)
    }

    /// The memory for these data.
    pub fn bytes(&self) -> usize {
        let optional = [&self.instance, &self.rack, &self.assignor].into_iter().flatten();
        let always = [&self.client_id, &self.client_host, &self.regex];
        let texts = always.into_iter().chain(optional).chain(&self.topics).map(text_bytes);
        let protocols = self.protocols().iter().map(|it| text_bytes(&it.name) + it.metadata.len());
        size_of::<Self>() + texts.chain(protocols).sum::<usize>()
    }
}

impl Current {
    /// The partitions that the member owns.
    pub fn owned(&self) -> impl Iterator<Item = &PartitionId> {
        self.assigned.keys().chain(self.revoking.keys())
    }

    /// The epoch since which the member owns `partition`.
    pub fn owned_since(&self, partition: PartitionId) -> Option<i32> {
        self.assigned.get(&partition).or_else(|| self.revoking.get(&partition)).copied()
    }
}

/// The memory for a text, with its pointer and its counts.
pub(crate) fn text_bytes(text: &Text) -> usize {
    text.len() + 2 * size_of::<Text>()
}

/// Groups sorted partitions by topic.
pub(crate) fn by_topic<'a>(
    partitions: impl IntoIterator<Item = &'a PartitionId>,
) -> TopicPartitions {
    let mut topics = TopicPartitions::new();
    for partition in partitions {
        match topics.last_mut() {
            Some((topic, indexes)) if *topic == partition.topic => indexes.push(partition.index),
            Some(_) | None => topics.push((partition.topic, [partition.index].into())),
        }
    }
    topics
}

/// The inverse of [`by_topic`].
pub(crate) fn each_of(topics: &TopicPartitions) -> impl Iterator<Item = PartitionId> {
    topics.iter().flat_map(|(topic, indexes)| {
        indexes.iter().map(|index| PartitionId { topic: *topic, index: *index })
    })
}
