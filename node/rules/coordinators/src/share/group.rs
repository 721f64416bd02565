//! The state of a share group. Each record has a part here, shared so that a copy is cheap.

use crate::cluster::Cluster;
use crate::consumer::{DescribedConsumer, DescribedConsumerGroup, DescribedTopic, by_topic};
use crate::members::{self, Epochs};
use crate::request::Text;
use crate::tallies::text_bytes;
use alloc::collections::{BTreeMap, BTreeSet};
use alloc::sync::Arc;
use alloc::vec::Vec;
use flowstone_types::{Instant, PartitionId, Uuid};

pub(super) type Partitions = BTreeSet<PartitionId>;
pub(super) type Member = members::Member<Metadata, PartitionId>;
/// A member of a share group is always stable, and revokes nothing.
pub(super) type Current = members::Current<PartitionId>;

#[derive(Debug)]
pub(crate) struct ShareGroup {
    pub id: Text,
    pub(super) whole: Whole,
    members: BTreeMap<Text, Member>,
    member_bytes: usize,
    /// No session ends earlier than this.
    pub wake: Instant,
}

/// The values of the group as a whole.
#[derive(Clone, Debug)]
pub(super) struct Whole {
    /// `topics_version` is set only while all subscribed partitions have state.
    pub epochs: Epochs,
    pub topics: Arc<BTreeMap<Uuid, TopicState>>,
    /// Until then, heartbeats initialize no partitions, because the shell changes their state. It is not in the log.
    pub busy_until: Instant,
}

/// What the share coordinators have of one topic.
#[derive(Clone, Default, PartialEq, Eq, Debug)]
pub(super) struct TopicState {
    pub name: Text,
    pub initializing: BTreeSet<i32>,
    pub initialized: BTreeSet<i32>,
    /// Whether any partition may have state that is to be deleted.
    pub is_deleting: bool,
}

/// What the member has said about itself.
#[derive(Clone, Default, PartialEq, Eq, Debug)]
pub(super) struct Metadata {
    pub rack: Option<Text>,
    pub client_id: Text,
    pub client_host: Text,
    pub topics: BTreeSet<Text>,
}

/// The memory for a member.
fn bytes_of(member: &Member) -> usize {
    let Metadata { rack, client_id, client_host, topics } = &*member.metadata;
    let texts = [client_id, client_host].into_iter().chain(rack).chain(topics).map(text_bytes);
    size_of::<Metadata>() + texts.sum::<usize>() + member.partition_bytes()
}

impl ShareGroup {
    pub fn new(id: Text) -> Self {
        let whole =
            Whole { epochs: Epochs::FIRST, topics: Arc::default(), busy_until: Instant::default() };
        Self { id, whole, members: BTreeMap::new(), member_bytes: 0, wake: Instant::NEVER }
    }

    pub(super) fn members(&self) -> &BTreeMap<Text, Member> {
        &self.members
    }

    pub fn member_count(&self) -> usize {
        self.members.len()
    }

    /// Kafka's name of the state.
    pub fn state(&self) -> &'static str {
        if self.members.is_empty() { "Empty" } else { "Stable" }
    }

    /// Whether share coordinators may have state of this group.
    pub fn has_partition_state(&self) -> bool {
        !self.whole.topics.is_empty()
    }

    /// The memory for data of clients.
    pub fn bytes(&self) -> usize {
        let of_topic = |topic: &TopicState| {
            let partitions = topic.initializing.len() + topic.initialized.len();
            size_of::<TopicState>() + topic.name.len() + 2 * partitions * size_of::<i32>()
        };
        self.member_bytes + self.whole.topics.values().map(of_topic).sum::<usize>()
    }

    /// The names of all subscribed topics.
    pub(super) fn subscribed(&self) -> BTreeSet<Text> {
        self.members.values().flat_map(|member| &member.metadata.topics).cloned().collect()
    }

    /// Sets or removes a member. Returns the previous value.
    pub(super) fn put(&mut self, id: &Text, member: Option<Member>) -> Option<Member> {
        let bytes = |member: &Member| text_bytes(id) + bytes_of(member);
        let previous = self.members.remove(id);
        self.member_bytes -= previous.as_ref().map_or(0, bytes);
        if let Some(member) = member {
            self.member_bytes += bytes(&member);
            self.wake = self.wake.min(member.session_ends);
            self.members.insert(id.clone(), member);
        }
        previous
    }

    /// Sets the end of a member's session, which is not in the log.
    pub(super) fn set_session_end(&mut self, id: &str, at: Instant) {
        if let Some(member) = self.members.get_mut(id) {
            member.session_ends = at;
            self.wake = self.wake.min(at);
        }
    }

    /// Answers ShareGroupDescribe. Deleted topics are left out.
    pub(super) fn describe(&self, cluster: &dyn Cluster) -> DescribedConsumerGroup {
        let topic = |(id, partitions)| {
            Some(DescribedTopic { id, name: cluster.topic_name(id)?, partitions })
        };
        let member = |(id, Member { metadata, current, .. }): (&Text, &Member)| DescribedConsumer {
            member: id.clone(),
            instance: None,
            rack: metadata.rack.clone(),
            epoch: current.epoch,
            client_id: metadata.client_id.clone(),
            client_host: metadata.client_host.clone(),
            topics: metadata.topics.iter().cloned().collect(),
            regex: Text::default(),
            assignment: by_topic(current.assigned.keys()).into_iter().filter_map(topic).collect(),
            target: Vec::new(),
            is_classic: false,
        };
        DescribedConsumerGroup {
            state: self.state(),
            epoch: self.whole.epochs.group,
            assignment_epoch: self.whole.epochs.assignment,
            assignor: "simple",
            members: self.members.iter().map(member).collect(),
        }
    }
}
