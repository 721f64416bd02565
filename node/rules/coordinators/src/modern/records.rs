//! The records of a modern group: their keys, their order, and their replay. Each type of group encodes its own values.

use super::{Draft, GroupType, MemberOf, ModernGroup, Previous};
use crate::consumer::{ConsumerGroupTargetAssignmentMetadataValue as TargetEpochValue, EntryKey};
use crate::load::{ReplayError, read};
use crate::members::Current;
use crate::records::{GroupMetadataKey, Record, bare_key, typed, versioned};
use crate::request::Text;
use alloc::collections::BTreeSet;
use alloc::sync::Arc;
use alloc::vec::Vec;
use bytes::Bytes;
use flowstone_schema::{DecodeError, Message};
use flowstone_types::{Instant, Timestamp};

/// The key of a record, without the group.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) enum Key {
    Group,
    /// The topology of a streams group, the partitions with state of a share group, or the topics that Kafka before 4.1 wrote
    /// for a consumer group.
    Topics,
    Member(Text),
    TargetEpoch,
    Target(Text),
    Current(Text),
    Regex(Text),
}

/// Kafka's record type for each [`Key`].
pub(crate) struct RecordTypes {
    pub group: i16,
    pub topics: i16,
    pub member: i16,
    pub target_epoch: i16,
    pub target: i16,
    pub current: i16,
    pub regex: Option<i16>,
}

/// The records of a change that only one type of group has, by their place in the batch.
#[derive(Default)]
pub(crate) struct OwnRecords {
    pub before_epoch: Vec<Record>,
    pub after_epoch: Option<Record>,
    pub last: Option<Record>,
}

/// The values in the records of a type of group.
pub(crate) trait Format: GroupType {
    const TYPES: RecordTypes;

    fn write_group(group: &ModernGroup<Self>) -> impl Message;
    fn write_member(member: &Self::Metadata) -> impl Message;
    fn write_target(target: &BTreeSet<Self::Item>) -> impl Message;
    fn write_current(current: &Current<Self::Item>) -> impl Message;
    fn own_records(group: &ModernGroup<Self>, previous: &Previous<Self>) -> OwnRecords;

    /// The regular expressions that have a record.
    fn regexes(_: &Self::Values) -> Vec<Text> {
        Vec::new()
    }

    fn read_member(&self, value: &[u8]) -> Result<Self::Metadata, ReplayError>;
    fn read_target(value: &[u8]) -> Result<BTreeSet<Self::Item>, ReplayError>;
    fn read_current(value: &[u8]) -> Result<Current<Self::Item>, ReplayError>;
    fn replay_group(group: &mut ModernGroup<Self>, value: &[u8]) -> Result<(), ReplayError>;
    /// Applies a record of [`Key::Topics`] or [`Key::Regex`].
    fn replay_own(
        group: &mut ModernGroup<Self>,
        key: &Key,
        value: Option<&[u8]>,
    ) -> Result<(), ReplayError>;
}

impl RecordTypes {
    /// Reads the group and the key. `None` if the record belongs to another type of group.
    pub fn read(&self, kind: i16, body: &[u8]) -> Option<Result<(Text, Key), DecodeError>> {
        let of_group =
            |key: Key| GroupMetadataKey::decode(0, body).map(|it| (it.group.into(), key));
        let of_entry = |key: fn(Text) -> Key| {
            EntryKey::decode(0, body).map(|it| (it.group.into(), key(it.entry.into())))
        };
        Some(match kind {
            _ if kind == self.group => of_group(Key::Group),
            _ if kind == self.topics => of_group(Key::Topics),
            _ if kind == self.member => of_entry(Key::Member),
            _ if kind == self.target_epoch => of_group(Key::TargetEpoch),
            _ if kind == self.target => of_entry(Key::Target),
            _ if kind == self.current => of_entry(Key::Current),
            _ if Some(kind) == self.regex => of_entry(Key::Regex),
            _ => return None,
        })
    }

    fn write(&self, group: &str, key: &Key) -> Bytes {
        let (kind, entry) = match key {
            Key::Group => return bare_key(self.group, group),
            Key::Topics => return bare_key(self.topics, group),
            Key::TargetEpoch => return bare_key(self.target_epoch, group),
            Key::Member(member) => (self.member, member),
            Key::Target(member) => (self.target, member),
            Key::Current(member) => (self.current, member),
            Key::Regex(regex) => (self.regex.expect("only such a group has this key"), regex),
        };
        typed(
            kind,
            &EntryKey { group: group.into(), entry: (**entry).into(), ..EntryKey::default() },
        )
    }
}

