//! A log directory: the state that its partitions share, whichever shard owns them.
//!
//! Kafka keeps the offsets of all partitions of a directory in one file, so shards share this table. Its mutex
//! is held for a map operation, never across an await. One shard at a time writes the files.

use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use flowstone_log::{
    OffsetTable, decode_clean_shutdown, decode_offsets, encode_clean_shutdown, names,
};
use flowstone_runtime::{fs, now, sleep, spawn};
use flowstone_types::{Offset, PartitionId, Uuid};
use tracing::{error, info, warn};

use crate::disk::AT_ONCE;
use crate::error::{Action, StorageError};
use crate::gather::gather_bounded;
use crate::home::{self, write_file};
use crate::journal::pieces::Partition;
use crate::load::remove;
use crate::redo::{NotRedone, drop_journal, redo};
use crate::reserve::{Reserve, with_space_at_start};
use crate::undelete::KeptLogs;

/// Who waits for another's checkpoint looks again after a hundredth of the time so far, within these limits. So those who
/// wait for a disk that hangs keep no shard busy.
const LOOK_AGAIN_MIN: Duration = Duration::from_millis(1);
const LOOK_AGAIN_MAX: Duration = Duration::from_secs(1);

/// Replicas that do not exist yet and are to be made in one directory. Clients may name any.
const WISHES_MAX: usize = 100_000;

/// One of `log.dirs`. Clones are the same directory; any shard may hold one.
#[derive(Clone)]
pub struct LogDir(Arc<Shared>);

struct Shared {
    path: PathBuf,
    directory_id: Uuid,
    /// The marker of the clean shutdown before this start, as it was.
    marker: Option<String>,
    /// A write or flush failed here in an earlier run, and no clean stop came since.
    distrusted: bool,
    /// Whether [`Table::failure`] is there, for those who ask often.
    failed: AtomicBool,
    cordoned: AtomicBool,
    reserve: Reserve,
    kept: KeptLogs,
    table: Mutex<Table>,
}

#[derive(Default)]
struct Table {
    recovery_points: OffsetTable,
    starts: OffsetTable,
    high_watermarks: OffsetTable,
    partitions: BTreeSet<(String, i32)>,
    /// The names of future directories.
    futures: BTreeSet<String>,
    /// Partitions that are to be here once their logs are opened.
    wished: BTreeSet<(String, i32)>,
    /// Those whose logs are open, or being opened or deleted, with the ids of their topics.
    open: BTreeMap<(String, i32), Uuid>,
    /// Those that were not shut down cleanly and are not recovered yet.
    unrecovered: BTreeSet<(String, i32)>,
    dirty: bool,
    writing: bool,
    /// The number of the last checkpoint that was begun, and of the last one that was written.
    begun: u64,
    written: u64,
    /// Something was forgotten that the files may still hold.
    forgot: bool,
    /// Journal files of earlier runs. Their records are in the segments. They go once the recovery points are written.
    old_journal: Option<Vec<String>>,
    /// Logs whose journaled records are not in their segments, because their directory could not be read at the start.
    not_redone: NotRedone,
    /// The write or flush that failed, after which nothing here is believed or written any more.
    failure: Option<StorageError>,
}

impl Table {
    fn held(&mut self, topic: &str, index: i32, end: Offset) {
        let known = self.recovery_points.get(topic, index).unwrap_or(Offset::ZERO);
        self.dirty |= known < end;
        self.recovery_points.set(topic, index, end.max(known));
    }
}

/// Whether a log may be opened.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Claim {
    /// It may.
    Granted,
    /// It is open already.
    Open,
    /// A log of a deleted topic of the same name is still being closed.
    Awaits,
}

/// A partition's directory that was found at start.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct FoundPartition {
    /// The directory's name.
    pub name: String,
    /// Its topic's name.
    pub topic: String,
    /// Its index.
    pub index: i32,
    /// Its topic's id, where `partition.metadata` is there and right.
    pub topic_id: Option<Uuid>,
    /// There is no topic id, and no other file takes space. A power loss leaves such a directory: the id is on stable
    /// storage before the first record.
    pub is_unused: bool,
}

