//! A lane's fetch from the source.

use std::cell::Cell;
use std::collections::BTreeMap;

use bytes::Bytes;
use flowstone_batch::{BatchHeader, Limits, Selection, gap_batch};
use flowstone_client::{AbortedTransactions, Connection, Error, Network, check};
use flowstone_types::Offset;
use flowstone_wire::ErrorCode;
use flowstone_wire::messages::FetchRequest;
use flowstone_wire::messages::fetch_request::FetchPartition;
use flowstone_wire::messages::fetch_response::PartitionData;

use super::batches::{Chunk, Chunks, Fetched};
use super::resume::lost;
use super::{Key, fetch_request};
use crate::config::Mode;
use crate::flow::{Flow, RETRY_AFTER};
use crate::state::{Partition, Position, Shared};
use crate::topic_configs::{is_compacted, number};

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
            let topic = &partition.topic.source;
            let read = partition.read;
            let key = Key::new(version, &topic.name, topic.id, partition.index);
            asked.insert(key.clone(), (shared, partition.generation));
            let layout = topic.partitions.get(partition.index as usize);
            let wanted = FetchPartition::default()
                .with_current_leader_epoch(layout.map_or(-1, |it| it.epoch))
                .with_fetch_offset(read.offset)
                .with_last_fetched_epoch(if version >= LAST_EPOCH_SINCE { read.epoch } else { -1 })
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
        let mut reads = Vec::new();
        let mut fetched = 0;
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
        let topic = partition.topic.clone();
        let from = partition.read;
        let name = &topic.source.name;
        let configs = &topic.source_configs;
        check(|| format!("fetch of {name}-{}", partition.index), data.error_code, None)?;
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
                // It moves the end of the mirror topic to that of a source without records.
                let gap = gap_batch(Offset(from.offset), now);
                return Ok(Some((vec![Chunk::new(gap, from, now)], from)));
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
        } else if is_compacted(configs)
            && let Some(retention_ms) = number(&configs.effective, "delete.retention.ms")
            && partition.tombstones.may_be_missing(&records, from.offset, retention_ms, now.0)
        {
            partition.pause(self.now(), std::time::Duration::ZERO);
            self.change(|state| state.at_gaps.insert(partition.name()));
            return Ok(None);
        }
        let dropped = Cell::new(0);
        let written = Cell::new(0);
        let waits = Cell::new(false);
        let protect = |batch: &Bytes| {
            let clear = self.without_skipped(name, partition.index, batch)?;
            if topic.rule.is_none() {
                return Ok(clear);
            }
            // Encrypted fields do not compress. The batches before this one are written, and the rest is fetched again.
            if written.get() > 4 * records.len() {
                return Err("the protected batches are too large for one write".to_owned());
            }
            let protected = self.host.protect(name, &clear)?;
            waits.set(protected.is_none());
            let protected = protected.ok_or_else(String::new)?;
            let count = |batch| BatchHeader::parse(batch).map_or(0, |it| it.count.max(0) as u64);
            if count(&protected) < count(&clear) {
                dropped.update(|all| all + count(&clear) - count(&protected));
                self.log_drops(name, partition.index, &clear);
            }
            written.update(|all: usize| all + protected.len());
            Ok(protected)
        };
        let fetched = Fetched { records: &records, from, protect: Some(&protect) };
        let read = match self.config.mode {
            Mode::Exact => fetched.exact(),
            Mode::Copy => {
                let aborted = data.aborted_transactions.unwrap_or_default();
                let aborted = AbortedTransactions::new(&aborted);
                fetched.copy(aborted, topic.batch_bytes_max(), partition.splits_batches)
            }
        };
        if read.is_err() && waits.get() {
            self.warn(format_args!("{name} waits for a schema of the registry"));
            partition.pause(self.now(), RETRY_AFTER);
            return Ok(None);
        }
        let (chunks, end) = read.map_err(Error::Invalid)?;
        partition.lag.dropped += dropped.get();
        partition.lag.read.0 += (end.offset - from.offset) as u64;
        partition.lag.read.1 += records.len() as u64;
        Ok((end != from).then_some((chunks, end)))
    }

    /// A batch without the records that `--skip` names.
    fn without_skipped(&self, topic: &str, index: i32, batch: &Bytes) -> Result<Bytes, String> {
        let skipped = || self.skipped.iter().filter(|it| (&*it.0, it.1) == (topic, index));
        let limits = Limits::default();
        let base = || BatchHeader::parse(batch).map_or(0, |it| it.base_offset.0);
        if skipped().all(|it| *it.2.end() < base()) {
            return Ok(batch.clone());
        }
        let kept = Selection::new(batch, &limits, |record| {
            !skipped().any(|it| it.2.contains(&record.offset.0))
        });
        let kept = kept.and_then(|it| it.rewrite(None, &limits)).map_err(|it| it.to_string())?;
        if kept.is_some() {
            self.warn(format_args!("--skip leaves out records of {topic}"));
        }
        Ok(kept.unwrap_or_else(|| batch.clone()))
    }
}
