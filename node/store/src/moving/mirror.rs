//! Copies the files of a log to its future directory, byte for byte, while the log is in use.
//!
//! A segment only grows, is deleted by retention, or changes from some offset on in a truncation.
//! So a pass removes the files that the log no longer has, and copies the new bytes. Invariants: A
//! segment is flushed before the next one is created. Only stored segments get their indexes, so
//! recovery scans the other segments when the copy is opened.

use std::collections::{BTreeMap, BTreeSet};
use std::io::ErrorKind;
use std::path::{Path, PathBuf};
use std::time::Duration;

use flowstone_log::scheduling::Class;
use flowstone_log::{FileKind, names};
use flowstone_runtime::{Buffer, File, OpenOptions, PAGE_BYTES, fs, sleep};
use flowstone_types::Offset;

use super::{SWITCH_BYTES_MAX, in_dir, is_bound_for, must_be_bound_for, with_move};
use crate::error::{Action, StorageError};
use crate::home::{flush_names, segment_files, write_file};
use crate::load::remove;
use crate::log::{OpenLog, OpenLogState};

/// Bytes that are read and written at once: the largest pooled buffer.
const STEP_BYTES: u64 = 1 << 20;
/// Steps between two flushes. One large flush would delay the commits of other logs.
const STEPS_UNFLUSHED: u64 = 32;
/// How long a move that is throttled waits before it asks again.
const THROTTLED_PAUSE: Duration = Duration::from_millis(50);

/// The state of the copy in the future directory.
pub(super) struct Mirror {
    /// The index of the copy's log directory.
    to: usize,
    pub path: PathBuf,
    /// The flushed bytes of each copied segment, by base offset. `None` for a segment whose copy
    /// has only begun.
    segments: BTreeMap<Offset, Option<u64>>,
    /// The indexes and producer snapshots that are copied.
    others: BTreeSet<(Offset, FileKind)>,
    /// The contents of the checkpoint files, by name.
    checkpoints: BTreeMap<&'static str, Option<Vec<u8>>>,
}

/// A segment as the log has it on disk.
#[derive(Clone, Copy)]
struct OriginalSegment {
    bytes: u64,
    /// The offset after its last batch.
    end: Offset,
    is_stored: bool,
}

/// Whether a pass waits for the throttle, and for its turns at the drives.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Pace {
    Throttled,
    /// Clients wait for this pass.
    AtOnce,
}

impl OpenLogState {
    /// The segments that the writer has reached, by their bases.
    fn originals(&self) -> BTreeMap<Offset, OriginalSegment> {
        let cursor = self.writer.cursor();
        let mut originals = BTreeMap::new();
        let written = OriginalSegment {
            bytes: cursor.written,
            end: self.writer.ends().written(),
            is_stored: false,
        };
        originals.insert(cursor.segment, written);
        let mut end = cursor.segment;
        for segment in self.core.sealed().iter().rev().filter(|it| it.base < cursor.segment) {
            let is_stored = !self.sealing.contains_key(&segment.base);
            originals
                .insert(segment.base, OriginalSegment { bytes: segment.bytes, end, is_stored });
            end = segment.base;
        }
        originals
    }

    /// Whether a truncation may have changed what was copied.
    fn outdates_copy(&self) -> bool {
        let was_truncated = self.moving.as_ref().is_some_and(|it| it.truncated.is_some());
        was_truncated || self.truncations.is_cutting()
    }

    fn first_base(&self) -> Option<Offset> {
        self.core.sealed().first().map(|segment| segment.base)
    }
}

impl Mirror {
    /// An empty copy at `path`, in the log directory `to`.
    pub const fn new(to: usize, path: PathBuf) -> Self {
        Self {
            to,
            path,
            segments: BTreeMap::new(),
            others: BTreeSet::new(),
            checkpoints: BTreeMap::new(),
        }
    }

    /// Makes a pass while the log stays in use. Returns whether little is left to copy.
    pub async fn catch_up(&mut self, log: &OpenLog) -> Result<bool, StorageError> {
        log.until(|state| !log.is_suspended() || !is_bound_for(log, state, self.to)).await;
        let first = log.state.borrow().first_base();
        let passed = self.pass(log, Pace::Throttled).await;
        let state = log.state.borrow();
        match passed {
            Ok(()) => Ok(self.is_near(&state)),
            // A file was cut or removed while it was read.
            Err(StorageError::Io { action: Action::Open | Action::Read, .. })
                if state.outdates_copy() || state.first_base() != first =>
            {
                Ok(false)
            }
            Err(error) => Err(error),
        }
    }

