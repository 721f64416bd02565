//! One batch with other keys, values and headers, for the field rules of a mirror.
//!
//! Invariant: the batch keeps its base offset, last offset, codec, sequence numbers and epochs. Each record that is
//! pushed keeps its offset and its timestamp.

use alloc::vec::Vec;
use bytes::Bytes;
use flowstone_types::Timestamp;

use crate::builder::{finish, put_field};
use crate::error::BatchError;
use crate::filter::{Array, emptied};
use crate::header::{BatchHeader, TimestampType};
use crate::record::{RawRecord, Record};

/// Writes a batch again, record by record. A record that is not pushed leaves a gap, as after compaction.
pub struct Rewriter {
    old: BatchHeader,
    array: Array,
    count: i32,
    latest: Timestamp,
    /// The encoded headers of one record.
    headers: Vec<u8>,
}

impl Rewriter {
    /// Begins a batch in the place of the one with this header.
    pub fn new(old: &BatchHeader) -> Result<Self, BatchError> {
        let array = Array::new(old.attributes.codec().map_err(BatchError::Codec)?);
        Ok(Self { old: *old, array, count: 0, latest: Timestamp::NONE, headers: Vec::new() })
    }

    /// Appends a record in the place of `old`, which is a record of the old batch. Records come in their order.
    pub fn push<'a>(
        &mut self,
        old: &Record,
        key: Option<&[u8]>,
        value: Option<&[u8]>,
        headers: impl Iterator<Item = (&'a [u8], Option<&'a [u8]>)>,
    ) {
        self.headers.clear();
        let mut header_count = 0;
        for (name, value) in headers {
            put_field(&mut self.headers, Some(name));
            put_field(&mut self.headers, value);
            header_count += 1;
        }
        let timestamp_delta = match self.old.attributes.timestamp_type() {
            TimestampType::CreateTime => old.timestamp.0.wrapping_sub(self.old.base_timestamp.0),
            TimestampType::LogAppendTime => 0,
        };
        let offset_delta = (old.offset.0 - self.old.base_offset.0) as i32;
        let headers = &self.headers;
        let record = RawRecord { timestamp_delta, offset_delta, key, value, headers, header_count };
        self.array.push(&record, timestamp_delta);
        self.count += 1;
        self.latest = self.latest.max(old.timestamp);
    }

    /// Bytes that it holds, about. The caller keeps them below 2 GiB.
    pub fn held_bytes(&self) -> usize {
        self.array.len()
    }

    /// The whole batch.
    pub fn finish(self) -> Bytes {
        if self.count == 0 {
            return emptied(&self.old);
        }
        let header = BatchHeader { count: self.count, max_timestamp: self.latest, ..self.old };
        finish(header, self.array.finish())
    }
}