impl<T: Format> Draft<'_, T> {
    /// The records of the change, in the order that Kafka's loader needs, and the values that undo it.
    pub fn finish(self) -> (Vec<Record>, Previous<T>) {
        let group = &*self.group;
        let previous = self.previous;
        let [mut records, mut members, mut targets, mut currents] = [const { Vec::new() }; 4];
        for (id, old) in &previous.members {
            let (old, Some(new)) = (old.as_ref(), group.members().get(id)) else {
                if old.is_some() {
                    let keys = [Key::Current, Key::Target, Key::Member];
                    records.extend(keys.map(|key| group.tombstone(&key(id.clone()))));
                }
                continue;
            };
            if old.is_none_or(|old| old.metadata != new.metadata) {
                members
                    .push(group.record(&Key::Member(id.clone()), &T::write_member(&new.metadata)));
            }
            if let Some(target) = &new.target
                && old.is_none_or(|old| old.target != new.target)
            {
                targets.push(group.record(&Key::Target(id.clone()), &T::write_target(target)));
            }
            if old.is_none_or(|old| old.current != new.current) {
                currents
                    .push(group.record(&Key::Current(id.clone()), &T::write_current(&new.current)));
            }
        }
        let own = T::own_records(group, &previous);
        let old = &previous.epochs;
        let new = &group.epochs;
        records.extend(members.into_iter().chain(own.before_epoch));
        if (old.group, old.metadata_hash) != (new.group, new.metadata_hash) {
            records.push(group.record(&Key::Group, &T::write_group(group)));
        }
        records.extend(own.after_epoch.into_iter().chain(targets));
        if old.assignment != new.assignment || old.assigned_at < new.assigned_at {
            // All types of groups have the same value.
            let value = TargetEpochValue {
                assignment_epoch: new.assignment,
                assignment_timestamp: new.assigned_at.0.max(0),
                ..TargetEpochValue::default()
            };
            records.push(group.record(&Key::TargetEpoch, &value));
        }
        records.extend(currents.into_iter().chain(own.last));
        (records, previous)
    }
}

impl<T: Format> ModernGroup<T> {
    pub fn record(&self, key: &Key, value: &impl Message) -> Record {
        Record { key: T::TYPES.write(&self.id, key), value: Some(versioned(value, 0)) }
    }

    pub fn tombstone(&self, key: &Key) -> Record {
        Record::tombstone(T::TYPES.write(&self.id, key))
    }

    /// The tombstones that end the group, in the order that Kafka's loader demands.
    pub fn tombstones(&self) -> Vec<Record> {
        let members = || self.members().keys().cloned();
        let keys = (members().map(Key::Current))
            .chain(members().map(Key::Target))
            .chain([Key::TargetEpoch])
            .chain(members().map(Key::Member))
            .chain(T::regexes(&self.values).into_iter().map(Key::Regex))
            .chain([Key::Topics, Key::Group]);
        keys.map(|key| self.tombstone(&key)).collect()
    }

    /// Applies a record, in any order: compaction may have removed the records before it. The caller handles the
    /// tombstone of the group.
    pub fn replay(&mut self, key: &Key, value: Option<&[u8]>) -> Result<(), ReplayError> {
        self.wake = Instant::default(); // The first tick starts the members' timers.
        match (key, value) {
            (Key::Group | Key::TargetEpoch, None) => {}
            (Key::Group, Some(value)) => T::replay_group(self, value)?,
            (Key::Topics | Key::Regex(_), value) => T::replay_own(self, key, value)?,
            (Key::TargetEpoch, Some(value)) => {
                let value: TargetEpochValue = read(value)?;
                self.epochs.assignment = value.assignment_epoch;
                self.epochs.assigned_at = Timestamp(value.assignment_timestamp);
            }
            (Key::Member(id), None) => _ = self.put(id, None),
            (Key::Target(id) | Key::Current(id), None) if !self.members().contains_key(id) => {}
            (Key::Member(id), Some(value)) => {
                let metadata = Arc::new(self.counts.read_member(value)?);
                self.update(id, |member| member.metadata = metadata);
            }
            (Key::Target(id), value) => {
                let target = value.map(T::read_target).transpose()?.map(Arc::new);
                self.update(id, |member| member.target = target);
            }
            (Key::Current(id), value) => {
                let current = value.map(T::read_current).transpose()?.unwrap_or_default();
                self.update(id, |member| member.current = Arc::new(current));
            }
        }
        Ok(())
    }

    fn update(&mut self, id: &Text, change: impl FnOnce(&mut MemberOf<T>)) {
        let mut member = self.members().get(id).cloned().unwrap_or_default();
        change(&mut member);
        self.put(id, Some(member));
    }
}
