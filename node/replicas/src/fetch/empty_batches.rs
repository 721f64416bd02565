//! Leaves the batches without records out of a consumer's response.
//!
//! Compaction keeps such batches for the replicas, because they carry leader epochs and the
//! sequences of producers. Consumers need none of them. kafka-go panics at two empty batches in a
//! row, and returns to offset 1 after a response that has only empty batches. If nothing follows
//! such a batch, a consumer with an old version of Fetch gets a stand-in batch instead.

use bytes::Bytes;
use flowstone_batch::{BatchHeader, Codec, HEADER_LEN, Limits, each_key, stand_in};
use flowstone_log::windows::headers;
use flowstone_store::{Log, ReadError, ReadOut};
use flowstone_types::Offset;
use std::ops::Range;

/// After this many further reads without a record, the consumer gets an empty batch, and continues
/// after it.
const FURTHER_READS_MAX: usize = 64;
/// The version of Fetch that kafka-go sends. Consumers with a later version get no stand-in.
pub const KAFKA_GO_VERSION: i16 = 10;
/// The shard decompresses at most this many bytes of a batch to find its last record. A larger
/// batch is sent as it is.
const INSPECTED_BYTES_MAX: usize = 1 << 20;

/// The part of a read that a consumer gets. If the read has no record, reading continues up to
/// `end`, `bytes_max` at a time. As with [`Log::read`], the result is empty if the next batch is
/// larger.
pub(super) async fn for_consumer(
    log: &Log,
    read: ReadOut,
    end: Offset,
    bytes_max: usize,
) -> Result<ReadOut, ReadError> {
    let mut read = thin(read);
    for _ in 0..FURTHER_READS_MAX {
        if read.bytes != HEADER_LEN || read.next >= end {
            break;
        }
        let further = log.read(read.next, end, bytes_max, false).await?;
        if further.bytes == 0 && further.next > read.next {
            break; // Only a gap is left.
        }
        read = thin(further);
    }
    Ok(read)
}

/// As `for_consumer`, without further reads.
pub(super) fn thin(read: ReadOut) -> ReadOut {
    let parts = without_empty_batches(read.parts);
    ReadOut { bytes: parts.iter().map(Bytes::len).sum(), parts, ..read }
}

/// Replaces a response that has one batch, and no record from the fetch offset `from` on.
///
/// kafka-go learns the last offset of a batch only from a record, and only if the batch is not
/// compressed. The record of the stand-in moves kafka-go past the batch. At offset 0, no offset is
/// left for that record, and kafka-go continues at offset 1 by itself.
///
/// Before [`KAFKA_GO_VERSION`], only an empty batch is replaced. kafka-python 2.0 fails at an empty
/// batch, but it can read the other batches, and would give the record of the stand-in to the
/// application's deserializers.
pub fn replace_if_without_records(parts: &mut Vec<Bytes>, from: Offset, version: i16) {
    let bytes: usize = parts.iter().map(Bytes::len).sum();
    let Some((_, header)) = headers(parts).next() else { return };
    if header.total_len() != bytes || from == Offset::ZERO {
        return;
    }
    if header.count == 0 || (version == KAFKA_GO_VERSION && hides_its_end(&header, parts, from)) {
        *parts = vec![stand_in(&header, from)];
    }
}

/// Whether the batch in `parts` is compressed, and compaction has removed its records from `from` on.
fn hides_its_end(header: &BatchHeader, parts: &[Bytes], from: Offset) -> bool {
    let may_hide = header.count <= header.last_offset_delta
        && from > header.base_offset
        && header.attributes.codec() != Ok(Codec::None);
    if !may_hide || header.total_len() > INSPECTED_BYTES_MAX {
        return false;
    }
    let limits =
        Limits { batch_bytes_max: INSPECTED_BYTES_MAX, record_bytes_max: INSPECTED_BYTES_MAX };
    let batch = Bytes::from(parts.concat());
    let mut has_record = false;
    each_key(&batch, &limits, |record| has_record |= record.offset >= from).is_ok() && !has_record
}

/// Whole batches without the empty ones. The last batch always stays, so that the consumer moves past all of them.
fn without_empty_batches(parts: Vec<Bytes>) -> Vec<Bytes> {
    let mut empty = empty_batches(&parts).into_iter().peekable();
    if empty.peek().is_none() {
        return parts;
    }
    let mut kept = Vec::new();
    let mut position = 0;
    for mut part in parts {
        while !part.is_empty() {
            empty.next_if(|batch| batch.end == position);
            let (is_kept, until) = match empty.peek() {
                Some(batch) if batch.start <= position => (false, batch.end),
                Some(batch) => (true, batch.start),
                None => (true, usize::MAX),
            };
            let piece = part.split_to(part.len().min(until - position));
            position += piece.len();
            kept.extend(is_kept.then_some(piece));
        }
    }
    kept
}

