//! The offset checkpoints of a log directory.
//!
//! Kafka keeps the offsets of all partitions of a directory in one file, so the shards share them. One shard at a time writes
//! the files.

use std::path::Path;
use std::sync::MutexGuard;
use std::time::Duration;

use flowstone_log::{OffsetTable, decode_offsets, names};
use flowstone_runtime::{DirEntry, now, sleep};
use flowstone_types::{Instant, Offset};
use tracing::warn;

use super::{LogDir, lock, read_text};
use crate::error::StorageError;
use crate::home::{self, write_file};
use crate::redo::{Redone, drop_journal};
use crate::reserve::with_space_at_start;

/// A task that waits for another task's checkpoint checks again after a hundredth of the time that
/// it has waited, within these limits. So tasks that wait for a hanging disk keep no shard busy.
const LOOK_AGAIN_MIN: Duration = Duration::from_millis(1);
const LOOK_AGAIN_MAX: Duration = Duration::from_secs(1);

/// The checkpoint files, in the order in which they are written. The high watermarks come before
/// the log start offsets. A follower of `__consumer_offsets` uses the high watermarks to detect
/// that it loses the copies of records below the log start offsets. The recovery points come last,
/// because they make the strongest claim.
const FILES: [&str; 3] = [names::HIGH_WATERMARKS, names::LOG_STARTS, names::RECOVERY_POINTS];
const ALL: [bool; 3] = [true; 3];

/// The content of the next checkpoint.
#[derive(Default)]
pub(super) struct Checkpoints {
    recovery_points: OffsetTable,
    starts: OffsetTable,
    high_watermarks: OffsetTable,
    /// Which of [`FILES`] have changed.
    dirty: [bool; 3],
    /// When the timer last began a checkpoint.
    timed_at: Option<Instant>,
    /// When the timer begins the next one.
    due_at: Option<Instant>,
    writing: bool,
    /// The number of the last checkpoint that was begun, and of the last one that was written.
    begun: u64,
    written: u64,
    /// Whether the files may still hold offsets that were forgotten.
    forgot: bool,
    /// Journal files of earlier runs. Their records are in the segments. The files are removed once
    /// the recovery points are written.
    old_journal: Option<Vec<String>>,
}

/// The offsets of a partition in the checkpoint files.
#[derive(Clone, Copy, Default)]
pub(crate) struct CheckpointOffsets {
    /// Everything below this offset was on stable storage. `None` if the checkpoint has no entry.
    pub recovery_point: Option<Offset>,
    /// The first offset that may be read. Apache Kafka stores none after retention.
    pub start: Option<Offset>,
    /// Everything below was committed.
    pub high_watermark: Offset,
}

