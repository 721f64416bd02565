//! Which partitions a log directory has, and whether their logs may be opened.

use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::sync::{Arc, MutexGuard};

use flowstone_log::names;
use flowstone_runtime::{DirEntry, fs};
use flowstone_types::{PartitionId, Uuid};

use super::{LogDir, lock};
use crate::disk::AT_ONCE;
use crate::error::StorageError;
use crate::gather::gather_bounded;
use crate::home;
use crate::journal::pieces::Partition;
use crate::redo::NotRedone;

/// The most replicas that are assigned to one directory before they exist. Clients may name any
/// replica.
const WISHES_MAX: usize = 100_000;

/// The partitions of one log directory, of all shards.
#[derive(Default)]
pub(super) struct PartitionTable {
    partitions: BTreeSet<(String, i32)>,
    /// The names of future directories.
    futures: BTreeSet<String>,
    /// Partitions that were assigned to this directory before their logs were opened.
    wished: BTreeSet<(String, i32)>,
    /// The partitions whose logs are open, or are being opened or deleted, with the ids of their
    /// topics.
    open: BTreeMap<(String, i32), Uuid>,
    /// The partitions that were not shut down cleanly and are not recovered yet.
    unrecovered: BTreeSet<(String, i32)>,
    /// Logs whose journaled records are not in their segments, because their directory could not be read at the start.
    not_redone: NotRedone,
    /// Whether a replay may create the directory of a deleted log.
    may_create_deleted_log: bool,
}

impl PartitionTable {
    /// The partitions among the entries of a log directory.
    pub fn among(entries: &[DirEntry], is_clean: bool, not_redone: NotRedone) -> Self {
        let mut table = Self { not_redone, ..Self::default() };
        for entry in entries.iter().filter(|entry| entry.is_dir) {
            if let Some((topic, index)) = names::parse_partition_dir(&entry.name) {
                table.partitions.insert((topic.to_owned(), index));
            } else if names::parse_future_dir(&entry.name).is_some() {
                table.futures.insert(entry.name.clone());
            }
        }
        if !is_clean {
            table.unrecovered = table.partitions.clone();
        }
        table
    }
}

/// Whether a log may be opened.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Claim {
    /// The log may be opened.
    Granted,
    /// The log is already open.
    Open,
    /// A log of a deleted topic of the same name is still being closed.
    Awaits,
}

/// A partition's directory that was found at start.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct FoundPartition {
    /// The directory's name.
    pub name: String,
    /// The topic's name.
    pub topic: String,
    /// The partition's index.
    pub index: i32,
    /// The topic's id, if `partition.metadata` exists and is valid.
    pub topic_id: Option<Uuid>,
    /// Whether there is no topic id, and no other file takes space. A power loss can leave such a
    /// directory. It never had records, because the id is on stable storage before the first
    /// record.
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

/// Whether the operator accepts a loss in this log directory or partition directory. An unreadable
/// directory counts as `false`, and is not opened anyway.
pub async fn is_cut_allowed(path: &Path) -> bool {
    fs::exists(&path.join(names::CUT_ALLOWED)).await.unwrap_or(false)
}

impl LogDir {
    /// Whether the operator allows one of its logs to drop flushed records. Ask before the logs are opened.
    pub async fn may_cut_a_log(&self) -> bool {
        let path_of =
            |(topic, index): &(String, i32)| self.path().join(names::partition_dir(topic, *index));
        let paths = self.table().partitions.iter().map(path_of).collect();
        let look = |path: PathBuf| async move { is_cut_allowed(&path).await };
        gather_bounded(paths, AT_ONCE, look).await.contains(&true)
    }

    /// The partition directories and future directories that were here when the directory was
    /// opened. The caller uses them to find partitions that no topic has any more.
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

    /// Forgets a partition.
    pub(crate) fn forget(&self, topic: &str, index: i32) {
        self.forget_offsets(topic, index);
        let mut table = self.table();
        let key = (topic.to_owned(), index);
        table.partitions.remove(&key);
        table.unrecovered.remove(&key);
    }

    /// Whether this partition had a directory here at startup, or has got one since.
    pub fn holds(&self, topic: &str, index: i32) -> bool {
        self.table().partitions.contains(&(topic.to_owned(), index))
    }

