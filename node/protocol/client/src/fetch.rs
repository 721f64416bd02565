//! Reads record batches from partitions, each from its own offset.
//!
//! Outside of any session (KIP-227; epoch -1 is the default): each request names all partitions.

use std::collections::BTreeMap;
use std::fmt::Display;
use std::time::Duration;

use bytes::Bytes;
use flowstone_batch::{BatchError, Limits, Record, batches, records};
use flowstone_wire::messages::fetch_request::{FetchPartition, FetchTopic};
use flowstone_wire::messages::fetch_response::PartitionData;
use flowstone_wire::messages::{BrokerId, FetchRequest, FetchResponse};
use flowstone_wire::{ErrorCode, topic_name};

use crate::isolation::AbortedTransactions;
use crate::{Cluster, Error, IsolationLevel, Network, Topic, check};

/// First version that names topics by their id.
const TOPIC_IDS_SINCE: i16 = 13;
/// Most bytes of one response.
const RESPONSE_BYTES: i32 = 8 << 20;
/// Most bytes of one partition in it.
const PARTITION_BYTES: i32 = 1 << 20;
/// Memory for the records of one response, about: a megabyte of zstd may hold gigabytes. Each partition gives one batch
/// at least. What is left out is fetched again.
const DECODED_BYTES_MAX: usize = 128 << 20;

/// One partition's records.
pub struct Fetched {
    /// Its index.
    pub partition: i32,
    /// Records from the asked offset on, in order.
    pub records: Vec<Record>,
}

/// The broker does not have the offset of a partition, and reading continues at the nearest offset.
pub struct OffsetReset {
    /// The index of the partition.
    pub partition: i32,
    /// The offset that was fetched.
    pub from: i64,
    /// The next offset to fetch.
    pub to: i64,
    /// The reason, such as `was deleted`.
    pub why: &'static str,
}

/// Reads partitions of one topic and keeps their positions.
pub struct Fetcher {
    /// The topic's name.
    pub topic: String,
    /// The next offset of each partition.
    pub positions: BTreeMap<i32, i64>,
    /// Which records of transactions are read.
    isolation: IsolationLevel,
    /// What went wrong beside records that are to be seen first.
    failed: Option<Error>,
}

impl Fetcher {
    /// Reads a topic from these positions.
    pub const fn new(
        topic: String,
        positions: BTreeMap<i32, i64>,
        isolation: IsolationLevel,
    ) -> Self {
        Self { topic, positions, isolation, failed: None }
    }

    /// Asks every leader once; waits up to `max_wait` for a first record. A failure of one partition is told once
    /// the records of the others were. Partitions without a leader are left out, unless all are.
    pub async fn poll(
        &mut self,
        cluster: &mut Cluster<impl Network>,
        max_wait: Duration,
        mut on_reset: impl FnMut(OffsetReset),
    ) -> Result<Vec<Fetched>, Error> {
        if let Some(failure) = self.failed.take() {
            return Err(failure);
        }
        let topic = cluster.topic(&self.topic).await?;
        let partitions: Vec<i32> = self.positions.keys().copied().collect();
        let led = topic.led(&partitions);
        if led.len() < partitions.len() {
            cluster.forget(&self.topic); // The next call asks for the leaders of the others.
        }
        let leaders = topic.by_leader(if led.is_empty() { &partitions } else { &led })?;
        let max_wait = max_wait / leaders.len().max(1) as u32; // One leader after another.
        let mut all = Vec::new();
        let before = self.positions.clone();
        for (leader, indices) in leaders {
            let response = cluster.call(leader, |version| {
                request(version, &topic, &indices, &self.positions, max_wait)
                    .with_isolation_level(self.isolation as i8)
            });
            let taken = match response.await {
                Ok(response) => self.take(cluster, response, &mut all, &mut on_reset).await,
                Err(failure) => Err(failure),
            };
            if let Err(failure) = taken {
                self.note(cluster, failure);
            }
        }
        match self.failed.take() {
            Some(failure) if self.positions == before => Err(failure),
            failed => {
                self.failed = failed;
                Ok(all)
            }
        }
    }

    /// Keeps a failure; one that does not pass goes before one that may.
    fn note(&mut self, cluster: &mut Cluster<impl Network>, failure: Error) {
        if failure.may_pass() {
            cluster.forget(&self.topic);
        }
        if self.failed.as_ref().is_none_or(Error::may_pass) {
            self.failed = Some(failure);
        }
    }

