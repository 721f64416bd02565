//! Streams groups (KIP-1071): the coordinator knows the topology of a Kafka Streams application, and assigns its tasks.
//!
//! Epochs and reconciliation are those of consumer groups (`members`). A member is a stream thread. The members of one
//! process share a state directory.
//!
//! Invariant: a task has at most one active owner, and at most one owner of any role in each process.
//!
//! `group` holds the state. `topology` derives the tasks and the internal
//! topics. `assignment` and `sticky` compute the target assignment. `heartbeat` is the protocol.

mod assignment;
mod describe;
mod group;
mod heartbeat;
mod membership;
mod records;
mod request;
mod sticky;
mod task;
mod topology;

pub(crate) use describe::undescribed;
pub(crate) use group::{Streams, StreamsGroup};
pub use records::{
    StreamsGroupCurrentMemberAssignmentValue, StreamsGroupMemberMetadataValue,
    StreamsGroupMetadataValue,
};
pub use request::{StreamsBeat, StreamsConfig, StreamsHeartbeat};
pub use sticky::{TaskHolder, TaskSet, assign_tasks};
pub use topology::TASKS_MAX;
