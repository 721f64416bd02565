//! Gives an open log to the store of another shard.
//!
//! First the log leaves this shard's journal, and writes directly to its segments. Then its commits
//! pause, and its state moves to the other shard, with the waiting batches. That step changes no
//! file, so a power loss leaves nothing half done.
//!
//! Invariants:
//! - No journal of this shard has records of the partition. The next owner could not keep a replay from undoing its truncations.
//! - No task of this shard refers to the log. The move waits for the end of the log's activities,
//!   and then takes the log out of its last reference. A log that is still in use stays on this
//!   shard.

use std::rc::Rc;

use flowstone_log::space::Claim;
use flowstone_log::writer::Writer;
use flowstone_log::{Activity, Log as Core};
use flowstone_runtime::{deadline, now};
use flowstone_types::{Instant, Offset, PartitionId};

use crate::cleaning::Cleaning;
use crate::damage::DamagedSegments;
use crate::error::StorageError;
use crate::gather::gather;
use crate::log::{Log, OpenLog, OpenLogState, Watcher};
use crate::opening::Identity;
use crate::store::Store;
use crate::tail::Tail;
use crate::tasks::Guard;
use crate::traffic::LogTraffic;

/// This much of a log's tail is copied to its next shard, for the readers at its end.
const TAIL_BYTES_MAX: usize = 128 << 10;

/// The progress of a log's move to another shard.
#[derive(Default)]
pub(crate) enum Departure {
    #[default]
    Stays,
    /// The log's commits go to its segments.
    AvoidsJournal,
    /// As `AvoidsJournal`, and no journal has the log's records.
    Prepared,
    /// As `Prepared`, and the log has no commits.
    Paused { _suspended: Guard },
}

/// A log between two shards.
pub struct DetachedLog {
    identity: Identity,
    state: MovingState,
    stored_high_watermark: Offset,
    traffic: LogTraffic,
}

/// The fields of a log's [`OpenLogState`] that move to another shard.
struct MovingState {
    core: Core,
    writer: Writer<StorageError>,
    tail: Tail,
    claim: Claim,
    high_watermark: Option<Offset>,
    is_home_durable: bool,
    touched: bool,
    cleaning: Cleaning,
    damaged: DamagedSegments,
    store_asked_below: Offset,
    unretired: Vec<Offset>,
}

impl MovingState {
    fn of(state: OpenLogState) -> Self {
        // The pattern has no `..`. So a new field does not compile until it is either moved, or
        // listed here as idle.
        let OpenLogState {
            core,
            writer,
            tail,
            claim,
            high_watermark,
            is_home_durable,
            touched,
            cleaning,
            damaged,
            store_asked_below,
            unretired,
            index_bytes: _,
            room_waiting: _,
            room_in_flight: _,
            has_background_task: _,
            sealing: _,
            truncations: _,
            moving: _,
            departure: _,
            group: _,
            write_back: _,
        } = state;
        Self {
            core,
            writer,
            tail,
            claim,
            high_watermark,
            is_home_durable,
            touched,
            cleaning,
            damaged,
            store_asked_below,
            unretired,
        }
    }

    /// The log's state on this shard.
    fn into_state(self) -> OpenLogState {
        OpenLogState {
            room_waiting: self.writer.queued_batches().map(|batch| batch.bytes.len()).sum(),
            tail: self.tail.copy_newest(TAIL_BYTES_MAX),
            claim: self.claim,
            high_watermark: self.high_watermark,
            is_home_durable: self.is_home_durable,
            touched: self.touched,
            cleaning: self.cleaning,
            damaged: self.damaged,
            store_asked_below: self.store_asked_below,
            unretired: self.unretired,
            ..OpenLogState::new(self.core, self.writer)
        }
    }
}

impl Store {
    /// Takes these logs out of the journal. Returns the logs that have left it by `until`. Each of
    /// them must then be detached, or resumed with [`Log::stay`].
    pub async fn prepare_to_detach(&self, logs: Vec<Log>, until: Instant) -> Vec<PartitionId> {
        let logs = gather(logs, |log| avoid_journal(log, until)).await;
        let logs = logs.into_iter().flatten().collect();
        gather(logs, |log| leave_journal(log, until)).await.into_iter().flatten().collect()
    }

    /// Pauses the commits of prepared logs. Waits for running commits until `until`.
    pub async fn pause_to_detach(&self, logs: Vec<Log>, until: Instant) {
        gather(logs, |Log(log)| pause(log, until)).await;
    }

    /// Waits until the paused logs among these have no more tasks, such as a read from disk. Gives
    /// up at `until`.
    pub async fn wait_for_tasks(&self, logs: Vec<Log>, until: Instant) {
        let paused = |log: &Log| matches!(log.0.state.borrow().departure, Departure::Paused { .. });
        for log in logs.into_iter().filter(paused) {
            let tasks = &log.0.tasks;
            deadline(until, tasks.until(|| tasks.has_only(Activity::Suspend))).await;
        }
    }

