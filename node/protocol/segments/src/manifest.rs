//! What a manifest says about its segment. `json.rs` reads and writes it.

use crate::chunks::Chunks;
use crate::keyring::WrappedKey;
use crate::names::{Part, SegmentId};
use flowstone_types::{LeaderEpoch, NodeId, Offset, PartitionId, Timestamp};
use serde::{Deserialize, Serialize};
use std::ops::Range;

/// The largest manifest that is read. Most have about 1 kB, and the longest list of chunk sizes has 1.4 MB.
pub const MANIFEST_BYTES_MAX: usize = 4 << 20;

/// The description of an uploaded segment.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Manifest {
    /// Which records the segment has.
    pub metadata: SegmentMetadata,
    /// The layout of the `.log` object.
    pub chunks: Chunks,
    /// The positions in the `.indexes` object. An empty index has an empty range, which a store cannot be asked for.
    pub indexes: Indexes<Range<u64>>,
    /// The segment's key, if it is encrypted.
    pub key: Option<WrappedKey>,
}

impl Manifest {
    /// Whether the segment has a transaction index with entries.
    pub fn has_aborted(&self) -> bool {
        self.indexes.transaction.as_ref().is_some_and(|it| !it.is_empty())
    }

    /// The sizes of the other two objects.
    pub fn object_bytes(&self) -> [(Part, u64); 2] {
        let indexes = self.indexes.all().map(|range| range.end).max().unwrap_or(0);
        [(Part::Log, self.chunks.stored_bytes()), (Part::Indexes, indexes)]
    }
}

/// Kafka's `RemoteLogSegmentMetadata`.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct SegmentMetadata {
    /// The partition.
    pub partition: PartitionId,
    /// The base offset, and the id of the upload.
    pub segment: SegmentId,
    /// The base offset of the next segment. Kafka's `endOffset` is one less.
    pub end: Offset,
    /// The largest timestamp, which counts for retention.
    pub max_timestamp: Timestamp,
    /// The broker that uploaded the segment.
    pub broker: NodeId,
    /// When the upload began.
    pub uploaded: Timestamp,
    /// Each leader epoch with its first offset in the segment, in their order. Never empty. The first offset is above
    /// the base offset if the log started inside the segment. An epoch without records has the offset of the next.
    pub epochs: Vec<(LeaderEpoch, Offset)>,
}

/// One value for each file that is uploaded with a segment. The files have Kafka's formats.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Indexes<T> {
    /// `.index`.
    pub offset: T,
    /// `.timeindex`.
    pub timestamp: T,
    /// The `.snapshot` at the segment's end.
    pub producer_snapshot: T,
    /// `leader-epoch-checkpoint`, from the log start to the segment's end.
    pub leader_epoch: T,
    /// `.txnindex`, if the segment has one.
    pub transaction: Option<T>,
}

impl<T> Indexes<T> {
    /// The values, in the order of the `.indexes` object.
    pub fn all(&self) -> impl Iterator<Item = &T> {
        let required = [&self.offset, &self.timestamp, &self.producer_snapshot, &self.leader_epoch];
        required.into_iter().chain(&self.transaction)
    }

    /// Converts the values, in the same order.
    pub fn map<U>(&self, mut convert: impl FnMut(&T) -> U) -> Indexes<U> {
        Indexes {
            offset: convert(&self.offset),
            timestamp: convert(&self.timestamp),
            producer_snapshot: convert(&self.producer_snapshot),
            leader_epoch: convert(&self.leader_epoch),
            transaction: self.transaction.as_ref().map(convert),
        }
    }
}
