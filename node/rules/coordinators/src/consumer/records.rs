//! The records of consumer groups in `__consumer_offsets`, byte for byte Kafka's, and their replay.

use super::group::{ConsumerGroup, Resolved};
use super::member::{Classic, Current, Member, Metadata, PartitionEpochs, Partitions, by_topic};
use crate::load::{ReplayError, read};
use crate::members::{Epochs, Progress};
use crate::records::{GroupMetadataKey, Record, bare_key, typed, versioned};
use crate::request::{Protocol, Text};
use alloc::string::{String, ToString};
use alloc::sync::Arc;
use alloc::vec::Vec;
use bytes::Bytes;
use flowstone_schema::{
    DecodeError, EncodeError, Encoding, Field, Message, Reader, View, Writer, schema,
};
use flowstone_types::{Instant, PartitionId, Timestamp, Uuid};

schema! {
    /// The key of a record about a member or a regular expression.
    message EntryKey = -1, versions 0..=0, flexible never {
        /// The group.
        group: String,
        /// The member's id, or the regular expression.
        entry: String,
    }
}

schema! {
    /// The epoch of a consumer group.
    message ConsumerGroupMetadataValue = 3, versions 0..=0, flexible 0 {
        /// The group epoch.
        epoch: i32,
        /// The hash of the subscribed topics.
        metadata_hash: i64 [tag(0)],
    }

    /// What a member has said about itself.
    message ConsumerGroupMemberMetadataValue = 5, versions 0..=0, flexible 0 {
        /// `group.instance.id`.
        instance_id: Option<String>,
        /// `client.rack`.
        rack_id: Option<String>,
        /// The client id.
        client_id: String,
        /// The client's address.
        client_host: String,
        /// The subscribed topics, sorted.
        subscribed_topic_names: Vec<String>,
        /// The subscribed regular expression, or empty.
        subscribed_topic_regex: Option<String>,
        /// How long the member may take to revoke partitions.
        rebalance_timeout_ms: i32 = -1,
        /// The assignor that the member asks for.
        server_assignor: Option<String>,
        /// Set if the member uses the classic protocol.
        classic_member_metadata: ClassicTag [tag(0)],
    }

    /// The data of a classic member.
    struct ClassicMemberMetadata {
        /// `session.timeout.ms`.
        session_timeout_ms: i32,
        /// The protocols of its JoinGroup.
        supported_protocols: Vec<ClassicProtocol>,
    }

    /// A protocol of a classic member.
    struct ClassicProtocol {
        /// The assignor's name.
        name: String,
        /// The subscription.
        metadata: Bytes,
    }

    /// The epoch of the target assignment.
    message ConsumerGroupTargetAssignmentMetadataValue = 6, versions 0..=0, flexible 0 {
        /// The assignment epoch.
        assignment_epoch: i32,
        /// When the assignment was computed, or 0.
        assignment_timestamp: i64 [tag(0)],
    }

    /// The target of a member.
    message ConsumerGroupTargetAssignmentMemberValue = 7, versions 0..=0, flexible 0 {
        /// The partitions.
        topic_partitions: Vec<TargetPartitions>,
    }

    /// The partitions of one topic in a target.
    struct TargetPartitions {
        /// The topic's id.
        topic_id: Uuid,
        /// The partition indexes.
        partitions: Vec<i32>,
    }

    /// The epoch and the partitions of a member.
    message ConsumerGroupCurrentMemberAssignmentValue = 8, versions 0..=0, flexible 0 {
        /// The member epoch.
        member_epoch: i32,
        /// The epoch before the last change.
        previous_member_epoch: i32,
        /// 0 if the member is stable, 1 if it must revoke partitions, 2 if it waits for partitions.
        state: i8,
        /// The partitions that the member keeps.
        assigned_partitions: Vec<OwnedPartitions>,
        /// The partitions that the member must revoke.
        partitions_pending_revocation: Vec<OwnedPartitions>,
    }

    /// The partitions of one topic that a member owns.
    struct OwnedPartitions {
        /// The topic's id.
        topic_id: Uuid,
        /// The partition indexes.
        partitions: Vec<i32>,
        /// The epoch in which each partition was assigned. Kafka writes it from 4.3 on.
        assignment_epochs: Option<Vec<i32>> [tag(0)],
    }

    /// The topics of a regular expression.
    message ConsumerGroupRegularExpressionValue = 16, versions 0..=0, flexible 0 {
        /// The topics, sorted.
        topics: Vec<String>,
        /// The metadata offset at which it was resolved.
        version: i64,
        /// When it was resolved.
        timestamp: i64,
    }
}

