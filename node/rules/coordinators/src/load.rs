//! Rebuilds the groups from the records of their partition.
//!
//! Separate because no request can be answered before it is complete. Meanwhile the shell answers
//! `COORDINATOR_LOAD_IN_PROGRESS` ([`Request::refused`](crate::Request::refused)).

use crate::classic::{ClassicGroup, Member, State, Waiting};
use crate::config::Config;
use crate::consumer::Consumer;
use crate::group::{Group, Kind};
use crate::groups::{Effect, Groups};
use crate::modern::{Format, Key, ModernGroup};
use crate::offsets::{Committed, OffsetKey};
use crate::pending::{Entry, Marker};
use crate::records::{
    GroupMetadataKey, GroupMetadataValue, LEGACY_OFFSET_COMMIT_KEY, MemberMetadata,
    OffsetCommitKey, OffsetCommitValue, Record,
};
use crate::request::{Protocol, Text};
use crate::share::Share;
use crate::streams::Streams;
use crate::writes::{Then, WriteId, Writes};
use alloc::boxed::Box;
use alloc::collections::{BTreeMap, BTreeSet};
use alloc::vec::Vec;
use flowstone_schema::{DecodeError, Message};
use flowstone_types::{Instant, Now, ProducerId, Timestamp, millis};

/// The groups that have been read so far.
#[derive(Default, Debug)]
pub struct Loading {
    groups: BTreeMap<Text, Group>,
    /// The tombstones that the log lacks, by group.
    leftovers: BTreeMap<Text, Vec<Record>>,
    /// The offsets that are not committed yet. `None` until [`Loading::uncommitted`].
    uncommitted: Option<Vec<OffsetKey>>,
    /// The offsets in the open transaction of each producer.
    transactions: BTreeMap<ProducerId, BTreeSet<OffsetKey>>,
    /// The last key of an offset, and its bytes before the partition. The next key mostly has the same group and topic.
    last_key: Option<(Vec<u8>, OffsetKey)>,
}

/// The outcome of a record.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Replayed {
    /// It was applied to the groups.
    Applied,
    /// Its type belongs to a feature that this release does not support. It stays in the log.
    Skipped {
        /// The record's type.
        kind: i16,
    },
}

/// A record cannot be read. The partition cannot be loaded without losing its data.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum ReplayError {
    /// The key or value ends before its type or version.
    #[error("a group record has no type or version")]
    Unnamed,
    /// The key or value does not match its type and version.
    #[error("a group record cannot be read: {0}")]
    Unreadable(#[from] DecodeError),
    /// Two members have the same id or instance id, or there are members without a protocol.
    #[error("group {group} has members that contradict each other")]
    Contradiction {
        /// The group.
        group: Text,
    },
}

impl Loading {
    /// Nothing read yet.
    pub fn new() -> Self {
        Self::default()
    }

    /// Applies the next record of the partition. `value` is `None` for a tombstone.
    pub fn replay(&mut self, key: &[u8], value: Option<&[u8]>) -> Result<Replayed, ReplayError> {
        let (kind, body) = numbered(key)?;
        match kind {
            LEGACY_OFFSET_COMMIT_KEY | OffsetCommitKey::KEY => {
                let key = self.offset_key(body)?;
                let value = value.map(read::<OffsetCommitValue>).transpose()?;
                if !self.transactions.is_empty()
                    && let Some(group) = self.groups.get_mut(&key.group)
                {
                    group.offsets.overwrite_pending(&key.topic, key.partition, value.is_none());
                }
                self.replay_offset(key, value.as_ref().map(OffsetCommitValue::committed));
            }
            GroupMetadataKey::KEY => {
                let id = Text::from(GroupMetadataKey::decode(0, body)?.group);
                let group = value.map(|value| classic_group(&id, read(value)?)).transpose()?;
                // As in Kafka, this ends a group of another type with the same name.
                if let Some(Group {
                    kind: ended @ (Kind::Consumer(_) | Kind::Streams(_) | Kind::Share(_)),
                    ..
                }) = self.groups.get(&id)
                {
                    self.leftovers.insert(id.clone(), ended.tombstones(&id));
                }
                match group {
                    Some(group) => self.group(&id).kind = Kind::Classic(Box::new(group)),
                    None => self.replay_group_end(&id),
                }
            }
            _ => {
                let is_known = self.replay_modern::<Consumer>(key, value)?
                    || self.replay_modern::<Streams>(key, value)?
                    || self.replay_modern::<Share>(key, value)?;
                if !is_known {
                    return Ok(Replayed::Skipped { kind });
                }
            }
        }
        Ok(Replayed::Applied)
    }

