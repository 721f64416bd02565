//! The inputs of a replica: the controller's decisions, the brokers, and the ends and epochs of the log.
//!
//! Separate because the other files share these types. Nothing is decided here.

use crate::stalls::Timing;
use core::time::Duration;
use flowstone_types::{LeaderEpoch, NodeId, Offset};

/// The metadata of a partition: a PartitionRecord with all PartitionChangeRecords applied. Eligible leader
/// replicas are left out. The leader does not need them, because its high watermark does not move while the ISR
/// is below the minimum (KIP-966).
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Metadata<'a> {
    /// The leader. `None` if there is none.
    pub leader: Option<NodeId>,
    /// Grows with each new leader.
    pub leader_epoch: LeaderEpoch,
    /// Grows with each change.
    pub partition_epoch: i32,
    /// All replicas, including those that a reassignment adds or removes.
    pub replicas: &'a [NodeId],
    /// The replicas that a reassignment adds.
    pub adding: &'a [NodeId],
    /// The committed in-sync replicas.
    pub isr: &'a [NodeId],
    /// Whether the leader came from an unclean election and has not yet reported that it has recovered.
    pub recovering: bool,
}

/// A registered broker, according to the metadata image.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Broker {
    /// The broker epoch.
    pub epoch: i64,
    /// Whether it is fenced.
    pub fenced: bool,
    /// Whether it is in a controlled shutdown.
    pub shutting_down: bool,
    /// Its `broker.rack`.
    pub rack: Option<Rack>,
}

/// Stands for the name of a rack. Equal names have equal numbers.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Rack(pub u64);

/// The brokers of a metadata image.
pub trait Brokers {
    /// The broker with this id, if it is registered.
    fn broker(&self, id: NodeId) -> Option<Broker>;
}

impl<F: Fn(NodeId) -> Option<Broker>> Brokers for F {
    fn broker(&self, id: NodeId) -> Option<Broker> {
        self(id)
    }
}

/// Where a leader epoch ends in a log.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct EpochEnd {
    /// The highest epoch in the log that is not above the requested one.
    pub epoch: LeaderEpoch,
    /// The offset after its last record.
    pub end: Offset,
}

/// The leader epochs of this replica's log, at the time of the call.
pub trait EpochCache {
    /// Kafka's `endOffsetFor`. `None` if the epoch is above all known ones.
    fn end_of(&self, epoch: LeaderEpoch) -> Option<EpochEnd>;
    /// The latest epoch. `None` if the log has none.
    fn latest(&self) -> Option<LeaderEpoch>;
}

/// The offsets at which a log starts and ends.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct LogEnds {
    /// The log start offset.
    pub start: Offset,
    /// The log end offset.
    pub end: Offset,
    /// Everything below this offset is durable, as the log's durability mode requires. This replica counts as
    /// holding it.
    pub durable: Offset,
}

/// Configuration that the decisions depend on.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Rules {
    /// `min.insync.replicas`. The number of replicas counts instead if it is lower.
    pub min_insync_replicas: usize,
    /// `replica.lag.time.max.ms`: a replica that has not been caught up for this long leaves the ISR.
    pub lag_time_max: Duration,
    /// `flowstone.two.racks`: lag alone does not reduce the ISR to one rack.
    pub two_racks: bool,
    /// `flowstone.silence.ms`. `None` if only Kafka's timeouts apply.
    pub silence: Option<Timing>,
    /// `replica.fetch.backoff.ms`: a follower's pause after an error.
    pub fetch_backoff: Duration,
    /// Whether the leader writes live records again before it raises the log start, as a group coordinator does. A replica
    /// then needs its old records until it has the copies.
    pub is_rewritten: bool,
    /// Whether `cleanup.policy` has `compact`.
    pub is_compacted: bool,
}

impl Default for Rules {
    /// Kafka's defaults.
    fn default() -> Self {
        Self {
            min_insync_replicas: 1,
            lag_time_max: Duration::from_secs(30),
            two_racks: false,
            silence: None,
            fetch_backoff: Duration::from_secs(1),
            is_rewritten: false,
            is_compacted: false,
        }
    }
}

/// The current leader, for NOT_LEADER_OR_FOLLOWER and FENCED_LEADER_EPOCH answers (KIP-951).
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct CurrentLeader {
    /// The leader. `None` if there is none.
    pub leader: Option<NodeId>,
    /// Its epoch.
    pub epoch: LeaderEpoch,
}
