//! What a group keeps beside its members, so that a request need not look at them all.

use crate::error::{Error, Failure};
use crate::members::Member;
use crate::request::Text;
use alloc::collections::btree_map::Entry;
use alloc::collections::{BTreeMap, BTreeSet};
use alloc::format;
use alloc::sync::Arc;
use flowstone_state_memory::{entry_bytes, node_bytes, text_bytes};

pub(crate) fn adjust(total: &mut usize, amount: usize, is_added: bool) {
    *total = if is_added { *total + amount } else { *total - amount };
}

/// How often each key occurs.
#[derive(Debug)]
pub(crate) struct Counts<K>(BTreeMap<K, usize>);

impl<K> Default for Counts<K> {
    fn default() -> Self {
        Self(BTreeMap::new())
    }
}

impl<K: Ord + Clone> Counts<K> {
    pub fn of<Q: Ord + ?Sized>(&self, key: &Q) -> usize
    where
        K: core::borrow::Borrow<Q>,
    {
        self.0.get(key).copied().unwrap_or(0)
    }

    /// The keys that occur, in ascending order.
    pub fn keys(&self) -> impl Iterator<Item = &K> {
        self.0.keys()
    }

    pub fn change<'a>(&mut self, keys: impl IntoIterator<Item = &'a K>, is_added: bool)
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

/// Member ids by group instance id (KIP-345).
#[derive(Default, Debug)]
pub(crate) struct Statics(BTreeMap<Text, Text>);

impl Statics {
    /// The id of the member with this group instance id.
    pub fn holder(&self, instance: &str) -> Option<&Text> {
        self.0.get(instance)
    }

    pub fn change(&mut self, id: &Text, instance: Option<&str>, is_added: bool) {
        let Some(instance) = instance else { return };
        if is_added {
            self.0.insert(instance.into(), id.clone());
        } else if self.holder(instance) == Some(id) {
            self.0.remove(instance);
        }
    }

    /// Makes Kafka's checks of a member's identity.
    pub fn identify<'a, T>(
        &self,
        members: &'a BTreeMap<Text, T>,
        id: &str,
        instance: Option<&str>,
    ) -> Result<&'a T, Error> {
        match instance.map(|instance| self.holder(instance)) {
            Some(None) => Err(Error::UnknownMemberId),
            Some(Some(holder)) if **holder != *id => Err(Error::FencedInstanceId),
            Some(Some(_)) | None => members.get(id).ok_or(Error::UnknownMemberId),
        }
    }

    /// Kafka's message for an `error` of [`Self::identify`].
    pub fn stranger(&self, error: Error, group: &str, id: &str, instance: Option<&str>) -> Failure {
        let message = match instance.map(|instance| (instance, self.holder(instance))) {
            None => format!("Member {id} is not a member of group {group}."),
            Some((instance, None)) => format!("Instance id {instance} is unknown."),
            Some((instance, Some(holder))) => format!(
                "Static member {id} with instance id {instance} was fenced by member {holder}."
            ),
        };
        Failure::new(error, message)
    }
}

/// The error for a join with an instance id whose `holder` has not left.
pub(crate) fn unreleased_instance(id: &str, instance: &str, holder: &str) -> Failure {
    let message = format!(
        "Static member {id} with instance id {instance} cannot join the group because the instance id is owned by {holder} member."
    );
    Failure::new(Error::UnreleasedInstanceId, message)
}

/// The old and the new value of one `part` of a member, each with whether it is added. Empty if the part stays.
pub(crate) fn changed<'a, M, P, T>(
    old: Option<&'a Member<M, P>>,
    new: Option<&'a Member<M, P>>,
    part: fn(&Member<M, P>) -> &Arc<T>,
) -> impl Iterator<Item = (&'a T, bool)>
where
    T: 'a,
{
    let (old, new) = (old.map(part), new.map(part));
    let stays = old.zip(new).is_some_and(|(old, new)| Arc::ptr_eq(old, new));
    [(old, false), (new, true)]
        .into_iter()
        .filter_map(move |(it, is_added)| Some((&**it.filter(|_| !stays)?, is_added)))
}

/// The topics of a member or of a regular expression.
pub(crate) type TopicNames = Arc<BTreeSet<Text>>;

/// The subscriptions of a group. Most members have the same one, which is stored once.
#[derive(Default, Debug)]
pub(crate) struct Subscriptions {
    distinct: Counts<TopicNames>,
    /// How many distinct subscriptions name each topic.
    topics: Counts<Text>,
    bytes: usize,
}

impl Subscriptions {
    /// The stored subscription with these topics, or else a new one.
    pub fn shared(&self, topics: TopicNames) -> TopicNames {
        self.distinct.0.get_key_value(&topics).map_or(topics, |(known, _)| Arc::clone(known))
    }

    /// All subscribed topics, in ascending order.
    pub fn topics(&self) -> impl Iterator<Item = &Text> {
        self.topics.keys()
    }

    pub fn has(&self, topic: &str) -> bool {
        self.topics.of(topic) > 0
    }

    pub fn bytes(&self) -> usize {
        self.bytes + self.topics.0.len() * entry_bytes::<(Text, usize)>()
    }

    /// Counts a result of [`Self::shared`].
    pub fn change(&mut self, topics: &TopicNames, is_added: bool) {
        let before = self.distinct.0.len();
        self.distinct.change([topics], is_added);
        if self.distinct.0.len() != before {
            self.topics.change(&**topics, is_added);
            let names: usize = topics.iter().map(|name| size_of::<Text>() + text_bytes(name)).sum();
            adjust(&mut self.bytes, node_bytes::<Text>() + names, is_added);
        }
    }
}
