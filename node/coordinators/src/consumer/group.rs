//! The state of a consumer group, and counts over its members.
//!
//! Invariant: the counts match the members and the regular expressions. Only `put` and `put_regex` change those.
//!
//! The counts allow any state, because a compacted log passes through states that never existed. For example, two
//! members may own a partition until a later record is read.

use super::member::{Member, Metadata, text_bytes};
use crate::assignors::Assignor;
use crate::config::ConsumerConfig;
use crate::error::Error;
use crate::request::{OffsetCommit, OffsetFetch, Text};
use alloc::collections::btree_map::Entry;
use alloc::collections::{BTreeMap, BTreeSet};
use alloc::sync::Arc;
use core::time::Duration;
use flowstone_types::{Instant, Now, PartitionId, Timestamp};

/// From this version on, OffsetCommit can return STALE_MEMBER_EPOCH.
const COMMIT_BY_EPOCH_SINCE: i16 = 9;
/// The pause before members that have timed out are removed again, after the log refused that.
const REMOVAL_RETRY: Duration = Duration::from_millis(500);

#[derive(Debug)]
pub(crate) struct ConsumerGroup {
    pub id: Text,
    pub(super) epochs: Epochs,
    members: BTreeMap<Text, Member>,
    regexes: BTreeMap<Text, Resolved>,
    /// Member ids by group instance id.
    statics: BTreeMap<Text, Text>,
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

/// The values of the group as a whole.
#[derive(Clone, Copy, Debug)]
pub(super) struct Epochs {
    pub group: i32,
    /// Kafka's hash of the subscribed topics, when the group epoch began.
    pub metadata_hash: i64,
    pub assignment: i32,
    /// When the target assignment was computed. Zero if that is unknown.
    pub assigned_at: Timestamp,
    /// Whether the log has the record of topics that Kafka wrote before 4.1.
    pub has_partition_metadata: bool,
    /// The version of the topics for which `metadata_hash` was last confirmed. It is not in the log.
    pub topics_version: Option<i64>,
    /// When the group epoch began. It is not in the log.
    pub changed: Option<Now>,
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
            // As in Kafka. A member never gets epoch 0, which stands for a join.
            epochs: Epochs {
                group: 1,
                metadata_hash: 0,
                assignment: 1,
                assigned_at: Timestamp(0),
                has_partition_metadata: false,
                topics_version: None,
                changed: None,
            },
            members: BTreeMap::new(),
            regexes: BTreeMap::new(),
            statics: BTreeMap::new(),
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
        if self.members.is_empty() {
            "Empty"
        } else if self.epochs.group > self.epochs.assignment {
            "Assigning"
        } else if self.is_stable() {
            "Stable"
        } else {
            "Reconciling"
        }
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
        self.topics.0.contains_key(topic)
    }

    /// The names of a member's topics. A name may occur twice.
    pub(super) fn topics_of<'a>(&'a self, member: &'a Metadata) -> impl Iterator<Item = &'a Text> {
        let matched = self.regexes.get(&member.regex).map(|resolved| &*resolved.topics);
        member.topics.iter().chain(matched.into_iter().flatten())
    }

    /// The configured assignor that most members ask for. The first one wins a tie.
    pub(super) fn assignor(&self, config: &ConsumerConfig) -> Assignor {
        let votes = |assignor: &Assignor| self.assignor_votes.0.get(assignor.name()).copied();
        config.assignors.iter().copied().rev().max_by_key(votes).unwrap_or(Assignor::Uniform)
    }

    /// The id of the member with this group instance id.
    pub(super) fn static_id(&self, instance: &str) -> Option<&Text> {
        self.statics.get(instance)
    }

    /// Makes Kafka's checks of a member's identity (KIP-345).
    pub(super) fn identify(&self, id: &str, instance: Option<&Text>) -> Result<&Member, Error> {
        match instance.map(|instance| self.static_id(instance)) {
            Some(None) => Err(Error::UnknownMemberId),
            Some(Some(holder)) if **holder != *id => Err(Error::FencedInstanceId),
            Some(Some(_)) | None => self.members.get(id).ok_or(Error::UnknownMemberId),
        }
    }

