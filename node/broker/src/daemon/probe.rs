//! Shows the state of a shard to the simulator, which checks the rules of a cluster after each step.

use crate::broker::Broker;
use flowstone_controller::Controller;
use flowstone_metadata::Image;
use flowstone_partition::{Fetching, Isolation, Role};
use flowstone_replicas::partition::Partition;
use flowstone_runtime::local;
use flowstone_store::{CommitStats, Log};
use flowstone_types::{Instant, LeaderEpoch, NodeId, Offset, PartitionId};
use std::rc::{Rc, Weak};
use std::sync::Arc;
use std::time::Duration;

/// Looks at a shard, between two runs of its tasks. It does not keep the shard.
pub struct Probe(Weak<Broker>);

/// A replica of a partition.
pub struct ProbedReplica<'a>(&'a Partition);

/// The active controller.
pub struct ProbedController<'a> {
    controller: &'a Controller<local::Sender<()>>,
    /// How many brokers this process has fenced because they were silent.
    pub timed_out_brokers: u64,
    /// The shortest silence after which it may take the process of a broker for ended.
    pub grace: Duration,
}

/// What a replica has and knows.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct ReplicaState {
    /// Its partition.
    pub id: PartitionId,
    /// The epoch in which it leads, if it does.
    pub leads_in: Option<LeaderEpoch>,
    /// Its leader epoch, if it waits for a later one because its leader has answered FENCED_LEADER_EPOCH.
    pub fenced_in: Option<LeaderEpoch>,
    /// The partition epoch. It changes with the ISR.
    pub partition_epoch: i32,
    /// Its high watermark.
    pub high_watermark: Offset,
    /// The start of its log.
    pub start: Offset,
    /// The start of its local segments.
    pub local_start: Offset,
    /// Its last stable offset.
    pub stable: Offset,
    /// Its log is on stable storage below this offset.
    pub durable: Offset,
    /// The end of its log.
    pub end: Offset,
}

/// What a shard has done since it started.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub struct ShardWork {
    /// How often it has looked up a partition, or housekeeping has looked at a log.
    pub visits: u64,
    /// The messages that it has sent to shards, and received.
    pub messages: u64,
}

impl Probe {
    pub(crate) fn of(broker: &Rc<Broker>) -> Self {
        Self(Rc::downgrade(broker))
    }

    /// The shard's image, and the offset of the metadata log below which it holds all changes.
    pub fn image(&self) -> Option<(Arc<Image>, Offset)> {
        Some(self.0.upgrade()?.view.image_at())
    }

    /// The epoch in which this shard leads the metadata quorum, if it does.
    pub fn leads_quorum_in(&self) -> Option<LeaderEpoch> {
        self.0.upgrade()?.quorum().replica()?.leading_epoch()
    }

    /// Shows each image of the node from now on, with its delta, before any shard follows it. Only the shard with the
    /// metadata quorum gets them. `watcher` also gets the offset of the image, and no delta if the image is from a snapshot.
    #[cfg(feature = "sim")]
    pub fn watch_images(
        &self,
        watcher: impl Fn(&Arc<Image>, Offset, Option<&flowstone_metadata::Delta>) + 'static,
    ) {
        let Some(broker) = self.0.upgrade() else { return };
        let watcher = Box::new(move |it: &flowstone_quorum::Published| {
            watcher(&it.image, it.offset, (!it.is_snapshot).then_some(&it.delta));
        });
        broker.quorum().watch_images(watcher);
    }