    /// Takes over a log of another shard. The log does nothing until [`Log::stay`].
    pub fn attach(&self, log: DetachedLog, watcher: Rc<dyn Watcher>) -> Log {
        let DetachedLog { identity, state, stored_high_watermark, traffic } = log;
        let state = state.into_state();
        let room_waiting = state.room_waiting;
        let log = self.new_log(identity, state, stored_high_watermark, watcher, false);
        self.0.logs.borrow_mut().insert(log.0.id, log.clone());
        log.0.room(&log.0.state.borrow()).take(room_waiting);
        log.0.follow_cleanup_policy();
        log.0.follow_damage();
        log.0.count_traffic(traffic);
        self.0.tail_used(&log.0);
        log
    }
}

impl Log {
    /// Resumes the log on this shard.
    pub fn stay(&self) {
        let departure = std::mem::take(&mut self.0.state.borrow_mut().departure);
        drop(departure);
        resume(&self.0);
    }

    /// Whether the log is paused, and only the store and this value refer to it.
    pub fn may_detach(&self) -> bool {
        let state = self.0.state.borrow();
        matches!(state.departure, Departure::Paused { .. })
            && Rc::strong_count(&self.0) == 2
            && is_healthy(&self.0)
            && state.writer.unwritten_bytes() == 0
            && state.sealing.is_empty()
            && state.writer.has_only_batches()
    }

    /// Takes the log out of its store. [`Log::may_detach`] must allow it.
    pub fn detach(self) -> DetachedLog {
        assert!(self.may_detach(), "a log is detached only at rest");
        assert!(
            !self.0.committer().journal.refers_to(&self.0),
            "a log leaves the journal before it leaves its shard"
        );
        let shard = self.0.shard.clone();
        self.0.committer().journal.segments_removed(); // Its old frames must not outlast retention on the other shard.
        shard.logs.borrow_mut().remove(&self.0.id);
        shard.forget_log(self.0.id);
        let log = Rc::into_inner(self.0).expect("nothing else refers to it");
        log.release_room(&mut log.state.borrow_mut());
        let identity = Identity {
            dir: log.dir(),
            path: log.path().to_path_buf(),
            topic: log.topic,
            id: log.partition,
        };
        let state = log.state.into_inner();
        shard.active_indexes.set(shard.active_indexes.get() - state.index_bytes);
        DetachedLog {
            identity,
            state: MovingState::of(state),
            stored_high_watermark: log.stored_high_watermark,
            traffic: log.traffic.get(),
        }
    }
}

fn is_healthy(log: &OpenLog) -> bool {
    log.state.borrow().writer.is_online() && !log.shard.closed.get()
}

/// Whether the log is healthy, and has no long-running task.
fn may_leave(log: &OpenLog) -> bool {
    let lasting =
        [Activity::Pass, Activity::Repair, Activity::Move, Activity::Retention, Activity::Suspend];
    is_healthy(log) && !lasting.into_iter().any(|activity| log.tasks.has(activity))
}

fn resume(log: &Rc<OpenLog>) {
    if log.state.borrow().writer.is_open() {
        log.resume();
    }
}

/// Returns the log once none of its batches is on the way to the journal.
async fn avoid_journal(log: Log, until: Instant) -> Option<Log> {
    if !may_leave(&log.0) {
        return None;
    }
    let has_ended = deadline(until, log.0.tasks.begin(Activity::Suspend)).await.is_some();
    if has_ended {
        log.0.state.borrow_mut().departure = Departure::AvoidsJournal;
    }
    resume(&log.0);
    has_ended.then_some(log)
}

async fn leave_journal(log: Log, until: Instant) -> Option<PartitionId> {
    let is_wanted = || now() < until && is_healthy(&log.0);
    let release = async {
        for committer in &log.0.shard.committers {
            committer.journal.release_deleted(log.id(), is_wanted).await?;
        }
        log.0.committer().journal.release_below(&log.0, Offset(i64::MAX), is_wanted).await
    };
    let is_released = release.await.is_ok();
    let departure = if is_released { Departure::Prepared } else { Departure::Stays };
    log.0.state.borrow_mut().departure = departure;
    is_released.then(|| log.id())
}

async fn pause(log: Rc<OpenLog>, until: Instant) {
    if !matches!(log.state.borrow().departure, Departure::Prepared) || !may_leave(&log) {
        return;
    }
    let Some(guard) = deadline(until, log.tasks.begin(Activity::Suspend)).await else { return };
    if is_healthy(&log) && log.state.borrow().writer.unwritten_bytes() == 0 {
        log.committer().forget(&log);
        log.disk().write_back.forget(&log);
        log.state.borrow_mut().departure = Departure::Paused { _suspended: guard };
    }
}
