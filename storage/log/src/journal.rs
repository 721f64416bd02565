//! The journal of a log directory: batches that are acknowledged before their segments are flushed.
//!
//! This module is separate because the writer and the recovery must agree on the format. A frame
//! has a head, the heads of its entries, and the bytes of each entry. An entry is an exact copy of
//! a piece of one segment's file. A replay writes those bytes to their position in the segment, so
//! a second replay changes nothing.
//!
//! A frame may also have *marks* (`journal/marks.rs`).
//!
//! A journal's file is reused many times. One *use* lasts from one reset of the file to the next.
//! Invariants:
//! - A frame of an earlier use is never mistaken for a frame of the current use. Each use has a
//!   random generation. Each frame holds the generation, its number in the file, and a checksum
//!   over its heads. The head of each entry holds the checksum of that entry.
//! - A use begins with an empty frame, which is durable before the next frame is written.
//! - A frame records how many frames of its generation were durable before its append began. If one
//!   of those frames is missing, the journal is damaged (see [`Walk`]).

use alloc::string::{String, ToString};
use alloc::vec::Vec;
use core::ops::Range;
use flowstone_types::{Offset, PartitionId, Uuid};

pub mod books;
mod checksum;
mod first;
mod marks;
pub mod size;
#[cfg(test)]
mod tests;
mod walk;

pub use checksum::{checksum, checksum_of_batches};
pub use marks::{MARK_BYTES, MARKS_MAX, Mark, Missing, mark_frame, seal_marked_frame};
pub use walk::{Contents, Next, Walk};

/// The first bytes of a frame: the name and the version of the format.
const MAGIC: [u8; 8] = *b"FSJRNL\0\x02";
/// Bytes of a frame's head: magic, checksum, length of the frame, length of all its heads, generation, number,
/// frames before the append, count of entries.
pub const FRAME_HEAD_BYTES: usize = 8 + 4 + 4 + 4 + 8 + 8 + 8 + 4;
/// Bytes of an entry's head: topic id, partition, segment, position in the segment, position in the
/// frame, length, checksum, end offset, and the length of the topic's name. The name follows.
const ENTRY_HEAD_BYTES: usize = 16 + 4 + 8 + 8 + 4 + 4 + 4 + 8 + 2;
/// The size limit of a frame. A head that claims a larger size is not a frame.
pub const FRAME_BYTES_MAX: usize = 4 << 20;
/// A frame begins at a multiple of this many bytes in its file.
pub const FRAME_ALIGN_BYTES: usize = 4096;

/// The position of the checksum. It covers the bytes after it, up to the end of the heads.
const CHECKSUM_AT: usize = 8;
const COVERED_FROM: usize = CHECKSUM_AT + 4;

/// The place of an entry's bytes in a segment.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Place<'a> {
    /// The topic.
    pub topic_id: Uuid,
    /// The topic's name, which is part of the name of the partition's directory.
    pub topic: &'a str,
    /// The partition.
    pub index: i32,
    /// The base offset of the segment.
    pub segment: Offset,
    /// The position in the segment's file.
    pub position: u64,
}

impl Place<'_> {
    /// The size of the head of an entry for this place.
    pub fn head_bytes(&self) -> usize {
        ENTRY_HEAD_BYTES + self.topic.len()
    }

    /// Writes the head of an entry with this content.
    pub fn write_head(&self, content: &Content, mut put: impl FnMut(&[u8])) {
        let number = |number: usize| u32::try_from(number).expect("below FRAME_BYTES_MAX");
        let name_bytes = u16::try_from(self.topic.len()).expect("a topic's name is short");
        let mut head = [0; ENTRY_HEAD_BYTES];
        head[..16].copy_from_slice(&self.topic_id.to_bytes());
        head[16..20].copy_from_slice(&self.index.to_be_bytes());
        head[20..28].copy_from_slice(&self.segment.0.to_be_bytes());
        head[28..36].copy_from_slice(&self.position.to_be_bytes());
        head[36..40].copy_from_slice(&number(content.bytes.start).to_be_bytes());
        head[40..44].copy_from_slice(&number(content.bytes.len()).to_be_bytes());
        head[44..48].copy_from_slice(&content.checksum.to_be_bytes());
        head[48..56].copy_from_slice(&content.end.0.to_be_bytes());
        head[56..].copy_from_slice(&name_bytes.to_be_bytes());
        put(&head);
        put(self.topic.as_bytes());
    }
}

/// Describes the bytes of an entry.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Content {
    /// Where its bytes are in the frame.
    pub bytes: Range<usize>,
    /// Their [`checksum`].
    pub checksum: u32,
    /// The offset after the last of its batches.
    pub end: Offset,
}

/// Identifies a frame within its file.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Stamp {
    /// Identifies the use of the file.
    pub generation: u64,
    /// The frame's number in that use, from 0.
    pub number: u64,
    /// How many frames of that use were on stable storage, without a gap, when this frame's append
    /// began. Earlier appends that were still in flight do not count.
    pub settled: u64,
}

