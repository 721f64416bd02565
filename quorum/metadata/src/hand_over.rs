//! The controller's request to leaders that they hand over their partitions.
//!
//! It is a `NoOpRecord` with a tagged field, which Apache Kafka skips. It changes no image and is in no snapshot: it reaches the
//! leaders in a [`Delta`](crate::Delta), and the controller repeats it until they answer.

use crate::raw;
use crate::record::MetadataRecord;
use crate::records::NoOpRecord;
use alloc::vec;
use alloc::vec::Vec;
use flowstone_schema::extensions::HAND_OVER;
use flowstone_schema::{Message, UnknownTags, schema};
use flowstone_types::{LeaderEpoch, NodeId, PartitionId, Uuid};

/// The most partitions in one record: about 40 KB.
const PARTITIONS_MAX: usize = 1_000;

schema! {
    /// The tagged field of a `NoOpRecord`.
    message HandOverField = 0, versions 0..=0, flexible 0 {
        /// The partitions.
        partitions: Vec<LedPartition>,
    }

    /// A partition of [`HandOverField`].
    struct LedPartition {
        /// The id of its topic.
        topic_id: Uuid,
        /// Its index.
        partition_index: i32,
        /// The epoch of the leader that is asked.
        leader_epoch: i32,
        /// The followers that the controller would elect, the best first.
        successors: Vec<i32> [tag(0)],
    }
}

/// The request to one leader.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Request {
    /// The epoch of the leader that is asked.
    pub leader_epoch: LeaderEpoch,
    /// The followers that the controller would elect, the best first.
    pub successors: Vec<NodeId>,
}

/// The records that ask the leaders of these partitions.
pub fn records(leaders: &[(PartitionId, Request)]) -> impl Iterator<Item = MetadataRecord> {
    let partition = |(id, request): &(PartitionId, Request)| LedPartition {
        topic_id: id.topic,
        partition_index: id.index,
        leader_epoch: request.leader_epoch.0,
        successors: raw(&request.successors),
        ..LedPartition::default()
    };
    leaders.chunks(PARTITIONS_MAX).map(move |leaders| {
        let partitions = leaders.iter().map(partition).collect();
        let field = HandOverField { partitions, ..HandOverField::default() };
        let bytes = field.to_vec(0).expect("it has no texts");
        NoOpRecord { unknown_tags: UnknownTags::from(vec![(HAND_OVER, bytes.into())]) }.into()
    })
}

/// The leaders that a record asks. A field that cannot be read counts as missing, as it does in Apache Kafka.
pub fn asked(record: &NoOpRecord) -> impl Iterator<Item = (PartitionId, Request)> + use<> {
    let field = record.unknown_tags.get(HAND_OVER);
    let field = field.and_then(|bytes| HandOverField::decode(0, bytes).ok());
    field.into_iter().flat_map(|field| field.partitions).map(|it| {
        let successors = it.successors.into_iter().map(NodeId).collect();
        let request = Request { leader_epoch: LeaderEpoch(it.leader_epoch), successors };
        (PartitionId { topic: it.topic_id, index: it.partition_index }, request)
    })
}
