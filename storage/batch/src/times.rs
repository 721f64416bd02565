//! The offsets and timestamps of a batch's records, for searches by time. Keys, values and headers are not held.

use bytes::Bytes;
use core::ops::ControlFlow;
use flowstone_types::{Offset, Timestamp};

use crate::codecs::Codecs;
use crate::compress::Limits;
use crate::error::{BatchError, Malformed};
use crate::header::Codec;
use crate::pieces::{Found, Pieces};
use crate::record::RawRecord;
use crate::stored::{self, Strictness};
use crate::varint::Cursor;

/// Calls `visit` with the offset and the timestamp of each record of a whole batch, until it breaks. Returns the value of
/// that break.
///
/// The offset is the one that Kafka's consumers see, so a consumer that seeks to it gets the record.
pub fn each_time<T>(
    batch: &Bytes,
    limits: &Limits,
    mut visit: impl FnMut(Offset, Timestamp) -> ControlFlow<T>,
) -> Result<Option<T>, BatchError> {
    let (header, array) = stored::open(batch)?;
    let mut visit = |offset_delta: i32, timestamp_delta| {
        let offset = stored::offset_of(&header, offset_delta.clamp(0, header.last_offset_delta));
        visit(offset, stored::timestamp_of(&header, timestamp_delta)).break_value()
    };
    let codec = header.attributes.codec().map_err(BatchError::Codec)?;
    if codec == Codec::None || header.count == 0 {
        return Ok(find_in(&array, 0..header.count, &mut visit)?);
    }
    let codecs = &mut Codecs::default();
    let mut pieces = Pieces::new(codec, array, header.count, limits, Strictness::Stored)?;
    let mut index = 0;
    while let Some(next) = pieces.next_without_values(codecs)? {
        let (count, found) = match next {
            Found::Piece(piece) => {
                let indexes = index..index + piece.records;
                (piece.records, find_in(piece.bytes, indexes, &mut visit)?)
            }
            Found::Long(record) => (1, visit(record.offset_delta, record.timestamp_delta)),
        };
        if found.is_some() {
            return Ok(found);
        }
        index += count;
    }
    Ok(None)
}

fn find_in<T>(
    records: &[u8],
    indexes: core::ops::Range<i32>,
    visit: &mut impl FnMut(i32, i64) -> Option<T>,
) -> Result<Option<T>, Malformed> {
    let mut cursor = Cursor::new(records);
    for index in indexes {
        let record = RawRecord::read(&mut cursor, index, Strictness::Stored)?;
        if let Some(found) = visit(record.offset_delta, record.timestamp_delta) {
            return Ok(Some(found));
        }
    }
    Ok(None)
}
