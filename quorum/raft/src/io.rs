//! The inputs and effects of [`Raft`](crate::Raft).
//!
//! Separate because the shell and the simulator need only this interface.
//!
//! Invariants:
//!
//! - The shell performs all effects, in order.
//! - Data that must survive a crash counts only after an input confirms that it is on stable storage.
//! - After a [`SaveState`](Effect::SaveState), Raft holds back all further effects until
//!   [`StateSaved`](Input::StateSaved). So nothing is done in a state that is not on disk.
//! - A request is answered at most once. It stays unanswered only if this node stops.

use crate::code::Code;
use crate::messages::{
    AddRaftVoterRequest, AddRaftVoterResponse, BeginQuorumEpochRequest, BeginQuorumEpochResponse,
    DescribeQuorumRequest, DescribeQuorumResponse, EndQuorumEpochRequest, EndQuorumEpochResponse,
    FetchRequest, FetchResponse, FetchSnapshotRequest, FetchSnapshotResponse,
    RemoveRaftVoterRequest, RemoveRaftVoterResponse, UpdateRaftVoterRequest,
    UpdateRaftVoterResponse, VoteRequest, VoteResponse,
};
use crate::quorum_state::QuorumState;
use crate::snapshot::SnapshotId;
use crate::voters::Quorum;
use alloc::string::String;
use bytes::Bytes;
use flowstone_types::{LeaderEpoch, NodeId, Offset, Timestamp};

/// Identifies a request that waits for its answer. The shell chooses it.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub struct Token(pub u64);

/// Identifies a request that Raft has sent.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub struct RequestId(pub u64);

/// The receiver of a request. There is at most one request in flight to each.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub enum Destination {
    /// A replica, at its last known address.
    Node {
        /// Its node id.
        id: NodeId,
        /// Its host.
        host: String,
        /// Its port.
        port: u16,
    },
    /// One of `controller.quorum.bootstrap.servers`, by its index in the list.
    Bootstrap(usize),
}

/// A request of the quorum's protocol.
#[derive(Clone, PartialEq, Debug)]
pub enum Request {
    /// See [`VoteRequest`].
    Vote(VoteRequest),
    /// See [`BeginQuorumEpochRequest`].
    BeginQuorumEpoch(BeginQuorumEpochRequest),
    /// See [`EndQuorumEpochRequest`].
    EndQuorumEpoch(EndQuorumEpochRequest),
    /// See [`FetchRequest`].
    Fetch(FetchRequest),
    /// See [`FetchSnapshotRequest`].
    FetchSnapshot(FetchSnapshotRequest),
    /// See [`DescribeQuorumRequest`].
    DescribeQuorum(DescribeQuorumRequest),
    /// See [`AddRaftVoterRequest`].
    AddRaftVoter(AddRaftVoterRequest),
    /// See [`RemoveRaftVoterRequest`].
    RemoveRaftVoter(RemoveRaftVoterRequest),
    /// See [`UpdateRaftVoterRequest`].
    UpdateRaftVoter(UpdateRaftVoterRequest),
    /// An ApiVersions request. Only the range of `kraft.version` in its answer is used. A leader sends it to a
    /// node before it makes that node a voter (KIP-853).
    ApiVersions,
}

/// The answer to a [`Request`] of the same name.
#[derive(Clone, PartialEq, Debug)]
pub enum Response {
    /// See [`VoteResponse`].
    Vote(VoteResponse),
    /// See [`BeginQuorumEpochResponse`].
    BeginQuorumEpoch(BeginQuorumEpochResponse),
    /// See [`EndQuorumEpochResponse`].
    EndQuorumEpoch(EndQuorumEpochResponse),
    /// See [`FetchResponse`].
    Fetch(FetchResponse),
    /// See [`FetchSnapshotResponse`].
    FetchSnapshot(FetchSnapshotResponse),
    /// See [`DescribeQuorumResponse`].
    DescribeQuorum(DescribeQuorumResponse),
    /// See [`AddRaftVoterResponse`].
    AddRaftVoter(AddRaftVoterResponse),
    /// See [`RemoveRaftVoterResponse`].
    RemoveRaftVoter(RemoveRaftVoterResponse),
    /// See [`UpdateRaftVoterResponse`].
    UpdateRaftVoter(UpdateRaftVoterResponse),
    /// The `kraft.version` in the ApiVersions response.
    ApiVersions {
        /// The response's error.
        error: Code,
        /// The lowest and highest supported level. `None` if the response does not have the feature.
        kraft_version: Option<(i16, i16)>,
    },
}

