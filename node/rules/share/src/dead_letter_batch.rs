//! Builds the records of a dead-letter topic, with Kafka's headers.

use crate::Text;
use crate::dead_letters::{Cause, DeadLetters};
use alloc::string::ToString;
use bytes::Bytes;
use flowstone_batch::{BatchBuilder, HEADER_LEN, Limits, Record, batches, records};
use flowstone_types::{Offset, Timestamp};

/// The size of a batch of dead letters, unless its first record is larger.
pub const DEAD_LETTER_BATCH_BYTES: usize = 256 << 10;
/// Compressed records and snappy blocks of this size are always read, because smaller records may be behind or in them.
const READABLE_BYTES_MIN: usize = 4 << 20;
/// By so much, a record can be longer than as the first of its batch: its offset delta and its length grow.
const LATER_RECORD_BYTES: usize = 4;

/// The share partition that dead letters are from.
#[derive(Clone, Debug)]
pub struct DeadLetterSource {
    /// The group.
    pub group: Text,
    /// The topic.
    pub topic: Text,
    /// The partition's index.
    pub partition: i32,
    /// Whole batches of its log, from which keys and values are copied. It may be empty.
    pub originals: Bytes,
    /// Records from this offset on need another read.
    pub end: i64,
}

/// A batch for the dead-letter topic.
#[derive(Debug)]
pub struct DeadLetterBatch {
    /// The batch.
    pub bytes: Bytes,
    /// The offset in the source after that of its last dead letter.
    pub end: i64,
    /// The number of dead letters that have only headers.
    pub not_copied: usize,
}

impl DeadLetterSource {
    /// Builds the first dead letters of `waiting`, which must begin below `self.end`. `bytes_max` is the largest batch that the
    /// topic takes. As in Kafka, a record that is missing or too large is not copied.
    pub fn batch(
        &self,
        waiting: &[DeadLetters],
        bytes_max: usize,
        now: Timestamp,
    ) -> DeadLetterBatch {
        let mut originals = self.records(bytes_max).peekable();
        let mut batch = BatchBuilder::new(Offset::ZERO);
        let mut end = 0;
        let mut not_copied = 0;
        let each = waiting.iter().flat_map(|all| all.offsets.clone().map(move |it| (it, all)));
        for (offset, letters) in each.take_while(|(offset, _)| *offset < self.end) {
            while originals.next_if(|record| record.offset.0 < offset).is_some() {}
            let bytes_alone = |original: Option<&Record>| {
                let mut alone = BatchBuilder::new(Offset::ZERO);
                self.push(&mut alone, offset, letters, original, now);
                alone.len()
            };
            let mut original = originals.peek().filter(|record| record.offset.0 == offset);
            let mut bytes = bytes_alone(original);
            if bytes > bytes_max {
                original = None;
                bytes = bytes_alone(None);
            }
            let grown = batch.len() + bytes - HEADER_LEN + LATER_RECORD_BYTES;
            if !batch.is_empty() && grown > bytes_max.min(DEAD_LETTER_BATCH_BYTES) {
                break;
            }
            self.push(&mut batch, offset, letters, original, now);
            not_copied += usize::from(original.is_none());
            end = offset + 1;
        }
        DeadLetterBatch { bytes: batch.build(), end, not_copied }
    }

    /// The originals that can be read.
    fn records(&self, bytes_max: usize) -> impl Iterator<Item = Record> {
        let limits =
            Limits { record_bytes_max: bytes_max.max(READABLE_BYTES_MIN), ..Limits::default() };
        let data = batches(&self.originals)
            .map_while(Result::ok)
            .filter(|(_, header, _)| !header.attributes.is_control());
        data.filter_map(move |(_, _, batch)| {
            records(&self.originals.slice_ref(batch), &limits).ok()
        })
        .flat_map(|all| all.map_while(Result::ok))
    }

    fn push(
        &self,
        batch: &mut BatchBuilder,
        offset: i64,
        letters: &DeadLetters,
        original: Option<&Record>,
        now: Timestamp,
    ) {
        let message = match letters.cause {
            Cause::Rejected => "Offset rejected by client.",
            Cause::DeliveryLimit => "Offset delivery count exceeded the threshold.",
        };
        let partition = self.partition.to_string();
        let offset = offset.to_string();
        let deliveries = letters.deliveries.to_string();
        let headers = [
            ("__dlq.errors.topic", Some(self.topic.as_bytes())),
            ("__dlq.errors.partition", Some(partition.as_bytes())),
            ("__dlq.errors.offset", Some(offset.as_bytes())),
            ("__dlq.errors.group", Some(self.group.as_bytes())),
            ("__dlq.errors.delivery.count", Some(deliveries.as_bytes())),
            ("__dlq.errors.message", Some(message.as_bytes())),
        ];
        let (key, value) =
            original.map_or((None, None), |it| (it.key.as_deref(), it.value.as_deref()));
        batch.push(now, key, value, &headers);
    }
}
