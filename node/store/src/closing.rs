//! Closes one log when its topic is deleted, or all logs when the shard stops.

use std::rc::Rc;

use flowstone_log::{Activity, Sealed};
use flowstone_runtime::{now, wall_clock};
use flowstone_types::millis;

use crate::disk::AT_ONCE;
use crate::error::StorageError;
use crate::gather::gather_bounded;
use crate::log::{Log, LogState, OpenLog, OpenLogState};
use crate::store::Store;
use crate::tail::Tail;
use crate::undelete;

impl Store {
    /// Closes a log and deletes its directory. The directory is renamed at once, and removed after
    /// `file.delete.delay.ms`. Any number of deletions may be requested at once, but only a few run
    /// at a time. The next log of this name waits for the deletion. If a shutdown interrupts a
    /// deletion, the next start finishes it.
    pub async fn delete(&self, log: Log) -> Result<(), StorageError> {
        self.delete_or_keep(log, None).await.map(drop)
    }

    /// As `delete`, but with `keep_free_percent`, the directory is kept for an undelete if the log
    /// is online and its volume has that much free space. Returns whether the directory is kept.
    pub async fn delete_or_keep(
        &self,
        log: Log,
        keep_free_percent: Option<i32>,
    ) -> Result<bool, StorageError> {
        let shard = &self.0;
        let inner = &log.0;
        let _permit = inner.disk().deleting.acquire().await;
        let mut keeps = false;
        if let Some(percent) = keep_free_percent {
            keeps = !shard.closed.get() && undelete::prepare_to_keep(inner, percent).await;
            if shard.closed.get() {
                return Err(StorageError::Closed); // The shutdown flushes the log, and the next start keeps it.
            }
        }
        inner.close().await;
        inner.committer().journal.keep_deleted(inner).await;
        let dir = inner.log_dir();
        if keep_free_percent.is_some() {
            dir.needs_recovery(&inner.topic, inner.partition.index);
        }
        if shard.closed.get() {
            return Err(StorageError::Closed);
        }
        shard.logs.borrow_mut().remove(&inner.id);
        inner.committer().journal.deleted(inner);
        let is_kept = keeps && undelete::keep(inner).await;
        let given_up = if is_kept { Ok(()) } else { self.give_up(&log).await };
        dir.release(&inner.topic, inner.partition.index);
        given_up.map(|()| is_kept)
    }

    /// Renames the directory of a closed log for removal.
    async fn give_up(&self, log: &Log) -> Result<(), StorageError> {
        let shard = &self.0;
        let inner = &log.0;
        let delay = millis(log.config().file_delete_delay_ms);
        let dir = inner.log_dir();
        dir.forget(&inner.topic, inner.partition.index);
        let retired = dir.retire(&inner.path(), &inner.topic, inner.partition.index).await;
        // If the rename fails, the next log of this name finds the directory, and renames it as
        // stray.
        let retired = retired.inspect_err(|_| dir.adopt(&inner.topic, inner.partition.index))?;
        if let Err(error) = dir.sync().await {
            shard.fail_dir(inner.dir(), &error);
            return Err(error);
        }
        inner.disk().checkpoint_due.set(true);
        match retired {
            Some(path) => inner.disk().retired.borrow_mut().push((now().after(delay), path)),
            None => inner.committer().journal.segments_removed(),
        }
        Ok(())
    }