/// Why a request got no response.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Failure {
    /// The connection could not be opened, or ended too early.
    Disconnected,
    /// The peer has no version of the API that can express the request.
    UnsupportedVersion,
}

/// A snapshot file on disk.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct SnapshotFile {
    /// Its id.
    pub id: SnapshotId,
    /// Its size.
    pub bytes: u64,
    /// When the last record that it covers was appended.
    pub last_timestamp: Timestamp,
}

/// An input of Raft.
#[derive(Clone, PartialEq, Debug)]
pub enum Input {
    /// Time has passed. [`Raft::next_deadline`](crate::Raft::next_deadline) may have come or not.
    Tick,
    /// A complete request has arrived, from a controller, a broker, a tool or a faulty client. The shell has
    /// checked its authorisation (CLUSTER_ACTION).
    Request {
        /// Identifies the request in its answer.
        token: Token,
        /// The name of the listener that received it.
        listener: String,
        /// The request.
        request: Request,
    },
    /// A request of [`Effect::Send`] was answered, or has failed.
    Response {
        /// The request.
        id: RequestId,
        /// The answer.
        response: Result<Response, Failure>,
    },
    /// The oldest [`Effect::SaveState`] is on disk, and so is its directory entry.
    StateSaved,
    /// The log of [`Effect::Append`] is on stable storage below `end`. Between an [`Effect::Truncate`] (or
    /// [`Effect::InstallSnapshot`]) and its answer, this input must not refer to removed records.
    Flushed {
        /// The first offset that may not be on stable storage.
        end: Offset,
    },
    /// The oldest [`Effect::Truncate`] is done. The removed records will not come back after a crash.
    Truncated,
    /// The snapshot of [`Effect::TakeSnapshot`] is on stable storage.
    SnapshotTaken(SnapshotFile),
    /// The snapshot was not taken, because a metadata transaction is open at its end, or the image is at
    /// another offset. The shell sends this when a snapshot is possible again. Raft then asks at once for one
    /// at the current high watermark.
    SnapshotNotTaken(SnapshotId),
    /// The piece of [`Effect::WritePiece`] is in its file. It need not be flushed yet.
    PieceWritten {
        /// The snapshot.
        id: SnapshotId,
        /// The position after the piece.
        end: u64,
    },
    /// The snapshot of [`Effect::InstallSnapshot`] is in use: the file is flushed and renamed, and the log is
    /// empty after it.
    SnapshotInstalled {
        /// The file.
        file: SnapshotFile,
        /// The quorum in its control records, if they have one.
        quorum: Option<Quorum>,
    },
    /// The snapshot file is incomplete or damaged. It was deleted, and the log is unchanged.
    SnapshotRefused(SnapshotId),
    /// [`Effect::DropBefore`] is done.
    Dropped {
        /// The remaining size of the log.
        log_bytes: u64,
    },
    /// The controller cannot continue to lead this epoch. For a past epoch, this is ignored.
    Resign(LeaderEpoch),
    /// A leader resigns for this voter. For a while, it rejects the pre-votes of the others.
    HandOver(NodeId),
    /// The log takes no records, because its disk is full. A leader gives up the leadership if there are other voters:
    /// they may have space.
    LogFull,
    /// This node stops. A leader notifies its successors. This node no longer stands for election.
    Shutdown,
}

