//! Writes a damaged segment anew, with batches of a replica that is compacted differently. It is swapped in like a cleaned one.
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

/// Replaces all holes of a segment, for a repair that is running. After an error the segment is as it was.
pub(crate) async fn substitute(
    log: &Rc<Inner>,
    span: Span,
    all: &[Substitute],
) -> Result<(), Stop> {
    let path = log.path();
    let space = log.log_dir().measure_space().await;
    if span.segment.bytes
        > space.map_err(StorageError::io(Action::Find, &path))?.usable / FREE_SHARE
    {
        return Err(StorageError::DiskFull(log.log_path(span.segment.base)).into());
    }
    // A `*.cleaned` file of an earlier pass would make a start abandon this swap.
    discard(&path).await?;
    let swapped = write_and_swap(&Pass::of_repair(log), span, all).await;
    if swapped.is_err()
        && log.state.borrow().goes_on()
        && let Err(error) = discard(&path).await
    {
        log.shard.fail_dir(log.dir(), &error);
    }
    swapped
}

async fn write_and_swap(pass: &Pass<'_>, span: Span, all: &[Substitute]) -> Result<(), Stop> {
    let (log, old) = (pass.log, span.segment);
    let (base, path) = (old.base, log.log_path(old.base));
    let interval = log.state.borrow().core.config().index_interval_bytes;
    let mut segment = Active::new(base, old.created);
    if old.has_aborted {
        segment.aborted = transactions::load(&log.path(), base, Some(span.end)).await?;
    }
    let file = log.shard.file(log, base, false).await?;
    let mut output = Output::create(pass, base, old.bytes).await?;
    let (mut position, mut next) = (0, base);
    for hole in all.iter().map(Some).chain([None]) {
        let end = hole.map_or(old.bytes, |it| it.positions.start);
        let scanner = Scanner::new(base, position, next, end, true);
        let mut scan = SegmentScan::open(file.clone(), path.clone(), scanner);
        while let Some((header, batch)) = scan.next().await? {
            segment.push(&header, interval);
            output.write(&batch).await?;
        }
        if scan.ended().1 != end && scan.next_offset() != span.end {
            return Err(log.corrupt(base, scan.ended().1, scan.next_offset()).into());
        }
        let Some(hole) = hole else { break };
        for (_, header) in flowstone_log::windows::headers(std::slice::from_ref(&hole.batches)) {
            if !segment.fits(header.last_offset()) {
                return Err(log.corrupt(base, hole.positions.start, header.base_offset).into());
            }
            segment.push(&header, interval);
        }
        output.write(&hole.batches).await?;
        (position, next) = (hole.positions.end, hole.offsets.end);
    }
    let mended = output.finish(segment, old.modified).await?;

    let compacted = Log(log.clone()).compacted_below();
    let compacted = all.iter().map(|it| it.compacted_below).fold(compacted, Offset::max);
    let checkpoint = log.state.borrow_mut().cleaning.dirty_from(all[0].offsets.start).clone();
    pass.store(checkpoint).await?;
    pass.swap(&[span], &[mended], compacted).await
}
