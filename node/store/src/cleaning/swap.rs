//! Replaces a group of segments with its cleaned segments, in an open log or at startup after a
//! crash.
//!
//! Each step is on stable storage before the next one begins. First, the journal releases the old
//! segments. The cleaned `.log` file is then renamed to `*.swap`, which commits the swap. The old
//! files are removed. The `.log` file gets its final name, and then the indexes get theirs.
//! Appends, commits and reads from memory continue. Reads from disk wait for the last four steps.
//! If a group has become several segments, the first segment is renamed last, which commits the
//! swap for all of them.
//!
//! Invariant: a committed swap is finished, or the log goes offline and the next start finishes the
//! swap.

use std::ops::Range;
use std::path::Path;

use flowstone_log::compaction::Span;
use flowstone_log::compaction::swap::{Unfinished, cleaned_file, replaces, swap_file};
use flowstone_log::names::segment_file;
use flowstone_log::{Activity, End, FileKind, Scanner, Segment};
use flowstone_runtime::{DirEntry, File, OpenOptions, fs, now};
use flowstone_types::Offset;
use tracing::info;

use super::Stop;
use super::pass::Pass;
use crate::error::{Action, StorageError};
use crate::home::{flush_names, segment_files};
use crate::load::remove;
use crate::log::OpenLog;
use crate::retention::retire_file;
use crate::scan::SegmentScan;
use crate::truncation::insist;

impl Pass<'_> {
    /// Replaces a group with the segments that [`super::output::Output::finish`] has stored. The key map ends at `mapped`.
    pub async fn swap(
        &self,
        group: &[Span],
        cleaned: &[Segment],
        mapped: Offset,
    ) -> Result<(), Stop> {
        let log = self.log;
        let offsets = cleaned[0].base..group[group.len() - 1].end;
        // A replay writes by segment name and position, so it would overwrite the cleaned segment.
        log.log_dir().drop_old_journal().await?;
        log.committer().journal.release_below(log, offsets.end, || self.check().is_ok()).await?;
        if log.state.borrow().writer.cursor().segment == offsets.end {
            // Otherwise the next start would append to the cleaned segment.
            let _step = self.step().await?;
            log.make_active().await?;
        }
        if log.state.borrow().writer.is_cached() {
            let _step = self.step().await?;
            log.flush_ended().await?; // The name of the next segment may wait for its flush.
        }
        let is_free = || log.state.borrow().cleaning.pauses == 0 && !log.is_suspended();
        log.tasks.until(|| is_free() || self.check().is_err()).await;
        let _step = self.step().await?;
        begin_swap(log, offsets.end, mapped);
        let _swap = log.tasks.begin(Activity::Swap).await;
        let dir = log.path();
        let to_swap = async |Segment { base, .. }: Segment| {
            rename(&dir, &cleaned_file(base, FileKind::Log), &swap_file(base, FileKind::Log)).await
        };
        for later in &cleaned[1..] {
            to_swap(*later).await?;
            flush_names(&dir).await?;
        }
        let mut old = segment_files(&dir).await?;
        old.retain(|file| replaces(&offsets, *file));
        self.check()?;
        if !log.state.borrow().core.has_spans(group) {
            return Err(Stop::Outdated);
        }
        assert!(
            offsets.end <= log.state.borrow().writer.cursor().segment,
            "only sealed segments are replaced"
        );
        to_swap(cleaned[0]).await?;
        if let Err(error) = finish_swap(log, &old, cleaned).await {
            log.fail(&error);
            return Err(error.into());
        }
        log.state.borrow_mut().core.replace(group, cleaned);
        log.shard.forget_between(log.id, &offsets);
        Ok(())
    }
}

/// Notes that a swap begins, and drops the cached batches below `end`.
fn begin_swap(log: &OpenLog, end: Offset, mapped: Offset) {
    let mut state = log.state.borrow_mut();
    state.cleaning.swapped_below = state.cleaning.swapped_below.max(mapped);
    let written = end.min(state.writer.ends().written());
    while state.tail.drop_oldest(written).is_some() {}
    drop(state);
    log.shard.tail_used(log);
}

