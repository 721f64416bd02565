//! The replicas of a shard: open, offline, or being opened.
//!
//! Opens the log of a partition and reports the result. `image_changes.rs` decides what a new image requires.

use crate::fetch::session::SessionIds;
use crate::open_queue::OpenQueue;
use crate::partition::Partition;
use crate::partition::hand_over::DetachedPartition;
use crate::partition::shell::{Ack, Shell};
use crate::replication::work::Work;
use crate::store_room::StoreRoom;
use crate::traffic::add;
use flowstone_base::Base;
use flowstone_base::cluster_view::ClusterView;
use flowstone_base::deleted_topics::DeletedTopics;
use flowstone_base::refusal::Refusal;
use flowstone_base::settings::TopicSettings;
use flowstone_controller::told_directory;
use flowstone_metadata::{Image, Partition as Told};
use flowstone_partition::Rules;
use flowstone_partition::stalls::Timing;
use flowstone_partition::stalls::Verdict;
use flowstone_remote::Tier;
use flowstone_runtime::local;
use flowstone_store::{Log, LogSpec, StorageError, Store, Watcher, Whereabouts};
use flowstone_types::{LeaderEpoch, NodeId, PartitionId, Uuid, millis};
use flowstone_wire::ErrorCode;
use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::rc::Rc;
use std::sync::Arc;
use tracing::{error, warn};

/// The partitions of one shard.
pub struct Replicas {
    /// Looked up in every request. A fast hash is safe here: nobody can choose colliding keys, because topic
    /// ids are random numbers of our controller.
    open: RefCell<HashMap<PartitionId, Rc<Partition>, foldhash::fast::FixedState>>,
    /// Partitions whose logs could not be opened. The value says whether to try again.
    offline: RefCell<BTreeMap<PartitionId, bool>>,
    /// Partitions whose logs are being opened.
    opening: RefCell<BTreeSet<PartitionId>>,
    /// Leaders without an open log for which the controller may have been asked for a successor, with their epochs.
    stepping_down: RefCell<BTreeMap<PartitionId, LeaderEpoch>>,
    /// The names of deleted topics.
    pub deleted_topics: Arc<DeletedTopics>,
    generation: Cell<u64>,
    visits: Cell<u64>,
    /// Whether the images have this process's broker registration. Until then, no replica is
    /// opened.
    pub follow_images: Cell<bool>,
    /// Resolves once the logs that this process found at startup are open.
    pub first_opening: Cell<Option<local::Receiver<()>>>,
    /// What the replicas need of other nodes.
    pub work: Rc<Work>,
    /// Which shards' stores have room for more batches.
    pub room: StoreRoom,
    /// Partitions whose logs wait for their turn to be opened.
    pub to_open: OpenQueue,
    /// Ids for the fetch sessions of this shard's clients.
    pub session_ids: SessionIds,
    /// Tiered storage, if this broker has a store.
    pub tier: Option<Rc<Tier>>,
}

impl Replicas {
    /// No replicas yet.
    pub fn new(base: &Rc<Base>, room: StoreRoom) -> Self {
        let index = base.index;
        let node = &base.node;
        let throttles = Arc::clone(&node.status.throttles);
        Self {
            open: RefCell::default(),
            offline: RefCell::default(),
            opening: RefCell::default(),
            stepping_down: RefCell::default(),
            deleted_topics: Arc::clone(&node.status.deleted_topics),
            generation: Cell::new(0),
            visits: Cell::new(0),
            follow_images: Cell::new(false),
            first_opening: Cell::new(None),
            work: Rc::new(Work::new(index, throttles)),
            room,
            to_open: OpenQueue::default(),
            session_ids: SessionIds::new(index, node.shards),
            tier: Tier::new(base),
        }
    }

    /// An open partition, for a write. If its log is not open yet, that log is opened before others.
    #[inline]
    pub fn get(&self, id: PartitionId) -> Result<Rc<Partition>, Refusal> {
        self.for_reading(id).inspect_err(|_| self.hurry(id))
    }

    /// Moves a log that is not open yet ahead of the other logs that wait to be opened.
    pub fn hurry(&self, id: PartitionId) {
        if self.to_open.has(id) || self.opening.borrow().contains(&id) {
            self.to_open.hurry(id);
        }
    }

