//! The log of a group coordinator: writes its records as batches, and reads them back.
//!
//! Separate from `groups.rs` because nothing here knows requests or time. Records are read as Kafka's own
//! coordinator would read them, also from a log that Apache Kafka wrote (compressed batches, transactions).

use anyhow::ensure;
use bytes::Bytes;
use flowstone_base::peer_log::PeerLog;
use flowstone_batch::{
    BatchBuilder, ControlType, HEADER_LEN, Limits, Origin, Rules, batches, check, records,
};
use flowstone_coordinators::{Batching, Loading, Record, Refusal, Replayed};
use flowstone_partition::{Acks, Refused};
use flowstone_replicas::partition::{self, Partition};
use flowstone_runtime::{wall_clock, yield_now};
use flowstone_store::AppendError;
use flowstone_types::{Offset, Timestamp};
use std::collections::BTreeMap;
use tracing::warn;

/// Bytes that loading reads at a time. That is a few milliseconds of work; other tasks run in between.
const LOAD_BYTES: usize = 1 << 20;

/// Maximum size of a record beside its key and value: attributes, and six numbers of up to ten bytes.
const RECORD_OVERHEAD_MAX: usize = 64;

/// Why records are not in the log.
#[derive(Debug, PartialEq, Eq)]
pub enum NotAppended {
    /// None of them is in the log. The core may undo what it decided.
    Refused(Refusal),
    /// The log takes no more records, and may have some of these.
    LogFailed,
}