    /// Shows the active controller, if this shard is one.
    pub fn controller(&self, look: impl FnOnce(ProbedController<'_>)) {
        let Some(broker) = self.0.upgrade() else { return };
        let Some(quorum) = broker.quorum().replica() else { return };
        quorum.show_controller(|controller, timed_out_brokers| {
            let settings = &broker.node.config.settings;
            let ms = settings.broker_disconnect_grace_ms.min(settings.broker_session_timeout_ms);
            let grace = Duration::from_millis(ms.unsigned_abs().into());
            look(ProbedController { controller, timed_out_brokers, grace });
        });
    }

    /// The broker epoch of the process. -1 before it is registered.
    pub fn broker_epoch(&self) -> i64 {
        self.0.upgrade().map_or(-1, |shard| shard.node.broker_epoch())
    }

    /// What the shard has done so far.
    pub fn work(&self) -> ShardWork {
        self.0.upgrade().map_or_else(ShardWork::default, |shard| ShardWork {
            visits: shard.replicas.visits() + shard.store.visits(),
            messages: shard.mail.messages(),
        })
    }

    /// How many partitions the shard has taken over from others.
    pub fn moves(&self) -> u64 {
        self.0.upgrade().map_or(0, |shard| shard.metrics.partitions_moved.get())
    }

    /// How many connections the shard has accepted so far.
    pub fn accepted(&self) -> u64 {
        self.0.upgrade().map_or(0, |shard| shard.connections.counts.accepted())
    }

    /// The shard's group commits so far.
    pub fn commits(&self) -> Option<CommitStats> {
        Some(self.0.upgrade()?.store.usage().commits)
    }

    /// Shows each open replica.
    pub fn replicas(&self, mut look: impl FnMut(ProbedReplica<'_>)) {
        if let Some(shard) = self.0.upgrade() {
            shard.replicas.for_each(|partition| look(ProbedReplica(partition)));
        }
    }
}

impl ProbedController<'_> {
    /// The image with all decisions, committed or not.
    pub fn decided(&self) -> &Image {
        self.controller.image()
    }

    /// The committed image, and the offset of the metadata log below which it holds all changes.
    pub fn committed(&self) -> (&Image, Offset) {
        self.controller.committed_image()
    }

    /// When each broker was last heard of, unless it was told to shut down.
    pub fn last_heard(&self) -> impl Iterator<Item = (NodeId, Instant)> {
        self.controller.last_heard()
    }
}

impl ProbedReplica<'_> {
    /// `None` while it is offline, or its log is being truncated.
    pub fn state(&self) -> Option<ReplicaState> {
        let replica = self.0.replica();
        let log = &self.0.log;
        let epoch = Some(replica.leader_epoch());
        let (leads_in, fenced_in) = match replica.role() {
            Role::Leader(_) => (epoch, None),
            Role::Follower(it) if matches!(it.fetching(), Fetching::Fenced) => (None, epoch),
            // If a shutdown closes the log first, the truncation never takes place.
            Role::Follower(it) if matches!(it.fetching(), Fetching::Truncating) => return None,
            Role::Follower(_) => (None, None),
            Role::Offline(_) => return None,
        };
        (!self.0.is_truncating()).then(|| ReplicaState {
            id: self.0.id,
            leads_in,
            fenced_in,
            partition_epoch: replica.partition_epoch(),
            high_watermark: replica.high_watermark(),
            start: log.log_start(),
            local_start: log.local_start(),
            stable: self.0.readable_end(Isolation::ReadCommitted),
            durable: log.durable_end(),
            end: log.log_end(),
        })
    }

    /// Its log.
    pub fn log(&self) -> &Log {
        &self.0.log
    }

    /// How often a fetch has read it, with or without records.
    pub fn reads(&self) -> u64 {
        self.0.traffic.fetch_requests.get()
    }

    /// The ISR, if it leads.
    pub fn isr(&self) -> Vec<NodeId> {
        match self.0.replica().role() {
            Role::Leader(leader) => leader.isr().committed().to_vec(),
            Role::Follower(_) | Role::Offline(_) => Vec::new(),
        }
    }

    /// Whether it leads with fewer in-sync replicas than `min.insync.replicas`, and than it has replicas.
    pub fn is_under_min_isr(&self) -> bool {
        let replica = self.0.replica();
        let Role::Leader(leader) = replica.role() else { return false };
        leader.isr().committed().len() < leader.effective_min_isr(replica.rules())
    }

    /// The leader epoch of the record at this offset of its log.
    pub fn epoch_of(&self, offset: Offset) -> LeaderEpoch {
        self.0.log.epoch_of(offset)
    }
}
