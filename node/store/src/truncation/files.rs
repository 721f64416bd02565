//! Removes and cuts a log's files, so that a power cut at any moment leaves a whole log.
//!
//! Invariants:
//! - The recovery point is lowered first, durably, because recovery treats a log that ends below it
//!   as damaged.
//! - Segments are removed newest first, and each removal is durable before the next. So the
//!   remaining log never has a hole.
//! - Epochs are removed from their checkpoint after their batches. Recovery removes a leftover
//!   epoch, but may not detect a missing one.
//! - No index, producer snapshot or epoch of removed batches remains, so none can be mistaken for
//!   that of later batches.

use std::rc::Rc;

use flowstone_log::{FileKind, names};
use flowstone_runtime::{fs, now};
use flowstone_types::Offset;

use super::History;
use super::rest::{Rest, gap_before};
use crate::error::{Action, StorageError};
use crate::home::{segment_files, write_file};
use crate::load::remove;
use crate::log::OpenLog;
use crate::retention::retire_file;

/// Removes everything from `to` on from the disk. Returns the base offset of the segment that
/// continues the log. If `to` was inside a batch, that is a new segment and not the one of `rest`.
/// Its name keeps the log end offset.
pub(super) async fn cut_to(
    log: &Rc<OpenLog>,
    rest: &Rest,
    to: Offset,
) -> Result<Offset, StorageError> {
    let segment = rest.active.base;
    let (start, committed, mut epochs) = {
        let state = log.state.borrow();
        (state.core.start(), state.high_watermark(), state.core.epochs.clone())
    };
    log.note_offsets(rest.end, start.min(rest.end), committed.min(to));
    log.log_dir().checkpoint().await?;
    let files = segment_files(&log.path()).await?;
    let mut gone: Vec<Offset> = logs(&files).filter(|base| *base > segment).collect();
    gone.sort_unstable();
    for base in gone.into_iter().rev() {
        remove_segment(log, base).await?;
    }
    let is_stale = |base: Offset, kind| match kind {
        FileKind::Log => false,
        FileKind::Snapshot => base > rest.end,
        FileKind::OffsetIndex | FileKind::TimeIndex | FileKind::TransactionIndex => base >= segment,
    };
    let stale = files.iter().filter(|(base, kind)| is_stale(*base, *kind));
    let mut stale = named(stale);
    stale.extend(log.state.borrow().cleaning.outdated_file(to));
    remove(&log.path(), &stale).await?;
    if rest.is_made {
        log.cut_file(segment, rest.active.bytes).await?;
    }
    epochs.truncate_from_end(rest.end);
    // Without this file, recovery reads the epochs from the batches. A new file for each log would use up the reserve of a full disk.
    let file = log.path().join(names::EPOCHS);
    if fs::exists(&file).await.map_err(StorageError::io(Action::Read, &file))? {
        write_file(&log.path(), names::EPOCHS, epochs.encode()).await?;
    }
    if rest.end == to {
        return Ok(segment);
    }
    make_segment(log, to).await?;
    if rest.active.bytes == 0 {
        // The previous segment must end with its batches. After zeros, recovery treats missing
        // offsets as lost.
        let before = log.state.borrow().core.sealed_before(segment);
        if let Some(before) = before {
            log.cut_file(before.base, before.bytes).await?;
        }
        remove_segment(log, segment).await?;
    }
    Ok(to)
}

/// Leaves an empty log on disk that continues at `base`. Its `history` becomes valid once the new
/// segment exists, which is created last.
pub(super) async fn remove_all(
    log: &Rc<OpenLog>,
    base: Offset,
    log_start: Offset,
    history: Option<&History>,
) -> Result<(), StorageError> {
    let dir = log.log_dir();
    // After each step, the remaining log ends at or after this offset, or has no segment.
    let (start, holding, has_remote_part) = {
        let state = log.state.borrow();
        let start = state.core.start().min(state.writer.ends().flushed());
        let first = state.core.local_start().min(state.writer.ends().flushed());
        (start, state.core.locate(first).base, state.core.has_remote_part())
    };
    let start = gap_before(log, start).await.unwrap_or(start);
    // The new start is written before the recovery point, which must not be above it then.
    let anew = base.min(log_start);
    log.note_offsets(start.min(anew), start, start);
    dir.checkpoint().await?;
    let files = segment_files(&log.path()).await?;
    let mut later: Vec<Offset> = logs(&files).filter(|base| *base > holding).collect();
    later.sort_unstable();
    for base in later.into_iter().rev() {
        remove_segment(log, base).await?;
    }
    let others = files.iter().filter(|file| **file != (holding, FileKind::Log));
    let mut others = named(others);
    others.extend([names::EPOCHS, names::TIERED].map(str::to_owned));
    others.extend(log.state.borrow().cleaning.outdated_file(Offset::ZERO));
    // No batch has the epochs and producers of a remote part, so their files stay as long as any
    // segment stays.
    let snapshot = names::segment_file(holding, FileKind::Snapshot);
    let of_remote = [names::EPOCHS, names::TIERED, &snapshot];
    let (last, others): (Vec<_>, Vec<_>) =
        others.into_iter().partition(|name| has_remote_part && of_remote.contains(&name.as_str()));
    remove(&log.path(), &others).await?;
    remove_last_segment(log, holding).await?;
    remove(&log.path(), &last).await?;
    // The high watermark does not rise here. It is written first, and a crash may then leave the log at its old start.
    log.note_offsets(start.min(anew), anew, start.min(anew));
    dir.checkpoint().await?;
    log.shard.forget_log(log.id);
    if let Some((part, producers)) = history {
        let path = log.path();
        let snapshot = names::segment_file(base, FileKind::Snapshot);
        write_file(&path, &snapshot, producers.snapshot()).await?;
        write_file(&path, names::EPOCHS, part.epochs.encode()).await?;
        write_file(&path, names::TIERED, part.encode()).await?;
    }
    make_segment(log, base).await
}

async fn remove_segment(log: &OpenLog, base: Offset) -> Result<(), StorageError> {
    log.shard.forget_file(log.id, base);
    remove(&log.path(), &[names::segment_file(base, FileKind::Log)]).await
}

/// Removes the only segment by renaming it, and the next tick removes the renamed file. After a
/// kill, startup finds that file, removes it and flushes the directory. Startup does not flush an
/// empty directory, so without the rename, a later power cut would bring the segment back.
async fn remove_last_segment(log: &OpenLog, base: Offset) -> Result<(), StorageError> {
    log.shard.forget_file(log.id, base);
    retire_file(log, base, FileKind::Log, now()).await?;
    log.keep_names().await
}

/// Makes the file of an empty segment, durably.
async fn make_segment(log: &OpenLog, base: Offset) -> Result<(), StorageError> {
    log.shard.file(log, base, true).await?;
    log.keep_names().await
}

fn logs(files: &[(Offset, FileKind)]) -> impl Iterator<Item = Offset> {
    files.iter().filter(|(_, kind)| *kind == FileKind::Log).map(|(base, _)| *base)
}

fn named<'a>(files: impl Iterator<Item = &'a (Offset, FileKind)>) -> Vec<String> {
    files.map(|(base, kind)| names::segment_file(*base, *kind)).collect()
}
