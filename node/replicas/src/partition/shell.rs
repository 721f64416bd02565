//! Holds the replica of a partition, and performs its effects.
//!
//! `flowstone_partition` decides. Its inputs come from the store's committer, from requests, from other nodes and from
//! the clock.
//!
//! Invariant: the replica gets no input before the effects of the previous input are done. An
//! effect that needs the disk takes time. Until it is done, all inputs that change the replica
//! wait.

use super::acks::{Awaited, CommitWait, Replication, Wanted};
use super::truncated;
use crate::fetch::watch::Watches;
use crate::replication::work::{Class, Source, Work};
use crate::wakes::Wake;
use bytes::Bytes;
use flowstone_base::throttles::Throttles;
use flowstone_log::{ProducerState, RemotePart};
use flowstone_partition::{
    Acks, Changes, Compacted, Effect, EpochCache, EpochEnd, LogEnds, On, Refused, Replica, Role,
    Rules, WhyCopyAgain,
};
use flowstone_remote::RemoteLog;
use flowstone_runtime::{now, spawn, wall_clock};
use flowstone_store::{AppendError, CopyError, Log, LogState, StorageError, Watcher};
use flowstone_types::{Instant, LeaderEpoch, NodeId, Offset, PartitionId};
use std::cell::{Cell, OnceCell, Ref, RefCell};
use std::fmt::Display;
use std::pin::Pin;
use std::rc::{Rc, Weak};
use tracing::{info, warn};

/// A follower stops fetching a partition while this many of its bytes are not durable. Otherwise
/// one partition could use up the log directory's limit on unwritten bytes.
const UNFLUSHED_BYTES_MAX: usize = 4 << 20;

pub use super::acks::Ack;

/// The pure state of a replica, which makes the decisions.
pub type Core = Replica<Ack, Wake>;
/// The actions that the replica asks its shell to perform.
pub type Effects = Vec<Effect<Ack, Wake>>;
type Input = Box<dyn FnOnce(&mut Core, &mut Effects)>;

/// A replica and its effects. It is the watcher of the partition's log.
pub struct Shell {
    this: Weak<Self>,
    id: PartitionId,
    replica: RefCell<Core>,
    /// The effects of the current input. The list is empty between two inputs, and is kept to reuse
    /// its memory.
    effects: RefCell<Effects>,
    /// The log, while the partition exists. The reference is weak, because the log holds this shell
    /// as its watcher.
    log: OnceCell<Weak<Log>>,
    /// Inputs that wait for the end of disk work. `None` if no disk work is under way.
    held: RefCell<Option<Vec<Input>>>,
    /// When the shard's clock calls [`Shell::tick`].
    alarm: Cell<Instant>,
    /// Whether the partition is on the shard's list of partitions that wait for followers.
    pub(super) is_listed: Cell<bool>,
    /// Whether the partition had other replicas when its log was opened.
    pub is_replicated: Cell<bool>,
    /// The fetcher that was last asked to fetch this replica.
    source: Cell<Option<Source>>,
    /// The fetches that want to know of the next change.
    pub(super) watches: RefCell<Watches>,
    pub(super) replication: RefCell<Replication>,
    pub(super) remote: OnceCell<Rc<RemoteLog>>,
    /// Set if a follower skips the records in tiered storage: their description and their producer
    /// state. The [`Effect::StartAt`] of the current input starts the new log after them.
    pub(super) skipped: Cell<Option<Box<(RemotePart, ProducerState)>>>,
    pub(super) work: Rc<Work>,
}

/// A leader epoch, and batches from the leader that this follower is to append. No batch may have a
/// later epoch.
type Copying = (LeaderEpoch, Bytes);

/// An effect that needs the disk.
type DiskWork = Pin<Box<dyn Future<Output = Result<(), StorageError>>>>;

/// Gives the replica access to the epochs of a log.
pub struct EpochsOf<'a>(pub &'a Log);

