//! The records of share groups in `__consumer_offsets`, byte for byte Kafka's, and their replay.

use super::group::{Current, Member, Metadata, Partitions, ShareGroup, TopicState};
use crate::consumer::{EntryKey, by_topic, entry_key};
use crate::load::{ReplayError, read};
use crate::members::Epochs;
use crate::records::{GroupMetadataKey, Record, bare_key, versioned};
use crate::request::Text;
use alloc::collections::{BTreeMap, BTreeSet};
use alloc::string::{String, ToString};
use alloc::sync::Arc;
use alloc::vec::Vec;
use bytes::Bytes;
use flowstone_schema::{DecodeError, Message, schema};
use flowstone_types::{Instant, PartitionId, Timestamp, Uuid};

schema! {
    /// What a member of a share group has said about itself.
    message ShareGroupMemberMetadataValue = 10, versions 0..=0, flexible 0 {
        /// `client.rack`.
        rack_id: Option<String>,
        /// The client id.
        client_id: String,
        /// The client's address.
        client_host: String,
        /// The subscribed topics, sorted.
        subscribed_topic_names: Vec<String>,
    }

    /// The epoch of a share group.
    message ShareGroupMetadataValue = 11, versions 0..=0, flexible 0 {
        /// The group epoch.
        epoch: i32,
        /// The hash of the subscribed topics.
        metadata_hash: i64,
    }

    /// The epoch of a share group's target assignment.
    message ShareGroupTargetAssignmentMetadataValue = 12, versions 0..=0, flexible 0 {
        /// The assignment epoch.
        assignment_epoch: i32,
        /// When the assignment was computed, or 0.
        assignment_timestamp: i64 [tag(0)],
    }

    /// The target of a member of a share group.
    message ShareGroupTargetAssignmentMemberValue = 13, versions 0..=0, flexible 0 {
        /// The partitions.
        topic_partitions: Vec<SharedPartitions>,
    }

    /// The partitions of one topic.
    struct SharedPartitions {
        /// The topic's id.
        topic_id: Uuid,
        /// The partition indexes.
        partitions: Vec<i32>,
    }

    /// The epoch and the partitions of a member of a share group.
    message ShareGroupCurrentMemberAssignmentValue = 14, versions 0..=0, flexible 0 {
        /// The member epoch.
        member_epoch: i32,
        /// The epoch before the last change.
        previous_member_epoch: i32,
        /// Always 0: the member is stable.
        state: i8,
        /// The partitions.
        assigned_partitions: Vec<SharedPartitions>,
    }

    /// The partitions for which share coordinators have state of a group.
    message ShareGroupStatePartitionMetadataValue = 15, versions 0..=0, flexible 0 {
        /// The partitions whose state is being initialized.
        initializing_topics: Vec<TopicPartitionsInfo>,
        /// The partitions that have state.
        initialized_topics: Vec<TopicPartitionsInfo>,
        /// The topics whose state is being deleted.
        deleting_topics: Vec<TopicInfo>,
    }

    /// The partitions of one topic, with its name.
    struct TopicPartitionsInfo {
        /// The topic's id.
        topic_id: Uuid,
        /// The topic's name.
        topic_name: String,
        /// The partition indexes.
        partitions: Vec<i32>,
    }

    /// A topic.
    struct TopicInfo {
        /// The topic's id.
        topic_id: Uuid,
        /// The topic's name.
        topic_name: String,
    }
}

const MEMBER: i16 = ShareGroupMemberMetadataValue::KEY;
const GROUP: i16 = ShareGroupMetadataValue::KEY;
const TARGET_EPOCH: i16 = ShareGroupTargetAssignmentMetadataValue::KEY;
const TARGET: i16 = ShareGroupTargetAssignmentMemberValue::KEY;
const CURRENT: i16 = ShareGroupCurrentMemberAssignmentValue::KEY;
const TOPICS: i16 = ShareGroupStatePartitionMetadataValue::KEY;

/// The key of a record, without the group.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) enum Key {
    Group,
    Member(Text),
    TargetEpoch,
    Target(Text),
    Current(Text),
    Topics,
}

