//! What all tasks of one log share, and its way through the group commits: it is queued, reported as durable, or taken offline.

use std::cell::{Cell, RefCell};
use std::path::{Path, PathBuf};
use std::rc::Rc;
use std::sync::Arc;

use flowstone_log::{Activity, Durability, FileKind, names};
use flowstone_runtime::local::Semaphore;
use flowstone_types::{Offset, PartitionId};

use super::{Health, Pending, State, Watcher};
use crate::commit::Committer;
use crate::dir::LogDir;
use crate::disk::Disk;
use crate::error::StorageError;
use crate::read::DamageLines;
use crate::store::Shard;
use crate::tail::Waiting;
use crate::tasks::Tasks;
use crate::traffic::LogTraffic;

pub(crate) struct Inner {
    pub id: u64,
    pub shard: Rc<Shard>,
    /// Its log directory, and its own directory there. A move changes both, while nobody uses its files.
    pub dir: Cell<usize>,
    pub path: RefCell<Rc<Path>>,
    /// Who writes its groups, if that is not the committer of its log directory.
    pub own_committer: Option<Rc<Committer>>,
    pub topic: Arc<str>,
    pub partition: PartitionId,
    pub watcher: Rc<dyn Watcher>,
    pub state: RefCell<State>,
    pub tasks: Rc<Tasks>,
    /// Held by whoever builds an index of it anew.
    pub indexing: Semaphore,
    /// Lines about damage that readers found.
    pub damage: DamageLines,
    /// As [`super::Log::stored_high_watermark`] tells it.
    pub stored_high_watermark: Offset,
    /// Whether it is among the changed logs of its shard.
    pub is_changed: Cell<bool>,
    pub traffic: Cell<LogTraffic>,
}

impl Inner {
    /// Its log directory.
    pub const fn dir(&self) -> usize {
        self.dir.get()
    }

    /// What all shards share of its log directory.
    pub fn log_dir(&self) -> &LogDir {
        &self.shard.config.dirs[self.dir()]
    }

    /// Its own directory.
    pub fn path(&self) -> Rc<Path> {
        self.path.borrow().clone()
    }

    /// Its shard's part of its log directory.
    pub fn disk(&self) -> &Disk {
        &self.shard.disks[self.dir()]
    }

    /// Returns once `reached`: see [`Tasks::until`].
    pub async fn until(&self, reached: impl Fn(&State) -> bool) {
        self.tasks.until(|| reached(&self.state.borrow())).await;
    }

    /// Whether its ends and its files may be about to change. Nothing is reported or noted meanwhile.
    pub fn is_suspended(&self) -> bool {
        self.tasks.has(Activity::Suspend)
    }

    /// Starts the work that a suspension has held back.
    pub fn resume(self: &Rc<Self>) {
        if self.is_suspended() {
            return;
        }
        self.state.borrow().assert_invariants();
        self.state.borrow_mut().has_all();
        self.report();
        self.store_sealed();
        self.queue();
        self.retry_if_full(&mut self.state.borrow_mut());
    }

    /// Has the committer try again later, if the log waits for space.
    pub fn retry_if_full(self: &Rc<Self>, state: &mut State) {
        if matches!(state.health, Health::Full)
            && !std::mem::replace(&mut state.group.is_queued, true)
        {
            self.committer().retry(self.clone());
        }
    }

    /// Who writes its groups.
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

    /// Queues a batch, which has its place, for the next group.
    pub fn enqueue(&self, state: &mut State, batch: Waiting) {
        let (base, records) = (batch.base, batch.last.0 - batch.base.0 + 1);
        self.count_traffic(LogTraffic { operations: 1, bytes: batch.bytes.len() as u64 });
        state.room_waiting += batch.bytes.len();
        self.disk().room.take(batch.bytes.len());
        state.pending.push_back(Pending::Batch(batch.behind(self.committer().running_since())));
        state.touched = true;
        state.unflushed.records += records;
        let config = state.core.config();
        if config.durability != Durability::Flushed
            && state.unflushed.records >= config.flush_messages
        {
            state.unflushed.last_barrier = Some(base);
            state.unflushed.barrier.get_or_insert(base);
        }
        let durable = state.durable_now();
        state.ends.raise_durable(durable);
    }

    /// Puts the log in its committer's queue, if it may join a group.
    pub fn queue(self: &Rc<Self>) {
        self.mark_changed();
        let mut state = self.state.borrow_mut();
        if state.core.config().durability == Durability::Memory {
            self.committer().report_soon(self, &mut state.group);
        }
        if !state.group.is_queued && matches!(state.health, Health::Online) {
            self.committer().queue(self, &mut state);
        }
    }

    /// Whether its committer works for no other log.
    pub const fn is_apart(&self) -> bool {
        self.own_committer.is_some()
    }

    /// Why its directory is offline, if it is.
    pub fn dir_failure(&self) -> Option<StorageError> {
        self.log_dir().failure()
    }

    /// Tells the watcher if the durable end moved.
    pub fn report(&self) {
        if let Some(error) = self.dir_failure() {
            self.go_offline(&error); // Another shard's write failed, or another file's.
        }
        let mut state = self.state.borrow_mut();
        if !state.goes_on() || self.is_suspended() {
            return;
        }
        let durable = state.durable_now();
        state.ends.raise_durable(durable);
        let Some(durable) = state.ends.report() else { return };
        drop(state);
        self.watcher.durable(durable);
    }

    /// Takes the log offline, and its directory where a write or flush failed.
    pub fn fail(&self, error: &StorageError) {
        self.shard.fail_dir(self.dir(), error);
        self.go_offline(error);
    }

    /// Takes the log offline: it is not known what the disk holds. Batches that were not durable are dropped.
    pub fn go_offline(&self, error: &StorageError) {
        let mut state = self.state.borrow_mut();
        if !state.goes_on() {
            return;
        }
        if self.dir_failure().is_none() {
            tracing::error!(log = %self.path().display(), %error, "the partition is offline until the next start");
        }
        let durable = state.stable().max(match state.core.config().durability {
            Durability::Flushed => Offset::ZERO,
            Durability::Written | Durability::Memory => state.ends.written(),
        });
        state.ends.fail(durable);
        state.tail.truncate(durable);
        state.pending.clear();
        let unwritten = state.give_up_built();
        state.health = Health::Failed(error.clone());
        let waiting =
            std::mem::take(&mut state.room_waiting) + std::mem::take(&mut state.room_in_flight);
        drop(state);
        self.disk().room.give(waiting);
        self.shard.unwritten.set(self.shard.unwritten.get().saturating_sub(unwritten));
        self.watcher.failed(error);
        self.tasks.notify(); // Its move ends.
    }

    /// Notes this log's offsets for the next checkpoint. Not those of a deleted log: the next topic of its name would
    /// get them.
    pub fn note(&self) {
        let state = self.state.borrow();
        if matches!(state.health, Health::Closed)
            || self.is_suspended()
            || state.truncations.has_failed()
        {
            return;
        }
        self.note_offsets(state.ends.flushed(), state.stored_start(), state.high_watermark());
    }

    /// Notes these offsets: the recovery point, the log's start, the high watermark.
    pub fn note_offsets(&self, recovery_point: Offset, start: Offset, high_watermark: Offset) {
        let dir = self.log_dir();
        dir.note(&self.topic, self.partition.index, recovery_point, start, high_watermark);
        self.mark_changed(); // A truncation notes other offsets than the log has in the end.
    }
}