    /// An open partition.
    #[inline]
    pub fn for_reading(&self, id: PartitionId) -> Result<Rc<Partition>, Refusal> {
        let partition = self.find(id);
        if partition.is_none() && self.offline.borrow().contains_key(&id) {
            return Err(ErrorCode::KafkaStorageError.into());
        }
        // The image has the partition, but its log is not open yet.
        partition.ok_or_else(|| ErrorCode::NotLeaderOrFollower.into())
    }

    /// All open partitions, sorted by id.
    pub fn all(&self) -> Vec<Rc<Partition>> {
        let open = self.open.borrow();
        let mut all: Vec<_> = open.iter().map(|(id, partition)| (*id, partition)).collect();
        add(&self.visits, all.len() as u64);
        all.sort_unstable_by_key(|(id, _)| *id);
        all.into_iter().map(|(_, partition)| Rc::clone(partition)).collect()
    }

    /// Applies the broker's verdict to this shard's leaders. Returns how many of them send their clients away.
    pub fn follow_verdict(&self, verdict: Verdict) -> u64 {
        let stalls = &self.work.stalls;
        let was_cut_off = stalls.replace_verdict(verdict).cut_off_timeouts().is_some();
        let timeouts = verdict.cut_off_timeouts();
        if was_cut_off || timeouts.is_some() {
            let mut count = 0;
            self.for_each(|partition| count += u64::from(partition.check_cut_off(timeouts)));
            stalls.cut_off_leaders.set(count);
        }
        stalls.cut_off_leaders.get()
    }

    /// Calls `look` with each open partition, in no particular order.
    pub fn for_each(&self, mut look: impl FnMut(&Partition)) {
        self.open.borrow().values().for_each(|partition| look(partition));
    }

    /// How often a partition was looked up. Partitions without traffic must not add to this count.
    pub fn visits(&self) -> u64 {
        self.visits.get()
    }

    /// Grows whenever earlier lookups may have become invalid.
    #[inline]
    pub fn generation(&self) -> u64 {
        self.generation.get()
    }

    /// Marks all earlier lookups as invalid.
    pub fn outdate(&self) {
        self.generation.set(self.generation.get() + 1);
    }

    /// Opens the log of a replica that the image assigns to this broker. `is_new` says that the partition was created
    /// since this broker started. Returns the partition unless it is open already, cannot be opened, or was taken away
    /// meanwhile.
    pub async fn open(
        &self,
        me: NodeId,
        store: &Store,
        view: &ClusterView,
        id: PartitionId,
        is_new: bool,
    ) -> Option<Rc<Partition>> {
        let image = view.image();
        let topic = image.topics.with_id(id.topic)?;
        let partition = topic.partition(id.index)?;
        let told = told_directory(partition, me);
        let settings = view.settings(id.topic).ok()?;
        let spec = LogSpec {
            topic: Arc::clone(&topic.name),
            id,
            config: Arc::clone(&settings.log),
            leader_epoch: LeaderEpoch::NONE, // The replica begins its epochs.
            whereabouts: match told {
                _ if others_have_all(partition, me) => Whereabouts::Copied(told),
                Some(directory) if is_new => Whereabouts::NewIn(directory),
                Some(directory) => Whereabouts::In(directory),
                None if is_new => Whereabouts::New,
                None => Whereabouts::Untold,
            },
        };
        if self.open.borrow().contains_key(&id) || !self.opening.borrow_mut().insert(id) {
            // An earlier call may still be opening the log, if the disk hangs.
            return None;
        }
        let shell = Shell::new(me, id, rules(view, &settings), Rc::clone(&self.work));
        shell.is_replicated.set(partition.replicas.len() > 1);
        let lacks_store = self.lacks_store_for(&settings);
        let opened = if lacks_store {
            Err(StorageError::Tiered)
        } else {
            store.open(spec, Rc::clone(&shell) as Rc<dyn Watcher>).await
        };
        let log = match opened {
            Ok(log) => log,
            Err(why) => {
                self.opening.borrow_mut().remove(&id);
                // A lack of space or file descriptors may pass, and a config may change. All other
                // errors wait for a restart. An election lets a tiered partition begin on a new
                // disk.
                let awaits_election =
                    settings.tiering.is_some() && matches!(why, StorageError::Missing { .. });
                let is_retried = why.may_pass() || lacks_store || awaits_election;
                let known = self.offline.borrow_mut().insert(id, is_retried);
                self.work.place(id);
                let topic = &*topic.name;
                let index = id.index;
                if known.is_none() && awaits_election {
                    error!(
                        topic,
                        partition = index,
                        "partition is offline: its log directory is missing. Bring that directory back and restart. If the disks of all replicas are lost, `flowstone partitions elect {topic} --partition {index} --unclean` continues behind the records in tiered storage"
                    );
                } else if known.is_none() {
                    error!(topic, partition = id.index, "partition is offline: {why}");
                }
                return None;
            }
        };
        self.offline.borrow_mut().remove(&id);
        if !is_assigned(&view.image(), id, me) {
            // The topic was deleted meanwhile, or the partition moved to other brokers.
            self.delete(me, store, view, id, log).await;
            return None;
        }
        self.opening.borrow_mut().remove(&id);
        if is_new && self.deleted_topics.had(&topic.name) {
            log.follow_deleted_topic();
        }
        let partition = Rc::new(Partition::open(id, Arc::clone(&topic.name), log, shell));
        if let Ok(settings) = view.settings(id.topic) {
            partition.throttle(me, &settings);
            partition.follow_tiering(self.tier.as_ref(), &settings);
            if let Some(remote) = partition.remote() {
                remote.opened(partition.log.log_end());
            }
        }
        self.open.borrow_mut().insert(id, Rc::clone(&partition));
        Some(partition)
    }

