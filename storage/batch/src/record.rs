//! Records: one pass that proves a record array's framing, and an iterator over it.
//!
//! Separate because both must agree on what a record is: `RawRecord::read` is the only decoder.
//! Invariant: a record's fields fill exactly the record, and records fill exactly the array.
#![expect(
    clippy::inline_always,
    reason = "each append decodes every record: 16 ns a record left to the compiler, 12 so"
)]

use bytes::Bytes;
use core::fmt;
use core::ops::Range;
use flowstone_types::{Offset, Timestamp};

use crate::codecs::Codecs;
use crate::compress::Limits;
use crate::error::{BatchError, Malformed};
use crate::header::{BatchHeader, Codec};
use crate::pieces::Pieces;
use crate::stored::{self, Deltas, Strictness};
use crate::varint::{Cursor, ReadError};

/// Fewest bytes a record can have: its length, attributes, two deltas, two lengths, header count.
pub(crate) const RECORD_LEN_MIN: usize = 7;

/// A record of a batch; slices share the batch's memory (or that of its decompressed form).
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Record {
    /// Its offset, by the batch's base offset.
    pub offset: Offset,
    /// Its own time, or the batch's append time (bit 3).
    pub timestamp: Timestamp,
    /// Key; `None` is Kafka's null.
    pub key: Option<Bytes>,
    /// Value; `None` is Kafka's null, a tombstone in a compacted topic.
    pub value: Option<Bytes>,
    /// Headers in the order they were written.
    pub headers: Headers,
}

/// A record's headers, decoded as they are walked.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Headers {
    bytes: Bytes, // Proven by `RawRecord::read`.
    count: i32,
}

impl Headers {
    /// How many there are.
    pub fn len(&self) -> usize {
        self.count as usize
    }

    /// Whether there are none.
    pub fn is_empty(&self) -> bool {
        self.count == 0
    }

    /// Keys (UTF-8 by contract, unchecked as in Kafka) and values.
    pub fn iter(&self) -> impl Iterator<Item = (&[u8], Option<&[u8]>)> {
        let mut cursor = Cursor::new(&self.bytes);
        (0..self.count).map_while(move |_| {
            let key = field(&mut cursor, Strictness::Stored).ok()??;
            Some((key, field(&mut cursor, Strictness::Stored).ok()?))
        })
    }
}

/// One record where it lies.
pub(crate) struct RawRecord<'a> {
    pub timestamp_delta: i64,
    pub offset_delta: i32,
    pub key: Option<&'a [u8]>,
    pub value: Option<&'a [u8]>,
    pub headers: &'a [u8],
    pub header_count: i32,
}

enum Fault {
    Read(ReadError),
    NegativeLength,
    Slack,
}

impl From<ReadError> for Fault {
    fn from(error: ReadError) -> Self {
        Self::Read(error)
    }
}

impl<'a> RawRecord<'a> {
    /// Reads and proves the record at the cursor; `index` is for the error only.
    #[inline(always)]
    pub(crate) fn read(
        cursor: &mut Cursor<'a>,
        index: i32,
        strictness: Strictness,
    ) -> Result<Self, Malformed> {
        Self::read_fields(cursor, strictness).map_err(|fault| match fault {
            Fault::Read(ReadError::End) => Malformed::Overrun(index),
            Fault::Read(ReadError::TooLong) => Malformed::Varint(index),
            Fault::NegativeLength => Malformed::NegativeLength(index),
            Fault::Slack => Malformed::Slack(index),
        })
    }

    #[inline(always)]
    fn read_fields(cursor: &mut Cursor<'a>, strictness: Strictness) -> Result<Self, Fault> {
        let len = usize::try_from(cursor.varint()?).map_err(|_| Fault::NegativeLength)?;
        let mut body = Cursor::new(cursor.take(len)?);
        body.byte()?; // Attributes: none are defined.
        let timestamp_delta = body.varlong()?;
        let offset_delta = body.varint()?;
        let key = field(&mut body, strictness)?;
        let value = field(&mut body, strictness)?;
        let header_count = body.varint()?;
        let headers = body.rest();
        if header_count < 0 {
            return Err(Fault::NegativeLength);
        }
        for _ in 0..header_count {
            field(&mut body, strictness)?.ok_or(Fault::NegativeLength)?; // A header's key is never null.
            field(&mut body, strictness)?;
        }
        if !body.rest().is_empty() {
            return Err(Fault::Slack);
        }
        Ok(Self { timestamp_delta, offset_delta, key, value, headers, header_count })
    }
}

/// Bytes behind their length, or null (-1). Kafka takes any negative length for null, so a log may hold another.
#[inline(always)]
fn field<'a>(cursor: &mut Cursor<'a>, strictness: Strictness) -> Result<Option<&'a [u8]>, Fault> {
    let len = cursor.varint()?;
    match usize::try_from(len) {
        Ok(len) => Ok(Some(cursor.take(len)?)),
        Err(_) if len == -1 || strictness == Strictness::Stored => Ok(None),
        Err(_) => Err(Fault::NegativeLength),
    }
}