impl FoundPartition {
    /// Reads the directory at `path`. `None` if `name` is not that of a partition.
    async fn read(path: PathBuf, name: String) -> Result<Option<Self>, StorageError> {
        let parsed = names::parse_partition_dir(&name).or_else(|| names::parse_future_dir(&name));
        let Some((topic, index)) = parsed else { return Ok(None) };
        let topic = topic.to_owned();
        let topic_id = match fs::read(&path.join(names::PARTITION_METADATA)).await {
            Ok(bytes) => {
                flowstone_log::decode_partition_metadata(&String::from_utf8_lossy(&bytes)).ok()
            }
            Err(_) => None,
        };
        let is_unused = topic_id.is_none() && home::is_unused(&path).await?;
        Ok(Some(Self { name, topic, index, topic_id, is_unused }))
    }
}

/// Whether the operator accepts a loss in this log directory, or directory of a partition. One that cannot be read is not opened.
pub async fn is_cut_allowed(path: &Path) -> bool {
    fs::exists(&path.join(names::CUT_ALLOWED)).await.unwrap_or(false)
}

impl LogDir {
    /// Opens a directory, making it where it is missing: takes the clean-shutdown marker away, reads
    /// the checkpoints, and removes what waited for removal. Once per process, before any
    /// [`crate::Store`] uses it. A checkpoint that cannot be read counts as empty: then more is
    /// scanned, nothing is lost.
    pub async fn open(path: impl Into<PathBuf>, directory_id: Uuid) -> Result<Self, StorageError> {
        let path = path.into();
        if !fs::exists(&path).await.map_err(StorageError::io(Action::Find, &path))? {
            fs::create_dir_all(&path).await.map_err(StorageError::io(Action::Make, &path))?;
            for parent in path.ancestors().skip(1).filter(|parent| !parent.as_os_str().is_empty()) {
                home::flush_names(parent).await?;
            }
        }
        let entries = fs::read_dir(&path).await.map_err(StorageError::io(Action::List, &path))?;
        let has = |name: &str| entries.iter().any(|entry| entry.name == name);
        let mut marker = None;
        if has(names::CLEAN_SHUTDOWN) {
            // Removed before anything is written: a crash from here on is not a clean shutdown.
            let file = path.join(names::CLEAN_SHUTDOWN);
            // The marker of a restored copy does not show that the logs are whole.
            marker = Some(read_text(&file).await?).filter(|_| !has(names::CUT_ALLOWED));
            fs::remove_file(&file).await.map_err(StorageError::io(Action::Remove, &file))?;
            home::flush_names(&path).await?;
        }
        let clean = marker.is_some();
        let mut table = Table::default();
        for (name, offsets) in [
            (names::RECOVERY_POINTS, &mut table.recovery_points),
            (names::LOG_STARTS, &mut table.starts),
            (names::HIGH_WATERMARKS, &mut table.high_watermarks),
        ] {
            if has(name) {
                let file = path.join(name);
                match decode_offsets(&read_text(&file).await?) {
                    Ok(read) => *offsets = read.into(),
                    Err(error) => {
                        warn!(file = %file.display(), %error, "damaged offset checkpoint ignored: more segments are read");
                    }
                }
            }
        }
        let redone = with_space_at_start(&path, || redo(&path, &entries)).await?;
        for ((topic, index), end) in redone.ends {
            table.held(&topic, index, end);
        }
        table.not_redone = redone.offline;
        if table.dirty {
            // Before the journal goes: from then on only this tells how far those logs reach.
            let text = table.recovery_points.encode();
            let write = async || write_file(&path, names::RECOVERY_POINTS, text.clone()).await;
            match with_space_at_start(&path, write).await {
                Ok(()) => {}
                Err(error) if error.may_pass() => {
                    warn!(%error, "recovery points not written: the old journal files stay until they are");
                    table.old_journal = Some(redone.files.clone());
                }
                Err(error) => return Err(error),
            }
        }
        if table.old_journal.is_none() {
            drop_journal(&path, &redone.files).await?;
        } else {
            // A process may have been killed between the rename of a partition's directory and its flush.
            home::flush_names(&path).await?;
        }
        let entries = fs::read_dir(&path).await.map_err(StorageError::io(Action::List, &path))?;
        let kept = KeptLogs::default();
        for entry in entries.iter().filter(|entry| entry.is_dir) {
            if names::is_retired_dir(&entry.name) {
                let retired = path.join(&entry.name);
                if !kept.find(&retired, &entry.name).await?
                    && let Err(error) = fs::remove_dir_all(&retired).await
                {
                    warn!(path = %retired.display(), %error, "deleted partition not removed: the next start removes it");
                }
            } else if let Some((topic, index)) = names::parse_partition_dir(&entry.name) {
                table.partitions.insert((topic.to_owned(), index));
            } else if names::parse_future_dir(&entry.name).is_some() {
                table.futures.insert(entry.name.clone());
            }
        }
        if !clean {
            table.unrecovered = table.partitions.clone();
        }
        info!(path = %path.display(), clean, partitions = table.partitions.len(), "log directory opened");
        Ok(Self(Arc::new(Shared {
            path,
            directory_id,
            marker,
            distrusted: has(names::DISTRUSTED),
            failed: AtomicBool::new(false),
            cordoned: AtomicBool::new(false),
            reserve: Reserve::default(),
            kept,
            table: Mutex::new(table),
        })))
    }

