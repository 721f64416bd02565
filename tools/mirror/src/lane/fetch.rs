//! A lane's fetch from the source.

use std::cell::Cell;
use std::collections::BTreeMap;

use bytes::Bytes;
use flowstone_batch::{BatchHeader, Limits, Selection};
use flowstone_client::{AbortedTransactions, Connection, Error, Network, check};
use flowstone_wire::messages::FetchRequest;
use flowstone_wire::messages::fetch_request::{FetchPartition, FetchTopic};
use flowstone_wire::messages::fetch_response::PartitionData;
use flowstone_wire::{ErrorCode, by_topic};

use super::Key;
use super::batches::{Chunk, Chunks, Fetched};
use super::resume::lost;
use crate::config::Mode;
use crate::flow::{Flow, RETRY_AFTER};
use crate::state::{Partition, Position, Shared};

/// How long the source may wait for records. A partition that resumes meanwhile waits as long.
const WAIT_MS: i32 = 500;
/// A partition may always fill so much of a response.
const PARTITION_BYTES_MIN: usize = 1 << 20;
/// First version in which the source compares the epoch of the last batch that was read (KIP-595).
const LAST_EPOCH_SINCE: i16 = 12;

/// What a fetch has brought for one partition, after the field rules.
pub(super) struct Read {
    pub partition: Shared,
    pub generation: u64,
    pub chunks: Vec<Chunk>,
    /// The next fetch.
    pub end: Position,
}

impl<N: Network + Clone> Flow<N> {
    /// An error of one partition pauses or stops that partition only. Also returns the bytes that the source has sent.
    pub(super) async fn fetch(
        &self,
        source: &Connection<N::Socket>,
        partitions: &[Shared],
        bytes: usize,
    ) -> Result<(Vec<Read>, usize), Error> {
        let version = source.version::<FetchRequest>()?;
        let mut asked = BTreeMap::new();
        let wanted = partitions.iter().map(|shared| {
            let partition = shared.borrow();
            let key = Key::new(
                version,
                &partition.route.source,
                partition.route.source_id,
                partition.index,
            );
            asked.insert(key.clone(), (shared, partition.generation));
            let wanted = FetchPartition::default()
                .with_partition(partition.index)
                .with_current_leader_epoch(partition.leader_epoch)
                .with_fetch_offset(partition.read.offset)
                .with_last_fetched_epoch(if version >= LAST_EPOCH_SINCE {
                    partition.read.epoch
                } else {
                    -1
                })
                .with_partition_max_bytes(PARTITION_BYTES_MIN.max(bytes / partitions.len()) as i32);
            (key, wanted)
        });
        let request = fetch_request(wanted)
            .with_max_wait_ms(WAIT_MS)
            .with_min_bytes(1)
            .with_max_bytes(bytes as i32)
            .with_isolation_level(self.config.isolation as i8);
        let response = source.call_in(version, &request).await?;
        check(|| format!("fetch from {}", source.address()), response.error_code, None)?;
        let (mut reads, mut fetched) = (Vec::new(), 0);
        for topic in response.responses {
            for data in topic.partitions {
                let key = Key((topic.topic.clone(), topic.topic_id), data.partition_index);
                let Some((shared, generation)) = asked.remove(&key) else { continue };
                let mut partition = shared.borrow_mut();
                if partition.generation != generation {
                    continue;
                }
                fetched += data.records.as_ref().map_or(0, Bytes::len);
                match self.take(&mut partition, data) {
                    Ok(Some((chunks, end))) => {
                        reads.push(Read { partition: shared.clone(), generation, chunks, end });
                    }
                    Ok(None) => {}
                    Err(error) if error.is(ErrorCode::OffsetOutOfRange) => {
                        self.warn(error);
                        partition.pause(self.now(), RETRY_AFTER); // Its resumption finds the cause.
                    }
                    Err(error) => self.fail(&mut partition, &error),
                }
            }
        }
        Ok((reads, fetched))
    }

