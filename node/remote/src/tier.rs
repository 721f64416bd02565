//! The store as one shard uses it.
//!
//! At the start and after a failed call, one task reads the object that names the cluster. The replicas make no calls until
//! that succeeds, so an outage costs the same however many they are.

use crate::error::RemoteError;
use crate::read::Reads;
use bytes::Bytes;
use flowstone_base::Base;
use flowstone_base::budget::Budget;
use flowstone_base::life::Stage;
use flowstone_base::peer_log::PeerLog;
use flowstone_base::remote_counters::RemoteCounters;
use flowstone_config::Backend;
use flowstone_metadata::features::{self, TIERED};
use flowstone_objects::{ObjectError, ObjectStore};
use flowstone_remote_settings::RemoteSettings;
use flowstone_runtime::local::{Notify, Semaphore};
use flowstone_runtime::{deadline, now, sleep, spawn};
use flowstone_segments::names;
use flowstone_tiering::{Access, StoreHealth};
use flowstone_types::{Instant, NodeId};
use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::rc::{Rc, Weak};
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;
use tracing::{info, warn};

/// Uploads of a shard at once. Each holds two pieces of a MiB, or of a chunk.
const UPLOADS_AT_ONCE: usize = 4;
/// Replicas of a shard that list or delete at once, other than for a reader.
const CHORES_AT_ONCE: usize = 8;
/// The chunks that a shard's memory should hold. Remote reads get an eighth of them.
const SHARD_CHUNKS_MIN: u64 = 64;
/// The pause between two checks of a store that is down.
const PROBE_PAUSE: Duration = Duration::from_millis(500);
/// The shortest time between two retention checks.
const CHECK_MS_MIN: i64 = 500;
/// How long a refused call counts as a problem. It is longer than the pause between two attempts, so an alert does not flap.
const REFUSAL_SHOWN: Duration = Duration::from_secs(45);
/// A check of the store that takes longer is a problem. Its timeout comes much later.
const SILENCE_SHOWN_AFTER: Duration = Duration::from_secs(3);
/// The same for the read of the fence, in a store that counts as up. It may wait behind other calls.
const LATER_SILENCE_SHOWN_AFTER: Duration = Duration::from_secs(15);

/// The tiered storage of one shard.
pub struct Tier {
    /// The store.
    pub store: ObjectStore,
    /// Where it is, and how segments are encoded.
    pub settings: RemoteSettings,
    /// The node, and the cluster's metadata.
    pub base: Rc<Base>,
    /// Counters for metrics.
    pub counters: RemoteCounters,
    /// What consumers read.
    pub reads: Reads,
    /// The same store, for the object that names the cluster.
    pub(crate) unguarded: ObjectStore,
    pub(crate) uploads: Semaphore,
    pub(crate) chores: Semaphore,
    /// Counts the catalogues of all replicas. Nothing waits for it: the cache of local records makes room.
    pub(crate) catalogues: Rc<Budget>,
    pub(crate) lines: PeerLog,
    pub(crate) next_number: Cell<u64>,
    this: Weak<Self>,
    pub(crate) health: Cell<StoreHealth>,
    problem: RefCell<Option<RemoteError>>,
    /// Until then, the problem counts although the store is up.
    shown_until: Cell<Instant>,
    pub(crate) probed: Notify,
    /// When the read of the fence began, while it waits for the store.
    checking_since: Cell<Option<Instant>>,
    /// What keeps failing in the work for the whole broker, by its job.
    reports: RefCell<BTreeMap<&'static str, String>>,
}

impl Tier {
    /// `None` if the node has no store. It makes no call yet.
    pub fn new(base: &Rc<Base>) -> Option<Rc<Self>> {
        let settings = base.node.tiered.clone()?;
        let shard_bytes_min = settings.decoded_bytes() * SHARD_CHUNKS_MIN;
        if base.index == 0 && base.node.memory.shard_bytes < shard_bytes_min {
            warn!(
                "remote reads will be slow: rsm.config.chunk.size needs {} MiB for each shard. Lower it, or raise flowstone.memory.bytes",
                shard_bytes_min >> 20
            );
        }
        let unguarded = ObjectStore::new(&settings.location);
        Some(Rc::new_cyclic(|this| Self {
            store: unguarded.guarded_by(names::CLUSTER),
            settings,
            base: Rc::clone(base),
            counters: RemoteCounters::default(),
            reads: Reads::new(base.node.memory.remote_bytes),
            unguarded,
            uploads: Semaphore::new(UPLOADS_AT_ONCE),
            chores: Semaphore::new(CHORES_AT_ONCE),
            catalogues: Budget::new(base.node.memory.shard_bytes),
            lines: PeerLog::default(),
            next_number: Cell::new(0),
            this: Weak::clone(this),
            health: Cell::new(StoreHealth::Unknown),
            problem: RefCell::default(),
            shown_until: Cell::default(),
            probed: Notify::new(),
            checking_since: Cell::default(),
            reports: RefCell::default(),
        }))
    }

