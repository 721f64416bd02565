//! The leader's appends to a mirror topic.
//!
//! A batch keeps its offsets, but gets the epoch of this leader: followers and consumers find truncations by the epochs
//! of this cluster. The epoch is outside of the batch's CRC.

use bytes::Bytes;
use flowstone_batch::{BatchHeader, gap_batch};
use flowstone_log::{Active, NotMirrored};
use flowstone_types::{LeaderEpoch, Offset, Timestamp};

use crate::log::Log;

impl Log {
    /// Appends a checked batch of the source, unless it is a duplicate. Returns whether it was
    /// appended. Its write was read from offset `from` on. The caller has checked [`Log::takes`].
    pub fn append_mirrored(
        &self,
        (header, bytes): (BatchHeader, Bytes),
        from: Offset,
        epoch: LeaderEpoch,
        now: Timestamp,
    ) -> Result<bool, NotMirrored> {
        let mut state = self.0.state.borrow_mut();
        if !state.core.lacks(&header, from)? {
            return Ok(false);
        }
        // An empty segment would move to a batch that its indexes cannot reach. No segment would
        // have the offsets between, and tiered storage would treat them as lost. A batch without
        // records keeps the segment in its place on all replicas.
        let end = state.core.end();
        let is_far =
            state.core.config().is_tiered && !Active::new(end, now).fits(header.last_offset());
        let gap = is_far.then(|| gap_batch(end.plus(1), header.max_timestamp));
        let gap = gap.map(|it| (BatchHeader::parse(&it).expect("the batch was just built"), it));
        for (header, bytes) in gap.into_iter().chain([(header, bytes)]) {
            let header = BatchHeader { leader_epoch: epoch, ..header };
            let batch = state.place_copy(&header, bytes, now).expect("its offsets were checked");
            self.0.enqueue(&mut state, batch);
        }
        self.0.count_indexes(&mut state);
        drop(state);
        self.0.queue();
        Ok(true)
    }

    /// Appends the batches that promote this log. The caller has checked [`Log::takes`].
    pub fn append_promotion(&self, epoch: LeaderEpoch, now: Timestamp) {
        let batches = self.0.state.borrow().core.promotion(epoch, now);
        for batch in batches {
            let header = BatchHeader::parse(&batch).expect("the batch was just built");
            let appended = self.append_mirrored((header, batch), header.base_offset, epoch, now);
            assert_eq!(appended, Ok(true), "it begins at the log's end");
        }
    }
}