    /// Whether a topic is tiered, and this broker has no store. Its replicas stay offline.
    pub fn lacks_store_for(&self, settings: &TopicSettings) -> bool {
        settings.tiering.is_some() && self.tier.is_none()
    }

    /// Takes a partition out for another shard, if its log is paused and no task uses it. `number` is called for each produce that
    /// waits.
    pub fn detach(
        &self,
        id: PartitionId,
        number: impl FnMut(Ack) -> u64,
    ) -> Option<DetachedPartition> {
        if !self.open.borrow().get(&id)?.may_detach() {
            return None;
        }
        let partition = self.open.borrow_mut().remove(&id)?;
        Some(partition.detach(number))
    }

    /// Takes over a partition of another shard. `ack` is called with the number of each produce that waits.
    pub fn attach(
        &self,
        me: NodeId,
        store: &Store,
        partition: DetachedPartition,
        ack: impl FnMut(u64) -> Ack,
    ) {
        let partition = Rc::new(partition.attach(me, store, &self.work, ack));
        if let Some(tier) = &self.tier
            && let Ok(settings) = tier.base.view.settings(partition.id.topic)
        {
            partition.follow_tiering(Some(tier), &settings);
        }
        let before = self.open.borrow_mut().insert(partition.id, partition);
        assert!(before.is_none(), "a partition has one owner");
    }

    /// Keeps this log from being opened until [`Replicas::delete`] is done.
    pub fn hold(&self, id: PartitionId) {
        self.opening.borrow_mut().insert(id);
    }

    /// Whether a log of this topic is being opened or deleted.
    pub fn holds_any(&self, topic: Uuid) -> bool {
        let of_topic = PartitionId { topic, index: 0 }..=PartitionId { topic, index: i32::MAX };
        self.opening.borrow().range(of_topic).next().is_some()
    }

    /// Deletes the log of a deleted topic, or of a replica that moved to another broker.
    /// [`Replicas::hold`] must have been called for it. If the topic can be undeleted, the log is
    /// kept.
    pub async fn delete(
        &self,
        me: NodeId,
        store: &Store,
        view: &ClusterView,
        id: PartitionId,
        log: Log,
    ) {
        let keeps = view.image().kept.has_replica(id, me);
        let free_percent = keeps.then(|| view.config().settings.undelete_free_percent);
        let path = log.path();
        match store.delete_or_keep(log, free_percent).await {
            Ok(false) if keeps => {
                warn!(log = %path.display(), "the log of a deleted topic is not kept for an undelete: it is offline, or its disk has less free space than flowstone.undelete.free.percent");
            }
            Ok(_) | Err(StorageError::Closed) => {} // The node stops. Its next start deletes the log.
            Err(why) => error!(log = %path.display(), "could not delete a log directory: {why}"),
        }
        self.opening.borrow_mut().remove(&id);
        if is_assigned(&view.image(), id, me) {
            self.offline.borrow_mut().insert(id, true); // It has come back meanwhile.
        }
    }

