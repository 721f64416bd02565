//! A log directory, from its opening to its clean shutdown or its failure. All shards share it.
//!
//! Its mutexes are held for a map operation, never across an await.

mod after_kafka;
mod checkpoints;
mod partitions;

use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError};

use flowstone_log::{decode_clean_shutdown, encode_clean_shutdown, names};
use flowstone_runtime::{fs, spawn};
use flowstone_types::Uuid;
use tracing::{error, info, warn};

use crate::drive::Drive;
use crate::error::{Action, StorageError};
use crate::home::{self, write_file};
use crate::journal::JournalSizes;
use crate::load::remove;
use crate::progress::Progress;
use crate::redo::redo;
use crate::reserve::{Reserve, with_space_at_start};
use crate::saved::SavedCopies;
use crate::space::SpaceOwner;
use crate::undelete::KeptLogs;
use checkpoints::Checkpoints;
use partitions::PartitionTable;

pub(crate) use after_kafka::{KAFKA_CHECKPOINT, mark_journal};
pub(crate) use checkpoints::CheckpointOffsets;
pub(crate) use partitions::Claim;
pub use partitions::{FoundPartition, is_cut_allowed};

/// One of `log.dirs`. Clones are the same directory; any shard may hold one.
#[derive(Clone)]
pub struct LogDir(Arc<SharedLogDir>);

#[derive(Default)]
struct SharedLogDir {
    path: PathBuf,
    directory_id: Uuid,
    /// The text of the clean-shutdown marker that this start has found.
    marker: Option<String>,
    /// Whether a write or flush failed here in an earlier run, with no clean shutdown since.
    distrusted: bool,
    /// The first write or flush that failed. After it, nothing here is trusted or written.
    failure: OnceLock<StorageError>,
    cordoned: AtomicBool,
    drive: Drive,
    journal_sizes: JournalSizes,
    space: SpaceOwner,
    reserve: Reserve,
    progress: Progress,
    kept: KeptLogs,
    saved: SavedCopies,
    checkpoints: Mutex<Checkpoints>,
    partitions: Mutex<PartitionTable>,
    placement: Mutex<()>,
}

impl LogDir {
    /// Opens a directory, and creates it if it is missing. Removes the clean-shutdown marker, reads
    /// the checkpoints, and removes the directories that are marked for removal. Call this once per
    /// process, before any [`crate::Store`] uses the directory.
    pub async fn open(path: impl Into<PathBuf>, directory_id: Uuid) -> Result<Self, StorageError> {
        let path = path.into();
        if !fs::exists(&path).await.map_err(StorageError::io(Action::Find, &path))? {
            fs::create_dir_all(&path).await.map_err(StorageError::io(Action::Make, &path))?;
            for parent in path.ancestors().skip(1).filter(|parent| !parent.as_os_str().is_empty()) {
                home::flush_names(parent).await?;
            }
        }
        let entries = fs::read_dir(&path).await.map_err(StorageError::io(Action::List, &path))?;
        after_kafka::take_over(&path, &entries).await?;
        let has = |name: &str| entries.iter().any(|entry| entry.name == name);
        let mut marker = None;
        if has(names::CLEAN_SHUTDOWN) {
            // The marker is removed before anything is written, so a later crash does not look like
            // a clean shutdown.
            let file = path.join(names::CLEAN_SHUTDOWN);
            // The marker of a restored copy does not show that the logs are whole.
            let text = read_text(&file).await?;
            marker = (!has(names::CUT_ALLOWED)).then_some(text);
            fs::remove_file(&file).await.map_err(StorageError::io(Action::Remove, &file))?;
            home::flush_names(&path).await?;
        }
        let clean = marker.is_some();
        let mut checkpoints = Checkpoints::read(&path, &entries).await?;
        let redone = with_space_at_start(&path, || redo(&path, &entries)).await?;
        checkpoints.replace_journal(&path, &redone).await?;
        after_kafka::unmark_without_journal(&path).await?;
        let entries = fs::read_dir(&path).await.map_err(StorageError::io(Action::List, &path))?;
        let kept = KeptLogs::default();
        for entry in entries.iter().filter(|it| it.is_dir && names::is_retired_dir(&it.name)) {
            let retired = path.join(&entry.name);
            if !kept.find(&retired, &entry.name).await?
                && let Err(error) = fs::remove_dir_all(&retired).await
            {
                warn!(path = %retired.display(), %error, "deleted partition not removed: the next start removes it");
            }
        }
        let saved = SavedCopies::find(&path, &entries).await;
        let dir = Self(Arc::new(SharedLogDir {
            path,
            directory_id,
            marker,
            distrusted: has(names::DISTRUSTED),
            kept,
            saved,
            checkpoints: Mutex::new(checkpoints),
            partitions: Mutex::new(PartitionTable::among(&entries, clean, redone.offline)),
            ..SharedLogDir::default()
        }));
        let _ = dir.measure_space().await; // Nothing is allocated ahead until a tick has measured it.
        info!(path = %dir.path().display(), clean, partitions = dir.partition_count(), "log directory opened");
        Ok(dir)
    }

