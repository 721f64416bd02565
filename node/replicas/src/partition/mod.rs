//! One partition on the shard that owns it: its log, its replica, and what requests ask of them.
//!
//! `flowstone_partition` decides whether this broker leads, what is committed, and which requests
//! wait. This file passes the clients' requests to that crate. `shell.rs` performs its effects,
//! `following.rs` has what only followers do, `leading.rs` what the leader does for followers and
//! for the controller, `throttled.rs` slows replication.

mod acks;
mod following;
pub mod hand_over;
mod leading;
mod mirrored;
pub mod shell;
mod stalls;
mod throttled;
mod tiered;
pub mod transactions;
mod truncated;

use crate::fetch::watch::WatchRef;
use crate::traffic::{Traffic, add};
use crate::wakes::Wake;
use flowstone_base::refusal::Refusal;
use flowstone_base::throttles::Throttled;
use flowstone_batch::{BatchHeader, Checked, Origin};
use flowstone_controller::is_online;
use flowstone_metadata::{Image, Partition as Told};
use flowstone_partition::{
    Acks, Broker, ConsumerAnswer, ConsumerRead, EpochEnd, Isolation, Metadata, NotCommitted, On,
    Rack, Refused, Replica, Role, Rules, WaitKey, WhyOffline,
};
use flowstone_runtime::{now, prefetch, wall_clock};
use flowstone_store::{AppendError, Appended, Log, LogState};
use flowstone_types::{Instant, LeaderEpoch, NodeId, Offset, PartitionId};
use flowstone_wire::ErrorCode;
use shell::{EpochsOf, Shell};
use std::cell::{Cell, Ref};
use std::hash::BuildHasher;
use std::rc::Rc;
use std::sync::Arc;
use tracing::{debug, error};

pub use acks::{Acknowledged, CommitWait};

/// Why records are not committed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Uncommitted {
    /// The disk is full, or the leader has lost contact with the controller and its followers. The
    /// records may be committed later, but the producer should not wait for that.
    Stalled,
    /// The log failed or was deleted, or another broker leads now. It is unknown whether the records survive.
    Lost,
}

/// Why a batch was not appended.
#[derive(Clone, Debug)]
pub enum NotAppended {
    /// The replica refuses the append, for example because it is not the leader.
    Refused(Refused),
    /// Tiered storage may have records beyond this log's end, so an append could reuse their
    /// offsets.
    Tiered(Box<Refusal>),
    /// The log refuses the batch.
    Log(AppendError),
}

impl NotAppended {
    /// Whether the refusal is temporary, so that a retry of the same batch may succeed.
    const fn is_for_the_moment(&self) -> bool {
        matches!(self, Self::Refused(_) | Self::Tiered(_) | Self::Log(AppendError::DiskFull))
    }
}

impl From<NotAppended> for Refusal {
    fn from(error: NotAppended) -> Self {
        match error {
            NotAppended::Refused(refused) => refused.into(),
            NotAppended::Tiered(refusal) => *refusal,
            NotAppended::Log(error) => error.into(),
        }
    }
}

/// A partition this shard owns.
pub struct Partition {
    /// Its identity.
    pub id: PartitionId,
    /// The topic's name.
    pub topic: Arc<str>,
    /// The partition's log. The `Rc` lets the log's watcher hold a weak reference, which does not
    /// keep the log open.
    pub log: Rc<Log>,
    /// Counters for metrics.
    pub traffic: Traffic,
    shell: Rc<Shell>,
    /// On a follower: the last leader epoch in which the new leader refused a fetch, because it did
    /// not know yet that it leads. The time is that of the first such refusal.
    refused: Cell<(LeaderEpoch, Instant)>,
    throttled: Cell<Throttled>,
}

impl Partition {
    /// A partition whose log was opened with `shell` as its watcher. It follows nobody until [`Partition::apply`].
    pub fn open(id: PartitionId, topic: Arc<str>, log: Log, shell: Rc<Shell>) -> Self {
        let log = Rc::new(log);
        shell.opened(&log);
        Self::of(id, topic, log, shell)
    }

    fn of(id: PartitionId, topic: Arc<str>, log: Rc<Log>, shell: Rc<Shell>) -> Self {
        let refused = Cell::new((LeaderEpoch::NONE, Instant::default()));
        let traffic = Traffic::default();
        let throttled = Cell::default();
        Self { id, topic, log, traffic, shell, refused, throttled }
    }

