//! The state of a consumer group, and counts over its members.
//!
//! Invariant: the counts match the members and the regular expressions. Only `put` and `put_regex` change those.
//!
//! The counts allow any state, because a compacted log passes through states that never existed. For example, two
//! members may own a partition until a later record is read.

use super::member::{Member, Metadata};
use crate::assignors::Assignor;
use crate::config::ConsumerConfig;
use crate::error::Error;
use crate::members::{self, Epochs};
use crate::request::{OffsetCommit, Text};
use crate::tallies::{Counts, Statics, adjust, text_bytes};
use alloc::collections::{BTreeMap, BTreeSet};
use alloc::sync::Arc;
use flowstone_types::{Instant, PartitionId, Timestamp};

#[derive(Debug)]
pub(crate) struct ConsumerGroup {
    pub id: Text,
    pub(super) epochs: Epochs,
    members: BTreeMap<Text, Member>,
    regexes: BTreeMap<Text, Resolved>,
    pub(super) statics: Statics,
    /// How many members and regular expressions name each topic.
    pub(super) topics: Counts<Text>,
    pub(super) regex_subscribers: Counts<Text>,
    assignor_votes: Counts<Text>,
    /// How many classic members support each protocol.
    pub(super) protocols: Counts<Text>,
    pub(super) classic_members: usize,
    pub(super) owners: Counts<PartitionId>,
    bytes: usize,
    /// No timeout of a member is earlier than this.
    pub wake: Instant,
}

/// The topics of a regular expression.
#[derive(Clone, Debug)]
pub(super) struct Resolved {
    pub topics: Arc<BTreeSet<Text>>,
    /// The metadata offset at which it was resolved.
    pub version: i64,
    pub at: Timestamp,
}

impl ConsumerGroup {
    pub fn new(id: Text) -> Self {
        Self {
            id,
            epochs: Epochs::FIRST,
            members: BTreeMap::new(),
            regexes: BTreeMap::new(),
            statics: Statics::default(),
            topics: Counts::default(),
            regex_subscribers: Counts::default(),
            assignor_votes: Counts::default(),
            protocols: Counts::default(),
            classic_members: 0,
            owners: Counts::default(),
            bytes: 0,
            wake: Instant::NEVER,
        }
    }

    pub fn members(&self) -> &BTreeMap<Text, Member> {
        &self.members
    }

    pub(super) fn regexes(&self) -> &BTreeMap<Text, Resolved> {
        &self.regexes
    }

    /// The memory for data of clients.
    pub fn bytes(&self) -> usize {
        self.bytes
    }

    /// Kafka's name of the state.
    pub fn state(&self) -> &'static str {
        self.epochs.state(&self.members)
    }

    /// Whether all members have the target of the group epoch.
    pub(super) fn is_stable(&self) -> bool {
        self.members.values().all(|member| member.is_reconciled_to(self.epochs.group))
    }

    /// When the last member left, if this coordinator saw that.
    pub fn empty_since(&self) -> Option<Timestamp> {
        self.epochs.changed.filter(|_| self.members.is_empty()).map(|changed| changed.wall)
    }

    pub fn is_subscribed_to(&self, topic: &str) -> bool {
        self.topics.of(topic) > 0
    }

    /// The names of a member's topics. A name may occur twice.
    pub(super) fn topics_of<'a>(&'a self, member: &'a Metadata) -> impl Iterator<Item = &'a Text> {
        let matched = self.regexes.get(&member.regex).map(|resolved| &*resolved.topics);
        member.topics.iter().chain(matched.into_iter().flatten())
    }

    /// The configured assignor that most members ask for. The first one wins a tie.
    pub(super) fn assignor(&self, config: &ConsumerConfig) -> Assignor {
        let votes = |assignor: &Assignor| self.assignor_votes.of(assignor.name());
        config.assignors.iter().copied().rev().max_by_key(votes).unwrap_or(Assignor::Uniform)
    }

    /// The id of the member with this group instance id.
    pub(super) fn static_id(&self, instance: &str) -> Option<&Text> {
        self.statics.holder(instance)
    }

    /// Makes Kafka's checks of a member's identity (KIP-345).
    pub(super) fn identify(&self, id: &str, instance: Option<&Text>) -> Result<&Member, Error> {
        self.statics.identify(&self.members, id, instance.map(|it| &**it))
    }

    pub fn may_commit(&self, commit: &OffsetCommit, in_transaction: bool) -> Result<(), Error> {
        members::may_commit(&self.members, commit, in_transaction, |current, topic, index| {
            current.owned_since(&PartitionId { topic: topic.id, index })
        })
    }

    /// Changes the deadlines of a member. They are not in the log.
    pub(super) fn set_deadlines(&mut self, id: &str, change: impl FnOnce(&mut Member)) {
        if let Some(member) = self.members.get_mut(id) {
            change(member);
            self.wake = self.wake.min(member.deadline());
        }
    }

    /// Sets or removes a member. Returns the previous value.
    pub(super) fn put(&mut self, id: &Text, member: Option<Member>) -> Option<Member> {
        let previous = self.members.remove(id);
        let (old, new) = (previous.as_ref(), member.as_ref());
        let both = old.zip(new);
        if !both.is_some_and(|(old, new)| Arc::ptr_eq(&old.metadata, &new.metadata)) {
            for (member, is_added) in [(old, false), (new, true)] {
                if let Some(member) = member {
                    self.count(id, &member.metadata, is_added);
                }
            }
        }
        if !both.is_some_and(|(old, new)| Arc::ptr_eq(&old.current, &new.current)) {
            self.owners.change(old.into_iter().flat_map(|it| it.current.owned()), false);
            self.owners.change(new.into_iter().flat_map(|it| it.current.owned()), true);
        }
        adjust(&mut self.bytes, old.map_or(0, Member::partition_bytes), false);
        adjust(&mut self.bytes, new.map_or(0, Member::partition_bytes), true);
        if let Some(member) = member {
            self.wake = self.wake.min(member.deadline());
            self.members.insert(id.clone(), member);
        }
        previous
    }

    fn count(&mut self, id: &Text, member: &Metadata, is_added: bool) {
        self.topics.change(&member.topics, is_added);
        self.regex_subscribers.change(member.regex(), is_added);
        self.assignor_votes.change(&member.assignor, is_added);
        self.protocols.change(member.protocols().iter().map(|it| &it.name), is_added);
        adjust(&mut self.classic_members, member.classic.is_some().into(), is_added);
        adjust(&mut self.bytes, text_bytes(id) + member.bytes(), is_added);
        self.statics.change(id, member.instance.as_deref(), is_added);
    }

    /// Sets or removes the topics of a regular expression. Returns the previous value.
    pub(super) fn put_regex(
        &mut self,
        regex: &Text,
        resolved: Option<Resolved>,
    ) -> Option<Resolved> {
        let previous = self.regexes.remove(regex);
        for (resolved, is_added) in [(&previous, false), (&resolved, true)] {
            if let Some(Resolved { topics, .. }) = resolved {
                self.topics.change(&**topics, is_added);
                adjust(&mut self.bytes, topics.iter().map(text_bytes).sum(), is_added);
            }
        }
        self.regexes.extend(resolved.map(|resolved| (regex.clone(), resolved)));
        previous
    }
}
