//! The write path of one log: which write, flush or seal comes next, and when a batch is durable.
//!
//! Pure: appends and the completions of disk operations go in. The next disk operation
//! ([`Writer::next_step`]) and the acknowledgements ([`Writer::acknowledge`]) come out. node/store
//! performs the operations, and owns the memory and the files.
//!
//! A batch is *queued*, then *built* (copied into pages in memory), then *written* to its segment,
//! and then *flushed*. The journal may store it at any time before that flush.
//!
//! Invariants:
//! - A batch is acknowledged only when it and all earlier batches meet the durability mode.
//! - A transaction marker is acknowledged only when it is on stable storage, in every mode.
//! - After a power cut, the log is whole up to some offset. `page_cache.rs` has the rules for that.

mod cursor;
mod ends;
mod flush;
mod journaling;
mod page_cache;
mod queue;
mod steps;
#[cfg(test)]
mod tests;

use alloc::collections::VecDeque;

use bytes::Bytes;
use flowstone_types::{Instant, Offset};

use crate::config::{Durability, LogConfig};
use flush::{FlushPolicy, Unflushed};
use page_cache::Mode;
use queue::Queued;

pub use cursor::Cursor;
pub use ends::Ends;
pub use flush::{Flush, FlushScope};
pub use journaling::EarlyRun;
pub use queue::{NextRun, QueuedBatch, SegmentEnd, WRITE_BYTES_MAX};
pub use steps::{DiskStep, Step};

/// Whether a log takes writes. `E` is the error of a failed log.
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub enum Status<E> {
    /// The log takes writes.
    Online,
    /// The log takes no writes until the disk has space.
    Full,
    /// The log takes no writes until the process restarts.
    Failed(E),
    /// The log was deleted, or its store has shut down.
    Closed,
}

/// How a write reaches its segment.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub enum WriteKind {
    /// The write has only the bytes of its batches, and ends in the kernel's page cache.
    Cached,
    /// The write has whole pages, and ends when the drive has accepted them.
    Direct,
    /// The write has whole pages, and ends when they are on stable storage. It flushes no earlier
    /// write.
    Synchronous,
}

/// Consecutive batches of one segment.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub struct Extent {
    /// The base offset of the segment.
    pub segment: Offset,
    /// The position of the first byte.
    pub start: u64,
    /// The position after the last batch.
    pub end: u64,
    /// The offset after the last batch.
    pub next: Offset,
}

/// The write path of one log.
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub struct Writer<E> {
    status: Status<E>,
    policy: FlushPolicy,
    mode: Mode,
    ends: Ends,
    cursor: Cursor,
    queue: VecDeque<Queued>,
    unflushed: Unflushed,
}

impl<E> Writer<E> {
    /// The writer of a log that is on stable storage up to its `end`, and has no marker file.
    pub fn new(config: &LogConfig, cursor: Cursor, end: Offset) -> Self {
        Self {
            status: Status::Online,
            policy: FlushPolicy::of(config),
            mode: Mode::of(config.durability),
            ends: Ends::at(end),
            cursor,
            queue: VecDeque::new(),
            unflushed: Unflushed::default(),
        }
    }

    /// Applies new topic configs. They apply to all batches that are not acknowledged yet.
    pub fn reconfigure(&mut self, config: &LogConfig) {
        self.policy = FlushPolicy::of(config);
    }

    /// How far the log is written and durable.
    pub const fn ends(&self) -> &Ends {
        &self.ends
    }

    /// Where the next write goes.
    pub const fn cursor(&self) -> Cursor {
        self.cursor
    }

    /// Whether the log takes writes.
    pub const fn status(&self) -> &Status<E> {
        &self.status
    }

    /// Whether the log takes writes now.
    pub const fn is_online(&self) -> bool {
        matches!(self.status, Status::Online)
    }

    /// Whether the log has neither failed nor been closed. This is still true on a full disk.
    pub const fn is_open(&self) -> bool {
        matches!(self.status, Status::Online | Status::Full)
    }

    /// Queues a batch that has its offsets.
    pub fn append(&mut self, batch: QueuedBatch) {
        assert_eq!(batch.previous_end, self.ends.appended(), "batches are queued in their order");
        self.ends.set_appended(batch.last.plus(1));
        self.unflushed.count(&batch, &self.policy);
        self.queue.push_back(Queued::Batch(batch));
        self.raise_durable();
    }

    /// Whether a batch is acknowledged without any write.
    pub fn acknowledges_from_memory(&self) -> bool {
        self.policy.durability == Durability::Memory
    }

    /// The offset below which all batches are durable, if it has risen since the last call.
    pub fn acknowledge(&mut self) -> Option<Offset> {
        if !self.is_open() {
            return None;
        }
        self.raise_durable();
        self.ends.acknowledge()
    }

    fn raise_durable(&mut self) {
        let stable = self.ends.stable();
        let end = match self.policy.durability {
            Durability::Flushed => stable,
            Durability::Written => self.ends.written(),
            Durability::Memory => self.ends.appended(),
        };
        self.ends.raise_durable(self.unflushed.before_barrier(end).max(stable));
    }

    /// The kind of a write that flushes nothing.
    pub const fn write_kind(&self) -> WriteKind {
        match self.mode {
            Mode::Direct => WriteKind::Direct,
            Mode::Cached(_) => WriteKind::Cached,
        }
    }

