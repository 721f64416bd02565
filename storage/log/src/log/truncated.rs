//! Truncation: a log removes its newest batches, or all batches, because its leader does not have
//! them.
//!
//! This module is separate because only a follower truncates. The shell has the files, so the shell
//! finds the state that remains.

use flowstone_types::{Offset, Timestamp};

use super::{Log, Sealed};
use crate::epochs::Epochs;
use crate::producers::ProducerState;
use crate::segment::{Active, Segment};

impl Log {
    /// Truncates the log to `to`, which is below its end. `active` is the rest of the segment that
    /// held `to`. `producers` is the producer state at `to`.
    pub fn truncate(&mut self, to: Offset, active: Active, producers: ProducerState) {
        assert!(active.base <= to, "the segment held the new end");
        assert!(to < self.end, "there is something to remove");
        self.sealed.retain(|segment| segment.base < active.base);
        self.active = active;
        self.end = to;
        self.producers = producers;
        self.start = self.start.min(to);
        self.local = self.local.min(to);
        self.unlisted_below = self.unlisted_below.min(to);
        self.lacked_below = self.lacked_below.min(to);
        self.ended.retain(|ended| ended.marker < to);
        self.epochs.truncate_from_end(to);
    }

    /// Begins an empty segment at the log's end. Returns the previous segment, if it had batches.
    pub fn begin_segment(&mut self, now: Timestamp) -> Option<Sealed> {
        if self.active.bytes > 0 {
            return Some(self.roll(now));
        }
        self.active = Active::new(self.end, now);
        None
    }

    /// The newest segment that ended before the one at `base`.
    pub fn sealed_before(&self, base: Offset) -> Option<Segment> {
        self.sealed.iter().rfind(|segment| segment.base < base).copied()
    }

    /// Removes everything. The next batch gets `base`. The log starts at `log_start`, which may be
    /// inside that batch.
    pub fn start_at(&mut self, base: Offset, log_start: Offset, now: Timestamp) {
        self.sealed.clear();
        self.ended.clear();
        self.unlisted_below = Offset::ZERO;
        self.lacked_below = Offset::ZERO;
        self.active = Active::new(base, now);
        self.start = log_start;
        self.local = Offset::ZERO;
        self.end = base;
        self.epochs = Epochs::default();
        self.producers = ProducerState::default();
    }
}
