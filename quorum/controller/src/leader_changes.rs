//! Where in the metadata log each partition got its leader epoch. A broker below that offset cannot know the epoch.
//!
//! Separate because the image lacks these offsets. So every controller notes them while it applies the log, and a new active
//! controller knows the elections of its predecessors. Those before its last loaded snapshot are unknown.

use alloc::collections::BTreeMap;
use flowstone_metadata::MetadataRecord;
use flowstone_metadata::records::NO_LEADER_CHANGE;
use flowstone_types::{Offset, PartitionId, Uuid};

/// The offset of the last new leader epoch, by topic and partition. It has at most one entry for each partition.
#[derive(Clone, Default, Debug)]
pub struct LeaderChanges(BTreeMap<Uuid, BTreeMap<i32, Offset>>);

impl LeaderChanges {
    /// Notes the record at `offset`.
    pub fn note(&mut self, record: &MetadataRecord, offset: Offset) {
        match record {
            MetadataRecord::PartitionRecord(it) => {
                self.0.entry(it.topic_id).or_default().insert(it.partition_id, offset);
            }
            MetadataRecord::PartitionChangeRecord(it) if it.leader != NO_LEADER_CHANGE => {
                self.0.entry(it.topic_id).or_default().insert(it.partition_id, offset);
            }
            MetadataRecord::RemoveTopicRecord(it) => {
                self.0.remove(&it.topic_id);
            }
            _ => {}
        }
    }

    /// The partitions whose leader epoch began after `offset`.
    pub(crate) fn after(&self, offset: Offset) -> impl Iterator<Item = PartitionId> {
        self.0.iter().flat_map(move |(&topic, partitions)| {
            let later = partitions.iter().filter(move |(_, at)| **at > offset);
            later.map(move |(&index, _)| PartitionId { topic, index })
        })
    }

    /// Forgets the changes up to `offset`.
    pub(crate) fn forget(&mut self, offset: Offset) {
        self.0.retain(|_, partitions| {
            partitions.retain(|_, at| *at > offset);
            !partitions.is_empty()
        });
    }
}
