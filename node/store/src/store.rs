//! The storage of one shard: its open logs, its memory, its files.

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;

use flowstone_log::PRODUCER_BYTES;
use flowstone_runtime::{File, local, now};
use flowstone_types::{Instant, Offset, PartitionId, Uuid};

use crate::ahead::{CURSORS_MAX, Cursor};
use crate::caches::{FILLED_EIGHTHS, FileKey, INDEXES_SHARE};
use crate::changed::LogSet;
use crate::commit::{CommitStats, Committer};
use crate::config::StoreConfig;
use crate::dir::LogDir;
use crate::disk::Disk;
use crate::error::StorageError;
use crate::indexes::Indexes;
use crate::journal::Journal;
use crate::log::{Log, OpenLog};
use crate::lru::Lru;
use crate::producer_memory::ProducerCounts;
use crate::progress::Meter;
use crate::read_cache::ReadCache;
use crate::tails::Tails;

/// The storage of one shard. Clones are the same store.
#[derive(Clone)]
pub struct Store(pub(crate) Rc<Shard>);

pub(crate) struct Shard {
    pub config: StoreConfig,
    /// One for each log directory, as in `config`.
    pub committers: Vec<Rc<Committer>>,
    pub disks: Vec<Disk>,
    /// Bytes that are built and not in their segments.
    pub unwritten: Cell<u64>,
    /// The cached indexes of sealed segments. `active_indexes` is the memory of the active
    /// segments' indexes, which each log holds itself.
    pub indexes: RefCell<Lru<(u64, Offset), Rc<Indexes>>>,
    pub active_indexes: Cell<usize>,
    /// The positions of readers, by log and next offset.
    pub cursors: RefCell<Lru<(u64, Offset), Cursor>>,
    pub reads: RefCell<ReadCache>,
    /// Logs that could not store a sealed segment.
    pub unstored: RefCell<Vec<Rc<OpenLog>>>,
    pub logs: RefCell<BTreeMap<u64, Log>>,
    /// Logs that may have changed since the last checkpoint.
    pub changed: LogSet,
    /// Logs with traffic that [`Store::take_traffic`] has not returned yet.
    pub with_traffic: RefCell<BTreeSet<u64>>,
    /// How many logs were listed so far.
    pub visits: Cell<u64>,
    /// Logs that are compacted.
    pub compacted: LogSet,
    /// Logs with known damage.
    pub damaged: LogSet,
    /// The turn to search a segment for damage and overwrite it. It bounds the memory of repairs.
    pub mending: local::Semaphore,
    /// The turn to search a large batch by time. It bounds the memory of zstd windows.
    pub inflating: local::Semaphore,
    /// The turn to copy damaged segments again. Each copy may take half of the free space.
    pub copying_again: local::Semaphore,
    /// Damaged places that were repaired.
    pub repairs: Cell<u64>,
    /// Logs that wait for their turn to be opened. Sending on a log's channel lets that log go
    /// first.
    pub to_open: RefCell<BTreeMap<PartitionId, local::Sender<()>>>,
    pub files: RefCell<Lru<FileKey, File>>,
    pub tails: RefCell<Tails>,
    /// The shard's memory now. See [`Store::set_memory`].
    pub memory_bytes: Cell<usize>,
    /// The memory that [`Store::leave_memory`] has reserved for other uses.
    pub foreign_bytes: Cell<usize>,
    /// The bytes that commits have added to the cached records since the last eviction.
    pub grown_bytes: Cell<usize>,
    pub next_id: Cell<u64>,
    /// `producer.id.expiration.ms`.
    pub producer_expiration_ms: Cell<i64>,
    pub producers: RefCell<ProducerCounts>,
    /// Whether the shard is shutting down. No new work begins then.
    pub closed: Cell<bool>,
}

/// The resource use and the counters of a store, for metrics.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Usage {
    /// Open logs.
    pub logs: usize,
    /// Memory of tails, in bytes.
    pub tail_bytes: usize,
    /// Memory of cached reads from disk, in bytes.
    pub read_bytes: usize,
    /// Memory of indexes, in bytes.
    pub index_bytes: usize,
    /// Bytes of batches that are not durable yet.
    pub waiting_bytes: usize,
    /// Open segment files.
    pub files: usize,
    /// Damaged places that were repaired so far.
    pub repairs: u64,
    /// Idempotent producers, each counted once for each log.
    pub producers: usize,
    /// Producers that were forgotten for lack of memory while they could still retry.
    pub producers_forgotten_early: u64,
    /// Group commits so far.
    pub commits: CommitStats,
    /// Age of the oldest group commit that has not ended, in nanoseconds; 0 if none runs.
    pub commit_running_nanos: u64,
}