    /// Applies the cluster's metadata of this partition, and of the brokers. `me` is this broker.
    pub fn apply(&self, me: NodeId, told: &Arc<Told>, image: &Arc<Image>) {
        self.log.set_fully_replicated(told.replicas.iter().all(|id| told.isr.contains(id)));
        let is_later = |latest: &LeaderEpoch| told.leader == me && *latest > told.leader_epoch;
        if let Some(latest) = self.log.latest_epoch().filter(is_later) {
            let topic = &*self.topic;
            let partition = self.id.index;
            let epoch = told.leader_epoch;
            error!(
                topic,
                partition,
                "the log has leader epoch {latest}, and the metadata only {epoch}, so each produce gets FENCED_LEADER_EPOCH. The metadata is older than the log: run `flowstone metadata recover` (repair-metadata.md)"
            );
        }
        let id = self.id;
        let log = Rc::clone(&self.log);
        let shell = Rc::clone(&self.shell);
        let told = Arc::clone(told);
        let image = Arc::clone(image);
        self.shell.tell(move |replica, effects| {
            let led = matches!(replica.role(), Role::Leader(_));
            let fetched = replica.fetch_position();
            let metadata = metadata(me, &told, &image);
            debug!(partition = ?id, ?metadata, "applying new partition metadata");
            replica.apply(&metadata, &brokers(&image, id), &EpochsOf(&log), now(), effects);
            if fetched.is_some() && replica.fetch_position() != fetched {
                shell.tell_fetcher();
            }
            if led != matches!(replica.role(), Role::Leader(_)) {
                shell.leadership_changed();
                if let Some(remote) = shell.remote.get().filter(|_| !led && told.recovering) {
                    remote.elected_uncleanly(log.log_end());
                }
            }
            shell.wake_remote();
        });
        self.shell.set_alarm();
    }

    /// Applies changes of the broker registrations, which decide which replicas may join the ISR.
    pub fn brokers_changed(&self, image: &Arc<Image>) {
        // Tiered storage may be waiting for the last Apache Kafka broker to leave the cluster.
        self.shell.wake_remote();
        // During a truncation, the metadata that makes this replica the leader may still be queued.
        if !self.is_led() && !self.is_truncating() {
            return;
        }
        let id = self.id;
        let image = Arc::clone(image);
        self.shell.tell(move |replica, effects| {
            replica.brokers_changed(&brokers(&image, id), effects);
        });
    }

    /// Applies changed configs.
    pub fn reconfigure(&self, rules: Rules) {
        if *self.shell.replica().rules() != rules {
            self.shell.tell(move |replica, effects| replica.reconfigure(rules, effects));
            self.shell.set_alarm();
        }
    }

    /// Whether this broker leads the partition.
    pub fn is_led(&self) -> bool {
        matches!(self.shell.replica().role(), Role::Leader(_))
    }

