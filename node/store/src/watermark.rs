//! The high watermark, as far as storage has to know it: nothing above it is deleted, and the next start finds it.
//!
//! Separate because `node/rules/partition` decides it. Where nobody tells it, everything durable counts as committed.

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

    /// Has the high watermark stored within `replica.high.watermark.checkpoint.interval.ms`. A partition without other replicas
    /// does not need this: its high watermark is the end of its log after each start.
    pub fn store_high_watermark_soon(&self) {
        self.0.disk().has_new_high_watermarks.set(true);
    }

    /// What `replication-offset-checkpoint` said when the log was opened, within the log's bounds of that time, and not below
    /// what was compacted.
    pub fn stored_high_watermark(&self) -> Offset {
        self.0.stored_high_watermark
    }
}

impl OpenLogState {
    /// What the next start is told: what is committed or, where nobody tells that, durable.
    pub fn high_watermark(&self) -> Offset {
        self.high_watermark.unwrap_or(self.writer.ends().durable())
    }

    /// Everything below may be deleted, as far as this node knows: it is durable and committed.
    pub fn committed(&self) -> Offset {
        let durable = self.writer.ends().durable();
        self.high_watermark.map_or(durable, |committed| committed.min(durable))
    }
}
