//! Opens a partition's directory: as a new log, after a clean shutdown, or with a recovery.
//!
//! Recovery reads only segments that were not sealed and stored. It truncates the log at the first batch that is torn or
//! corrupt, deletes the segments after it, rebuilds indexes, epochs and producer state, and logs what it dropped. The
//! rest is flushed before the log is opened. A second recovery changes nothing.
//!
//! Flushed batches are never truncated. The recovery point and the clean-shutdown marker record how
//! far a log was flushed. A log that ends earlier is damaged, not torn. That log stays offline, and
//! its files are not changed.

mod segment;

use std::borrow::Cow;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use flowstone_log::compaction::Checkpoint;
use flowstone_log::writer::Cursor;
use flowstone_log::{
    AbortedTransaction, Active, Durability, End, Epochs, FileKind, LogConfig, Opened,
    ProducerState, RemotePart, Sealed, Segment, TransactionIndex, names, recovery,
};
use flowstone_runtime::{fs, now, wall_clock};
use flowstone_types::Offset;
use tracing::{info, warn};

use crate::cleaning;
use crate::epochs;
use crate::error::{Action, StorageError, how_to_give_up};
use crate::home::flush_names;
use crate::producers;
use crate::seal::store_files;
use crate::shortened::create_missing;
use crate::tiered::load_remote_part;
use crate::transactions;
use crate::vanished;

/// How long recovery runs before it logs its progress.
const TELL_AFTER: Duration = Duration::from_secs(1);

/// What recovery needs to know.
pub(crate) struct Found<'a> {
    pub path: &'a Path,
    pub direct: bool,
    pub clean: bool,
    /// Whether a write or flush has failed in the log's log directory.
    pub distrusted: bool,
    /// Everything below this offset was on stable storage. `None` if the checkpoint has no entry.
    pub recovery_point: Option<Offset>,
    pub start: Offset,
    /// Whether a checkpoint has `start`, and other replicas may have the records from there on.
    pub is_start_shared: bool,
    pub high_watermark: Offset,
    pub config: &'a Arc<LogConfig>,
}

/// What recovery dropped, for the log line.
#[derive(Default)]
struct Dropped {
    bytes: u64,
    segments: usize,
    why: Option<(End, Offset)>,
}

/// A partition's log, after loading or recovery.
pub(crate) struct Loaded {
    pub opened: Opened,
    pub cursor: Cursor,
    /// Segments that wait for space to be stored.
    pub unstored: Vec<Sealed>,
    /// Whether the last segment is stored as by a clean shutdown.
    pub is_stored: bool,
    /// The operator accepted a loss. The new end must be in the checkpoint before [`names::CUT_ALLOWED`] is removed.
    pub gave_up: bool,
    /// How far the log is compacted.
    pub cleaned: Checkpoint,
    pub tombstones: cleaning::Tombstones,
}

/// Loads a partition's directory.
///
/// After a failed writeback, ext4 refuses direct reads of those pages until they are written again,
/// or until the file system is mounted again. The page cache may still have their batches.
pub(crate) async fn load(found: &Found<'_>) -> Result<Loaded, StorageError> {
    match load_files(found).await {
        Err(error @ StorageError::Io { action: Action::Read, .. }) if found.direct => {
            warn!(%error, "reading this log through the page cache instead");
            Box::pin(load_files(&Found { direct: false, distrusted: true, ..*found })).await
        }
        loaded => loaded,
    }
}

/// With [`names::CUT_ALLOWED`], the operator accepts the loss that was reported. If recovery
/// reports damage, the log is truncated in that segment, although an older segment may be damaged
/// too. Otherwise a read has reported the damage, and the log is truncated at the oldest damage.
async fn load_files(found: &Found<'_>) -> Result<Loaded, StorageError> {
    let mut files = list_files(found.path).await?;
    // Tiered storage may have the oldest records, and the operator may have restored the directory.
    let is_explained =
        |file: &recovery::Found| [names::TIERED, names::CUT_ALLOWED].contains(&&*file.name);
    let is_checked =
        found.is_start_shared && !found.config.is_tiered && !files.iter().any(is_explained);
    if is_checked && vanished::mark(found.path, &files, found.start).await? {
        files = list_files(found.path).await?;
    }
    let uncut = recover(found, &files, None).await;
    if !files.iter().any(|file| file.name == names::CUT_ALLOWED) {
        return uncut;
    }
    let from = match uncut {
        Err(StorageError::DamagedLog { offset, .. }) => offset,
        _ => Offset::ZERO,
    };
    Box::pin(recover(found, &list_files(found.path).await?, Some(from))).await
}

