//! The last unclean election of a tiered partition.
//!
//! The store keeps the records that such an election has lost. Without its epoch, a later leader would take them for a sign of restored
//! disks. It is a tagged field of the partition's records, which Apache Kafka skips.

use crate::Partition;
use bytes::Bytes;
use flowstone_schema::UnknownTags;
use flowstone_schema::extensions::UNCLEAN_EPOCH;
use flowstone_types::LeaderEpoch;

impl Partition {
    /// Adds the field to the `tags` of a change that elects a leader uncleanly.
    pub fn add_unclean_epoch(&self, tags: &mut UnknownTags) {
        write(LeaderEpoch(self.leader_epoch.0 + 1), tags);
    }
}

pub(crate) fn write(epoch: LeaderEpoch, tags: &mut UnknownTags) {
    tags.insert(UNCLEAN_EPOCH, Bytes::copy_from_slice(&epoch.0.to_be_bytes()));
}

pub(crate) fn read(tags: &UnknownTags) -> Option<LeaderEpoch> {
    Some(LeaderEpoch(i32::from_be_bytes(*tags.get(UNCLEAN_EPOCH)?.first_chunk()?)))
}
