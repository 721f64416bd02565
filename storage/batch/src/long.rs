//! Checks a record that is longer than a piece, without holding its key, value or headers.
//!
//! Separate because only the check of a produce and a search by time can skip them, as Kafka's `skipKeyValueIterator` does:
//! 3 KB of zstd may hold a record of 100 MiB. The rules are those of `RawRecord::read`.

use crate::codecs::Codecs;
use crate::error::{BatchError, Malformed};
use crate::inflate::Inflater;
use crate::stored::Strictness;
use crate::varint::{Cursor, ReadError};

/// What a check asks of a record.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct LongRecord {
    /// With its length field.
    pub bytes: usize,
    pub timestamp_delta: i64,
    pub offset_delta: i32,
    pub has_key: bool,
}

/// Bytes of the longest number.
const NUMBER_BYTES_MAX: usize = 10;

/// Inflates and passes the record at the front of the output, and leaves there what follows it. `index` is for
/// the errors only.
pub(crate) fn pass(
    inflater: &mut Option<Inflater>,
    codecs: &mut Codecs,
    index: i32,
    strictness: Strictness,
) -> Result<LongRecord, BatchError> {
    let mut walk = Walk { inflater, codecs, at: 0, left: NUMBER_BYTES_MAX, index, strictness };
    let len = walk.number(Cursor::varint)?;
    let len = usize::try_from(len).map_err(|_| Malformed::NegativeLength(index))?;
    let bytes = walk.at + len;
    walk.left = len;
    walk.number(Cursor::byte)?; // Attributes: none are defined.
    let timestamp_delta = walk.number(Cursor::varlong)?;
    let offset_delta = walk.number(Cursor::varint)?;
    let has_key = walk.field()?;
    walk.field()?;
    let header_count = walk.number(Cursor::varint)?;
    if header_count < 0 {
        return Err(Malformed::NegativeLength(index).into());
    }
    for _ in 0..header_count {
        if !walk.field()? {
            return Err(Malformed::NegativeLength(index).into()); // A header's key is never null.
        }
        walk.field()?;
    }
    if walk.left > 0 {
        return Err(Malformed::Slack(index).into());
    }
    let passed = walk.at;
    codecs.output.remove_front(passed);
    Ok(LongRecord { bytes, timestamp_delta, offset_delta, has_key })
}

struct Walk<'a> {
    inflater: &'a mut Option<Inflater>,
    codecs: &'a mut Codecs,
    /// Bytes of the output that were passed.
    at: usize,
    /// Bytes of the record that were not.
    left: usize,
    index: i32,
    strictness: Strictness,
}

impl Walk<'_> {
    fn number<'b, T>(
        &'b mut self,
        read: impl FnOnce(&mut Cursor<'b>) -> Result<T, ReadError>,
    ) -> Result<T, BatchError> {
        while self.codecs.output.len() - self.at < NUMBER_BYTES_MAX && self.inflate()? {}
        let rest = &self.codecs.output[self.at..];
        let rest = &rest[..rest.len().min(self.left)];
        let mut cursor = Cursor::new(rest);
        let number = read(&mut cursor).map_err(|error| match error {
            ReadError::End => Malformed::Overrun(self.index),
            ReadError::TooLong => Malformed::Varint(self.index),
        })?;
        let bytes = rest.len() - cursor.rest().len();
        self.at += bytes;
        self.left -= bytes;
        Ok(number)
    }

    /// Passes bytes behind their length. Returns whether there are any: -1 is null.
    fn field(&mut self) -> Result<bool, BatchError> {
        let len = match self.number(Cursor::varint)? {
            -1 => return Ok(false),
            ..0 if self.strictness == Strictness::Stored => return Ok(false),
            len => usize::try_from(len).map_err(|_| Malformed::NegativeLength(self.index))?,
        };
        self.left = self.left.checked_sub(len).ok_or(Malformed::Overrun(self.index))?;
        let mut ahead = len;
        loop {
            let here = ahead.min(self.codecs.output.len() - self.at);
            self.at += here;
            ahead -= here;
            if ahead == 0 {
                return Ok(true);
            }
            if !self.inflate()? {
                return Err(Malformed::Overrun(self.index).into());
            }
        }
    }

    /// Puts the next bytes in the place of those that were passed. Returns whether there may be any.
    fn inflate(&mut self) -> Result<bool, BatchError> {
        let Some(inflater) = self.inflater else { return Ok(false) };
        self.codecs.output.remove_front(self.at);
        self.at = 0;
        if !inflater.read(self.codecs)? {
            *self.inflater = None;
        }
        Ok(true)
    }
}
