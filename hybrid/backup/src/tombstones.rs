//! Tells whether the source's cleaner may have removed a tombstone or a transaction marker before the backup read it.
//!
//! The backup would then keep a deleted key, or take an aborted transaction for a part of the producer's next one.

use flowstone_batch::batches;

use crate::{Place, Writer};

impl Writer {
    /// Notes that the backup has all records that the partition had at this time.
    pub fn see_caught_up(&mut self, place: Place, time: i64) {
        let caught_up = &mut self.manifest.partition_mut(place).caught_up;
        *caught_up = Some(time).max(*caught_up);
    }

    /// Whether the response to a fetch at the position lacks records, and `delete.retention.ms` has passed since the backup
    /// had caught up. It is never so for the first copy of a partition, which would otherwise begin again without end.
    pub fn may_miss_tombstones(
        &self,
        place: Place,
        fetched: &[u8],
        delete_retention_ms: i64,
        now: i64,
    ) -> bool {
        let caught_up = self.manifest.partition(place).caught_up;
        let (mut next, _) = self.position(place);
        if next == 0 || caught_up.is_none_or(|at| now.saturating_sub(at) < delete_retention_ms) {
            return false;
        }
        batches(fetched).map_while(Result::ok).any(|(_, header, _)| {
            let end = header.last_offset().0.saturating_add(1);
            let unread = end.saturating_sub(next);
            next = end.max(next);
            i64::from(header.count) < unread
        })
    }
}