/// A struct in a tagged field that may be null. Kafka writes that field even if it is null, and with another mark
/// for null than elsewhere.
#[derive(Clone, Default, PartialEq, Debug)]
pub enum ClassicTag {
    /// The record lacks the field.
    #[default]
    Absent,
    /// The member uses the consumer protocol.
    Null,
    /// The member uses the classic protocol.
    Present(ClassicMemberMetadata),
}

impl Field for ClassicTag {
    fn len_min(_: Encoding) -> usize {
        1
    }

    fn write(&self, encoding: Encoding, out: &mut Writer) -> Result<(), EncodeError> {
        out.put(&[matches!(self, Self::Present(_)).into()]);
        match self {
            Self::Present(metadata) => metadata.write(encoding, out),
            Self::Absent | Self::Null => Ok(()),
        }
    }

    fn read(encoding: Encoding, reader: &mut Reader<'_>) -> Result<Self, DecodeError> {
        match reader.array()? {
            [0] => Ok(Self::Null),
            [_] => Field::read(encoding, reader).map(Self::Present),
        }
    }

    fn view(&self) -> View<'_> {
        match self {
            Self::Present(metadata) => metadata.view(),
            Self::Absent | Self::Null => View::Null,
        }
    }

    fn example(version: i16, draw: &mut dyn FnMut() -> u64) -> Self {
        Option::example(version, draw).map_or(Self::Null, Self::Present)
    }
}

const GROUP: i16 = ConsumerGroupMetadataValue::KEY;
const PARTITION_METADATA: i16 = 4;
const MEMBER: i16 = ConsumerGroupMemberMetadataValue::KEY;
const TARGET_EPOCH: i16 = ConsumerGroupTargetAssignmentMetadataValue::KEY;
const TARGET: i16 = ConsumerGroupTargetAssignmentMemberValue::KEY;
const CURRENT: i16 = ConsumerGroupCurrentMemberAssignmentValue::KEY;
const REGEX: i16 = ConsumerGroupRegularExpressionValue::KEY;

/// The key of a record, without the group.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) enum Key {
    Group,
    /// The topics of the group, which Kafka wrote before 4.1. It is only ever deleted.
    PartitionMetadata,
    Member(Text),
    TargetEpoch,
    Target(Text),
    Current(Text),
    Regex(Text),
}

impl Key {
    /// Reads the group and the key. `None` if the type is not one of a consumer group.
    pub fn read(kind: i16, body: &[u8]) -> Option<Result<(Text, Self), DecodeError>> {
        let of_group =
            |key: Self| GroupMetadataKey::decode(0, body).map(|it| (it.group.into(), key));
        let of_entry = |key: fn(Text) -> Self| {
            EntryKey::decode(0, body).map(|it| (it.group.into(), key(it.entry.into())))
        };
        Some(match kind {
            GROUP => of_group(Self::Group),
            PARTITION_METADATA => of_group(Self::PartitionMetadata),
            MEMBER => of_entry(Self::Member),
            TARGET_EPOCH => of_group(Self::TargetEpoch),
            TARGET => of_entry(Self::Target),
            CURRENT => of_entry(Self::Current),
            REGEX => of_entry(Self::Regex),
            _ => return None,
        })
    }

    fn write(&self, group: &str) -> Bytes {
        let (kind, entry) = match self {
            Self::Group => return bare_key(GROUP, group),
            Self::PartitionMetadata => return bare_key(PARTITION_METADATA, group),
            Self::TargetEpoch => return bare_key(TARGET_EPOCH, group),
            Self::Member(member) => (MEMBER, member),
            Self::Target(member) => (TARGET, member),
            Self::Current(member) => (CURRENT, member),
            Self::Regex(regex) => (REGEX, regex),
        };
        entry_key(kind, group, entry)
    }

    pub fn tombstone(&self, group: &str) -> Record {
        Record::tombstone(self.write(group))
    }

    fn with(&self, group: &str, value: &impl Message) -> Record {
        Record { key: self.write(group), value: Some(versioned(value, 0)) }
    }
}

pub(super) fn group_epoch(group: &str, epochs: &Epochs) -> Record {
    let value = ConsumerGroupMetadataValue {
        epoch: epochs.group,
        metadata_hash: epochs.metadata_hash,
        ..ConsumerGroupMetadataValue::default()
    };
    Key::Group.with(group, &value)
}

pub(super) fn target_epoch(group: &str, epochs: &Epochs) -> Record {
    Key::TargetEpoch.with(group, &target_epoch_value(epochs))
}

