//! Marks: facts about partitions that a frame records besides its entries. The marks follow the
//! heads of the entries.
//!
//! Only frames with marks have version 3. So a release that does not know marks can read any
//! journal without marks. Such a release mistakes a last frame with marks for a torn write, so a
//! downgrade needs a clean stop.

use alloc::collections::BTreeMap;
use alloc::vec::Vec;

use flowstone_types::{PartitionId, Uuid};

use super::{FRAME_ALIGN_BYTES, FRAME_HEAD_BYTES, Frame, FrameEntry, Stamp, seal_frame};

pub(super) const MAGIC: [u8; 8] = *b"FSJRNL\0\x03";
/// Bytes of a mark: topic id, partition, kind.
pub const MARK_BYTES: usize = 16 + 4 + 1;
/// The most marks that fit into a one-page frame without entries.
pub const MARKS_MAX: usize = (FRAME_ALIGN_BYTES - FRAME_HEAD_BYTES) / MARK_BYTES;

/// A fact that a frame records about one partition.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Mark {
    /// The partition's entries in the earlier frames of this file are void.
    Cut = 0,
    /// The partition is being deleted. A replay does not create its directory for the earlier
    /// frames of this file.
    Deleted = 1,
    /// The partition's entries in this frame have [`Missing::Segment`].
    NewSegment = 2,
    /// The partition's entries in this frame have [`Missing::Directory`].
    NewDirectory = 3,
}

/// The files that were not on stable storage yet when an entry was written. A replay creates them.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub enum Missing {
    /// Nothing: the segment's file was on stable storage.
    Nothing,
    /// The segment's file.
    Segment,
    /// The segment's file, the partition's directory, and its topic id.
    Directory,
}

impl Missing {
    /// The mark that such an entry needs.
    pub const fn mark(self) -> Option<Mark> {
        match self {
            Self::Nothing => None,
            Self::Segment => Some(Mark::NewSegment),
            Self::Directory => Some(Mark::NewDirectory),
        }
    }
}

impl Mark {
    /// This mark for a partition.
    pub fn encode(self, partition: PartitionId) -> [u8; MARK_BYTES] {
        let mut bytes = [self as u8; MARK_BYTES];
        bytes[..16].copy_from_slice(&partition.topic.to_bytes());
        bytes[16..20].copy_from_slice(&partition.index.to_be_bytes());
        bytes
    }

    pub(super) fn decode(bytes: &[u8; MARK_BYTES]) -> Option<(PartitionId, Self)> {
        let topic = Uuid::from_bytes(*bytes.first_chunk()?);
        let index = i32::from_be_bytes(*bytes[16..].first_chunk()?);
        let all = [Self::Cut, Self::Deleted, Self::NewSegment, Self::NewDirectory];
        Some((PartitionId { topic, index }, *all.get(usize::from(bytes[20]))?))
    }
}

/// As [`seal_frame`], for `heads` that end with at least one mark.
pub fn seal_marked_frame(heads: &mut [u8], len: usize, stamp: Stamp, entries: u32) {
    seal_frame(heads, len, stamp, entries);
    heads[..8].copy_from_slice(&MAGIC);
}

/// A frame that has only marks.
pub fn mark_frame(stamp: Stamp, marks: &[(PartitionId, Mark)]) -> Vec<u8> {
    assert!((1..=MARKS_MAX).contains(&marks.len()));
    let mut frame = alloc::vec![0; FRAME_HEAD_BYTES];
    frame.extend(marks.iter().flat_map(|(partition, mark)| mark.encode(*partition)));
    let len = frame.len();
    seal_marked_frame(&mut frame, len, stamp, 0);
    frame
}

/// Applies the marks of a file's frames to their entries.
pub(super) fn apply(frames: &mut [(u64, Frame)]) {
    // For each partition, the strongest mark in the later frames.
    let mut later = BTreeMap::new();
    let partition = |entry: &FrameEntry| PartitionId { topic: entry.topic_id, index: entry.index };
    for (_, Frame { entries, marks, .. }) in frames.iter_mut().rev() {
        entries.retain(|entry| later.get(&partition(entry)) != Some(&Mark::Cut));
        let own: BTreeMap<PartitionId, Mark> = marks.iter().copied().collect();
        for entry in entries {
            let id = partition(entry);
            entry.missing = match own.get(&id) {
                Some(Mark::NewDirectory) if !later.contains_key(&id) => Missing::Directory,
                Some(Mark::NewDirectory | Mark::NewSegment) => Missing::Segment,
                Some(Mark::Cut | Mark::Deleted) | None => Missing::Nothing,
            };
        }
        for (id, mark) in marks.iter().copied() {
            match mark {
                Mark::Cut => *later.entry(id).or_insert(mark) = mark,
                Mark::Deleted => _ = later.entry(id).or_insert(mark),
                Mark::NewSegment | Mark::NewDirectory => {}
            }
        }
    }
}