    /// The memory of the catalogues.
    pub fn catalogue_bytes(&self) -> u64 {
        self.catalogues.used()
    }

    /// Why the store counts as down, or what it has refused lately.
    pub fn problem(&self) -> Option<RemoteError> {
        let (since, limit) = match self.health.get() {
            StoreHealth::Probing(since) => (Some(since), SILENCE_SHOWN_AFTER),
            StoreHealth::Up => (self.checking_since.get(), LATER_SILENCE_SHOWN_AFTER),
            StoreHealth::Unknown | StoreHealth::Down(_) => (None, Duration::MAX),
        };
        if let Some(silence) = since.map(|it| now().since(it)).filter(|it| *it >= limit) {
            let store = &self.settings.location;
            let seconds = silence.as_secs();
            return Some(RemoteError::Local(format!("{store} has not answered for {seconds} s")));
        }
        let is_up = self.health.get() == StoreHealth::Up;
        self.problem.borrow().clone().filter(|_| !is_up || now() < self.shown_until.get())
    }

    /// Waits until a check that is under way has ended, or has become a [`Self::problem`].
    pub async fn until_known(&self) {
        if let StoreHealth::Probing(since) = self.health.get() {
            deadline(since.after(SILENCE_SHOWN_AFTER), self.probed.notified()).await;
        }
    }

    /// Whether nothing may be uploaded or deleted. Apache Kafka would not know of it, and repaired metadata may be wrong.
    pub fn is_read_only(&self) -> bool {
        let image = self.base.view.image();
        let config = self.base.view.config();
        config.settings.repair_pending
            || image.brokers.values().any(|broker| !features::is_flowstone(&broker.features))
    }

    /// What keeps failing in the work for the whole broker. It is the cause of the other problems.
    pub fn reported_problem(&self) -> Option<String> {
        self.reports.borrow().values().next().cloned()
    }

    /// Sets or clears the problem of a job. Returns it if the job had none before.
    pub(crate) fn report(&self, job: &'static str, problem: Option<String>) -> Option<String> {
        let mut reports = self.reports.borrow_mut();
        let Some(problem) = problem else {
            reports.remove(job);
            return None;
        };
        reports.insert(job, problem.clone()).is_none().then_some(problem)
    }

    /// Whether this broker may upload and delete.
    pub fn may_change(&self) -> bool {
        self.access() == Access::Holding && !self.is_read_only()
    }

    /// Whether the store may be newer than this cluster: its disks are a copy, or another cluster has the same id.
    pub fn is_shut_out(&self) -> bool {
        self.base.node.status.is_shut_out.load(Relaxed)
    }

    /// What the fence allows.
    pub(crate) fn access(&self) -> Access {
        match (self.is_shut_out(), self.base.node.status.holds_store.load(Relaxed)) {
            (true, _) => Access::ShutOut,
            (false, true) => Access::Holding,
            (false, false) => Access::Waiting,
        }
    }

    /// The time between two retention checks.
    pub(crate) fn check_interval(&self) -> Duration {
        let settings = &self.base.node.config.settings;
        let ms = settings.log_retention_check_interval_ms.min(settings.remote_task_interval_ms);
        Duration::from_millis(ms.max(CHECK_MS_MIN).unsigned_abs())
    }

    /// Whether a broker can tell the log start of a tiered partition. A release without tiered storage tells its local start.
    pub fn is_known_to(&self, broker: NodeId) -> bool {
        self.base
            .view
            .image()
            .brokers
            .get(&broker)
            .is_some_and(|it| features::serves(&it.features, TIERED))
    }

    /// Notes the error of a call. A missing or damaged object says nothing about the store.
    pub(crate) fn note(&self, error: &ObjectError) {
        if matches!(error, ObjectError::Unavailable(_) | ObjectError::Refused(_)) {
            self.fail(error.clone().into());
        }
    }

    /// Makes a call, unless the store counts as down.
    pub(crate) async fn call<T>(
        &self,
        call: impl Future<Output = Result<T, ObjectError>>,
    ) -> Result<T, RemoteError> {
        self.check().await?;
        Ok(Box::pin(call).await.inspect_err(|error| self.note(error))?)
    }

    pub(crate) async fn get_if_present(&self, key: &str) -> Result<Option<Bytes>, RemoteError> {
        self.call(self.store.get_if_present(key)).await
    }

    pub(crate) async fn put(&self, key: &str, body: Bytes) -> Result<(), RemoteError> {
        self.call(self.store.put(key, body)).await
    }

