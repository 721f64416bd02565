//! The basic types that all crates share: offsets, epochs, ids, points in time, and the text of a file.
//!
//! Pure: nothing here reads a clock or draws random numbers. Callers pass both as values, so that a
//! simulation can replay them.

// Tests need std to print and to panic.
#![cfg_attr(not(test), no_std)]

extern crate alloc;

mod acls;
pub mod text;
mod time;
mod topics;
mod uuid;

pub use acls::{AclOperation, AclPattern, AclPermission, AclResource};
pub use time::{Instant, Now, Timestamp, millis};
pub use topics::{
    CLUSTER_METADATA, CONSUMER_OFFSETS, SCHEMAS_TOPIC, SHARE_GROUP_STATE, TOPIC_NAME_BYTES_MAX,
    TRANSACTION_STATE, is_compacted_internal_topic, is_internal_topic, valid_topic_name,
};
pub use uuid::{ParseUuidError, Uuid};

use core::fmt;

/// Position of a record in a partition's log. Never negative in our own state; Kafka's special
/// negative values (-1 latest, -2 earliest, ...) exist on the wire only.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Default)]
pub struct Offset(pub i64);

impl Offset {
    /// The first offset of an empty log.
    pub const ZERO: Self = Self(0);

    /// The offset `count` records later.
    #[must_use]
    pub const fn plus(self, count: i64) -> Self {
        Self(self.0 + count)
    }
}

impl fmt::Display for Offset {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

/// A number that grows with each change of the leader of a partition, or of the metadata quorum.
/// `NONE` (-1) if it is unknown.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Default)]
pub struct LeaderEpoch(pub i32);

impl LeaderEpoch {
    /// What Kafka writes where no epoch is known.
    pub const NONE: Self = Self(-1);
}

impl fmt::Display for LeaderEpoch {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

/// A broker's or controller's `node.id`.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub struct NodeId(pub i32);

impl NodeId {
    /// "No node": Kafka's -1, for a partition without a leader.
    pub const NONE: Self = Self(-1);
}

impl fmt::Display for NodeId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

/// One partition, by its topic's id: a topic that was deleted and made again is another topic.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub struct PartitionId {
    /// The topic's id.
    pub topic: Uuid,
    /// The partition's index within the topic, from 0.
    pub index: i32,
}

/// Identity of an idempotent or transactional producer (KIP-98); `NONE` (-1) for others.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub struct ProducerId(pub i64);

impl ProducerId {
    /// A producer without idempotence.
    pub const NONE: Self = Self(-1);
}

/// Which tombstones and transaction markers compaction has removed from a log. This state is stored
/// with the log.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct TombstoneState {
    /// The offset after the last tombstone or marker that this log, or the log that it was copied
    /// from, has removed. `None` if that is unknown.
    pub expired_below: Option<Offset>,
    /// The leader that the log is being copied from, until the log has all committed records.
    pub copying_from: Option<NodeId>,
}
