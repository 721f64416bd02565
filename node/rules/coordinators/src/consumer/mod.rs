//! Consumer groups (KIP-848): the coordinator assigns the partitions, and each member moves to its target alone.
//!
//! A change of members, subscriptions or topics raises the group epoch. The next heartbeat computes a target
//! assignment for that epoch. A member first revokes what its target lacks. Then it takes the target's epoch, and
//! gets each new partition once the previous owner has revoked it.
//!
//! Invariant: a partition has one owner, which is the member that has it assigned or has yet to revoke it.
//!
//! `group` holds the state. `target` and `assignment` compute the target assignment. `heartbeat` and
//! `reconcile` are the protocol. `classic_members` and `migration` let classic members take part.

mod assignment;
mod classic_members;
mod describe;
mod group;
mod hash;
mod heartbeat;
mod member;
mod migration;
mod pattern;
mod reconcile;
mod records;
mod request;
mod target;

pub(crate) use group::{Consumer, ConsumerGroup};
pub(crate) use hash::metadata_hash;
pub use hash::topic_hash;
pub(crate) use member::by_topic;
pub use pattern::{PATTERN_BYTES_MAX, Pattern};
pub use records::{
    ConsumerGroupCurrentMemberAssignmentValue, ConsumerGroupMemberMetadataValue,
    ConsumerGroupMetadataValue, ConsumerGroupRegularExpressionValue,
    ConsumerGroupTargetAssignmentMemberValue, ConsumerGroupTargetAssignmentMetadataValue, EntryKey,
};
pub use request::{
    Beat, ConsumerHeartbeat, DescribedConsumer, DescribedConsumerGroup, DescribedTopic, JOIN_EPOCH,
    LEAVE_EPOCH, ResolvedRegex, STATIC_LEAVE_EPOCH, TopicPartitions,
};
