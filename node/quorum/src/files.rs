//! The files of the metadata log: `__cluster_metadata-0` with its snapshots, and `quorum-state`.
//!
//! Files and formats are Kafka's. Invariant: a file is renamed to its name only once it is whole and on stable storage.

use anyhow::{Context, ensure};
use bytes::{Bytes, BytesMut};
use flowstone_batch::BatchHeader;
use flowstone_log::LogConfig;
use flowstone_metadata::{Image, snapshot_file};
use flowstone_raft::control::KraftVoters;
use flowstone_raft::{Quorum, QuorumState, SnapshotFile, SnapshotId};
use flowstone_runtime::{Buffer, File, OpenOptions, fs, offload, sleep, wall_clock};
use flowstone_store::{
    Action, AppendError, CopyError, Log, LogDir, LogSpec, LogState, ReadError, StorageError, Store,
    Watcher, Whereabouts,
};
use flowstone_types::{
    CLUSTER_METADATA, LeaderEpoch, NodeId, Offset, PartitionId, Timestamp, Uuid,
};
use std::cell::RefCell;
use std::path::{Path, PathBuf};
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;
use tracing::{info, warn};

/// The only partition of the metadata log.
const PARTITION: PartitionId = PartitionId { topic: Uuid::METADATA_TOPIC, index: 0 };
/// A snapshot from the leader has this suffix until it is whole.
const PART: &str = ".part";
/// The pause before a write is tried again for which there was no space.
const FULL_RETRY: Duration = Duration::from_millis(500);

/// The open files.
pub struct Files {
    dir: PathBuf,
    log_dir: LogDir,
    /// The log.
    pub log: Log,
    /// The snapshots, the oldest first.
    snapshots: RefCell<Vec<SnapshotId>>,
    /// Each operation that waits for disk space, file descriptors or memory holds a clone.
    waiting: Rc<()>,
}

impl Files {
    /// Opens the log in `dir`, which is one of the store's directories. `watcher` is told what is on stable storage.
    pub async fn open(dir: &Path, store: &Store, watcher: Rc<dyn Watcher>) -> anyhow::Result<Self> {
        let spec = LogSpec {
            topic: CLUSTER_METADATA.into(),
            id: PARTITION,
            config: Arc::new(log_config()),
            leader_epoch: LeaderEpoch::NONE, // Each batch brings its own.
            whereabouts: Whereabouts::Untold,
        };
        let log = store.open_apart(spec, watcher).await?; // Elections do not wait behind produces.
        // Otherwise a checkpoint before the first election would store all records as committed.
        log.set_high_watermark(log.stored_high_watermark());
        let dir = dir.join(format!("{CLUSTER_METADATA}-0"));
        let log_dir = store.dir(log.dir_index()).clone();
        Ok(Self { dir, log_dir, log, snapshots: RefCell::default(), waiting: Rc::default() })
    }

    /// Its directory.
    pub fn dir(&self) -> &Path {
        &self.dir
    }

    /// Sets the snapshots that were found at the start, the oldest first.
    pub fn found(&self, snapshots: Vec<SnapshotId>) {
        *self.snapshots.borrow_mut() = snapshots;
    }

    /// Writes `quorum-state`. On a full disk, it uses the reserve. Without one, it waits for space: this node promised nothing yet.
    pub async fn save_state(
        &self,
        state: &QuorumState,
        kraft_version: i16,
        voters: &[NodeId],
    ) -> anyhow::Result<()> {
        let path = self.dir.join(QuorumState::FILE);
        let text = state.to_text(kraft_version, voters);
        let write = async || {
            let written = fs::write_atomic(&path, text.clone().into_bytes()).await;
            written.map_err(StorageError::io(Action::Write, &path))
        };
        Ok(self.repeat(async || self.log_dir.with_reserve(&write).await).await?)
    }

    /// Appends whole batches, whose offsets and epochs are set. While the disk is full, it waits for space.
    pub async fn append(&self, batches: Bytes, end: Offset) -> anyhow::Result<()> {
        let last_epoch = last_epoch(&batches);
        loop {
            match self.log.append_as_follower(batches.clone(), last_epoch, wall_clock()) {
                Ok(copied) => {
                    ensure!(
                        copied.end == end,
                        "the metadata log ends at {}, not at {end}",
                        copied.end
                    );
                    return Ok(());
                }
                Err(CopyError::Log(AppendError::DiskFull)) => sleep(FULL_RETRY).await,
                Err(error) => return Err(error.into()),
            }
        }
    }