/// The files of a partition's directory, once the swaps that a crash has interrupted are finished.
async fn list_files(path: &Path) -> Result<Vec<recovery::Found>, StorageError> {
    let list = async || fs::read_dir(path).await.map_err(StorageError::io(Action::List, path));
    let mut listing = list().await?;
    if cleaning::finish_swaps(path, &listing).await? {
        listing = list().await?;
    }
    let files = listing.into_iter().filter(|entry| !entry.is_dir).map(|entry| recovery::Found {
        name: entry.name,
        bytes: entry.len,
        modified: entry.modified,
    });
    Ok(files.collect())
}

/// With `cut_from`, the log is read from the segment of that offset on, and truncated at the first damage.
async fn recover(
    found: &Found<'_>,
    files: &[recovery::Found],
    cut_from: Option<Offset>,
) -> Result<Loaded, StorageError> {
    let Found { path, .. } = *found;
    let remote = load_remote_part(path, files, found.start).await?;
    let log_start = remote.as_ref().map_or(found.start, |part| part.start);
    // Recovery reads nothing below the local start.
    let start = remote.as_ref().map_or(log_start, |part| part.end.max(log_start));
    let found = &Found { start, ..*found };
    // Apache Kafka has no file for the remote part. Its checkpoints reach back to the log start.
    let by_config = || RemotePart::new(log_start, start, Epochs::default());
    let remote =
        remote.filter(|_| log_start < start).or_else(|| found.config.is_tiered.then(by_config));
    let is_distrusted = found.distrusted || files.iter().any(|file| file.name == names::DISTRUSTED);
    let may_cut = cut_from.is_some();
    let is_clean = found.clean && !is_distrusted && !may_cut;
    let known = if may_cut { None } else { found.recovery_point };
    let recovery_point = cut_from.or(known).unwrap_or(Offset::ZERO);
    let has_marker = files.iter().any(|file| file.name == names::UNFLUSHED);
    let marked = if has_marker && !is_clean { read_marker(path).await? } else { None };
    let missing = create_missing(path, files, start).await?;
    let files =
        &if missing.is_empty() { Cow::Borrowed(files) } else { [files, &missing].concat().into() };
    let mut plan = recovery::plan(files, is_clean, recovery_point, found.start);
    remove(path, &plan.remove).await?;
    if is_distrusted {
        warn!(log = %path.display(), "a write or flush failed here in an earlier run, or a recovery was interrupted: records that may not be on the disk are written again");
        // Write the topic id again too. Its flush may have failed with the other flushes, and is
        // never retried.
        let file = path.join(names::PARTITION_METADATA);
        let text = fs::read(&file).await.map_err(StorageError::io(Action::Read, &file))?;
        fs::write_atomic(&file, text).await.map_err(StorageError::io(Action::Write, &file))?;
    }
    let mut loader = Loader {
        found,
        is_clean,
        is_distrusted,
        may_cut,
        known,
        flushed_up_to: marked.map(|it| plan.flushed_up_to(it, known.unwrap_or(Offset::ZERO))),
        epochs: Epochs::default(),
        producers: ProducerState::default(),
        sealed: Vec::new(),
        unstored: Vec::new(),
        undecided: Vec::new(),
        dropped: Dropped::default(),
        scanned_bytes: 0,
        began: now(),
        told: now(),
    };
    // Apache Kafka creates an empty file for a log that has no epoch yet.
    let has_records = plan.segments.iter().any(|segment| segment.file_bytes > 0);
    if files.iter().any(|file| file.name == names::EPOCHS && (file.bytes > 0 || has_records)) {
        match loader.read_epochs().await? {
            Ok(epochs) => loader.epochs = epochs,
            Err(error) => {
                warn!(log = %path.display(), %error, "leader epoch checkpoint is damaged: all segments are read to rebuild it");
                plan.scan_all(found.start);
            }
        }
    } else if plan.segments.iter().any(|segment| segment.file_bytes > 0 && !segment.scan) {
        // The checkpoint is written before a segment counts as stored.
        warn!(log = %path.display(), "leader epoch checkpoint is missing: all segments are read to rebuild it");
        plan.scan_all(found.start);
        loader.epochs.mark_dirty(); // Batches may have no epoch. The next start must not read them again.
    }
    loader.check_aborted(&mut plan).await?;
    let (active, end) = loader.segments(&mut plan).await?;
    let mut loaded = loader.finish(&plan, active, end, remote).await?;
    if has_marker {
        remove(path, &[names::UNFLUSHED.to_owned()]).await?; // All that is left is flushed.
    }
    if files.iter().any(|file| file.name == names::TOMBSTONE_STATE) {
        loaded.tombstones = cleaning::Tombstones::load(path).await?;
    } else if loaded.opened.end == Offset::ZERO {
        loaded.tombstones = cleaning::Tombstones::none_removed();
    }
    if files.iter().any(|file| file.name == names::CLEANER_CHECKPOINT) {
        let Opened { epochs, end, .. } = &loaded.opened;
        loaded.cleaned = cleaning::load_checkpoint(path, epochs, *end).await?;
    }
    Ok(loaded)
}

