//! Turns the fetched batches of one partition into what is sent to the target.
//!
//! Invariant: every batch passes `Fetched::protected`, so no byte of a protected topic is sent as it was read. After a
//! batch that cannot be copied, nothing is sent: the batches before it are, and the next fetch reports the error.

use bytes::Bytes;
use flowstone_batch::{
    BatchBuilder, BatchError, BatchHeader, Codec, Limits, Record, Selection, TimestampType,
    batches, crc_ok, records,
};
use flowstone_client::{AbortedTransactions, batch_identity};
use flowstone_types::{Offset, Timestamp};

use crate::state::Position;
use crate::translation::Run;

/// In `mode = copy`, a request has one batch for each partition. If a fetch has more than this many batches, those below
/// this size are merged. All other batches stay unopened, unless they are too large for the target.
const UNMERGED_BATCHES_MAX: usize = 4;
const UNMERGED_BYTES_MIN: usize = 64 << 10;
/// Batches are merged up to this size, before compression.
const MERGED_BYTES_MAX: usize = 256 << 10;
/// The most that a record takes besides its key, value and headers, and that a header takes besides its name and value.
const RECORD_OVERHEAD: usize = 36;
const HEADER_OVERHEAD: usize = 10;

/// The records of one partition in one request: many batches in `mode = exact`, and one in `mode = copy`.
#[derive(Debug)]
pub struct Chunk {
    /// Whole batches.
    pub bytes: Bytes,
    /// Their records, without transaction markers.
    pub records: i64,
    /// Its end in the source.
    pub end: Position,
    /// The greatest timestamp of its last batch.
    pub timestamp: Timestamp,
    /// `mode = copy`: its records, with the target's offsets counted from 0.
    pub runs: Vec<Run>,
}

/// The chunks, and the position of the next fetch.
pub(super) type Chunks = (Vec<Chunk>, Position);
type Protect<'a> = &'a dyn Fn(&Bytes) -> Result<Bytes, String>;

/// The records of one partition in a response.
pub struct Fetched<'a> {
    /// Batches. The last one may be cut.
    pub records: &'a Bytes,
    /// The position of the fetch.
    pub from: Position,
    /// The topic's field rule.
    pub protect: Option<Protect<'a>>,
}

impl Chunk {
    /// It counts no records yet.
    pub(super) const fn new(bytes: Bytes, end: Position, timestamp: Timestamp) -> Self {
        Self { bytes, records: 0, end, timestamp, runs: Vec::new() }
    }
}

