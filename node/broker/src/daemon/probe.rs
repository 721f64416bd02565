//! Shows the state of a shard to the simulator, which checks the rules of a cluster after each step.

use crate::shard::Shard;
use flowstone_metadata::Image;
use flowstone_partition::Role;
use flowstone_replicas::partition::Partition;
use flowstone_store::CommitStats;
use flowstone_types::{LeaderEpoch, NodeId, Offset, PartitionId};
use std::rc::{Rc, Weak};
use std::sync::Arc;

/// Looks at a shard, between two runs of its tasks. It does not keep the shard.
pub struct Probe(Weak<Shard>);

/// A replica of a partition.
pub struct ProbedReplica<'a>(&'a Partition);

/// What a replica has and knows.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct ReplicaState {
    /// Its partition.
    pub id: PartitionId,
    /// The epoch in which it leads, if it does.
    pub leads_in: Option<LeaderEpoch>,
    /// The partition epoch. It changes with the ISR.
    pub partition_epoch: i32,
    /// Its high watermark.
    pub high_watermark: Offset,
    /// The start of its log.
    pub start: Offset,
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
    pub(crate) fn of(shard: &Rc<Shard>) -> Self {
        Self(Rc::downgrade(shard))
    }

    /// The shard's image, and the offset of the metadata log below which it holds all changes.
    pub fn image(&self) -> Option<(Arc<Image>, Offset)> {
        Some(self.0.upgrade()?.view.image_at())
    }

    /// The epoch in which this shard leads the metadata quorum, if it does.
    pub fn leads_quorum_in(&self) -> Option<LeaderEpoch> {
        self.0.upgrade()?.cluster.quorum.replica()?.leading_epoch()
    }

    /// What the shard has done so far.
    pub fn work(&self) -> ShardWork {
        self.0.upgrade().map_or_else(ShardWork::default, |shard| ShardWork {
            visits: shard.replicas.visits() + shard.store.visits(),
            messages: shard.mail.messages(),
        })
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

impl ProbedReplica<'_> {
    /// `None` while it is offline, or its log is being truncated.
    pub fn state(&self) -> Option<ReplicaState> {
        let (replica, log) = (self.0.replica(), &self.0.log);
        let leads_in = match replica.role() {
            Role::Leader(_) => Some(replica.leader_epoch()),
            Role::Follower(_) => None,
            Role::Offline(_) => return None,
        };
        (!self.0.is_truncating()).then(|| ReplicaState {
            id: self.0.id,
            leads_in,
            partition_epoch: replica.partition_epoch(),
            high_watermark: replica.high_watermark(),
            start: log.log_start(),
            durable: log.durable_end(),
            end: log.log_end(),
        })
    }

    /// The ISR, if it leads.
    pub fn isr(&self) -> Vec<NodeId> {
        match self.0.replica().role() {
            Role::Leader(leader) => leader.isr().committed().to_vec(),
            Role::Follower(_) | Role::Offline(_) => Vec::new(),
        }
    }

    /// The leader epoch of the record at this offset of its log.
    pub fn epoch_of(&self, offset: Offset) -> LeaderEpoch {
        self.0.log.epoch_of(offset)
    }
}
