//! One open log: appending, and queries that need no I/O.

mod open_log;
mod state;

use std::path::Path;
use std::rc::Rc;
use std::sync::Arc;

use bytes::Bytes;
use flowstone_batch::{BatchHeader, Checked, Origin};
use flowstone_log::writer::{QueuedBatch, Status};
use flowstone_log::{ActiveProducer, Activity, Duplicate, LogConfig, Placed};
use flowstone_types::{Instant, LeaderEpoch, Offset, PartitionId, Timestamp, Uuid};

use crate::error::{AppendError, StorageError};

pub(crate) use open_log::OpenLog;
pub(crate) use state::OpenLogState;

/// The owner of a log, which is told when batches are durable, and when the log fails. The log
/// holds no borrow during these calls, so a watcher may append and read.
pub trait Watcher {
    /// Everything below `end` meets the log's durability mode. `end` only grows.
    fn durable(&self, end: Offset);
    /// A write or flush has failed in the log's directory. The log accepts no more appends or
    /// reads.
    fn failed(&self, error: &StorageError);
    /// The disk is full. Waiting batches are written once there is space. A producer that cannot
    /// wait may be told that the outcome is unknown.
    fn stalled(&self, _error: &StorageError) {}
    /// The log refuses a batch, because too many batches of other logs wait for space on its disk.
    /// This is called during the append.
    fn refused_for_space(&self) {}
    /// The log has moved to another log directory: see [`Log::move_to`].
    fn moved(&self) {}
    /// Retention or [`Log::advance_log_start`] has raised the log start offset.
    fn start_raised(&self) {}
    /// The index files of a sealed segment were stored.
    fn segment_stored(&self) {}
    /// A segment is damaged, and [`Log::repair`] should be called. This call is repeated with each
    /// tick while the repair is due.
    fn repair_due(&self) {}
    /// Whether the partition has other replicas. This is asked while the log is opened.
    fn is_replicated(&self) -> bool {
        false
    }
    /// Whether another replica may have the batches that are damaged here.
    fn may_be_repaired(&self) -> bool {
        false
    }
}

/// Where an appended batch is.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Appended {
    /// Its first offset.
    pub base_offset: Offset,
    /// Its last offset. Acknowledge once `durable_end` is above it.
    pub last_offset: Offset,
    /// The time of the append, on a LogAppendTime topic.
    pub log_append_time: Option<Timestamp>,
    /// The log's first offset.
    pub log_start: Offset,
    /// Whether the log had the batch already, because an idempotent producer has retried it.
    pub duplicate: bool,
}

/// Whether a log takes writes.
pub type LogState = Status<StorageError>;

/// An open log. Clones are the same log.
#[derive(Clone)]
pub struct Log(pub(crate) Rc<OpenLog>);

impl Log {
    /// Assigns the offsets of a checked batch, and queues it for the next group commit. This never
    /// waits, so batches are in the log in the order of the calls. `epoch` is the leader's epoch.
    pub fn append(
        &self,
        batch: Checked,
        origin: Origin,
        epoch: LeaderEpoch,
        now: Timestamp,
    ) -> Result<Appended, AppendError> {
        self.takes()?;
        let mut state = self.0.state.borrow_mut();
        let placed = match state.core.append(&batch.header, origin, epoch, now)? {
            flowstone_log::Appended::Placed(placed) => placed,
            flowstone_log::Appended::Duplicate(known) => return Ok(state.retried(&batch, known)),
        };
        let Checked { header, bytes, log_append_time, .. } = batch;
        let base_offset = placed.base_offset;
        let last_offset = placed.last_offset;
        let log_start = state.core.start();
        drop(state);
        self.write_placed(bytes, placed, epoch, header.attributes.is_control());
        Ok(Appended { base_offset, last_offset, log_append_time, log_start, duplicate: false })
    }

    /// Begins to load the state that an append needs into the processor's cache.
    #[inline]
    pub fn prefetch(&self) {
        flowstone_runtime::prefetch(&*self.0);
    }

    /// Notes that the leader has refused a batch temporarily. No later batch of its producer is
    /// appended before it.
    pub fn note_refusal(&self, header: &BatchHeader, epoch: LeaderEpoch) {
        self.0.state.borrow_mut().core.note_refusal(header, epoch);
    }

