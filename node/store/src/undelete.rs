//! Keeps the logs of deleted topics for an undelete, and restores them.
//!
//! A kept log is a directory `<topic>-<partition>.<topic id>-delete` with the file `flowstone-kept`. Apache Kafka and older
//! releases remove a directory of such a name at their start.
//!
//! Invariants:
//! - The segments of a kept log are flushed, so the journal is not needed for it. A restored log is
//!   recovered as after a crash.
//! - A kept log's offsets are always on stable storage. They are in the checkpoints while the
//!   directory has the partition's name, and otherwise in `flowstone-kept`.

use std::collections::BTreeMap;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};
use std::rc::Rc;
use std::sync::{Mutex, MutexGuard};

use flowstone_log::names::{self, Named};
use flowstone_log::{FileKind, KeptLog};
use flowstone_runtime::{Space, fs};
use flowstone_types::{Offset, PartitionId, Uuid};
use tracing::warn;

use crate::config::LogSpec;
use crate::dir::{FoundPartition, LogDir, distrust, is_cut_allowed, lock};
use crate::error::{Action, StorageError};
use crate::home::{self, Owner};
use crate::log::{OpenLog, OpenLogState};
use crate::store::Shard;

/// The kept logs of one topic, by partition, each with the path of its directory.
type OfTopic = BTreeMap<i32, (PathBuf, KeptLog)>;

/// The kept logs of one log directory.
#[derive(Default)]
pub(crate) struct KeptLogs(Mutex<BTreeMap<Uuid, OfTopic>>);

impl KeptLogs {
    /// Registers a directory that is marked for removal, if it is a kept log. Returns whether it is
    /// one.
    pub async fn find(&self, path: &Path, name: &str) -> Result<bool, StorageError> {
        let Some(id) = names::parse_kept_dir(name) else { return Ok(false) };
        let file = path.join(names::KEPT);
        let kept = match fs::read(&file).await {
            Ok(bytes) => KeptLog::decode(&String::from_utf8_lossy(&bytes)),
            Err(error) if error.kind() == ErrorKind::NotFound => None,
            Err(error) => return Err(StorageError::io(Action::Read, &file)(error)),
        };
        Ok(kept.inspect(|kept| self.insert(id, path.to_owned(), *kept)).is_some())
    }

    fn insert(&self, id: PartitionId, path: PathBuf, kept: KeptLog) {
        self.topics().entry(id.topic).or_default().insert(id.index, (path, kept));
    }

    fn get(&self, id: PartitionId) -> Option<(PathBuf, KeptLog)> {
        self.topics().get(&id.topic)?.get(&id.index).cloned()
    }

    fn take(&self, id: PartitionId) -> Option<PathBuf> {
        let mut topics = self.topics();
        let logs = topics.get_mut(&id.topic)?;
        let (path, _) = logs.remove(&id.index)?;
        if logs.is_empty() {
            topics.remove(&id.topic);
        }
        Some(path)
    }

    fn topics(&self) -> MutexGuard<'_, BTreeMap<Uuid, OfTopic>> {
        lock(&self.0)
    }
}

/// How many more free bytes a volume needs to have `free_percent` of its size free.
pub fn missing_bytes(space: &Space, free_percent: i32) -> u64 {
    (space.total / 100 * u64::from(free_percent.unsigned_abs())).saturating_sub(space.usable)
}

impl LogDir {
    /// The topics with kept logs here.
    pub fn kept_topics(&self) -> Vec<Uuid> {
        self.kept().topics().keys().copied().collect()
    }

    /// The kept logs of a topic.
    pub fn kept_logs(&self, topic: Uuid) -> Vec<(PartitionId, KeptLog)> {
        let topics = self.kept().topics();
        let logs = topics.get(&topic).into_iter().flatten();
        logs.map(|(index, (_, kept))| (PartitionId { topic, index: *index }, *kept)).collect()
    }

    /// Whether a kept log still has its segments. An operator may have removed them.
    pub async fn has_kept(&self, id: PartitionId) -> Result<bool, StorageError> {
        let Some((path, kept)) = self.kept().get(id) else { return Ok(false) };
        Ok(segment_bytes(&path).await? == Some(kept.bytes))
    }

    /// Removes a kept log. After a failure, the next start finds the remaining files.
    pub async fn remove_kept(&self, id: PartitionId) -> Result<(), StorageError> {
        let Some(path) = self.kept().take(id) else { return Ok(()) };
        match fs::remove_dir_in_steps(&path, self.deletion_pause()).await {
            Err(error) if error.kind() != ErrorKind::NotFound => {
                Err(StorageError::io(Action::Remove, &path)(error))
            }
            Ok(()) | Err(_) => Ok(()),
        }
    }

    /// Keeps the directory of a topic that was deleted while this node did not run. `was_flushed` says that the last run flushed
    /// each record of the topic before it counted as replicated.
    pub async fn keep_found(
        &self,
        found: &FoundPartition,
        id: PartitionId,
        was_flushed: bool,
    ) -> Result<(), StorageError> {
        if let Some(error) = self.not_redone(&found.topic, id) {
            return Err(error);
        }
        let path = self.path().join(&found.name);
        if self.is_distrusted() {
            distrust(&path).await?;
        }
        let is_trusted = !self.is_distrusted() && !is_cut_allowed(&path).await;
        self.keep(&found.topic, id, is_trusted && (was_flushed || self.was_clean())).await
    }