    /// A directory that cannot be opened. It is offline from the start, and nothing in it is
    /// touched. `directory_id` is zero if it could not be read.
    pub fn offline(path: impl Into<PathBuf>, directory_id: Uuid, error: StorageError) -> Self {
        let path = path.into();
        error!(dir = %path.display(), %error, "the log directory is offline, with all its partitions. Check the disk, then restart");
        Self(Arc::new(SharedLogDir {
            path,
            directory_id,
            failure: error.into(),
            ..SharedLogDir::default()
        }))
    }

    /// The directory's path.
    pub fn path(&self) -> &Path {
        &self.0.path
    }

    /// The directory's id (KIP-858). It is zero if the directory was offline from the start and its
    /// id is unknown.
    pub fn directory_id(&self) -> Uuid {
        self.0.directory_id
    }

    /// A shard holds this lock of the node's first directory while it chooses the directory of a new log.
    pub(crate) fn lock_placement(&self) -> MutexGuard<'_, ()> {
        lock(&self.0.placement)
    }

    /// The scheduler of its drive.
    pub(crate) fn drive(&self) -> &Drive {
        &self.0.drive
    }

    /// The space that its journals take.
    pub(crate) fn journal_sizes(&self) -> &JournalSizes {
        &self.0.journal_sizes
    }

    /// The owner of its free space.
    pub(crate) fn space(&self) -> &SpaceOwner {
        &self.0.space
    }

    /// The space that it holds back.
    pub(crate) fn reserve(&self) -> &Reserve {
        &self.0.reserve
    }

    /// The progress of its disk's commits and reads.
    pub(crate) fn progress(&self) -> &Progress {
        &self.0.progress
    }

    /// The logs of deleted topics that it keeps.
    pub(crate) fn kept(&self) -> &KeptLogs {
        &self.0.kept
    }

    /// The copies of records that its logs have truncated.
    pub(crate) fn saved(&self) -> &SavedCopies {
        &self.0.saved
    }

    /// Whether the directory was shut down cleanly before it was opened.
    pub fn was_clean(&self) -> bool {
        self.0.marker.is_some()
    }

    /// Whether new logs go to other directories (KIP-1066).
    pub fn is_cordoned(&self) -> bool {
        self.0.cordoned.load(Ordering::Relaxed)
    }

    /// Sets [`LogDir::is_cordoned`].
    pub fn cordon(&self, is_cordoned: bool) {
        self.0.cordoned.store(is_cordoned, Ordering::Relaxed);
    }

    /// Whether only sealed segments can be trusted here: see [`LogDir::fail`].
    pub(crate) fn is_distrusted(&self) -> bool {
        self.0.distrusted
    }

    /// Takes the directory offline on all shards, after a write or flush has failed. A disk that
    /// fails one flush may drop the writes of other files, whose own flushes then report success
    /// (fsyncgate). Nothing here is acknowledged, written or served until the process restarts.
    pub(crate) fn fail(&self, error: &StorageError) {
        if self.0.failure.set(error.clone()).is_err() {
            return;
        }
        error!(dir = %self.path().display(), %error, "the log directory goes offline, with all its partitions. Check the disk, then restart");
        let dir = self.clone();
        spawn(async move {
            if let Err(error) = distrust(dir.path()).await {
                warn!(dir = %dir.path().display(), %error, "cannot note this failure in the log directory: the next start writes only the newest records again");
            }
        });
    }

    /// Why the directory is offline, if it is.
    pub fn failure(&self) -> Option<StorageError> {
        self.0.failure.get().cloned()
    }

    /// The broker epoch of the last clean shutdown (KIP-966), if the marker has one.
    pub fn clean_broker_epoch(&self) -> Option<i64> {
        decode_clean_shutdown(self.0.marker.as_ref()?).filter(|epoch| *epoch >= 0)
    }

    /// Writes the checkpoints and the clean-shutdown marker. This must be the process's last use of
    /// the directory, after every shard's [`crate::Store::shutdown`] has returned `Ok`.
    pub async fn close(&self, broker_epoch: i64) -> Result<(), StorageError> {
        if let Some(error) = self.failure() {
            return Err(error);
        }
        self.rewrite_checkpoint().await?;
        // The marker does not cover partitions that were not opened since the last crash.
        for (topic, index) in self.unrecovered() {
            let path = self.path().join(names::partition_dir(&topic, index));
            if fs::exists(&path).await.map_err(StorageError::io(Action::Find, &path))? {
                warn!(path = %path.display(), "partition was not checked since the last crash: the next start checks it");
                distrust(&path).await?;
            }
        }
        if self.is_distrusted() {
            remove(self.path(), &[names::DISTRUSTED.to_owned()]).await?;
        }
        after_kafka::unmark_without_journal(self.path()).await?;
        let text = encode_clean_shutdown(broker_epoch);
        write_file(self.path(), names::CLEAN_SHUTDOWN, text).await
    }

    /// Restores the marker that [`LogDir::open`] removed, if there was one. Use this when the start
    /// was refused, and no client was served. The conditions of [`LogDir::close`] apply.
    pub async fn put_marker_back(&self) -> Result<(), StorageError> {
        if self.failure().is_some() {
            return Ok(());
        }
        after_kafka::unmark_without_journal(self.path()).await?;
        match &self.0.marker {
            Some(text) => write_file(self.path(), names::CLEAN_SHUTDOWN, text.clone()).await,
            None => Ok(()),
        }
    }

    /// Flushes the directory's entries.
    pub(crate) async fn sync(&self) -> Result<(), StorageError> {
        home::flush_names(self.path()).await
    }

    /// Renames a partition's directory, durably.
    pub(crate) async fn rename(&self, from: &Path, to: &Path) -> Result<(), StorageError> {
        fs::rename(from, to).await.map_err(StorageError::io(Action::Rename, from))?;
        self.sync().await
    }
}

/// Locks a mutex that the shards share. A panic ends the process, so a poisoned mutex is seen only
/// while the process exits.
pub(crate) fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Marks a partition or a whole log directory as distrusted. The next recovery trusts only sealed
/// segments, and writes the other records again.
pub(crate) async fn distrust(folder: &Path) -> Result<(), StorageError> {
    write_file(folder, names::DISTRUSTED, String::new()).await
}

async fn read_text(path: &Path) -> Result<String, StorageError> {
    let bytes = fs::read(path).await.map_err(StorageError::io(Action::Read, path))?;
    Ok(String::from_utf8_lossy(&bytes).into_owned())
}