/// Appends records in order, in one batch or, if they do not fit, in several. Returns the end offset that must
/// be committed.
pub fn append(
    partition: &Partition,
    records: &[Record],
    batching: Batching,
    rules: &Rules,
    peer_log: &PeerLog,
) -> Result<Offset, NotAppended> {
    let now = wall_clock();
    // All batches are checked before the first is appended: a refusal must leave nothing in the log.
    let checked: Result<Vec<_>, _> = split(records, batching, rules.max_message_bytes, now)
        .map(|batch| check(batch, rules, now))
        .collect();
    let checked = checked.map_err(|rejected| {
        // A record is too large, or a config admits no records at all. Trying again does not help.
        let largest = records.iter().max_by_key(|record| bytes_of(record));
        peer_log.line(|left_out| {
            warn!(
                group = largest.and_then(Record::group),
                bytes = largest.map(bytes_of),
                limit = rules.max_message_bytes,
                left_out,
                "a record of this group does not fit {}, and its members have to join again and again: {rejected}. Raise max.message.bytes of that topic",
                partition.topic
            );
        });
        NotAppended::Refused(Refusal::TooLarge)
    })?;
    let mut end = None;
    for batch in checked {
        // With too few replicas in sync it is refused at once. Clients repeat a commit, and each would wait in memory until a
        // replica returns.
        match partition.append(batch, Origin::Coordinator, Some(Acks::All)) {
            Ok(appended) => end = Some(appended.last_offset.plus(1)),
            Err(
                partition::NotAppended::Log(AppendError::DiskFull)
                | partition::NotAppended::Refused(Refused::NotEnoughReplicas),
            ) if end.is_none() => return Err(NotAppended::Refused(Refusal::Unavailable)),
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

/// Maximum size of the record in a batch.
fn bytes_of(record: &Record) -> usize {
    record.key.len() + record.value.as_ref().map_or(0, Bytes::len) + RECORD_OVERHEAD_MAX
}

/// Splits the records into batches of up to `bytes_max`, if `batching` allows it. A larger record gets a batch of its own.
fn split(
    records: &[Record],
    batching: Batching,
    bytes_max: usize,
    now: Timestamp,
) -> impl Iterator<Item = Bytes> {
    let bytes_max = match batching {
        Batching::Split | Batching::Again => bytes_max,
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

/// Reads the whole partition, as far as it is committed and beyond. Returns the offset after the last record, too.
pub async fn replay(partition: &Partition) -> anyhow::Result<(Loading, Offset)> {
    let mut replay = Replay { committed: Some(partition.high_watermark()), ..Replay::default() };
    let log = &partition.log;
    let end = log.log_end();
    let mut from = log.log_start();
    while from < end {
        let bytes = log.read(from, end, LOAD_BYTES, true).await?.joined();
        ensure!(!bytes.is_empty(), "no batch at offset {from}, but the log ends at {end}");
        from = replay.batches(&bytes)?;
        yield_now().await;
    }
    Ok((replay.finish(partition), end))
}

/// What has been read of the partition so far.
#[derive(Default)]
struct Replay {
    loading: Loading,
    /// Everything below this offset was committed when it began. `None` means everything.
    committed: Option<Offset>,
    /// Records of kinds that this release does not know, counted by kind.
    unknown: BTreeMap<i16, usize>,
}

impl Replay {
    /// Reads whole batches. Returns the offset after them.
    fn batches(&mut self, bytes: &Bytes) -> anyhow::Result<Offset> {
        let mut end = Offset::ZERO;
        for found in batches(bytes) {
            let (at, header, batch) = found?;
            end = header.last_offset().plus(1);
            if self.committed.is_some_and(|committed| end > committed) {
                self.loading.uncommitted();
            }
            for record in records(&bytes.slice(at..at + batch.len()), &Limits::default())? {
                let record = record?;
                let producer = header.producer_id;
                if header.attributes.is_control() {
                    if let Some(kind) = ControlType::of(&record)? {
                        self.loading.replay_marker(producer, kind == ControlType::Commit);
                    }
                    continue;
                }
                let (Some(key), value) = (&record.key, record.value.as_deref()) else { continue };
                let replayed = if header.attributes.is_transactional() {
                    self.loading.replay_in_transaction(producer, key, value)?
                } else {
                    self.loading.replay(key, value)?
                };
                if let Replayed::Skipped { kind } = replayed {
                    *self.unknown.entry(kind).or_default() += 1;
                }
            }
        }
        Ok(end)
    }

    fn finish(self, partition: &Partition) -> Loading {
        let (topic, index) = (&*partition.topic, partition.id.index);
        if !self.unknown.is_empty() {
            let kinds = &self.unknown;
            warn!(
                topic,
                partition = index,
                ?kinds,
                "ignored records of group types that this release does not serve; the log keeps them"
            );
        }
        if self.loading.must_keep_log() {
            warn!(
                topic,
                partition = index,
                "this log is never shortened and grows with each commit: it holds offsets of transactions that have not ended, or too many records of groups that are not served here. End those transactions, or delete those groups, with Apache Kafka on this directory"
            );
        }
        self.loading
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use flowstone_batch::{Codec, EndTxnMarker};
    use flowstone_coordinators::{
        Answer, Config, Effect, Groups, Input, OffsetFetch, Request, RequestId,
    };
    use flowstone_types::{Instant, Now, ProducerId};

    const NOW: Timestamp = Timestamp(1_000);

    /// An OffsetCommit record of group "g" for "t"-`partition`, as Kafka writes it (key version 1,
    /// value version 3).
    fn offset(partition: i32, offset: i64) -> Record {
        let mut key = vec![0, 1, 0, 1, b'g', 0, 1, b't'];
        key.extend(partition.to_be_bytes());
        let mut value = vec![0, 3];
        value.extend(offset.to_be_bytes());
        value.extend((-1_i32).to_be_bytes());
        value.extend([0, 0]);
        value.extend(5_i64.to_be_bytes());
        Record { key: key.into(), value: Some(value.into()) }
    }

    /// What a log's batches come to: offsets by partition of "t".
    fn loaded(log: impl IntoIterator<Item = Bytes>) -> Vec<(i32, i64)> {
        let mut replay = Replay::default();
        for batch in log {
            replay.batches(&batch).unwrap();
        }
        let now = Now { clock: Instant::default(), wall: NOW };
        let mut effects = Vec::new();
        let mut groups: Groups = replay.loading.finish(Config::default(), now, &mut effects);
        let request =
            Request::Fetch(OffsetFetch { group: "g".into(), topics: None, require_stable: false });
        groups.handle(now, Input::Request { id: RequestId(0), request }, &mut effects);
        let Some(Effect::Answer { answer: Answer::Fetch(Ok(topics)), .. }) = effects.pop() else {
            panic!("no answer in {effects:?}");
        };
        let found = topics.iter().flat_map(|topic| &topic.partitions);
        found.map(|found| (found.partition, found.offset)).collect()
    }

    fn plain(at: i64, record: &Record) -> Bytes {
        let mut builder = BatchBuilder::new(Offset(at));
        builder.push(NOW, Some(&record.key), record.value.as_deref(), &[]);
        builder.build()
    }

    fn in_transaction(at: i64, producer: i64, record: &Record) -> Bytes {
        let builder = BatchBuilder::new(Offset(at));
        let mut builder = builder.producer(ProducerId(producer), 0, 0).transactional();
        builder.push(NOW, Some(&record.key), record.value.as_deref(), &[]);
        builder.build()
    }

    fn marker(at: i64, producer: i64, kind: ControlType) -> Bytes {
        let builder = BatchBuilder::new(Offset(at));
        let mut builder = builder.producer(ProducerId(producer), 0, -1).transactional();
        builder.push_control(NOW, kind, &EndTxnMarker { coordinator_epoch: 0 }.value());
        builder.build()
    }

    #[test]
    fn offsets_of_transactions_count_once_they_are_committed() {
        use ControlType::{Abort, Commit};
        let log = [
            plain(0, &offset(0, 10)),
            in_transaction(1, 7, &offset(0, 20)),
            in_transaction(2, 8, &offset(1, 30)),
            in_transaction(3, 9, &offset(2, 40)),
            marker(4, 7, Commit),
            marker(5, 8, Abort),
            // Producer 9's transaction has no end.
        ];
        assert_eq!(loaded(log), [(0, 20)]);
    }

    /// "We always keep the most recent committed offset when we have a mix of transactional and
    /// regular offset commits" (Kafka's `OffsetMetadataManager.replayEndTransactionMarker`).
    #[test]
    fn a_later_commit_is_not_undone_by_a_transaction_that_ends_late() {
        let log = [
            in_transaction(0, 7, &offset(0, 20)),
            plain(1, &offset(0, 21)),
            marker(2, 7, ControlType::Commit),
        ];
        assert_eq!(loaded(log), [(0, 21)]);
    }

    #[test]
    fn compressed_batches_are_read() {
        for codec in [Codec::Gzip, Codec::Snappy, Codec::Lz4, Codec::Zstd] {
            let mut builder = BatchBuilder::new(Offset::ZERO).compressed(codec, None);
            for record in [offset(0, 1), offset(1, 2), offset(0, 3)] {
                builder.push(NOW, Some(&record.key), record.value.as_deref(), &[]);
            }
            assert_eq!(loaded([builder.build()]), [(0, 3), (1, 2)], "{codec:?}");
        }
    }

    #[test]
    fn records_are_split_where_a_batch_would_be_too_large() {
        let records: Vec<Record> = (0..100).map(|index| offset(index, 1)).collect();
        let batches: Vec<Bytes> = split(&records, Batching::Split, 1_000, NOW).collect();
        assert!(batches.len() > 1);
        assert!(batches.iter().all(|batch| batch.len() <= 1_000));
        let want: Vec<_> = (0..100).map(|index| (index, 1)).collect();
        assert_eq!(loaded(batches), want, "all of them, in order");
        assert_eq!(split(&records, Batching::One, 1_000, NOW).count(), 1);
        // One that fits no batch has its own, and is refused for its size.
        assert_eq!(split(&records[..3], Batching::Split, 10, NOW).count(), 3);
        let mut rules = Rules { max_message_bytes: 10, ..Rules::default() };
        assert!(
            check(split(&records, Batching::Split, 10, NOW).next().unwrap(), &rules, NOW).is_err()
        );
        admit(&records, &mut rules);
        for batch in split(&records, Batching::Again, rules.max_message_bytes, NOW) {
            assert!(check(batch, &rules, NOW).is_ok(), "it is in the log already");
        }
    }
}
