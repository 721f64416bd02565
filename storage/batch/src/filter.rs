//! One batch without some of its records, for compaction.
//!
//! Invariants: a filtered batch keeps its base offset, last offset, sequence numbers and epochs. Each record that stays
//! keeps its offset, timestamp, key, value and headers. A compressed batch is never held whole in its inflated form.

use alloc::vec;
use alloc::vec::Vec;
use bytes::Bytes;
use flowstone_types::{Offset, Timestamp};

use crate::builder::{BatchBuilder, field_len, finish, put_field};
use crate::codecs::Codecs;
use crate::compress::{Deflater, Limits};
use crate::control::{ControlType, EndTxnMarker};
use crate::error::{BatchError, Malformed};
use crate::header::{BatchHeader, Codec, HEADER_LEN};
use crate::inflate::PIECE_BYTES;
use crate::pieces::Pieces;
use crate::record::RawRecord;
use crate::stored::{self, Deltas, Strictness};
use crate::varint::{Cursor, put_varint, put_varlong, varint_len, varlong_len};

/// What compaction needs to know of a record.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Keyed<'a> {
    /// Its offset.
    pub offset: Offset,
    /// Its key; `None` is Kafka's null.
    pub key: Option<&'a [u8]>,
    /// It has a key and a null value.
    pub is_tombstone: bool,
}

/// Calls `visit` with each record of a whole batch, in order.
pub fn each_key(
    batch: &Bytes,
    limits: &Limits,
    mut visit: impl FnMut(Keyed<'_>),
) -> Result<(), BatchError> {
    let header = BatchHeader::parse(batch)?;
    walk(batch, limits, |record, _| visit(keyed(&header, record)))
}

/// The records of one batch that are to stay.
#[derive(Clone, Debug)]
pub struct Selection {
    header: BatchHeader,
    batch: Bytes,
    /// One bit for each record of the batch.
    bits: Vec<u64>,
    count: i32,
    has_tombstones: bool,
    earliest: Timestamp,
    latest: Timestamp,
}

impl Selection {
    /// Selects the records of a whole batch that `keep` accepts.
    pub fn new(
        batch: &Bytes,
        limits: &Limits,
        mut keep: impl FnMut(Keyed<'_>) -> bool,
    ) -> Result<Self, BatchError> {
        let header = BatchHeader::parse(batch)?;
        let mut selection = Self {
            header,
            batch: batch.clone(),
            bits: Vec::new(),
            count: 0,
            has_tombstones: false,
            earliest: Timestamp(i64::MAX),
            latest: Timestamp::NONE,
        };
        let mut index = 0;
        walk(batch, limits, |record, timestamp| {
            if index % 64 == 0 {
                selection.bits.push(0);
            }
            let record = keyed(&header, record);
            if keep(record) {
                selection.bits[index / 64] |= 1 << (index % 64);
                selection.count += 1;
                selection.has_tombstones |= record.is_tombstone;
                selection.earliest = selection.earliest.min(timestamp);
                selection.latest = selection.latest.max(timestamp);
            }
            index += 1;
        })?;
        Ok(selection)
    }

    /// Whether no record stays.
    pub const fn is_empty(&self) -> bool {
        self.count == 0
    }

    /// Whether a tombstone stays.
    pub const fn has_tombstones(&self) -> bool {
        self.has_tombstones
    }

    /// The batch with the selected records, in its own codec; `None` if that is the batch as it is.
    ///
    /// A batch without a delete horizon gets `horizon` (KIP-534), unless a timestamp is too far from it to be encoded.
    pub fn rewrite(
        &self,
        horizon: Option<Timestamp>,
        limits: &Limits,
    ) -> Result<Option<Bytes>, BatchError> {
        let old = &self.header;
        if self.is_empty() {
            return Ok((old.count > 0).then(|| emptied(old)));
        }
        let fits = |horizon: &Timestamp| {
            [self.earliest, self.latest].iter().all(|at| at.0.checked_sub(horizon.0).is_some())
        };
        let horizon = horizon.filter(|_| old.delete_horizon().is_none()).filter(fits);
        if horizon.is_none() && self.count == old.count {
            return Ok(None);
        }
        let mut header = BatchHeader { count: self.count, max_timestamp: self.latest, ..*old };
        if let Some(horizon) = horizon {
            header.attributes = old.attributes.with_delete_horizon();
            header.base_timestamp = horizon;
        }
        let mut array = Array::new(old.attributes.codec().map_err(BatchError::Codec)?);
        let mut index = 0;
        walk(&self.batch, limits, |record, timestamp| {
            if self.bits[index / 64] & (1 << (index % 64)) != 0 {
                array.push(record, horizon.map_or(record.timestamp_delta, |at| timestamp.0 - at.0));
            }
            index += 1;
        })?;
        let bytes = array.finish();
        if i32::try_from(bytes.len()).is_err() {
            return Err(BatchError::Bomb { limit: i32::MAX as usize });
        }
        Ok(Some(finish(header, bytes)))
    }
}

/// The batch with this header, without any record. It still tells its offsets, its producer's sequence and its epochs.
pub fn emptied(header: &BatchHeader) -> Bytes {
    let attributes = header.attributes.with_codec(Codec::None).without_delete_horizon();
    let header = BatchHeader { attributes, base_timestamp: Timestamp::NONE, count: 0, ..*header };
    finish(header, vec![0; HEADER_LEN])
}

/// What a consumer that fetches at `from` can get instead of a batch that has no record from there on: a batch with the same
/// last offset, and one record before `from`. Consumers skip that record. It is the commit marker of no producer, so it means
/// nothing to one that does not.
pub fn stand_in(header: &BatchHeader, from: Offset) -> Bytes {
    let base = from.plus(-1);
    let mut batch = BatchBuilder::new(base).leader_epoch(header.leader_epoch);
    let marker = EndTxnMarker { coordinator_epoch: 0 }.value();
    batch.push_control(header.max_timestamp, ControlType::Commit, &marker);
    let batch = batch.build();
    let built = BatchHeader::parse(&batch).expect("it was just built");
    // A longer gap takes the consumer several fetches.
    let last_offset_delta = i32::try_from(header.last_offset().0 - base.0).unwrap_or(i32::MAX);
    finish(BatchHeader { last_offset_delta, ..built }, batch.to_vec())
}

fn keyed<'a>(header: &BatchHeader, record: &RawRecord<'a>) -> Keyed<'a> {
    Keyed {
        offset: stored::offset_of(header, record.offset_delta),
        key: record.key,
        is_tombstone: record.key.is_some() && record.value.is_none(),
    }
}