impl EpochCache for EpochsOf<'_> {
    fn end_of(&self, epoch: LeaderEpoch) -> Option<EpochEnd> {
        let (epoch, end) = self.0.epoch_end_offset(epoch);
        (epoch.0 >= 0 && end.0 >= 0).then_some(EpochEnd { epoch, end })
    }

    fn latest(&self) -> Option<LeaderEpoch> {
        self.0.latest_epoch()
    }
}

impl Shell {
    /// Creates the replica of broker `me`, before its log is open. The replica queues its requests
    /// to other tasks, such as fetches and ISR changes, in `work`.
    pub fn new(me: NodeId, id: PartitionId, rules: Rules, work: Rc<Work>) -> Rc<Self> {
        Rc::new_cyclic(|this| Self {
            this: Weak::clone(this),
            id,
            replica: RefCell::new(Replica::new(me, rules)),
            effects: RefCell::default(),
            log: OnceCell::new(),
            held: RefCell::default(),
            alarm: Cell::new(Instant::NEVER),
            is_listed: Cell::new(false),
            is_replicated: Cell::new(false),
            source: Cell::new(None),
            watches: RefCell::default(),
            replication: RefCell::default(),
            remote: OnceCell::new(),
            skipped: Cell::new(None),
            work,
        })
    }

    /// Attaches the log once it is open, and tells the replica its offsets.
    pub fn opened(&self, log: &Rc<Log>) {
        let ends =
            LogEnds { start: log.log_start(), end: log.log_end(), durable: log.durable_end() };
        let mut replica = self.replica.borrow_mut();
        replica.log_compacted(compacted(log));
        replica.opened(ends, log.stored_high_watermark());
        log.set_high_watermark(replica.high_watermark());
        assert!(self.log.set(Rc::downgrade(log)).is_ok(), "a log is opened once");
    }

    /// Attaches a log and a replica that have moved here from another shard.
    pub fn continues(&self, log: &Rc<Log>, replica: Core) {
        self.replica.replace(replica);
        assert!(self.log.set(Rc::downgrade(log)).is_ok(), "a shell has one log");
    }

