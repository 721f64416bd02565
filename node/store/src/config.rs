//! The configuration of a store, and the parameters for opening a log.

use std::sync::Arc;

use flowstone_log::LogConfig;
use flowstone_log::routing::RouteLimits;
use flowstone_types::{LeaderEpoch, PartitionId, Uuid};

use crate::cleaning::Cleaner;
use crate::dir::LogDir;
use crate::moving::MoveThrottle;
use crate::producer_memory::ProducerLimit;

/// The storage of one shard.
#[derive(Clone)]
pub struct StoreConfig {
    /// The directories, shared with the other shards: `log.dirs`, and the one of the metadata log.
    pub dirs: Vec<LogDir>,
    /// A new log is created in one of the first `dirs_for_new` directories.
    pub dirs_for_new: usize,
    /// Whether flushed logs use O_DIRECT. If not, they use the page cache, with the same
    /// durability.
    pub direct_io: bool,
    /// This shard's memory at the start. The cache takes the part that nothing else uses.
    pub memory_bytes: usize,
    /// [`crate::Log::room`] waits once this many bytes of batches are being written or wait for
    /// their write.
    pub waiting_bytes_max: usize,
    /// Bytes of disk for the journals of all shards in each log directory; 0 for none.
    pub journal_bytes: u64,
    /// Which writes go to the journal.
    pub routing: RouteLimits,
    /// Segment files that this shard keeps open, and that its group commits open at once: see [`segment_files`].
    pub open_files_max: usize,
    /// `log.retention.check.interval.ms`.
    pub retention_check_ms: i64,
    /// How often checkpoints are written.
    pub checkpoint_ms: i64,
    /// How often checkpoints are written while high watermarks of replicated partitions move.
    pub high_watermark_checkpoint_ms: i64,
    /// `producer.id.expiration.ms`.
    pub producer_expiration_ms: i64,
    /// Limits the memory of producers, shared with the other shards.
    pub producer_limit: ProducerLimit,
    /// Limits moves between the directories.
    pub move_throttle: Option<Arc<dyn MoveThrottle>>,
    /// Limits compaction, shared with the other shards.
    pub cleaner: Cleaner,
}

impl StoreConfig {
    /// A configuration for `dirs` with default values.
    pub fn new(dirs: Vec<LogDir>) -> Self {
        Self {
            dirs_for_new: dirs.len(),
            dirs,
            direct_io: true,
            memory_bytes: 64 << 20,
            // A group of 4 MiB takes about 2 ms to write and flush, and a group of 16 MiB takes 7
            // ms (measured on virtio NVMe). Twice 4 MiB keeps the disk busy while the acks are
            // sent.
            waiting_bytes_max: 8 << 20,
            journal_bytes: 2 << 30,
            routing: RouteLimits::default(),
            open_files_max: SEGMENT_FILES_MAX,
            retention_check_ms: 300_000,
            checkpoint_ms: 60_000,
            high_watermark_checkpoint_ms: 5_000,
            producer_expiration_ms: 86_400_000,
            producer_limit: ProducerLimit::new(64 << 20, 1),
            move_throttle: None,
            cleaner: Cleaner::default(),
        }
    }
}

/// The shards keep segment files open up to the process's limit of open files divided by this
/// number. As many more may be in use at once. The rest is for connections, journals and files that
/// are open briefly.
const SEGMENT_FILES_SHARE: u64 = 16;

/// How many segment files each of `shards` shards keeps open, if the process may open `limit`
/// files. `None` means no limit.
pub fn segment_files(limit: Option<u64>, shards: usize) -> usize {
    let share = limit.map_or(usize::MAX, |limit| (limit / SEGMENT_FILES_SHARE) as usize);
    (share / shards).clamp(SEGMENT_FILES_MIN, SEGMENT_FILES_MAX)
}

const SEGMENT_FILES_MIN: usize = 4;
const SEGMENT_FILES_MAX: usize = 1024;

/// Which log to open, and with which configs.
#[derive(Clone)]
pub struct LogSpec {
    /// The topic's name, which names the directory.
    pub topic: Arc<str>,
    /// The topic's id and the partition's index.
    pub id: PartitionId,
    /// The topic's current configs.
    pub config: Arc<LogConfig>,
    /// The epoch in which this node leads, which begins at the log's end. `NONE` if this node does
    /// not lead.
    pub leader_epoch: LeaderEpoch,
    /// Which log directory the log may be in.
    pub whereabouts: Whereabouts,
}

/// Which log directory a log may be in, according to the cluster's metadata (KIP-858). A log that
/// is found is opened where it is, whatever the metadata says, unless the metadata names an offline
/// directory. This value chooses between several copies. It also decides about a log that is not
/// found, which must not start empty while its records are in an offline or missing directory.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Whereabouts {
    /// The log was never opened, and may be created in any directory.
    New,
    /// The log was never opened, and belongs in the directory with this id.
    NewIn(Uuid),
    /// The log may have been opened before, but the metadata names no directory.
    Untold,
    /// The log is in the directory with this id.
    In(Uuid),
    /// As `In` or `Untold`, but other replicas have all of the log's records. So the log may start
    /// empty and copy them, unless the directory that has the log may come back.
    Copied(Option<Uuid>),
}

impl Whereabouts {
    /// The id of the directory, if the metadata names one.
    pub(crate) const fn directory(self) -> Option<Uuid> {
        match self {
            Self::NewIn(directory) | Self::In(directory) | Self::Copied(Some(directory)) => {
                Some(directory)
            }
            Self::New | Self::Untold | Self::Copied(None) => None,
        }
    }

    /// Whether the log may have records that no other replica has.
    pub(crate) const fn may_be_needed(self) -> bool {
        matches!(self, Self::Untold | Self::In(_))
    }
}