    async fn take(
        &mut self,
        cluster: &mut Cluster<impl Network>,
        response: FetchResponse,
        all: &mut Vec<Fetched>,
        on_reset: &mut impl FnMut(OffsetReset),
    ) -> Result<(), Error> {
        check(|| format!("fetch of {}", self.topic), response.error_code, None)?;
        let sent = response.responses.iter().flat_map(|topic| &topic.partitions);
        let filled = sent.filter(|sent| sent.records.as_ref().is_some_and(|it| !it.is_empty()));
        let share = DECODED_BYTES_MAX / filled.count().max(1);
        for partition in response.responses.into_iter().flat_map(|topic| topic.partitions) {
            let index = partition.partition_index;
            let Some(position) = self.positions.get(&index).copied() else { continue };
            let next = if partition.error_code == ErrorCode::OffsetOutOfRange as i16 {
                let start = cluster.offsets(&self.topic, &[index], -2).await?[&index];
                let end = cluster
                    .visible_offsets(&self.topic, &[index], -1, self.isolation)
                    .await?[&index];
                let (next, why) = nearest(position, start, end);
                on_reset(OffsetReset { partition: index, from: position, to: next, why });
                Ok(next)
            } else {
                records_of(&self.topic, &partition, position, share).map(|(records, next)| {
                    all.push(Fetched { partition: index, records });
                    next
                })
            };
            match next {
                Ok(next) => drop(self.positions.insert(index, next)),
                Err(failure) => self.note(cluster, failure),
            }
        }
        Ok(())
    }
}

/// Where to go on if the broker has no offset `position`, and why.
fn nearest(position: i64, start: i64, end: i64) -> (i64, &'static str) {
    if position > end {
        (end, "is beyond the end of the partition")
    } else {
        (position.max(start), "was deleted") // By retention, or `kafka-delete-records`.
    }
}

/// What one partition of a response has from `position` on, and the offset behind it.
fn records_of(
    topic: &str,
    partition: &PartitionData,
    position: i64,
    bytes_max: usize,
) -> Result<(Vec<Record>, i64), Error> {
    let index = partition.partition_index;
    let damaged = |cause: &dyn Display| Error::Damaged {
        topic: topic.to_owned(),
        partition: index,
        offset: position,
        cause: cause.to_string(),
    };
    // Clients may ask again, as it could have been damaged on its way; on the broker's disk it stays as it is.
    if partition.error_code == ErrorCode::CorruptMessage as i16 {
        return Err(damaged(&"the broker cannot read the record batch there (CORRUPT_MESSAGE)"));
    }
    check(|| format!("fetch of {topic}-{index}"), partition.error_code, None)?;
    let bytes = partition.records.clone().unwrap_or_default();
    // Only the response to a `read_committed` fetch lists any.
    let aborted =
        AbortedTransactions::new(partition.aborted_transactions.as_deref().unwrap_or_default());
    decode(&bytes, position, bytes_max, aborted).map_err(|error| damaged(&error))
}

fn request(
    version: i16,
    topic: &Topic,
    indices: &[i32],
    positions: &BTreeMap<i32, i64>,
    max_wait: Duration,
) -> FetchRequest {
    let partition = |index: &i32| {
        FetchPartition::default()
            .with_partition(*index)
            .with_fetch_offset(positions[index])
            .with_partition_max_bytes(PARTITION_BYTES)
    };
    let wanted = FetchTopic::default().with_partitions(indices.iter().map(partition).collect());
    let wanted = if version >= TOPIC_IDS_SINCE {
        wanted.with_topic_id(topic.id)
    } else {
        wanted.with_topic(topic_name(&topic.name))
    };
    let request = FetchRequest::default()
        .with_max_wait_ms(max_wait.as_millis() as i32)
        .with_min_bytes(1)
        .with_max_bytes(RESPONSE_BYTES)
        .with_topics(vec![wanted]);
    if version <= 14 { request.with_replica_id(BrokerId(-1)) } else { request }
}

