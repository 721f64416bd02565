//! The batches and segment ends that wait to be written, in the order of the log.
//!
//! A *run* is the batches that are copied into pages together, for one write.

use bytes::Bytes;
use flowstone_types::{LeaderEpoch, Offset};

use super::{Extent, Writer};
use crate::journal::FRAME_ALIGN_BYTES;

/// The size limit of a run's pages, unless a single batch is larger. It is the size of the largest
/// pooled buffer.
pub const WRITE_BYTES_MAX: usize = 1 << 20;
/// The size limit of a run's batches. Its first page begins with the end of the previous run.
const RUN_BYTES_MAX: usize = WRITE_BYTES_MAX - FRAME_ALIGN_BYTES;

/// A batch that has its offsets, and waits to be copied into pages.
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub struct QueuedBatch {
    /// The batch as it arrived. It gets its base offset and its epoch when it is copied.
    pub bytes: Bytes,
    /// The log end offset before this batch. It is below `base` if compaction has left a gap in the
    /// leader's log.
    pub previous_end: Offset,
    /// Its first offset.
    pub base: Offset,
    /// Its last offset.
    pub last: Offset,
    /// The epoch of the leader that has appended it.
    pub epoch: LeaderEpoch,
    /// Whether it is a control batch, such as a transaction marker.
    pub is_control: bool,
}

/// The end of a segment that has batches.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub struct SegmentEnd {
    /// The segment's base offset.
    pub base: Offset,
    /// The size of its batches.
    pub bytes: u64,
    /// The base offset of the next segment.
    pub next: Offset,
}

#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub(super) enum Queued {
    Batch(QueuedBatch),
    Seal(SegmentEnd),
    /// The segment has no batches, and a segment at this offset replaces it.
    Replace(Offset),
}

impl Queued {
    const fn batch(&self) -> Option<&QueuedBatch> {
        match self {
            Self::Batch(batch) => Some(batch),
            Self::Seal(_) | Self::Replace(_) => None,
        }
    }
}

/// Queued batches that form one run.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct NextRun {
    /// The index of the first batch in the queue.
    from: usize,
    count: usize,
    /// The size of the batches.
    pub bytes: usize,
}

impl<E> Writer<E> {
    /// Queues the end of the active segment.
    pub fn seal(&mut self, end: SegmentEnd) {
        self.queue.push_back(Queued::Seal(end));
    }

    /// Ends the active segment before the queued batches, which then begin the next segment.
    pub fn seal_before_queued(&mut self, end: SegmentEnd) {
        assert!(self.has_only_batches(), "the queued batches are in the active segment");
        assert!(!self.has_early_batches(), "a batch keeps the position that the journal has");
        self.queue.push_front(Queued::Seal(end));
    }

    /// Queues the replacement of the empty active segment by one at `base`.
    pub fn replace_empty_segment(&mut self, base: Offset) {
        self.queue.push_back(Queued::Replace(base));
    }

    /// Whether a batch or the end of a segment is queued.
    pub fn has_queued(&self) -> bool {
        !self.queue.is_empty()
    }

    /// Whether no end of a segment is queued.
    pub fn has_only_batches(&self) -> bool {
        self.queue.iter().all(|queued| queued.batch().is_some())
    }

    /// The batches that wait to be copied into pages.
    pub fn queued_batches(&self) -> impl Iterator<Item = &QueuedBatch> {
        self.queue.iter().filter_map(Queued::batch)
    }

    /// The first queued batch, unless a segment must end before it.
    pub fn next_batch(&self) -> Option<&QueuedBatch> {
        self.queue.front().and_then(Queued::batch)
    }

    /// The offset after the last batch that is copied into pages.
    pub fn built_end(&self) -> Offset {
        self.queued_batches().next().map_or(self.ends.appended(), |batch| batch.previous_end)
    }

    /// The run that begins at this index of the queue. A run never mixes batches that the journal
    /// has with batches that it lacks.
    pub(super) fn run_from(&self, from: usize) -> NextRun {
        let mut run = NextRun { from, count: 0, bytes: 0 };
        for batch in self.queue.range(from..).map_while(Queued::batch) {
            let is_full = run.bytes + batch.bytes.len() > RUN_BYTES_MAX;
            if run.count > 0 && (is_full || batch.previous_end == self.ends.submitted()) {
                break;
            }
            run.count += 1;
            run.bytes += batch.bytes.len();
        }
        run
    }

    /// The part of `run` that may be built now, after a wait for its disk space or its first page.
    pub fn recheck(&self, run: NextRun) -> Option<NextRun> {
        let now = self.run_from(0);
        let run = if now.count < run.count { now } else { run };
        (run.count > 0 && self.cursor.has_space_for(run.bytes as u64)).then_some(run)
    }

    /// The batches of a run. The queue must not have changed since the run was chosen.
    pub fn batches_of(&self, run: NextRun) -> impl Iterator<Item = &QueuedBatch> + Clone {
        self.queue.range(run.from..run.from + run.count).map_while(Queued::batch)
    }

    /// Notes that `run` was copied into pages for this extent of the segment.
    pub fn built(&mut self, run: NextRun, pages: Extent) {
        assert_eq!(
            (run.from, pages.start),
            (0, self.cursor.built),
            "runs are built in their order"
        );
        assert!(self.cursor.has_space_for(run.bytes as u64), "a run has its disk space");
        self.queue.drain(..run.count);
        self.cursor.built = pages.end;
    }

    /// Drops the queued batches from the one with the offset `from` on, for a truncation. Batches
    /// that the journal has are kept: they are flushed before their cut. Returns the dropped bytes.
    pub fn drop_queued(&mut self, from: Offset) -> usize {
        let from = from.max(self.ends.submitted());
        let mut batches = self.queue.iter().enumerate();
        let Some((at, end)) = batches.find_map(|(at, queued)| {
            queued.batch().filter(|batch| batch.last >= from).map(|batch| (at, batch.previous_end))
        }) else {
            return 0;
        };
        self.ends.set_appended(end);
        self.ends.lower_durable(end);
        self.queue.drain(at..).map(|queued| queued.batch().map_or(0, |it| it.bytes.len())).sum()
    }
}
