//! What a group keeps beside its members, so that a request need not look at them all.

use crate::error::{Error, Failure};
use crate::members::{Current, Member, Members};
use crate::request::Text;
use alloc::collections::btree_map::Entry;
use alloc::collections::{BTreeMap, BTreeSet};
use alloc::format;
use alloc::vec::Vec;

/// The memory for a text, with its pointer and its counts.
pub(crate) fn text_bytes(text: &Text) -> usize {
    text.len() + 2 * size_of::<Text>()
}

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

/// The records of members that one change must write.
pub(crate) struct Difference<'a, M, P> {
    pub removed: Vec<&'a Text>,
    pub metadata: Vec<(&'a Text, &'a M)>,
    pub targets: Vec<(&'a Text, &'a BTreeSet<P>)>,
    pub currents: Vec<(&'a Text, &'a Current<P>)>,
}

impl<'a, M: PartialEq, P: Eq> Difference<'a, M, P> {
    /// `previous` has the members that were touched, as they were. `None` stands for one that did not exist.
    pub fn of(
        previous: &'a BTreeMap<Text, Option<Member<M, P>>>,
        members: &'a Members<M, P>,
    ) -> Self {
        let mut all = Self {
            removed: Vec::new(),
            metadata: Vec::new(),
            targets: Vec::new(),
            currents: Vec::new(),
        };
        for (id, old) in previous {
            let (old, Some(new)) = (old.as_ref(), members.get(id)) else {
                all.removed.extend(old.is_some().then_some(id));
                continue;
            };
            if old.is_none_or(|old| old.metadata != new.metadata) {
                all.metadata.push((id, &new.metadata));
            }
            if let Some(target) = &new.target
                && old.is_none_or(|old| old.target != new.target)
            {
                all.targets.push((id, target));
            }
            if old.is_none_or(|old| old.current != new.current) {
                all.currents.push((id, &new.current));
            }
        }
        all
    }
}
