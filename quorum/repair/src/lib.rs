//! Backups of the metadata, and the repair of a cluster that has lost its metadata quorum.
//!
//! [`download`] makes a [`Backup`] of a running cluster. [`inspect`] reads the [`NodeState`] of a
//! stopped node. [`plan`] combines backups and node states into one snapshot of the metadata.
//! [`install`] lists the steps that put this snapshot on a node.
//!
//! Pure: the caller provides the files and the connection. The command and the simulator run the same code.

#![no_std]

extern crate alloc;

mod backup;
mod deletions;
mod diff;
mod disk;
mod error;
mod inspect;
mod install;
mod metadata_log;
mod node_users;
mod placement;
mod plan;
mod restore;
mod salvage;
mod saved;
mod sources;
mod topic_states;
mod topics;

pub use backup::{Controller, DownloadError, download};
pub use deletions::{Deletion, RETENTION_KEYS};
pub use diff::{Change, Difference, Item, ItemKind, contents, scram_credentials};
pub use disk::{Disk, DiskError, Entry};
pub use error::{Candidate, PlanError};
pub use flowstone_controller::REPAIR_PENDING_KEY;
pub use inspect::{InspectError, inspect};
pub use install::{InstallError, Step, install, raise_log_starts};
pub use metadata_log::read_image;
pub use placement::Outcome;
pub use plan::{LogStart, PartitionChange, Plan, plan};
pub use saved::{
    Backup, InternalTopic, Metadata, NodeConfig, NodeState, NodeUser, Registration, Replica, Saved,
    SavedError, SegmentSummary, TopicDefault,
};
pub use sources::Choices;
pub use topics::TopicChange;