impl Fetched<'_> {
    /// All batches, with their offsets.
    pub fn exact(&self) -> Result<Chunks, String> {
        let mut parts = Vec::new();
        let mut count = 0;
        let mut timestamp = Timestamp::NONE;
        let end = self.each(|header, mut batch| {
            if header.base_offset.0 < self.from.offset {
                // The source's log starts within this batch.
                let kept = Selection::new(&batch, &Limits::default(), |record| {
                    record.offset.0 >= self.from.offset
                });
                let kept = kept.and_then(|kept| kept.rewrite(None, &Limits::default()));
                batch = kept.map_err(unreadable(header))?.unwrap_or(batch);
            }
            let (header, batch) = self.protected(header, batch)?;
            count += if header.attributes.is_control() { 0 } else { i64::from(header.count) };
            timestamp = header.max_timestamp;
            parts.push(batch);
            Ok(())
        })?;
        if parts.is_empty() {
            return Ok((Vec::new(), end));
        }
        let length: usize = parts.iter().map(Bytes::len).sum();
        let starts_at = |at: usize, part: &Bytes| {
            (part.as_ptr() == self.records.as_ptr().wrapping_add(at)).then(|| at + part.len())
        };
        let is_unchanged = parts.iter().try_fold(0, starts_at).is_some();
        let bytes = if is_unchanged { self.records.slice(..length) } else { parts.concat().into() };
        Ok((vec![Chunk { bytes, records: count, end, timestamp, runs: Vec::new() }], end))
    }

    /// The records that a consumer gets, in batches that a producer may send.
    /// If it `splits`, no batch stays as it is: the target may have another codec, so a compressed size says nothing.
    pub fn copy(
        &self,
        mut aborted: AbortedTransactions,
        batch_bytes_max: usize,
        splits: bool,
    ) -> Result<Chunks, String> {
        let has_many = batches(self.records).nth(UNMERGED_BATCHES_MAX).is_some();
        let bytes_max = MERGED_BYTES_MAX.min(batch_bytes_max / 2);
        let mut merger = Merger { bytes_max, open: None, chunks: Vec::new() };
        let end = self.each(|header, batch| {
            if !aborted.is_visible(header, &batch).map_err(unreadable(header))? {
                return Ok(());
            }
            let end = end_of(header);
            let (header, batch) = self.protected(header, batch)?;
            let is_as_produced = header.count > 0
                && header.count - 1 == header.last_offset_delta
                && header.base_offset.0 >= self.from.offset
                && header.delete_horizon().is_none()
                && header.attributes.timestamp_type() == TimestampType::CreateTime;
            let bytes_min = if has_many { UNMERGED_BYTES_MIN } else { 0 };
            if is_as_produced && !splits && (bytes_min..=batch_bytes_max).contains(&batch.len()) {
                let records = header.count.into();
                let timestamp = header.max_timestamp;
                let runs = vec![Run { source: header.base_offset.0, target: 0, count: records }];
                merger.close();
                merger.chunks.push(Chunk { bytes: batch, records, end, timestamp, runs });
                return Ok(());
            }
            for record in records(&batch, &Limits::default()).map_err(unreadable(&header))? {
                let record = record.map_err(unreadable(&header))?;
                if record.offset.0 >= self.from.offset {
                    merger.push(&header, &record, end);
                }
            }
            Ok(())
        })?;
        merger.close();
        // The chunks end within a batch if one of its records cannot be read.
        let within = merger.chunks.last().map(|it| it.end).filter(|it| it.offset > end.offset);
        Ok((merger.chunks, within.unwrap_or(end)))
    }

    /// Visits the whole batches from the position on, until one fails. Returns the position after the last one.
    fn each(
        &self,
        mut visit: impl FnMut(&BatchHeader, Bytes) -> Result<(), String>,
    ) -> Result<Position, String> {
        let mut end = self.from;
        for batch in batches(self.records) {
            let visited = match batch {
                Err(BatchError::Truncated { .. }) => break,
                Err(error) => {
                    Err(format!("the batch at offset {} cannot be read: {error}", end.offset))
                }
                Ok((_, header, _)) if header.last_offset().0 < end.offset => continue,
                Ok((_, header, batch)) if !crc_ok(batch) => {
                    Err(format!("the batch at offset {} has a wrong CRC", header.base_offset))
                }
                Ok((_, header, batch)) => {
                    visit(&header, self.records.slice_ref(batch)).map(|()| end_of(&header))
                }
            };
            match visited {
                Ok(next) => end = next,
                Err(why) if end == self.from => return Err(why),
                Err(_) => break,
            }
        }
        Ok(end)
    }

    fn protected(
        &self,
        header: &BatchHeader,
        batch: Bytes,
    ) -> Result<(BatchHeader, Bytes), String> {
        let Some(protect) = self.protect else { return Ok((*header, batch)) };
        let batch = protect(&batch)?;
        Ok((BatchHeader::parse(&batch).map_err(unreadable(header))?, batch))
    }
}

fn end_of(header: &BatchHeader) -> Position {
    let offset = header.last_offset().0.saturating_add(1);
    Position { offset, epoch: header.leader_epoch.0, batch: batch_identity(header) }
}

fn unreadable(header: &BatchHeader) -> impl Fn(BatchError) -> String {
    move |error| format!("the batch at offset {} cannot be read: {error}", header.base_offset)
}

