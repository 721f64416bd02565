//! Performs what storage/log decides: files, group commit, cache, recovery of a shard's logs.
//!
//! This crate is separate because it is the only code that touches the files of logs. It uses only
//! the runtime for that, so the same code runs in simulation. Each shard has one [`Store`], and the
//! shards share each [`LogDir`].
//!
//! The path of a batch: [`Log::append`] assigns its offsets, and queues it in the log's
//! [`flowstone_log::writer::Writer`]. That writer decides all that follows. `commit.rs` takes the
//! log into a group. `steps.rs` copies the batch into pages, which `journal.rs` or `write.rs`
//! writes, and `flush.rs` flushes. The log then tells its [`Watcher`]. [`Log::read`] serves the
//! batch from memory, later from disk. `cleaning/` compacts the sealed segments. Each task holds a
//! guard of `tasks.rs`, which keeps conflicting tasks out.

mod ahead;
mod allocation;
mod backlog;
mod by_time;
mod caches;
mod changed;
mod cleaning;
mod closing;
mod commit;
mod config;
mod copy;
mod damage;
mod dir;
mod discard;
mod disk;
mod download;
mod drive;
mod epochs;
mod error;
mod flush;
mod gather;
mod hand_over;
mod hanging_reads;
mod home;
mod indexes;
mod journal;
mod keep;
mod load;
mod log;
mod lru;
mod mirrored;
mod moving;
mod opening;
mod page_cache;
mod producer_memory;
mod producers;
mod progress;
mod read;
mod read_cache;
mod redo;
mod repair;
mod reserve;
mod retention;
mod room;
mod saved;
mod scan;
mod seal;
mod shortened;
mod space;
mod steps;
mod store;
mod tail;
mod tails;
mod tasks;
mod tick;
mod tiered;
mod traffic;
mod transactions;
mod truncation;
mod undelete;
mod vanished;
mod waits;
mod watermark;
mod write;
mod write_back;

pub use cleaning::{Cleaner, CleanerSettings, CleanerStats, CleaningUsage, CompactionPause};
pub use commit::CommitStats;
pub use config::{LogSpec, StoreConfig, Whereabouts, segment_files};
pub use copy::{Copied, CopyError};
pub use damage::Damage;
pub use dir::{FoundPartition, LogDir, is_cut_allowed};
pub use download::Download;
pub use error::{Action, AppendError, ReadError, StorageError};
pub use flowstone_log::routing::RouteLimits;
pub use flowstone_log::{Compaction, Durability, LogConfig};
pub use gather::gather;
pub use hand_over::DetachedLog;
pub use log::{Appended, Log, LogState, Watcher};
pub use lru::Lru;
pub use moving::{FutureLog, MoveError, MoveThrottle};
pub use producer_memory::ProducerLimit;
pub use progress::{DiskProblem, HANGS_AFTER, RecentCommits};
pub use read::ReadOut;
pub use repair::Sources;
pub use saved::SaveNeed;
pub use store::{Store, Usage};
pub use tiered::{SegmentCopy, SegmentReader};
pub use traffic::LogTraffic;
pub use undelete::missing_bytes;
