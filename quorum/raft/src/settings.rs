//! The inputs of a start: the settings, and the data on disk.

use crate::io::SnapshotFile;
use crate::quorum_state::QuorumState;
use crate::snapshot::SnapshotId;
use crate::voters::QuorumHistory;
use alloc::string::String;
use alloc::vec::Vec;
use core::time::Duration;
use flowstone_types::{LeaderEpoch, Offset};

/// Whether a node can be a voter.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Role {
    /// A controller. It is a voter, or may become one. It flushes fetched records before its next fetch.
    Controller,
    /// A broker. It only follows, and need not flush.
    Broker,
}

/// A node's settings.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Settings {
    /// The cluster's id.
    pub cluster_id: String,
    /// Whether this node can be a voter.
    pub role: Role,
    /// The first of `controller.listener.names`. The nodes of the quorum use it among each other.
    pub listener: String,
    /// The number of `controller.quorum.bootstrap.servers`.
    pub bootstrap_servers: usize,
    /// `controller.quorum.auto.join.enable`: whether this controller makes itself a voter (KIP-853).
    pub auto_join: bool,
    /// Timeouts.
    pub timers: Timers,
    /// When snapshots are taken and deleted.
    pub retention: Retention,
}

/// Timeouts. Kafka's names are `controller.quorum.*.ms`.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Timers {
    /// `election.timeout`: a voter without a leader waits between one and two times this long before it stands
    /// for election.
    pub election_timeout: Duration,
    /// `fetch.timeout`: a voter that cannot fetch for this long stands for election. A leader resigns if no
    /// majority fetches for 1.5 times this long.
    pub fetch_timeout: Duration,
    /// `election.backoff.max`: the longest pause of a candidate that has lost, or of a successor that is not
    /// the first.
    pub election_backoff_max: Duration,
    /// `request.timeout`: how long to wait for a response.
    pub request_timeout: Duration,
    /// `retry.backoff`: the pause after a peer has answered with an error, or not at all.
    pub retry_backoff: Duration,
}

impl Default for Timers {
    fn default() -> Self {
        Self {
            election_timeout: Duration::from_secs(1),
            fetch_timeout: Duration::from_secs(2),
            election_backoff_max: Duration::from_secs(1),
            request_timeout: Duration::from_secs(2),
            retry_backoff: Duration::from_millis(20),
        }
    }
}

/// When snapshots are taken and when old ones are deleted (keys `metadata.log.*` and `metadata.max.*`).
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Retention {
    /// A snapshot is taken after this many new bytes in the log.
    pub snapshot_after_bytes: u64,
    /// A snapshot is taken this many milliseconds after the last one, if the log has grown. 0 for never.
    pub snapshot_after_ms: i64,
    /// If log and snapshots have more bytes than this, the oldest are deleted. Negative for no limit.
    pub keep_bytes: i64,
    /// Old snapshots are deleted after this many milliseconds. Negative for never.
    pub keep_ms: i64,
}

impl Default for Retention {
    fn default() -> Self {
        Self {
            snapshot_after_bytes: 20 << 20,
            snapshot_after_ms: 3_600_000,
            keep_bytes: 100 << 20,
            keep_ms: 7 * 86_400_000,
        }
    }
}

/// The start of an epoch in the log.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct EpochStart {
    /// The epoch.
    pub epoch: LeaderEpoch,
    /// The base offset of its first batch.
    pub start: Offset,
}

/// The data on disk at the start of a node. All of it is on stable storage: recovery has removed what is
/// damaged and flushed the rest.
///
/// If the newest snapshot [replaces the log](SnapshotId::replaces_log), a crash has interrupted
/// [`Effect::InstallSnapshot`](crate::Effect::InstallSnapshot). Recovery then empties the log, which starts at the
/// snapshot's end.
#[derive(Clone, PartialEq, Debug)]
pub struct Stored {
    /// The `quorum-state` file, if there is one.
    pub state: Option<QuorumState>,
    /// The epochs of the log's batches, in order.
    pub epochs: Vec<EpochStart>,
    /// The log start offset. It is 0, or the end of one of `snapshots`.
    pub log_start: Offset,
    /// The log end offset.
    pub log_end: Offset,
    /// The size of the whole log.
    pub log_bytes: u64,
    /// The size of the log after the newest snapshot.
    pub log_bytes_behind_snapshot: u64,
    /// The voters.
    pub quorum: QuorumHistory,
    /// The snapshots except the 0-0 one, the oldest first.
    pub snapshots: Vec<SnapshotFile>,
}

/// Why a replica cannot start.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum StartError {
    /// No voters are known, and no bootstrap servers.
    #[error(
        "the voters of the metadata quorum are unknown: format this node with --standalone or --initial-controllers, or \
         set controller.quorum.bootstrap.servers"
    )]
    NoVoters,
    /// A replica needs a directory id (KIP-853).
    #[error("the metadata log directory has no directory.id: format it")]
    NoDirectory,
    /// The other voters cannot reach this one.
    #[error("this node has no endpoint for the listener {0}")]
    NoEndpoint(String),
    /// The last epoch was 2^31 - 1, which is the highest.
    #[error("the quorum epoch has reached its maximum")]
    NoEpochsLeft,
    /// The newest snapshot replaces the log, but recovery has not emptied the log. See [`Stored`].
    #[error(
        "the snapshot {snapshot} is newer than the metadata log, which ends at {log_end} in epoch {epoch}: a crash has \
         interrupted its installation"
    )]
    NotReplaced {
        /// The newest snapshot.
        snapshot: SnapshotId,
        /// The last epoch of the log.
        epoch: LeaderEpoch,
        /// The log end offset.
        log_end: Offset,
    },
    /// Records between a snapshot and the log are missing.
    #[error(
        "metadata records are missing: the latest snapshot ends at offset {snapshot}, but the log covers \
         {log_start} to {log_end}"
    )]
    Gap {
        /// The log start offset.
        log_start: Offset,
        /// The log end offset.
        log_end: Offset,
        /// The end of the snapshot.
        snapshot: Offset,
    },
}
