//! Finds the state that remains after a truncation. It is read from the log's files, which no other
//! task changes meanwhile.

use std::rc::Rc;

use flowstone_log::{
    Active, FileKind, OffsetIndex, ProducerState, Scanner, TimeIndex, TransactionIndex,
};
use flowstone_runtime::wall_clock;
use flowstone_types::{Offset, Timestamp};

use crate::error::StorageError;
use crate::home::segment_files;
use crate::log::OpenLog;
use crate::producers::Files;
use crate::scan::SegmentScan;
use crate::transactions;

/// The state of the log below the new end.
pub(super) struct Rest {
    /// The remaining part of the segment that held the new end.
    pub active: Active,
    /// Whether that segment has a file.
    pub is_made: bool,
    /// The offset after the last remaining batch. It is below the new end if that end was inside a
    /// batch.
    pub end: Offset,
    pub producers: ProducerState,
}

/// What is known of a segment without reading it.
struct KnownIndexes {
    indexes: (OffsetIndex, TimeIndex),
    aborted: TransactionIndex,
    /// Largest timestamp of its first batch.
    first: Option<Timestamp>,
}

pub(super) async fn find(log: &Rc<OpenLog>, to: Offset) -> Result<Rest, StorageError> {
    let (base, bytes, is_made) = {
        let state = log.state.borrow();
        let located = state.core.locate(to);
        let is_written = located.base == state.writer.cursor().segment;
        let bytes = if is_written { state.writer.cursor().written } else { located.bytes };
        (located.base, bytes, !is_written || state.writer.cursor().has_file)
    };
    let (active, end) = below(log, base, bytes, to).await?;
    let mut producers = log.state.borrow().core.producers.clone();
    if !producers.truncate(end) {
        producers = producers_at(log, end).await?;
    }
    Ok(Rest { active, is_made, end, producers })
}

/// The start of the gap, if `offset` is in a gap between two segments. An unreadable segment counts
/// as having no gap.
pub(super) async fn gap_before(log: &Rc<OpenLog>, offset: Offset) -> Option<Offset> {
    let located = log.state.borrow().core.locate(offset);
    if located.next.is_none() || located.base >= offset {
        return None;
    }
    let (segment, end) = below(log, located.base, located.bytes, offset).await.ok()?;
    (segment.bytes == located.bytes).then_some(end)
}

/// The batches below `to` of the segment with this base offset and size, and the offset after the last of them.
async fn below(
    log: &Rc<OpenLog>,
    base: Offset,
    bytes: u64,
    to: Offset,
) -> Result<(Active, Offset), StorageError> {
    let mut active = Active::new(base, wall_clock());
    let mut end = base;
    if bytes > 0 {
        let KnownIndexes { indexes, aborted, first } = known(log, base, bytes).await?;
        let first = if let Some(first) = first {
            first
        } else {
            let first = scan(log, base, bytes, 0).await?.next().await?;
            first.map_or(Timestamp::NONE, |(first, _)| first.max_timestamp)
        };
        active = Active::truncated(indexes, aborted, first, active.created, to);
        let mut filled = fill(log, &mut active, bytes, to).await?;
        if filled.is_none() {
            // The index does not lead to a batch.
            let aborted = std::mem::take(&mut active.aborted);
            active = Active::new(base, active.created);
            active.aborted = aborted;
            filled = fill(log, &mut active, bytes, to).await?;
        }
        end = filled.ok_or_else(|| StorageError::Damaged {
            path: log.log_path(base),
            what: format!("the batches before offset {to} are not all there"),
        })?;
    }
    Ok((active, end))
}

async fn scan(
    log: &OpenLog,
    base: Offset,
    bytes: u64,
    from: u64,
) -> Result<SegmentScan, StorageError> {
    let file = log.shard.file(log, base, false).await?;
    let scanner = Scanner::new(base, from, base, bytes, true);
    Ok(SegmentScan::open(file, log.log_path(base), scanner))
}

/// Adds the batches below `to` that `segment` lacks. Returns the offset after the last of them, or
/// `None` if the file does not have the expected batches.
async fn fill(
    log: &OpenLog,
    segment: &mut Active,
    bytes: u64,
    to: Offset,
) -> Result<Option<Offset>, StorageError> {
    let interval = log.state.borrow().core.config().index_interval_bytes;
    let from = segment.bytes;
    let mut scan = scan(log, segment.base, bytes, from).await?;
    let mut end = segment.base;
    while let Some((header, _)) = scan.next().await? {
        if header.last_offset() >= to {
            let is_right = from == 0 || segment.bytes > from;
            return Ok(is_right.then_some(end));
        }
        segment.push(&header, interval);
        end = header.last_offset().plus(1);
    }
    Ok((scan.ended().1 == bytes).then_some(end))
}

async fn known(log: &Rc<OpenLog>, base: Offset, bytes: u64) -> Result<KnownIndexes, StorageError> {
    let (next, has_aborted) = {
        let state = log.state.borrow();
        let active = state.core.active();
        if active.base == base {
            let indexes = (active.index.clone(), active.times.clone());
            let aborted = active.aborted.clone();
            let first = active.first_timestamp;
            return Ok(KnownIndexes { indexes, aborted, first });
        }
        if let Some(sealed) = state.sealing.get(&base) {
            let indexes = (sealed.index.clone(), sealed.times.clone());
            return Ok(KnownIndexes { indexes, aborted: sealed.aborted.clone(), first: None });
        }
        let has_aborted = state.core.with_aborted(base).any(|segment| segment.base == base);
        (state.core.locate(base).next, has_aborted)
    };
    let aborted = if has_aborted {
        transactions::load(&log.path(), base, next).await?
    } else {
        TransactionIndex::new()
    };
    let indexes = match log.indexes(base, bytes).await {
        Ok(stored) => (stored.index.clone(), stored.times.clone()),
        // Without indexes, the whole segment is read.
        Err(_) => (OffsetIndex::new(base), TimeIndex::new(base)),
    };
    Ok(KnownIndexes { indexes, aborted, first: None })
}

/// The producer state at `at`, read from the log's files.
pub(crate) async fn producers_at(log: &OpenLog, at: Offset) -> Result<ProducerState, StorageError> {
    let files = segment_files(&log.path()).await?.into_iter();
    let mut snapshots: Vec<Offset> =
        files.filter(|(_, kind)| *kind == FileKind::Snapshot).map(|(at, _)| at).collect();
    snapshots.sort_unstable();
    let (segments, start) = {
        let state = log.state.borrow();
        let sealed = state.core.sealed().iter().map(|segment| (segment.base, segment.bytes));
        let mut segments: Vec<_> =
            sealed.take_while(|s| s.0 < state.writer.cursor().segment).collect();
        segments.push((state.writer.cursor().segment, state.writer.cursor().written));
        segments.retain(|(_, bytes)| *bytes > 0);
        (segments, state.core.local_start())
    };
    let direct = log.shard.config.direct_io;
    let files = Files { path: &log.path(), direct, snapshots, segments, start };
    files.state_at(at, |_| {}).await
}
