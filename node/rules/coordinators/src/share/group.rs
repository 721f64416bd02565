//! The state of a share group. Each record has a part here, shared so that a copy is cheap.

use super::request::ShareConfig;
use crate::cluster::Cluster;
use crate::config::Config;
use crate::consumer::{DescribedConsumer, DescribedConsumerGroup, DescribedTopic, by_topic};
use crate::group::Kind;
use crate::members::{self, Profile};
use crate::modern::{self, GroupType, ModernGroup, Settings};
use crate::request::Text;
use crate::tallies::{Subscriptions, TopicNames, changed};
use alloc::boxed::Box;
use alloc::collections::{BTreeMap, BTreeSet};
use alloc::sync::Arc;
use alloc::vec::Vec;
use flowstone_state_memory::{entry_bytes, node_bytes, text_bytes};
use flowstone_types::{Instant, PartitionId, Uuid};

pub(super) type Partitions = BTreeSet<PartitionId>;
pub(super) type Member = members::Member<Metadata, PartitionId>;
/// A member of a share group is always stable, and revokes nothing.
pub(super) type Current = members::Current<PartitionId>;

/// `epochs.topics_version` is set only while all subscribed partitions have state.
pub(crate) type ShareGroup = ModernGroup<Share>;
pub(super) type Draft<'a> = modern::Draft<'a, Share>;

#[derive(Default, Debug)]
pub(crate) struct Share {
    pub(super) subscriptions: Subscriptions,
}

#[derive(Clone, Default, Debug)]
pub(crate) struct Values {
    pub(super) topics: Arc<BTreeMap<Uuid, TopicState>>,
    /// Until then, heartbeats initialize no partitions, because the shell changes their state. It is not in the log.
    pub(super) busy_until: Instant,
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
pub(crate) struct Metadata {
    pub rack: Option<Text>,
    pub client_id: Text,
    pub client_host: Text,
    pub topics: TopicNames,
}

impl Profile for Metadata {
    fn bytes(&self) -> usize {
        let texts = [&self.client_id, &self.client_host].into_iter().chain(&self.rack);
        size_of::<Self>() + texts.map(|it| text_bytes(it)).sum::<usize>()
    }

    /// Nothing is revoked.
    fn rebalance_timeout_ms(&self) -> i32 {
        0
    }
}

impl GroupType for Share {
    const NAME: &'static str = "share";
    type Metadata = Metadata;
    type Item = PartitionId;
    type Values = Values;
    type Config<'a> = ();

    fn of(kind: &mut Kind) -> Option<&mut ShareGroup> {
        if let Kind::Share(group) = kind { Some(group) } else { None }
    }

    fn into_kind(group: Box<ShareGroup>) -> Kind {
        Kind::Share(group)
    }

    fn config<'a>(id: &str, _: &'a Config, cluster: &dyn Cluster) -> (Settings, Self::Config<'a>) {
        let ShareConfig {
            session_timeout_ms,
            heartbeat_interval_ms,
            assignment_interval_ms,
            members_max,
        } = cluster.share_config(id);
        (
            Settings {
                session_timeout_ms,
                heartbeat_interval_ms,
                assignment_interval_ms,
                members_max,
            },
            (),
        )
    }

    fn count(&mut self, _: &Text, old: Option<&Member>, new: Option<&Member>) {
        for (member, is_added) in changed(old, new, |it| &it.metadata) {
            self.subscriptions.change(&member.topics, is_added);
        }
    }

    fn bytes(&self, values: &Values) -> usize {
        let of_topic = |topic: &TopicState| {
            let partitions = topic.initializing.len() + topic.initialized.len();
            entry_bytes::<(Uuid, TopicState)>()
                + 2 * node_bytes::<i32>()
                + partitions * entry_bytes::<i32>()
        };
        self.subscriptions.bytes() + values.topics.values().map(of_topic).sum::<usize>()
    }

    fn removed(draft: &mut Draft<'_>, _: &[Member]) {
        draft.update_epoch(true);
    }
}

impl ShareGroup {
    /// Kafka's name of the state.
    pub fn state(&self) -> &'static str {
        if self.members().is_empty() { "Empty" } else { "Stable" }
    }

    /// Whether share coordinators may have state of this group.
    pub fn has_partition_state(&self) -> bool {
        !self.values.topics.is_empty()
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
            epoch: self.epochs.group,
            assignment_epoch: self.epochs.assignment,
            assignor: "simple",
            members: self.members().iter().map(member).collect(),
        }
    }
}
