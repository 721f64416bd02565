//! This node's part in the metadata quorum: its state, its start and shutdown, and the queries that
//! the rest of the node makes.
//!
//! An *image* is the cluster's metadata at one offset. The node *follows* an image once its shards
//! use it.

use crate::active::ActiveController;
use crate::damage;
use crate::figures::Counts;
use crate::files::Files;
use crate::follow::{Applied, Follower, Wanted};
use crate::load::{Loaded, load};
use crate::settings::Settings;
use crate::troubles::Troubles;
use bytes::Bytes;
use flowstone_batch::BatchHeader;
use flowstone_controller as controller;
use flowstone_links::{Address, Links};
use flowstone_metadata::{Image, MetadataRecord};
use flowstone_raft::{
    Effect, Input, QuorumDescription, Raft, ReplicaKey, Response, Role, SnapshotId, Token,
};
use flowstone_runtime::local::{self, Notify};
use flowstone_runtime::{now, random_u64, sleep, spawn, wall_clock};
use flowstone_store::{Log, StorageError, Store, Watcher};
use flowstone_types::{Instant, LeaderEpoch, NodeId, Now, Offset, Timestamp};
use std::cell::{Cell, OnceCell, RefCell};
use std::collections::{HashMap, VecDeque};
use std::rc::{Rc, Weak};
use std::time::Duration;
use tracing::error;

/// How long a leader that shuts down waits until it has told the other voters.
const RESIGNATION_MAX: Duration = Duration::from_secs(1);
/// How often a resigning leader checks whether it is done, and a starting node checks whether it
/// has caught up.
const POLL_INTERVAL: Duration = Duration::from_millis(5);

/// This node's replica of the metadata log. Clones are the same replica.
#[derive(Clone)]
pub struct MetadataQuorum(pub(crate) Rc<Inner>);

/// The leader of the metadata quorum, as far as this node knows it.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Leader {
    /// The latest epoch.
    pub epoch: LeaderEpoch,
    /// The leader of that epoch.
    pub id: Option<NodeId>,
    /// The leader's address, on the quorum's own listener.
    pub address: Option<Address>,
}

pub(crate) struct Inner {
    pub raft: RefCell<Raft>,
    /// The effects that Raft has asked for and that are not yet performed, in order.
    pub effects: RefCell<VecDeque<Effect>>,
    /// When the effect in progress began. Only effects that use the disk take time.
    pub performing_since: Cell<Option<Instant>>,
    /// Notified when an effect has been performed.
    pub performed: Notify,
    pub wake: Notify,
    pub files: Files,
    pub cluster_id: String,
    pub links: Links,
    /// The connections that fetch committed records while this node's disk hangs (`bypass.rs`).
    /// Those fetches may wait long, so they do not share `links`.
    pub bypass_links: Links,
    /// Committed batches that were fetched while this node's disk hangs (`bypass.rs`), and are not
    /// yet applied.
    pub bypassed: RefCell<Option<Bytes>>,
    /// When the leader last answered a bypass fetch.
    pub bypass_fetched: Cell<Instant>,
    pub bootstrap_servers: Vec<Address>,
    pub request_timeout: Duration,
    /// The number of requests to other nodes that wait for a response.
    pub asking: Cell<usize>,
    pub bootstrap: Vec<MetadataRecord>,
    pub controller: controller::Settings,
    /// The requests that wait for a response from Raft, by their tokens.
    pub answers: RefCell<HashMap<Token, local::Sender<Response>>>,
    pub next_token: Cell<u64>,
    pub active: RefCell<Option<ActiveController>>,
    pub applied: RefCell<Applied>,
    /// Everything below this offset is committed.
    pub committed: Cell<Offset>,
    pub committed_changed: Notify,
    /// A snapshot from the leader that has replaced this node's log, and its end offset.
    pub installed: RefCell<Option<(Image, Offset)>>,
    /// The snapshot that Raft has asked this node to write.
    pub wanted: Cell<Option<Wanted>>,
    /// A snapshot whose write has failed, and is to be retried.
    pub retry_snapshot: Cell<Option<SnapshotId>>,
    /// The end offset of the metadata that this node's shards use.
    pub followed: Cell<Offset>,
    pub followed_changed: Notify,
    pub leader_changed: Notify,
    /// The broker epoch of this node's own broker, if it sends no heartbeats.
    pub own_broker: Cell<Option<i64>>,
    /// The broker epoch of this node; -1 before its broker is registered.
    pub broker_epoch: Cell<i64>,
    /// The other nodes whose requests fail.
    pub troubles: RefCell<Troubles>,
    /// When the leader last sent Raft a part of the log or of a snapshot.
    pub fetched: Cell<Instant>,
    /// When the leader last reported its high watermark, and that offset. This node's log may end
    /// far below it.
    pub told_committed: Cell<Option<(Instant, Offset)>>,
    /// Everything below this offset was committed before this process started.
    pub committed_before: Offset,
    /// The last batch that is known to be committed. While the disk hangs, this node's log may lack
    /// it.
    pub last_committed: Cell<Option<BatchHeader>>,
    /// The epoch whose leader is known to have the batch `last_committed` too (`history.rs`). A
    /// failed fetch clears this field.
    pub compared: Cell<Option<LeaderEpoch>>,
    /// Since when committed records have been waiting for the shards to apply them.
    pub behind_since: Cell<Option<Instant>>,
    pub me: ReplicaKey,
    pub role: Role,
    pub counts: Counts,
    /// Whether the node has begun to close its connections. The controller then receives no
    /// heartbeats, so its timers are stopped, or it would fence the brokers.
    pub is_closing: Cell<bool>,
    failure: RefCell<Option<anyhow::Error>>,
    failed: Notify,
    stopping: Cell<bool>,
}