    /// Whether so little is left that clients may wait for it to be copied.
    pub fn is_near(&self, state: &OpenLogState) -> bool {
        let originals = state.originals();
        let left = originals.iter().map(|(base, it)| it.bytes.saturating_sub(self.copied(*base)));
        !state.outdates_copy() && left.sum::<u64>() <= SWITCH_BYTES_MAX
    }

    fn copied(&self, base: Offset) -> u64 {
        self.segments.get(&base).copied().flatten().unwrap_or(0)
    }

    /// Copies everything that the log has on disk at the call. The copy is on stable storage when
    /// this returns.
    pub async fn pass(&mut self, log: &OpenLog, pace: Pace) -> Result<(), StorageError> {
        let passed = self.copy_all(log, pace).await;
        in_dir(log, self.to, passed) // All writes go to that directory.
    }

    async fn copy_all(&mut self, log: &OpenLog, pace: Pace) -> Result<(), StorageError> {
        must_be_bound_for(log, self.to)?;
        let originals = log.state.borrow().originals();
        let from = log.path();
        self.remove_outdated(log, &originals).await?;
        let files = segment_files(&from).await?;
        let mut before = 0;
        for (base, original) in &originals {
            // A log has no file for its next batch until that batch arrives.
            let exists = original.bytes > 0 || files.contains(&(*base, FileKind::Log));
            if exists && self.segments.get(base) != Some(&Some(original.bytes)) {
                self.copy_segment(log, *base, *original, before, pace).await?;
            }
            before += original.bytes;
            with_move(log, |moving| moving.copied = (before, original.end));
        }
        for (base, kind) in files {
            if belongs(&originals, base, kind) && !self.others.contains(&(base, kind)) {
                self.wait_for_throttle(log, pace).await?;
                let name = names::segment_file(base, kind);
                let file = from.join(&name);
                let bytes = fs::read(&file).await.map_err(StorageError::io(Action::Read, &file))?;
                count(log, bytes.len());
                write_file(&self.path, &name, bytes).await?;
                self.others.insert((base, kind));
            }
        }
        self.copy_checkpoint(&from, names::EPOCHS).await?;
        self.copy_checkpoint(&from, names::TOMBSTONE_STATE).await?;
        self.copy_checkpoint(&from, names::TIERED).await?;
        flush_names(&self.path).await
    }

    /// Removes the copies of what retention has deleted, and of segments that a truncation may have changed.
    async fn remove_outdated(
        &mut self,
        log: &OpenLog,
        originals: &BTreeMap<Offset, OriginalSegment>,
    ) -> Result<(), StorageError> {
        let truncated = with_move(log, |moving| moving.truncated.take());
        let holding = |to| self.segments.range(..=to).next_back().map_or(Offset::ZERO, |it| *it.0);
        let changed_from = truncated.map(holding);
        let is_changed = |base: Offset| changed_from.is_some_and(|from| base >= from);
        let segments = self.segments.keys().copied();
        let segments = segments.filter(|base| is_changed(*base) || !originals.contains_key(base));
        let others = self.others.iter().copied();
        let others =
            others.filter(|(base, kind)| is_changed(*base) || !belongs(originals, *base, *kind));
        let gone: Vec<_> = others.chain(segments.map(|base| (base, FileKind::Log))).collect();
        let named: Vec<_> =
            gone.iter().map(|(base, kind)| names::segment_file(*base, *kind)).collect();
        if let Err(error) = remove(&self.path, &named).await {
            if let Some(to) = truncated {
                log.state.borrow_mut().outdate_copy(to);
            }
            return Err(error);
        }
        for (base, kind) in gone {
            if kind == FileKind::Log {
                self.segments.remove(&base);
            } else {
                self.others.remove(&(base, kind));
            }
        }
        Ok(())
    }