impl Key {
    /// Reads the group and the key. `None` if the type is not one of a share group.
    pub fn read(kind: i16, body: &[u8]) -> Option<Result<(Text, Self), DecodeError>> {
        let of_group =
            |key: Self| GroupMetadataKey::decode(0, body).map(|it| (it.group.into(), key));
        let of_member = |key: fn(Text) -> Self| {
            EntryKey::decode(0, body).map(|it| (it.group.into(), key(it.entry.into())))
        };
        Some(match kind {
            GROUP => of_group(Self::Group),
            MEMBER => of_member(Self::Member),
            TARGET_EPOCH => of_group(Self::TargetEpoch),
            TARGET => of_member(Self::Target),
            CURRENT => of_member(Self::Current),
            TOPICS => of_group(Self::Topics),
            _ => return None,
        })
    }

    fn write(&self, group: &str) -> Bytes {
        let (kind, member) = match self {
            Self::Group => return bare_key(GROUP, group),
            Self::TargetEpoch => return bare_key(TARGET_EPOCH, group),
            Self::Topics => return bare_key(TOPICS, group),
            Self::Member(member) => (MEMBER, member),
            Self::Target(member) => (TARGET, member),
            Self::Current(member) => (CURRENT, member),
        };
        entry_key(kind, group, member)
    }

    pub fn tombstone(&self, group: &str) -> Record {
        Record::tombstone(self.write(group))
    }

    fn with(&self, group: &str, value: &impl Message) -> Record {
        Record { key: self.write(group), value: Some(versioned(value, 0)) }
    }
}

pub(super) fn group_epoch(group: &str, epochs: &Epochs) -> Record {
    let value = ShareGroupMetadataValue {
        epoch: epochs.group,
        metadata_hash: epochs.metadata_hash,
        ..Default::default()
    };
    Key::Group.with(group, &value)
}

pub(super) fn target_epoch(group: &str, epochs: &Epochs) -> Record {
    let value = ShareGroupTargetAssignmentMetadataValue {
        assignment_epoch: epochs.assignment,
        assignment_timestamp: epochs.assigned_at.0.max(0),
        ..Default::default()
    };
    Key::TargetEpoch.with(group, &value)
}

pub(super) fn member(group: &str, id: &Text, member: &Metadata) -> Record {
    let value = ShareGroupMemberMetadataValue {
        rack_id: member.rack.as_deref().map(String::from),
        client_id: member.client_id.to_string(),
        client_host: member.client_host.to_string(),
        subscribed_topic_names: member.topics.iter().map(ToString::to_string).collect(),
        ..Default::default()
    };
    Key::Member(id.clone()).with(group, &value)
}

pub(super) fn target(group: &str, id: &Text, target: &Partitions) -> Record {
    let value = ShareGroupTargetAssignmentMemberValue {
        topic_partitions: listed(target),
        ..Default::default()
    };
    Key::Target(id.clone()).with(group, &value)
}

pub(super) fn current(group: &str, id: &Text, current: &Current) -> Record {
    let value = ShareGroupCurrentMemberAssignmentValue {
        member_epoch: current.epoch,
        previous_member_epoch: current.previous_epoch,
        assigned_partitions: listed(current.assigned.keys()),
        ..Default::default()
    };
    Key::Current(id.clone()).with(group, &value)
}

pub(super) fn topics(group: &str, topics: &BTreeMap<Uuid, TopicState>) -> Record {
    let mut value = ShareGroupStatePartitionMetadataValue::default();
    for (id, state) in topics {
        let info = |indexes: &BTreeSet<i32>| {
            (!indexes.is_empty()).then(|| TopicPartitionsInfo {
                topic_id: *id,
                topic_name: state.name.to_string(),
                partitions: indexes.iter().copied().collect(),
                ..Default::default()
            })
        };
        value.initializing_topics.extend(info(&state.initializing));
        value.initialized_topics.extend(info(&state.initialized));
        if state.is_deleting {
            let topic_name = state.name.to_string();
            value.deleting_topics.push(TopicInfo {
                topic_id: *id,
                topic_name,
                ..Default::default()
            });
        }
    }
    Key::Topics.with(group, &value)
}