/// Whether there is a checkpoint to write.
enum NextCheckpoint {
    Busy,
    Clean,
    Files(Vec<(&'static str, String)>),
}

impl Checkpoints {
    /// Reads the files among the entries of the directory at `path`. A damaged file counts as
    /// empty. Recovery then scans more segments, and nothing is lost.
    pub async fn read(path: &Path, entries: &[DirEntry]) -> Result<Self, StorageError> {
        let mut table = Self::default();
        for (name, offsets) in [
            (names::RECOVERY_POINTS, &mut table.recovery_points),
            (names::LOG_STARTS, &mut table.starts),
            (names::HIGH_WATERMARKS, &mut table.high_watermarks),
        ] {
            // Apache Kafka creates the files empty.
            if entries.iter().any(|entry| entry.name == name && entry.len > 0) {
                let file = path.join(name);
                match decode_offsets(&read_text(&file).await?) {
                    Ok(read) => *offsets = read.into(),
                    Err(error) => {
                        warn!(file = %file.display(), %error, "damaged offset checkpoint ignored: more segments are read");
                    }
                }
            }
        }
        Ok(table)
    }

    /// Stores how far the replayed logs reach, and then removes the journal.
    pub async fn replace_journal(
        &mut self,
        path: &Path,
        redone: &Redone,
    ) -> Result<(), StorageError> {
        for ((topic, index), end) in &redone.ends {
            self.held(topic, *index, *end);
        }
        if self.dirty.contains(&true) {
            // Write the recovery points before the journal is removed. Afterwards, only they record
            // how far those logs reach.
            let text = self.recovery_points.encode();
            let write = async || write_file(path, names::RECOVERY_POINTS, text.clone()).await;
            match with_space_at_start(path, write).await {
                Ok(()) => {}
                Err(error) if error.may_pass() => {
                    warn!(%error, "recovery points not written: the old journal files stay until they are");
                    self.old_journal = Some(redone.files.clone());
                }
                Err(error) => return Err(error),
            }
        }
        if self.old_journal.is_none() {
            drop_journal(path, &redone.files).await?;
        } else {
            // A process may have been killed between the rename of a partition's directory and its flush.
            home::flush_names(path).await?;
        }
        Ok(())
    }

    fn held(&mut self, topic: &str, index: i32, end: Offset) {
        let known = self.recovery_points.get(topic, index).unwrap_or(Offset::ZERO);
        if known < end {
            self.dirty = ALL;
        }
        self.recovery_points.set(topic, index, end.max(known));
    }
}

impl LogDir {
    /// Schedules a checkpoint for at most `pause` after the last timed one.
    pub(crate) fn plan_checkpoint(&self, pause: Duration) {
        let mut table = self.checkpoints();
        let at = table.timed_at.map_or(Instant::default(), |last| last.after(pause));
        table.due_at = Some(at.min(table.due_at.unwrap_or(at)));
    }

    /// Whether a checkpoint is planned for `time` or earlier.
    pub(crate) fn is_checkpoint_due(&self, time: Instant) -> bool {
        self.checkpoints().due_at.is_some_and(|at| at <= time)
    }

    /// As `is_checkpoint_due`, but only one caller gets `true`. That caller writes the checkpoint.
    pub(crate) fn take_due_checkpoint(&self, now: Instant) -> bool {
        let mut table = self.checkpoints();
        let is_due = table.due_at.take_if(|at| *at <= now).is_some();
        if is_due {
            table.timed_at = Some(now);
        }
        is_due
    }

    /// Writes the checkpoints that have changed. Callers that wait share the next checkpoint, which
    /// has all offsets that they noted.
    pub(crate) async fn checkpoint(&self) -> Result<(), StorageError> {
        if let Some(error) = self.failure() {
            return Err(error);
        }
        let next = self.checkpoints().begun + 1;
        let since = now();
        let files = loop {
            match self.begin_checkpoint(next) {
                NextCheckpoint::Clean => return Ok(()),
                NextCheckpoint::Files(files) => break files,
                // Another task or shard is writing a checkpoint, perhaps with older offsets than
                // ours.
                NextCheckpoint::Busy => {
                    sleep((now().since(since) / 100).clamp(LOOK_AGAIN_MIN, LOOK_AGAIN_MAX)).await;
                }
            }
        };
        let result = self.write_checkpoint(files).await;
        let mut table = self.checkpoints();
        assert!(table.writing, "one task at a time writes the checkpoints");
        table.writing = false;
        if let Err(error) = &result {
            table.dirty = ALL;
            table.forgot = true;
            drop(table);
            if error.is_failed_write() {
                self.fail(error);
            }
        } else {
            table.written = table.begun;
        }
        result
    }

    /// Writes the checkpoints even if they have not changed.
    pub(super) async fn rewrite_checkpoint(&self) -> Result<(), StorageError> {
        self.checkpoints().dirty = ALL;
        self.checkpoint().await
    }

    /// Returns once no journal file of an earlier run is left for the next start to replay.
    pub(crate) async fn drop_old_journal(&self) -> Result<(), StorageError> {
        while self.has_old_journal() {
            self.rewrite_checkpoint().await?;
        }
        Ok(())
    }

    pub(super) fn has_old_journal(&self) -> bool {
        self.checkpoints().old_journal.is_some()
    }

    async fn write_checkpoint(&self, files: Vec<(&str, String)>) -> Result<(), StorageError> {
        for (name, text) in files {
            write_file(self.path(), name, text).await?;
        }
        let old_journal = self.checkpoints().old_journal.clone();
        if let Some(files) = old_journal {
            drop_journal(self.path(), &files).await?;
            self.checkpoints().old_journal = None;
        }
        Ok(())
    }

    /// Begins a checkpoint, unless the checkpoint numbered `enough` or a later one was written.
    fn begin_checkpoint(&self, enough: u64) -> NextCheckpoint {
        let mut table = self.checkpoints();
        if table.written >= enough {
            return NextCheckpoint::Clean;
        }
        if table.writing {
            return NextCheckpoint::Busy;
        }
        let dirty = std::mem::take(&mut table.dirty);
        if !dirty.contains(&true) {
            return NextCheckpoint::Clean;
        }
        table.writing = true;
        table.begun += 1;
        table.forgot = false;
        // The first checkpoint also replaces files that are damaged.
        let dirty = if table.written == 0 { ALL } else { dirty };
        let Checkpoints { high_watermarks, starts, recovery_points, .. } = &mut *table;
        let files = FILES.into_iter().zip([high_watermarks, starts, recovery_points]).zip(dirty);
        let changed = files.filter(|(_, is_dirty)| *is_dirty);
        NextCheckpoint::Files(
            changed.map(|((name, offsets), _)| (name, offsets.encode())).collect(),
        )
    }

    /// The offsets of a partition in the checkpoints.
    pub(crate) fn offsets(&self, topic: &str, index: i32) -> CheckpointOffsets {
        let table = self.checkpoints();
        CheckpointOffsets {
            recovery_point: table.recovery_points.get(topic, index),
            start: table.starts.get(topic, index),
            high_watermark: table.high_watermarks.get(topic, index).unwrap_or(Offset::ZERO),
        }
    }

    /// Notes that a partition's log once held everything below `end`, whatever it holds now. The
    /// next start must not mistake the remaining records for the whole log.
    pub(crate) fn held(&self, topic: &str, index: i32, end: Offset) {
        self.checkpoints().held(topic, index, end);
    }

    /// Notes a partition's offsets for the next checkpoint.
    pub(crate) fn note(
        &self,
        topic: &str,
        index: i32,
        recovery_point: Offset,
        start: Offset,
        high_watermark: Offset,
    ) {
        let mut table = self.checkpoints();
        let changed = [
            table.high_watermarks.set(topic, index, high_watermark),
            table.starts.set(topic, index, start),
            table.recovery_points.set(topic, index, recovery_point),
        ];
        table.dirty = std::array::from_fn(|at| table.dirty[at] || changed[at]);
    }

    /// Forgets the offsets of a partition, so that the next partition of this name does not inherit
    /// them. See [`LogDir::is_forgotten`].
    pub(crate) fn forget_offsets(&self, topic: &str, index: i32) {
        let mut table = self.checkpoints();
        let known = [
            table.recovery_points.remove(topic, index),
            table.starts.remove(topic, index),
            table.high_watermarks.remove(topic, index),
        ];
        if known.contains(&true) {
            table.dirty = ALL;
            table.forgot = true;
        }
    }

    /// Whether the forgotten offsets are gone from the files too. If not, a checkpoint is due.
    pub(crate) fn is_forgotten(&self) -> bool {
        let table = self.checkpoints();
        !table.forgot && !table.writing
    }

    fn checkpoints(&self) -> MutexGuard<'_, Checkpoints> {
        lock(&self.0.checkpoints)
    }
}