    /// One that cannot be opened: it is offline from the start, and nothing in it is touched. `directory_id` is zero
    /// where it could not be read.
    pub fn offline(path: impl Into<PathBuf>, directory_id: Uuid, error: StorageError) -> Self {
        let path = path.into();
        error!(dir = %path.display(), %error, "the log directory is offline, with all its partitions. Check the disk, then restart");
        Self(Arc::new(Shared {
            path,
            directory_id,
            marker: None,
            distrusted: false,
            failed: AtomicBool::new(true),
            cordoned: AtomicBool::new(false),
            reserve: Reserve::default(),
            kept: KeptLogs::default(),
            table: Mutex::new(Table { failure: Some(error), ..Table::default() }),
        }))
    }

    /// Where it is.
    pub fn path(&self) -> &Path {
        &self.0.path
    }

    /// Its own id (KIP-858); zero for one that was offline from the start and does not tell it.
    pub fn directory_id(&self) -> Uuid {
        self.0.directory_id
    }

    /// The space that it holds back.
    pub(crate) fn reserve(&self) -> &Reserve {
        &self.0.reserve
    }

    /// The logs of deleted topics that it keeps.
    pub(crate) fn kept(&self) -> &KeptLogs {
        &self.0.kept
    }

    /// Whether it was shut down cleanly before it was opened.
    pub fn was_clean(&self) -> bool {
        self.0.marker.is_some()
    }

    /// Whether the operator allows one of its logs to drop flushed records. Ask before the logs are opened.
    pub async fn may_cut_a_log(&self) -> bool {
        let path_of =
            |(topic, index): &(String, i32)| self.path().join(names::partition_dir(topic, *index));
        let paths = self.table().partitions.iter().map(path_of).collect();
        let look = |path: PathBuf| async move { is_cut_allowed(&path).await };
        gather_bounded(paths, AT_ONCE, look).await.contains(&true)
    }

    /// Whether new logs go to other directories (KIP-1066).
    pub fn is_cordoned(&self) -> bool {
        self.0.cordoned.load(Ordering::Relaxed)
    }

    /// Sets that.
    pub fn cordon(&self, is_cordoned: bool) {
        self.0.cordoned.store(is_cordoned, Ordering::Relaxed);
    }

    /// Whether nothing that is not sealed is believed here: see [`LogDir::fail`].
    pub(crate) fn is_distrusted(&self) -> bool {
        self.0.distrusted
    }