    /// Calls `look` with the base offset, leader epoch and bytes of each batch that waits for the
    /// next group commit. The simulator uses this.
    pub fn show_waiting(&self, mut look: impl FnMut(Offset, LeaderEpoch, &[u8])) {
        for batch in self.0.state.borrow().writer.queued_batches() {
            look(batch.base, batch.epoch, &batch.bytes);
        }
    }

    /// Queues a batch whose offsets the leader has just assigned.
    pub(crate) fn write_placed(
        &self,
        bytes: Bytes,
        placed: Placed,
        epoch: LeaderEpoch,
        is_control: bool,
    ) {
        let mut state = self.0.state.borrow_mut();
        if let Some(sealed) = placed.sealed {
            state.seal(*sealed);
        }
        let base = placed.base_offset;
        let last = placed.last_offset;
        let batch = QueuedBatch { bytes, previous_end: base, base, last, epoch, is_control };
        self.0.enqueue(&mut state, batch);
        self.0.count_indexes(&mut state);
        drop(state);
        self.0.queue();
    }

    /// The offsets of this batch, if the log has it already because an idempotent producer retries.
    /// A retry needs no append, so it is answered even while appends are refused.
    pub fn find(&self, batch: &Checked, origin: Origin) -> Option<Appended> {
        let state = self.0.state.borrow();
        state.core.find(&batch.header, origin).map(|known| state.retried(batch, known))
    }

    /// Whether the log's disk would accept a batch now. The error says why not.
    pub fn takes(&self) -> Result<(), AppendError> {
        self.can_write()?;
        if self.is_behind_backlog() {
            self.0.watcher.refused_for_space();
            return Err(AppendError::DiskFull);
        }
        Ok(())
    }

    /// Whether too many batches wait for space on the log's disk. The metadata log has space of its
    /// own, because it must record the deletions that free the disk.
    fn is_behind_backlog(&self) -> bool {
        self.0.disk().backlog.is_at_limit() && !self.0.is_apart()
    }

    /// Whether the log's own writes succeed. The error says why not.
    pub(crate) fn can_write(&self) -> Result<(), AppendError> {
        if self.0.shard.closed.get() {
            return Err(AppendError::Closed); // Logs are being closed.
        }
        if let Some(error) = self.0.dir_failure() {
            return Err(AppendError::Offline(error));
        }
        let state = self.0.state.borrow();
        match state.writer.status() {
            LogState::Online if !state.truncations.is_cutting() => Ok(()),
            LogState::Online | LogState::Full => Err(AppendError::DiskFull),
            LogState::Failed(error) => Err(AppendError::Offline(error.clone())),
            LogState::Closed => Err(AppendError::Closed),
        }
    }

    /// Waits until there is room for another batch: the bytes that wait for this log's directory
    /// are below their limit. Call this before each append. Returns `false` if the disk hangs.
    pub async fn room(&self) -> bool {
        let room = self.0.room(&self.0.state.borrow());
        room.wait(self.0.log_dir().progress()).await
    }

    /// Whether [`Log::room`] would return `true` at once.
    pub fn has_room(&self) -> bool {
        self.0.room(&self.0.state.borrow()).has_room()
    }

    /// When the log's disk stalled, if the bytes that wait for that disk are at their limit.
    /// Otherwise `None`.
    pub fn no_room_since(&self) -> Option<Instant> {
        self.0.room(&self.0.state.borrow()).stalled_since(self.0.log_dir().progress())
    }

    /// The first offset that may be read.
    pub fn log_start(&self) -> Offset {
        self.0.state.borrow().core.start()
    }

    /// The offset that the next record gets. For a failed log, the end of its durable records.
    pub fn log_end(&self) -> Offset {
        self.0.state.borrow().readable()
    }

    /// Everything below this offset meets the log's durability mode.
    pub fn durable_end(&self) -> Offset {
        let state = self.0.state.borrow();
        state.truncations.bound(state.writer.ends().durable())
    }

    /// The size of the log's batches, in bytes.
    pub fn size(&self) -> u64 {
        self.0.state.borrow().core.bytes()
    }

    /// The number of segments, including the active one.
    pub fn segment_count(&self) -> usize {
        self.0.state.borrow().core.sealed().len() + 1
    }