/// Fills in the head of a frame of `len` bytes. `heads` has [`FRAME_HEAD_BYTES`] of room, followed
/// by the heads of the entries. `entries` is their number.
pub fn seal_frame(heads: &mut [u8], len: usize, stamp: Stamp, entries: u32) {
    assert!(len <= FRAME_BYTES_MAX && heads.len() <= len);
    let number = |number: usize| u32::try_from(number).expect("checked above");
    heads[..8].copy_from_slice(&MAGIC);
    heads[12..16].copy_from_slice(&number(len).to_be_bytes());
    let heads_len = number(heads.len());
    heads[16..20].copy_from_slice(&heads_len.to_be_bytes());
    heads[20..28].copy_from_slice(&stamp.generation.to_be_bytes());
    heads[28..36].copy_from_slice(&stamp.number.to_be_bytes());
    heads[36..44].copy_from_slice(&stamp.settled.to_be_bytes());
    heads[44..48].copy_from_slice(&entries.to_be_bytes());
    let checksum = checksum(&heads[COVERED_FROM..]);
    heads[CHECKSUM_AT..COVERED_FROM].copy_from_slice(&checksum.to_be_bytes());
}

/// The length of the frame that begins with these bytes. `None` if they do not begin a frame.
pub fn frame_len(head: &[u8]) -> Option<usize> {
    if head.len() < FRAME_HEAD_BYTES
        || ![MAGIC, marks::MAGIC, first::MAGIC].contains(head.first_chunk()?)
    {
        return None;
    }
    let len = u32::from_be_bytes(*head[12..].first_chunk()?) as usize;
    (first::FRAME_HEAD_BYTES..=FRAME_BYTES_MAX).contains(&len).then_some(len)
}

/// A frame that was read.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Frame {
    /// The frame's stamp.
    pub stamp: Stamp,
    /// The frame's size in bytes.
    pub len: usize,
    /// The pieces of segments in the frame.
    pub entries: Vec<FrameEntry>,
    /// The frame's marks, each with its partition.
    pub marks: Vec<(PartitionId, Mark)>,
}

/// A piece of a segment.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct FrameEntry {
    /// The topic.
    pub topic_id: Uuid,
    /// The topic's name.
    pub topic: String,
    /// The partition.
    pub index: i32,
    /// The base offset of the segment.
    pub segment: Offset,
    /// The position in the segment's file.
    pub position: u64,
    /// Where its bytes are in the frame.
    pub bytes: Range<usize>,
    /// Whether the entry's bytes are intact.
    pub is_whole: bool,
    /// The offset after the entry's last batch. `None` in version 1 of the format.
    pub end: Option<Offset>,
    /// What a replay may have to create. [`Walk::end`] sets it from the marks of the file.
    pub missing: Missing,
}

impl Frame {
    /// Reads a frame. `None` if there is no frame, or if its heads are torn.
    pub fn parse(frame: &[u8]) -> Option<Self> {
        let len = frame_len(frame)?;
        if frame[..8] == first::MAGIC {
            return first::parse(frame.get(..len)?);
        }
        let heads = u32::from_be_bytes(*frame[16..].first_chunk()?) as usize;
        if !(FRAME_HEAD_BYTES..=len).contains(&heads) {
            return None;
        }
        let expected = u32::from_be_bytes(*frame[CHECKSUM_AT..].first_chunk()?);
        if checksum(frame.get(COVERED_FROM..heads)?) != expected {
            return None;
        }
        let number = |at: usize| Some(u64::from_be_bytes(*frame[at..].first_chunk()?));
        let stamp = Stamp { generation: number(20)?, number: number(28)?, settled: number(36)? };
        let count = u32::from_be_bytes(*frame[44..].first_chunk()?) as usize;
        let mut entries = Vec::new();
        let mut at = FRAME_HEAD_BYTES;
        for _ in 0..count {
            entries.push(entry(&frame[..heads], &mut at, frame, len)?);
        }
        // The checksum does not cover the version. Without this check, one wrong bit there would hide a mark.
        let (marks, rest) = frame[at..heads].as_chunks::<MARK_BYTES>();
        let fits = rest.is_empty() && (frame[..8] == marks::MAGIC) != marks.is_empty();
        let marks = marks.iter().map(Mark::decode).collect::<Option<_>>()?;
        (fits && stamp.settled <= stamp.number).then_some(Self { stamp, len, entries, marks })
    }

    /// Whether all entries are intact.
    pub fn is_whole(&self) -> bool {
        self.entries.iter().all(|entry| entry.is_whole)
    }
}

fn entry(heads: &[u8], at: &mut usize, frame: &[u8], len: usize) -> Option<FrameEntry> {
    let head = heads.get(*at..*at + ENTRY_HEAD_BYTES)?;
    let topic_id = Uuid::from_bytes(*head.first_chunk()?);
    let index = i32::from_be_bytes(*head[16..].first_chunk()?);
    let segment = Offset(i64::from_be_bytes(*head[20..].first_chunk()?));
    let position = u64::from_be_bytes(*head[28..].first_chunk()?);
    let from = u32::from_be_bytes(*head[36..].first_chunk()?) as usize;
    let bytes = from..from + u32::from_be_bytes(*head[40..].first_chunk()?) as usize;
    let expected = u32::from_be_bytes(*head[44..].first_chunk()?);
    let end = Some(Offset(i64::from_be_bytes(*head[48..].first_chunk()?)));
    let name = u16::from_be_bytes(*head[56..].first_chunk()?) as usize;
    *at += ENTRY_HEAD_BYTES;
    let topic = core::str::from_utf8(heads.get(*at..*at + name)?).ok()?.to_string();
    *at += name;
    if bytes.end > len {
        return None;
    }
    let is_whole = frame.get(bytes.clone()).is_some_and(|bytes| checksum(bytes) == expected);
    let missing = Missing::Nothing;
    Some(FrameEntry { topic_id, topic, index, segment, position, bytes, is_whole, end, missing })
}
