//! Checks after a start that the leader's log continues this node's log.
//!
//! Raft compares epochs and offsets only. Controllers that were formatted again use the same numbers for other records, and a
//! node would append those to its own. So the node fetches its last committed batch once more, and compares the checksums.

use crate::quorum::MetadataQuorum;
use anyhow::ensure;
use flowstone_batch::BatchHeader;
use flowstone_links::Link;
use flowstone_raft::messages::FetchRequest;

impl MetadataQuorum {
    /// Fails if the leader has another batch than this node. `fetch` is a request that the leader has just served.
    ///
    /// If the leader gives no answer, the next fetch compares again. A batch that is only in a snapshot cannot be compared.
    pub(crate) async fn compare_history(
        &self,
        link: &Link,
        mut fetch: FetchRequest,
    ) -> anyhow::Result<()> {
        let (files, end) = (&self.0.files, self.0.files.log.stored_high_watermark());
        let own = files.read(end.plus(-1), end, 1).await.ok();
        let Some(own) = own.and_then(|bytes| BatchHeader::parse(&bytes).ok()) else {
            self.0.is_compared.set(true);
            return Ok(());
        };
        // Without a replica id, the leader does not take the offset for this node's log end.
        (fetch.replica_id, fetch.replica_state.replica_id) = (-1, -1);
        (fetch.max_wait_ms, fetch.replica_state.replica_epoch) = (0, -1);
        let asked = &mut fetch.topics[0].partitions[0];
        (asked.fetch_offset, asked.last_fetched_epoch) = (own.base_offset.0, own.leader_epoch.0);
        let Ok(response) = link.call(&fetch, self.0.request_timeout).await else { return Ok(()) };
        let mut answers = response.responses.iter().flat_map(|topic| &topic.partitions);
        let Some(answer) = answers.find(|answer| answer.error_code == 0) else { return Ok(()) };
        self.0.is_compared.set(true);
        let records = answer.records.as_deref().unwrap_or_default();
        let is_same = |it: BatchHeader| (it.base_offset, it.crc) == (own.base_offset, own.crc);
        ensure!(
            answer.diverging_epoch.epoch < 0
                && BatchHeader::parse(records).ok().is_none_or(is_same),
            "the controllers lack the metadata that was committed at offset {}: they may have been formatted again. \
             This node's metadata log is unchanged. See docs/repair.md",
            own.base_offset
        );
        Ok(())
    }
}
