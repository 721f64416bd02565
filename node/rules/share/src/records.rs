//! The records of `__share_group_state`, byte for byte Kafka's.
//!
//! A key is its type (i16) and a body. A value is its version (i16) and a body. A snapshot without a value deletes the state.

use crate::state::Key;
use alloc::string::{String, ToString};
use alloc::vec::Vec;
use bytes::Bytes;
use flowstone_schema::{DecodeError, Message, schema};
use flowstone_types::{PartitionId, Uuid};

schema! {
    /// The key of a snapshot or of an update.
    message ShareKey = -1, versions 0..=0, flexible never {
        /// The group.
        group_id: String,
        /// The topic.
        topic_id: Uuid,
        /// The partition's index.
        partition: i32,
    }

    /// The whole state of a share partition.
    message ShareSnapshotValue = 0, versions 0..=0, flexible 0 {
        /// The number of snapshots before this one.
        snapshot_epoch: i32,
        /// The group epoch at which the state was initialized.
        state_epoch: i32,
        /// The leader epoch of the partition's leader.
        leader_epoch: i32,
        /// All records below are done.
        start_offset: i64,
        /// The number of records from the start offset on that are done.
        delivery_complete_count: i32 [tag(0)] = -1,
        /// When the state was first written as a snapshot.
        create_timestamp: i64,
        /// When this record was written.
        write_timestamp: i64,
        /// The records from the start offset on that were delivered.
        state_batches: Vec<StateBatch>,
    }

    /// A change since the last snapshot.
    message ShareUpdateValue = 1, versions 0..=0, flexible 0 {
        /// The epoch of that snapshot.
        snapshot_epoch: i32,
        /// The leader epoch of the partition's leader.
        leader_epoch: i32,
        /// All records below are done. -1 if it has not changed.
        start_offset: i64,
        /// The number of records from the start offset on that are done.
        delivery_complete_count: i32 [tag(0)] = -1,
        /// The records whose state has changed.
        state_batches: Vec<StateBatch>,
    }

    /// Adjacent records in one state.
    struct StateBatch {
        /// The first offset.
        first_offset: i64,
        /// The last offset.
        last_offset: i64,
        /// 0 for available, 2 for acknowledged, 3 for archiving, 4 for archived.
        delivery_state: i8,
        /// How often the records were delivered.
        delivery_count: i16,
    }
}

/// A record cannot be read.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum ReplayError {
    /// The key or value ends before its type or version.
    #[error("a record of share state has no type or version")]
    Unnamed,
    /// The key or value does not match its type and version.
    #[error("a record of share state cannot be read: {0}")]
    Unreadable(#[from] DecodeError),
}

pub(crate) fn write_key(kind: i16, key: &Key) -> Bytes {
    let key = ShareKey {
        group_id: key.group.to_string(),
        topic_id: key.partition.topic,
        partition: key.partition.index,
        ..ShareKey::default()
    };
    numbered(kind, &key)
}

/// A type or a version, and a body of version 0.
pub(crate) fn numbered(number: i16, body: &impl Message) -> Bytes {
    let mut out = number.to_be_bytes().to_vec();
    body.encode(0, &mut out).expect("the length of the group id was checked");
    out.into()
}

pub(crate) fn split(bytes: &[u8]) -> Result<(i16, &[u8]), ReplayError> {
    let (number, rest) = bytes.split_first_chunk().ok_or(ReplayError::Unnamed)?;
    Ok((i16::from_be_bytes(*number), rest))
}

pub(crate) fn read_key(body: &[u8]) -> Result<Key, ReplayError> {
    let ShareKey { group_id, topic_id, partition, .. } = ShareKey::decode(0, body)?;
    Ok(Key { group: group_id.into(), partition: PartitionId { topic: topic_id, index: partition } })
}

pub(crate) fn read_value<M: Message>(value: &[u8]) -> Result<M, ReplayError> {
    let (version, body) = split(value)?;
    Ok(M::decode(version, body)?)
}