    /// Flushes and closes every log. The files are cut to size, and the indexes, producer snapshots
    /// and epochs are stored. No append is accepted after this call. A disk that keeps failing
    /// causes an error soon. After `Ok` on every shard, [`crate::LogDir::close`] may mark the
    /// shutdown as clean.
    pub async fn shutdown(&self) -> Result<(), StorageError> {
        let shard = &self.0;
        shard.closed.set(true);
        let logs: Vec<Log> = shard.logs.borrow().values().cloned().collect();
        let at_once = AT_ONCE.min(shard.config.open_files_max);
        let close = |log: Log| async move { log.0.close_cleanly().await };
        let results = gather_bounded(logs.clone(), at_once, close).await;
        for (at, committer) in shard.committers.iter().enumerate() {
            committer.stop();
            let mut of_dir = logs.iter().zip(&results).filter(|(log, _)| log.0.dir() == at);
            committer.journal.close(of_dir.all(|(_, result)| result.is_ok())).await;
        }
        shard.logs.borrow_mut().clear();
        for Log(log) in &logs {
            log.log_dir().release(&log.topic, log.partition.index);
        }
        shard.files.borrow_mut().forget(|_| true);
        results.into_iter().collect()
    }
}

impl OpenLog {
    /// Stops accepting batches, and returns once no task works on this log.
    async fn close(&self) {
        {
            let mut state = self.state.borrow_mut();
            let waiting = std::mem::take(&mut state.room_waiting);
            state.writer.close();
            self.room(&state).give(waiting);
        }
        self.tasks.notify(); // Tasks that wait for the log's next write give up.
        let _closing = self.tasks.begin(Activity::Close).await;
        let _suspended = self.tasks.begin(Activity::Suspend).await;
        let _exclusive = self.tasks.begin(Activity::Exclusive).await;
        self.release_space();
        let unwritten = self.state.borrow_mut().writer.drop_unwritten();
        self.shard.unwritten.set(self.shard.unwritten.get().saturating_sub(unwritten));
        self.disk().write_back.forget(self);
        self.shard.forget_log(self.id);
        let indexes = std::mem::take(&mut self.state.borrow_mut().index_bytes);
        self.shard.active_indexes.set(self.shard.active_indexes.get() - indexes);
        self.state.borrow_mut().tail = Tail::default();
        if self.is_apart() {
            self.committer().stop();
        }
    }

    /// Writes and flushes the waiting batches, stores the state of a clean shutdown, and closes the
    /// log.
    async fn close_cleanly(self: Rc<Self>) -> Result<(), StorageError> {
        let is_taken =
            |state: &OpenLogState| !state.writer.has_queued() || !state.writer.is_online();
        let is_idle =
            || self.tasks.may_begin(Activity::Commit) && !self.tasks.has(Activity::Allocate);
        self.until(|state| is_taken(state) && is_idle()).await;
        let result = match self.state.borrow().writer.status() {
            LogState::Online => Ok(()),
            LogState::Full => Err(StorageError::DiskFull(self.path().to_path_buf())),
            LogState::Failed(error) => Err(error.clone()),
            LogState::Closed => return Ok(()),
        };
        let store = async {
            result?;
            self.write().await?;
            self.flush_ended().await?;
            self.store_sealed_at_last().await?;
            self.check_flush()?;
            self.store_active().await
        };
        let result = store.await;
        // An earlier failure was already handled. At the end of a move, that failure may have been
        // in another directory.
        let has_failed = matches!(self.state.borrow().writer.status(), LogState::Failed(_));
        if let Err(error) = &result
            && !has_failed
        {
            self.shard.fail_dir(self.dir(), error);
        }
        self.note();
        self.close().await;
        result
    }

    /// Stores the active segment as if it were sealed.
    async fn store_active(self: &Rc<Self>) -> Result<(), StorageError> {
        let sealed = {
            let mut state = self.state.borrow_mut();
            if !state.touched {
                return Ok(()); // The last shutdown stored the segment, or it was never written.
            }
            let end = state.core.end();
            let active = state.core.active().clone();
            let aborted = active.aborted.clone();
            let (segment, index, times) = active.seal(wall_clock());
            let snapshot = state.core.producers.snapshot();
            let epochs = state.core.epochs.take_dirty();
            Sealed { segment, index, times, aborted, next: end, snapshot, epochs }
        };
        if self.state.borrow().writer.ends().is_flush_needed() {
            self.flush().await?;
        }
        if sealed.segment.bytes > 0 {
            self.store_segment(&sealed).await?;
        }
        Ok(())
    }
}