/// Reads the marker of a log that was in the page cache (`page_cache.rs`), and flushes the names of its segments.
async fn read_marker(path: &Path) -> Result<Option<Offset>, StorageError> {
    flush_names(path).await?;
    let file = path.join(names::UNFLUSHED);
    let text = fs::read(&file).await.map_err(StorageError::io(Action::Read, &file))?;
    let marked = recovery::decode_unflushed(&text);
    if marked.is_none() {
        warn!(file = %file.display(), "the file is damaged: after a power failure, the log may keep records behind lost ones");
    }
    Ok(marked)
}

struct Loader<'a> {
    found: &'a Found<'a>,
    is_clean: bool,
    is_distrusted: bool,
    may_cut: bool,
    known: Option<Offset>,
    /// Segments that end above this offset may lack their end. `None` if each segment was flushed
    /// before the next one began.
    flushed_up_to: Option<Offset>,
    epochs: Epochs,
    producers: ProducerState,
    sealed: Vec<Segment>,
    unstored: Vec<Sealed>,
    undecided: Vec<AbortedTransaction>,
    dropped: Dropped,
    scanned_bytes: u64,
    began: flowstone_types::Instant,
    told: flowstone_types::Instant,
}

impl Loader<'_> {
    async fn read_epochs(
        &self,
    ) -> Result<Result<Epochs, flowstone_log::CorruptCheckpoint>, StorageError> {
        let file = self.found.path.join(names::EPOCHS);
        let bytes = fs::read(&file).await.map_err(StorageError::io(Action::Read, &file))?;
        Ok(Epochs::decode(&String::from_utf8_lossy(&bytes)))
    }

    /// Marks the segments with a damaged transaction index for a scan.
    async fn check_aborted(&mut self, plan: &mut recovery::Plan) -> Result<(), StorageError> {
        for at in 0..plan.segments.len() {
            let next = plan.segments.get(at + 1).map(|next| next.base);
            let planned = &mut plan.segments[at];
            if planned.scan || !planned.has_aborted {
                continue;
            }
            match transactions::load(self.found.path, planned.base, next).await {
                Ok(index) => self.note_undecided(&index),
                Err(error @ StorageError::Damaged { .. }) => {
                    warn!(%error, "transaction index is damaged: rebuilding it from the segment");
                    planned.scan = true;
                }
                Err(error) => return Err(error),
            }
        }
        Ok(())
    }

    fn note_undecided(&mut self, index: &TransactionIndex) {
        let committed = self.found.high_watermark;
        self.undecided.extend(index.entries().iter().filter(|it| it.last >= committed));
    }

    /// Goes through the segments. Returns the last segment and the log's end.
    async fn segments(
        &mut self,
        plan: &mut recovery::Plan,
    ) -> Result<(Option<Active>, Offset), StorageError> {
        let Some(last) = plan.segments.last() else {
            let start = self.found.start;
            return match self.known {
                Some(known) if known > start => Err(self.damaged(self.found.path, None, start)),
                _ => Ok((None, Offset::ZERO)),
            };
        };
        let scan_from =
            plan.segments.iter().find(|segment| segment.scan).map(|segment| segment.base);
        if let Some(from) = scan_from {
            self.producers_at(plan, from).await?;
        }
        let mut active = None;
        let mut end = last.base;
        for at in 0..plan.segments.len() {
            let planned = plan.segments[at];
            let is_last = at + 1 == plan.segments.len();
            if scan_from.is_none_or(|from| planned.base < from) && !is_last {
                self.sealed.push(unread(&planned));
                continue;
            }
            // All segments after the first scanned one are scanned too, because the producer state
            // needs their batches.
            let next_base = plan.segments.get(at + 1).map(|next| next.base);
            let scanned = if scan_from.is_none() {
                Some(self.reopen(&mut plan.segments[at]).await?)
            } else {
                self.scan(&mut plan.segments[at], next_base).await?
            };
            // A gap before the next segment may have held markers. The snapshot after the gap knows
            // them.
            let ends_early =
                |base| scanned.as_ref().is_none_or(|it| it.2 == End::Clean && it.1 < base);
            if let Some(base) = next_base.filter(|base| ends_early(*base))
                && plan.snapshots.contains(&base)
            {
                self.producers_at(plan, base).await?;
            }
            let Some((segment, next, ended)) = scanned else {
                self.sealed.push(unread(&planned));
                continue;
            };
            end = next;
            if ended != End::Clean {
                self.dropped.bytes += planned.file_bytes.saturating_sub(segment.bytes);
                self.dropped.why = Some((ended, next));
            }
            if is_last {
                active = Some(segment);
            } else if ended == End::Clean {
                self.seal(segment, next, plan.segments[at + 1].base).await?;
            } else {
                self.drop_after(&plan.segments[at + 1..]).await?;
                active = Some(segment);
                break;
            }
        }
        Ok((active, end))
    }

    /// Stores a segment that was not stored before the crash. On a full disk, this segment and all
    /// later ones wait for space.
    async fn seal(
        &mut self,
        segment: Active,
        next: Offset,
        next_base: Offset,
    ) -> Result<(), StorageError> {
        if next != next_base {
            warn!(log = %self.found.path.display(), from = %next, to = %next_base, "no records have these offsets: compaction removed them, or the disk lost them");
        }
        let aborted = segment.aborted.clone();
        let (segment, index, times) = segment.seal(wall_clock());
        let snapshot = self.producers.snapshot();
        let epochs = self.epochs.take_dirty();
        let sealed = Sealed { segment, index, times, aborted, next: next_base, snapshot, epochs };
        // An empty segment gets its timestamp from the records after it (`retention.rs`).
        let largest = segment.largest.filter(|_| segment.bytes > 0);
        self.sealed.push(Segment { largest, ..segment });
        if self.unstored.is_empty() {
            match store_files(self.found.path, &sealed).await {
                Err(error) if error.may_pass() => {}
                stored => return stored,
            }
        }
        self.unstored.push(sealed);
        Ok(())
    }

    /// Removes the segments after a damaged one.
    async fn drop_after(&mut self, later: &[recovery::PlannedSegment]) -> Result<(), StorageError> {
        let mut gone = Vec::new();
        for planned in later {
            self.dropped.segments += 1;
            self.dropped.bytes += planned.file_bytes;
            gone.extend(FileKind::ALL.map(|kind| names::segment_file(planned.base, kind)));
        }
        remove(self.found.path, &gone).await
    }

    /// Loads the producer state at the offset `at`, from the newest readable snapshot and the
    /// batches after it.
    async fn producers_at(
        &mut self,
        plan: &recovery::Plan,
        at: Offset,
    ) -> Result<(), StorageError> {
        let files = producers::Files {
            path: self.found.path,
            direct: self.found.direct,
            snapshots: plan.snapshots.clone(),
            segments: plan.segments.iter().map(|one| (one.base, one.file_bytes)).collect(),
            start: self.found.start,
        };
        self.producers = files.state_at(at, |bytes| self.tell(bytes)).await?;
        Ok(())
    }

    fn tell(&mut self, bytes: usize) {
        self.scanned_bytes += bytes as u64;
        if self.scanned_bytes % (64 << 20) < bytes as u64 && now().since(self.told) > TELL_AFTER {
            self.told = now();
            let mebibytes = self.scanned_bytes >> 20;
            info!(log = %self.found.path.display(), mebibytes, "recovering");
        }
    }

    async fn finish(
        mut self,
        plan: &recovery::Plan,
        active: Option<Active>,
        end: Offset,
        remote: Option<RemotePart>,
    ) -> Result<Loaded, StorageError> {
        let path = self.found.path;
        let mut start = self.found.start;
        if let Some((why, at)) = self.dropped.why {
            warn!(
                log = %path.display(), offset = %at, bytes = self.dropped.bytes,
                later_segments = self.dropped.segments, why = why.describe(),
                "log truncated at this offset: the last write before the crash was incomplete, or the disk lost it"
            );
        }
        let first = self.sealed.first().map(|segment| segment.base);
        let first = first.or(active.as_ref().map(|active| active.base));
        start = start.max(first.unwrap_or(start));
        let was_flushed =
            self.found.config.durability == Durability::Flushed && self.flushed_up_to.is_none();
        let (active, end) = match active {
            Some(active) if end >= start => (active, end),
            // In this mode, records are on stable storage before they are deleted or expire. So the
            // log cannot end below its start.
            Some(_) if !self.may_cut && was_flushed => {
                let what = format!(
                    "it says that {} starts at offset {start}, but that log ends at {end}. {}",
                    path.display(),
                    how_to_give_up()
                );
                let path = path.with_file_name(names::LOG_STARTS);
                return Err(StorageError::Damaged { path, what });
            }
            Some(_) => {
                warn!(log = %path.display(), %end, %start, "the log ends before its start offset: its segments are deleted, and it continues at the start offset");
                self.drop_after(&plan.segments).await?;
                self.sealed.clear();
                self.unstored.clear();
                self.producers = ProducerState::default();
                self.epochs = Epochs::default();
                remove(path, &[names::EPOCHS.to_owned()]).await?;
                (Active::new(start, wall_clock()), start)
            }
            None => (Active::new(start, wall_clock()), start),
        };
        let is_stored = plan.segments.iter().all(|segment| !segment.scan);
        if is_stored {
            self.producers_at(plan, end).await?;
        }
        let last = (active.base, active.bytes == 0);
        epochs::complete(path, &self.sealed, last, end, &mut self.epochs).await?;
        let local_start = start;
        if let Some(part) = remote {
            start = part.start;
            self.epochs.prepend(&part.epochs);
        }
        self.epochs.truncate_from_start(start);
        remove(path, &recovery::stray_snapshots(&plan.snapshots, &plan.segments, end)).await?;
        if self.is_distrusted {
            remove(path, &[names::DISTRUSTED.to_owned()]).await?;
        }
        let seconds = now().since(self.began).as_secs_f64();
        if seconds > 1.0 {
            let mebibytes = self.scanned_bytes >> 20;
            info!(log = %path.display(), mebibytes, seconds, "recovered");
        }
        let cursor = Cursor::at(active.base, active.bytes, active.bytes > 0);
        let Self { sealed, epochs, producers, undecided, .. } = self;
        let opened =
            Opened { sealed, active, start, local_start, end, epochs, producers, undecided };
        let unstored = self.unstored;
        let gave_up = self.may_cut;
        Ok(Loaded {
            opened,
            cursor,
            unstored,
            is_stored,
            gave_up,
            cleaned: Checkpoint::default(),
            tombstones: cleaning::Tombstones::default(),
        })
    }
}

/// A sealed segment that keeps its stored indexes.
const fn unread(planned: &recovery::PlannedSegment) -> Segment {
    Segment {
        base: planned.base,
        bytes: planned.file_bytes,
        largest: None,
        modified: planned.modified,
        created: planned.modified,
        has_aborted: planned.has_aborted,
    }
}

/// Removes these files from a directory. Missing files are ignored.
pub(crate) async fn remove(path: &Path, names: &[String]) -> Result<(), StorageError> {
    for name in names {
        let file = path.join(name);
        match fs::remove_file(&file).await {
            Ok(()) => {}
            Err(error) if error.kind() == std::io::ErrorKind::NotFound => {}
            Err(error) => return Err(StorageError::io(Action::Remove, &file)(error)),
        }
    }
    if names.is_empty() {
        return Ok(());
    }
    flush_names(path).await
}