    /// Applies the next record, which is in a transaction of `producer`. As in Kafka, only offsets wait for the
    /// marker.
    pub fn replay_in_transaction(
        &mut self,
        producer: ProducerId,
        key: &[u8],
        value: Option<&[u8]>,
    ) -> Result<Replayed, ReplayError> {
        let (kind, body) = numbered(key)?;
        let (LEGACY_OFFSET_COMMIT_KEY | OffsetCommitKey::KEY, Some(value)) = (kind, value) else {
            return self.replay(key, value);
        };
        let key = self.offset_key(body)?;
        let value = Some(read::<OffsetCommitValue>(value)?.committed());
        let entry = Entry { producer, write: WriteId::LOADED, value };
        self.group(&key.group).offsets.begin_pending(&key, entry);
        self.transactions.entry(producer).or_default().insert(key);
        Ok(Replayed::Applied)
    }

    /// Applies the next record, which is a marker of `producer`.
    pub fn replay_marker(&mut self, producer: ProducerId, committed: bool) {
        let marker = Marker { producer, write: WriteId::LAST, committed };
        for key in self.transactions.remove(&producer).unwrap_or_default() {
            let group = self.groups.get_mut(&key.group);
            if let Some((_, value)) =
                group.and_then(|group| group.offsets.take_pending(&key, marker))
            {
                self.replay_offset(key, Some(value));
            }
        }
    }

    /// The records from here on are not known to be committed, and may still be lost. As in Kafka, groups go on from them. A
    /// client that asks for their offsets waits for [`Input::Durable`](crate::Input::Durable) of [`WriteId::UNCOMMITTED`].
    pub fn uncommitted(&mut self) {
        self.uncommitted.get_or_insert_default();
    }

    /// Whether some records were not committed yet.
    pub fn has_uncommitted(&self) -> bool {
        self.uncommitted.is_some()
    }

    /// Everything was read. All sessions start anew, so that members have time to find this coordinator.
    pub fn finish(self, config: Config, now: Now, effects: &mut Vec<Effect>) -> Groups {
        let ids: Vec<Text> = self.groups.keys().cloned().collect();
        let mut writes = Writes::new();
        if let Some(keys) = self.uncommitted {
            assert!(writes.begin(Then::Loaded(keys)) == WriteId::UNCOMMITTED, "it is the first");
        }
        let mut groups = Groups::new(config, self.groups, writes, now);
        groups.transactions = self.transactions;
        groups.cleanup.leftovers = self.leftovers;
        for id in ids {
            groups.reschedule(&id);
            groups.with_classic(now, &id, effects, |group, turn| {
                for member in group.roster.ids_where(|_| true) {
                    group.hear_from(&member, turn.now.clock);
                }
                // If `group.max.size` was lowered, a rebalance refuses the members that join last (KIP-389).
                // A group that had to rebalance when it became a classic group has no leader.
                let lacks_leader = group.leader.is_none() && !group.roster.is_empty();
                if lacks_leader || group.roster.len() > turn.config.members_max() {
                    group.prepare_rebalance(turn);
                }
            });
        }
        groups.config.memory.keep_headroom();
        groups
    }

    fn offset_key(&mut self, body: &[u8]) -> Result<OffsetKey, ReplayError> {
        if let Some((names, partition)) = body.split_last_chunk()
            && let Some((_, last)) = self.last_key.as_ref().filter(|(known, _)| known == names)
        {
            return Ok(OffsetKey { partition: i32::from_be_bytes(*partition), ..last.clone() });
        }
        let OffsetCommitKey { group, topic, partition, .. } = OffsetCommitKey::decode(0, body)?;
        let key = OffsetKey { group: group.into(), topic: topic.into(), partition };
        let names = &body[..body.len() - size_of::<i32>()];
        self.last_key = Some((names.to_vec(), key.clone()));
        Ok(key)
    }

    fn replay_offset(&mut self, key: OffsetKey, value: Option<Committed>) {
        if value.is_none() && self.uncommitted.is_none() {
            if let Some(group) = self.groups.get_mut(&key.group) {
                group.offsets.unload(&key.topic, key.partition);
            }
            return;
        }
        // A group without members may have no record of its own.
        let new = || Group::new(&key.group, Timestamp::NONE);
        let offsets = &mut self.groups.entry(key.group.clone()).or_insert_with(new).offsets;
        if let Some(uncommitted) = &mut self.uncommitted {
            let is_listed = offsets.awaits(&key.topic, key.partition, WriteId::UNCOMMITTED);
            offsets.begin(&key.topic, key.partition, WriteId::UNCOMMITTED, value);
            uncommitted.extend((!is_listed).then_some(key));
        } else if let Some(value) = value {
            offsets.load(&key.topic, key.partition, value);
        }
    }

