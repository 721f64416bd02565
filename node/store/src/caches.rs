//! The caches of a shard's logs. Open files and indexes have their own limits. Cached records
//! (`tails.rs`, `read_cache.rs`) take the memory that nothing else uses.

use std::cell::OnceCell;
use std::ops::Range;
use std::rc::Rc;
use std::time::Duration;

use flowstone_log::{OffsetIndex, TimeIndex};
use flowstone_runtime::{File, OpenOptions, fit_buffers, now, sleep};
use flowstone_types::Offset;

use crate::error::{Action, StorageError, is_exhausted};
use crate::indexes::Indexes;
use crate::log::{Log, OpenLog, OpenLogState};
use crate::store::Shard;

/// How long opening a segment waits for a file descriptor, and how often it retries. After that
/// time, the log waits as it does on a full disk.
const FILES_PATIENCE: Duration = Duration::from_secs(1);
const FILES_RETRY: Duration = Duration::from_millis(10);

/// The indexes of sealed segments get the memory divided by this number. The indexes of active
/// segments get the same amount.
pub(crate) const INDEXES_SHARE: usize = 16;

/// Records are evicted while more than this many eighths of the memory are in use.
pub(crate) const FILLED_EIGHTHS: usize = 6;
/// Free buffers are kept for reuse up to this many eighths of the memory. The rest is for bursts,
/// and for the allocator.
const RESIDENT_EIGHTHS: usize = 7;
/// Cached records keep one in this many bytes of the memory, whatever else needs it.
const KEPT_SHARE: usize = 16;
/// Reads from disk take at most one in this many bytes of the cache, so that a replay does not evict the tails.
const READS_SHARE: usize = 4;
/// Commits evict records each time they have added one in this many bytes of the memory.
const GROWTH_SHARE: usize = 4096;

/// Names an open file of a segment. A segment may be open both with and without direct I/O.
#[derive(Clone, Copy, PartialEq, Eq, Hash)]
pub(crate) struct FileKey {
    pub log: u64,
    base: Offset,
    direct: bool,
}

impl Shard {
    /// Notes that a commit or a copy has added up to `bytes` to the records in memory.
    pub fn cache_has_grown(&self, bytes: usize) {
        self.grown_bytes.update(|grown| grown + bytes);
        if self.grown_bytes.get() >= self.memory_bytes.get() / GROWTH_SHARE {
            self.grown_bytes.set(0);
            self.shrink_cache();
        }
    }

    /// Evicts records until they fit beside all other uses of the memory. An evicted buffer counts
    /// as another use until its last slice is dropped.
    pub fn shrink_cache(&self) {
        let limit = self.memory_bytes.get();
        let unbuffered = self.foreign_bytes.get() + self.index_bytes();
        let buffers = fit_buffers((limit / 8 * RESIDENT_EIGHTHS).saturating_sub(unbuffered));
        let mut reads = self.reads.borrow_mut();
        let tails = self.tails.borrow();
        // Tails that wait for their write-back are soon free, unless their disk hangs.
        let stuck = tails.leaving().saturating_sub(limit / KEPT_SHARE);
        let others = unbuffered + stuck + buffers.saturating_sub(tails.memory() + reads.memory());
        let room = (limit / 8 * FILLED_EIGHTHS).saturating_sub(others).max(limit / KEPT_SHARE);
        reads.shrink(room / READS_SHARE);
        drop(tails);
        self.shrink_tails(room - reads.memory().min(room / READS_SHARE));
    }

    /// The memory of all indexes.
    pub fn index_bytes(&self) -> usize {
        self.indexes.borrow().weight() + self.active_indexes.get()
    }

    /// Opens a segment's file for reading and writing, with direct I/O or through the page cache as
    /// the log needs now. Creates the file if `create` is set.
    pub async fn file(
        &self,
        log: &OpenLog,
        base: Offset,
        create: bool,
    ) -> Result<File, StorageError> {
        let direct = self.config.direct_io && !log.state.borrow().writer.is_cached();
        self.open_file(log, base, create, direct).await
    }

    /// Opens a segment's file for a read of `positions`. Bytes that have left the page cache are read with direct I/O, which
    /// saves a copy and evicts no newer records.
    pub async fn file_for_read(
        &self,
        log: &OpenLog,
        base: Offset,
        positions: Range<u64>,
    ) -> Result<File, StorageError> {
        let file = self.file(log, base, false).await?;
        let has_choice = self.config.direct_io && !file.is_direct();
        if has_choice && file.is_evicted(positions, log.limit(base)).await {
            return self.open_file(log, base, false, true).await;
        }
        Ok(file)
    }