    /// Whether [`WriteKind::Synchronous`] can replace a write and the flush after it. It cannot if
    /// earlier writes are unflushed.
    pub fn may_write_synchronously(&self) -> bool {
        self.flushes_each_group() && self.unwritten_bytes() > 0 && !self.ends.is_flush_needed()
    }

    /// The bytes that are built, and not yet in their segment.
    pub const fn unwritten_bytes(&self) -> u64 {
        self.cursor.built - self.cursor.written
    }

    /// Notes that a write to the segment has succeeded. Returns how many new bytes it had.
    pub fn write_done(&mut self, write: Extent, kind: WriteKind, now: Instant) -> u64 {
        assert!(self.is_open(), "a failed or closed log has dropped its built batches");
        assert_eq!(write.segment, self.cursor.segment, "a segment ends after its writes");
        assert!(write.start <= self.cursor.written, "a segment has no hole");
        let was_flushed = !self.ends.is_flush_needed();
        let bytes = write.end - self.cursor.written;
        self.cursor.written = write.end;
        self.ends.set_written(write.next);
        self.unflushed.note_write(now);
        self.found_space();
        if kind == WriteKind::Synchronous {
            assert!(was_flushed, "a synchronous write flushes no earlier write");
            self.flushed_all(write.next, now);
        }
        bytes
    }

    /// Whether a group commit must write or flush batches that an earlier group commit has built.
    pub fn has_work_left(&self) -> bool {
        match self.status {
            Status::Online => {
                // A flush for the journal can end `Status::Full` before the failed write is repeated.
                let submitted = self.ends.submitted();
                (self.unwritten_bytes() > 0 && submitted < self.built_end())
                    || (self.wants_flush() && submitted < self.ends.written())
            }
            Status::Full => self.unwritten_bytes() > 0 || self.wants_flush(),
            Status::Failed(_) | Status::Closed => false,
        }
    }

    /// Whether the log must join another group commit. The page cache is flushed outside of group
    /// commits.
    pub fn needs_group(&self) -> bool {
        let is_flush_due = self.unflushed.is_due() && self.ends.is_flush_needed();
        !self.queue.is_empty() || (is_flush_due && !self.is_cached())
    }

    /// Notes that a write has found no space. Returns whether the log took writes until now. If so,
    /// `keep` moves the queued batches into memory that they may hold for a long time.
    pub fn found_no_space(&mut self, keep: impl Fn(&Bytes) -> Bytes) -> bool {
        if !self.is_online() {
            return false;
        }
        self.status = Status::Full;
        for queued in &mut self.queue {
            if let Queued::Batch(batch) = queued {
                batch.bytes = keep(&batch.bytes);
            }
        }
        true
    }

    /// Lets a log on a full disk take writes again, if it has nothing left to write or flush.
    pub fn resume_if_idle(&mut self) {
        if self.queue.is_empty() && self.unwritten_bytes() == 0 && !self.wants_flush() {
            self.found_space();
        }
    }

    fn found_space(&mut self) {
        if matches!(self.status, Status::Full) {
            self.status = Status::Online;
        }
    }

    /// Takes the log offline, because the content of its files is unknown after `error`. Batches
    /// that are not in its files are dropped. Returns the offset below which batches are kept.
    pub fn fail(&mut self, error: E) -> Offset {
        assert!(self.is_open(), "a log keeps its first error");
        let kept = match self.policy.durability {
            Durability::Flushed => self.ends.stable(),
            Durability::Written | Durability::Memory => self.ends.stable().max(self.ends.written()),
        };
        self.ends.lower_durable(kept);
        self.queue.clear();
        self.status = Status::Failed(error);
        kept
    }

    /// Closes the log, and drops its queued batches.
    pub fn close(&mut self) {
        self.queue.clear();
        self.status = Status::Closed;
    }

    /// Drops the built batches of a failed or closed log that are not written. Returns their bytes.
    pub fn drop_unwritten(&mut self) -> u64 {
        assert!(!self.is_open(), "an open log writes all that it has built");
        let bytes = self.unwritten_bytes();
        self.cursor.built = self.cursor.written;
        bytes
    }

    /// Notes that the log's files were cut at the offset `end`, and are flushed.
    pub fn truncated(&mut self, end: Offset, cursor: Cursor) {
        assert!(self.queue.is_empty(), "queued batches are written or dropped before a truncation");
        assert_eq!(self.step_to_stable_storage(), None, "a log is flushed before a truncation");
        self.ends.truncate(end);
        self.cursor = cursor;
        self.unflushed = Unflushed::default();
    }

    /// Notes that all of the log's files were replaced by an empty segment at `base`.
    pub fn emptied(&mut self, base: Offset) {
        self.truncated(base, Cursor::at(base, 0, true));
        self.ends = Ends::at(base);
    }

    /// Notes that the log continues in a flushed copy of its segments, which ends with its batches.
    pub fn moved(&mut self, now: Instant) {
        assert_eq!(self.unwritten_bytes(), 0, "the copy has all that was built");
        self.cursor.allocated = self.cursor.written;
        self.mode.forget_files();
        self.flushed_all(self.ends.written(), now);
    }

    /// Checks the order of the positions and of the offsets.
    pub fn assert_invariants(&self) {
        self.cursor.assert_invariants();
        self.ends.assert_invariants();
    }
}
