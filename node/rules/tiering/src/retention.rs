//! Total retention of the remote segments. Each offset counts once, however many segments and tiers have it.

use crate::local::LocalSegments;
use crate::segment::RemoteSegment;
use flowstone_log::LogConfig;
use flowstone_types::{Offset, Timestamp};

/// The size of the remote records from `start` to `end`.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Extent {
    /// The log start offset.
    pub start: Offset,
    /// How far the segments were counted.
    pub end: Offset,
    /// Bytes of batches.
    pub bytes: u64,
    /// Segments, without duplicates.
    pub segments: u64,
}

impl Extent {
    /// Nothing is counted yet.
    pub const fn at(start: Offset) -> Self {
        Self { start, end: start, bytes: 0, segments: 0 }
    }

    /// Counts the segment that has the offset `end`.
    pub fn extend(&mut self, segment: &RemoteSegment) {
        self.bytes += segment.bytes_from(self.end);
        self.segments += 1;
        self.end = segment.end;
    }
}

/// One pass of retention, from the log start on.
#[derive(Debug)]
pub struct Retention {
    /// The new log start offset.
    pub start: Offset,
    local_start: Offset,
    excess_bytes: Option<u64>,
    expired_before: Option<Timestamp>,
}

impl Retention {
    /// Sizes count only if `extent` reaches the local start.
    pub fn new(
        config: &LogConfig,
        extent: Extent,
        local: &LocalSegments<'_>,
        now: Timestamp,
    ) -> Self {
        let local_start = local.segments[0].base;
        let bytes = extent.bytes + local.bytes_from(extent.end);
        let bytes_max = u64::try_from(config.retention_bytes).ok();
        let bytes_max = bytes_max.filter(|_| config.delete && extent.end >= local_start);
        let by_time = config.delete && config.retention_ms >= 0;
        Self {
            start: extent.start,
            local_start,
            excess_bytes: bytes_max.and_then(|most| bytes.checked_sub(most)),
            expired_before: by_time.then(|| Timestamp(now.0.saturating_sub(config.retention_ms))),
        }
    }

    /// The offset whose segment is judged next. From the local start on, the log's own retention does that.
    pub fn next_offset(&self) -> Option<Offset> {
        let has_limit = self.excess_bytes.is_some() || self.expired_before.is_some();
        (has_limit && self.start < self.local_start).then_some(self.start)
    }

    /// Judges that segment.
    pub fn judge(&mut self, segment: &RemoteSegment) {
        let bytes = segment.bytes_from(self.start);
        self.excess_bytes = self.excess_bytes.and_then(|excess| excess.checked_sub(bytes));
        if self.excess_bytes.is_some() || Some(segment.largest_timestamp) < self.expired_before {
            self.start = segment.end.min(self.local_start);
        } else {
            self.expired_before = None;
        }
    }
}