/// An action for the shell. It performs the effects in order.
#[derive(Clone, PartialEq, Debug)]
pub enum Effect {
    /// Write `quorum-state`, flush it, then send [`Input::StateSaved`].
    SaveState(QuorumState),
    /// Append these whole batches, whose offsets and epochs are set. Flush them, then send [`Input::Flushed`].
    Append {
        /// The batches.
        batches: Bytes,
        /// The log end offset after them.
        end: Offset,
    },
    /// Truncate the log to `end`, then send [`Input::Truncated`].
    Truncate {
        /// The new log end offset.
        end: Offset,
    },
    /// Send a request, then send [`Input::Response`]. The shell must first learn which versions the peer
    /// supports. Raft gives up after `controller.quorum.request.timeout.ms`; the connection should then be
    /// closed.
    Send {
        /// Identifies the request in its answer.
        id: RequestId,
        /// The receiver.
        to: Destination,
        /// The request in its newest version. See [`messages`](crate::messages).
        request: Request,
    },
    /// Answer a request.
    Respond {
        /// The request.
        token: Token,
        /// The answer in its newest version.
        response: Response,
    },
    /// Answer a Fetch with the log from `from` on. Put the records into the response's only partition. They
    /// must be whole batches: at least one, and otherwise up to `bytes_max`.
    ReadAndRespond {
        /// The request.
        token: Token,
        /// The base offset of a batch.
        from: Offset,
        /// Maximum number of bytes.
        bytes_max: u32,
        /// The answer without its records.
        response: FetchResponse,
    },
    /// Answer a FetchSnapshot with bytes of the file from `position` on. Put them into `unaligned_records` of
    /// the response's only partition.
    ReadPieceAndRespond {
        /// The request.
        token: Token,
        /// The snapshot.
        id: SnapshotId,
        /// The position of the first byte.
        position: u64,
        /// Maximum number of bytes.
        bytes_max: u32,
        /// The answer without these bytes.
        response: FetchSnapshotResponse,
    },
    /// Write a piece of a snapshot from the leader to its temporary file, then send [`Input::PieceWritten`].
    /// Position 0 starts a new file.
    WritePiece {
        /// The snapshot.
        id: SnapshotId,
        /// The position of the first byte.
        position: u64,
        /// The piece.
        bytes: Bytes,
    },
    /// The file is complete. Read it (it may be damaged), flush it and rename it. Then replace the image and
    /// the log by it; the log now starts and ends at `id.end`. Send [`Input::SnapshotInstalled`] or
    /// [`Input::SnapshotRefused`]. A crash may come before the log is replaced: see [`Stored`](crate::Stored).
    InstallSnapshot {
        /// The snapshot.
        id: SnapshotId,
    },
    /// Write a snapshot of the image at `id.end`, which is committed.
    /// [`Raft::quorum_at`](crate::Raft::quorum_at) returns its quorum. Send [`Input::SnapshotTaken`] or
    /// [`Input::SnapshotNotTaken`].
    TakeSnapshot {
        /// The snapshot.
        id: SnapshotId,
        /// When the last batch that it contains was appended.
        last_timestamp: Timestamp,
    },
    /// Delete the snapshots before this one, and the log below its end. Then send [`Input::Dropped`].
    DropBefore(SnapshotId),
    /// Everything below this offset is committed. Apply it, and answer the requests that wait for it.
    Committed(Offset),
    /// The epoch or its leader has changed. If this node is the leader, it may append. It knows all earlier
    /// committed records once a record of its own epoch is committed.
    LeaderChanged {
        /// The epoch.
        epoch: LeaderEpoch,
        /// Its leader. `None` if it is unknown.
        leader: Option<NodeId>,
    },
    /// A serious error was found. Stop this node and inform its operator.
    Fault(Fault),
}

/// What to do if the leader lacks metadata that this node knows to be committed.
pub const LOST_METADATA_REMEDY: &str = "This node's metadata log is unchanged, and may be the last copy: do not delete or \
    format it. Stop all nodes, and run `flowstone metadata inspect` and `flowstone metadata recover`. See docs/repair-metadata.md";

/// An error that a correct quorum never has. A peer has a bug, or a disk has lost data.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum Fault {
    /// The leader's log does not have all committed records.
    #[error(
        "the leader of epoch {epoch} requires a truncation of the metadata log to offset {to}, below the high watermark \
         {high_watermark}: the controllers have older metadata than this node. {LOST_METADATA_REMEDY}"
    )]
    TruncationOfCommitted {
        /// The leader's epoch.
        epoch: LeaderEpoch,
        /// The offset to which the log would be truncated.
        to: Offset,
        /// The high watermark.
        high_watermark: Offset,
    },
    /// Two nodes claim to lead one epoch.
    #[error(
        "nodes {known} and {told} are both reported as the leader of epoch {epoch}: the controllers may have been \
         formatted again, or rebuilt from older metadata. {LOST_METADATA_REMEDY}"
    )]
    TwoLeaders {
        /// The epoch.
        epoch: LeaderEpoch,
        /// The known leader.
        known: NodeId,
        /// The other node.
        told: NodeId,
    },
    /// This voter has led an epoch that its disk does not know. It might vote in that epoch again.
    #[error(
        "the metadata quorum says that this node has led epoch {epoch}, but its disk only knows epoch {known}: the \
         disk is an older copy, or has lost data. Start this node again once another node leads the quorum"
    )]
    ForgottenEpoch {
        /// The epoch that it has led.
        epoch: LeaderEpoch,
        /// The epoch on its disk.
        known: LeaderEpoch,
    },
    /// There is no higher epoch than the current one, 2^31 - 1.
    #[error("the quorum epoch has reached its maximum")]
    NoEpochsLeft,
}
