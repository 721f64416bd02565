//! The decisions of a sealed segment's repair: which bytes are damaged, and which batches of other
//! replicas replace them.
//!
//! A [`Survey`] goes through the segment, and finds each [`Hole`]. A [`StandIn`] looks for the exact bytes of one hole among the
//! batches of other replicas. If they are not found, or the file is shortened ([`IndexedEnd`]), a [`LogCopy`] collects the batches
//! for new segments. The shell reads, fetches and writes.
//!
//! Invariant: each batch that is taken has a correct checksum, and offsets and a leader epoch that fit this log.

mod copy;
mod indexed_end;
mod stand_in;
mod survey;

use core::ops::Range;

use bytes::Bytes;
use flowstone_batch::{BatchHeader, batches, crc_ok};
use flowstone_types::Offset;
use thiserror::Error;

pub use copy::{LogCopy, Scope, Source};
pub use indexed_end::IndexedEnd;
pub use stand_in::StandIn;
pub use survey::{Survey, Surveyed};

/// A damaged range of a segment. On each side, it has an intact batch or an end of the segment.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Hole {
    /// The position of the first damaged byte.
    pub position: u64,
    /// The bytes that are on the disk now.
    pub bytes: Bytes,
    /// The offsets between the intact batches.
    pub offsets: Range<Offset>,
    /// Only a leader epoch is in doubt, so readers still get the batch.
    pub is_readable: bool,
}

impl Hole {
    /// The position after the hole.
    pub const fn end(&self) -> u64 {
        self.position + self.bytes.len() as u64
    }
}

/// The response of a replica. Nothing in it is checked yet.
#[derive(Clone, Debug)]
pub struct Fetched {
    /// The batches from the fetch offset on. Apache Kafka sends damaged ones too, and may cut the last one.
    pub records: Bytes,
    /// The replica is not compacted beyond this offset.
    pub high_watermark: Offset,
    /// The offset after the last tombstone or marker that the replica has removed. `None` if the
    /// replica does not report it.
    pub expired_below: Option<Offset>,
    /// Whether the replica reports that offset once it removes another tombstone. Apache Kafka does
    /// not.
    pub tells_expiry: bool,
}

impl Fetched {
    /// The batches up to the first that is cut or has a wrong checksum.
    pub fn intact(&self) -> impl Iterator<Item = (BatchHeader, Bytes)> {
        let whole = batches(&self.records).map_while(Result::ok);
        let intact = whole.take_while(|(_, _, batch)| crc_ok(batch));
        intact.map(|(_, header, batch)| (header, self.records.slice_ref(batch)))
    }
}

/// Whether compaction has removed no record of this batch.
const fn is_complete(header: &BatchHeader) -> bool {
    header.count > header.last_offset_delta
}

/// Why a repair rejects batches.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Error)]
pub enum Unfit {
    /// The hole is larger than this limit.
    #[error("the damage covers more than {0} bytes")]
    TooLarge(usize),
    /// The segment has records of Kafka before 0.11.
    #[error("the segment has records of a message format before v2")]
    OldFormat,
    /// A response has no whole batch with a correct checksum at this offset.
    #[error("the replica has sent no intact batch for offset {0}")]
    NoBatch(Offset),
    /// The batch at this offset overlaps an intact batch, or another replacement batch.
    #[error("the replica's batch at offset {0} does not fit between the intact batches")]
    Offsets(Offset),
    /// The batch at this offset is from another history, or its epoch is damaged.
    #[error("the replica's batch at offset {0} has another leader epoch")]
    Epoch(Offset),
    /// The replica may lack a tombstone or a marker at this offset, and the copy may have the
    /// records that this tombstone or marker removes.
    #[error(
        "the replica may have removed a tombstone at offset {0}, so a deleted key could return"
    )]
    MayRevive(Offset),
}

#[cfg(test)]
mod tests;
