//! Record batches, format v2: header, validation at append, compression, iteration, building.
#![doc = include_str!("checks.md")]
// Tests need std to print and to panic.
#![cfg_attr(not(test), no_std)]

extern crate alloc;

mod builder;
mod check;
mod codecs;
mod compress;
mod control;
mod error;
mod filter;
mod header;
mod inflate;
mod inspect;
mod long;
mod lz4;
mod mirrored;
mod pieces;
mod record;
mod rewrite;
mod stored;
mod times;
mod varint;

pub use builder::BatchBuilder;
pub use check::{
    Checked, Compression, Invalid, Origin, RECORD_ERRORS_MAX, RecordError, RecordFault, Rejected,
    Rules, check, check_within, conversion_bytes, inflated_bytes, window_bytes,
};
pub use codecs::Codecs;
pub use compress::Limits;
pub use control::{ControlType, EndTxnMarker};
pub use error::{BatchError, Malformed};
pub use filter::{Keyed, Selection, each_key, emptied, stand_in};
pub use header::{
    Attributes, BatchHeader, Batches, Codec, HEADER_LEN, LOG_OVERHEAD, MAGIC, NO_PRODUCER_EPOCH,
    NO_SEQUENCE, TimestampType, batches, crc_ok, crc_ok_in_parts, sequence_plus, stamp,
};
pub use mirrored::{check_mirrored, gap_batch, with_producer};
pub use record::{Headers, Record, Records, records};
pub use rewrite::Rewriter;
pub use times::each_time;
