//! Share groups (KIP-932): their members, and which partitions have state in the share coordinator.
//!
//! A partition may have several members, so nothing is revoked: a member takes its target at its next heartbeat. The
//! shell initializes and deletes the state of partitions. The group stores that this begins, and that it has ended.
//!
//! Invariant: only a partition with state is assigned.

mod assignment;
mod assignor;
mod group;
mod heartbeat;
mod records;
mod request;
mod requests;
mod state;

pub(crate) use group::{Share, ShareGroup};
pub use records::{
    ShareGroupCurrentMemberAssignmentValue, ShareGroupMemberMetadataValue, ShareGroupMetadataValue,
    ShareGroupStatePartitionMetadataValue, ShareGroupTargetAssignmentMemberValue,
    ShareGroupTargetAssignmentMetadataValue,
};
pub use request::{
    Initialize, ShareAnswer, ShareConfig, ShareHeartbeat, ShareOperation, ShareRequest,
};
