//! Offsets that the source has removed before they were copied. A tombstone among them would leave its key in the copy.
//! A transaction marker among them would let the producer's next marker decide the transaction.
//!
//! Compaction keeps both for `delete.retention.ms`. A partition that may be further behind passes missing offsets only
//! after a comparison of its keys with the source's. The tombstones and markers that the comparison has seen may expire at any
//! moment, so they must still be there when they are fetched.

use std::rc::Rc;

use bytes::Bytes;
use flowstone_batch::{BatchBuilder, BatchHeader, ControlType, EndTxnMarker, NO_SEQUENCE, batches};
use flowstone_client::{Error, Network};
use flowstone_types::{Offset, ProducerId};
use flowstone_wire::messages::describe_producers_response::ProducerState;

use crate::config::Mode;
use crate::flow::Flow;
use crate::lane::resume::LATEST;
use crate::reader::{Reader, end_of, offset_of};
use crate::state::{ADVICE, Shared};
use crate::survey::Surveyed;
use crate::topic_configs::is_compacted;
use crate::unstable::Unstable;

/// A comparison counts for at least this long, so that a partition with short-lived tombstones makes progress.
const COMPARED_FOR_MS: i64 = 60_000;
/// The batches that a comparison remembers: 4 MiB. The offsets after them need another comparison.
const EXPIRING_BATCHES_MAX: usize = 1 << 18;

/// What is known about the tombstones of one partition. Times are in ms since 1970.
#[derive(Default)]
pub struct Tombstones {
    /// When the copy last had all records of the source, or none.
    complete_ms: Option<i64>,
    compared: Option<Comparison>,
    /// What a comparison has found. The partition stays stopped.
    pub refusal: Option<String>,
}

/// A comparison that has found no lost key.
struct Comparison {
    at_ms: i64,
    /// It covers the source's offsets below this one.
    end: i64,
    /// The end and the record count of each batch there that is not copied yet, and has a tombstone or a marker that can expire.
    expiring: Vec<(i64, i32)>,
}

impl Tombstones {
    /// Whether the batches that were fetched at offset `from` lack offsets that may have had a tombstone or a marker.
    /// `retention_ms` is the source's `delete.retention.ms`.
    pub fn may_be_missing(
        &self,
        fetched: &[u8],
        from: i64,
        retention_ms: i64,
        now_ms: i64,
    ) -> bool {
        if self.complete_ms.is_some_and(|at| now_ms - at < retention_ms) {
            return false;
        }
        let compared = self
            .compared
            .as_ref()
            .filter(|it| now_ms - it.at_ms < retention_ms.max(COMPARED_FOR_MS));
        let (mut next, expiring) =
            compared.map_or((from, &[][..]), |it| (it.end.max(from), &it.expiring));
        let mut expiring =
            expiring[expiring.partition_point(|it| it.0 <= from)..].iter().peekable();
        batches(fetched).map_while(Result::ok).any(|(_, header, _)| {
            let expected = expiring.next_if(|it| it.0 <= end_of(&header));
            expected.is_some_and(|it| *it != (end_of(&header), header.count))
                || lacks_offsets(&header, &mut next)
        })
    }

    /// Notes that the copy has all records of the source, or none.
    pub fn complete_at(&mut self, now_ms: i64) {
        self.complete_ms = Some(now_ms);
        self.compared = None;
    }
}

/// The warning for a key that a source with a field rule lacks. No partition stops for it, because the rule may be the cause.
pub fn doubtful_key(topic: &str, index: i32, offset: i64) -> String {
    format!(
        "{topic}-{index} keeps the key at offset {offset}, which its source lacks. A field rule may have dropped that record. If a client has deleted the key, delete it again after the failback"
    )
}

/// Whether records are missing from offset `next` to the end of this batch. Moves `next` there.
pub fn lacks_offsets(header: &BatchHeader, next: &mut i64) -> bool {
    let offsets = end_of(header).saturating_sub(*next);
    *next = end_of(header).max(*next);
    i64::from(header.count) < offsets
}

