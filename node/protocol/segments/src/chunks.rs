//! Where the bytes of a segment are in its `.log` object.
//!
//! All chunks but the last have the same size before they are encoded. An encoded chunk can only be read whole.

use std::ops::Range;

/// The smallest chunk that is written.
pub const CHUNK_BYTES_MIN: u32 = 8 << 10;

/// The largest compressed or encrypted chunk that is written or read. The plugin recommends 4 MiB.
pub const CHUNK_BYTES_MAX: u32 = 64 << 20;

/// Most compressed chunks of a segment, whose sizes a manifest lists: 2 GiB in the smallest chunks.
pub(crate) const LISTED_CHUNKS_MAX: usize = (1 << 31) / CHUNK_BYTES_MIN as usize;

/// What encryption adds to a chunk: a nonce of 12 bytes and a tag of 16.
pub(crate) const SEAL_BYTES: u32 = 28;

/// The chunks of one segment.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Chunks {
    pub(crate) chunk_bytes: u32,
    pub(crate) segment_bytes: u32,
    pub(crate) stored: StoredAs,
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) enum StoredAs {
    Plain,
    Encrypted,
    /// Compressed, and perhaps encrypted: where each chunk ends in the object.
    Compressed(Vec<u32>),
}

/// A part of a segment that can be read by itself.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Span {
    /// The positions in the segment.
    pub segment: Range<u64>,
    /// The positions in the `.log` object.
    pub stored: Range<u64>,
}

impl Chunks {
    /// The size of the segment, which counts for retention.
    pub fn segment_bytes(&self) -> u64 {
        self.segment_bytes.into()
    }

    /// The size of the `.log` object.
    pub fn stored_bytes(&self) -> u64 {
        self.stored_position(self.segment_bytes())
    }

    /// Spans begin at multiples of this size. It is 1 for a segment that is stored as it is.
    pub fn alignment(&self) -> u64 {
        if self.stored == StoredAs::Plain { 1 } else { self.chunk_bytes.into() }
    }

    /// Whether the chunks are compressed.
    pub fn is_compressed(&self) -> bool {
        matches!(self.stored, StoredAs::Compressed(_))
    }

    /// The smallest span that has the wanted positions, as far as the segment has them.
    pub fn span(&self, wanted: Range<u64>) -> Span {
        let size = self.segment_bytes();
        let alignment = self.alignment();
        let end = wanted.end.min(size);
        let segment = if wanted.start < end {
            wanted.start - wanted.start % alignment..end.next_multiple_of(alignment).min(size)
        } else {
            size..size
        };
        let stored = self.stored_position(segment.start)..self.stored_position(segment.end);
        Span { segment, stored }
    }

    /// The chunks of a span of an encoded segment.
    pub(crate) fn each(&self, segment: Range<u64>) -> impl Iterator<Item = Span> {
        segment.step_by(self.chunk_bytes as usize).map(|start| self.span(start..start + 1))
    }

    pub(crate) fn count(&self) -> usize {
        self.segment_bytes.div_ceil(self.chunk_bytes) as usize
    }

    /// `position` is aligned, or the end of the segment.
    fn stored_position(&self, position: u64) -> u64 {
        let before = position.div_ceil(self.chunk_bytes.into());
        match &self.stored {
            StoredAs::Plain => position,
            StoredAs::Encrypted => position + before * u64::from(SEAL_BYTES),
            StoredAs::Compressed(ends) => {
                ends[..before as usize].last().map_or(0, |&end| end.into())
            }
        }
    }
}