/// Tells Raft how much of the metadata log is on stable storage.
#[derive(Default)]
struct Flushes(OnceCell<Weak<Inner>>);

impl Flushes {
    fn tell(&self, input: Input) {
        if let Some(inner) = self.0.get().and_then(Weak::upgrade) {
            MetadataQuorum(inner).tell(input);
        }
    }
}

impl Watcher for Flushes {
    fn durable(&self, end: Offset) {
        self.tell(Input::Flushed { end });
    }

    // Nothing to do here: a failure takes the metadata log's directory offline, which stops the
    // node.
    fn failed(&self, _error: &StorageError) {}
}

impl MetadataQuorum {
    /// Opens the metadata log of a formatted node. Nothing happens before [`MetadataQuorum::run`].
    pub async fn open(settings: Settings, store: &Store) -> anyhow::Result<Self> {
        let flushes = Rc::new(Flushes::default());
        damage::refuse_truncation(&settings.dir, settings.role).await?;
        let explain = |error| damage::explain(error, settings.role);
        let files = Files::open(&settings.dir, store, flushes.clone()).await.map_err(explain)?;
        let Loaded { image, applied, committed_end, last_committed, stored } =
            load(&files, settings.me, settings.role == Role::Controller, settings.static_voters)
                .await
                .map_err(explain)?;
        let raft_settings = flowstone_raft::Settings {
            cluster_id: settings.cluster_id.clone(),
            role: settings.role,
            listener: settings.listener,
            bootstrap_servers: settings.bootstrap_servers.len(),
            auto_join: settings.auto_join,
            timers: settings.timers,
            retention: settings.retention,
        };
        let mut effects = Vec::new();
        let raft = Raft::start(
            raft_settings,
            settings.me,
            settings.as_voter,
            stored,
            random_u64(),
            clocks(),
            &mut effects,
        )?;
        let links = || Links::new(format!("raft-client-{}", settings.me.id), &settings.security);
        let inner = Rc::new(Inner {
            raft: RefCell::new(raft),
            effects: RefCell::new(effects.into()),
            performing_since: Cell::new(None),
            performed: Notify::new(),
            wake: Notify::new(),
            files,
            cluster_id: settings.cluster_id,
            links: links(),
            bypass_links: links(),
            bypassed: RefCell::default(),
            bypass_fetched: Cell::new(now()),
            bootstrap_servers: settings.bootstrap_servers,
            request_timeout: settings.timers.request_timeout,
            asking: Cell::new(0),
            bootstrap: settings.bootstrap,
            controller: settings.controller,
            answers: RefCell::default(),
            next_token: Cell::new(0),
            active: RefCell::default(),
            applied: RefCell::new(Applied::new(image, applied)),
            committed: Cell::new(applied),
            committed_changed: Notify::new(),
            installed: RefCell::default(),
            wanted: Cell::new(None),
            retry_snapshot: Cell::new(None),
            followed: Cell::new(Offset(-1)),
            followed_changed: Notify::new(),
            leader_changed: Notify::new(),
            own_broker: Cell::new(None),
            broker_epoch: Cell::new(-1),
            troubles: RefCell::default(),
            fetched: Cell::new(now()),
            told_committed: Cell::default(),
            committed_before: committed_end,
            last_committed: Cell::new(last_committed),
            compared: Cell::new(None),
            behind_since: Cell::new(None),
            me: settings.me,
            role: settings.role,
            counts: Counts::default(),
            failure: RefCell::default(),
            failed: Notify::new(),
            is_closing: Cell::new(false),
            stopping: Cell::new(false),
        });
        assert!(flushes.0.set(Rc::downgrade(&inner)).is_ok(), "a log is opened once");
        Ok(Self(inner))
    }