    async fn open_file(
        &self,
        log: &OpenLog,
        base: Offset,
        create: bool,
        direct: bool,
    ) -> Result<File, StorageError> {
        let key = FileKey { log: log.id, base, direct };
        if let Some(file) = self.files.borrow_mut().get(key) {
            return Ok(file.clone());
        }
        let path = log.log_path(base);
        let options = OpenOptions { create, write: true, direct, ..OpenOptions::default() };
        let until = now().after(FILES_PATIENCE);
        let file = loop {
            match File::open(&path, options).await {
                Err(error) if is_exhausted(&error) && now() < until => {
                    self.files.borrow_mut().forget(|_| true); // Closed once nobody uses them.
                    sleep(FILES_RETRY).await;
                }
                opened => break opened.map_err(StorageError::io(Action::Open, &path))?,
            }
        };
        let mut files = self.files.borrow_mut();
        files.put(key, file.clone(), 1);
        while files.excess().is_some() {}
        Ok(file)
    }

    /// Drops a segment's file, indexes and cached reads from the caches.
    pub fn forget_file(&self, log: u64, base: Offset) {
        for direct in [false, true] {
            self.files.borrow_mut().remove(FileKey { log, base, direct });
        }
        self.indexes.borrow_mut().remove((log, base));
        self.reads.borrow_mut().forget(log, Some(base));
    }

    /// Drops the cached files and indexes of a log's segments from `base` on, and all of the log's
    /// read-ahead.
    pub fn forget_segments(&self, log: u64, base: Offset) {
        self.forget_between(log, &(base..Offset(i64::MAX)));
    }

    /// As `forget_segments`, for the segments with these base offsets.
    pub fn forget_between(&self, log: u64, bases: &Range<Offset>) {
        let goes = |(owner, at): &(u64, Offset)| *owner == log && bases.contains(at);
        self.files.borrow_mut().forget(|file| goes(&(file.log, file.base)));
        self.indexes.borrow_mut().forget(goes);
        self.cursors.borrow_mut().forget(|(owner, _)| *owner == log);
        self.reads.borrow_mut().forget(log, None);
    }

    /// Drops everything that is cached for a log.
    pub fn forget_log(&self, log: u64) {
        self.files.borrow_mut().forget(|file| file.log == log);
        self.indexes.borrow_mut().forget(|(owner, _)| *owner == log);
        self.cursors.borrow_mut().forget(|(owner, _)| *owner == log);
        self.reads.borrow_mut().forget(log, None);
        self.tails.borrow_mut().remove(log);
        self.with_traffic.borrow_mut().remove(&log);
    }

    /// Keeps the indexes of a sealed segment while there is memory for them.
    pub fn keep_indexes(
        &self,
        log: u64,
        base: Offset,
        index: OffsetIndex,
        times: TimeIndex,
    ) -> Rc<Indexes> {
        let indexes = Rc::new(Indexes { index, times, aborted: OnceCell::new(), lost_from: None });
        self.keep_grown_indexes(log, base, &indexes);
        indexes
    }

    /// Caches indexes, and updates their size if they are already cached.
    pub fn keep_grown_indexes(&self, log: u64, base: Offset, indexes: &Rc<Indexes>) {
        let mut kept = self.indexes.borrow_mut();
        kept.put((log, base), indexes.clone(), indexes.memory());
        while kept.excess().is_some() {}
    }
}

impl Log {
    /// Notes that a reader has copied `bytes` of records into memory of its own, so that the cache leaves room for them.
    pub fn note_copy(&self, bytes: usize) {
        self.0.shard.cache_has_grown(bytes);
    }
}

impl OpenLog {
    /// Recounts the memory of the active segment's indexes. If the active indexes of all logs
    /// exceed their limit, indexes that have grown are thinned until they take no more than before.
    pub fn count_indexes(&self, state: &mut OpenLogState) {
        let before = state.index_bytes;
        let mut memory = state.core.active().index_memory();
        if memory == before {
            return;
        }
        let others = self.shard.active_indexes.get() - before;
        let limit = self.shard.config.memory_bytes / INDEXES_SHARE;
        while memory > before && others + memory > limit {
            state.core.thin_indexes();
            let thinned = state.core.active().index_memory();
            if thinned >= memory {
                break; // The indexes cannot be thinned further.
            }
            memory = thinned;
        }
        state.index_bytes = memory;
        self.shard.active_indexes.set(others + memory);
    }
}