/// The positions of the empty batches, except the last batch.
fn empty_batches(parts: &[Bytes]) -> Vec<Range<usize>> {
    let end: usize = parts.iter().map(Bytes::len).sum();
    let empty = headers(parts).filter(|(batch, header)| header.count == 0 && batch.end < end);
    empty.map(|(batch, _)| batch).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use flowstone_batch::{BatchBuilder, Selection, crc_ok, emptied, records};
    use flowstone_types::{Offset, Timestamp};

    fn batch(offset: i64, is_empty: bool) -> Bytes {
        let mut batch = BatchBuilder::new(Offset(offset));
        batch.push(Timestamp(0), Some(b"key"), Some(b"value"), &[]);
        let batch = batch.build();
        if is_empty { emptied(&BatchHeader::parse(&batch).unwrap()) } else { batch }
    }

    /// Of the offsets 10 to 13, compaction has left 11.
    fn thinned(codec: Codec, value_bytes: usize) -> Bytes {
        let value = vec![0; value_bytes];
        let limits = Limits::default();
        let mut batch = BatchBuilder::new(Offset(10)).compressed(codec, None);
        (0..4).for_each(|key| batch.push(Timestamp(0), Some(&[key]), Some(&value), &[]));
        let kept = Selection::new(&batch.build(), &limits, |it| it.offset == Offset(11));
        kept.unwrap().rewrite(None, &limits).unwrap().unwrap()
    }

    #[test]
    fn a_batch_with_records_is_replaced_only_for_kafka_go_and_only_if_that_is_cheap() {
        for (batch, version, is_replaced) in [
            (thinned(Codec::Zstd, 1_000), KAFKA_GO_VERSION, true),
            (thinned(Codec::Zstd, 1_000), 4, false),
            (thinned(Codec::None, 1_000), KAFKA_GO_VERSION, false),
            (thinned(Codec::Zstd, 2 * INSPECTED_BYTES_MAX), KAFKA_GO_VERSION, false),
            (batch(12, true), 4, true),
        ] {
            let mut parts = vec![batch.clone()];
            replace_if_without_records(&mut parts, Offset(12), version);
            assert_eq!(parts != [batch], is_replaced);
        }
    }

    #[test]
    fn only_a_last_batch_without_records_for_the_consumer_is_replaced() {
        let thinned = thinned(Codec::Lz4, 0);
        let limits = Limits::default();
        let far = i64::from(i32::MAX);
        for (response, from, last_offset) in [
            (batch(7, true), 7, Some(7)),
            (batch(7, true), 1, Some(7)),
            (batch(far + 9, true), 3, Some(far + 2)),
            (batch(7, true), 0, None),
            (batch(7, false), 5, None),
            (thinned.clone(), 11, None),
            (thinned.clone(), 12, Some(13)),
            ([thinned, batch(14, false)].concat().into(), 12, None),
        ] {
            for part_bytes in [7, 1_000] {
                let mut parts = response.chunks(part_bytes).map(Bytes::copy_from_slice).collect();
                replace_if_without_records(&mut parts, Offset(from), KAFKA_GO_VERSION);
                let sent = Bytes::from(parts.concat());
                let Some(last_offset) = last_offset else {
                    assert_eq!(sent, response);
                    continue;
                };
                let header = BatchHeader::parse(&sent).unwrap();
                assert!(header.attributes.is_control() && crc_ok(&sent));
                assert_eq!(header.last_offset(), Offset(last_offset));
                let offsets = records(&sent, &limits).unwrap().map(|it| it.unwrap().offset);
                assert_eq!(offsets.collect::<Vec<_>>(), [Offset(from - 1)]);
            }
        }
    }

    #[test]
    fn only_the_last_batch_may_be_empty_wherever_the_parts_end() {
        for empty in 0..32 {
            let is_empty = |offset: i64| empty >> offset & 1 == 1;
            let joined = |offsets: Vec<i64>| {
                offsets.into_iter().flat_map(|at| batch(at, is_empty(at))).collect::<Vec<u8>>()
            };
            let all = joined((0..5).collect());
            let expected = joined((0..5).filter(|at| *at == 4 || !is_empty(*at)).collect());
            for part_bytes in 1..=all.len() {
                let parts = all.chunks(part_bytes).map(Bytes::copy_from_slice).collect();
                assert_eq!(without_empty_batches(parts).concat(), expected, "{empty} {part_bytes}");
            }
        }
    }
}
