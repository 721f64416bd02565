//! The metadata quorum: KRaft's Raft (KIP-595), changes of voters (KIP-853), pre-votes (KIP-996) and snapshots
//! (KIP-630).
//!
//! [`Raft`] takes inputs and returns effects. [`messages`] has its RPCs, [`QuorumState`] the `quorum-state`
//! file, [`control`] the control records, and [`snapshot`] the format of snapshot files.
//!
//! Pure: no clock, no files, and no randomness of its own. An effect asks the caller for a write,
//! and the write counts as done only when the caller reports that in an input.

#![no_std]

extern crate alloc;

mod change;
mod code;
pub mod control;
mod describe;
mod election;
mod epochs;
mod follow;
mod io;
mod leader;
mod links;
mod log;
mod membership;
pub mod messages;
mod quorum_state;
mod raft;
mod random;
mod rpc;
mod serve;
mod settings;
pub mod snapshot;
mod snapshots;
mod start;
mod state;
mod voters;

pub use code::Code;
pub use describe::{QuorumDescription, ReplicaState};
pub use io::{
    Destination, Effect, Failure, Fault, Input, LOST_METADATA_REMEDY, Request, RequestId, Response,
    SnapshotFile, Token,
};
pub use membership::UpgradeError;
pub use quorum_state::{QuorumState, QuorumStateError};
pub use raft::{AppendError, Raft};

pub use settings::{EpochStart, Retention, Role, Settings, StartError, Stored, Timers};
pub use snapshot::SnapshotId;
pub use voters::{Quorum, QuorumHistory, ReplicaKey};