/// The most that a record takes in a batch.
fn bytes_max_of(record: &Record) -> usize {
    let length = |field: Option<&[u8]>| field.map_or(0, <[u8]>::len);
    let headers = record.headers.iter();
    let headers: usize =
        headers.map(|(name, value)| HEADER_OVERHEAD + name.len() + length(value)).sum();
    RECORD_OVERHEAD + length(record.key.as_deref()) + length(record.value.as_deref()) + headers
}

/// Builds new batches of single records.
struct Merger {
    bytes_max: usize,
    open: Option<(BatchBuilder, Codec, Chunk)>,
    chunks: Vec<Chunk>,
}

impl Merger {
    /// `after` is the end of the record's batch in the source.
    fn push(&mut self, header: &BatchHeader, record: &Record, after: Position) {
        let codec = header.attributes.codec().expect("its records were read");
        let key = record.key.as_deref();
        let value = record.value.as_deref();
        let headers = record.headers.iter().collect::<Vec<_>>();
        let bytes = bytes_max_of(record);
        if self
            .open
            .as_ref()
            .is_some_and(|(batch, open, _)| *open != codec || batch.len() + bytes > self.bytes_max)
        {
            self.close();
        }
        let end = Position { offset: record.offset.0.saturating_add(1), ..after };
        // A batch stores differences of timestamps, which must not overflow.
        let timestamp = record.timestamp.clamp(Timestamp::NONE, Timestamp(i64::MAX - 1));
        let (batch, _, chunk) = self.open.get_or_insert_with(|| {
            let chunk = Chunk::new(Bytes::new(), end, timestamp);
            (BatchBuilder::new(Offset::ZERO).compressed(codec, None), codec, chunk)
        });
        batch.push_bytes(timestamp, key, value, &headers);
        match chunk.runs.last_mut() {
            Some(run) if run.source + run.count == record.offset.0 => run.count += 1,
            _ => chunk.runs.push(Run { source: record.offset.0, target: chunk.records, count: 1 }),
        }
        chunk.records += 1;
        chunk.end = end;
        chunk.timestamp = timestamp;
    }

