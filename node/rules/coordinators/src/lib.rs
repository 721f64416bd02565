//! The group coordinator: classic, consumer and streams groups, their offsets, and their records in the log.
//!
//! One [`Groups`] coordinates all groups of one `__consumer_offsets` partition. node/broker gives
//! it requests, the time, the [`Cluster`], and the outcome of its writes. It returns records to
//! append and answers to send. [`Loading`] rebuilds it from the log. [`partition_for`] tells which
//! partition a group belongs to.
//!
//! Pure: time and randomness ([`JoinGroup::fresh`]) arrive as values. A request that waits is
//! represented by a token, which comes back with its answer.
//!
//! Invariant: an answer that depends on a write is sent only after that write is durable.
//!
//! | module | job |
//! |---|---|
//! | `groups`, `membership` | pass an input to its group |
//! | `group` | a group of any type: its offsets, and a variant for each protocol |
//! | `classic`, `consumer`, `streams`, `share` | one type of group each |
//! | `modern`, `members`, `tallies` | what consumer, streams and share groups have in common |
//! | `memory` | whether a group may grow |
//! | `assignors` | which member of a consumer group is to get which partitions |
//! | `commit`, `offsets`, `pending`, `cleanup` | offsets: commits, transactions, expiry |
//! | `changes`, `settle` | the outcome of a write |
//! | `load`, `records` | the log |

#![no_std]

extern crate alloc;

mod admin;
mod assignors;
mod changes;
mod classic;
mod cleanup;
mod cluster;
mod commit;
mod config;
mod consumer;
mod error;
mod figures;
mod group;
mod groups;
mod load;
mod members;
mod membership;
mod memory;
mod modern;
mod offsets;
mod partition;
mod pending;
mod records;
mod request;
mod settle;
mod share;
mod slot;
mod streams;
mod tallies;
mod writes;

pub use assignors::{Assigned, Assignor, Subscriber};
pub use cluster::{Cluster, GroupConfig, Topic};
pub use config::{
    CLEANUP_RECORDS_MAX, Config, ConsumerConfig, GROUP_BYTES_MAX, GROUP_ID_BYTES_MAX,
    GROUP_MEMBERS_MAX, JOIN_BYTES_MAX, MEMBER_TEXT_BYTES_MAX, Migration,
    NEW_MEMBER_JOIN_TIMEOUT_MS, OFFSET_METADATA_UNITS_MAX, OFFSETS_PER_GROUP_MAX,
    PENDING_OFFSETS_MAX, PROTOCOLS_MAX, REMOVAL_BYTES_MAX, STEP_LOOKS_MAX,
};
pub use consumer::{
    Beat, ConsumerGroupCurrentMemberAssignmentValue, ConsumerGroupMemberMetadataValue,
    ConsumerGroupMetadataValue, ConsumerGroupRegularExpressionValue,
    ConsumerGroupTargetAssignmentMemberValue, ConsumerGroupTargetAssignmentMetadataValue,
    ConsumerHeartbeat, DescribedConsumer, DescribedConsumerGroup, DescribedTopic, EntryKey,
    JOIN_EPOCH, LEAVE_EPOCH, PATTERN_BYTES_MAX, Pattern, ResolvedRegex, STATIC_LEAVE_EPOCH,
    TopicPartitions, topic_hash,
};
pub use error::{Error, Failure, Refusal, wire_code};
pub use figures::{GroupFigures, OffsetFigures};
pub use groups::{Batching, Effect, Groups, Input, RequestId};
pub use load::{Loading, ReplayError, Replayed};
pub use modern::{Assignment, AssignmentJob};
pub use partition::partition_for;
pub use records::{
    GroupMetadataKey, GroupMetadataValue, MemberMetadata, OffsetCommitKey, OffsetCommitValue,
    Record,
};
pub use request::{
    Answer, Commit, CommitTopic, DeleteGroups, DescribeGroups, DescribedGroup, DescribedMember,
    FetchTopic, FetchedOffset, FetchedTopic, Heartbeat, JoinGroup, JoinRefused, Joined,
    JoinedMember, LeaveGroup, Leaving, Left, ListGroups, ListedGroup, OffsetCommit, OffsetDelete,
    OffsetFetch, PartitionResult, Protocol, Request, SyncGroup, Synced, Text, TopicResult,
    TxnOffsetCommit,
};
pub use share::{
    Initialize, ShareAnswer, ShareConfig, ShareGroupCurrentMemberAssignmentValue,
    ShareGroupMemberMetadataValue, ShareGroupMetadataValue, ShareGroupStatePartitionMetadataValue,
    ShareGroupTargetAssignmentMemberValue, ShareGroupTargetAssignmentMetadataValue, ShareHeartbeat,
    ShareOperation, ShareRequest,
};
pub use streams::{
    StreamsBeat, StreamsConfig, StreamsGroupCurrentMemberAssignmentValue,
    StreamsGroupMemberMetadataValue, StreamsGroupMetadataValue, StreamsHeartbeat, TASKS_MAX,
    TaskHolder, TaskSet, assign_tasks,
};
pub use writes::WriteId;
