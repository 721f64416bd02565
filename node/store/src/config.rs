//! What a store is given, and what a log is opened with.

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
    /// A log that is in none of them is made in one of the first so many.
    pub dirs_for_new: usize,
    /// O_DIRECT for flushed logs; without it the page cache is used, under the same durability rule.
    pub direct_io: bool,
    /// This shard's memory at the start. The cache takes what other uses leave of it.
    pub memory_bytes: usize,
    /// Bytes of batches written or waiting to be, at which [`crate::Log::room`] makes wait.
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
    /// How often they are written while high watermarks of replicated partitions move.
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
    /// Usual values for `dirs`.
    pub fn new(dirs: Vec<LogDir>) -> Self {
        Self {
            dirs_for_new: dirs.len(),
            dirs,
            direct_io: true,
            memory_bytes: 64 << 20,
            // A group of 4 MiB takes about 2 ms to write and flush, one of 16 MiB 7 ms (measured on
            // virtio NVMe); twice the former keeps the disk busy while acks leave.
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

/// One in so many of the files that the process may have open is a segment that a shard keeps open. As many more
/// may be in use at once; connections, journals and what is opened for a moment have the rest.
const SEGMENT_FILES_SHARE: u64 = 16;

/// Segment files that each of `shards` shards keeps open where the process may have `limit` files (`None`: any number).
pub fn segment_files(limit: Option<u64>, shards: usize) -> usize {
    let share = limit.map_or(usize::MAX, |limit| (limit / SEGMENT_FILES_SHARE) as usize);
    (share / shards).clamp(SEGMENT_FILES_MIN, SEGMENT_FILES_MAX)
}

const SEGMENT_FILES_MIN: usize = 4;
const SEGMENT_FILES_MAX: usize = 1024;

/// Which log to open, and how it is to behave.
#[derive(Clone)]
pub struct LogSpec {
    /// The topic's name, which names the directory.
    pub topic: Arc<str>,
    /// The topic's id and the partition's index.
    pub id: PartitionId,
    /// Configs in force.
    pub config: Arc<LogConfig>,
    /// The epoch in which this node leads: it begins at the log's end. `NONE` where it does not.
    pub leader_epoch: LeaderEpoch,
    /// Where it may be.
    pub whereabouts: Whereabouts,
}

/// Which log directory a log may be in, as the cluster's metadata tells (KIP-858). One that is found is opened where
/// it lies, whatever was told, unless the directory that was told is offline. This decides between several, and of one
/// that is not found, which must not begin anew, empty, while its records are in a directory that is offline or not here.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Whereabouts {
    /// It was never opened: any directory may have it.
    New,
    /// It was never opened, and belongs in the directory with this id.
    NewIn(Uuid),
    /// It may have been opened before, in a directory that was not told.
    Untold,
    /// The directory with this id.
    In(Uuid),
    /// The same, or one that was not told; and other replicas have all of its records. So it may begin anew, and copy them,
    /// unless the directory that has it may come back.
    Copied(Option<Uuid>),
}

impl Whereabouts {
    /// The id of the directory, where one was told.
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