/// Calls `visit` with each record and its timestamp. Unlike [`crate::records`], it shares no memory, so a record costs no
/// reference count.
fn walk(
    batch: &Bytes,
    limits: &Limits,
    mut visit: impl FnMut(&RawRecord<'_>, Timestamp),
) -> Result<(), BatchError> {
    let (header, array) = stored::open(batch)?;
    let count = header.count;
    let mut deltas = Deltas::FIRST;
    let mut piece = |bytes: &[u8], records: i32| {
        let mut cursor = Cursor::new(bytes);
        for _ in 0..records {
            let mut record = RawRecord::read(&mut cursor, deltas.index, Strictness::Stored)?;
            record.offset_delta = deltas.next(&header, record.offset_delta)?;
            visit(&record, stored::timestamp_of(&header, record.timestamp_delta));
        }
        match cursor.rest().len() {
            0 => Ok(()),
            bytes => Err(Malformed::TrailingBytes(bytes)),
        }
    };
    match header.attributes.codec().map_err(BatchError::Codec)? {
        _ if count == 0 => {}
        Codec::None => piece(&array, count)?,
        codec => {
            let codecs = &mut Codecs::default();
            let mut pieces = Pieces::new(codec, array, count, limits, Strictness::Stored)?;
            while let Some(next) = pieces.next(codecs)? {
                piece(next.bytes, next.records)?;
            }
        }
    }
    Ok(())
}

/// A record array that is compressed while it grows.
pub(crate) struct Array {
    codec: Codec,
    /// Records that are not compressed yet.
    waiting: Vec<u8>,
    /// Begun only when needed: zstd uses less memory if it knows the size of a small array.
    deflater: Option<Deflater>,
}

impl Array {
    pub(crate) const fn new(codec: Codec) -> Self {
        Self { codec, waiting: Vec::new(), deflater: None }
    }

    pub(crate) fn push(&mut self, record: &RawRecord<'_>, timestamp_delta: i64) {
        let body_len = 1
            + varlong_len(timestamp_delta)
            + varint_len(record.offset_delta)
            + field_len(record.key)
            + field_len(record.value)
            + varint_len(record.header_count)
            + record.headers.len();
        let out = &mut self.waiting;
        put_varint(out, body_len as i32);
        out.push(0); // Attributes: none are defined.
        put_varlong(out, timestamp_delta);
        put_varint(out, record.offset_delta);
        put_field(out, record.key);
        put_field(out, record.value);
        put_varint(out, record.header_count);
        out.extend_from_slice(record.headers);
        if out.len() >= PIECE_BYTES {
            let whole = out.len() - out.len() % Deflater::PIECE_MULTIPLE;
            let begin = || Deflater::new(self.codec, None, None, vec![0; HEADER_LEN]);
            self.deflater.get_or_insert_with(begin).write(&out[..whole]);
            out.drain(..whole);
        }
    }

    /// Bytes that it holds, about.
    pub(crate) fn len(&self) -> usize {
        self.waiting.len() + self.deflater.as_ref().map_or(0, Deflater::len)
    }

    /// Room for the header, then the array.
    pub(crate) fn finish(self) -> Vec<u8> {
        let bytes = Some(self.waiting.len());
        let begin = || Deflater::new(self.codec, None, bytes, vec![0; HEADER_LEN]);
        let mut deflater = self.deflater.unwrap_or_else(begin);
        deflater.write(&self.waiting);
        deflater.finish()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{BatchBuilder, Record, crc_ok, records};
    use flowstone_types::{LeaderEpoch, ProducerId};

    const HORIZON: Timestamp = Timestamp(1_700_000_000_000);

    /// Every third record is a tombstone. Timestamps go up and down.
    fn batch(codec: Codec, count: i64, value_bytes: usize) -> BatchBuilder {
        let batch = BatchBuilder::new(Offset(100)).compressed(codec, None);
        let mut batch = batch.leader_epoch(LeaderEpoch(4)).producer(ProducerId(7), 2, 50);
        for number in 0..count {
            let value = vec![number as u8; value_bytes];
            let value = (number % 3 != 0).then_some(&value[..]);
            let headers = [("name", Some(&b"text"[..])), ("null", None)];
            batch.push(Timestamp(number * 37 % 101), Some(&number.to_be_bytes()), value, &headers);
        }
        batch
    }

    fn read(batch: &Bytes) -> Vec<Record> {
        assert!(crc_ok(batch));
        records(batch, &Limits::default()).unwrap().map(Result::unwrap).collect()
    }

    fn filter(batch: &Bytes, keep: fn(i64) -> bool, horizon: Option<Timestamp>) -> Option<Bytes> {
        let limits = Limits::default();
        let selection = Selection::new(batch, &limits, |record| keep(record.offset.0)).unwrap();
        selection.rewrite(horizon, &limits).unwrap()
    }

    fn identity(batch: &Bytes) -> (Offset, Offset, i32, LeaderEpoch, ProducerId, i16) {
        let it = BatchHeader::parse(batch).unwrap();
        let last = it.last_offset();
        let sequence = it.last_sequence();
        (it.base_offset, last, sequence, it.leader_epoch, it.producer_id, it.producer_epoch)
    }

    #[test]
    fn records_that_stay_are_unchanged_in_every_codec() {
        // The second batch is larger than a piece, also after the filter.
        for (count, value_bytes) in [(130, 10), (130, 40_000)] {
            for codec in Codec::ALL {
                for horizon in [None, Some(HORIZON)] {
                    let old = batch(codec, count, value_bytes).build();
                    let keep = |offset| offset % 2 == 1 && offset < 220;
                    let new = filter(&old, keep, horizon).unwrap();
                    let mut kept = read(&old);
                    kept.retain(|record| keep(record.offset.0));
                    assert!(read(&new) == kept, "{codec:?}");
                    assert_eq!(identity(&new), identity(&old));
                    let header = BatchHeader::parse(&new).unwrap();
                    assert_eq!(header.attributes.codec(), Ok(codec));
                    assert_eq!(header.delete_horizon(), horizon);
                    let latest = kept.iter().map(|record| record.timestamp).max();
                    assert_eq!(Some(header.max_timestamp), latest);
                }
            }
        }
    }

    #[test]
    fn a_delete_horizon_is_set_once() {
        let old = batch(Codec::None, 9, 3).append_time(Timestamp(555)).build();
        assert_eq!(filter(&old, |_| true, None), None);
        let marked = filter(&old, |_| true, Some(HORIZON)).unwrap();
        assert_eq!(read(&marked), read(&old));
        assert_eq!(filter(&marked, |_| true, Some(Timestamp(5))), None);
        let shorter = filter(&marked, |offset| offset > 100, Some(Timestamp(5))).unwrap();
        assert_eq!(BatchHeader::parse(&shorter).unwrap().delete_horizon(), Some(HORIZON));
        assert_eq!(read(&shorter), read(&old)[1..]);
    }

    #[test]
    fn a_timestamp_too_far_from_the_horizon_keeps_its_batch_without_one() {
        let mut batch = BatchBuilder::new(Offset(0));
        batch.push(Timestamp(i64::MIN + 1), Some(b"key"), None, &[]);
        assert_eq!(filter(&batch.build(), |_| true, Some(HORIZON)), None);
    }

    #[test]
    fn an_empty_batch_keeps_its_offsets_and_its_producer() {
        let old = batch(Codec::Zstd, 9, 3).transactional().build();
        let empty = filter(&old, |_| false, Some(HORIZON)).unwrap();
        assert_eq!((empty.len(), read(&empty)), (HEADER_LEN, vec![]));
        assert_eq!(identity(&empty), identity(&old));
        assert!(BatchHeader::parse(&empty).unwrap().attributes.is_transactional());
        assert_eq!(filter(&empty, |_| false, Some(HORIZON)), None);
    }

    #[test]
    fn records_that_contradict_the_header_are_an_error() {
        let good = batch(Codec::None, 9, 3).build();
        let header = BatchHeader::parse(&good).unwrap();
        for (count, last_offset_delta) in [(8, 8), (10, 9), (9, 7), (-1, 8)] {
            let bad = finish(BatchHeader { last_offset_delta, count, ..header }, good.to_vec());
            assert!(each_key(&bad, &Limits::default(), |_| {}).is_err(), "{count}");
        }
    }
}
