//! The decisions of log compaction: which log is due, which records stay, and how to finish an
//! interrupted swap.
//!
//! A pass has two stages. A [`Mapping`] reads the dirty segments and notes the last offset of each
//! key. A [`Sweep`] then reads the segments from the log start on, in groups, and makes one cleaned
//! segment of each group, or more if the group grows. The shell reads and writes the files, and
//! feeds both stages through a [`SpanReader`]. A pass that only removes expired tombstones needs no
//! mapping, and sweeps only their segments.
//!
//! Invariants:
//! - The last committed record of each key stays, unless it is a tombstone past its delete horizon.
//! - A transaction marker stays while any batch of its transaction stays. So a pass may stop after
//!   any group.
//! - The cleaned segments of a group begin at the group's base offset, and end with its last batch.
//!   Each cleaned segment begins where the last batch of the previous one ends. So their batches
//!   alone show which segments they replace.
//! - The first batch of each leader epoch stays, because a new replica learns the epochs from the
//!   batches. When that replica leads, it must tell a former leader exactly where the former
//!   leader's uncommitted records begin.

mod checkpoint;
mod choice;
mod keys;
mod mapping;
mod reader;
pub mod swap;
mod sweep;
pub mod tombstone_state;
mod transactions;

use flowstone_batch::BatchError;
use flowstone_types::Offset;
use thiserror::Error;

use crate::scan::End;
use crate::segment::Segment;

pub use checkpoint::{Checkpoint, Horizon};
pub use choice::{Backlog, groups, must_roll};
pub use keys::KeyMap;
pub use mapping::Mapping;
pub use reader::{Fed, SpanReader, Stage};
pub use sweep::{Cleaned, Rules, Sweep, SweepTime};

/// A sealed segment and where it ends.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Span {
    /// The segment.
    pub segment: Segment,
    /// The base offset of the next segment.
    pub end: Offset,
}

/// Why a log cannot be compacted. The affected group of segments is not changed.
#[derive(Clone, PartialEq, Eq, Debug, Error)]
pub enum Uncleanable {
    /// A segment does not consist of whole batches.
    #[error("segment {base} has {} at byte {position}", found.describe())]
    Segment {
        /// Its base offset.
        base: Offset,
        /// Where its good batches end.
        position: u64,
        /// What was found at that position.
        found: End,
    },
    /// The records of a batch cannot be read.
    #[error("the batch at offset {offset} cannot be read: {error}")]
    Batch {
        /// Its base offset.
        offset: Offset,
        /// What is wrong.
        error: BatchError,
    },
    /// A marker and the transaction index disagree on whether a transaction was aborted.
    #[error("the transaction marker at offset {0} contradicts the .txnindex file of its segment")]
    Marker(Offset),
}

impl Uncleanable {
    fn batch(offset: Offset) -> impl Fn(BatchError) -> Self {
        move |error| Self::Batch { offset, error }
    }
}

#[cfg(test)]
mod tests;
