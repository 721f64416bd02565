//! A shard's state for one log directory. Each directory has its own, so that a hanging disk blocks
//! only its own logs.

use std::cell::{Cell, RefCell};
use std::collections::BTreeSet;
use std::path::PathBuf;

use flowstone_runtime::local::Semaphore;
use flowstone_types::Instant;

use crate::backlog::Backlog;
use crate::room::Room;
use crate::write_back::WriteBack;

/// The most logs that are opened at once, and the most that are closed or deleted at once. This
/// keeps a disk busy, and needs few files and buffers.
pub const AT_ONCE: usize = 32;
/// The most directories of new logs that are created at once. The file system creates them one by
/// one, so a higher limit would only take CPU time from requests.
const NEW_AT_ONCE: usize = 4;
/// The most reads of one kind that a shard has in flight or in the scheduler. So a shard with many
/// readers leaves turns to the other shards.
const READS_AT_ONCE: usize = 16;
/// The limit of the backlog, in multiples of the room. One log can fill the room, and should not stop the others by itself.
const BACKLOG_ROOMS: usize = 2;

/// One shard's part of a log directory.
pub struct Disk {
    /// Bytes of batches that are not durable yet, in logs that do not use the page cache.
    pub room: Room,
    /// The same for the logs that use the page cache.
    pub cached_room: Room,
    /// Batches that wait for free space. They do not count in `room`, so they hold up no request for another log.
    pub backlog: Backlog,
    pub opening: Semaphore,
    /// As `opening`, for logs that a write waits for.
    pub opening_first: Semaphore,
    /// Held while the directory of a new log is made, unless a write waits for that log.
    pub creating: Semaphore,
    pub deleting: Semaphore,
    pub reading: Semaphore,
    pub reading_ahead: Semaphore,
    pub searching: Semaphore,
    /// The logs with a read that hangs.
    pub hanging_reads: RefCell<BTreeSet<u64>>,
    /// Held by the log that is copied here from another log directory.
    pub receiving: Semaphore,
    /// Held by the task that compacts this directory's logs.
    pub cleaning: Semaphore,
    /// When that task last found no more to do.
    pub cleaned_at: Cell<Option<Instant>>,
    pub write_back: WriteBack,
    /// Bytes of batches that reached their segments so far, not through the page cache.
    pub written_bytes: Cell<u64>,
    /// Files and directories to be removed, and when.
    pub retired: RefCell<Vec<(Instant, PathBuf)>>,
    /// Held by the task that removes them.
    pub removing: Semaphore,
    /// Whether a task does this directory's housekeeping now.
    pub is_in_housekeeping: Cell<bool>,
    pub next_retention: Cell<Instant>,
    /// The logs whose local start has risen since the last tick.
    pub offloaded: RefCell<BTreeSet<u64>>,
    /// When the shard last noted its offsets for a checkpoint.
    pub noted_at: Cell<Option<Instant>>,
    /// The high watermark of a replicated partition has moved since the last checkpoint.
    pub has_new_high_watermarks: Cell<bool>,
    /// A checkpoint is due with the next tick.
    pub checkpoint_due: Cell<bool>,
}

impl Disk {
    /// The bytes in both rooms.
    pub fn waiting_bytes(&self) -> usize {
        self.room.used() + self.cached_room.used()
    }

    /// An idle disk that admits `waiting_bytes_max` bytes at a time.
    pub fn new(waiting_bytes_max: usize) -> Self {
        Self {
            room: Room::new(waiting_bytes_max),
            cached_room: Room::new(waiting_bytes_max),
            backlog: Backlog::new(BACKLOG_ROOMS * waiting_bytes_max),
            opening: Semaphore::new(AT_ONCE),
            opening_first: Semaphore::new(AT_ONCE),
            creating: Semaphore::new(NEW_AT_ONCE),
            deleting: Semaphore::new(AT_ONCE),
            reading: Semaphore::new(READS_AT_ONCE),
            reading_ahead: Semaphore::new(READS_AT_ONCE),
            searching: Semaphore::new(crate::by_time::SEARCHES_AT_ONCE),
            hanging_reads: RefCell::default(),
            receiving: Semaphore::new(1),
            cleaning: Semaphore::new(1),
            cleaned_at: Cell::default(),
            write_back: WriteBack::default(),
            written_bytes: Cell::default(),
            retired: RefCell::default(),
            removing: Semaphore::new(1),
            is_in_housekeeping: Cell::default(),
            next_retention: Cell::default(),
            offloaded: RefCell::default(),
            noted_at: Cell::default(),
            has_new_high_watermarks: Cell::default(),
            checkpoint_due: Cell::default(),
        }
    }
}
