//! The records of consumer groups in `__consumer_offsets`, byte for byte Kafka's, and their replay.

use super::group::{Consumer, ConsumerGroup, Resolved, Values};
use super::member::{Classic, Current, Metadata, PartitionEpochs, Partitions, by_topic};
use crate::load::{ReplayError, read};
use crate::members::Progress;
use crate::modern::{Format, Key, OwnRecords, Previous, RecordTypes};
use crate::request::{Protocol, Text};
use alloc::collections::BTreeSet;
use alloc::string::{String, ToString};
use alloc::sync::Arc;
use alloc::vec::Vec;
use bytes::Bytes;
use flowstone_schema::{
    DecodeError, EncodeError, Encoding, Field, Message, Reader, View, Writer, schema,
};
use flowstone_types::{PartitionId, Timestamp, Uuid};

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

impl Format for Consumer {
    const TYPES: RecordTypes = RecordTypes {
        group: ConsumerGroupMetadataValue::KEY,
        topics: 4,
        member: ConsumerGroupMemberMetadataValue::KEY,
        target_epoch: ConsumerGroupTargetAssignmentMetadataValue::KEY,
        target: ConsumerGroupTargetAssignmentMemberValue::KEY,
        current: ConsumerGroupCurrentMemberAssignmentValue::KEY,
        regex: Some(ConsumerGroupRegularExpressionValue::KEY),
    };

    fn write_group(group: &ConsumerGroup) -> impl Message {
        ConsumerGroupMetadataValue {
            epoch: group.epochs.group,
            metadata_hash: group.epochs.metadata_hash,
            ..Default::default()
        }
    }

    fn write_member(member: &Metadata) -> impl Message {
        let protocol = |protocol: &Protocol| ClassicProtocol {
            name: protocol.name.to_string(),
            metadata: protocol.metadata.clone(),
            ..ClassicProtocol::default()
        };
        ConsumerGroupMemberMetadataValue {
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
        }
    }

    fn write_target(target: &Partitions) -> impl Message {
        let topic = |(topic_id, partitions)| TargetPartitions {
            topic_id,
            partitions,
            ..TargetPartitions::default()
        };
        ConsumerGroupTargetAssignmentMemberValue {
            topic_partitions: by_topic(target).into_iter().map(topic).collect(),
            ..ConsumerGroupTargetAssignmentMemberValue::default()
        }
    }

    fn write_current(current: &Current) -> impl Message {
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
        ConsumerGroupCurrentMemberAssignmentValue {
            member_epoch: current.epoch,
            previous_member_epoch: current.previous_epoch,
            state: current.progress as i8,
            assigned_partitions: listed(&current.assigned),
            partitions_pending_revocation: listed(&current.revoking),
            ..ConsumerGroupCurrentMemberAssignmentValue::default()
        }
    }

    fn own_records(group: &ConsumerGroup, previous: &Previous<Self>) -> OwnRecords {
        let mut records = OwnRecords::default();
        if previous.epochs.has_partition_metadata && !group.epochs.has_partition_metadata {
            records.after_epoch = Some(group.tombstone(&Key::Topics));
        }
        let (old, new) = (&previous.values.regexes, &group.values.regexes);
        if Arc::ptr_eq(old, new) {
            return records;
        }
        for regex in old.keys().chain(new.keys()).collect::<BTreeSet<_>>() {
            let key = Key::Regex(regex.clone());
            records.before_epoch.push(match (old.get(regex), new.get(regex)) {
                (Some(old), Some(new)) if old.topics == new.topics => continue,
                (_, None) => group.tombstone(&key),
                (_, Some(new)) => {
                    let value = ConsumerGroupRegularExpressionValue {
                        topics: new.topics.iter().map(ToString::to_string).collect(),
                        version: new.version,
                        timestamp: new.at.0,
                        ..Default::default()
                    };
                    group.record(&key, &value)
                }
            });
        }
        records
    }

    fn regexes(values: &Values) -> Vec<Text> {
        values.regexes.keys().cloned().collect()
    }

    fn replay_group(group: &mut ConsumerGroup, value: &[u8]) -> Result<(), ReplayError> {
        let value: ConsumerGroupMetadataValue = read(value)?;
        group.epochs.group = value.epoch;
        group.epochs.metadata_hash = value.metadata_hash;
        Ok(())
    }

    fn replay_own(
        group: &mut ConsumerGroup,
        key: &Key,
        value: Option<&[u8]>,
    ) -> Result<(), ReplayError> {
        let Key::Regex(regex) = key else {
            group.epochs.has_partition_metadata = value.is_some();
            return Ok(());
        };
        let value: Option<ConsumerGroupRegularExpressionValue> = value.map(read).transpose()?;
        let resolved = value.map(|value| Resolved {
            topics: Arc::new(value.topics.into_iter().map(Text::from).collect()),
            version: value.version,
            at: Timestamp(value.timestamp),
        });
        group.put_regex(regex, resolved);
        Ok(())
    }

    fn read_member(&self, value: &[u8]) -> Result<Metadata, ReplayError> {
        let value: ConsumerGroupMemberMetadataValue = read(value)?;
        let topics = value.subscribed_topic_names.into_iter().map(Text::from).collect();
        let protocol =
            |it: ClassicProtocol| Protocol { name: it.name.into(), metadata: it.metadata };
        let classic = match value.classic_member_metadata {
            ClassicTag::Absent | ClassicTag::Null => None,
            ClassicTag::Present(classic) => Some(Classic {
                session_timeout_ms: classic.session_timeout_ms,
                protocols: classic.supported_protocols.into_iter().map(protocol).collect(),
            }),
        };
        Ok(Metadata {
            instance: value.instance_id.map(Text::from),
            rack: value.rack_id.map(Text::from),
            client_id: value.client_id.into(),
            client_host: value.client_host.into(),
            topics: self.subscriptions.shared(Arc::new(topics)),
            regex: value.subscribed_topic_regex.unwrap_or_default().into(),
            rebalance_timeout_ms: value.rebalance_timeout_ms,
            assignor: value.server_assignor.map(Text::from),
            classic,
        })
    }

    fn read_target(value: &[u8]) -> Result<Partitions, ReplayError> {
        let value: ConsumerGroupTargetAssignmentMemberValue = read(value)?;
        let topics = value.topic_partitions.into_iter();
        let each = |TargetPartitions { topic_id: topic, partitions, .. }| {
            partitions.into_iter().map(move |index| PartitionId { topic, index })
        };
        Ok(topics.flat_map(each).collect())
    }

    fn read_current(value: &[u8]) -> Result<Current, ReplayError> {
        let value: ConsumerGroupCurrentMemberAssignmentValue = read(value)?;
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
        Ok(Current {
            epoch: value.member_epoch,
            previous_epoch: value.previous_member_epoch,
            progress: Progress::from_number(value.state),
            assigned: owned(value.assigned_partitions),
            revoking: owned(value.partitions_pending_revocation),
        })
    }
}
