//! Decides when a log is flushed, which files a flush covers, and which batches it makes stable.

use alloc::vec::Vec;

use flowstone_types::{Instant, Offset, millis};

use super::{QueuedBatch, Writer};
use crate::config::{Durability, LogConfig};

/// The topic configs that control flushes. They are copied here, so that a commit finds them next
/// to its other state.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub(super) struct FlushPolicy {
    pub durability: Durability,
    flush_messages: i64,
    flush_ms: i64,
}

impl FlushPolicy {
    pub const fn of(config: &LogConfig) -> Self {
        let LogConfig { durability, flush_messages, flush_ms, .. } = *config;
        Self { durability, flush_messages, flush_ms }
    }
}

/// What waits for a flush, for the durability modes that do not flush each group commit.
#[derive(Clone, PartialEq, Eq, Hash, Debug, Default)]
pub(super) struct Unflushed {
    barrier: Option<Barrier>,
    records: i64,
    /// When the oldest unflushed write was made.
    since: Option<Instant>,
    /// Whether `flush.ms` has passed.
    is_due: bool,
}

/// Batches that are durable only after a flush: transaction markers, and those that have reached
/// `flush.messages`.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
struct Barrier {
    /// No such batch begins below this offset.
    first: Offset,
    /// The base offset of the newest one.
    last: Offset,
}

impl Unflushed {
    /// Counts an appended batch. A coordinator forgets a transaction once its markers are durable,
    /// and the coordinator's log is always flushed. So a power cut must not lose a marker.
    pub fn count(&mut self, batch: &QueuedBatch, policy: &FlushPolicy) {
        self.records += batch.last.0 - batch.base.0 + 1;
        let is_counted = policy.durability != Durability::Flushed;
        if batch.is_control || (is_counted && self.records >= policy.flush_messages) {
            let first = self.barrier.map_or(batch.base, |barrier| barrier.first);
            self.barrier = Some(Barrier { first, last: batch.base });
        }
    }

    /// Lowers `end` to the first batch that waits for a flush.
    pub fn before_barrier(&self, end: Offset) -> Offset {
        self.barrier.map_or(end, |barrier| barrier.first.min(end))
    }

    pub fn note_write(&mut self, now: Instant) {
        self.since.get_or_insert(now);
    }

    pub const fn is_due(&self) -> bool {
        self.is_due
    }
}

/// Which segments a flush covers. Both scopes include the name of a new segment.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum FlushScope {
    /// The segments that have ended in the page cache.
    Ended,
    /// The ended segments, and the segment that is being written.
    All,
}

/// One flush of a log. A log has one at a time.
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub struct Flush {
    ended: Vec<Offset>,
    current: Option<Offset>,
    /// The newest segment whose name is not durable.
    new_name: Option<Offset>,
    /// The offset below which batches are stable afterwards.
    end: Offset,
    /// Whether the flush covers all batches that were written when it was planned.
    is_complete: bool,
}

impl Flush {
    /// The base offsets of the segments to flush, oldest first.
    pub fn segments(&self) -> impl Iterator<Item = Offset> {
        self.ended.iter().copied().chain(self.current)
    }

    /// Whether the partition's directory must be flushed after the segments.
    pub const fn has_directory(&self) -> bool {
        self.new_name.is_some()
    }
}

impl<E> Writer<E> {
    /// Whether each group commit ends on stable storage.
    pub(super) fn flushes_each_group(&self) -> bool {
        self.policy.durability == Durability::Flushed && !self.is_cached()
    }

    /// Whether the written batches must be flushed now.
    pub fn wants_flush(&self) -> bool {
        let written = self.ends.written();
        self.ends.is_flush_needed()
            && (self.policy.durability == Durability::Flushed
                || self.unflushed.is_due
                || self.unflushed.before_barrier(written) < written)
    }

    /// Asks for a flush if a write is older than `flush.ms`. Returns whether that is so.
    pub fn tick(&mut self, now: Instant) -> bool {
        let limit = millis(self.policy.flush_ms);
        let is_late = self.policy.durability != Durability::Flushed
            && self.unflushed.since.is_some_and(|since| now.since(since) >= limit);
        self.unflushed.is_due |= is_late;
        is_late
    }

    /// Whether all appended batches are flushed in their segments, and count as durable.
    pub fn is_all_flushed(&self) -> bool {
        self.ends.flushed().min(self.ends.durable()) >= self.ends.appended()
            && self.unflushed.since.is_none()
    }

    /// The files of a flush that begins now. If it succeeds, call [`Writer::flush_done`].
    pub fn plan_flush(&self, scope: FlushScope) -> Flush {
        let written = self.ends.written();
        let ended = self.mode.unflushed_segments();
        let end = match scope {
            FlushScope::All => Some(written),
            FlushScope::Ended => ended.last().map(|segment| segment.next.min(written)),
        };
        // The segment may have ended, and the next one has no file yet.
        let has_current = scope == FlushScope::All && self.cursor.has_file;
        Flush {
            ended: ended.iter().map(|segment| segment.base).collect(),
            current: has_current.then_some(self.cursor.segment),
            new_name: self.mode.deferred_name(),
            end: end.unwrap_or(self.ends.flushed()),
            is_complete: end == Some(written),
        }
    }

    /// Notes that a flush has succeeded.
    pub fn flush_done(&mut self, flush: &Flush, now: Instant) {
        if let Some(segment) = flush.new_name {
            self.mode.name_flushed(segment);
        }
        if flush.is_complete {
            self.flushed_all(flush.end, now);
        } else {
            self.set_flushed(flush.end);
        }
    }

    /// Notes that a flush up to `end` has finished, and covered all batches that were written when
    /// it began.
    pub(super) fn flushed_all(&mut self, end: Offset, now: Instant) {
        self.set_flushed(end);
        self.found_space();
        let waiting = self.unflushed.barrier.filter(|barrier| barrier.last >= end);
        self.unflushed = Unflushed {
            barrier: waiting.map(|barrier| Barrier { first: barrier.first.max(end), ..barrier }),
            records: self.ends.appended().0 - end.0,
            since: self.ends.is_flush_needed().then_some(now),
            is_due: false,
        };
    }

    fn set_flushed(&mut self, end: Offset) {
        self.ends.set_flushed(end);
        self.mode.segments_flushed(end);
    }
}