    /// Starts to take part in the quorum. `follower` is called with each version of the metadata,
    /// beginning with the one on disk.
    pub fn run(&self, follower: Follower) {
        spawn(self.clone().drive());
        spawn(self.clone().follow(follower));
    }

    /// Gives up the leadership before this node stops, and waits briefly until the other voters are
    /// told. A single voter stays the leader, but fences no more brokers.
    pub async fn resign(&self) {
        self.0.is_closing.set(true);
        if self.0.raft.borrow().leading().is_none() || self.is_only_voter() {
            return;
        }
        self.tell(Input::Shutdown);
        let until = now().after(RESIGNATION_MAX);
        let is_busy = || !self.0.effects.borrow().is_empty() || self.0.asking.get() > 0;
        while is_busy() && now() < until {
            sleep(POLL_INTERVAL).await;
        }
    }

    /// Gives up the leadership if another voter can take it at once, and the change would stop no
    /// partition. Returns that voter.
    pub fn resign_for_successor(&self) -> Option<NodeId> {
        let successors = self.0.raft.borrow().successors(clocks());
        let successor = successors.into_iter().find(|voter| self.may_hand_over_to(*voter))?;
        self.tell(Input::HandOver(successor));
        Some(successor)
    }

    /// Gives up the leadership if another voter can take it at once. Returns that voter. It is drawn, because a witness would
    /// hand the leadership on.
    pub fn resign_for_any(&self) -> Option<NodeId> {
        let successors = self.0.raft.borrow().successors(clocks());
        let successor = successors[(random_u64() as usize).checked_rem(successors.len())?];
        self.tell(Input::HandOver(successor));
        Some(successor)
    }

    /// The voters other than the leader, with their addresses.
    pub fn other_voters(&self) -> Vec<(NodeId, Address)> {
        let raft = self.0.raft.borrow();
        let others = raft.quorum().keys().filter(|voter| Some(voter.id) != raft.leader());
        let with_address = |voter: ReplicaKey| {
            let (host, port) = raft.voter_address(voter.id)?;
            Some((voter.id, Address { host, port }))
        };
        others.filter_map(with_address).collect()
    }

    /// Resigns, and stops taking part in the quorum.
    pub async fn stop(&self) {
        self.resign().await;
        self.tell(Input::Shutdown);
        self.0.stopping.set(true);
        self.0.wake.notify_all();
        self.0.committed_changed.notify_all();
    }

    /// Whether this node has stopped taking part in the quorum.
    pub fn is_stopping(&self) -> bool {
        self.0.stopping.get()
    }

    /// Whether the metadata cannot be stored for lack of disk space.
    pub fn waits_for_space(&self) -> bool {
        self.0.files.waits_for_space()
    }

    /// The metadata log, for callers that read its older records.
    pub fn log(&self) -> &Log {
        &self.0.files.log
    }

    /// Everything below this offset is committed.
    pub fn committed_end(&self) -> Offset {
        self.0.committed.get()
    }

    /// The answer to DescribeQuorum. `None` while this node does not lead.
    pub fn describe(&self) -> Option<QuorumDescription> {
        self.0.raft.borrow().describe(clocks())
    }

    /// Whether this node has caught up with a leader's high watermark at least once since its
    /// start.
    pub fn was_current(&self) -> bool {
        self.0.raft.borrow().current_high_watermark().is_some()
    }

    /// The quorum's `kraft.version`, which is not in the image.
    pub fn kraft_version(&self) -> i16 {
        self.0.raft.borrow().quorum().kraft_version
    }

    /// Sets the broker epoch of this node's own broker. While this node is the active controller,
    /// that broker counts as alive without heartbeats, because both are one process.
    pub fn set_own_broker(&self, epoch: i64) {
        self.0.own_broker.set(Some(epoch));
    }

    /// Sets the broker epoch of this node. Each metadata fetch carries it, so that the active
    /// controller knows which broker a connection belongs to.
    pub fn set_broker_epoch(&self, epoch: i64) {
        self.0.broker_epoch.set(epoch);
    }

    /// The epoch in which this node leads the quorum, if it does.
    pub fn leading_epoch(&self) -> Option<LeaderEpoch> {
        self.0.raft.borrow().leading().map(|(epoch, _)| epoch)
    }

