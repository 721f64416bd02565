//! Rebuilds the groups from the records of their partition.
//!
//! Separate because no request can be answered before it is complete. Meanwhile the shell answers
//! `COORDINATOR_LOAD_IN_PROGRESS` ([`Request::refused`](crate::Request::refused)).

use crate::carried::Carried;
use crate::config::{Config, millis};
use crate::group::{Group, State};
use crate::groups::{Effect, Groups};
use crate::member::{Member, Waiting};
use crate::offsets::{Committed, OffsetKey};
use crate::pending::{Entry, Marker};
use crate::records::{
    GroupMetadataKey, GroupMetadataValue, LEGACY_OFFSET_COMMIT_KEY, MemberMetadata,
    OffsetCommitKey, OffsetCommitValue, group_of, log_bytes,
};
use crate::request::{Protocol, Text};
use crate::rewrite::Rewrite;
use crate::slot::Slot;
use crate::writes::{Then, WriteId, Writes};
use alloc::collections::{BTreeMap, BTreeSet};
use alloc::vec::Vec;
use bytes::Bytes;
use flowstone_schema::{DecodeError, Message};
use flowstone_types::{Instant, Now, ProducerId, Timestamp};

/// The groups that have been read so far.
#[derive(Default, Debug)]
pub struct Loading {
    groups: BTreeMap<Text, Group>,
    carried: Carried,
    /// The number of records so far.
    records: u64,
    /// The size of these records in the log.
    log_bytes: u64,
    /// Whether the log has data that [`Groups`] does not know, and must keep.
    must_stay: bool,
    /// The offsets that are not committed yet. `None` until [`Loading::uncommitted`].
    uncommitted: Option<Vec<OffsetKey>>,
    /// The offsets in the open transaction of each producer.
    transactions: BTreeMap<ProducerId, BTreeSet<OffsetKey>>,
}