    /// The replica's state, for reading.
    pub fn replica(&self) -> Ref<'_, shell::Core> {
        self.shell.replica()
    }

    /// Whether its log is being truncated.
    pub fn is_truncating(&self) -> bool {
        self.shell.holds_inputs()
    }

    /// The current leader epoch.
    pub fn leader_epoch(&self) -> LeaderEpoch {
        self.shell.replica().leader_epoch()
    }

    /// Whether the partition can take records. A leader takes none while its log has a later leader
    /// epoch than the metadata.
    pub fn is_writable(&self) -> bool {
        let is_fenced = self.is_led() && self.log.latest_epoch() > Some(self.leader_epoch());
        matches!(self.log.state(), LogState::Online) && !is_fenced
    }

    /// Consumers may read below this offset.
    #[inline]
    pub fn high_watermark(&self) -> Offset {
        self.shell.replica().high_watermark()
    }

    /// Begins to load the state that an append needs into the processor's cache.
    #[inline]
    pub fn prefetch(&self) {
        prefetch(self);
        prefetch(&*self.shell);
        self.log.prefetch();
    }

    /// Appends a batch as the leader. `acks` is what the producer waits for, or `None` for
    /// `acks=0`.
    pub fn append(
        &self,
        batch: Checked,
        origin: Origin,
        acks: Option<Acks>,
    ) -> Result<Appended, NotAppended> {
        let header = batch.header;
        // While the leader hands its leadership over, it refuses only producers that retry. A
        // coordinator would not retry, and its records do no harm if they are stored twice.
        if origin == Origin::Client && acks.is_some() {
            let checked = self.replica().check_not_handing_over();
            checked.inspect_err(|_| self.note_refusal(&header)).map_err(NotAppended::Refused)?;
        }
        let traffic = &self.traffic;
        let bytes = batch.bytes.len() as u64;
        let count = batch.header.count;
        add(&traffic.produce_requests, 1);
        let appended = match self.shell.may_append(acks) {
            Ok(epoch) => match self.admit(acks.is_some()) {
                Ok(()) => {
                    self.log.append(batch, origin, epoch, wall_clock()).map_err(NotAppended::Log)
                }
                Err(refusal) => Err(NotAppended::Tiered(Box::new(refusal))),
            },
            Err(Refused::Offline) => Err(NotAppended::Log(match self.log.state() {
                LogState::Failed(error) => AppendError::Offline(error),
                LogState::Online | LogState::Full | LogState::Closed => AppendError::Closed,
            })),
            // A retry of a batch that the log already has needs no append. Its producer must not
            // conclude that the batch was refused.
            Err(refused @ Refused::NotEnoughReplicas) => {
                self.log.find(&batch, origin).ok_or(NotAppended::Refused(refused))
            }
            Err(refused) => Err(NotAppended::Refused(refused)),
        };
        match appended {
            Ok(appended) => {
                if !appended.duplicate {
                    let end = appended.last_offset.plus(1);
                    self.shell.run(|replica, effects| {
                        replica.appended(replica.leader_epoch(), end, effects);
                        if acks.is_none() {
                            replica.took_acks_0(effects);
                        }
                    });
                    if appended.base_offset == Offset::ZERO && !self.unheard().is_empty() {
                        self.shell.work.first_write(self.id);
                    }
                    add(&traffic.bytes_in, bytes);
                    add(&traffic.messages_in, u64::try_from(count).unwrap_or(0));
                }
                Ok(appended)
            }
            Err(error) => {
                // As in Kafka, a leader change is not a failure: the producer retries at the new leader.
                let has_moved =
                    matches!(error, NotAppended::Refused(Refused::NotLeader(_) | Refused::CutOff));
                add(&traffic.produce_failed, u64::from(!has_moved));
                if origin == Origin::Client && error.is_for_the_moment() {
                    self.note_refusal(&header);
                }
                Err(error)
            }
        }
    }

    /// Notes that a client's batch is refused temporarily, so that no later batch of its producer
    /// overtakes it.
    #[cold]
    pub fn note_refusal(&self, header: &BatchHeader) {
        if self.is_led() {
            self.log.note_refusal(header, self.replica().leader_epoch());
        }
    }

    /// Resolves once the records below `end` are as safe as `acks` requires, or once that has
    /// failed. The wait for other replicas ends at `until`. The wait for this broker's own disk has
    /// no such limit.
    pub fn acknowledged(&self, acks: Acks, end: Offset, until: Instant) -> Acknowledged {
        let shell = Rc::downgrade(&self.shell);
        let (ack, acknowledged) = acks::Ack::new(Some(shell), end);
        let until = match acks {
            Acks::All if self.has_followers() => until,
            Acks::All | Acks::Leader => Instant::NEVER,
        };
        let done = self.shell.waits(|replica| replica.await_acks(acks, end, until, ack));
        match done {
            Some((ack, outcome)) => ack.send(outcome, &*self.shell),
            None => self.shell.ring_by(until),
        }
        acknowledged
    }

    /// Resolves once all records below `end` are committed, or with the reason why they may never
    /// be.
    pub fn committed(
        &self,
        end: Offset,
    ) -> impl Future<Output = Option<Result<(), Uncommitted>>> + use<> {
        let acknowledged = self.acknowledged(Acks::All, end, Instant::NEVER);
        async move {
            let outcome = match acknowledged.await? {
                Ok(()) => Ok(()),
                Err(NotCommitted::Stalled | NotCommitted::CutOff) => Err(Uncommitted::Stalled),
                Err(
                    NotCommitted::TimedOut
                    | NotCommitted::NotLeader
                    | NotCommitted::Offline
                    | NotCommitted::Deleted,
                ) => Err(Uncommitted::Lost),
            };
            Some(outcome)
        }
    }

    /// Whether this broker leads the partition, and the partition has other replicas.
    #[inline]
    pub fn has_followers(&self) -> bool {
        acks::has_followers(&self.shell.replica())
    }

    /// Whether another replica or tiered storage may have the batches that are damaged here.
    pub fn may_be_repaired(&self) -> bool {
        flowstone_store::Watcher::may_be_repaired(&*self.shell) || self.log.lost_front().is_some()
    }

    /// The error that a client gets for a failed read. Kafka's consumers give up after
    /// CORRUPT_MESSAGE, so damage that may be repaired gets a retriable error.
    pub fn for_client(&self, mut refusal: Refusal) -> Refusal {
        if refusal.code == ErrorCode::CorruptMessage && self.may_be_repaired() {
            refusal.code = ErrorCode::KafkaStorageError;
        }
        refusal
    }

    /// Runs `question` on the replica. The replica first learns the current log start offset,
    /// because retention moves that offset.
    fn ask<T>(
        &self,
        question: impl FnOnce(&mut shell::Core, &mut shell::Effects) -> Result<T, Refused>,
    ) -> Result<T, Refusal> {
        let start = self.settled_log_start();
        let answer = self.shell.run(|replica, effects| {
            replica.log_start_raised(start.min(replica.high_watermark()), effects);
            question(replica, effects)
        });
        answer.map_err(|refused| match refused {
            Refused::Offline if self.is_closed() => ErrorCode::NotLeaderOrFollower.into(),
            refused => refused.into(),
        })
    }

    /// Checks the leader epoch that a client knows. `None` always passes (KIP-320). Followers refuse, unless
    /// `leader_only` is false.
    pub fn check_epoch(
        &self,
        known: Option<LeaderEpoch>,
        leader_only: bool,
    ) -> Result<(), Refusal> {
        self.ask(|replica, _| replica.check_readable(known, leader_only))
    }

    /// Answers a consumer's fetch: where it may read, or where its log diverges from this one.
    pub fn consumer_reads(&self, read: &ConsumerRead<'_>) -> Result<ConsumerAnswer, Refusal> {
        let answer = self.ask(|replica, _| {
            replica.consumer_reads(read, &EpochsOf(&self.log), self.log.first_undecided())
        });
        // Tiered storage may have offsets beyond the local log's end. Until that is ruled out, the
        // consumer gets the error of `admit`, so that it does not reset its position.
        if !matches!(answer, Ok(ConsumerAnswer::Next(_))) && read.offset > self.log.log_end() {
            self.admit(true)?;
        }
        // A replica that continues after the records in tiered storage raises its high watermark
        // before its log is emptied. The records that the log still has may never have been
        // committed.
        if answer.is_ok() && self.is_truncating() && self.high_watermark() > self.log.log_end() {
            let why = "The replica is emptying its log to continue behind tiered storage.";
            return Err(Refusal::new(ErrorCode::NotLeaderOrFollower, why));
        }
        answer
    }

    /// The replica in a consumer's rack that it should read from, instead of this leader (KIP-392).
    pub fn preferred_read_replica(
        &self,
        rack: &str,
        offset: Offset,
        image: &Image,
    ) -> Option<NodeId> {
        self.shell.hear_sessions();
        let rack_of = |node: NodeId| image.rack(node);
        self.shell.replica().preferred_read_replica(rack, offset, rack_of, now())
    }

    /// Where the records of an epoch end. `None` if that is unknown.
    pub fn end_of_epoch(
        &self,
        current: Option<LeaderEpoch>,
        epoch: LeaderEpoch,
    ) -> Result<Option<EpochEnd>, Refusal> {
        if self.is_comparing() {
            return Err(ErrorCode::NotLeaderOrFollower.into());
        }
        self.ask(|replica, _| replica.offset_for_leader_epoch(current, epoch, &EpochsOf(&self.log)))
    }

    /// The end offset of what consumers of this isolation level may read.
    pub fn latest_offset(
        &self,
        current: Option<LeaderEpoch>,
        isolation: Isolation,
    ) -> Result<Offset, Refusal> {
        if self.is_comparing() {
            return Err(ErrorCode::OffsetNotAvailable.into());
        }
        let undecided = self.log.first_undecided();
        self.ask(|replica, _| replica.latest_offset(current, isolation, undecided))
    }

    /// The high watermark or the last stable offset, by the isolation level. Followers answer this
    /// too.
    #[inline]
    pub fn readable_end(&self, isolation: Isolation) -> Offset {
        self.shell.replica().readable_end(isolation, self.log.first_undecided())
    }

    /// Whether the partition was deleted, or removed from this broker.
    fn is_closed(&self) -> bool {
        matches!(
            self.shell.replica().role(),
            Role::Offline(WhyOffline::Closed | WhyOffline::Deleted)
        )
    }

    /// Calls `wake` at the next change of `on`, or when the partition fails or is deleted. Returns `None` if the
    /// partition has failed or was deleted already.
    pub fn await_change(&self, on: On, wake: Wake) -> Option<WaitKey> {
        self.shell.waits(|replica| replica.await_move(on, Instant::NEVER, wake)).ok()
    }

    /// Registers a fetch's watch. It fires once, when the high watermark, the log start offset or
    /// the replica's role changes.
    pub fn watch_high_watermark(&self, watch: &WatchRef) {
        self.shell.watches.borrow_mut().add_for_high_watermark(watch);
    }

    /// Returns a function that fires only this watch, and no other watch of the partition.
    pub fn waker_of(&self, watch: &WatchRef) -> impl FnOnce() + use<> {
        let watch = watch.clone();
        let work = Rc::clone(&self.shell.work);
        move || work.waiting.fire(&watch)
    }

    /// Registers a follower's watch. It fires once, at the next append, or when the ISR, the log
    /// start offset or the replica's role changes.
    pub fn watch_log_end(&self, follower: NodeId, watch: &WatchRef) {
        let heard = |node, at| self.shell.waits(|replica| replica.follower_repeated(node, at));
        self.shell.watches.borrow_mut().add_for_log_end(follower, watch, heard);
    }

    /// Cancels a wake-up that `await_change` has registered.
    pub fn forget(&self, key: WaitKey) {
        self.shell.waits(|replica| replica.forget(key));
    }

    /// Closes the partition, because its topic was deleted or it moved to other brokers. Requests that wait for it fail.
    pub fn close(&self, image: &Image) {
        let is_deleted = image.topics.with_id(self.id.topic).is_none();
        if is_deleted {
            self.shell.end(Replica::delete);
        } else {
            self.shell.end(Replica::close);
        }
    }
}

