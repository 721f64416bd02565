//! The records of share groups in `__consumer_offsets`, byte for byte Kafka's, and their replay.

use super::group::{Current, Metadata, Partitions, Share, ShareGroup, TopicState};
use crate::consumer::by_topic;
use crate::load::{ReplayError, read};
use crate::modern::{Format, Key, OwnRecords, Previous, RecordTypes};
use crate::request::Text;
use alloc::collections::{BTreeMap, BTreeSet};
use alloc::string::{String, ToString};
use alloc::sync::Arc;
use alloc::vec::Vec;
use flowstone_schema::{Message, schema};
use flowstone_types::{PartitionId, Uuid};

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

impl Format for Share {
    const TYPES: RecordTypes = RecordTypes {
        group: ShareGroupMetadataValue::KEY,
        topics: ShareGroupStatePartitionMetadataValue::KEY,
        member: ShareGroupMemberMetadataValue::KEY,
        target_epoch: ShareGroupTargetAssignmentMetadataValue::KEY,
        target: ShareGroupTargetAssignmentMemberValue::KEY,
        current: ShareGroupCurrentMemberAssignmentValue::KEY,
        regex: None,
    };

    fn write_group(group: &ShareGroup) -> impl Message {
        ShareGroupMetadataValue {
            epoch: group.epochs.group,
            metadata_hash: group.epochs.metadata_hash,
            ..Default::default()
        }
    }

    fn write_member(member: &Metadata) -> impl Message {
        ShareGroupMemberMetadataValue {
            rack_id: member.rack.as_deref().map(String::from),
            client_id: member.client_id.to_string(),
            client_host: member.client_host.to_string(),
            subscribed_topic_names: member.topics.iter().map(ToString::to_string).collect(),
            ..Default::default()
        }
    }

    fn write_target(target: &Partitions) -> impl Message {
        ShareGroupTargetAssignmentMemberValue {
            topic_partitions: listed(target),
            ..Default::default()
        }
    }

    fn write_current(current: &Current) -> impl Message {
        ShareGroupCurrentMemberAssignmentValue {
            member_epoch: current.epoch,
            previous_member_epoch: current.previous_epoch,
            assigned_partitions: listed(current.assigned.keys()),
            ..Default::default()
        }
    }

    fn own_records(group: &ShareGroup, previous: &Previous<Self>) -> OwnRecords {
        let (old, new) = (&previous.values.topics, &group.values.topics);
        let has_changed = !Arc::ptr_eq(old, new) && old != new;
        let last = has_changed.then(|| group.record(&Key::Topics, &write_topics(new)));
        OwnRecords { last, ..OwnRecords::default() }
    }

    fn replay_group(group: &mut ShareGroup, value: &[u8]) -> Result<(), ReplayError> {
        let value: ShareGroupMetadataValue = read(value)?;
        group.epochs.group = value.epoch;
        group.epochs.metadata_hash = value.metadata_hash;
        Ok(())
    }

    fn replay_own(
        group: &mut ShareGroup,
        _: &Key,
        value: Option<&[u8]>,
    ) -> Result<(), ReplayError> {
        let value = value.map(read).transpose()?.unwrap_or_default();
        group.values.topics = Arc::new(read_topics(value));
        Ok(())
    }

    fn read_member(&self, value: &[u8]) -> Result<Metadata, ReplayError> {
        let value: ShareGroupMemberMetadataValue = read(value)?;
        let topics = value.subscribed_topic_names.into_iter().map(Text::from).collect();
        Ok(Metadata {
            rack: value.rack_id.map(Text::from),
            client_id: value.client_id.into(),
            client_host: value.client_host.into(),
            topics: self.subscriptions.shared(Arc::new(topics)),
        })
    }

    fn read_target(value: &[u8]) -> Result<Partitions, ReplayError> {
        let value: ShareGroupTargetAssignmentMemberValue = read(value)?;
        Ok(read_partitions(value.topic_partitions))
    }

    fn read_current(value: &[u8]) -> Result<Current, ReplayError> {
        let value: ShareGroupCurrentMemberAssignmentValue = read(value)?;
        let assigned = read_partitions(value.assigned_partitions);
        Ok(Current {
            epoch: value.member_epoch,
            previous_epoch: value.previous_member_epoch,
            assigned: assigned.into_iter().map(|it| (it, 0)).collect(),
            ..Current::default()
        })
    }
}

fn write_topics(topics: &BTreeMap<Uuid, TopicState>) -> ShareGroupStatePartitionMetadataValue {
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
    value
}

fn listed<'a>(partitions: impl IntoIterator<Item = &'a PartitionId>) -> Vec<SharedPartitions> {
    let topic =
        |(topic_id, partitions)| SharedPartitions { topic_id, partitions, ..Default::default() };
    by_topic(partitions).into_iter().map(topic).collect()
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
