//! The delivery of records to share groups (KIP-932): which consumer has acquired which records,
//! and how that state is stored.
//!
//! | type | where it lives | job |
//! |---|---|---|
//! | [`SharePartition`] | the partition's leader | hands records out, and takes their acknowledgements |
//! | [`Sessions`] | a connection | the partitions that each of its consumers fetches |
//! | [`ShareStates`] | the leader of a `__share_group_state` partition | stores the state of share partitions |
//!
//! The members of share groups are in node/rules/coordinators.
//!
//! Pure: time arrives as a value, and the log of the share coordinator is a trait.

#![no_std]

extern crate alloc;

mod acknowledgements;
mod acquire;
mod coordinator;
mod dead_letter_batch;
mod dead_letters;
mod partition;
mod records;
mod sessions;
mod spans;
mod state;

pub use acknowledgements::{AckError, AckType, Acknowledgements};
pub use acquire::{Acquired, Ask, BATCH_OVERSHOOT_MAX, LogBatch};
pub use coordinator::{BATCHES_MAX, Config, Error, Log, Operation, Prune, ShareStates, Turn};
pub use dead_letter_batch::{DEAD_LETTER_BATCH_BYTES, DeadLetterBatch, DeadLetterSource};
pub use dead_letters::{
    Cause, DeadLetterRetries, DeadLetterTopicError, DeadLetterTopicRules, DeadLetters,
};
pub use partition::{Exhausted, Holder, Limits, SharePartition, Version};
pub use records::{ReplayError, ShareKey, ShareSnapshotValue, ShareUpdateValue, StateBatch};
pub use sessions::{
    CLOSE_EPOCH, OPEN_EPOCH, SESSION_PARTITIONS_MAX, Session, SessionError, SessionKey, Sessions,
};
pub use state::{Key, NO_OFFSET, StoredState, Update};

/// A group id or a member id.
pub type Text = alloc::sync::Arc<str>;
