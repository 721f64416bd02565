//! Writes a damaged segment anew, with its lost end, or with batches of a replica that is compacted differently. It is swapped in
//! like a cleaned one.
//!
//! Invariant: before the swap, the checkpoint on stable storage has those batches as dirty. They may have values that this log
//! had removed, and a tombstone must not expire before a pass has removed them again.

use std::ops::Range;
use std::rc::Rc;

use bytes::Bytes;
use flowstone_log::compaction::Span;
use flowstone_log::{Active, Scanner};
use flowstone_types::Offset;

use super::Stop;
use super::output::{Output, discard};
use super::pass::Pass;
use crate::error::{Action, StorageError};
use crate::log::{Inner, Log};
use crate::scan::SegmentScan;
use crate::transactions;

/// The new segment takes at most one in this many of the free bytes. Producers need the rest.
const FREE_SHARE: u64 = 2;
/// An index holds positions as i32.
const SEGMENT_BYTES_MAX: u64 = i32::MAX as u64;

/// What takes the place of a hole.
pub(crate) struct Substitute {
    /// The hole's place in the old segment.
    pub positions: Range<u64>,
    /// The hole's offsets.
    pub offsets: Range<Offset>,
    /// Whole batches that were checked.
    pub batches: Bytes,
    /// Records below this offset may have replaced some of the hole.
    pub compacted_below: Offset,
}

/// Replaces all holes of a segment, for a repair that is running. `next` gives them in order. The new segment is expected to
/// have `bytes`. After an error the segment is as it was.
pub(crate) async fn substitute<E: From<Stop> + From<StorageError>>(
    log: &Rc<Inner>,
    (span, bytes): (Span, u64),
    next: impl AsyncFnMut() -> Result<Option<Substitute>, E>,
) -> Result<(), E> {
    let path = log.path();
    let space = log.log_dir().measure_space().await;
    let room = space.map_err(StorageError::io(Action::Find, &path))?.usable / FREE_SHARE;
    if bytes > room {
        return Err(StorageError::DiskFull(log.log_path(span.segment.base)).into());
    }
    // A `*.cleaned` file of an earlier pass would make a start abandon this swap.
    discard(&path).await?;
    let sizes = bytes..room.min(SEGMENT_BYTES_MAX);
    let swapped = write_and_swap(&Pass::of_repair(log), span, sizes, next).await;
    if swapped.is_err()
        && log.state.borrow().goes_on()
        && let Err(error) = discard(&path).await
    {
        log.shard.fail_dir(log.dir(), &error);
    }
    swapped
}

/// `sizes` reaches from the expected size of the new segment to its limit.
async fn write_and_swap<E: From<Stop> + From<StorageError>>(
    pass: &Pass<'_>,
    span: Span,
    sizes: Range<u64>,
    mut next_hole: impl AsyncFnMut() -> Result<Option<Substitute>, E>,
) -> Result<(), E> {
    let log = pass.log;
    let old = span.segment;
    let base = old.base;
    let path = log.log_path(old.base);
    let corrupt = |position, offset| E::from(Stop::from(log.corrupt(base, position, offset)));
    let interval = log.state.borrow().core.config().index_interval_bytes;
    let mut segment = Active::new(base, old.created);
    if old.has_aborted {
        segment.aborted = transactions::load(&log.path(), base, Some(span.end)).await?;
    }
    let mut output = Output::create(pass, base, sizes.start).await?;
    let mut position = 0;
    let mut next = base;
    let mut dirty = span.end;
    let mut compacted = Log(log.clone()).compacted_below();
    loop {
        let hole = next_hole().await?;
        let end = hole.as_ref().map_or(old.bytes, |it| it.positions.start);
        if position < end {
            let file = log.shard.file(log, base, false).await?;
            let scanner = Scanner::new(base, position, next, end, true);
            let mut scan = SegmentScan::open(file, path.clone(), scanner);
            while let Some((header, batch)) = scan.next().await? {
                segment.push(&header, interval);
                output.write(&batch).await?;
            }
            if scan.ended().1 != end && scan.next_offset() != span.end {
                return Err(corrupt(scan.ended().1, scan.next_offset()));
            }
        }
        let Some(hole) = hole else { break };
        if segment.bytes + hole.batches.len() as u64 + old.bytes - hole.positions.end > sizes.end {
            return Err(StorageError::DiskFull(path).into());
        }
        for (_, header) in flowstone_log::windows::headers(std::slice::from_ref(&hole.batches)) {
            if !segment.fits(header.last_offset()) {
                return Err(corrupt(hole.positions.start, header.base_offset));
            }
            segment.push(&header, interval);
        }
        output.write(&hole.batches).await?;
        position = hole.positions.end;
        next = hole.offsets.end;
        dirty = dirty.min(hole.offsets.start);
        compacted = compacted.max(hole.compacted_below);
    }
    let mended = output.finish(segment, old.modified).await?;

    let checkpoint = log.state.borrow_mut().cleaning.dirty_from(dirty).clone();
    if log.state.borrow().cleaning.stored > dirty {
        pass.store(checkpoint).await?;
    }
    Ok(pass.swap(&[span], &[mended], compacted).await?)
}