impl Store {
    /// The store of this shard.
    pub fn new(config: StoreConfig) -> Self {
        let journal =
            |dir: &LogDir| Journal::new(dir.clone(), config.direct_io, config.journal_bytes);
        let start = |dir: &LogDir| Committer::start(journal(dir), Meter::new(dir.clone()), &config);
        let committers = config.dirs.iter().map(start).collect();
        let shard = Rc::new(Shard {
            committers,
            disks: config.dirs.iter().map(|_| Disk::new(config.waiting_bytes_max)).collect(),
            unwritten: Cell::default(),
            indexes: RefCell::new(Lru::new(config.memory_bytes / INDEXES_SHARE)),
            active_indexes: Cell::default(),
            cursors: RefCell::new(Lru::new(CURSORS_MAX)),
            reads: RefCell::default(),
            unstored: RefCell::default(),
            logs: RefCell::default(),
            changed: LogSet::default(),
            with_traffic: RefCell::default(),
            visits: Cell::new(0),
            compacted: LogSet::default(),
            damaged: LogSet::default(),
            mending: local::Semaphore::new(1),
            inflating: local::Semaphore::new(1),
            copying_again: local::Semaphore::new(1),
            repairs: Cell::new(0),
            to_open: RefCell::default(),
            files: RefCell::new(Lru::new(config.open_files_max)),
            tails: RefCell::default(),
            memory_bytes: Cell::new(config.memory_bytes),
            foreign_bytes: Cell::new(0),
            grown_bytes: Cell::new(0),
            next_id: Cell::new(0),
            producer_expiration_ms: Cell::new(config.producer_expiration_ms),
            producers: RefCell::default(),
            closed: Cell::new(false),
            config,
        });
        shard.answer_recalls();
        Self(shard)
    }

    /// Makes the kernel provide the memory of tails and read-ahead now, so that the first records
    /// do not wait for it.
    pub async fn touch_memory(&self) {
        flowstone_runtime::touch_memory(self.0.config.memory_bytes / 8 * FILLED_EIGHTHS).await;
    }

    /// Changes `producer.id.expiration.ms`, from the next retention on.
    pub fn expire_producers_after(&self, ms: i64) {
        self.0.producer_expiration_ms.set(ms);
    }

    /// Whether every log has room: see [`Log::room`].
    pub fn has_room(&self) -> bool {
        self.0.disks.iter().all(|disk| disk.room.has_room() && disk.cached_room.has_room())
    }

    /// Changes the memory that the cache shares with the shard's other uses. Indexes keep their part of the configured memory.
    pub fn set_memory(&self, bytes: usize) {
        self.0.memory_bytes.set(bytes);
    }

    /// Bytes of batches that the shard has written since its start.
    pub fn written_bytes(&self) -> u64 {
        self.0.committers.iter().map(|committer| committer.stats().bytes).sum()
    }

    /// Makes the cache leave `bytes` of the shard's memory to other uses, in addition to all
    /// buffers of the shard.
    pub fn leave_memory(&self, bytes: usize) {
        // Batches that wait for a slow or a full disk were copied out of their buffers.
        let waiting = self.0.disks.iter().map(|disk| disk.waiting_bytes() + disk.backlog.bytes());
        let producers = self.0.producers.borrow().total * PRODUCER_BYTES;
        self.0.foreign_bytes.set(bytes + producers + waiting.sum::<usize>());
        self.0.shrink_cache();
    }

    /// The store's resource use and counters.
    pub fn usage(&self) -> Usage {
        let shard = &self.0;
        let mut commits = CommitStats::default();
        let mut oldest = Instant::NEVER;
        let logs = shard.logs.borrow();
        let apart = logs.values().filter_map(|log| log.0.own_committer.as_ref());
        for committer in shard.committers.iter().chain(apart) {
            commits += committer.stats();
            oldest = oldest.min(committer.running_since().unwrap_or(Instant::NEVER));
        }
        Usage {
            logs: logs.len(),
            tail_bytes: shard.tails.borrow().memory(),
            read_bytes: shard.reads.borrow().memory(),
            index_bytes: shard.index_bytes(),
            waiting_bytes: shard.disks.iter().map(Disk::waiting_bytes).sum(),
            files: shard.files.borrow().weight(),
            repairs: shard.repairs.get(),
            producers: shard.producers.borrow().total,
            producers_forgotten_early: shard.producers.borrow().forgotten_early,
            commits,
            commit_running_nanos: now().since(oldest).as_nanos() as u64,
        }
    }

    /// Each log directory with this shard's group commits.
    pub fn commits(&self) -> impl Iterator<Item = (&LogDir, CommitStats)> {
        let all = self.0.config.dirs.iter().zip(&self.0.committers);
        all.map(|(dir, committer)| (dir, committer.stats()))
    }

    /// The open logs.
    pub fn logs(&self) -> Vec<Log> {
        self.visit(self.0.logs.borrow().values().cloned().collect())
    }

    pub(crate) fn shard(&self) -> &Rc<Shard> {
        &self.0
    }
}

impl Shard {
    /// The index of the log directory with this id.
    pub fn dir_with_id(&self, id: Uuid) -> usize {
        let at = self.config.dirs.iter().position(|dir| dir.directory_id() == id);
        at.expect("the caller names one of the store's directories")
    }

    /// A committer for one log of a directory.
    pub fn new_committer(&self, at: usize) -> Rc<Committer> {
        let dir = self.config.dirs[at].clone();
        let direct_io = self.config.direct_io;
        Committer::start(Journal::new(dir.clone(), direct_io, 0), Meter::new(dir), &self.config)
    }

    /// Takes a log directory offline if `error` is a failed write or flush. A full disk does not
    /// count. This shard's logs go offline at once, and the logs of other shards at their next
    /// check.
    pub fn fail_dir(&self, at: usize, error: &StorageError) {
        if error.is_failed_write() {
            self.config.dirs[at].fail(error);
        }
        self.follow_dir(at);
    }

    /// Takes this shard's logs in a directory offline, if that directory is offline.
    pub fn follow_dir(&self, at: usize) {
        let Some(error) = self.config.dirs[at].failure() else { return };
        let logs: Vec<Log> = self.logs.borrow().values().cloned().collect();
        for log in logs.iter().filter(|log| log.0.dir() == at) {
            log.0.go_offline(&error);
        }
    }
}