    /// A member may commit with an older epoch for partitions that it has owned since that epoch (KIP-1251).
    pub fn may_commit(&self, commit: &OffsetCommit, in_transaction: bool) -> Result<(), Error> {
        let epoch = commit.generation;
        let is_anonymous = epoch == -1 && commit.member.is_empty() && commit.instance.is_none();
        if (epoch < 0 && self.members.is_empty()) || (in_transaction && is_anonymous) {
            return Ok(());
        }
        let member = self.members.get(&commit.member).ok_or(Error::UnknownMemberId)?;
        let knows_epochs = !in_transaction && !member.is_classic();
        if knows_epochs && commit.version < COMMIT_BY_EPOCH_SINCE {
            return Err(Error::UnsupportedVersion);
        }
        let mut partitions = commit.topics.iter().flat_map(|topic| {
            topic.partitions.iter().map(|one| PartitionId { topic: topic.id, index: one.partition })
        });
        let current = &member.current;
        let was_owned =
            |partition| current.owned_since(partition).is_some_and(|since| since <= epoch);
        if epoch == current.epoch || (epoch < current.epoch && partitions.all(was_owned)) {
            Ok(())
        } else if knows_epochs {
            Err(Error::StaleMemberEpoch)
        } else {
            Err(Error::IllegalGeneration)
        }
    }

    /// A request without a member is from a tool, or from a version that has no such field.
    pub fn may_fetch(&self, fetch: &OffsetFetch) -> Result<(), Error> {
        if fetch.member.is_empty() && fetch.member_epoch < 0 {
            return Ok(());
        }
        match self.members.get(&fetch.member) {
            None => Err(Error::UnknownMemberId),
            Some(member) if member.current.epoch == fetch.member_epoch => Ok(()),
            Some(member) if member.is_classic() => Err(Error::IllegalGeneration),
            Some(_) => Err(Error::StaleMemberEpoch),
        }
    }

    /// Changes the deadlines of a member. They are not in the log.
    pub(super) fn set_deadlines(&mut self, id: &str, change: impl FnOnce(&mut Member)) {
        if let Some(member) = self.members.get_mut(id) {
            change(member);
            self.wake = self.wake.min(member.deadline());
        }
    }

    /// The log takes no writes now, so timeouts that have come are handled later.
    pub fn postpone_timeouts(&mut self, now: Instant) {
        if self.wake <= now {
            self.wake = now.after(REMOVAL_RETRY);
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
        let Some(instance) = &member.instance else { return };
        if is_added {
            self.statics.insert(instance.clone(), id.clone());
        } else if self.static_id(instance) == Some(id) {
            self.statics.remove(instance);
        }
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

fn adjust(total: &mut usize, amount: usize, is_added: bool) {
    *total = if is_added { *total + amount } else { *total - amount };
}

/// How often each key occurs.
#[derive(Debug)]
pub(super) struct Counts<K>(BTreeMap<K, usize>);

impl<K> Default for Counts<K> {
    fn default() -> Self {
        Self(BTreeMap::new())
    }
}

impl<K: Ord + Clone> Counts<K> {
    pub fn of(&self, key: &K) -> usize {
        self.0.get(key).copied().unwrap_or(0)
    }

    /// The keys that occur, in ascending order.
    pub fn keys(&self) -> impl Iterator<Item = &K> {
        self.0.keys()
    }

    fn change<'a>(&mut self, keys: impl IntoIterator<Item = &'a K>, is_added: bool)
    where
        K: 'a,
    {
        for key in keys {
            match self.0.entry(key.clone()) {
                entry if is_added => *entry.or_default() += 1,
                Entry::Occupied(entry) if *entry.get() == 1 => _ = entry.remove(),
                Entry::Occupied(mut entry) => *entry.get_mut() -= 1,
                Entry::Vacant(_) => unreachable!("what is removed was counted"),
            }
        }
    }
}