    /// Renames the directory of a closed log, on stable storage.
    pub(crate) async fn keep(
        &self,
        topic: &str,
        id: PartitionId,
        is_whole: bool,
    ) -> Result<(), StorageError> {
        let path = self.path().join(names::partition_dir(topic, id.index));
        let stored = self.offsets(topic, id.index);
        let kept = KeptLog {
            start: stored.start.unwrap_or(Offset::ZERO),
            high_watermark: stored.high_watermark,
            recovery_point: stored.recovery_point.unwrap_or(Offset::ZERO),
            bytes: segment_bytes(&path).await?.unwrap_or(0),
            is_whole,
        };
        let file = path.join(names::KEPT);
        let written = fs::write_atomic(&file, kept.encode().into_bytes()).await;
        written.map_err(StorageError::io(Action::Write, &file))?;
        self.remove_kept(id).await?; // Remove the kept log of an earlier deletion.
        let to = self.path().join(names::kept_dir(topic, id));
        self.rename(&path, &to).await?;
        self.forget(topic, id.index);
        self.kept().insert(id, to, kept);
        Ok(())
    }
}

/// Flushes the records that counted as replicated. Returns whether the log can be kept, with
/// `free_percent` of its volume free. The log is flushed in any case, because the next start keeps
/// it if the node stops before the directory is renamed.
pub(crate) async fn prepare_to_keep(log: &Rc<OpenLog>, free_percent: i32) -> bool {
    let is_online = |state: &OpenLogState| state.writer.is_online();
    log.until(|state| !log.is_suspended() || !is_online(state)).await;
    let end = log.state.borrow().writer.ends().durable();
    if !is_online(&log.state.borrow()) || log.clone().settle(|_| end).await.is_err() {
        return false;
    }
    log.note();
    let space = fs::space(&log.path()).await;
    space.is_ok_and(|space| missing_bytes(&space, free_percent) == 0)
}

/// Keeps the directory of this log, which is prepared and closed. Returns whether that has worked.
pub(crate) async fn keep(log: &OpenLog) -> bool {
    let dir = log.log_dir();
    if let Err(error) = dir.keep(&log.topic, log.partition, true).await {
        warn!(log = %log.path().display(), %error, "cannot keep the log of a deleted topic");
        if error.is_failed_write() {
            log.shard.fail_dir(log.dir(), &error);
        }
        return false;
    }
    log.disk().checkpoint_due.set(true);
    log.committer().journal.segments_removed(); // Journaled copies must not outlast the log.
    true
}

impl Shard {
    /// The log directory whose kept log of this partition is restored. Other kept logs of the
    /// partition are removed.
    pub async fn choose_kept(&self, spec: &LogSpec) -> Result<Option<usize>, StorageError> {
        let dirs = &self.config.dirs;
        let topic = &*spec.topic;
        let id = spec.id;
        let keeps =
            |at: &usize| dirs[*at].failure().is_none() && dirs[*at].kept().get(id).is_some();
        let mut keeping: Vec<usize> = (0..dirs.len()).filter(keeps).collect();
        if keeping.is_empty() {
            return Ok(None);
        }
        // Check whether a new log was created while the directory with the kept log was offline.
        let mut is_outdated = false;
        for at in (0..dirs.len()).filter(|at| dirs[*at].holds(topic, id.index)) {
            let owner = home::owner(&self.home(at, topic, id), id.topic).await?;
            is_outdated |= matches!(owner, Owner::This | Owner::DamagedId(_));
        }
        keeping.sort_by_key(|at| Some(dirs[*at].directory_id()) != spec.whereabouts.directory());
        let mut chosen = None;
        for at in keeping {
            if chosen.is_none() && !is_outdated && dirs[at].has_kept(id).await? {
                chosen = Some(at);
            } else {
                dirs[at].remove_kept(id).await?;
            }
        }
        Ok(chosen)
    }

    /// Restores the name and the offsets of a kept log, if there is one. Returns whether there was
    /// one. The caller has claimed the name.
    pub async fn bring_back(
        &self,
        at: usize,
        topic: &str,
        id: PartitionId,
    ) -> Result<bool, StorageError> {
        let dir = &self.config.dirs[at];
        let Some((path, kept)) = dir.kept().get(id) else { return Ok(false) };
        self.clear_home(at, topic, id).await?;
        dir.note(topic, id.index, kept.recovery_point, kept.start, kept.high_watermark);
        dir.checkpoint().await?;
        let home = self.home(at, topic, id);
        dir.needs_recovery(topic, id.index);
        dir.rename(&path, &home).await?;
        dir.adopt(topic, id.index);
        dir.kept().take(id);
        if let Err(error) = fs::remove_file(&home.join(names::KEPT)).await {
            warn!(log = %home.display(), %error, "cannot remove {}; the file has no effect", names::KEPT);
        }
        Ok(true)
    }
}

/// The size of the segments in a partition's directory. `None` if the directory is missing.
async fn segment_bytes(path: &Path) -> Result<Option<u64>, StorageError> {
    let entries = match fs::read_dir(path).await {
        Ok(entries) => entries,
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(None),
        Err(error) => return Err(StorageError::io(Action::List, path)(error)),
    };
    let is_segment = |name: &str| {
        matches!(names::classify(name), Named::Segment(_, FileKind::Log) | Named::Swap)
    };
    Ok(Some(entries.iter().filter(|entry| is_segment(&entry.name)).map(|entry| entry.len).sum()))
}
