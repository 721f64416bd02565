//! Stores a segment that ended: truncates its file to its batches, writes indexes, epochs and producer snapshot.
//!
//! The producer snapshot is written last: a segment without a snapshot at its end is read again
//! after a crash (`flowstone_log::recovery`). No acknowledged record depends on these files, so a
//! failure is tried again with the next tick. A log stores one segment at a time, in order.

use std::path::Path;
use std::rc::Rc;

use flowstone_log::names::{self, segment_file};
use flowstone_log::writer::Cursor;
use flowstone_log::{Activity, FileKind, Sealed};
use flowstone_runtime::{spawn, wall_clock};
use flowstone_types::Offset;

use crate::error::{Action, StorageError};
use crate::home::{flush_names, write_file};
use crate::log::OpenLog;

/// How many times a shutdown tries to store a log's remaining segments.
const LAST_ATTEMPTS: u32 = 3;

impl OpenLog {
    /// Ends the active segment, as an append does, and waits until it is stored.
    pub async fn roll(self: &Rc<Self>) {
        assert!(!self.is_suspended(), "a suspended log keeps its segments");
        let base = {
            let mut state = self.state.borrow_mut();
            let sealed = state.core.roll(wall_clock());
            let base = sealed.segment.base;
            state.seal(sealed);
            self.count_indexes(&mut state);
            base
        };
        self.queue();
        // Stop waiting if the segment cannot be stored for lack of space. The earlier segments can
        // still be deleted, and the next tick, which retries, must not wait for this task.
        let unstored = || self.shard.unstored.borrow().iter().any(|log| Rc::ptr_eq(log, self));
        self.until(|state| {
            let online = state.writer.is_online();
            let waits = online && !self.is_suspended() && !unstored();
            !state.sealing.contains_key(&base) || !waits
        })
        .await;
    }

    /// Creates the file of an empty active segment. Its name keeps the log end offset if all other
    /// segments are deleted. Returns its base offset.
    pub async fn make_active(&self) -> Result<Offset, StorageError> {
        // A running commit may create the file itself.
        self.until(|state| state.writer.cursor().has_file || !self.tasks.has(Activity::Commit))
            .await;
        let Cursor { segment, has_file, .. } = self.state.borrow().writer.cursor();
        if has_file || self.is_closed() {
            return Ok(segment);
        }
        let make = async || {
            self.shard.file(self, segment, true).await?;
            flush_names(&self.path()).await
        };
        self.log_dir().with_reserve(make).await.map(|()| segment)
    }

    /// Starts to store the segments that the writer has ended, unless a task is already storing
    /// them.
    pub fn store_sealed(self: &Rc<Self>) {
        if self.state.borrow().next_to_store().is_none() {
            return;
        }
        let Some(storing) = self.tasks.try_begin(Activity::Store) else { return };
        let log = self.clone();
        spawn(async move {
            if let Err(error) = log.store_left().await {
                // On a full disk, all logs fail alike.
                if log.shard.unstored.borrow().is_empty() {
                    tracing::warn!(log = %log.path().display(), %error, "indexes of a full segment not written: next attempt in a second");
                }
                log.shard.fail_dir(log.dir(), &error);
                log.shard.unstored.borrow_mut().push(log.clone());
            }
            drop(storing);
        });
    }

    /// Stores the ended segments at a clean shutdown. There is no next tick, so a failure is
    /// retried at once, a few times.
    pub async fn store_sealed_at_last(self: &Rc<Self>) -> Result<(), StorageError> {
        let _storing = self.tasks.begin(Activity::Store).await;
        for _ in 1..LAST_ATTEMPTS {
            if self.store_left().await.is_ok() {
                return Ok(());
            }
        }
        self.store_left().await
    }

    /// Stores the ended segments, up to the first failure.
    async fn store_left(self: &Rc<Self>) -> Result<(), StorageError> {
        loop {
            let Some(sealed) = self.state.borrow().next_to_store() else { return Ok(()) };
            self.store_segment(&sealed).await?;
            let base = sealed.segment.base;
            self.shard.keep_indexes(self.id, base, sealed.index.clone(), sealed.times.clone());
            let stored = self.state.borrow_mut().sealing.pop_first();
            assert_eq!(stored.map(|it| it.0), Some(base), "segments are stored once, in order");
            self.note();
            self.disk().checkpoint_due.set(true);
            self.watcher.segment_stored();
        }
    }

    pub async fn store_segment(self: &Rc<Self>, sealed: &Sealed) -> Result<(), StorageError> {
        let store = async {
            self.cut_file(sealed.segment.base, sealed.segment.bytes).await?;
            let path = self.path();
            self.log_dir().beside_reserve(&path, store_files(&path, sealed)).await
        };
        let stored = store.await;
        if stored.is_err() && sealed.epochs.is_some() {
            self.state.borrow_mut().core.epochs.mark_dirty();
        }
        stored
    }

    /// Cuts a segment's file to its batches, durably.
    pub async fn cut_file(self: &Rc<Self>, base: Offset, bytes: u64) -> Result<(), StorageError> {
        let path = self.log_path(base);
        let file = self.shard.file(self, base, false).await?;
        file.set_len(bytes).await.map_err(StorageError::io(Action::Cut, &path))?;
        file.sync().await.map_err(StorageError::io(Action::Flush, &path))
    }
}

/// Stores the files of a segment of the partition at `path`. The snapshot is written last, because
/// it tells recovery that all other files exist. If a segment is stored a second time, its snapshot
/// already exists. The offset and time indexes then prove that the transaction index was written.
pub(crate) async fn store_files(path: &Path, sealed: &Sealed) -> Result<(), StorageError> {
    let base = sealed.segment.base;
    if let Some(text) = &sealed.epochs {
        write_file(path, names::EPOCHS, text.clone()).await?;
    }
    if !sealed.aborted.is_empty() {
        let name = segment_file(base, FileKind::TransactionIndex);
        write_file(path, &name, sealed.aborted.encode()).await?;
    }
    write_file(path, &segment_file(base, FileKind::OffsetIndex), sealed.index.encode()).await?;
    write_file(path, &segment_file(base, FileKind::TimeIndex), sealed.times.encode()).await?;
    write_file(path, &segment_file(sealed.next, FileKind::Snapshot), sealed.snapshot.clone()).await
}

impl crate::log::OpenLogState {
    /// Cancels storing these oldest segments. The next segment stores their leader epochs instead.
    pub fn forget_unstored(&mut self, bases: &[Offset]) {
        let gone = bases.iter().filter_map(|base| self.sealing.remove(base));
        let Some(epochs) = gone.filter_map(|sealed| sealed.epochs.clone()).last() else { return };
        match self.sealing.values_mut().next() {
            Some(next) => _ = Rc::make_mut(next).epochs.get_or_insert(epochs),
            None => self.core.epochs.mark_dirty(),
        }
    }

    /// The oldest segment that is flushed and not stored.
    fn next_to_store(&self) -> Option<Rc<Sealed>> {
        if !self.writer.is_open() {
            return None;
        }
        let (base, sealed) = self.sealing.first_key_value()?;
        (*base < self.writer.first_unflushed_segment()).then(|| sealed.clone())
    }
}
