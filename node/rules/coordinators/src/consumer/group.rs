//! The state of a consumer group, and counts over its members.

use super::member::{Member, Metadata};
use crate::assignors::Assignor;
use crate::classic::ClassicGroup;
use crate::cluster::Cluster;
use crate::config::{Config, ConsumerConfig};
use crate::error::Error;
use crate::group::Kind;
use crate::members::{self, Profile};
use crate::modern::{self, GroupType, ModernGroup, Settings};
use crate::request::{OffsetCommit, Text};
use crate::tallies::{Counts, Subscriptions, TopicNames, adjust, changed};
use alloc::boxed::Box;
use alloc::collections::BTreeMap;
use alloc::sync::Arc;
use flowstone_types::{PartitionId, Timestamp};

pub(crate) type ConsumerGroup = ModernGroup<Consumer>;
pub(super) type Draft<'a> = modern::Draft<'a, Consumer>;

#[derive(Default, Debug)]
pub(crate) struct Consumer {
    /// Those of members and of regular expressions.
    pub(super) subscriptions: Subscriptions,
    pub(super) regex_subscribers: Counts<Text>,
    assignor_votes: Counts<Text>,
    /// How many classic members support each protocol.
    pub(super) protocols: Counts<Text>,
    pub(super) classic_members: usize,
    pub(super) owners: Counts<PartitionId>,
}

#[derive(Clone, Default, Debug)]
pub(crate) struct Values {
    pub(super) regexes: Arc<BTreeMap<Text, Resolved>>,
}

/// The topics of a regular expression.
#[derive(Clone, Debug)]
pub(super) struct Resolved {
    pub topics: TopicNames,
    /// The metadata offset at which it was resolved.
    pub version: i64,
    pub at: Timestamp,
}

impl GroupType for Consumer {
    const NAME: &'static str = "consumer";
    type Metadata = Metadata;
    type Item = PartitionId;
    type Values = Values;
    type Config<'a> = &'a ConsumerConfig;

    fn of(kind: &mut Kind) -> Option<&mut ConsumerGroup> {
        if let Kind::Consumer(group) = kind { Some(group) } else { None }
    }

    fn into_kind(group: Box<ConsumerGroup>) -> Kind {
        Kind::Consumer(group)
    }

    fn config<'a>(
        id: &str,
        server: &'a Config,
        cluster: &dyn Cluster,
    ) -> (Settings, &'a ConsumerConfig) {
        let own = cluster.group_config(id);
        let server = &server.consumer;
        let settings = Settings {
            session_timeout_ms: own.session_timeout_ms.unwrap_or(server.session_timeout_ms),
            heartbeat_interval_ms: own
                .heartbeat_interval_ms
                .unwrap_or(server.heartbeat_interval_ms),
            assignment_interval_ms: own
                .assignment_interval_ms
                .unwrap_or(server.assignment_interval_ms),
            members_max: server.members_max(),
        };
        (settings, server)
    }

    fn count(&mut self, _: &Text, old: Option<&Member>, new: Option<&Member>) {
        for (member, is_added) in changed(old, new, |it| &it.metadata) {
            self.subscriptions.change(&member.topics, is_added);
            self.regex_subscribers.change(member.regex(), is_added);
            self.assignor_votes.change(&member.assignor, is_added);
            self.protocols.change(member.protocols().iter().map(|it| &it.name), is_added);
            adjust(&mut self.classic_members, member.classic.is_some().into(), is_added);
        }
        for (current, is_added) in changed(old, new, |it| &it.current) {
            self.owners.change(current.owned(), is_added);
        }
    }

    fn restore(&mut self, undone: &Values, previous: &Values) {
        if Arc::ptr_eq(&undone.regexes, &previous.regexes) {
            return;
        }
        for (values, is_added) in [(previous, true), (undone, false)] {
            for resolved in values.regexes.values() {
                self.subscriptions.change(&resolved.topics, is_added);
            }
        }
    }

    fn bytes(&self, _: &Values) -> usize {
        self.subscriptions.bytes()
    }

    fn removed(draft: &mut Draft<'_>, members: &[Member]) {
        for member in members {
            draft.release_regex(&member.metadata.regex);
        }
        draft.update_group_epoch(true);
    }

    fn downgraded(draft: &Draft<'_>, config: &Config) -> Option<(ClassicGroup, bool)> {
        draft.downgraded(config)
    }
}

impl ConsumerGroup {
    pub(super) fn regexes(&self) -> &BTreeMap<Text, Resolved> {
        &self.values.regexes
    }

    /// Kafka's name of the state.
    pub fn state(&self) -> &'static str {
        self.epochs.state(self.members())
    }

    /// Whether all members have the target of the group epoch.
    pub(super) fn is_stable(&self) -> bool {
        self.members().values().all(|member| member.is_reconciled_to(self.epochs.group))
    }

    pub fn is_subscribed_to(&self, topic: &str) -> bool {
        self.counts.subscriptions.has(topic)
    }

    /// Whether a member subscribes to `topic`, by name or by its regular expression.
    pub(super) fn subscribes(&self, member: &Metadata, topic: &str) -> bool {
        member.topics.contains(topic)
            || self.regexes().get(&member.regex).is_some_and(|it| it.topics.contains(topic))
    }

    /// The configured assignor that most members ask for. The first one wins a tie.
    pub(super) fn assignor(&self, config: &ConsumerConfig) -> Assignor {
        let votes = |assignor: &Assignor| self.counts.assignor_votes.of(assignor.name());
        config.assignors.iter().copied().rev().max_by_key(votes).unwrap_or(Assignor::Uniform)
    }

    /// The id of the member with this group instance id.
    pub(super) fn static_id(&self, instance: &str) -> Option<&Text> {
        self.statics.holder(instance)
    }

    /// Makes Kafka's checks of a member's identity (KIP-345).
    pub(super) fn identify(&self, id: &str, instance: Option<&Text>) -> Result<&Member, Error> {
        self.statics.identify(self.members(), id, instance.map(|it| &**it))
    }

    pub fn may_commit(&self, commit: &OffsetCommit, in_transaction: bool) -> Result<(), Error> {
        members::may_commit(self.members(), commit, in_transaction, |current, topic, index| {
            current.owned_since(&PartitionId { topic: topic.id, index })
        })
    }

    /// Sets or removes the topics of a regular expression.
    pub(super) fn put_regex(&mut self, regex: &Text, resolved: Option<Resolved>) {
        let regexes = Arc::make_mut(&mut self.values.regexes);
        let subscriptions = &mut self.counts.subscriptions;
        let previous = regexes.remove(regex);
        if let Some(resolved) = resolved {
            let topics = subscriptions.shared(resolved.topics);
            subscriptions.change(&topics, true);
            regexes.insert(regex.clone(), Resolved { topics, ..resolved });
        }
        if let Some(previous) = previous {
            subscriptions.change(&previous.topics, false);
        }
    }
}
