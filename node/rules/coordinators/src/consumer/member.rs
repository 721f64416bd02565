//! A member of a consumer group.

use super::request::TopicPartitions;
use crate::classic::protocol_bytes;
use crate::members::{self, Profile};
use crate::request::{Protocol, Text};
use crate::tallies::TopicNames;
use alloc::collections::{BTreeMap, BTreeSet};
use alloc::vec::Vec;
use flowstone_state_memory::text_bytes;
use flowstone_types::PartitionId;

pub(crate) type Member = members::Member<Metadata, PartitionId>;
pub(crate) type Current = members::Current<PartitionId>;
pub(crate) type Partitions = BTreeSet<PartitionId>;
/// Partitions, each with the member epoch in which it was assigned (KIP-1251).
pub(crate) type PartitionEpochs = BTreeMap<PartitionId, i32>;

/// What the member has said about itself.
#[derive(Clone, Default, PartialEq, Eq, Debug)]
pub(crate) struct Metadata {
    pub instance: Option<Text>,
    pub rack: Option<Text>,
    pub client_id: Text,
    pub client_host: Text,
    pub topics: TopicNames,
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

impl Profile for Metadata {
    fn rebalance_timeout_ms(&self) -> i32 {
        self.rebalance_timeout_ms
    }

    fn bytes(&self) -> usize {
        let optional = [&self.instance, &self.rack, &self.assignor].into_iter().flatten();
        let texts = [&self.client_id, &self.client_host, &self.regex].into_iter().chain(optional);
        size_of::<Self>()
            + texts.map(|it| text_bytes(it)).sum::<usize>()
            + protocol_bytes(self.protocols())
    }

    fn instance(&self) -> Option<&str> {
        self.instance.as_deref()
    }

    fn regex(&self) -> Option<&Text> {
        Some(&self.regex).filter(|regex| !regex.is_empty())
    }

    fn classic_session_timeout_ms(&self) -> Option<i32> {
        self.classic.as_ref().map(|classic| classic.session_timeout_ms)
    }
}

impl Metadata {
    pub fn protocols(&self) -> &[Protocol] {
        self.classic.as_ref().map_or(&[], |classic| &classic.protocols)
    }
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