/// What one pass over an appended batch's records tells.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct Survey {
    pub timestamp_min: i64,
    pub timestamp_max: i64,
    pub keyless: bool,
}

/// Proves that `records` are exactly those that `indexes` name, each with its index as offset delta.
/// Allocates nothing.
pub(crate) fn survey(
    records: &[u8],
    indexes: Range<i32>,
    base: Timestamp,
) -> Result<Survey, Malformed> {
    let mut cursor = Cursor::new(records);
    let mut delta_min = i64::MAX;
    let mut delta_max = i64::MIN;
    let mut keyless = false;
    for index in indexes {
        let record = RawRecord::read(&mut cursor, index, Strictness::Produced)?;
        if record.offset_delta != index {
            return Err(Malformed::OffsetDelta(index, record.offset_delta));
        }
        delta_min = delta_min.min(record.timestamp_delta);
        delta_max = delta_max.max(record.timestamp_delta);
        keyless |= record.key.is_none();
    }
    match cursor.rest().len() {
        0 => {}
        bytes => return Err(Malformed::TrailingBytes(bytes)),
    }
    let at = |delta: i64| base.0.checked_add(delta).ok_or(Malformed::Timestamp);
    Ok(Survey { timestamp_min: at(delta_min)?, timestamp_max: at(delta_max)?, keyless })
}

/// The records of one whole batch (`batch` as [`crate::batches`] cuts it, from a `Bytes`).
///
/// A compressed one is inflated within `limits`, and piece by piece where it is large; an uncompressed one
/// is read where it lies.
pub fn records(batch: &Bytes, limits: &Limits) -> Result<Records, BatchError> {
    let (header, array) = stored::open(batch)?;
    let mut records =
        Records { header, array, array_end: header.count, pieces: None, deltas: Deltas::FIRST };
    match header.attributes.codec().map_err(BatchError::Codec)? {
        _ if header.count == 0 => records.array = Bytes::new(), // Emptied by compaction.
        Codec::None => {}
        codec => {
            let pieces =
                Pieces::new(codec, records.array, header.count, limits, Strictness::Stored)?;
            records.pieces = Some((pieces, Codecs::default()));
            records.array = Bytes::new();
            records.array_end = 0;
            records.next_piece()?;
        }
    }
    Ok(records)
}

/// Iterator of [`records`]; ends after the first error.
pub struct Records {
    header: BatchHeader,
    array: Bytes,   // What is still to be read of the records before `array_end`.
    array_end: i32, // The index at which the next piece begins.
    pieces: Option<(Pieces, Codecs)>,
    deltas: Deltas,
}

impl fmt::Debug for Records {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Records")
            .field("header", &self.header)
            .field("index", &self.deltas.index)
            .finish_non_exhaustive()
    }
}

impl Records {
    fn next_piece(&mut self) -> Result<(), BatchError> {
        let Some((pieces, codecs)) = &mut self.pieces else { return Ok(()) };
        match pieces.next_owned(codecs)? {
            None => self.pieces = None,
            Some(piece) => {
                self.array = piece.bytes;
                self.array_end += piece.records;
            }
        }
        Ok(())
    }

    fn read(&mut self) -> Result<Record, BatchError> {
        if self.deltas.index == self.array_end {
            self.next_piece()?;
        }
        let mut cursor = Cursor::new(&self.array);
        let raw = RawRecord::read(&mut cursor, self.deltas.index, Strictness::Stored)?;
        let delta = self.deltas.next(&self.header, raw.offset_delta)?;
        let offset = self.header.base_offset.0.checked_add(i64::from(delta));
        let offset = Offset(offset.ok_or(Malformed::OffsetDelta(self.deltas.index - 1, delta))?);
        let timestamp = stored::timestamp_of(&self.header, raw.timestamp_delta);
        let share = |slice: &[u8]| self.array.slice_ref(slice);
        let record = Record {
            offset,
            timestamp,
            key: raw.key.map(share),
            value: raw.value.map(share),
            headers: Headers { bytes: share(raw.headers), count: raw.header_count },
        };
        self.array = self.array.slice_ref(cursor.rest());
        if self.deltas.index == self.header.count {
            if self.array.is_empty() {
                self.next_piece()?;
            }
            if !self.array.is_empty() {
                return Err(Malformed::TrailingBytes(self.array.len()).into());
            }
        }
        Ok(record)
    }
}

impl Iterator for Records {
    type Item = Result<Record, BatchError>;

    fn next(&mut self) -> Option<Self::Item> {
        if self.deltas.index >= self.header.count {
            return None;
        }
        let record = self.read();
        if record.is_err() {
            self.deltas.index = self.header.count;
        }
        Some(record)
    }
}
