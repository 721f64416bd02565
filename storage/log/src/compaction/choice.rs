//! When a log is compacted, which of its segments, and in which groups.

use alloc::vec::Vec;
use flowstone_types::{Offset, Timestamp};

use super::Span;
use crate::config::Compaction;
use crate::log::Log;
use crate::segment::Segment;

/// Segments are merged up to this size at most. A pass needs free disk space for one group.
const GROUP_BYTES_MAX: u64 = 1 << 30;

/// An active segment is rolled early once it has this multiple of the log's clean bytes.
const ACTIVE_PER_CLEAN_BYTE: u64 = 3;

/// The segments of a log that a pass may read.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Backlog {
    /// The segments, beginning with the one that has the log start offset.
    pub spans: Vec<Span>,
    /// Where the dirty records begin. Not below the log start.
    pub first_dirty: Offset,
}

impl Backlog {
    /// The segments that end at or below `stable` and are older than `min.compaction.lag.ms`.
    /// Everything below `stable` is committed, decided and stored. If that lag is set, a dirty
    /// segment counts only once its largest timestamp is known.
    pub fn new(
        log: &Log,
        config: &Compaction,
        first_dirty: Offset,
        stable: Offset,
        now: Timestamp,
    ) -> Self {
        let first_dirty = first_dirty.max(log.start());
        let is_old = |segment: &Segment| {
            let has_waited = |at: Timestamp| {
                now.0.saturating_sub(at.min(segment.modified).0) >= config.min_lag_ms
            };
            config.min_lag_ms == 0 || segment.age_by().is_some_and(has_waited)
        };
        let is_cleanable =
            |span: &Span| span.end <= stable && (span.end <= first_dirty || is_old(&span.segment));
        let mut spans: Vec<Span> = log.spans().take_while(is_cleanable).collect();
        // A pass must read all clean records, because it collects their delete horizons again.
        if spans.last().is_some_and(|last| last.end < first_dirty) {
            spans.clear();
        }
        Self { spans, first_dirty }
    }

    /// The segments that have dirty records.
    pub fn dirty(&self) -> &[Span] {
        &self.spans[self.spans.partition_point(|span| span.end <= self.first_dirty)..]
    }

    /// Bytes of the segments that have dirty records.
    pub fn dirty_bytes(&self) -> u64 {
        bytes(self.dirty())
    }

    /// The dirty bytes as a fraction of all bytes.
    pub fn dirty_ratio(&self) -> f64 {
        self.dirty_bytes() as f64 / bytes(&self.spans).max(1) as f64
    }

    /// Whether the dirty records are due. `oldest_dirty` is the time of the first dirty record.
    pub fn is_due(
        &self,
        config: &Compaction,
        oldest_dirty: Option<Timestamp>,
        now: Timestamp,
    ) -> bool {
        let is_late = oldest_dirty.is_some_and(|oldest| config.delay_ms(oldest, now) > 0);
        self.dirty_ratio() > config.min_dirty_ratio || (is_late && self.dirty_bytes() > 0)
    }
}

fn bytes(spans: &[Span]) -> u64 {
    spans.iter().map(|span| span.segment.bytes).sum()
}

/// Whether the active segment must be rolled, so that it can be compacted. Appends roll it too, but
/// an idle log has no appends.
pub fn must_roll(log: &Log, config: &Compaction, first_dirty: Offset, now: Timestamp) -> bool {
    let active = log.active();
    // A producer's clock may be ahead.
    let first = active.first_timestamp.filter(|first| *first != Timestamp::NONE);
    let is_late =
        config.delay_ms(first.map_or(active.created, |it| it.min(active.created)), now) > 0;
    let is_old = now.0.saturating_sub(active.created.0) > log.config().segment_ms;
    let is_large = config.early_roll_bytes.is_some_and(|least| {
        let clean = log.spans().take_while(|span| span.end <= first_dirty);
        let clean_bytes: u64 = clean.map(|span| span.segment.bytes).sum();
        active.bytes >= least.max(ACTIVE_PER_CLEAN_BYTE * clean_bytes)
    });
    active.bytes > 0 && (is_late || is_old || is_large)
}

/// Cuts the segments that begin below `end` into groups. Each group becomes one segment of at most about `segment_bytes`.
pub fn groups(spans: &[Span], end: Offset, segment_bytes: u32) -> impl Iterator<Item = &[Span]> {
    let bytes_max = u64::from(segment_bytes).min(GROUP_BYTES_MAX);
    let mut left = &spans[..spans.partition_point(|span| span.segment.base < end)];
    core::iter::from_fn(move || {
        let base = left.first()?.segment.base;
        let mut bytes = 0;
        let fits = |span: &&Span| {
            bytes += span.segment.bytes;
            // The indexes hold offsets as 32 bits from the base offset.
            bytes <= bytes_max && span.end.0 - 1 - base.0 <= i64::from(i32::MAX)
        };
        let (group, rest) = left.split_at(left.iter().take_while(fits).count().max(1));
        left = rest;
        Some(group)
    })
}