/// Streams groups have the same value, under another type.
pub(crate) fn target_epoch_value(epochs: &Epochs) -> ConsumerGroupTargetAssignmentMetadataValue {
    ConsumerGroupTargetAssignmentMetadataValue {
        assignment_epoch: epochs.assignment,
        assignment_timestamp: epochs.assigned_at.0.max(0),
        ..ConsumerGroupTargetAssignmentMetadataValue::default()
    }
}

/// The key of a record of type `kind` that is about a member or a regular expression.
pub(crate) fn entry_key(kind: i16, group: &str, entry: &str) -> Bytes {
    typed(kind, &EntryKey { group: group.into(), entry: entry.into(), ..EntryKey::default() })
}

pub(super) fn member(group: &str, id: &Text, member: &Metadata) -> Record {
    let protocol = |protocol: &Protocol| ClassicProtocol {
        name: protocol.name.to_string(),
        metadata: protocol.metadata.clone(),
        ..ClassicProtocol::default()
    };
    let value = ConsumerGroupMemberMetadataValue {
        instance_id: member.instance.as_deref().map(String::from),
        rack_id: member.rack.as_deref().map(String::from),
        client_id: member.client_id.to_string(),
        client_host: member.client_host.to_string(),
        subscribed_topic_names: member.topics.iter().map(ToString::to_string).collect(),
        subscribed_topic_regex: Some(member.regex.to_string()),
        rebalance_timeout_ms: member.rebalance_timeout_ms,
        server_assignor: member.assignor.as_deref().map(String::from),
        classic_member_metadata: member.classic.as_ref().map_or(ClassicTag::Null, |classic| {
            ClassicTag::Present(ClassicMemberMetadata {
                session_timeout_ms: classic.session_timeout_ms,
                supported_protocols: classic.protocols.iter().map(protocol).collect(),
                ..ClassicMemberMetadata::default()
            })
        }),
        ..ConsumerGroupMemberMetadataValue::default()
    };
    Key::Member(id.clone()).with(group, &value)
}

pub(super) fn target(group: &str, id: &Text, target: &Partitions) -> Record {
    let topic = |(topic_id, partitions)| TargetPartitions {
        topic_id,
        partitions,
        ..TargetPartitions::default()
    };
    let value = ConsumerGroupTargetAssignmentMemberValue {
        topic_partitions: by_topic(target).into_iter().map(topic).collect(),
        ..ConsumerGroupTargetAssignmentMemberValue::default()
    };
    Key::Target(id.clone()).with(group, &value)
}

pub(super) fn current(group: &str, id: &Text, current: &Current) -> Record {
    let listed = |owned: &PartitionEpochs| {
        let mut epochs = owned.values().copied();
        let topic = |(topic_id, partitions): (Uuid, Vec<i32>)| OwnedPartitions {
            topic_id,
            assignment_epochs: Some(epochs.by_ref().take(partitions.len()).collect()),
            partitions,
            ..OwnedPartitions::default()
        };
        by_topic(owned.keys()).into_iter().map(topic).collect()
    };
    let value = ConsumerGroupCurrentMemberAssignmentValue {
        member_epoch: current.epoch,
        previous_member_epoch: current.previous_epoch,
        state: current.progress as i8,
        assigned_partitions: listed(&current.assigned),
        partitions_pending_revocation: listed(&current.revoking),
        ..ConsumerGroupCurrentMemberAssignmentValue::default()
    };
    Key::Current(id.clone()).with(group, &value)
}

pub(super) fn regex(group: &str, regex: &Text, resolved: &Resolved) -> Record {
    let value = ConsumerGroupRegularExpressionValue {
        topics: resolved.topics.iter().map(ToString::to_string).collect(),
        version: resolved.version,
        timestamp: resolved.at.0,
        ..ConsumerGroupRegularExpressionValue::default()
    };
    Key::Regex(regex.clone()).with(group, &value)
}

impl ConsumerGroup {
    /// The tombstones that end the group, in the order that Kafka's loader demands.
    pub fn tombstones(&self) -> Vec<Record> {
        let members = || self.members().keys().cloned();
        let keys = (members().map(Key::Current))
            .chain(members().map(Key::Target))
            .chain([Key::TargetEpoch])
            .chain(members().map(Key::Member))
            .chain(self.regexes().keys().cloned().map(Key::Regex))
            .chain([Key::PartitionMetadata, Key::Group]);
        keys.map(|key| key.tombstone(&self.id)).collect()
    }