    fn close(&mut self) {
        if let Some((batch, _, chunk)) = self.open.take() {
            self.chunks.push(Chunk { bytes: batch.build(), ..chunk });
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use flowstone_batch::ControlType;
    use flowstone_types::ProducerId;
    use flowstone_wire::messages::{self, fetch_response::AbortedTransaction};

    fn of(mut batch: BatchBuilder, values: &[&str]) -> Bytes {
        for value in values {
            batch.push(Timestamp(1), None, Some(value.as_bytes()), &[]);
        }
        batch.build()
    }

    fn batch(base: i64, values: &[&str]) -> Bytes {
        of(BatchBuilder::new(Offset(base)), values)
    }

    fn fetched<'a>(records: &'a Bytes, offset: i64, protect: Option<Protect<'a>>) -> Fetched<'a> {
        Fetched { records, from: Position::at(offset), protect }
    }

    fn values(chunk: &Chunk) -> String {
        let all = batches(&chunk.bytes).flat_map(|batch| {
            records(&chunk.bytes.slice_ref(batch.unwrap().2), &Limits::default()).unwrap()
        });
        all.map(|record| String::from_utf8(record.unwrap().value.unwrap().to_vec()).unwrap())
            .collect()
    }

    #[test]
    fn exact_sends_the_fetched_bytes_without_a_cut_batch_or_deleted_records() {
        let whole = [batch(4, &["a", "b"]), batch(9, &["c"])].concat();
        let bytes = Bytes::from([&whole, &batch(10, &["d"])[..62]].concat());
        let (chunks, end) = fetched(&bytes, 0, None).exact().unwrap();
        assert_eq!(
            (&chunks[0].bytes[..], chunks[0].bytes.as_ptr(), end.offset),
            (&whole[..], bytes.as_ptr(), 10)
        );
        assert_eq!(values(&fetched(&bytes, 5, None).exact().unwrap().0[0]), "bc");
    }

    #[test]
    fn nothing_passes_a_batch_that_its_rule_refuses() {
        let bytes = Bytes::from([0, 1, 2].map(|base| batch(base, &["secret"])).concat());
        let protect = |clear: &Bytes| match BatchHeader::parse(clear).unwrap().base_offset.0 {
            1 => Err("not JSON".to_owned()),
            base => Ok(batch(base, &["x"])),
        };
        let both = |records, offset| {
            let fetched = fetched(records, offset, Some(&protect));
            [fetched.exact(), fetched.copy(AbortedTransactions::default(), 1000, false)]
        };
        for read in both(&bytes, 0) {
            let (chunks, end) = read.unwrap();
            assert_eq!(
                (chunks.iter().map(values).collect::<String>(), end.offset),
                ("x".to_owned(), 1)
            );
        }
        assert!(both(&bytes, 1).into_iter().all(|read| read.unwrap_err() == "not JSON"));
    }

    #[test]
    fn copy_sends_each_record_before_an_unreadable_one_once() {
        let mut torn = batch(1, &["b", "c"]).to_vec();
        *torn.last_mut().unwrap() = 2; // The last record claims a header.
        let header = BatchHeader::parse(&torn).unwrap();
        let mut torn =
            flowstone_batch::with_producer(&header, &torn, (ProducerId(7), 0), 0).to_vec();
        torn[7] = 1; // Its base offset, which the new CRC does not cover.
        let bytes = Bytes::from([&batch(0, &["a"])[..], &torn].concat());
        let copy =
            |from| fetched(&bytes, from, None).copy(AbortedTransactions::default(), 1000, true);
        let (chunks, end) = copy(0).unwrap();
        assert_eq!(
            (chunks.iter().map(values).collect::<String>(), end.offset),
            ("ab".to_owned(), 2)
        );
        assert!(copy(2).unwrap_err().contains("cannot be read"));
    }

    #[test]
    fn copy_splits_a_batch_that_is_too_large_for_the_target() {
        let bytes = batch(0, &["a"; 100]);
        let copy =
            |limit| fetched(&bytes, 0, None).copy(AbortedTransactions::default(), limit, false);
        assert_eq!(copy(bytes.len()).unwrap().0[0].bytes, bytes);
        let (chunks, end) = copy(bytes.len() - 1).unwrap();
        assert!(chunks.iter().all(|chunk| chunk.bytes.len() < bytes.len()));
        assert_eq!(
            (chunks.iter().map(values).collect::<String>(), end.offset),
            ("a".repeat(100), 100)
        );
    }

    #[test]
    fn copy_merges_small_batches_without_aborted_records_and_markers() {
        let transactional =
            |base| BatchBuilder::new(Offset(base)).producer(ProducerId(7), 0, 0).transactional();
        let mut marker = transactional(3);
        marker.push_control(Timestamp(1), ControlType::Abort, &[0; 6]);
        let all = [
            batch(0, &["a", "b"]),
            of(transactional(2), &["no"]),
            marker.build(),
            batch(4, &["c"]),
            batch(5, &["d"]),
        ];
        let bytes = Bytes::from(all.concat());
        let aborted = [AbortedTransaction::default()
            .with_producer_id(messages::ProducerId(7))
            .with_first_offset(2)];
        let copy = |bytes_max| {
            fetched(&bytes, 1, None)
                .copy(AbortedTransactions::new(&aborted), bytes_max, false)
                .unwrap()
        };
        let (chunks, end) = copy(1000);
        assert_eq!((chunks.len(), values(&chunks[0]), end.offset), (1, "bcd".to_owned(), 6));
        assert_eq!(
            chunks[0].runs,
            [Run { source: 1, target: 0, count: 1 }, Run { source: 4, target: 1, count: 2 }]
        );
        assert_eq!(copy(10).0.iter().map(values).collect::<Vec<_>>(), ["b", "c", "d"]);
    }
}
