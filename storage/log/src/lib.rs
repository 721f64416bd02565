//! The rules of one partition's log: segments, indexes, recovery, producer state, retention,
//! checkpoints.
//!
//! Pure: the inputs are bytes, directory listings and times. The results are the positions of
//! batches, plans and file contents. The shell in `node/store` owns every file and does what is
//! decided here. Formats and names are Kafka's.

// Tests need std to print and to panic.
#![cfg_attr(not(test), no_std)]

extern crate alloc;

mod activities;
mod checkpoint;
pub mod compaction;
mod config;
mod epochs;
pub mod groups;
mod index;
pub mod journal;
mod kept;
mod log;
pub mod names;
pub use names::FileKind;
mod offset_table;
pub mod overlap;
pub mod pacing;
mod producers;
pub mod recovery;
pub mod repair;
pub mod routing;
mod scan;
pub mod scheduling;
mod search;
mod segment;
pub mod space;
mod transactions;
pub mod windows;
pub mod writer;

pub use activities::{Activities, Activity};
pub use checkpoint::{
    CorruptCheckpoint, MetaProperties, NotKraft, Offsets, decode_clean_shutdown, decode_offsets,
    decode_partition_metadata, encode_clean_shutdown, encode_offsets, encode_partition_metadata,
};
pub use config::{Compaction, Durability, LogConfig};
pub use epochs::Epochs;
pub use index::{CorruptIndex, OffsetIndex, TimeIndex, TimestampOffset};
pub use kept::KeptLog;
pub use log::{
    Appended, Duplicate, Expired, Located, Log, NotCopied, NotMirrored, Opened, Placed, Refused,
    RemotePart, Sealed, Segments,
};
pub use offset_table::OffsetTable;
pub use producers::*;
pub use scan::{Cut, CutEnd, End, OnDisk, Scanner, Step, Wanted, cut, cut_first, old_format};
pub use search::point_from_end;
pub use segment::{Active, Segment};
pub use transactions::{AbortedTransaction, CorruptTransactionIndex, TransactionIndex};
