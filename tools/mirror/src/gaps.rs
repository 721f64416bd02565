//! Offsets that the source has removed before they were copied. A tombstone among them would leave its key in the copy.
//! A transaction marker among them would let the producer's next marker decide the transaction.
//!
//! Compaction keeps both for `delete.retention.ms`. A partition that may be further behind passes missing offsets only
//! after a comparison of its keys with the source's.

use std::rc::Rc;

use bytes::Bytes;
use flowstone_batch::{BatchBuilder, BatchHeader, ControlType, EndTxnMarker, NO_SEQUENCE, batches};
use flowstone_client::{Cluster, Error, Network, check};
use flowstone_types::{Offset, ProducerId};
use flowstone_wire::messages::DescribeProducersRequest;
use flowstone_wire::messages::describe_producers_request::TopicRequest;
use flowstone_wire::messages::describe_producers_response::ProducerState;
use flowstone_wire::topic_name;

use crate::compare::Pair;
use crate::config::Mode;
use crate::flow::Flow;
use crate::lane::resume::LATEST;
use crate::reader::{Reader, end_of, offset_of};
use crate::state::{Route, Shared};

/// A comparison counts for at least this long, so that a partition with short-lived tombstones makes progress.
const COMPARED_FOR_MS: i64 = 60_000;

/// What is known about the tombstones of one partition. Times are in ms since 1970.
#[derive(Default)]
pub struct Tombstones {
    /// `delete.retention.ms` of the source, if it is compacted.
    pub retention_ms: Option<i64>,
    /// Whether the copy is compacted.
    pub is_copy_compacted: bool,
    /// When the copy last had all records of the source, or none.
    pub complete_ms: Option<i64>,
    /// The source's end offset at the last comparison, and the time.
    compared: Option<(i64, i64)>,
    /// What a comparison has found. The partition stays stopped.
    pub refusal: Option<String>,
}

impl Tombstones {
    /// Whether the batches that were fetched at offset `from` lack offsets that may have had a tombstone or a marker.
    pub fn may_be_missing(&self, fetched: &[u8], from: i64, now_ms: i64) -> bool {
        let Some(retention_ms) = self.retention_ms else { return false };
        if self.complete_ms.is_some_and(|at| now_ms - at < retention_ms) {
            return false;
        }
        let compared =
            self.compared.filter(|(_, at)| now_ms - at < retention_ms.max(COMPARED_FOR_MS));
        let mut next = compared.map_or(from, |(end, _)| end.max(from));
        batches(fetched)
            .map_while(Result::ok)
            .any(|(_, header, _)| lacks_offsets(&header, &mut next))
    }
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
                self.until(|_| shared.borrow().writes == 0).await;
                let compared = self.compare_at_gap(&shared).await;
                let partition = &mut *shared.borrow_mut();
                match compared {
                    Ok(Ok(end)) => {
                        partition.tombstones.compared = Some((end, self.host.wall_clock().0));
                    }
                    Ok(Err(why)) => partition.tombstones.refusal = Some(why),
                    Err(error) => self.fail(partition, &error),
                }
            }
            self.change(|state| state.at_gaps.remove(&name));
        }
    }

    /// The source's offset up to which the partition may pass missing offsets, or why it must stop.
    async fn compare_at_gap(&self, shared: &Shared) -> Result<Result<i64, String>, Error> {
        let (route, index) = (Rc::clone(&shared.borrow().route), shared.borrow().index);
        let (mut source, mut target) = self.clients();
        let end = offset_of(&mut source, &route.source, index, LATEST).await?;
        if self.config.mode == Mode::Exact {
            self.abort_at_gap(&route, index).await?;
        }
        if shared.borrow().tombstones.is_copy_compacted {
            let mut pair = Pair(
                Reader::new(&mut source, &route.source, index),
                Reader::new(&mut target, &route.target, index),
            );
            if let Some(offset) = self.deleted_key(&mut pair, (&route, index), None).await? {
                let why = format!(
                    "the source has deleted the key at offset {offset} of {}-{index}, and delete.retention.ms has removed the tombstone before it was copied",
                    route.target
                );
                if !self.accepts_gaps {
                    let advice = route.advice;
                    return Ok(Err(format!(
                        "{why}. {advice}. `flowstone mirror run --accept-gap` continues, and keeps such keys"
                    )));
                }
                self.log(format_args!("warning: deleted keys stay in the copy: {why}"));
            }
        }
        Ok(Ok(end))
    }

    /// Aborts the open transactions of a mirror topic whose markers the source may have removed. The abort markers take
    /// offsets that the source no longer has.
    pub(crate) async fn abort_at_gap(&self, route: &Route, index: i32) -> Result<(), Error> {
        let (mut source, mut target) = self.clients();
        let to = (&*route.target, index);
        let end = target.write_mirrored(to, &route.mark, 0, &Bytes::new()).await?;
        let (mut source, mut markers) =
            (Reader::new(&mut source, &route.source, index), Vec::new());
        let start = source.start().await?;
        for open in open_transactions(&mut target, to).await? {
            if start > end || may_lack_marker(&mut source, &open, end).await? {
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
            }
        }
        let next = source.seek(end).next().await?.map_or(start, |it| it.0.base_offset.0);
        // A start within the next batch has removed no marker.
        if markers.is_empty() || (start > end && next <= end) {
            return Ok(());
        }
        let what = format!("{} open transactions of {}-{index}", markers.len(), route.target);
        if next - end < markers.len() as i64 {
            return Err(Error::Invalid(format!(
                "the source may have removed the markers of {what}. {}",
                route.advice
            )));
        }
        self.log(format_args!(
            "warning: aborting {what}: the source has removed the offsets after {}",
            end - 1
        ));
        target.write_mirrored(to, &route.mark, end, &markers.concat().into()).await.map(drop)
    }
}

/// Compaction removes a marker only after all records of its transaction. `end` is the end of the copy.
async fn may_lack_marker(
    source: &mut Reader<'_, impl Network>,
    open: &ProducerState,
    end: i64,
) -> Result<bool, Error> {
    let (mut next, mut has_gap) = (end, false);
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

async fn open_transactions(
    cluster: &mut Cluster<impl Network>,
    (topic, index): (&str, i32),
) -> Result<Vec<ProducerState>, Error> {
    let leader = cluster.topic(topic).await?.partition(index)?.leader;
    let wanted =
        TopicRequest::default().with_name(topic_name(topic)).with_partition_indexes(vec![index]);
    let request = DescribeProducersRequest::default().with_topics(vec![wanted]);
    let mut open = Vec::new();
    for it in
        cluster.call(leader, |_| request).await?.topics.into_iter().flat_map(|it| it.partitions)
    {
        check(|| format!("producers of {topic}-{index}"), it.error_code, None)?;
        open.extend(it.active_producers.into_iter().filter(|it| it.current_txn_start_offset >= 0));
    }
    Ok(open)
}
