//! Detects sealed segments whose file was cut between two batches, emptied or removed. Only the
//! segment's indexes distinguish such a loss from a gap that compaction has left
//! (`flowstone_log::repair::IndexedEnd`).
//!
//! Invariant: index files that show a loss are not rebuilt while another replica may have the
//! records, so a restart finds the loss again. All code that skips a gap at a segment's end calls
//! [`OpenLog::check_end`].
//!
//! If the oldest local segments of a tiered log are lost, the remote store may have their records. They are not skipped before
//! tiered storage has looked for them ([`Log::lost_front`]).

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::rc::Rc;

use flowstone_log::names::{Named, classify, segment_file};
use flowstone_log::repair::IndexedEnd;
use flowstone_log::{FileKind, Scanner, recovery};
use flowstone_runtime::{File, OpenOptions, fs, wall_clock};
use flowstone_types::Offset;
use tracing::{error, warn};

use crate::error::{Action, ReadError, StorageError};
use crate::home::write_file;
use crate::load::remove;
use crate::log::{Log, OpenLog, OpenLogState};
use crate::retention::date;
use crate::scan::SegmentScan;

impl Log {
    /// The end of the empty segments at the local start, unless the remote store was asked for them
    /// already. If the store has their records, the local start must move past them.
    pub fn lost_front(&self) -> Option<Offset> {
        self.0.state.borrow().lost_front()
    }

    /// Notes that the remote store lacks the empty segments that are left below `end`. They are
    /// repaired or skipped like any other segment.
    pub fn note_store_asked(&self, end: Offset) {
        self.0.state.borrow_mut().store_asked_below = end;
    }
}

impl OpenLogState {
    fn lost_front(&self) -> Option<Offset> {
        let core = &self.core;
        let is_tiered = core.config().is_tiered || core.has_remote_part();
        let local = core.spans().skip_while(|span| span.end <= core.local_start());
        let last = local.take_while(|span| is_tiered && span.segment.bytes == 0).last()?;
        (last.end > self.store_asked_below).then_some(last.end)
    }
}

impl OpenLog {
    /// Whether another replica or the remote store may have the lost records of the segment at `base`.
    pub fn may_get_back(&self, base: Offset) -> bool {
        let may_be_in_store = self.state.borrow().lost_front().is_some_and(|end| base < end);
        may_be_in_store || self.watcher.may_be_repaired()
    }

    /// Notes the damage of the empty segments that have lost their batches. Otherwise the damage
    /// could stay unnoticed for a long time, especially on a follower.
    pub async fn find_lost_segments(&self) {
        let spans =
            self.state.borrow().core.spans().filter(|it| it.segment.bytes == 0).collect::<Vec<_>>();
        for span in spans {
            let base = span.segment.base;
            let indexed = indexed_end(&self.path(), base).await;
            let offset = base.max(self.state.borrow().core.local_start());
            if offset < span.end && indexed.is_ok_and(|it| it.shows_loss(0, &(base..span.end))) {
                self.read_failed(offset, &self.corrupt(base, 0, offset));
            }
        }
    }

    /// Fails if the file of the segment at `base` has lost its last batches. If neither another
    /// replica nor the remote store may have them, the loss is accepted, as in Kafka.
    pub async fn check_end(self: &Rc<Self>, base: Offset) -> Result<(), ReadError> {
        if !self.has_segment(base) || !self.state.borrow().is_stored(base) {
            return Ok(());
        }
        let bytes = self.limit(base);
        let next = self.state.borrow().core.locate(base).next;
        let Some(offset) = self.indexes(base, bytes).await?.lost_from else { return Ok(()) };
        if let Some(next) = next {
            // The local start may have moved past the segment meanwhile.
            self.state.borrow().must_have(next.plus(-1))?;
        }
        let path = self.log_path(base);
        if !self.may_get_back(base) {
            error!(path = %path.display(), %offset, "no other replica has the lost records of this segment, so consumers skip them");
            let kinds = [FileKind::OffsetIndex, FileKind::TimeIndex];
            remove(&self.path(), &kinds.map(|kind| segment_file(base, kind))).await?;
            self.rebuild_indexes(base, bytes).await?;
            return date(self, base).await;
        }
        let offset = offset.max(self.state.borrow().core.local_start());
        let error = ReadError::Corrupt { path, position: bytes, offset };
        self.read_failed(offset, &error);
        Err(error)
    }
}

