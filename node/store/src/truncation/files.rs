//! Removes and cuts a log's files, so that a power cut at any moment leaves a whole log.
//!
//! Invariants:
//! - The recovery point is lowered first, on stable storage: recovery takes a log that ends below it for damaged.
//! - Segments go from the newest on, each on stable storage before the next: what is left never has a hole.
//! - Epochs leave their checkpoint after their batches: recovery removes an epoch that is left, but may not find one that is missing.
//! - Nothing of what belonged to removed batches (indexes, producer snapshots, epochs) is left to be taken for that of
//!   later ones.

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

/// Leaves on disk what is below `to`; returns the base of the segment that goes on there. Another one than
/// `rest` has begins where `to` was inside of a batch: its name holds the log's end.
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
        // The segment before it must end with its batches: behind zeros, recovery takes missing offsets for lost ones.
        let before = log.state.borrow().core.sealed_before(segment);
        if let Some(before) = before {
            log.cut_file(before.base, before.bytes).await?;
        }
        remove_segment(log, segment).await?;
    }
    Ok(to)
}

/// Leaves on disk an empty log that goes on at `base`. Its `history` counts once the new segment exists, which comes last.
pub(super) async fn remove_all(
    log: &Rc<OpenLog>,
    base: Offset,
    log_start: Offset,
    history: Option<&History>,
) -> Result<(), StorageError> {
    let dir = log.log_dir();
    // What is left on the way ends at or behind this offset, or has no segment.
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
    // No batch tells the epochs and producers of a remote part, so they stay as long as a segment does.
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

/// Removes the only segment by way of another name, which the next tick removes. A start after a kill finds that name, and flushes the directory when it
/// removes it. It does not flush an empty directory, so a later power cut would bring the segment back.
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