    /// The replica's state, for reading.
    #[inline]
    pub fn replica(&self) -> Ref<'_, Core> {
        self.replica.borrow()
    }

    /// Whether a batch may be appended now, and with which leader epoch.
    pub fn may_append(&self, acks: Option<Acks>) -> Result<LeaderEpoch, Refused> {
        match self.work.stalls.verdict().fetch_timeout() {
            None => self.replica().may_append(acks),
            Some(patience) => {
                self.hear_sessions();
                self.replica().may_append_unconfirmed(acks, now(), patience)
            }
        }
    }

    /// Whether fetches of the in-sync followers can prove that this broker still leads. They cannot
    /// if the broker may have been fenced, and the ISR is below its minimum.
    pub fn may_trust_confirmation(&self) -> Result<(), Refused> {
        self.work
            .stalls
            .verdict()
            .fetch_timeout()
            .map_or(Ok(()), |_| self.replica().may_read_unconfirmed())
    }

    /// Tells the replica when each follower's fetch session last asked for this partition.
    pub fn hear_sessions(&self) {
        let mut replica = self.replica.borrow_mut();
        self.watches.borrow().hear(|node, at| replica.follower_repeated(node, at));
    }

    /// Wakes the fetches that watch this partition for these changes.
    fn changed(&self, changes: Changes) {
        let wake = |fetch| self.work.waiting.wake(fetch);
        if changes.has(On::LogEnd) {
            // Count the followers' fetches so far, because only those before this append show them
            // caught up.
            self.hear_sessions();
            self.replica.borrow_mut().sessions_told();
            self.watches.borrow_mut().log_end_changed(wake);
            self.set_alarm(); // An idle partition has no timer for its ISR check, so set one now.
        }
        if changes.has(On::HighWatermark) {
            self.watches.borrow_mut().high_watermark_changed(wake);
        }
    }

    /// Changes the requests that wait at the replica. Such a change has no effects, so it is also
    /// allowed during disk work.
    pub fn waits<T>(&self, change: impl FnOnce(&mut Core) -> T) -> T {
        change(&mut self.replica.borrow_mut())
    }

    /// Whether disk work is under way, such as a truncation.
    pub fn holds_inputs(&self) -> bool {
        self.held.borrow().is_some()
    }

    /// Gives the replica an input, now or after the disk work that is under way.
    pub fn tell(&self, input: impl FnOnce(&mut Core, &mut Effects) + 'static) {
        if let Some(held) = &mut *self.held.borrow_mut() {
            held.push(Box::new(input));
            return;
        }
        self.run(input);
    }

    /// Gives the replica an input whose answer is needed at once, and performs its effects. Code
    /// that an effect notifies may call this again. During disk work, the input must not change the
    /// replica.
    pub fn run<T>(&self, input: impl FnOnce(&mut Core, &mut Effects) -> T) -> T {
        self.run_with(None, input)
    }

    /// As [`Shell::run`], for the response to a fetch. `records` has the response's batches.
    pub fn run_with<T>(
        &self,
        records: Option<Bytes>,
        input: impl FnOnce(&mut Core, &mut Effects) -> T,
    ) -> T {
        let mut replica = self.replica.borrow_mut();
        let mut effects = self.effects.borrow_mut();
        assert!(effects.is_empty(), "the effects of an input are taken before the next input");
        let answer = input(&mut replica, &mut effects);
        let changes = replica.take_changes();
        if !effects.is_empty() || !changes.is_empty() {
            drop((replica, effects));
            self.perform(changes, records);
        }
        answer
    }

    /// Performs the effects of an input, and tells the fetches of its changes.
    fn perform(&self, changes: Changes, records: Option<Bytes>) {
        let mut effects = self.effects.take();
        let mut disk_work = None;
        let mut copying = None;
        for effect in effects.drain(..) {
            match effect {
                Effect::Acknowledge { ack, outcome } => ack.send(outcome, self),
                Effect::Wake(wake) => wake.wake(),
                Effect::HighWatermark(to) => self.set_high_watermark(to),
                Effect::AlterPartition(change) => self.work.change_isr(self.id, change),
                Effect::BeginEpoch(epoch) => self.with_log(|log| log.begin_epoch(epoch)),
                Effect::RaiseLogStart(to) => self.raise_log_start(to),
                Effect::Fetch => {
                    if let Some(leader) = self.replica().current_leader().leader {
                        self.fetch_from(leader);
                    }
                }
                Effect::AskLeaderRange(epoch) => self.work.ask_range(self.id, epoch),
                Effect::Append { leader_epoch } => copying = Some(leader_epoch),
                Effect::Truncate(to) => {
                    self.note_truncation();
                    let loses_committed = self.has_committed_from(to);
                    disk_work = self.disk_work(async move |work, log| {
                        truncated::save(work, log, to, loses_committed).await;
                        log.truncate(to).await
                    });
                }
                Effect::StartAt { base, log_start } => {
                    let is_lower = self.log().is_some_and(|log| base < log.log_start());
                    disk_work = self.start_at(base, log_start, is_lower.then_some(log_start));
                }
                Effect::StoreTombstoneState(state) => {
                    disk_work =
                        self.disk_work(async move |_, log| log.store_tombstone_state(state).await);
                }
                Effect::CopyAgain(why) => {
                    self.with_log(|log| log_copy_again(log, why));
                    self.note_truncation();
                    disk_work = self.start_at(Offset::ZERO, Offset::ZERO, why.lost_from());
                }
            }
        }
        self.effects.replace(effects);
        self.changed(changes);
        let copying = copying.map(|epoch| (epoch, records.unwrap_or_default()));
        match (disk_work, copying) {
            (None, None) => {}
            (None, Some((epoch, records))) => self.copy(epoch, records),
            (Some(disk_work), copying) => self.hold_inputs(disk_work, copying),
        }
    }

    /// The throttles of this broker.
    pub fn throttles(&self) -> &Throttles {
        &self.work.throttles
    }

    /// The partition's log. `None` once the partition is closed.
    fn log(&self) -> Option<Rc<Log>> {
        self.log.get()?.upgrade()
    }

    fn with_log(&self, act: impl FnOnce(&Log)) {
        if let Some(log) = self.log() {
            act(&log);
        }
    }

    fn set_high_watermark(&self, to: Offset) {
        let is_only_replica =
            matches!(self.replica().role(), Role::Leader(leader) if leader.followers().is_empty());
        self.with_log(|log| {
            log.set_high_watermark(to);
            if !is_only_replica {
                log.store_high_watermark_soon();
            }
        });
    }

    /// Deletes the records on a follower that its leader has deleted. On the leader, the
    /// `DeleteRecords` request does that itself.
    pub fn raise_log_start(&self, to: Offset) {
        if matches!(self.replica().role(), Role::Leader(_)) {
            return;
        }
        self.with_log(|log| {
            let log = log.clone();
            spawn(async move {
                match log.advance_log_start(to).await {
                    // `Closed`: the log was deleted, or the node is stopping.
                    Ok(_) | Err(StorageError::Closed) => {}
                    Err(why) => {
                        warn!(log = %log.path().display(), "cannot delete records that the leader has deleted: {why}");
                    }
                }
            });
        });
    }

    /// Appends batches that this follower has fetched from the leader.
    fn copy(&self, leader_epoch: LeaderEpoch, records: Bytes) {
        assert!(!self.holds_inputs(), "a follower appends nothing during disk work");
        let Some(log) = self.log() else { return };
        match log.append_as_follower(records, leader_epoch, wall_clock()) {
            Ok(copied) => {
                if copied.end == self.replica().log().end {
                    self.cannot_copy(format_args!(
                        "the batches have a later leader epoch than {leader_epoch}"
                    ));
                }
                self.run(|replica, effects| {
                    let LogEnds { durable, end, .. } = replica.log();
                    replica.batches_appended(copied.end, copied.last_epoch, effects);
                    if durable < end
                        && log.bytes_between(durable, copied.end) >= UNFLUSHED_BYTES_MAX
                    {
                        replica.await_flush();
                    }
                });
            }
            Err(CopyError::Log(AppendError::Closed)) => {
                // The log was deleted, or the node is stopping, so there is no warning.
                self.run(|replica, _| replica.append_failed(now()));
            }
            Err(why) => {
                self.cannot_copy(why);
                self.run(|replica, _| replica.append_failed(now()));
            }
        }
    }

    /// Logs why this follower cannot copy the leader's records.
    pub fn cannot_copy(&self, why: impl Display) {
        let (offset, leader) = {
            let replica = self.replica();
            (replica.log().end.0, replica.current_leader().leader.unwrap_or(NodeId::NONE).0)
        };
        self.with_log(|log| {
            self.work.lines.line(|left_out| {
                warn!(log = %log.path().display(), offset, leader, left_out, "cannot replicate records from the leader; will try again: {why}");
            });
        });
    }

    /// Turns `perform` into a future on this partition's log. `None` if the partition is closed.
    fn disk_work(
        &self,
        perform: impl AsyncFnOnce(&Work, &Log) -> Result<(), StorageError> + 'static,
    ) -> Option<DiskWork> {
        let work = Rc::clone(&self.work);
        let log = self.log.get()?.upgrade()?;
        Some(Box::pin(async move { perform(&work, &log).await }))
    }

    /// Whether the log has committed records from `offset` on. This uses the old high watermark,
    /// because the log gets the new one only after the effect that truncates it.
    fn has_committed_from(&self, offset: Offset) -> bool {
        self.log().is_some_and(|log| log.has_committed_from(offset))
    }

    /// The leader lacks committed records from `lost_from` on.
    fn start_at(
        &self,
        base: Offset,
        log_start: Offset,
        lost_from: Option<Offset>,
    ) -> Option<DiskWork> {
        let skipped = self.skipped.take();
        self.disk_work(async move |work, log| {
            truncated::save(work, log, lost_from.unwrap_or(log_start), lost_from.is_some()).await;
            match skipped.map(|it| *it) {
                Some((part, producers)) => log.start_behind(part, producers).await,
                None => log.start_at(base, log_start).await,
            }
        })
    }

    /// Lets other inputs wait until `disk_work` is done. `copying` has the batches to append afterwards.
    fn hold_inputs(&self, disk_work: DiskWork, copying: Option<Copying>) {
        let Some(log) = self.log() else { return };
        let before = self.held.replace(Some(Vec::new()));
        assert!(before.is_none(), "the replica gets no input during disk work");
        let this = self.this.upgrade().expect("it is in use");
        spawn(async move {
            let done = disk_work.await;
            // After an error the log is offline, and the replica has been told.
            this.go_on(done.is_ok().then_some((log, copying)));
        });
    }

    /// Continues after disk work, and gives the replica the inputs that came meanwhile.
    fn go_on(&self, done: Option<(Rc<Log>, Option<Copying>)>) {
        let held = self.held.take();
        let is_offline = matches!(self.replica().role(), Role::Offline(_));
        if let Some((log, copying)) = done.filter(|_| !is_offline) {
            match copying {
                Some((epoch, records)) => self.copy(epoch, records),
                None => self.run(|replica, effects| replica.truncated(&EpochsOf(&log), effects)),
            }
            self.durable(log.durable_end());
        }
        // These inputs are held again if further disk work has begun.
        for input in held.into_iter().flatten() {
            self.tell(input);
        }
        self.set_alarm();
    }

    /// Tells the replica that time has passed, so that it checks its deadlines.
    pub fn tick(&self) {
        self.alarm.set(Instant::NEVER); // The alarm has just fired.
        let is_full = self.log().is_some_and(|log| matches!(log.state(), LogState::Full));
        if is_full && matches!(self.replica().role(), Role::Follower(_)) {
            self.work.place(self.id);
            self.tell(|replica, _| replica.await_space(now()));
        }
        self.tell(|replica, effects| replica.tick(now(), effects));
        self.set_alarm();
    }

    /// Schedules [`Shell::tick`] for the replica's next deadline.
    pub fn set_alarm(&self) {
        if !self.holds_inputs() {
            let next = self.replica().next_deadline();
            self.ring_by(next);
            if !self.is_listed.get() && self.replica().awaits_followers() {
                self.is_listed.set(true);
                self.work.stalls.list(self.id);
            }
        }
    }

    /// Schedules [`Shell::tick`] for `at`, unless it is due earlier.
    pub fn ring_by(&self, at: Instant) {
        let before = self.alarm.get();
        if at < before {
            self.alarm.set(at);
            self.work.set_deadline(self.id, before, at);
        }
    }

    /// Fetches from the leader of `epoch` again, after an answer that changed nothing.
    pub fn fetch_again(&self, epoch: LeaderEpoch) {
        let position = self.replica().fetch_position();
        if let Some(position) = position
            && position.leader_epoch == epoch
        {
            self.fetch_from(position.leader);
        }
    }

    fn fetch_from(&self, leader: NodeId) {
        let class = match (self.replica().rules().is_rewritten, self.lag()) {
            (true, _) => Class::Offsets,
            (false, None | Some(0)) => Class::Current,
            (false, Some(_)) => Class::Behind,
        };
        let source = Some(Source { leader, class });
        if source != self.source.get() {
            self.tell_fetcher();
            self.source.set(source);
        }
        self.tell_fetcher();
    }

    /// Makes the fetcher check this replica before its next request. Until then, the fetch session
    /// keeps the replica's old position.
    pub fn tell_fetcher(&self) {
        if let Some(source) = self.source.get() {
            self.work.fetch(source, self.id);
        }
    }

    /// The only fetcher that may fetch this replica.
    pub fn source(&self) -> Option<Source> {
        self.source.get()
    }

    /// How many records this follower is behind its leader. `None` if it is not a follower, or does
    /// not know.
    pub fn lag(&self) -> Option<u64> {
        match self.replica().role() {
            Role::Follower(follower) => follower.lag(),
            Role::Leader(_) | Role::Offline(_) => None,
        }
    }

    /// Notes that this broker has begun or ceased to lead the partition.
    pub fn leadership_changed(&self) {
        self.work.leadership_changed(self.id);
    }

    /// Wakes this replica's work on tiered storage, if the replica is tiered.
    pub fn wake_remote(&self) {
        if let Some(remote) = self.remote.get() {
            remote.wake();
        }
    }

    /// Tells this replica's work on tiered storage that the log gives up records which its leader lacks.
    fn note_truncation(&self) {
        if let Some(remote) = self.remote.get() {
            remote.truncated();
        }
    }

    /// Takes the replica offline, even during disk work. Requests that wait for it fail.
    pub fn end(&self, end: impl FnOnce(&mut Core, &mut Effects)) {
        if let Some(held) = &mut *self.held.borrow_mut() {
            held.clear(); // The waiting inputs would have no effect on an offline replica.
        }
        self.run(end);
        if let Some(remote) = self.remote.get() {
            remote.close();
        }
        self.tell_fetcher();
        self.work.set_deadline(self.id, self.alarm.replace(Instant::NEVER), Instant::NEVER);
    }
}