/// The steps after the swap is committed. Each step is retried while space or file descriptors are
/// short.
async fn finish_swap(
    log: &OpenLog,
    old: &[(Offset, FileKind)],
    cleaned: &[Segment],
) -> Result<(), StorageError> {
    let dir = log.path();
    let flush = async || insist(log, async || flush_names(&dir).await).await;
    let name = async |base, kind| {
        let (from, to) = (swap_file(base, kind), segment_file(base, kind));
        insist(log, async || rename(&dir, &from, &to).await).await
    };
    flush().await?;
    for (base, kind) in old {
        // The file is only renamed here, because removing a large file takes long, and readers are
        // waiting.
        insist(log, async || retire_file(log, *base, *kind, now()).await).await?;
    }
    flush().await?;
    for segment in cleaned {
        name(segment.base, FileKind::Log).await?;
    }
    flush().await?;
    for segment in cleaned {
        name(segment.base, FileKind::OffsetIndex).await?;
        name(segment.base, FileKind::TimeIndex).await?;
        if segment.has_aborted {
            name(segment.base, FileKind::TransactionIndex).await?;
        }
    }
    flush().await
}

/// Finishes the swaps that a crash interrupted in the partition at `path`, which has these entries.
/// The swaps may be Apache Kafka's. Returns whether any file has changed.
pub(crate) async fn finish_swaps(path: &Path, entries: &[DirEntry]) -> Result<bool, StorageError> {
    let Unfinished { abandoned, cleaned, swaps } = unfinished(entries);
    if cleaned.is_empty() && swaps.is_empty() {
        return Ok(false);
    }
    // After a kill, a power cut could still undo the renames that the listing shows.
    flush_names(path).await?;
    remove(path, &abandoned).await?;
    remove(path, &cleaned).await?;
    let (mut logs, indexes): (Vec<(Offset, FileKind)>, Vec<_>) =
        swaps.iter().partition(|it| it.1 == FileKind::Log);
    logs.sort_unstable_by_key(|(base, _)| *base);
    let mut replaced: Vec<Range<Offset>> = Vec::new();
    for (base, _) in &logs {
        let offsets = offsets_of_swap(path, *base).await?;
        // Adjacent segments belong to one group. A producer snapshot between them may have an open
        // transaction whose marker is gone.
        let start = replaced.pop_if(|before| before.end == *base).map_or(*base, |it| it.start);
        replaced.push(start..offsets.end);
        info!(log = %path.display(), segment = %base, "finishing an interrupted compaction");
    }
    let mut old = segment_files(path).await?;
    old.retain(|file| replaced.iter().any(|offsets| replaces(offsets, *file)));
    let old: Vec<String> = old.iter().map(|(base, kind)| segment_file(*base, *kind)).collect();
    remove(path, &old).await?;
    for files in [logs, indexes] {
        for (base, kind) in files {
            rename(path, &swap_file(base, kind), &segment_file(base, kind)).await?;
        }
        flush_names(path).await?;
    }
    Ok(true)
}

/// The offsets of the cleaned segment at `base`. The segment was flushed before it got its name, so
/// it must be whole.
async fn offsets_of_swap(dir: &Path, base: Offset) -> Result<Range<Offset>, StorageError> {
    let path = dir.join(swap_file(base, FileKind::Log));
    let file = File::open(&path, OpenOptions::default()).await;
    let file = file.map_err(StorageError::io(Action::Open, &path))?;
    let bytes = file.len().await.map_err(StorageError::io(Action::Read, &path))?;
    let mut scan = SegmentScan::open(file, path.clone(), Scanner::new(base, 0, base, bytes, true));
    while scan.next().await?.is_some() {}
    match scan.ended() {
        (End::Clean, good) if good == bytes => Ok(base..scan.next_offset()),
        (End::OldFormat(version), _) => Err(StorageError::OldFormat { path, version }),
        (found, good) => {
            let what = format!(
                "this result of a compaction has {} at byte {good}. The partition is offline. Restore its directory from a copy, then restart",
                found.describe()
            );
            Err(StorageError::Damaged { path, what })
        }
    }
}

pub(super) fn unfinished(entries: &[DirEntry]) -> Unfinished {
    Unfinished::among(entries.iter().map(|entry| entry.name.as_str()))
}

/// Renames a file of the partition at `dir`.
pub(super) async fn rename(dir: &Path, from: &str, to: &str) -> Result<(), StorageError> {
    let from = dir.join(from);
    fs::rename(&from, &dir.join(to)).await.map_err(StorageError::io(Action::Rename, &from))
}