    /// Whole batches from `from` on, below `below`. While file descriptors or memory are lacking, it waits.
    pub async fn read(
        &self,
        from: Offset,
        below: Offset,
        bytes_max: usize,
    ) -> anyhow::Result<Bytes> {
        let attempt = async || match self.log.read(from, below, bytes_max, true).await {
            Err(ReadError::Storage(error)) => Err(error),
            read => Ok(read),
        };
        Ok(self.repeat(attempt).await??.joined())
    }

    /// A part of a snapshot.
    pub async fn read_piece(
        &self,
        id: SnapshotId,
        position: u64,
        bytes_max: usize,
    ) -> anyhow::Result<Bytes> {
        let path = self.dir.join(id.to_string());
        let read = async {
            let file = File::open(&path, OpenOptions::default()).await?;
            let left = file.len().await?.saturating_sub(position);
            let wanted = bytes_max.min(usize::try_from(left).unwrap_or(bytes_max)).max(1);
            let (read, piece) = file.read_at(Buffer::with_capacity(wanted), position).await;
            read.map(|_| piece.freeze())
        };
        read.await.with_context(|| format!("cannot read {}", path.display()))
    }

    /// Deletes the snapshots that an earlier process has not finished.
    pub async fn remove_unfinished(&self) -> std::io::Result<()> {
        self.remove_snapshots_with(&[PART, fs::TEMPORARY]).await
    }

    async fn remove_snapshots_with(&self, suffixes: &[&str]) -> std::io::Result<()> {
        for entry in fs::read_dir(&self.dir).await? {
            let name = suffixes.iter().find_map(|suffix| entry.name.strip_suffix(suffix));
            if name.and_then(SnapshotId::from_file_name).is_some() {
                fs::remove_file(&self.dir.join(&entry.name)).await?;
            }
        }
        Ok(())
    }

    /// Writes a piece of a snapshot from the leader.
    pub async fn write_piece(
        &self,
        id: SnapshotId,
        position: u64,
        bytes: &Bytes,
    ) -> anyhow::Result<()> {
        let path = self.part(id);
        let write = async || {
            if position == 0 {
                self.remove_snapshots_with(&[PART]).await?; // Their transfer was given up.
            }
            let options = OpenOptions { create: true, write: true, ..OpenOptions::default() };
            let file = File::open(&path, options).await?;
            file.write_at(vec![bytes.clone()], position).await
        };
        self.patiently(Action::Write, &path, write).await
    }

    /// Reads a snapshot that has come whole. `None` if it is damaged; it is deleted then.
    pub async fn check(&self, id: SnapshotId) -> anyhow::Result<Option<Taken>> {
        let path = self.part(id);
        let file = self.patiently(Action::Read, &path, async || fs::read(&path).await).await?;
        let bytes = file.len() as u64;
        match offload(move || snapshot_file::read(&file.into())).await {
            Ok((head, image)) => {
                let last_timestamp = head.last_contained_log_timestamp;
                let kraft_version = head.kraft_version;
                let quorum = head.voters.map(|voters| Quorum { kraft_version, voters });
                Ok(Some(Taken { file: SnapshotFile { id, bytes, last_timestamp }, image, quorum }))
            }
            Err(error) => {
                warn!(snapshot = %id, %error, "the leader's snapshot is damaged: it is fetched again");
                fs::remove_file(&path).await?;
                Ok(None)
            }
        }
    }

    /// Puts a checked snapshot into use. The log starts and ends at its end then. A crash between the two steps is
    /// completed by the next start.
    pub async fn install(&self, id: SnapshotId) -> anyhow::Result<()> {
        let part = self.part(id);
        let path = self.dir.join(id.to_string());
        self.patiently(Action::Write, &path, async || {
            File::open(&part, OpenOptions { write: true, ..OpenOptions::default() })
                .await?
                .sync()
                .await?;
            fs::rename(&part, &path).await
        })
        .await?;
        self.patiently(Action::Write, &self.dir, async || fs::sync_dir(&self.dir).await).await?;
        self.log.start_at(id.end, id.end).await?;
        self.snapshots.borrow_mut().push(id);
        info!(snapshot = %id, "installed a snapshot of the metadata log");
        Ok(())
    }