/// The state that compaction and tiered storage have left in a log, as the replica needs it.
pub(super) fn compacted(log: &Log) -> Compacted {
    let remote_end = if log.has_remote_part() { log.local_start() } else { Offset::ZERO };
    Compacted { below: log.compacted_below(), remote_end, tombstones: log.tombstone_state() }
}

fn log_copy_again(log: &Log, why: WhyCopyAgain) {
    let (topic, partition) = (&**log.topic(), log.id().index);
    let what = match why {
        WhyCopyAgain::MayLackTombstones => {
            "compacted replica that is not in sync: it may have missed tombstones that its leader has removed"
        }
        WhyCopyAgain::DivergesInTieredStorage { .. } => {
            "tiered replica whose leader lacks committed records: it diverges below its local start"
        }
        WhyCopyAgain::MayLackReplacedRecords { .. } => {
            "compacted replica whose leader lacks committed records: it may have removed records that these replaced"
        }
    };
    info!(topic, partition, "emptying the log of a {what}, and is copied again");
}

impl Awaited for Shell {
    fn commit_wait(&self, wanted: Wanted) -> CommitWait {
        self.replication.borrow().commit_wait(&self.replica(), self.log(), wanted)
    }
}

impl Watcher for Shell {
    fn durable(&self, end: Offset) {
        if self.holds_inputs() {
            // The disk work may remove these records. `go_on` asks the log what is durable afterwards.
            return;
        }
        self.replication.borrow_mut().flushed(&self.replica(), end);
        self.run(|replica, effects| replica.durable(end, effects));
    }