    /// Writes an empty object that records a deletion. Only a refusal before and after a probe shows [`RemoteError::Full`].
    pub(crate) async fn put_marker(&self, key: &str) -> Result<(), RemoteError> {
        if self.put(key, Bytes::new()).await.is_ok() {
            return Ok(());
        }
        self.check().await?;
        match self.put(key, Bytes::new()).await {
            Err(RemoteError::Store(why @ ObjectError::Refused(_))) => {
                self.check().await.and(Err(RemoteError::Full(why)))
            }
            other => other,
        }
    }

    pub(crate) async fn delete(&self, keys: &[String]) -> Result<(), RemoteError> {
        self.call(self.store.delete(keys)).await
    }

    /// An error if the store counts as down.
    pub(crate) async fn check(&self) -> Result<(), RemoteError> {
        loop {
            match self.health.get() {
                StoreHealth::Unknown => self.probe(),
                StoreHealth::Probing(_) => self.probed.notified().await,
                StoreHealth::Down(_) => return Err(self.problem().expect("a probe has failed")),
                StoreHealth::Up => return Ok(()),
            }
        }
    }

    pub(crate) fn is_down(&self) -> bool {
        matches!(self.health.get(), StoreHealth::Down(_))
    }

    /// Whether an error says nothing about the objects. A directory without the cluster's object may be unmounted, but such a
    /// bucket was emptied.
    pub(crate) fn is_outage(&self, error: &RemoteError) -> bool {
        let backend = self.base.node.config.tiered.as_ref().map(|it| &it.backend);
        match error {
            RemoteError::Store(ObjectError::Unavailable(_) | ObjectError::Refused(_)) => true,
            RemoteError::Unmarked(_) => !matches!(backend, Some(Backend::Bucket(_))),
            _ => false,
        }
    }

    pub(crate) fn is_stopping(&self) -> bool {
        self.base.life.stage() >= Stage::Stopping
    }

    fn fail(&self, error: RemoteError) {
        // A store may allow the probe and refuse writes.
        let is_refusal = matches!(error, RemoteError::Store(ObjectError::Refused(_)));
        self.shown_until.set(if is_refusal { now().after(REFUSAL_SHOWN) } else { now() });
        self.problem.replace(Some(error));
        self.probe();
    }

    fn probe(&self) {
        if matches!(self.health.get(), StoreHealth::Unknown | StoreHealth::Up) {
            self.health.set(StoreHealth::Probing(now()));
            let this = self.this.upgrade().expect("it is in use");
            spawn(async move { this.probe_until_up().await });
        }
    }

    async fn probe_until_up(&self) {
        // One failure is not logged: the cluster's object may be on its way.
        const LOGGED_FROM: u64 = 2;
        let mut failures = 0;
        let shard = self.base.index;
        let since = now();
        while let Err(error) = Box::pin(self.read_cluster()).await {
            failures += 1;
            if failures == LOGGED_FROM {
                warn!(
                    shard,
                    "tiered storage is unavailable, so new segments stay on the local disks: {error}"
                );
            }
            self.problem.replace(Some(error));
            self.health.set(StoreHealth::Down(since));
            self.probed.notify_all();
            if self.is_stopping() {
                return;
            }
            sleep(PROBE_PAUSE).await;
        }
        if failures >= LOGGED_FROM {
            info!(shard, "tiered storage is available again");
        }
        if failures > 0 {
            self.shown_until.set(now());
        }
        self.health.set(StoreHealth::Up);
        self.probed.notify_all();
    }

    /// Reports a store that hangs during these calls.
    pub(crate) async fn watch<T>(&self, calls: impl Future<Output = T>) -> T {
        self.checking_since.set(Some(now()));
        let result = calls.await;
        self.checking_since.set(None);
        result
    }

    /// Checks that a store which counts as up is still this cluster's. Somebody may have emptied it.
    pub(crate) async fn check_cluster(&self) -> Result<(), RemoteError> {
        self.read_cluster().await.inspect_err(|error| self.fail(error.clone()))
    }

    /// Checks that the store is this cluster's.
    pub(crate) async fn read_cluster(&self) -> Result<(), RemoteError> {
        let store = &self.settings.location;
        let key = names::CLUSTER;
        let ours = &self.base.node.cluster_id;
        match self.unguarded.get(key, None).await {
            Ok(named) if named.trim_ascii() == ours.as_bytes() => Ok(()),
            Ok(_) => Err(RemoteError::Unmarked(format!(
                "the object {key} in {store} does not name this cluster, {ours}. Give each cluster its own rsm.config.key.prefix"
            ))),
            Err(ObjectError::NotFound(_)) => Err(RemoteError::Unmarked(format!(
                "{store} lacks the object {key}. Check that it is the right place, and that it is mounted. For a new store or one \
                 of Apache Kafka, run `flowstone tiered verify --adopt`"
            ))),
            Err(error) => Err(error.into()),
        }
    }
}