impl<N: Network + Clone> Flow<N> {
    /// Compares the partitions that wait before missing offsets, one at a time.
    pub(crate) async fn compare_at_gaps(&self) {
        loop {
            self.until(|state| !state.at_gaps.is_empty()).await;
            let name = self.state.borrow().at_gaps.first().cloned().expect("there is one");
            let shared = self.state.borrow().partitions.get(&name).cloned();
            if let Some(shared) = shared {
                // The comparison sees only the committed records of the copy.
                let target = shared.borrow().target_name();
                self.until(|state| {
                    shared.borrow().writes == 0 && !state.transaction.added.contains(&target)
                })
                .await;
                let compared = self.compare_at_gap(&shared).await;
                let partition = &mut *shared.borrow_mut();
                match compared {
                    Ok(Ok(compared)) => partition.tombstones.compared = Some(compared),
                    Ok(Err(why)) => partition.tombstones.refusal = Some(why),
                    Err(error) => self.fail(partition, &error),
                }
            }
            self.change(|state| state.at_gaps.remove(&name));
        }
    }

    /// Which missing offsets the partition may pass, or why it must stop.
    async fn compare_at_gap(&self, shared: &Shared) -> Result<Result<Comparison, String>, Error> {
        let topic = Rc::clone(&shared.borrow().topic);
        let index = shared.borrow().index;
        let (mut source, mut target) = self.clients();
        let end = offset_of(&mut source, &topic.source.name, index, LATEST).await?;
        let from = shared.borrow().copied.unwrap_or_else(|| shared.borrow().read).offset;
        // Before the keys are compared: what expires meanwhile is then noticed by the comparison or by a fetch.
        let (expiring, end) =
            expiring(Reader::new(&mut source, &topic.source.name, index).seek(from), end).await?;
        let open = match self.config.mode {
            Mode::Exact => self.abort_at_gap(&topic, index).await?,
            Mode::Copy => Vec::new(),
        };
        if is_compacted(&topic.target_configs) {
            let mut pair = topic.pair(&mut source, &mut target, index);
            if let Some(stable) = open.iter().map(|it| it.current_txn_start_offset).min() {
                pair.1.unstable = Some(Unstable::read(&mut pair, &topic.name, stable).await?);
            }
            if let Some(offset) = self.deleted_key(&mut pair, &topic.source.name, None).await? {
                let why = format!(
                    "the source has deleted the key at offset {offset} of {}-{index}, and delete.retention.ms has removed the tombstone before it was copied",
                    topic.name
                );
                if topic.is_against_rule() {
                    self.warn(doubtful_key(&topic.name, index, offset));
                } else if self.accepts_gaps {
                    self.log(format_args!("warning: deleted keys stay in the copy: {why}"));
                } else {
                    return Ok(Err(format!(
                        "{why}. {ADVICE}. `flowstone mirror run --accept-gap` continues, and keeps such keys"
                    )));
                }
            }
        }
        Ok(Ok(Comparison { at_ms: self.host.wall_clock().0, end, expiring }))
    }