    /// Writes a snapshot of `image`.
    pub async fn take(
        &self,
        id: SnapshotId,
        last_timestamp: Timestamp,
        image: Image,
        quorum: (i16, KraftVoters),
    ) -> anyhow::Result<SnapshotFile> {
        let now = wall_clock();
        let file = offload(move || {
            let mut file = BytesMut::new();
            let out = |part: Bytes| file.extend_from_slice(&part);
            let quorum = (quorum.0, &quorum.1);
            snapshot_file::write(&image, id, last_timestamp, quorum, now, out).map(|()| file)
        });
        let file = file.await?;
        let bytes = file.len() as u64;
        let path = self.dir.join(id.to_string());
        let written = fs::write_atomic(&path, file.into()).await;
        written.with_context(|| format!("cannot write {}", path.display()))?;
        self.snapshots.borrow_mut().push(id);
        info!(snapshot = %id, bytes, "took a snapshot of the metadata log");
        Ok(SnapshotFile { id, bytes, last_timestamp })
    }

    /// Deletes the snapshots before `id`, and the log below its end.
    pub async fn drop_before(&self, id: SnapshotId) -> anyhow::Result<()> {
        let is_old = |known: &SnapshotId| *known < id;
        let old: Vec<_> = self.snapshots.borrow().iter().copied().filter(is_old).collect();
        for old in old {
            fs::remove_file(&self.dir.join(old.to_string())).await?;
            self.snapshots.borrow_mut().retain(|known| *known != old);
        }
        self.log.advance_log_start(id.end).await?;
        Ok(())
    }

    /// Whether the log or another file waits for disk space.
    pub fn waits_for_space(&self) -> bool {
        Rc::strong_count(&self.waiting) > 1 || matches!(self.log.state(), LogState::Full)
    }

    /// [`Self::repeat`] for an operation on the file at `path`.
    async fn patiently<T>(
        &self,
        action: Action,
        path: &Path,
        attempt: impl AsyncFn() -> std::io::Result<T>,
    ) -> anyhow::Result<T> {
        Ok(self.repeat(async || attempt().await.map_err(StorageError::io(action, path))).await?)
    }

    /// Repeats an attempt while disk space, file descriptors or memory are lacking. Only the first failure is logged.
    async fn repeat<T>(
        &self,
        attempt: impl AsyncFn() -> Result<T, StorageError>,
    ) -> Result<T, StorageError> {
        let mut is_first = true;
        let mut waiting = None;
        loop {
            let error = match attempt().await {
                Err(error) if error.may_pass() => error,
                done => return done,
            };
            let is_full = matches!(error, StorageError::DiskFull(_));
            // A lack of open files or of memory may be over at the second attempt.
            if is_full || !is_first {
                waiting.get_or_insert_with(|| Rc::clone(&self.waiting));
            }
            if std::mem::take(&mut is_first) {
                let lacking = if is_full { "disk space" } else { "file descriptors or memory" };
                warn!(%error, "the metadata log waits for {lacking}");
            }
            sleep(FULL_RETRY).await;
        }
    }

    fn part(&self, id: SnapshotId) -> PathBuf {
        self.dir.join(format!("{id}{PART}"))
    }
}

/// A snapshot from the leader, as it was read.
pub struct Taken {
    /// The file.
    pub file: SnapshotFile,
    /// Its content.
    pub image: Image,
    /// The voters, where it has them.
    pub quorum: Option<Quorum>,
}

/// The epoch of the last of these batches.
fn last_epoch(batches: &Bytes) -> LeaderEpoch {
    let mut last = LeaderEpoch::NONE;
    for found in flowstone_batch::batches(batches) {
        let (_, BatchHeader { leader_epoch, .. }, _) = found.expect("Raft appends whole batches");
        last = leader_epoch;
    }
    last
}

/// The metadata log rolls as Kafka's does, and is flushed before a record counts. Retention is off, because it could
/// delete metadata that no snapshot has. The log is only cut behind a snapshot.
fn log_config() -> LogConfig {
    LogConfig { delete: false, retention_ms: -1, retention_bytes: -1, ..LogConfig::default() }
}
