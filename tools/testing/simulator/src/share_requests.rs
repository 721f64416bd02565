//! The requests of a share consumer.

use std::ops::RangeInclusive;

use flowstone_types::PartitionId;
use flowstone_wire::messages::share::{
    AcknowledgedPartition, AcknowledgedTopic, AcknowledgementBatch, AskedGroup, AskedTopic,
    DescribeShareGroupOffsetsRequest, ShareAcknowledgeRequest, ShareFetchRequest,
};
use flowstone_wire::messages::update_features_request::FeatureUpdateKey;
use flowstone_wire::messages::{GroupId, ShareGroupHeartbeatRequest, UpdateFeaturesRequest};
use flowstone_wire::{string, topic_name};

/// The acknowledgement of a record that was processed.
pub const ACCEPT: i8 = 1;
/// That of a record that is to be delivered again.
pub const RELEASE: i8 = 2;
/// That of a record that cannot be processed.
pub const REJECT: i8 = 3;

/// A group, and the id of a member.
#[derive(Clone, Copy)]
pub struct Sharer<'a>(pub &'a str, pub &'a str);

impl Sharer<'_> {
    /// A heartbeat with all fields.
    pub fn heartbeat(self, epoch: i32, topics: &[&str]) -> ShareGroupHeartbeatRequest {
        ShareGroupHeartbeatRequest::default()
            .with_group_id(GroupId(string(self.0)))
            .with_member_id(string(self.1))
            .with_member_epoch(epoch)
            .with_subscribed_topic_names(Some(topics.iter().map(|it| topic_name(it)).collect()))
    }

    /// Acquires records of one partition.
    pub fn fetch(
        self,
        session_epoch: i32,
        id: PartitionId,
        max_wait_ms: i32,
        max_records: i32,
    ) -> ShareFetchRequest {
        let group_id = Some(self.0.into());
        let member_id = Some(self.1.into());
        let topics = topics(id, Vec::new());
        ShareFetchRequest {
            group_id,
            member_id,
            session_epoch,
            max_wait_ms,
            max_records,
            topics,
            ..Default::default()
        }
    }

    /// Acknowledges ranges of offsets, each in one way.
    pub fn acknowledge(
        self,
        session_epoch: i32,
        id: PartitionId,
        ranges: impl IntoIterator<Item = (RangeInclusive<i64>, i8)>,
    ) -> ShareAcknowledgeRequest {
        let batches = ranges.into_iter().map(|(offsets, kind)| {
            let (first_offset, last_offset) = offsets.into_inner();
            AcknowledgementBatch {
                first_offset,
                last_offset,
                types: vec![kind],
                ..Default::default()
            }
        });
        let group_id = Some(self.0.into());
        let member_id = Some(self.1.into());
        let topics = topics(id, batches.collect());
        ShareAcknowledgeRequest { group_id, member_id, session_epoch, topics, ..Default::default() }
    }
}

fn topics(id: PartitionId, batches: Vec<AcknowledgementBatch>) -> Vec<AcknowledgedTopic> {
    let partitions = vec![AcknowledgedPartition { index: id.index, batches, ..Default::default() }];
    vec![AcknowledgedTopic { topic_id: id.topic, partitions, ..Default::default() }]
}

/// Asks for the start offsets and the lag of a group in the first partitions of a topic.
pub fn offsets_request(group: &str, topic: &str, count: i32) -> DescribeShareGroupOffsetsRequest {
    let topic =
        AskedTopic { name: topic.into(), partitions: (0..count).collect(), ..Default::default() };
    let group =
        AskedGroup { group_id: group.into(), topics: Some(vec![topic]), ..Default::default() };
    DescribeShareGroupOffsetsRequest { groups: vec![group], ..Default::default() }
}

/// Raises `share.version` to the level with dead letters. That is refused until all controllers have registered.
pub fn enable_dead_letters() -> UpdateFeaturesRequest {
    let level = FeatureUpdateKey::default().with_feature(string("share.version"));
    UpdateFeaturesRequest::default().with_feature_updates(vec![level.with_max_version_level(2)])
}