/// Reads where the segment at `base` should end, from its index files in the partition directory
/// `path`. An index file that is permanently unreadable counts as empty.
pub(crate) async fn indexed_end(path: &Path, base: Offset) -> Result<IndexedEnd, StorageError> {
    let read = async |kind| {
        let file = path.join(segment_file(base, kind));
        match fs::read(&file).await.map_err(StorageError::io(Action::Read, &file)) {
            Err(error) if !error.may_pass() => Ok(Vec::new()),
            read => read,
        }
    };
    let index = read(FileKind::OffsetIndex).await?;
    let times = read(FileKind::TimeIndex).await?;
    Ok(IndexedEnd::decode(base, &index, &times))
}

/// Creates an empty `.log` file for each segment of which only indexes are left, and returns those files. `start` is the local log
/// start offset. A transaction index alone shows no loss, but consumers need it to skip aborted records of earlier segments.
///
/// Retention, truncation and compaction can leave such indexes too, but only below the log start, after the last segment, or within
/// another one. Those indexes are ignored.
pub(crate) async fn create_missing(
    path: &Path,
    files: &[recovery::Found],
    start: Offset,
) -> Result<Vec<recovery::Found>, StorageError> {
    let mut logs = BTreeMap::new();
    let mut indexed = BTreeSet::new();
    let mut with_aborted = BTreeSet::new();
    let mut created = Vec::new();
    for file in files {
        match classify(&file.name) {
            Named::Segment(base, FileKind::Log) => logs.extend([(base, file.bytes)]),
            Named::Segment(base, FileKind::OffsetIndex | FileKind::TimeIndex) => {
                indexed.insert(base);
            }
            Named::Segment(base, FileKind::TransactionIndex) => with_aborted.extend([base]),
            Named::Segment(..) | Named::Leftover | Named::Swap | Named::Other => {}
        }
    }
    for base in indexed.union(&with_aborted).copied().filter(|base| !logs.contains_key(base)) {
        let Some((next, _)) = logs.range(base..).next() else { continue };
        let before = logs.range(..base).next_back();
        // Several segments in a row may be missing.
        let end = indexed.range(base.plus(1)..).next().map_or(*next, |it| *it.min(next));
        let is_needed = end > start
            && (indexed_end(path, base).await?.shows_loss(0, &(base..end))
                || before.is_some() && with_aborted.contains(&base));
        let is_missing = match before {
            Some((before, bytes)) if is_needed => end_of(path, *before, *bytes).await? <= base,
            _ => is_needed,
        };
        if is_missing {
            let name = segment_file(base, FileKind::Log);
            warn!(path = %path.join(&name).display(), "this segment is missing, and an empty file takes its place until it is repaired");
            write_file(path, &name, "").await?;
            created.push(recovery::Found { name, bytes: 0, modified: wall_clock() });
        }
    }
    Ok(created)
}

/// The offset after the batches of a segment.
async fn end_of(dir: &Path, base: Offset, bytes: u64) -> Result<Offset, StorageError> {
    let path = dir.join(segment_file(base, FileKind::Log));
    let file = File::open(&path, OpenOptions::default()).await;
    let file = file.map_err(StorageError::io(Action::Open, &path))?;
    let mut scan = SegmentScan::open(file, path, Scanner::new(base, 0, base, bytes, false));
    while scan.next().await?.is_some() {}
    Ok(scan.next_offset())
}