    /// Aborts the open transactions of a mirror topic whose markers the source may have removed. The abort markers take
    /// offsets that the source no longer has. Returns the transactions that stay open.
    pub(crate) async fn abort_at_gap(
        &self,
        topic: &Surveyed,
        index: i32,
    ) -> Result<Vec<ProducerState>, Error> {
        let (mut source, mut target) = self.clients();
        let to = (&*topic.name, index);
        let end = target.write_mirrored(to, topic.mark_text(), 0, &Bytes::new()).await?;
        let mut source = Reader::new(&mut source, &topic.source.name, index);
        let start = source.start().await?;
        let copy = target.topic(&topic.name).await?;
        let all = target.producers_in_transactions(&copy, &[index]).await?;
        let mut markers = Vec::new();
        let mut kept = Vec::new();
        for open in &all {
            if start > end || may_lack_marker(&mut source, open, end).await? {
                let mut marker = BatchBuilder::new(Offset(end + markers.len() as i64))
                    .producer(
                        ProducerId(open.producer_id.0),
                        open.producer_epoch as i16,
                        NO_SEQUENCE,
                    )
                    .transactional();
                let value =
                    EndTxnMarker { coordinator_epoch: open.coordinator_epoch.max(0) }.value();
                marker.push_control(self.host.wall_clock(), ControlType::Abort, &value);
                markers.push(marker.build());
            } else {
                kept.push(open.clone());
            }
        }
        let next = source.seek(end).next().await?.map_or(start, |it| it.0.base_offset.0);
        // A start within the next batch has removed no marker.
        if markers.is_empty() || (start > end && next <= end) {
            return Ok(all);
        }
        let what = format!("{} open transactions of {}-{index}", markers.len(), topic.name);
        if next - end < markers.len() as i64 {
            return Err(Error::Invalid(format!(
                "the source may have removed the markers of {what}. {ADVICE}"
            )));
        }
        self.log(format_args!(
            "warning: aborting {what}: the source has removed the offsets after {}",
            end - 1
        ));
        target.write_mirrored(to, topic.mark_text(), end, &markers.concat().into()).await?;
        Ok(kept)
    }
}

/// The batches below `end` for [`Comparison::expiring`], and the offset up to which the list is complete.
async fn expiring(
    source: &mut Reader<'_, impl Network>,
    end: i64,
) -> Result<(Vec<(i64, i32)>, i64), Error> {
    let mut all = Vec::new();
    while let Some(batch) = source.next().await?.filter(|it| it.0.base_offset.0 < end) {
        // A broker may leave an empty batch out of a response.
        let mut expires = batch.0.count > 0 && batch.0.attributes.has_delete_horizon();
        source.each_key(&batch.1, |_, it| expires |= it.is_tombstone)?;
        if expires && all.len() == EXPIRING_BATCHES_MAX {
            return Ok((all, batch.0.base_offset.0));
        }
        all.extend(expires.then_some((end_of(&batch.0), batch.0.count)));
    }
    Ok((all, end))
}

/// Compaction removes a marker only after all records of its transaction. `end` is the end of the copy.
async fn may_lack_marker(
    source: &mut Reader<'_, impl Network>,
    open: &ProducerState,
    end: i64,
) -> Result<bool, Error> {
    let mut next = end;
    let mut has_gap = false;
    source.seek(open.current_txn_start_offset);
    while let Some((header, _)) = source.next().await? {
        has_gap |= header.base_offset.0 > next || (header.count == 0 && end_of(&header) > next);
        next = next.max(end_of(&header));
        if header.producer_id.0 == open.producer_id.0 && header.count > 0 {
            return Ok(has_gap && !header.attributes.is_control());
        }
    }
    Ok(has_gap)
}

#[cfg(test)]
mod tests {
    use super::*;
    use flowstone_types::Timestamp;

    fn fetched(offsets: &[i64]) -> Vec<u8> {
        let batch = |offset: &i64| {
            let mut batch = BatchBuilder::new(Offset(*offset));
            batch.push(Timestamp(0), Some(b"key"), None, &[]);
            batch.build()
        };
        offsets.iter().flat_map(batch).collect()
    }

    #[test]
    fn a_tombstone_that_expires_after_the_comparison_is_noticed() {
        let may_be_missing = |count, offsets: &[i64], from| {
            let compared = Some(Comparison { at_ms: 0, end: 10, expiring: vec![(6, count)] });
            let known = Tombstones { compared, ..Tombstones::default() };
            known.may_be_missing(&fetched(offsets), from, 1_000, 1)
        };
        assert!(!may_be_missing(1, &[3, 5, 9], 1), "only values are gone");
        assert!(may_be_missing(1, &[3, 9], 1), "its batch is gone");
        assert!(may_be_missing(2, &[3, 5, 9], 1), "its batch has fewer records");
        assert!(!may_be_missing(1, &[3], 1), "it is not fetched yet");
        assert!(!may_be_missing(1, &[9], 6), "it is copied");
        assert!(may_be_missing(1, &[9, 11], 6), "the comparison has not seen offset 10");
    }
}