    /// `None` if the source has nothing new, or if the partition pauses for a schema or a comparison.
    fn take(
        &self,
        partition: &mut Partition,
        data: PartitionData,
    ) -> Result<Option<Chunks>, Error> {
        let (route, from) = (partition.route.clone(), partition.read);
        check(|| format!("fetch of {}-{}", route.source, partition.index), data.error_code, None)?;
        if data.diverging_epoch.end_offset >= 0 {
            return Err(Error::Invalid(lost(data.diverging_epoch.end_offset, from.offset)));
        }
        let now = self.host.wall_clock();
        partition.source_ends_at(data.high_watermark, now.0);
        let records = data.records.unwrap_or_default();
        if records.is_empty() {
            if data.high_watermark != from.offset {
                return Ok(None);
            }
            if self.config.mode == Mode::Exact && partition.sent_end < from.offset {
                return Ok(Some((vec![Chunk::gap(from, now)], from)));
            }
            if partition.writes == 0 {
                self.recovered(partition);
            }
            return Ok(None);
        }
        if let Some(why) = &partition.tombstones.refusal {
            return Err(Error::Invalid(why.clone()));
        }
        if from.offset == 0 {
            partition.tombstones.complete_at(now.0);
        } else if partition.tombstones.may_be_missing(&records, from.offset, now.0) {
            partition.pause(self.now(), std::time::Duration::ZERO);
            self.change(|state| state.at_gaps.insert(partition.name()));
            return Ok(None);
        }
        let (dropped, written, waits) = (Cell::new(0), Cell::new(0), Cell::new(false));
        let protect = |clear: &Bytes| {
            let count = |batch: &Bytes| {
                BatchHeader::parse(batch).map_or(0, |header| header.count.max(0) as u64)
            };
            let note = |batch: &Bytes| {
                dropped.update(|all| all + count(clear).saturating_sub(count(batch)));
                if count(batch) < count(clear) {
                    self.log_drops(&route.source, partition.index, clear);
                }
                written.update(|all: usize| all + batch.len());
            };
            // Encrypted fields do not compress. The batches before this one are written, and the rest is fetched again.
            if written.get() > 4 * records.len() {
                return Err("the protected batches are too large for one write".to_owned());
            }
            let protected = self.host.protect(&route.source, clear)?;
            waits.set(protected.is_none());
            protected.inspect(note).ok_or_else(String::new)
        };
        let skipped = self.skipped.iter().filter(|(topic, index, offsets)| {
            (topic, *index) == (&route.source, partition.index) && from.offset <= *offsets.end()
        });
        let skipped: Vec<_> = skipped.map(|it| &it.2).collect();
        let skip = |batch: &Bytes| {
            let limits = Limits::default();
            let kept = Selection::new(batch, &limits, |it| {
                !skipped.iter().any(|offsets| offsets.contains(&it.offset.0))
            });
            let kept =
                kept.and_then(|it| it.rewrite(None, &limits)).map_err(|it| it.to_string())?;
            if kept.is_some() {
                self.warn(format_args!("--skip leaves out records of {}", route.source));
            }
            let kept = kept.unwrap_or_else(|| batch.clone());
            if route.is_protected { protect(&kept) } else { Ok(kept) }
        };
        let fetched = Fetched {
            records: &records,
            from,
            protect: if !skipped.is_empty() {
                Some(&skip)
            } else if route.is_protected {
                Some(&protect)
            } else {
                None
            },
        };
        let read = match self.config.mode {
            Mode::Exact => fetched.exact(),
            Mode::Copy => {
                let aborted = AbortedTransactions::new(
                    data.aborted_transactions.as_deref().unwrap_or_default(),
                );
                if partition.splits_batches {
                    // The target may have another codec, so the size of a compressed batch says nothing.
                    fetched.copy_opening_above(0, aborted, partition.batch_bytes_max)
                } else {
                    fetched.copy(aborted, partition.batch_bytes_max)
                }
            }
        };
        if read.is_err() && waits.get() {
            self.warn(format_args!("{} waits for a schema of the registry", route.source));
            partition.pause(self.now(), RETRY_AFTER);
            return Ok(None);
        }
        let (chunks, end) = read.map_err(Error::Invalid)?;
        partition.lag.dropped += dropped.get();
        partition.lag.read.0 += (end.offset - from.offset) as u64;
        partition.lag.read.1 += records.len() as u64;
        Ok((end != from).then_some((chunks, end)))
    }
}

pub(super) fn fetch_request(
    partitions: impl IntoIterator<Item = (Key, FetchPartition)>,
) -> FetchRequest {
    let partitions = partitions.into_iter().map(|(key, partition)| (key.0, partition));
    let topics = by_topic(partitions, |(name, id), partitions| {
        FetchTopic::default().with_topic(name).with_topic_id(id).with_partitions(partitions)
    });
    FetchRequest::default().with_topics(topics)
}