fn listed<'a>(partitions: impl IntoIterator<Item = &'a PartitionId>) -> Vec<SharedPartitions> {
    let topic =
        |(topic_id, partitions)| SharedPartitions { topic_id, partitions, ..Default::default() };
    by_topic(partitions).into_iter().map(topic).collect()
}

impl ShareGroup {
    /// The tombstones that end the group, in the order that Kafka's loader demands.
    pub fn tombstones(&self) -> Vec<Record> {
        let members = || self.members().keys().cloned();
        let keys = (members().map(Key::Current))
            .chain(members().map(Key::Target))
            .chain([Key::TargetEpoch])
            .chain(members().map(Key::Member))
            .chain([Key::Topics, Key::Group]);
        keys.map(|key| key.tombstone(&self.id)).collect()
    }

    /// Applies a record, in any order: compaction may have removed the records before it. The caller handles the
    /// tombstone of the group.
    pub fn replay(&mut self, key: &Key, value: Option<&[u8]>) -> Result<(), ReplayError> {
        self.wake = Instant::default(); // The first tick starts the members' sessions.
        match (key, value) {
            (Key::Group | Key::TargetEpoch, None) => {}
            (Key::Group, Some(value)) => {
                let value: ShareGroupMetadataValue = read(value)?;
                self.whole.epochs.group = value.epoch;
                self.whole.epochs.metadata_hash = value.metadata_hash;
            }
            (Key::TargetEpoch, Some(value)) => {
                let value: ShareGroupTargetAssignmentMetadataValue = read(value)?;
                self.whole.epochs.assignment = value.assignment_epoch;
                self.whole.epochs.assigned_at = Timestamp(value.assignment_timestamp);
            }
            (Key::Topics, value) => {
                let value = value.map(read).transpose()?.unwrap_or_default();
                self.whole.topics = Arc::new(read_topics(value));
            }
            (Key::Member(id), None) => _ = self.put(id, None),
            (Key::Target(id) | Key::Current(id), None) if !self.members().contains_key(id) => {}
            (Key::Member(id), Some(value)) => {
                let value: ShareGroupMemberMetadataValue = read(value)?;
                let metadata = Metadata {
                    rack: value.rack_id.map(Text::from),
                    client_id: value.client_id.into(),
                    client_host: value.client_host.into(),
                    topics: value.subscribed_topic_names.into_iter().map(Text::from).collect(),
                };
                self.update(id, |member| member.metadata = Arc::new(metadata));
            }
            (Key::Target(id), value) => {
                let value: Option<ShareGroupTargetAssignmentMemberValue> =
                    value.map(read).transpose()?;
                let target = value.map(|value| Arc::new(read_partitions(value.topic_partitions)));
                self.update(id, |member| member.target = target);
            }
            (Key::Current(id), value) => {
                let value: ShareGroupCurrentMemberAssignmentValue =
                    value.map(read).transpose()?.unwrap_or_default();
                let current = Current {
                    epoch: value.member_epoch,
                    previous_epoch: value.previous_member_epoch,
                    assigned: read_partitions(value.assigned_partitions)
                        .into_iter()
                        .map(|it| (it, 0))
                        .collect(),
                    ..Current::default()
                };
                self.update(id, |member| member.current = Arc::new(current));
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

fn read_partitions(topics: Vec<SharedPartitions>) -> Partitions {
    let each = |SharedPartitions { topic_id: topic, partitions, .. }| {
        partitions.into_iter().map(move |index| PartitionId { topic, index })
    };
    topics.into_iter().flat_map(each).collect()
}

fn read_topics(value: ShareGroupStatePartitionMetadataValue) -> BTreeMap<Uuid, TopicState> {
    let mut topics = BTreeMap::new();
    let named = |name: String| TopicState { name: name.into(), ..TopicState::default() };
    for info in value.initializing_topics {
        let state = topics.entry(info.topic_id).or_insert(named(info.topic_name));
        state.initializing.extend(info.partitions);
    }
    for info in value.initialized_topics {
        let state = topics.entry(info.topic_id).or_insert(named(info.topic_name));
        state.initialized.extend(info.partitions);
    }
    for info in value.deleting_topics {
        topics.entry(info.topic_id).or_insert(named(info.topic_name)).is_deleting = true;
    }
    topics
}