    fn stalled(&self, _error: &StorageError) {
        // The disk is full, and the records may be written later. The producers are told to try again. A retry
        // of an idempotent producer is recognised.
        self.work.place(self.id);
        self.tell(Replica::stalled);
        self.tell_fetcher();
    }

    fn refused_for_space(&self) {
        self.work.place(self.id);
    }

    fn segment_stored(&self) {
        self.wake_remote();
    }

    fn start_raised(&self) {
        self.wake_remote();
        if self.holds_inputs() {
            // The replica takes no input during disk work. The next fetch looks the log start
            // offset up.
            return;
        }
        self.with_log(|log| {
            self.run(|replica, effects| {
                replica.records_deleted(log.log_start().min(replica.high_watermark()), effects);
            });
        });
    }

    fn repair_due(&self) {
        self.work.repair(self.id);
    }

    fn is_replicated(&self) -> bool {
        self.is_replicated.get()
    }

    fn may_be_repaired(&self) -> bool {
        !matches!(self.replica().role(), Role::Leader(leader) if leader.followers().is_empty())
    }

    fn moved(&self) {
        self.work.place(self.id);
    }

    fn failed(&self, _error: &StorageError) {
        self.work.place(self.id);
        self.end(Replica::failed);
        self.leadership_changed();
    }
}