    /// Applies a record, in any order: compaction may have removed the records before it. The caller handles the
    /// tombstone of the group.
    pub fn replay(&mut self, key: &Key, value: Option<&[u8]>) -> Result<(), ReplayError> {
        self.wake = Instant::default(); // The first tick starts the members' timers.
        match (key, value) {
            (Key::Group | Key::TargetEpoch, None) => {}
            (Key::Group, Some(value)) => {
                let value: ConsumerGroupMetadataValue = read(value)?;
                self.epochs.group = value.epoch;
                self.epochs.metadata_hash = value.metadata_hash;
            }
            (Key::PartitionMetadata, value) => self.epochs.has_partition_metadata = value.is_some(),
            (Key::TargetEpoch, Some(value)) => {
                let value: ConsumerGroupTargetAssignmentMetadataValue = read(value)?;
                self.epochs.assignment = value.assignment_epoch;
                self.epochs.assigned_at = Timestamp(value.assignment_timestamp);
            }
            (Key::Member(id), None) => _ = self.put(id, None),
            (Key::Target(id) | Key::Current(id), None) if !self.members().contains_key(id) => {}
            (Key::Member(id), Some(value)) => {
                let metadata = Arc::new(read_metadata(read(value)?));
                self.update(id, |member| member.metadata = metadata);
            }
            (Key::Target(id), value) => {
                let target = value.map(read).transpose()?.map(read_target).map(Arc::new);
                self.update(id, |member| member.target = target);
            }
            (Key::Current(id), value) => {
                let current = value.map(read).transpose()?.map(read_current).unwrap_or_default();
                self.update(id, |member| member.current = Arc::new(current));
            }
            (Key::Regex(regex), value) => {
                let value: Option<ConsumerGroupRegularExpressionValue> =
                    value.map(read).transpose()?;
                let resolved = value.map(|value| Resolved {
                    topics: Arc::new(value.topics.into_iter().map(Text::from).collect()),
                    version: value.version,
                    at: Timestamp(value.timestamp),
                });
                self.put_regex(regex, resolved);
            }
        }
        Ok(())
    }

    fn update(&mut self, id: &Text, change: impl FnOnce(&mut Member)) {
        let mut member = self.members().get(id).cloned().unwrap_or_default();
        change(&mut member);
        self.put(id, Some(member));
    }
}

fn read_metadata(value: ConsumerGroupMemberMetadataValue) -> Metadata {
    let protocol = |it: ClassicProtocol| Protocol { name: it.name.into(), metadata: it.metadata };
    let classic = match value.classic_member_metadata {
        ClassicTag::Absent | ClassicTag::Null => None,
        ClassicTag::Present(classic) => Some(Classic {
            session_timeout_ms: classic.session_timeout_ms,
            protocols: classic.supported_protocols.into_iter().map(protocol).collect(),
        }),
    };
    Metadata {
        instance: value.instance_id.map(Text::from),
        rack: value.rack_id.map(Text::from),
        client_id: value.client_id.into(),
        client_host: value.client_host.into(),
        topics: value.subscribed_topic_names.into_iter().map(Text::from).collect(),
        regex: value.subscribed_topic_regex.unwrap_or_default().into(),
        rebalance_timeout_ms: value.rebalance_timeout_ms,
        assignor: value.server_assignor.map(Text::from),
        classic,
    }
}

fn read_target(value: ConsumerGroupTargetAssignmentMemberValue) -> Partitions {
    let topics = value.topic_partitions.into_iter();
    let each = |TargetPartitions { topic_id: topic, partitions, .. }| {
        partitions.into_iter().map(move |index| PartitionId { topic, index })
    };
    topics.flat_map(each).collect()
}

fn read_current(value: ConsumerGroupCurrentMemberAssignmentValue) -> Current {
    // As in Kafka, a partition without an epoch of its own counts from the member's epoch.
    let fallback = value.member_epoch.max(0);
    let owned = |topics: Vec<OwnedPartitions>| {
        let mut owned = PartitionEpochs::new();
        for OwnedPartitions { topic_id: topic, partitions, assignment_epochs, .. } in topics {
            let epochs = assignment_epochs.filter(|epochs| epochs.len() == partitions.len());
            let epochs = epochs.into_iter().flatten().chain(core::iter::repeat(fallback));
            owned.extend(
                partitions.into_iter().map(|index| PartitionId { topic, index }).zip(epochs),
            );
        }
        owned
    };
    Current {
        epoch: value.member_epoch,
        previous_epoch: value.previous_member_epoch,
        progress: Progress::from_number(value.state),
        assigned: owned(value.assigned_partitions),
        revoking: owned(value.partitions_pending_revocation),
    }
}
