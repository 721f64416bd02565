//! A remote segment, and how much of it belongs to a log.

use alloc::boxed::Box;
use core::ops::Range;
use flowstone_segments::{Manifest, SegmentId, StartMarker};
use flowstone_types::{LeaderEpoch, Offset, Timestamp, Uuid};

/// What the catalogue keeps of a manifest.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Summary {
    /// The base of the next segment on the broker that uploaded it.
    pub end: Offset,
    /// Bytes of batches.
    pub bytes: u64,
    /// The size of its `.log` and `.indexes` objects together.
    pub stored_bytes: u64,
    /// What retention by time goes by.
    pub largest_timestamp: Timestamp,
    /// Whether it has a transaction index with entries.
    pub has_aborted: bool,
    /// Its leader epochs with their first offsets, the oldest first.
    pub epochs: Box<[(LeaderEpoch, Offset)]>,
}

impl Summary {
    /// The summary of a manifest.
    pub fn of(manifest: &Manifest) -> Self {
        let metadata = &manifest.metadata;
        Self {
            end: metadata.end,
            bytes: manifest.chunks.segment_bytes(),
            stored_bytes: manifest.object_bytes().iter().map(|(_, bytes)| bytes).sum(),
            largest_timestamp: metadata.max_timestamp,
            has_aborted: manifest.has_aborted(),
            epochs: metadata.epochs.iter().copied().filter(|it| it.1 < metadata.end).collect(),
        }
    }

    /// The epoch of its last record.
    pub fn last_epoch(&self) -> LeaderEpoch {
        self.epochs.last().map_or(LeaderEpoch::NONE, |(epoch, _)| *epoch)
    }

    /// The segment as a part of a log that has its records up to `end`.
    pub fn up_to(&self, id: SegmentId, end: Offset) -> RemoteSegment {
        RemoteSegment {
            base: id.start,
            id: id.id,
            end,
            bytes: share(self.bytes, id.start..self.end, id.start..end),
            largest_timestamp: self.largest_timestamp,
            has_aborted: self.has_aborted,
        }
    }
}

/// A remote segment, as far as it belongs to a log. Segments overlap, because replicas roll at different offsets.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct RemoteSegment {
    /// Its base offset, which may be below the log start.
    pub base: Offset,
    /// The id of its upload.
    pub id: Uuid,
    /// Records from here on are not the log's. An unclean election leaves such records.
    pub end: Offset,
    /// Bytes of batches. An estimate if it has such records.
    pub bytes: u64,
    /// The largest timestamp of all its records.
    pub largest_timestamp: Timestamp,
    /// Whether it has a transaction index with entries.
    pub has_aborted: bool,
}

impl RemoteSegment {
    /// What names its objects.
    pub const fn segment_id(&self) -> SegmentId {
        SegmentId { start: self.base, id: self.id }
    }

    /// About how many of its bytes are at or after `offset`.
    pub fn bytes_from(&self, offset: Offset) -> u64 {
        share(self.bytes, self.base..self.end, offset..self.end)
    }
}

/// The bytes of the offsets `part`, if the offsets `whole` have `bytes` and all records have one size.
pub(crate) fn share(bytes: u64, whole: Range<Offset>, part: Range<Offset>) -> u64 {
    let count = (part.end.min(whole.end).0 - part.start.max(whole.start).0).max(0);
    (u128::from(bytes) * count as u128 / (whole.end.0 - whole.start.0).max(1) as u128) as u64
}

/// The leader epochs of a log, from its start to its end.
#[derive(Clone, Copy, Debug)]
pub struct History<'a> {
    /// Each epoch with its first offset, the oldest first.
    pub epochs: &'a [(LeaderEpoch, Offset)],
    /// The log end offset.
    pub end: Offset,
}

impl History<'_> {
    /// Where the segment stops to agree with the log. Two logs that have a record of one epoch at one offset are equal up to
    /// there (KIP-101), so the latest common epoch decides.
    pub fn agrees_until(&self, segment: &Summary) -> Option<Offset> {
        let mut end = segment.end;
        for (epoch, start) in segment.epochs.iter().rev() {
            if self.epochs.binary_search_by_key(epoch, |it| it.0).is_ok() {
                return Some(end.min(self.end_of(*epoch)));
            }
            end = end.min(*start);
        }
        None
    }

    /// The epoch of the record before `offset`. `None` if the log has no such record.
    pub fn epoch_before(&self, offset: Offset) -> Option<LeaderEpoch> {
        self.epochs.iter().rfind(|it| it.1 < offset).map(|it| it.0)
    }

    /// The log start that a marker proves. Its writer has deleted no record of a later epoch.
    pub fn start_by(&self, marker: StartMarker) -> Offset {
        marker.offset.min(self.end_of(marker.epoch))
    }

    fn end_of(&self, epoch: LeaderEpoch) -> Offset {
        let later = self.epochs.partition_point(|it| it.0 <= epoch);
        self.epochs.get(later).map_or(self.end, |it| it.1.min(self.end))
    }
}
