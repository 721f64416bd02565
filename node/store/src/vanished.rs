//! Detects that all files of a replica's oldest segments have vanished.
//!
//! Followers adopt the log start of their leader. So a leader that simply started at its next
//! segment would delete the intact copies too. Retention stores a log start before it removes
//! files, and a truncation before it creates the segment of an emptied log. A first segment after
//! the stored start therefore shows a loss, even if that segment is empty.
//!
//! A time index then stands in for the lost files, and `shortened.rs` and `repair.rs` treat the
//! loss like any missing segment.

use flowstone_log::names::{self, Named, classify, segment_file};
use flowstone_log::repair::IndexedEnd;
use flowstone_log::{FileKind, recovery};
use flowstone_types::Offset;
use std::path::Path;
use tracing::{error, warn};

use crate::error::StorageError;
use crate::home::write_file;
use crate::log::Log;
use crate::repair::Sources;
use crate::shortened::indexed_end;

/// Writes that time index, if the `files` of a log begin after its stored `start`. Returns whether
/// the index was written.
pub(crate) async fn mark(
    path: &Path,
    files: &[recovery::Found],
    start: Offset,
) -> Result<bool, StorageError> {
    let Some((first, next)) = first_after_start(files, start) else { return Ok(false) };
    warn!(log = %path.display(), %start, first_segment = %first, "the oldest segments are missing: their records are copied from another replica");
    let times = IndexedEnd::of_vanished(start, next.modified);
    write_file(path, &segment_file(start, FileKind::TimeIndex), times).await?;
    Ok(true)
}

/// If a segment from `start` on has vanished: the offset of the first segment, and the first file
/// with batches. If no file has batches, the first empty one.
fn first_after_start(
    files: &[recovery::Found],
    start: Offset,
) -> Option<(Offset, &recovery::Found)> {
    let segments = files.iter().filter_map(|file| match classify(&file.name) {
        Named::Segment(base, kind) if kind != FileKind::Snapshot => Some((base, kind, file)),
        Named::Segment(..) | Named::Leftover | Named::Swap | Named::Other => None,
    });
    let shown = segments.clone().filter(|(_, kind, _)| *kind != FileKind::TransactionIndex);
    let first = shown.map(|(base, ..)| base).min()?;
    let logs = segments.filter(|(_, kind, _)| *kind == FileKind::Log);
    let (.., next) = logs.min_by_key(|(base, _, file)| (file.bytes == 0, *base))?;
    // On a full disk, retention renames segments without storing the start.
    let is_expired = |file: &recovery::Found| {
        let retired = file.name.strip_suffix(names::DELETED).map(classify);
        matches!(retired, Some(Named::Segment(base, _)) if base >= start)
    };
    // No segment holds a wider range of offsets. Only compaction leaves such a gap.
    let is_one_segment = (1..=i64::from(i32::MAX)).contains(&(first.0 - start.0));
    (is_one_segment && !files.iter().any(is_expired)).then_some((first, next))
}

impl Log {
    /// Raises the log start offset past the records of the vanished segment at `base` that no
    /// replica has any more.
    pub(crate) async fn skip_vanished(&self, base: Offset, end: Offset, sources: &impl Sources) {
        let start = self.log_start();
        let is_first = (base..end).contains(&start);
        if !is_first
            || !indexed_end(&self.path(), base).await.is_ok_and(|it| it.is_of_vanished(base))
        {
            return;
        }
        // Each replica lacks a prefix. All replicas lack the offsets below `lacked`, and one
        // replica has `kept`.
        let (mut lacked, mut kept) = (start, end);
        while lacked < kept {
            let middle = lacked.plus((kept.0 - lacked.0) / 2);
            match sources.all_lack(middle).await {
                Some(true) => lacked = middle.plus(1),
                Some(false) => kept = middle,
                None => return,
            }
        }
        if lacked > start && self.advance_log_start(lacked).await.is_ok() {
            error!(log = %self.path().display(), first_offset = %start, last_offset = %lacked.plus(-1), "no replica has the records of the missing oldest segments, so the log starts behind them");
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use flowstone_types::Timestamp;

    #[test]
    fn only_a_start_before_all_files_shows_a_loss() {
        let first = |start, names: &[(i64, &str, u64)]| {
            let file = |&(base, suffix, bytes): &(i64, &str, u64)| recovery::Found {
                name: format!("{base:020}.{suffix}"),
                bytes,
                modified: Timestamp(1),
            };
            let files: Vec<_> = names.iter().map(file).collect();
            first_after_start(&files, Offset(start)).map(|(first, _)| first.0)
        };
        assert_eq!(first(0, &[(0, "snapshot", 9), (10, "log", 9)]), Some(10));
        assert_eq!(first(10, &[(10, "log", 9)]), None);
        assert_eq!(first(15, &[(10, "log", 9)]), None);
        assert_eq!(first(0, &[(0, "index", 8), (10, "log", 9)]), None, "its indexes show that");
        assert_eq!(first(0, &[(0, "log.deleted", 9), (10, "log", 9)]), None);
        assert_eq!(first(0, &[(10, "log", 0)]), Some(10));
        assert_eq!(first(10, &[(10, "log", 0)]), None, "it has been emptied");
        assert_eq!(first(0, &[(1 << 40, "log", 9)]), None);
    }
}
