//! Finds where a sealed segment ended, from its stored indexes.
//!
//! A gap between two segments does not prove a loss. Compaction leaves gaps, and logs that are
//! copied from a compacted log have them too. But a segment's indexes are written after its batches
//! are flushed, and they list only those batches.

use core::ops::Range;

use alloc::vec::Vec;
use flowstone_types::{Offset, Timestamp};

use crate::index::{OffsetIndex, TimeIndex, TimestampOffset};

/// The last entries of a segment's indexes.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct IndexedEnd {
    /// The last offset of the last indexed batch. Below the segment if there is none.
    offset: Offset,
    /// The position of that batch, or 0.
    pub position: u64,
    /// The segment's largest timestamp.
    pub largest: Option<TimestampOffset>,
}

impl IndexedEnd {
    /// Reads the two index files of the segment at `base`. A damaged file counts as empty.
    pub fn decode(base: Offset, index: &[u8], times: &[u8]) -> Self {
        let index = OffsetIndex::decode(base, index, u64::MAX).unwrap_or(OffsetIndex::new(base));
        Self {
            offset: index.last_offset().unwrap_or(base.plus(-1)),
            position: index.last_position().into(),
            largest: TimeIndex::decode(base, times).ok().and_then(|it| it.last()),
        }
    }

    /// A time index that shows the loss of the segment at `base`, whose files are all gone. Its
    /// records were not later than `time`.
    pub fn of_vanished(base: Offset, time: Timestamp) -> Vec<u8> {
        let mut times = TimeIndex::new(base);
        times.push(TimestampOffset { timestamp: time.max(Timestamp(1)), offset: base });
        times.encode()
    }

    /// Whether these entries for the segment at `base` look like the result of
    /// [`Self::of_vanished`].
    pub fn is_of_vanished(&self, base: Offset) -> bool {
        self.offset < base && self.largest.is_some_and(|it| it.offset == base)
    }

    /// Whether the segment once had a batch in `gap`. The gap is the offsets after the segment's
    /// `bytes` and before the next segment.
    pub fn shows_loss(&self, bytes: u64, gap: &Range<Offset>) -> bool {
        gap.contains(&self.offset) && self.position >= bytes
            || self.largest.is_some_and(|it| gap.contains(&it.offset))
    }
}