    /// Whether the log takes writes.
    pub fn state(&self) -> LogState {
        match self.0.state.borrow().writer.status() {
            LogState::Online if self.is_behind_backlog() => LogState::Full,
            status => status.clone(),
        }
    }

    /// Kafka's `endOffsetFor`: the largest epoch not above `epoch` and where it ended.
    pub fn epoch_end_offset(&self, epoch: LeaderEpoch) -> (LeaderEpoch, Offset) {
        let state = self.0.state.borrow();
        state.core.epochs.end_of(epoch, state.core.end())
    }

    /// The epoch in which the batch at `offset` was written; -1 if unknown.
    pub fn epoch_of(&self, offset: Offset) -> LeaderEpoch {
        self.0.state.borrow().core.epochs.of(offset)
    }

    /// The epoch of the newest batch; `None` in an empty log.
    pub fn latest_epoch(&self) -> Option<LeaderEpoch> {
        self.0.state.borrow().core.epochs.latest()
    }

    /// Takes the log offline until the next start. Its files stay.
    pub fn take_offline(&self, why: &StorageError) {
        self.0.go_offline(why);
    }

    /// Applies new topic configs.
    pub fn reconfigure(&self, config: Arc<LogConfig>) {
        let mut state = self.0.state.borrow_mut();
        state.writer.reconfigure(&config);
        state.core.reconfigure(config);
        drop(state);
        self.0.follow_cleanup_policy();
        self.0.queue(); // A stronger durability mode may require a flush.
    }

    /// The current configs.
    pub fn config(&self) -> Arc<LogConfig> {
        self.0.state.borrow().core.config().clone()
    }

    /// The idempotent producers that are remembered.
    pub fn producers(&self) -> Vec<ActiveProducer> {
        self.0.state.borrow().core.producers.active().collect()
    }

    /// Notes that the log's topic replaces a deleted one of the same name. Idempotent producers may
    /// continue their sequence numbers.
    pub fn follow_deleted_topic(&self) {
        self.0.state.borrow_mut().core.producers.follow_deleted_topic();
    }

    /// The id of the log's log directory.
    pub fn directory_id(&self) -> Uuid {
        self.0.log_dir().directory_id()
    }

    /// The partition's directory.
    pub fn path(&self) -> Rc<Path> {
        self.0.path()
    }

    /// The name of the log's topic.
    pub fn topic(&self) -> &Arc<str> {
        &self.0.topic
    }

    /// The log's partition.
    pub fn id(&self) -> PartitionId {
        self.0.partition
    }

    /// Raises the log start offset to `to` (DeleteRecords), but not beyond the durable and
    /// committed records. Returns the new log start offset. Unlike in Kafka, that offset is on
    /// stable storage when this returns.
    pub async fn advance_log_start(&self, to: Offset) -> Result<Offset, StorageError> {
        self.0.tasks.until(|| !self.0.is_suspended()).await;
        // A tiered log also stores its log start offset in a file of its own. A write of that file
        // may be in progress with the old offset.
        let is_in_file = self.has_remote_part()
            || (self.config().is_tiered && self.0.tasks.has(Activity::Tombstones));
        let start = {
            let mut state = self.0.state.borrow_mut();
            if matches!(state.writer.status(), LogState::Closed) || self.0.shard.closed.get() {
                return Err(StorageError::Closed);
            }
            let committed = state.committed();
            state.core.advance_start(to, committed)
        };
        self.0.note();
        self.0.watcher.start_raised();
        if is_in_file {
            Box::pin(crate::tiered::store_remote_part(&self.0, Offset::ZERO)).await?;
        }
        let dir = self.0.log_dir();
        dir.with_reserve(async || dir.checkpoint().await).await?;
        if dir.is_full() {
            self.0.disk().next_retention.set(flowstone_runtime::now());
        }
        Ok(start)
    }
}

impl OpenLogState {
    /// The result of an append for a batch that the log has already.
    fn retried(&self, batch: &Checked, known: Duplicate) -> Appended {
        Appended {
            base_offset: known.base_offset,
            last_offset: known.last_offset,
            log_append_time: batch.log_append_time.map(|_| known.timestamp),
            log_start: self.core.start(),
            duplicate: true,
        }
    }
}