    /// An open partition, if it is open.
    #[inline]
    pub fn find(&self, id: PartitionId) -> Option<Rc<Partition>> {
        add(&self.visits, 1);
        self.open.borrow().get(&id).cloned()
    }

    /// Replicas of broker `me` that could not be opened for a cause that may pass.
    pub fn to_be_tried_again(&self, image: &Image, me: NodeId) -> Vec<PartitionId> {
        let mut offline = self.offline.borrow_mut();
        offline.retain(|id, _| is_assigned(image, *id, me));
        offline.iter().filter(|(_, again)| **again).map(|(id, _)| *id).collect()
    }

    /// Whether the partition's log could not be opened.
    pub fn is_offline(&self, id: PartitionId) -> bool {
        self.offline.borrow().contains_key(&id)
    }

    /// The replicas whose logs could not be opened.
    pub fn offline(&self) -> Vec<PartitionId> {
        self.offline.borrow().keys().copied().collect()
    }

    /// The replicas whose logs are being opened or deleted, or wait to be opened.
    pub fn unopened(&self) -> BTreeSet<PartitionId> {
        let mut ids = self.to_open.all();
        ids.extend(self.opening.borrow().iter());
        ids.retain(|id| !self.open.borrow().contains_key(id));
        ids
    }

    /// Notes that the controller is asked to replace a leader whose log is not open. If the log opens meanwhile, the leader must
    /// not acknowledge `acks=1` alone in `epoch`.
    pub fn step_down_when_open(&self, id: PartitionId, epoch: LeaderEpoch) {
        self.stepping_down.borrow_mut().insert(id, epoch);
    }

    /// Takes the epoch of [`Self::step_down_when_open`].
    pub fn take_step_down(&self, id: PartitionId) -> Option<LeaderEpoch> {
        self.stepping_down.borrow_mut().remove(&id)
    }

    /// Closes partitions of deleted topics, and those that moved to other brokers. Requests that wait for them fail.
    /// Their logs still exist.
    pub fn close(
        &self,
        ids: impl Iterator<Item = PartitionId>,
        image: &Image,
    ) -> Vec<Rc<Partition>> {
        let take = |id| {
            self.take_step_down(id);
            self.open.borrow_mut().remove(&id)
        };
        let closed: Vec<_> = ids.filter_map(take).collect();
        for partition in &closed {
            partition.close(image);
        }
        closed
    }
}

/// Whether the image has a replica of this partition on this broker.
pub fn is_assigned(image: &Image, id: PartitionId, broker: NodeId) -> bool {
    image.topics.partition(id).is_some_and(|partition| partition.replicas.contains(&broker))
}

/// Whether other replicas have all committed records, so that this broker may copy them.
fn others_have_all(partition: &Told, me: NodeId) -> bool {
    let mut holders =
        partition.isr.iter().chain(&*partition.eligible).chain(&*partition.last_known);
    !partition.isr.is_empty() && holders.all(|holder| *holder != me)
}

/// The rules for the replicas of a topic.
pub fn rules(view: &ClusterView, topic: &TopicSettings) -> Rules {
    let config = view.config();
    Rules {
        min_insync_replicas: usize::try_from(topic.min_insync_replicas).unwrap_or(1),
        lag_time_max: millis(config.settings.replica_lag_time_ms_max),
        two_racks: config.settings.two_racks,
        silence: Timing::of(config.settings.silence_ms),
        fetch_backoff: millis(config.settings.replica_fetch_backoff_ms),
        is_rewritten: topic.is_internal,
        is_compacted: topic.log.compaction.is_some(),
    }
}