/// The metadata of a partition, as its replica needs it. A fenced broker leads no partition, even
/// if the metadata names it: after a restart, it may lack records that its followers have. It leads
/// again in a new leader epoch.
fn metadata<'a>(me: NodeId, told: &'a Told, image: &Image) -> Metadata<'a> {
    let is_fenced = || image.brokers.get(&me).is_none_or(|broker| broker.fenced);
    let is_led = told.leader != NodeId::NONE && !(told.leader == me && is_fenced());
    Metadata {
        leader: is_led.then_some(told.leader),
        leader_epoch: told.leader_epoch,
        partition_epoch: told.partition_epoch,
        replicas: &told.replicas,
        adding: &told.adding,
        isr: &told.isr,
        recovering: told.recovering,
    }
}

/// Looks up the brokers of an image for one partition. A broker whose replica is in a lost or
/// offline directory takes no records, and so counts as fenced: the leader does not wait for it,
/// and it does not join the ISR.
fn brokers(image: &Image, id: PartitionId) -> impl Fn(NodeId) -> Option<Broker> {
    let told = image.topics.partition(id);
    let is_lost = move |node: NodeId| {
        told.is_some_and(|told| {
            let mut places = told.replicas.iter().zip(&*told.directories);
            places
                .any(|(replica, directory)| *replica == node && !is_online(image, node, *directory))
        })
    };
    move |node| {
        image.brokers.get(&node).map(|broker| Broker {
            epoch: broker.broker_epoch,
            fenced: broker.fenced || is_lost(node),
            shutting_down: broker.in_controlled_shutdown,
            rack: broker
                .rack
                .as_ref()
                .map(|name| Rack(foldhash::quality::FixedState::default().hash_one(name))),
        })
    }
}

/// The leader epoch that a client knows. Clients send -1 for none.
pub fn known_epoch(epoch: i32) -> Option<LeaderEpoch> {
    (epoch != LeaderEpoch::NONE.0).then_some(LeaderEpoch(epoch))
}
