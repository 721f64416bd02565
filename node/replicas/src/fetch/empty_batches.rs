//! Leaves the batches without records out of a consumer's response.
//!
//! Compaction keeps such batches for the replicas: they tell leader epochs and the sequences of producers. Consumers need
//! none of them. kafka-go panics at two in a row, and returns to offset 1 after a response with nothing else.

use bytes::Bytes;
use flowstone_batch::{BatchHeader, HEADER_LEN};
use flowstone_store::{Log, ReadError, ReadOut};
use flowstone_types::Offset;
use std::ops::Range;

/// After this many further reads without a record, the consumer gets an empty batch, and continues behind it.
const FURTHER_READS_MAX: usize = 64;

/// What a consumer gets of a read. If the read has no record, the log is read on up to `end`, `bytes_max` at a time.
/// As with [`Log::read`], the result is empty if the next batch is larger. Only the response's first batch may be, and only from memory.
pub async fn for_consumer(
    log: &Log,
    read: ReadOut,
    end: Offset,
    bytes_max: usize,
    is_first_of_response: bool,
) -> Result<ReadOut, ReadError> {
    let thinned = |read: ReadOut| {
        let parts = without_empty_batches(read.parts);
        ReadOut { bytes: parts.iter().map(Bytes::len).sum(), parts, ..read }
    };
    let mut read = thinned(read);
    for _ in 0..FURTHER_READS_MAX {
        if read.bytes != HEADER_LEN || read.next >= end {
            break;
        }
        let is_at_hand = log.is_at_hand(read.next);
        let further =
            log.read(read.next, end, bytes_max, is_first_of_response && is_at_hand).await?;
        if further.bytes == 0 && further.next > read.next {
            break; // Only a gap is left.
        }
        // The caller may have reserved memory for a read from disk.
        let held_bytes = if is_at_hand { further.bytes } else { further.held_bytes };
        read = thinned(ReadOut { held_bytes, ..further });
    }
    Ok(read)
}

/// Whole batches without the empty ones. The last batch always stays, so that the consumer moves past all of them.
fn without_empty_batches(parts: Vec<Bytes>) -> Vec<Bytes> {
    let mut empty = empty_batches(&parts).into_iter().peekable();
    if empty.peek().is_none() {
        return parts;
    }
    let (mut kept, mut position) = (Vec::new(), 0);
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

/// Where the empty batches are, except the last batch. A header may span parts.
fn empty_batches(parts: &[Bytes]) -> Vec<Range<usize>> {
    let end: usize = parts.iter().map(Bytes::len).sum();
    let (mut empty, mut header) = (Vec::new(), Vec::with_capacity(HEADER_LEN));
    let (mut part_start, mut batch_start) = (0, 0);
    for part in parts {
        while let Some(rest) = part.get(batch_start + header.len() - part_start..)
            && !rest.is_empty()
        {
            header.extend_from_slice(&rest[..rest.len().min(HEADER_LEN - header.len())]);
            if header.len() == HEADER_LEN {
                let parsed = BatchHeader::parse(&header).expect("the log serves whole batches");
                let batch = batch_start..batch_start + parsed.total_len();
                batch_start = batch.end;
                empty.extend((parsed.count == 0 && batch.end < end).then_some(batch));
                header.clear();
            }
        }
        part_start += part.len();
    }
    empty
}

#[cfg(test)]
mod tests {
    use super::*;
    use flowstone_batch::{BatchBuilder, emptied};
    use flowstone_types::{Offset, Timestamp};

    fn batch(offset: i64, is_empty: bool) -> Bytes {
        let mut batch = BatchBuilder::new(Offset(offset));
        batch.push(Timestamp(0), Some(b"key"), Some(b"value"), &[]);
        let batch = batch.build();
        if is_empty { emptied(&BatchHeader::parse(&batch).unwrap()) } else { batch }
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
