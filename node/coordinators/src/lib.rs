//! The group coordinator: classic groups and committed offsets, their records, and loading them from the log.
//!
//! One [`Groups`] coordinates all groups of one `__consumer_offsets` partition. The shell gives it requests,
//! the time, and the outcome of its writes. It returns records to append and answers to send. [`Loading`]
//! rebuilds it from the log. [`partition_for`] tells which partition a group belongs to.
//!
//! Pure: time and randomness ([`JoinGroup::fresh`]) arrive as values, and a waiting request is a token.
//!
//! Invariants: a group has at most one leader. Each generation has one assignment. Generations only grow. An
//! answer that depends on a write is sent only after that write is durable.
//!
//! `groups` passes an input to its group. `join`, `rebalance` and `session` are the classic protocol (KIP-62,
//! 134, 211, 345, 394, 559, 814). `commit` and `cleanup` handle offsets. `rewrite` keeps the log short.
//! `settle` handles the outcome of a write.

#![no_std]

extern crate alloc;

mod admin;
mod carried;
mod cleanup;
mod commit;
mod config;
mod error;
mod figures;
#[path = "classic/group.rs"]
mod group;
mod groups;
#[path = "classic/join.rs"]
mod join;
mod load;
#[path = "classic/member.rs"]
mod member;
mod offsets;
mod partition;
mod pending;
#[path = "classic/rebalance.rs"]
mod rebalance;
mod records;
mod request;
mod rewrite;
#[path = "classic/roster.rs"]
mod roster;
#[path = "classic/session.rs"]
mod session;
mod settle;
mod slot;
#[path = "classic/subscription.rs"]
mod subscription;
mod writes;

pub use carried::CARRIED_BYTES_MAX;
pub use config::{
    CLEANUP_RECORDS_MAX, Config, GROUP_BYTES_MAX, GROUP_ID_BYTES_MAX, GROUP_MEMBERS_MAX,
    GROUPS_MAX, JOIN_BYTES_MAX, LOG_BYTES_MIN, MEMBER_BYTES_MAX, MEMBER_TEXT_BYTES_MAX,
    NEW_MEMBER_JOIN_TIMEOUT_MS, OFFSET_METADATA_UNITS_MAX, OFFSETS_PER_GROUP_MAX,
    PENDING_OFFSETS_MAX, PROTOCOLS_MAX, STEP_LOOKS_MAX,
};
pub use error::{Error, Refusal, wire_code};
pub use figures::GroupFigures;
pub use groups::{Batching, Effect, Groups, Input, RequestId, TopicExists};
pub use load::{Loading, ReplayError, Replayed};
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
pub use writes::WriteId;