    /// Returns false if the record belongs to another type of group.
    fn replay_modern<T: Format>(
        &mut self,
        raw_key: &[u8],
        value: Option<&[u8]>,
    ) -> Result<bool, ReplayError> {
        let (kind, body) = numbered(raw_key)?;
        let Some((id, key)) = T::TYPES.read(kind, body).transpose()? else { return Ok(false) };
        let exists = self.groups.get_mut(&id).is_some_and(|group| T::of(&mut group.kind).is_some());
        match (&key, value) {
            // Compaction has removed the records that this tombstone ends.
            (_, None) if !exists => {}
            (Key::Group, None) => self.replay_group_end(&id),
            _ => {
                let group = self.changed_group(&id);
                if !exists {
                    group.kind = T::into_kind(Box::new(ModernGroup::new(id.clone())));
                }
                T::of(&mut group.kind).expect("it has this type now").replay(&key, value)?;
            }
        }
        self.found_tombstone(&id, raw_key, value);
        Ok(true)
    }

    /// The group that the next record changes. Answers to its members wait until that record is committed.
    fn changed_group(&mut self, id: &Text) -> &mut Group {
        let last_write =
            if self.has_uncommitted() { WriteId::UNCOMMITTED } else { WriteId::LOADED };
        let group = self.group(id);
        group.last_write = last_write;
        group
    }

    /// Notes that the log has a tombstone that was missing so far. They are written together, so the last one counts
    /// for all.
    fn found_tombstone(&mut self, id: &str, key: &[u8], value: Option<&[u8]>) {
        let last = self.leftovers.get(id).and_then(|missing| missing.last());
        if value.is_none() && last.is_some_and(|last| *last.key == *key) {
            self.leftovers.remove(id);
        }
    }

    /// Applies a group's tombstone. If the group only changes its type, its offsets have no tombstones. They stay in a
    /// group without members.
    fn replay_group_end(&mut self, id: &Text) {
        match self.groups.get_mut(id) {
            Some(group) if !group.offsets.is_empty() => {
                group.kind = Kind::simple(id, Timestamp::NONE);
            }
            Some(_) | None => _ = self.groups.remove(id),
        }
    }

    fn group(&mut self, id: &Text) -> &mut Group {
        self.groups.entry(id.clone()).or_insert_with(|| Group::new(id, Timestamp::NONE))
    }
}

/// A classic group, as its record has it.
fn classic_group(id: &Text, value: GroupMetadataValue) -> Result<ClassicGroup, ReplayError> {
    let contradiction = || ReplayError::Contradiction { group: id.clone() };
    let mut group = ClassicGroup::new(id.clone(), Timestamp::NONE);
    group.generation = value.generation;
    let protocol_type = Text::from(value.protocol_type);
    group.protocol_type = Some(protocol_type).filter(|name| !name.is_empty());
    group.protocol = value.protocol.map(Text::from);
    group.leader = value.leader.map(Text::from);
    group.state_since =
        (value.current_state_timestamp != -1).then_some(Timestamp(value.current_state_timestamp));
    for member in value.members {
        let protocol = group.protocol.clone().ok_or_else(contradiction)?;
        let taken = |instance: &str| group.roster.static_id(instance).is_some();
        if group.roster.contains(&member.member_id)
            || member.group_instance_id.as_deref().is_some_and(taken)
        {
            return Err(contradiction());
        }
        group.roster.add(Text::from(member.member_id.as_str()), loaded(member, protocol));
    }
    if !group.roster.is_empty() {
        group.state = State::Stable { sync_by: Instant::NEVER };
        if group.leader.as_ref().is_some_and(|leader| !group.roster.contains(leader)) {
            group.leader = group.roster.iter().next().map(|(id, _)| id.clone());
        }
    }
    group.note_generation();
    Ok(group)
}

/// A member, as the record of its generation has it.
fn loaded(member: MemberMetadata, protocol: Text) -> Member {
    let rebalance_ms = match member.rebalance_timeout {
        -1 => member.session_timeout, // Version 0 has no rebalance timeout.
        other => other,
    };
    Member {
        instance: member.group_instance_id.map(Text::from),
        client_id: Text::from(member.client_id),
        client_host: Text::from(member.client_host),
        session_timeout: millis(member.session_timeout),
        rebalance_timeout: millis(rebalance_ms),
        protocols: [Protocol { name: protocol, metadata: member.subscription }].into(),
        assignment: member.assignment,
        waiting: Waiting::Nothing,
        newcomer: false,
        synced: true,
        deadline: Instant::NEVER, // It is set once everything is loaded.
    }
}

fn numbered(bytes: &[u8]) -> Result<(i16, &[u8]), ReplayError> {
    let (number, rest) = bytes.split_first_chunk().ok_or(ReplayError::Unnamed)?;
    Ok((i16::from_be_bytes(*number), rest))
}

pub(crate) fn read<M: Message>(value: &[u8]) -> Result<M, ReplayError> {
    let (version, body) = numbered(value)?;
    Ok(M::decode(version, body)?)
}
