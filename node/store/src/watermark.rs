//! The high watermark in storage. Nothing above it is deleted, and it is stored for the next start.
//!
//! This module is separate because `node/rules/partition` decides the high watermark. If the log's
//! owner sets none, all durable records count as committed.

use flowstone_types::Offset;

use crate::log::{Log, OpenLogState};

impl Log {
    /// Notes that everything below `to` is committed, and nothing else. From now on neither retention nor
    /// [`Log::advance_log_start`] moves the log's start beyond it.
    pub fn set_high_watermark(&self, to: Offset) {
        let mut state = self.0.state.borrow_mut();
        if state.high_watermark() != to || self.0.stored_high_watermark != to {
            self.0.mark_changed();
        }
        state.high_watermark = Some(to);
        let stored = state.writer.ends().written().max(state.writer.ends().stable());
        state.core.committed(to.min(stored));
    }

    /// Requests a checkpoint of the high watermark within
    /// `replica.high.watermark.checkpoint.interval.ms`. A partition without other replicas does not
    /// need this, because its high watermark is the end of its log after each start.
    pub fn store_high_watermark_soon(&self) {
        self.0.disk().has_new_high_watermarks.set(true);
    }

    /// The value in `replication-offset-checkpoint` when the log was opened. It is limited to the
    /// log's offsets at that time, and is not below the compacted records.
    pub fn stored_high_watermark(&self) -> Offset {
        self.0.stored_high_watermark
    }
}

impl OpenLogState {
    /// The high watermark for the checkpoint. It is the durable end if the log's owner has set no
    /// high watermark.
    pub fn high_watermark(&self) -> Offset {
        self.high_watermark.unwrap_or(self.writer.ends().durable())
    }

    /// Everything below this offset is durable and committed, so this node may delete it.
    pub fn committed(&self) -> Offset {
        let durable = self.writer.ends().durable();
        self.high_watermark.map_or(durable, |committed| committed.min(durable))
    }
}