/// The records from `from` on and the offset after the last batch. The last batch of a response may be
/// cut; a damaged one is an error once nothing stands before it. No batch is begun once the records take `bytes_max`.
fn decode(
    bytes: &Bytes,
    from: i64,
    bytes_max: usize,
    mut aborted: AbortedTransactions,
) -> Result<(Vec<Record>, i64), BatchError> {
    let mut all = Vec::new();
    let mut next = from;
    let mut held = 0;
    for batch in batches(bytes) {
        if held >= bytes_max && next > from {
            break;
        }
        let read = batch.and_then(|(_, header, batch)| {
            let whole = bytes.slice_ref(batch);
            let records = if aborted.is_visible(&header, &whole)? {
                records(&whole, &Limits::default())?.collect::<Result<_, _>>()?
            } else {
                Vec::new()
            };
            Ok((header.last_offset().0 + 1, records))
        });
        match read {
            Ok((end, records)) => {
                next = next.max(end);
                held += records.iter().map(bytes_of).sum::<usize>();
                all.extend(records.into_iter().filter(|record| record.offset.0 >= from));
            }
            Err(_) if next > from => break,
            Err(error) => return Err(error),
        }
    }
    Ok((all, next))
}

/// The memory that a decoded record takes, about.
fn bytes_of(record: &Record) -> usize {
    let len = |field: Option<&[u8]>| field.map_or(0, <[u8]>::len);
    let headers: usize = record.headers.iter().map(|(name, value)| name.len() + len(value)).sum();
    size_of::<Record>() + len(record.key.as_deref()) + len(record.value.as_deref()) + headers
}

#[cfg(test)]
mod tests {
    use super::*;
    use flowstone_batch::BatchBuilder;
    use flowstone_types::{Offset, Timestamp};

    fn decode(bytes: &Bytes, from: i64, max: usize) -> Result<(Vec<Record>, i64), BatchError> {
        super::decode(bytes, from, max, AbortedTransactions::default())
    }

    fn batch(base: i64, values: &[&str]) -> Vec<u8> {
        let mut batch = BatchBuilder::new(Offset(base));
        for value in values {
            batch.push(Timestamp(1), None, Some(value.as_bytes()), &[]);
        }
        batch.build().to_vec()
    }

    #[test]
    fn records_before_the_position_and_a_cut_batch_are_left_out() {
        let whole = [batch(4, &["a", "b", "c"]), batch(7, &["d"])].concat();
        let cut = Bytes::from([whole, batch(8, &["e"])[..30].to_vec()].concat());
        let (records, next) = decode(&cut, 5, usize::MAX).unwrap();
        let offsets: Vec<_> = records.iter().map(|record| record.offset.0).collect();
        assert_eq!((offsets, next), (vec![5, 6, 7], 8));
        assert!(
            decode(&cut.slice(cut.len() - 30..), 8, usize::MAX).is_err(),
            "not even one whole batch"
        );
        assert_eq!(decode(&Bytes::new(), 3, usize::MAX).unwrap().1, 3);
    }

    #[test]
    fn records_before_a_damaged_batch_are_read() {
        let mut damaged = batch(7, &["d"]);
        *damaged.last_mut().unwrap() = 9; // A count of headers that are not there.
        let bytes = Bytes::from([batch(4, &["a", "b", "c"]), damaged].concat());
        let (records, next) = decode(&bytes, 4, usize::MAX).unwrap();
        assert_eq!((records.len(), next), (3, 7));
        assert!(decode(&bytes, 7, usize::MAX).is_err());
    }

    #[test]
    fn batches_beyond_the_memory_are_left_for_the_next_fetch() {
        let long = "x".repeat(10_000);
        let bytes = Bytes::from([0, 1, 2, 3].map(|base| batch(base, &[&long])).concat());
        let read = |from, max| decode(&bytes, from, max).map(|(all, next)| (all.len(), next));
        assert_eq!(read(0, 15_000), Ok((2, 2)));
        assert_eq!(read(2, 0), Ok((1, 3)), "one batch at least");
    }

    #[test]
    fn reading_goes_on_at_the_nearest_offset_there_is() {
        assert_eq!(nearest(3, 5, 9).0, 5);
        assert_eq!(nearest(99_999, 5, 9).0, 9);
        assert_eq!(nearest(7, 5, 9).0, 7, "written meanwhile");
    }

    #[test]
    fn a_batch_that_the_broker_cannot_read_does_not_pass_by_asking_again() {
        let corrupt = PartitionData::default().with_error_code(ErrorCode::CorruptMessage as i16);
        let failure = records_of("t", &corrupt, 5, usize::MAX).err().unwrap();
        assert!(!failure.may_pass());
        assert!(failure.to_string().contains("t-0 is damaged at offset 5"), "{failure}");
        let moved = PartitionData::default().with_error_code(ErrorCode::NotLeaderOrFollower as i16);
        assert!(records_of("t", &moved, 5, usize::MAX).err().unwrap().may_pass());
    }
}