/// The outcome of a record.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Replayed {
    /// It was applied to the groups.
    Applied,
    /// Its type belongs to a feature that this release does not support, such as KIP-848. It is kept unchanged.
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
        self.records += 1;
        self.log_bytes += log_bytes(key, value) as u64;
        let whole_key = key;
        let (kind, key) = numbered(key)?;
        match kind {
            LEGACY_OFFSET_COMMIT_KEY | OffsetCommitKey::KEY => {
                let key = offset_key(key)?;
                let value = value.map(read::<OffsetCommitValue>).transpose()?;
                if let Some(group) = self.groups.get_mut(&key.group) {
                    group.offsets.overwrite_pending(&key.topic, key.partition, value.is_none());
                }
                self.replay_offset(key, value.as_ref().map(OffsetCommitValue::committed));
            }
            GroupMetadataKey::KEY => {
                let key = GroupMetadataKey::decode(0, key)?;
                // As in Kafka, this ends a group of another type with the same name.
                self.carried.forget(&key.group);
                match value {
                    Some(value) => {
                        self.replay_group(&key.group, read::<GroupMetadataValue>(value)?)?;
                        let group = self.group(&key.group);
                        group.record = Slot::loaded(Bytes::copy_from_slice(value));
                    }
                    None => self.replay_group_end(&key.group),
                }
            }
            kind => {
                match group_of(whole_key) {
                    Some(group) => self.carried.load(group, whole_key, value),
                    None => self.must_stay = true,
                }
                return Ok(Replayed::Skipped { kind });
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
        self.records += 1;
        self.log_bytes += log_bytes(key, Some(value)) as u64;
        let key = offset_key(body)?;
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

    /// Marks the log as not replaceable, because it has data that only it knows, such as open transactions.
    pub fn keep_log(&mut self) {
        self.must_stay = true;
    }

    /// Whether the log can never be shortened, and so grows.
    pub fn must_keep_log(&self) -> bool {
        self.must_stay || self.carried.too_many || !self.transactions.is_empty()
    }

    /// Everything was read. All sessions start anew, so that members have time to find this coordinator.
    pub fn finish(self, config: Config, now: Now, effects: &mut Vec<Effect>) -> Groups {
        let ids: Vec<Text> = self.groups.keys().cloned().collect();
        let rewrite = Rewrite::new(self.bytes_left(), self.must_keep_log());
        let mut writes = Writes::new(self.log_bytes);
        if let Some(keys) = self.uncommitted {
            assert!(writes.begin(Then::Loaded(keys)) == WriteId::UNCOMMITTED, "it is the first");
        }
        let mut groups = Groups::new(config, self.groups, self.carried, writes, rewrite, now);
        groups.transactions = self.transactions;
        // The members of unsupported groups are unknown. The retention of their offsets starts now.
        for id in groups.carried.groups() {
            if let Some(group) = groups.by_id.get_mut(id) {
                group.state_since = Some(now.wall);
            }
        }
        for id in ids {
            groups.with_group(now, &id, effects, |group, turn| {
                for member in group.roster.ids_where(|_| true) {
                    group.hear_from(&member, turn.now.clock);
                }
                // If `group.max.size` was lowered, a rebalance refuses the members that join last (KIP-389).
                if group.roster.len() > turn.config.members_max() {
                    group.prepare_rebalance(turn);
                }
            });
        }
        groups
    }

    /// An estimate of the bytes that are still needed, from the number of records that are.
    fn bytes_left(&self) -> u64 {
        let offsets: usize = self.groups.values().map(|group| group.offsets.len()).sum();
        let left = offsets + self.groups.len() + self.carried.len();
        self.log_bytes / self.records.max(1) * left as u64
    }

    fn replay_offset(&mut self, key: OffsetKey, value: Option<Committed>) {
        if value.is_none() && self.uncommitted.is_none() {
            if let Some(group) = self.groups.get_mut(&key.group) {
                group.offsets.unload(&key.topic, key.partition);
            }
            return;
        }
        // A group without members may have no record of its own.
        let new = || Group::new(key.group.clone(), Timestamp::NONE);
        let offsets = &mut self.groups.entry(key.group.clone()).or_insert_with(new).offsets;
        if let Some(uncommitted) = &mut self.uncommitted {
            let is_listed = offsets.awaits(&key.topic, key.partition, WriteId::UNCOMMITTED);
            offsets.begin(&key.topic, key.partition, WriteId::UNCOMMITTED, value);
            uncommitted.extend((!is_listed).then_some(key));
        } else if let Some(value) = value {
            offsets.load(&key.topic, key.partition, value);
        }
    }

    fn replay_group(&mut self, id: &str, value: GroupMetadataValue) -> Result<(), ReplayError> {
        let contradiction = || ReplayError::Contradiction { group: Text::from(id) };
        let offsets = self.groups.remove(id).map(|group| group.offsets).unwrap_or_default();
        let mut group = Group::new(Text::from(id), Timestamp::NONE);
        group.offsets = offsets;
        group.generation = value.generation;
        let protocol_type = Text::from(value.protocol_type);
        group.protocol_type = Some(protocol_type).filter(|name| !name.is_empty());
        group.protocol = value.protocol.map(Text::from);
        group.leader = value.leader.map(Text::from);
        group.state_since = (value.current_state_timestamp != -1)
            .then_some(Timestamp(value.current_state_timestamp));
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
            if !group.leader.as_ref().is_some_and(|leader| group.roster.contains(leader)) {
                group.leader = group.roster.iter().next().map(|(id, _)| id.clone());
            }
        }
        group.subscribed = group.find_subscribed();
        self.groups.insert(group.id.clone(), group);
        Ok(())
    }

    /// Applies a group's tombstone. Its offsets normally have tombstones of their own. If one has not, it stays
    /// in a group without members, so that it can expire.
    fn replay_group_end(&mut self, id: &str) {
        let Some(group) = self.groups.remove(id) else { return };
        if !group.offsets.is_empty() {
            let rest = Group { offsets: group.offsets, ..Group::new(group.id, Timestamp::NONE) };
            self.groups.insert(rest.id.clone(), rest);
        }
    }

    fn group(&mut self, id: &str) -> &mut Group {
        let id = Text::from(id);
        self.groups.entry(id.clone()).or_insert_with(|| Group::new(id, Timestamp::NONE))
    }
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

fn offset_key(body: &[u8]) -> Result<OffsetKey, ReplayError> {
    let OffsetCommitKey { group, topic, partition, .. } = OffsetCommitKey::decode(0, body)?;
    Ok(OffsetKey { group: group.into(), topic: topic.into(), partition })
}

fn numbered(bytes: &[u8]) -> Result<(i16, &[u8]), ReplayError> {
    let (number, rest) = bytes.split_first_chunk().ok_or(ReplayError::Unnamed)?;
    Ok((i16::from_be_bytes(*number), rest))
}

fn read<M: Message>(value: &[u8]) -> Result<M, ReplayError> {
    let (version, body) = numbered(value)?;
    Ok(M::decode(version, body)?)
}