    /// Whether another node with the same `node.id` is a voter.
    pub fn shares_id_with_voter(&self) -> bool {
        let me = self.0.me;
        self.0.raft.borrow().quorum().keys().any(|voter| voter.id == me.id && !voter.may_be(me))
    }

    /// When this node last got metadata from the leader. On the leader itself, that is now.
    pub fn last_fetched(&self) -> Instant {
        let fetched = self.0.fetched.get().max(self.0.bypass_fetched.get());
        if self.leading_epoch().is_some() { now() } else { fetched }
    }

    /// How long this node's metadata has been stale, because the leader has sent nothing, or
    /// committed records are not being applied.
    pub fn stale_for(&self) -> Duration {
        let behind_since = self.0.behind_since.get().unwrap_or(Instant::NEVER);
        now().since(self.last_fetched().min(behind_since))
    }

    /// Whether this node has got metadata from the leader after `time`, and its shards have applied
    /// all records that were committed then.
    pub fn has_caught_up_since(&self, time: Instant) -> bool {
        self.caught_up_at() > Some(time)
    }

    /// When this node last got metadata from the leader, if its shards have applied all records
    /// that were committed then.
    pub fn caught_up_at(&self) -> Option<Instant> {
        let (at, end) = match self.leading_epoch() {
            Some(_) => (now(), self.0.raft.borrow().high_watermark()?),
            None => self.0.told_committed.get()?,
        };
        (self.0.followed.get() >= end).then_some(at)
    }

    /// Why requests to other nodes of the quorum fail, if they do.
    pub fn troubles(&self) -> Option<String> {
        self.0.troubles.borrow().recent(now())
    }

    /// Whether this node is the only voter.
    pub fn is_only_voter(&self) -> bool {
        let raft = self.0.raft.borrow();
        raft.is_voter() && raft.quorum().len() == 1
    }

    /// Whether this node is the active controller.
    pub fn is_active(&self) -> bool {
        // Raft may be in a newer epoch already, while the effects that deactivate the controller
        // still wait for the disk.
        self.0.active.borrow().as_ref().is_some_and(|active| self.leads_in(active.epoch))
    }

    /// The leader, as far as this node knows it.
    pub fn leader(&self) -> Leader {
        let raft = self.0.raft.borrow();
        let address = raft.leader_address().map(|(host, port)| Address { host, port });
        Leader { epoch: raft.epoch(), id: raft.leader(), address }
    }

    /// The offset and the time of the last applied batch, if the present leader has appended it and is another node.
    pub fn last_append_of_other_leader(&self) -> Option<(Offset, Timestamp)> {
        let raft = self.0.raft.borrow();
        let last = self.0.last_committed.get().filter(|it| it.leader_epoch == raft.epoch())?;
        let is_other = raft.leader().is_some_and(|id| id != self.0.me.id);
        is_other.then_some((last.base_offset, last.max_timestamp))
    }

    /// Resolves when the leader changes, or this node becomes the active controller.
    pub async fn leader_changed(&self) {
        self.0.leader_changed.notified().await;
    }

    /// Waits until this node's shards have applied all metadata records below `end`.
    pub async fn followed(&self, end: Offset) {
        while self.0.followed.get() < end && !self.is_stopping() {
            self.0.followed_changed.notified().await;
        }
    }

    /// Waits until this node's shards have applied all records that the quorum had committed at
    /// some time since this process started. The metadata on disk may be older.
    pub async fn caught_up(&self) {
        while !self.is_stopping() {
            let committed = self.0.raft.borrow().current_high_watermark();
            match committed {
                Some(end) => return self.followed(end).await,
                None => sleep(POLL_INTERVAL).await,
            }
        }
    }

    /// Resolves with the reason once this replica cannot go on.
    pub async fn failure(&self) -> anyhow::Error {
        loop {
            if let Some(why) = self.0.failure.take() {
                return why;
            }
            self.0.failed.notified().await;
        }
    }

    pub(crate) fn fail(&self, why: anyhow::Error) {
        error!("the metadata log has failed: {why:#}");
        self.0.counts.failed();
        self.0.failure.borrow_mut().get_or_insert(why);
        self.0.failed.notify_all();
    }

    /// Gives Raft an input.
    pub(crate) fn tell(&self, input: Input) {
        let mut effects = Vec::new();
        self.0.raft.borrow_mut().handle(clocks(), input, &mut effects);
        self.queue(effects);
    }

    pub(crate) fn queue(&self, effects: Vec<Effect>) {
        self.0.effects.borrow_mut().extend(effects);
        self.0.wake.notify_all();
    }
}

/// The current monotonic time and wall-clock time.
pub(crate) fn clocks() -> Now {
    Now { clock: now(), wall: wall_clock() }
}