    /// Copies what is new in a segment. The segments before it have `before` bytes.
    async fn copy_segment(
        &mut self,
        log: &OpenLog,
        base: Offset,
        original: OriginalSegment,
        before: u64,
        pace: Pace,
    ) -> Result<(), StorageError> {
        let from = log.log_path(base);
        let to = self.path.join(names::segment_file(base, FileKind::Log));
        let options = OpenOptions { direct: log.shard.config.direct_io, ..OpenOptions::default() };
        let source =
            File::open(&from, options).await.map_err(StorageError::io(Action::Open, &from))?;
        self.segments.entry(base).or_insert(None);
        let copy = File::open(&to, OpenOptions { create: true, write: true, ..options }).await;
        let copy = copy.map_err(StorageError::io(Action::Open, &to))?;
        let first_page = self.copied(base) / PAGE_BYTES as u64 * PAGE_BYTES as u64;
        for (step, at) in (1..).zip((first_page..original.bytes).step_by(STEP_BYTES as usize)) {
            self.wait_for_throttle(log, pace).await?;
            let len = STEP_BYTES.min(original.bytes - at) as usize;
            let read = || source.read_at(Buffer::with_capacity(len), at);
            let (read, mut buffer) = match pace {
                Pace::Throttled => {
                    log.log_dir().drive().turn(Class::Background, len).await.run(read()).await
                }
                Pace::AtOnce => read().await,
            };
            let whole =
                |read| if read < len { Err(ErrorKind::UnexpectedEof.into()) } else { Ok(()) };
            read.and_then(whole).map_err(StorageError::io(Action::Read, &from))?;
            buffer.truncate(len);
            buffer.extend_with_zeros(len.next_multiple_of(PAGE_BYTES));
            let drive = log.shard.config.dirs[self.to].drive();
            let pages = buffer.freeze();
            let written = match pace {
                Pace::Throttled => drive.write_in_steps(&copy, pages, at).await,
                Pace::AtOnce => copy.write_at(vec![pages], at).await,
            };
            written.map_err(StorageError::io(Action::Write, &to))?;
            if u64::is_multiple_of(step, STEPS_UNFLUSHED) {
                copy.datasync().await.map_err(StorageError::io(Action::Flush, &to))?;
            }
            count(log, len);
            let done = at + len as u64;
            let offsets = i128::from(original.end.0 - base.0) * i128::from(done);
            let end = base.plus((offsets / i128::from(original.bytes)) as i64);
            with_move(log, |moving| moving.copied = (before + done, end));
        }
        copy.set_len(original.bytes).await.map_err(StorageError::io(Action::Cut, &to))?;
        copy.sync().await.map_err(StorageError::io(Action::Flush, &to))?;
        self.segments.insert(base, Some(original.bytes));
        Ok(())
    }

    async fn copy_checkpoint(
        &mut self,
        from: &Path,
        name: &'static str,
    ) -> Result<(), StorageError> {
        let file = from.join(name);
        let content = match fs::read(&file).await {
            Ok(bytes) => Some(bytes),
            Err(error) if error.kind() == ErrorKind::NotFound => None,
            Err(error) => return Err(StorageError::io(Action::Read, &file)(error)),
        };
        match &content {
            same if same == self.checkpoints.get(name).unwrap_or(&None) => {}
            Some(bytes) => write_file(&self.path, name, bytes.clone()).await?,
            None => remove(&self.path, &[name.to_owned()]).await?,
        }
        self.checkpoints.insert(name, content);
        Ok(())
    }

    /// Returns an error if the move has ended.
    async fn wait_for_throttle(&self, log: &OpenLog, pace: Pace) -> Result<(), StorageError> {
        let throttle = log.shard.config.move_throttle.as_ref().filter(|_| pace == Pace::Throttled);
        loop {
            must_be_bound_for(log, self.to)?;
            if throttle.is_none_or(|throttle| !throttle.is_exceeded()) {
                return Ok(());
            }
            sleep(THROTTLED_PAUSE).await;
        }
    }
}

/// Counts bytes for the throttle.
fn count(log: &OpenLog, bytes: usize) {
    if let Some(throttle) = &log.shard.config.move_throttle {
        throttle.record(bytes);
    }
}

/// Whether the copy of a log with these segments needs this index or producer snapshot.
fn belongs(originals: &BTreeMap<Offset, OriginalSegment>, base: Offset, kind: FileKind) -> bool {
    match kind {
        FileKind::Log => false,
        FileKind::Snapshot => originals.range(..=base).next().is_some(),
        FileKind::OffsetIndex | FileKind::TimeIndex | FileKind::TransactionIndex => {
            originals.get(&base).is_some_and(|original| original.is_stored)
        }
    }
}
