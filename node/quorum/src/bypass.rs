//! Gets committed metadata from the leader while this node's own metadata log waits for its disk.
//!
//! Raft fetches nothing then: a voter must flush before its next fetch, and every node must store a new epoch first. A broker would
//! go on with old metadata. It would miss its successors, the changes of its ISRs, and the leaders for its transaction markers.
//!
//! Invariants:
//!
//! - These fetches have no replica id. So they confirm nothing, and Raft does not know of them. A leader of Apache Kafka
//!   serves them too, and counts them neither for its high watermark nor as a sign of a voter.
//! - Only batches below the leader's high watermark are applied. The own log gets the same batches later.
//! - The leader has the last batch that this node has applied.

use crate::history::{Comparison, served};
use crate::load::READ_BYTES;
use crate::quorum::{Leader, MetadataQuorum};
use bytes::Bytes;
use flowstone_batch::BatchHeader;
use flowstone_raft::messages::{
    BrokerId, FetchPartition, FetchRequest, FetchTopic, ReplicaEpoch, metadata_topic,
};
use flowstone_runtime::{now, sleep};
use flowstone_types::{LeaderEpoch, Offset, Uuid};
use std::time::Duration;
use tracing::{info, warn};

/// How long the leader may delay a response, in milliseconds. It is the same for Raft's fetches.
const WAIT_MS: i32 = 500;
/// Raft gets a response within [`WAIT_MS`], and sends its next fetch after a flush.
const RAFT_LATE: Duration = Duration::from_millis(750);
/// How often Raft is checked, and a failed fetch is repeated.
const CHECK_EVERY: Duration = Duration::from_millis(250);
/// The pause between two fetches. The leader answers at once while it has records that are not committed.
const FETCH_PAUSE: Duration = Duration::from_millis(20);
/// A shorter wait for the disk is not logged.
const WARN_AFTER: Duration = Duration::from_secs(5);

impl MetadataQuorum {
    /// Keeps the images current while the disk of the metadata log hangs, until the node stops. Start it once the broker has
    /// opened its logs: from then on, the images may be ahead of the log.
    pub async fn bypass_hanging_disk(self) {
        // The epoch whose leader has passed the comparison.
        let mut compared = None;
        let mut has_warned = false;
        while !self.is_stopping() {
            let raft_silent_for = now().since(self.0.fetched.get());
            if raft_silent_for < RAFT_LATE || !self.waits_for_disk() {
                if std::mem::take(&mut has_warned) {
                    info!("the metadata log no longer waits for its disk");
                }
                compared = None;
            } else if self.0.bypassed.borrow().is_none() {
                compared = match self.fetch_committed(compared).await {
                    Ok(epoch) => epoch,
                    Err(why) => return self.fail(why),
                };
                if compared.is_some() && raft_silent_for >= WARN_AFTER && !has_warned {
                    has_warned = true;
                    warn!(
                        "the metadata log waits for its disk: this broker applies new metadata without storing it"
                    );
                }
            }
            sleep(if compared.is_some() { FETCH_PAUSE } else { CHECK_EVERY }).await;
        }
    }

    /// For how long this node has got its metadata without storing it.
    pub fn bypassed_for(&self) -> Duration {
        let bypassed_at = self.0.bypass_fetched.get();
        if !self.waits_for_disk() || now().since(bypassed_at) > WARN_AFTER {
            return Duration::ZERO;
        }
        bypassed_at.since(self.0.fetched.get())
    }

    fn waits_for_disk(&self) -> bool {
        let log = &self.0.files.log;
        self.0.performing_since.get().is_some() || log.durable_end() < log.log_end()
    }

