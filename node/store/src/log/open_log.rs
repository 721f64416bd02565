//! The state that all tasks of one log share, and the log's steps in a group commit: the log is
//! queued, and then reported as durable or taken offline.

use std::cell::{Cell, RefCell};
use std::path::{Path, PathBuf};
use std::rc::Rc;
use std::sync::Arc;

use flowstone_log::writer::QueuedBatch;
use flowstone_log::{Activity, FileKind, names};
use flowstone_runtime::local::Semaphore;
use flowstone_types::{Offset, PartitionId};

use super::{LogState, OpenLogState, Watcher};
use crate::commit::Committer;
use crate::dir::LogDir;
use crate::disk::Disk;
use crate::error::StorageError;
use crate::read::DamageLines;
use crate::room::Room;
use crate::store::Shard;
use crate::tail::copy_if_commit_is_slow;
use crate::tasks::Tasks;
use crate::traffic::LogTraffic;

pub(crate) struct OpenLog {
    pub id: u64,
    pub shard: Rc<Shard>,
    /// The index of the log directory, and the partition's directory in it. A move changes both,
    /// while no task uses the log's files.
    pub dir: Cell<usize>,
    pub path: RefCell<Rc<Path>>,
    /// A committer for this log alone, as the metadata log has. `None` if the log directory's
    /// committer writes its groups.
    pub own_committer: Option<Rc<Committer>>,
    pub topic: Arc<str>,
    pub partition: PartitionId,
    pub watcher: Rc<dyn Watcher>,
    pub state: RefCell<OpenLogState>,
    pub tasks: Rc<Tasks>,
    /// Held by the task that rebuilds an index of this log.
    pub indexing: Semaphore,
    /// Limits the log lines about damage that readers have found.
    pub damage: DamageLines,
    /// The value of [`super::Log::stored_high_watermark`].
    pub stored_high_watermark: Offset,
    /// Whether the log is on its shard's list of changed logs.
    pub is_changed: Cell<bool>,
    pub traffic: Cell<LogTraffic>,
}

impl OpenLog {
    /// The index of the log's log directory.
    pub const fn dir(&self) -> usize {
        self.dir.get()
    }

    /// The state of the log directory that all shards share.
    pub fn log_dir(&self) -> &LogDir {
        &self.shard.config.dirs[self.dir()]
    }

    /// The partition's directory.
    pub fn path(&self) -> Rc<Path> {
        self.path.borrow().clone()
    }

    /// The state of the log directory that belongs to this shard.
    pub fn disk(&self) -> &Disk {
        &self.shard.disks[self.dir()]
    }

    /// Waits until `reached` is true of the log's state: see [`Tasks::until`].
    pub async fn until(&self, reached: impl Fn(&OpenLogState) -> bool) {
        self.tasks.until(|| reached(&self.state.borrow())).await;
    }

    /// Whether the log is suspended, because a truncation, a move or closing may be about to change
    /// its offsets and files. A suspended log reports nothing as durable, and notes nothing for a
    /// checkpoint.
    pub fn is_suspended(&self) -> bool {
        self.tasks.has(Activity::Suspend)
    }

    /// Starts the work that was held back while a truncation, a move or closing had suspended the
    /// log.
    pub fn resume(self: &Rc<Self>) {
        if self.is_suspended() {
            return;
        }
        self.state.borrow().assert_invariants();
        self.state.borrow_mut().writer.resume_if_idle();
        self.report();
        self.store_sealed();
        self.queue();
        self.retry_if_full(&mut self.state.borrow_mut());
    }

    /// Makes the committer try again later, if the log waits for disk space.
    pub fn retry_if_full(self: &Rc<Self>, state: &mut OpenLogState) {
        if matches!(state.writer.status(), LogState::Full)
            && !std::mem::replace(&mut state.group.is_queued, true)
        {
            self.committer().retry(self.clone());
        }
    }

    /// The committer that writes this log's groups.
    pub fn committer(&self) -> &Rc<Committer> {
        self.own_committer.as_ref().unwrap_or_else(|| &self.shard.committers[self.dir()])
    }

    /// The file of the segment at `base`.
    pub fn log_path(&self, base: Offset) -> PathBuf {
        self.file_path(base, FileKind::Log)
    }

    pub fn file_path(&self, base: Offset, kind: FileKind) -> PathBuf {
        self.path().join(names::segment_file(base, kind))
    }