    /// Takes the directory offline, on all shards: a write or flush of it failed, and a disk that fails a flush may
    /// drop what other files had written, whose own flushes then succeed and lie (fsyncgate). Nothing here is
    /// acknowledged, written or served any more until the process starts anew.
    pub(crate) fn fail(&self, error: &StorageError) {
        let is_first = {
            let mut table = self.table();
            let is_first = table.failure.is_none();
            table.failure.get_or_insert_with(|| error.clone());
            is_first
        };
        self.0.failed.store(true, Ordering::Release);
        if !is_first {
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

    /// Why it is offline, if it is.
    pub fn failure(&self) -> Option<StorageError> {
        if self.0.failed.load(Ordering::Acquire) { self.table().failure.clone() } else { None }
    }

    /// The broker epoch of that clean shutdown (KIP-966), where it was written.
    pub fn clean_broker_epoch(&self) -> Option<i64> {
        decode_clean_shutdown(self.0.marker.as_ref()?).filter(|epoch| *epoch >= 0)
    }

    /// The partitions that had a directory here when it was opened, or a future directory: to find those that no topic
    /// has any more.
    pub async fn partitions(&self) -> Result<Vec<FoundPartition>, StorageError> {
        let found: Vec<String> = {
            let table = self.table();
            let own = table.partitions.iter().map(|(topic, at)| names::partition_dir(topic, *at));
            own.chain(table.futures.iter().cloned()).collect()
        };
        let look = |name: String| FoundPartition::read(self.path().join(&name), name);
        let found = gather_bounded(found, AT_ONCE, look).await;
        found.into_iter().filter_map(Result::transpose).collect()
    }

    /// Writes the checkpoints and the marker of a clean shutdown. The last thing a process does
    /// here: after every shard's [`crate::Store::shutdown`] returned `Ok`.
    pub async fn close(&self, broker_epoch: i64) -> Result<(), StorageError> {
        if let Some(error) = self.failure() {
            return Err(error);
        }
        self.table().dirty = true;
        self.checkpoint().await?;
        // The marker does not speak of what was not opened since the crash.
        let unrecovered = self.table().unrecovered.clone();
        for (topic, index) in unrecovered {
            let path = self.path().join(names::partition_dir(&topic, index));
            if fs::exists(&path).await.map_err(StorageError::io(Action::Find, &path))? {
                warn!(path = %path.display(), "partition was not checked since the last crash: the next start checks it");
                distrust(&path).await?;
            }
        }
        if self.is_distrusted() {
            remove(self.path(), &[names::DISTRUSTED.to_owned()]).await?;
        }
        let text = encode_clean_shutdown(broker_epoch);
        write_file(self.path(), names::CLEAN_SHUTDOWN, text).await
    }

    /// Puts the marker back that [`LogDir::open`] took away, if there was one: the start was refused, and no client was
    /// served. The last thing a process does here, as [`LogDir::close`], and after the same.
    pub async fn put_marker_back(&self) -> Result<(), StorageError> {
        match &self.0.marker {
            Some(text) if self.failure().is_none() => {
                write_file(self.path(), names::CLEAN_SHUTDOWN, text.clone()).await
            }
            Some(_) | None => Ok(()),
        }
    }

    /// Writes the checkpoints if they changed. The recovery points last: they claim most. Callers that wait share
    /// the next checkpoint: it has all that they noted.
    pub(crate) async fn checkpoint(&self) -> Result<(), StorageError> {
        if let Some(error) = self.failure() {
            return Err(error);
        }
        let (next, since) = (self.table().begun + 1, now());
        let files = loop {
            match self.begin_checkpoint(next) {
                Begin::Clean => return Ok(()),
                Begin::Files(files) => break files,
                // Another task or shard is at it, perhaps with older offsets than ours.
                Begin::Busy => {
                    sleep((now().since(since) / 100).clamp(LOOK_AGAIN_MIN, LOOK_AGAIN_MAX)).await;
                }
            }
        };
        let result = self.write_checkpoint(files).await;
        let mut table = self.table();
        table.writing = false;
        if let Err(error) = &result {
            (table.dirty, table.forgot) = (true, true);
            drop(table);
            if error.is_failed_write() {
                self.fail(error);
            }
        } else {
            table.written = table.begun;
        }
        result
    }

    /// Returns once no journal file of an earlier run is left for the next start to replay.
    pub(crate) async fn drop_old_journal(&self) -> Result<(), StorageError> {
        while self.table().old_journal.is_some() {
            self.table().dirty = true;
            self.checkpoint().await?;
        }
        Ok(())
    }

    async fn write_checkpoint(&self, files: [(&str, String); 3]) -> Result<(), StorageError> {
        for (name, text) in files {
            write_file(self.path(), name, text).await?;
        }
        let old_journal = self.table().old_journal.clone();
        if let Some(files) = old_journal {
            drop_journal(self.path(), &files).await?;
            self.table().old_journal = None;
        }
        Ok(())
    }

    /// Begins none if the one numbered `enough`, or a later one, was written.
    fn begin_checkpoint(&self, enough: u64) -> Begin {
        let mut table = self.table();
        if table.written >= enough {
            return Begin::Clean;
        }
        if table.writing {
            return Begin::Busy;
        }
        if !std::mem::take(&mut table.dirty) {
            return Begin::Clean;
        }
        table.writing = true;
        table.begun += 1;
        table.forgot = false;
        Begin::Files([
            // Before the log starts: a follower of `__consumer_offsets` tells by it that it loses copies of what is below them.
            (names::HIGH_WATERMARKS, table.high_watermarks.encode()),
            (names::LOG_STARTS, table.starts.encode()),
            (names::RECOVERY_POINTS, table.recovery_points.encode()),
        ])
    }

    /// What the checkpoints say of a partition.
    pub(crate) fn offsets(&self, topic: &str, index: i32) -> Stored {
        let table = self.table();
        Stored {
            recovery_point: table.recovery_points.get(topic, index),
            start: table.starts.get(topic, index).unwrap_or(Offset::ZERO),
            high_watermark: table.high_watermarks.get(topic, index).unwrap_or(Offset::ZERO),
        }
    }

    /// Notes that a partition's log is known to have held everything below `end`, whatever is there now: the next
    /// start must not take what is left for all.
    pub(crate) fn held(&self, topic: &str, index: i32, end: Offset) {
        self.table().held(topic, index, end);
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
        let mut table = self.table();
        let changed = [
            table.recovery_points.set(topic, index, recovery_point),
            table.starts.set(topic, index, start),
            table.high_watermarks.set(topic, index, high_watermark),
        ];
        table.dirty |= changed.contains(&true);
    }

    /// Forgets a partition.
    pub(crate) fn forget(&self, topic: &str, index: i32) {
        self.forget_offsets(topic, index);
        let (mut table, key) = (self.table(), (topic.to_owned(), index));
        table.partitions.remove(&key);
        table.unrecovered.remove(&key);
    }

    /// Forgets the offsets of a partition: the next one of its name must not inherit them. See
    /// [`LogDir::is_forgotten`].
    pub(crate) fn forget_offsets(&self, topic: &str, index: i32) {
        let mut table = self.table();
        let known = [
            table.recovery_points.remove(topic, index),
            table.starts.remove(topic, index),
            table.high_watermarks.remove(topic, index),
        ];
        if known.contains(&true) {
            (table.dirty, table.forgot) = (true, true);
        }
    }

    /// Whether the files hold nothing either of what was forgotten; if not, a checkpoint is due.
    pub(crate) fn is_forgotten(&self) -> bool {
        let table = self.table();
        !table.forgot && !table.writing
    }

    /// Whether this partition had a directory here at start, or has one since.
    pub(crate) fn holds(&self, topic: &str, index: i32) -> bool {
        self.table().partitions.contains(&(topic.to_owned(), index))
    }

    /// Notes that it has one now, or is to have it when its log is made.
    pub fn adopt(&self, topic: &str, index: i32) {
        self.table().partitions.insert((topic.to_owned(), index));
    }

    /// Notes a future directory.
    pub(crate) fn add_future(&self, name: &str) {
        self.table().futures.insert(name.to_owned());
    }

    /// Forgets a future directory.
    pub(crate) fn forget_future(&self, name: &str) {
        self.table().futures.remove(name);
    }

    /// The names of a partition's future directories.
    pub(crate) fn futures_of(&self, topic: &str, index: i32) -> Vec<String> {
        let (table, prefix) = (self.table(), names::partition_dir(topic, index) + ".");
        let near = table.futures.range(prefix.clone()..).take_while(|it| it.starts_with(&prefix));
        near.filter(|name| names::parse_future_dir(name) == Some((topic, index))).cloned().collect()
    }

    /// Notes that a partition is to be here once its log is opened. Returns `false` where too many are.
    pub(crate) fn wish(&self, topic: &str, index: i32) -> bool {
        let wished = &mut self.table().wished;
        let has_room = wished.len() < WISHES_MAX;
        if has_room {
            wished.insert((topic.to_owned(), index));
        }
        has_room
    }

    /// Whether a partition is to be here.
    pub(crate) fn is_wished(&self, topic: &str, index: i32) -> bool {
        self.table().wished.contains(&(topic.to_owned(), index))
    }

    /// The same, and forgets it.
    pub(crate) fn take_wish(&self, topic: &str, index: i32) -> bool {
        self.table().wished.remove(&(topic.to_owned(), index))
    }

    /// Puts the names in it on stable storage.
    pub(crate) async fn sync(&self) -> Result<(), StorageError> {
        home::flush_names(self.path()).await
    }

    /// Renames a partition's directory in it, on stable storage.
    pub(crate) async fn rename(&self, from: &Path, to: &Path) -> Result<(), StorageError> {
        fs::rename(from, to).await.map_err(StorageError::io(Action::Rename, from))?;
        self.sync().await
    }

    /// Takes the directory of a partition for its log, on behalf of all shards: the next topic of a name may belong to
    /// another shard than the one before.
    pub(crate) fn claim(&self, topic: &str, id: PartitionId) -> Claim {
        match self.table().open.entry((topic.to_owned(), id.index)) {
            Entry::Vacant(free) => {
                free.insert(id.topic);
                Claim::Granted
            }
            Entry::Occupied(taken) if *taken.get() == id.topic => Claim::Open,
            Entry::Occupied(_) => Claim::Awaits,
        }
    }

    /// Whether a log of another topic of this name is open.
    pub(crate) fn has_before(&self, topic: &str, id: PartitionId) -> bool {
        let open = self.table().open.get(&(topic.to_owned(), id.index)).copied();
        open.is_some_and(|other| other != id.topic)
    }

    /// The log is closed, and nobody uses its directory any more.
    pub(crate) fn release(&self, topic: &str, index: i32) {
        self.table().open.remove(&(topic.to_owned(), index));
    }

    /// Notes that a partition's log is not stored as a clean shutdown stores it.
    pub(crate) fn needs_recovery(&self, topic: &str, index: i32) {
        self.table().unrecovered.insert((topic.to_owned(), index));
    }

    /// Whether a partition's log is as a clean shutdown has stored it.
    pub(crate) fn is_clean(&self, topic: &str, index: i32) -> bool {
        self.was_clean() && !self.table().unrecovered.contains(&(topic.to_owned(), index))
    }

    /// Notes that its log is whole and flushed, whatever happened before the start.
    pub(crate) fn recovered(&self, topic: &str, index: i32) {
        self.table().unrecovered.remove(&(topic.to_owned(), index));
    }

    /// Notes that the next start replays records of a log that has failed. No new log of its partition may begin here before.
    pub(crate) fn keeps_for_next_start(&self, partition: Partition, cause: &StorageError) {
        self.table().not_redone.insert(partition, StorageError::NotRedone(Arc::new(cause.clone())));
    }

    /// Why this log cannot be opened before the next start, if records of it are in the journal only.
    pub(crate) fn not_redone(&self, topic: &str, id: PartitionId) -> Option<StorageError> {
        let key = (topic.to_owned(), id.index, id.topic);
        self.table().not_redone.get(&key).cloned()
    }

    /// How many partitions are here.
    pub(crate) fn partition_count(&self) -> usize {
        self.table().partitions.len()
    }

    fn table(&self) -> MutexGuard<'_, Table> {
        // A panic ends the process; a poisoned table is only ever seen on the way out.
        self.0.table.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Offsets of a partition, from the checkpoints.
#[derive(Clone, Copy, Default)]
pub(crate) struct Stored {
    /// Everything below was on stable storage; `None` where no checkpoint says.
    pub recovery_point: Option<Offset>,
    /// The first offset that may be read.
    pub start: Offset,
    /// Everything below was committed.
    pub high_watermark: Offset,
}

/// Whether there is a checkpoint to write.
enum Begin {
    Busy,
    Clean,
    Files([(&'static str, String); 3]),
}

/// Has the next recovery of a partition, or of all of a log directory, believe nothing that is not sealed, and write
/// it anew.
pub(crate) async fn distrust(folder: &Path) -> Result<(), StorageError> {
    write_file(folder, names::DISTRUSTED, String::new()).await
}

async fn read_text(path: &Path) -> Result<String, StorageError> {
    let bytes = fs::read(path).await.map_err(StorageError::io(Action::Read, path))?;
    Ok(String::from_utf8_lossy(&bytes).into_owned())
}
