//! The repair of a sealed segment, decided: which bytes are damaged, and whether batches of other replicas may stand in.
//!
//! A [`Survey`] goes through the segment, and finds each [`Hole`]. A [`StandIn`] collects the batches for one hole from any
//! number of replicas, and says how they get into the segment. The shell reads, fetches and writes.
//!
//! A file that was shortened has no intact batch behind its hole. Such a lost end is replaced in steps, each a [`Hole`] of its own.
//! The segment's indexes show what it had ([`IndexedEnd`]).
//!
//! Invariants:
//! - A repair changes only holes. Each batch that stands in has a correct checksum, offsets of its hole, and its leader epoch.
//! - Replicas compact on their own, so they may have other records in a hole than this log had. Such records stand in only if
//!   neither log lacks a tombstone from the hole on. Otherwise a deleted key could return.

mod indexed_end;
mod stand_in;
mod survey;

use core::ops::Range;

use bytes::Bytes;
use flowstone_types::Offset;
use thiserror::Error;

pub use indexed_end::IndexedEnd;
pub use stand_in::{Fetched, Mend, OwnLog, StandIn};
pub use survey::{Survey, Surveyed};

/// Bytes of a segment that are not the batches which were written there. Intact batches or the segment's ends surround them.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Hole {
    /// Where they begin.
    pub position: u64,
    /// What the disk has now.
    pub bytes: Bytes,
    /// The offsets between the intact batches.
    pub offsets: Range<Offset>,
    /// Only a leader epoch is in doubt, so readers still get the batch.
    pub is_readable: bool,
    /// The hole is a lost end, of a segment with these indexes.
    pub lost_end: Option<IndexedEnd>,
}

impl Hole {
    /// All of a segment from `position` on.
    pub const fn lost_end(position: u64, offsets: Range<Offset>, indexed: IndexedEnd) -> Self {
        Self { position, bytes: Bytes::new(), offsets, is_readable: false, lost_end: Some(indexed) }
    }

    /// The position behind it.
    pub const fn end(&self) -> u64 {
        self.position + self.bytes.len() as u64
    }
}

/// Why a hole stays as it is.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Error)]
pub enum Unfit {
    /// The hole or its stand-in is larger than this limit.
    #[error("the damage covers more than {0} bytes")]
    TooLarge(usize),
    /// The segment has records of Kafka before 0.11.
    #[error("the segment has records of a message format before v2")]
    OldFormat,
    /// A response has no whole batch with a correct checksum at this offset.
    #[error("the replica has sent no intact batch for offset {0}")]
    NoBatch(Offset),
    /// The batch at this offset overlaps an intact one, or another that stands in.
    #[error("the replica's batch at offset {0} does not fit between the intact batches")]
    Offsets(Offset),
    /// The batch at this offset is from another history, or its epoch is damaged.
    #[error("the replica's batch at offset {0} has another leader epoch")]
    Epoch(Offset),
    /// The batches differ from the damaged ones, and compaction does not explain that.
    #[error("the replica's batches differ from the damaged ones")]
    Differs,
    /// The batches differ, and one of the logs may lack a tombstone.
    #[error("the replicas are compacted differently, and a deleted key could return")]
    MayRevive,
    /// The batches differ, and this log may have forgotten that their transaction was aborted.
    #[error("the replicas are compacted differently, and an aborted record could return")]
    MayBeAborted,
    /// The batches differ, and this log may lack the records that have replaced others there.
    #[error("the replica may be compacted beyond the end of this log")]
    Ahead,
}

#[cfg(test)]
mod tests;
