//! The rules for reading a batch that a log holds.
//!
//! Kafka stores some batches that our check refuses, and its consumers read them. So the readers here are more lenient than
//! the check. The crate's documentation lists the cases.

use bytes::Bytes;
use flowstone_types::{Offset, Timestamp};

use crate::error::{BatchError, Malformed};
use crate::header::{BatchHeader, HEADER_LEN, TimestampType};

/// Which rules a record array must meet.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Strictness {
    /// All rules of the formats, for a batch that is to be appended.
    Produced,
    /// Those that Kafka's readers enforce.
    Stored,
}

/// The header and the record array of the whole batch at the start of `batch`.
pub(crate) fn open(batch: &Bytes) -> Result<(BatchHeader, Bytes), BatchError> {
    let header = BatchHeader::parse(batch)?;
    let BatchHeader { count, last_offset_delta, .. } = header;
    if batch.len() < header.total_len() {
        return Err(BatchError::Truncated { bytes: batch.len(), needed: header.total_len() });
    }
    if count < 0 || last_offset_delta < 0 {
        return Err(Malformed::Count { count, last_offset_delta }.into());
    }
    Ok((header, batch.slice(HEADER_LEN..header.total_len())))
}

/// The time of a record. The sum wraps, as in Kafka.
pub(crate) const fn timestamp_of(header: &BatchHeader, delta: i64) -> Timestamp {
    match header.attributes.timestamp_type() {
        TimestampType::LogAppendTime => header.max_timestamp,
        TimestampType::CreateTime => Timestamp(header.base_timestamp.0.wrapping_add(delta)),
    }
}

/// The offset of a record.
pub(crate) const fn offset_of(header: &BatchHeader, delta: i32) -> Offset {
    Offset(header.base_offset.0.saturating_add(delta as i64))
}

/// Gives the records of one batch ascending offset deltas.
pub(crate) struct Deltas {
    /// The index of the next record.
    pub index: i32,
    previous: i32,
}

impl Deltas {
    pub(crate) const FIRST: Self = Self { index: 0, previous: -1 };

    /// The offset delta of the next record, which claims the delta `claimed`.
    pub(crate) const fn next(
        &mut self,
        header: &BatchHeader,
        claimed: i32,
    ) -> Result<i32, Malformed> {
        // Kafka does not check the deltas of uncompressed records. With one record for each offset, the order tells them.
        let is_complete = header.count - 1 == header.last_offset_delta;
        let delta = if is_complete { self.index } else { claimed };
        // Compaction leaves gaps, but keeps the order.
        if delta <= self.previous || delta > header.last_offset_delta {
            return Err(Malformed::OffsetDelta(self.index, claimed));
        }
        self.index += 1;
        self.previous = delta;
        Ok(delta)
    }
}