    /// Fetches the batches after the applied ones. Returns the epoch of the leader that has answered. Fails if that leader has
    /// another history.
    async fn fetch_committed(
        &self,
        compared: Option<LeaderEpoch>,
    ) -> anyhow::Result<Option<LeaderEpoch>> {
        let Leader { epoch, id, address } = self.leader();
        let address = address.filter(|_| id != Some(self.0.me.id));
        let (Some(address), Some(last)) = (address, self.0.last_committed.get()) else {
            return Ok(None);
        };
        let link = self.0.bypass_links.to(&address);
        let fetch = self.fetch_after(&last, epoch);
        if compared != Some(epoch)
            && self.compare_history(&link, Comparison::new(last, &fetch)).await?.is_err()
        {
            return Ok(None);
        }
        let Ok(response) = link.call(&fetch, self.0.request_timeout).await else { return Ok(None) };
        // A snapshot must be stored before it is used.
        let answer =
            served(&response).filter(|it| it.diverging_epoch.epoch < 0 && it.snapshot_id.epoch < 0);
        let Some(answer) = answer else { return Ok(None) };
        let committed_end = Offset(answer.high_watermark);
        let records = answer.records.clone().unwrap_or_default();
        let batches = committed(&records, last.last_offset().plus(1), committed_end);
        self.0.bypass_fetched.set(now());
        if committed_end > Offset::ZERO {
            self.0.told_committed.set(Some((now(), committed_end)));
        }
        if !batches.is_empty() {
            self.0.bypassed.replace(Some(batches));
            self.0.committed_changed.notify_all();
        }
        Ok(Some(epoch))
    }

    fn fetch_after(&self, last: &BatchHeader, epoch: LeaderEpoch) -> FetchRequest {
        let from = last.last_offset().plus(1);
        let partition = FetchPartition::default()
            .with_current_leader_epoch(epoch.0)
            .with_fetch_offset(from.0)
            .with_last_fetched_epoch(last.leader_epoch.0)
            .with_partition_max_bytes(READ_BYTES as i32);
        let topic = FetchTopic::default()
            .with_topic(metadata_topic())
            .with_topic_id(Uuid::METADATA_TOPIC)
            .with_partitions(vec![partition]);
        FetchRequest::default()
            .with_cluster_id(Some(self.0.cluster_id.clone().into()))
            .with_replica_id(BrokerId(-1))
            .with_replica_state(ReplicaEpoch::default().with_replica_id(BrokerId(-1)))
            .with_max_wait_ms(WAIT_MS)
            .with_max_bytes(READ_BYTES as i32)
            .with_topics(vec![topic])
    }
}

/// The intact batches at the start of `records` that have the offsets from `from` on, without a gap, and below `committed_end`.
fn committed(records: &Bytes, mut from: Offset, committed_end: Offset) -> Bytes {
    let mut len = 0;
    for (at, header, bytes) in flowstone_batch::batches(records).map_while(Result::ok) {
        let is_committed = (from..committed_end).contains(&header.last_offset());
        if header.base_offset != from || !is_committed || !flowstone_batch::crc_ok(bytes) {
            break;
        }
        from = header.last_offset().plus(1);
        len = at + header.total_len();
    }
    records.slice(..len)
}

#[cfg(test)]
mod tests {
    use super::*;
    use flowstone_batch::BatchBuilder;
    use flowstone_types::Timestamp;

    #[test]
    fn only_intact_committed_batches_that_continue_the_applied_ones_are_taken() {
        let batch = |offset| {
            let mut builder = BatchBuilder::new(Offset(offset));
            builder.push(Timestamp(1), None, Some(b"record"), &[]);
            builder.build().to_vec()
        };
        let len = batch(0).len();
        let count = |records: &[u8], from, end| {
            committed(&Bytes::copy_from_slice(records), Offset(from), Offset(end)).len() / len
        };
        let mut records = [5, 6, 7, 9].map(batch).concat();
        assert_eq!([-1, 5, 6, 8, 10].map(|end| count(&records, 5, end)), [0, 0, 1, 3, 3]);
        assert_eq!([4, 6].map(|from| count(&records, from, 10)), [0, 0]);
        assert_eq!(count(&records[..3 * len - 1], 5, 10), 2);
        records[2 * len - 1] ^= 1;
        assert_eq!(count(&records, 5, 10), 1);
    }
}