    /// Queues a batch, whose offsets are assigned, for the next group.
    pub fn enqueue(&self, state: &mut OpenLogState, mut batch: QueuedBatch) {
        assert!(!state.truncations.is_cutting(), "a log takes no batch during a truncation");
        self.count_traffic(LogTraffic { operations: 1, bytes: batch.bytes.len() as u64 });
        state.room_waiting += batch.bytes.len();
        self.room(state).take(batch.bytes.len());
        copy_if_commit_is_slow(&mut batch, self.committer().running_since());
        state.writer.append(batch);
        state.touched = true;
    }

    /// The limit on waiting bytes in which this log counts. Logs in the page cache have their own,
    /// so that flushed logs on a stalled drive do not stop them.
    pub fn room(&self, state: &OpenLogState) -> &Room {
        let disk = self.disk();
        if state.writer.is_cached() { &disk.cached_room } else { &disk.room }
    }

    /// Takes all of the log's bytes out of that limit, so that they do not block other logs.
    pub fn release_room(&self, state: &mut OpenLogState) {
        let waiting = std::mem::take(&mut state.room_waiting);
        let in_flight = std::mem::take(&mut state.room_in_flight);
        self.room(state).give(waiting + in_flight);
    }

    /// Puts the log in its committer's queue, if it may join a group.
    pub fn queue(self: &Rc<Self>) {
        self.mark_changed();
        let mut state = self.state.borrow_mut();
        if state.writer.acknowledges_from_memory() {
            self.committer().report_soon(self, &mut state.group);
        }
        if !state.group.is_queued && state.writer.is_online() {
            self.committer().queue(self, &mut state);
        }
    }

    /// Whether the log has a committer of its own.
    pub const fn is_apart(&self) -> bool {
        self.own_committer.is_some()
    }

    /// Why the log's directory is offline, if it is.
    pub fn dir_failure(&self) -> Option<StorageError> {
        self.log_dir().failure()
    }

    /// Tells the watcher if the durable end moved.
    pub fn report(&self) {
        if let Some(error) = self.dir_failure() {
            // A write of another log or shard has failed in this log directory.
            self.go_offline(&error);
        }
        if self.is_suspended() {
            return;
        }
        let durable = self.state.borrow_mut().writer.acknowledge();
        if let Some(durable) = durable {
            self.watcher.durable(durable);
        }
    }

    /// Takes the log offline. If `error` is a failed write or flush, the whole log directory goes
    /// offline.
    pub fn fail(&self, error: &StorageError) {
        self.shard.fail_dir(self.dir(), error);
        self.go_offline(error);
    }

    /// Takes the log offline, because the content of its files is unknown after `error`. Batches
    /// that were not durable are dropped.
    pub fn go_offline(&self, error: &StorageError) {
        let mut state = self.state.borrow_mut();
        if !state.writer.is_open() {
            return;
        }
        if self.dir_failure().is_none() {
            tracing::error!(log = %self.path().display(), %error, "the partition is offline until the next start");
        }
        let kept = state.writer.fail(error.clone());
        state.tail.truncate(kept);
        let unwritten = state.writer.drop_unwritten();
        self.release_room(&mut state);
        drop(state);
        self.shard.unwritten.set(self.shard.unwritten.get().saturating_sub(unwritten));
        self.watcher.failed(error);
        self.tasks.notify(); // Wake a running move to another log directory, so that it gives up.
    }

    /// Notes this log's offsets for the next write of the checkpoint files. A deleted log notes
    /// nothing: those files are keyed by topic name, so a new topic of that name would get the
    /// offsets.
    pub fn note(&self) {
        let state = self.state.borrow();
        if matches!(state.writer.status(), LogState::Closed)
            || self.is_suspended()
            || state.truncations.has_failed()
        {
            return;
        }
        self.note_offsets(
            state.writer.ends().flushed(),
            state.stored_start(),
            state.high_watermark(),
        );
    }

    /// Notes these offsets: the recovery point, the log's start, the high watermark.
    pub fn note_offsets(&self, recovery_point: Offset, start: Offset, high_watermark: Offset) {
        let dir = self.log_dir();
        dir.note(&self.topic, self.partition.index, recovery_point, start, high_watermark);
        self.mark_changed(); // A truncation's offsets are temporary, so note them again later.
    }
}
