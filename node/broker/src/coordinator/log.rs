//! The log of a coordinator: writes its records as batches, and reads them back.
//!
//! Separate from `runtime.rs` because nothing here knows requests or time. Records are read as Kafka's own coordinators
//! read them, also from a log that Apache Kafka wrote (compressed batches, transactions, gaps).

use bytes::Bytes;
use flowstone_batch::{
    BatchBuilder, ControlType, HEADER_LEN, Limits, Origin, Rejected, Rules, batches, check, records,
};
use flowstone_coordinators::{Batching, Record};
use flowstone_log::ProducerError;
use flowstone_partition::{Acks, Refused};
use flowstone_replicas::partition::{self, Partition};
use flowstone_runtime::{wall_clock, yield_now};
use flowstone_store::AppendError;
use flowstone_types::{Offset, ProducerId, Timestamp};

/// Bytes that loading reads at a time. That is a few milliseconds of work; other tasks run in between.
const LOAD_BYTES: usize = 1 << 20;

/// Maximum size of a record beside its key and value: attributes, and six numbers of up to ten bytes.
const RECORD_OVERHEAD_MAX: usize = 64;

/// Why records are not in the log. Except after `LogFailed`, none of them is.
#[derive(Debug, PartialEq, Eq)]
pub enum NotAppended {
    /// A record is too large, or a config admits no records at all. Trying again does not help.
    Rejected(Rejected),
    /// The disk is full, or too few replicas are in sync.
    Unavailable,
    /// The producer of a transactional batch may not write.
    Producer(ProducerError),
    /// The log takes no more records, and may have some of these.
    LogFailed,
}

/// Takes the records of a log in order.
pub trait Replay: Default {
    /// Applies a record. `transaction` is the producer, if the record is part of a transaction.
    fn record(
        &mut self,
        transaction: Option<ProducerId>,
        key: &[u8],
        value: Option<&[u8]>,
    ) -> anyhow::Result<()>;

    /// Applies the marker of a transaction.
    fn marker(&mut self, _: ProducerId, _is_commit: bool) {}

    /// The records from here on are above the high watermark.
    fn uncommitted(&mut self) {}
}

/// Appends records in order. Returns the end offset that must be committed.
pub fn append(
    partition: &Partition,
    records: &[Record],
    batching: Batching,
    rules: &Rules,
) -> Result<Offset, NotAppended> {
    let now = wall_clock();
    // All batches are checked before the first is appended: a refusal must leave nothing in the log.
    let checked: Result<Vec<_>, _> = split(records, batching, rules.max_message_bytes, now)
        .map(|batch| check(batch, rules, now))
        .collect();
    let mut end = None;
    for batch in checked.map_err(NotAppended::Rejected)? {
        // With too few replicas in sync it is refused at once. Clients repeat a commit, and each would wait in memory until a
        // replica returns.
        match partition.append(batch, Origin::Coordinator, Some(Acks::All)) {
            Ok(appended) => end = Some(appended.last_offset.plus(1)),
            Err(_) if end.is_some() => return Err(NotAppended::LogFailed),
            Err(
                partition::NotAppended::Log(AppendError::DiskFull)
                | partition::NotAppended::Refused(Refused::NotEnoughReplicas | Refused::CutOff),
            ) => return Err(NotAppended::Unavailable),
            Err(partition::NotAppended::Log(AppendError::Refused(
                flowstone_log::Refused::Producer(error),
            ))) => return Err(NotAppended::Producer(error)),
            Err(_) => return Err(NotAppended::LogFailed),
        }
    }
    Ok(end.expect("a write has records"))
}

/// Raises the limit of size so that each of these records fits.
pub fn admit(records: &[Record], rules: &mut Rules) {
    let largest = records.iter().map(bytes_of).max().unwrap_or(0) + HEADER_LEN;
    rules.max_message_bytes = rules.max_message_bytes.max(largest);
}

/// Raises the limit of size so that these records fit one batch, if each fits alone. A change of a large group has a record
/// for each member and cannot be split. If it were refused, the group would keep its old assignment for ever.
pub fn admit_together(records: &[Record], rules: &mut Rules) {
    if records.iter().all(|record| bytes_of(record) + HEADER_LEN <= rules.max_message_bytes) {
        let total = records.iter().map(bytes_of).sum::<usize>() + HEADER_LEN;
        rules.max_message_bytes = rules.max_message_bytes.max(total);
    }
}

/// Maximum size of the record in a batch.
pub fn bytes_of(record: &Record) -> usize {
    record.key.len() + record.value.as_ref().map_or(0, Bytes::len) + RECORD_OVERHEAD_MAX
}

/// Splits the records into batches of up to `bytes_max`, if `batching` allows it. A larger record gets a batch of its own.
pub(super) fn split(
    records: &[Record],
    batching: Batching,
    bytes_max: usize,
    now: Timestamp,
) -> impl Iterator<Item = Bytes> {
    let bytes_max = match batching {
        Batching::Split => bytes_max,
        Batching::One | Batching::Transaction { .. } => usize::MAX,
    };
    let mut rest = records.iter().peekable();
    std::iter::from_fn(move || {
        rest.peek()?;
        let mut builder = BatchBuilder::new(Offset::ZERO);
        if let Batching::Transaction { producer, epoch } = batching {
            builder = builder.producer(producer, epoch, 0).transactional();
        }
        while let Some(record) = rest
            .next_if(|record| builder.is_empty() || builder.len() + bytes_of(record) <= bytes_max)
        {
            builder.push(now, Some(&record.key), record.value.as_deref(), &[]);
        }
        Some(builder.build())
    })
}

/// Reads the whole partition, as far as it is committed and beyond. Returns the log end offset, too.
pub async fn replay<R: Replay>(partition: &Partition) -> anyhow::Result<(R, Offset)> {
    let mut replay = R::default();
    let log = &partition.log;
    // A segment that is replaced between two reads could lose a tombstone whose key was already read.
    let _pause = log.pause_compaction();
    let committed = partition.high_watermark();
    let end = log.log_end();
    let mut from = log.log_start();
    while from < end {
        let bytes = log.read(from, end, LOAD_BYTES, true).await?.joined();
        if bytes.is_empty() {
            break; // The log ends in a gap: it was truncated in a compacted range.
        }
        from = replay_batches(&mut replay, &bytes, committed)?;
        yield_now().await;
    }
    Ok((replay, end))
}

/// Reads whole batches. Returns the offset after them.
pub(super) fn replay_batches(
    replay: &mut impl Replay,
    bytes: &Bytes,
    committed: Offset,
) -> anyhow::Result<Offset> {
    let mut end = Offset::ZERO;
    for found in batches(bytes) {
        let (at, header, batch) = found?;
        end = header.last_offset().plus(1);
        if end > committed {
            replay.uncommitted();
        }
        let transaction = header.attributes.is_transactional().then_some(header.producer_id);
        for record in records(&bytes.slice(at..at + batch.len()), &Limits::default())? {
            let record = record?;
            if header.attributes.is_control() {
                if let Some(kind) = ControlType::of(&record)? {
                    replay.marker(header.producer_id, kind == ControlType::Commit);
                }
            } else if let Some(key) = &record.key {
                replay.record(transaction, key, record.value.as_deref())?;
            }
        }
    }
    Ok(end)
}