    /// Notes that a partition has a directory here, or gets one when its log is created.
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
        let table = self.table();
        let prefix = names::partition_dir(topic, index) + ".";
        let near = table.futures.range(prefix.clone()..).take_while(|it| it.starts_with(&prefix));
        near.filter(|name| names::parse_future_dir(name) == Some((topic, index))).cloned().collect()
    }

    /// Assigns a partition to this directory before its log is opened. Returns `false` if too many
    /// partitions are assigned.
    pub(crate) fn wish(&self, topic: &str, index: i32) -> bool {
        let wished = &mut self.table().wished;
        let has_room = wished.len() < WISHES_MAX;
        if has_room {
            wished.insert((topic.to_owned(), index));
        }
        has_room
    }

    /// Whether [`LogDir::wish`] has assigned a partition to this directory.
    pub(crate) fn is_wished(&self, topic: &str, index: i32) -> bool {
        self.table().wished.contains(&(topic.to_owned(), index))
    }

    /// As `is_wished`, and removes the assignment.
    pub(crate) fn take_wish(&self, topic: &str, index: i32) -> bool {
        self.table().wished.remove(&(topic.to_owned(), index))
    }

    /// Claims a partition's directory for its log, across all shards. The next topic of a name may
    /// belong to another shard than the previous topic.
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
    pub(crate) fn has_other_topic_open(&self, topic: &str, id: PartitionId) -> bool {
        let open = self.table().open.get(&(topic.to_owned(), id.index)).copied();
        open.is_some_and(|other| other != id.topic)
    }

    /// Releases a partition's directory. Its log is closed, and nothing uses the directory any
    /// more.
    pub(crate) fn release(&self, topic: &str, index: i32) {
        self.table().open.remove(&(topic.to_owned(), index));
    }

    /// Notes that a partition's log was not stored as by a clean shutdown.
    pub(crate) fn needs_recovery(&self, topic: &str, index: i32) {
        self.table().unrecovered.insert((topic.to_owned(), index));
    }

    /// Whether a partition's log is in the state that a clean shutdown has stored.
    pub(crate) fn is_clean(&self, topic: &str, index: i32) -> bool {
        self.was_clean() && !self.table().unrecovered.contains(&(topic.to_owned(), index))
    }

    /// Notes that a partition's log is whole and flushed, whatever happened before the start.
    pub(crate) fn recovered(&self, topic: &str, index: i32) {
        self.table().unrecovered.remove(&(topic.to_owned(), index));
    }

    /// Notes that the next start replays the records of a failed log. Until then, no new log of its
    /// partition may be created here.
    pub(crate) fn keeps_for_next_start(&self, partition: Partition, cause: &StorageError) {
        self.table().not_redone.insert(partition, StorageError::NotRedone(Arc::new(cause.clone())));
    }

    /// Why this log cannot be opened before the next start, if some of its records are only in the
    /// journal.
    pub(crate) fn not_redone(&self, topic: &str, id: PartitionId) -> Option<StorageError> {
        let key = (topic.to_owned(), id.index, id.topic);
        self.table().not_redone.get(&key).cloned()
    }

    /// Notes that the deletion mark of a log could not be written to a journal.
    pub(crate) fn replay_may_create_deleted_log(&self) {
        self.table().may_create_deleted_log = true;
    }

    /// Whether a replay is sure to create the directory of a new log, and not that of a deleted topic of the same name.
    pub(crate) fn may_journal_new_logs(&self) -> bool {
        let has_old_journal = self.has_old_journal();
        let table = self.table();
        !has_old_journal && table.not_redone.is_empty() && !table.may_create_deleted_log
    }

    /// How many partitions are here.
    pub(crate) fn partition_count(&self) -> usize {
        self.table().partitions.len()
    }

    /// The partitions that were not opened since the last crash.
    pub(super) fn unrecovered(&self) -> BTreeSet<(String, i32)> {
        self.table().unrecovered.clone()
    }

    fn table(&self) -> MutexGuard<'_, PartitionTable> {
        lock(&self.0.partitions)
    }
}
