//! What the shell must do for a replica, and why a replica refuses a request.

use crate::isr::AlterPartition;
use crate::metadata::CurrentLeader;
use flowstone_types::{LeaderEpoch, Offset, TombstoneState};

/// An action for the shell. It performs the effects in order.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Effect<A, W> {
    /// Acknowledge this request, or report why its records are not committed.
    Acknowledge {
        /// The request that waits.
        ack: A,
        /// Its outcome.
        outcome: Result<(), NotCommitted>,
    },
    /// Wake this waiting request, because something has changed.
    Wake(W),
    /// The high watermark is now here. It only goes back if the log was truncated below it.
    HighWatermark(Offset),
    /// Send this to the controller; its answer comes back as `alter_partition_answered`.
    AlterPartition(AlterPartition),
    /// A new leader epoch begins at the end of the log, even if no batch has it yet. A follower that knows a
    /// later epoch than any of our batches must still find where to truncate (KIP-279).
    BeginEpoch(LeaderEpoch),
    /// The log now starts here. Records below this offset are deleted.
    RaiseLogStart(Offset),
    /// The next Fetch to the leader may include this partition: see `Replica::fetch_position`.
    Fetch,
    /// Append the batches of the latest Fetch response, up to `leader_epoch` (KAFKA-18723). Call
    /// `batches_appended` before any other input.
    Append {
        /// Batches with a higher epoch are left out.
        leader_epoch: LeaderEpoch,
    },
    /// Truncate the log to this offset, which is not below its start, and call `truncated`. The epoch cache
    /// must also remove epochs that begin at or above this offset, even if the log already ends below it
    /// (KAFKA-10706). Durable ends that are reported from now on refer to the truncated log.
    Truncate(Offset),
    /// Delete the whole log and start a new one here. Call `truncated`, unless an `Append` follows.
    StartAt {
        /// The offset of the next record.
        base: Offset,
        /// The log start offset.
        log_start: Offset,
    },
    /// Delete the whole log, start a new one at offset 0, and call `truncated`.
    CopyAgain(WhyCopyAgain),
    /// Store this with the log, and call `truncated`.
    StoreTombstoneState(TombstoneState),
    /// Ask the leader (ListOffsets) where its log starts and ends, and call `leader_range`.
    AskLeaderRange(LeaderEpoch),
}

/// Why a follower gives up records that agree with the leader's.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum WhyCopyAgain {
    /// The leader may have removed tombstones or markers that the log lacks. The log could bring deleted keys back.
    MayLackTombstones,
    /// The uncleanly elected leader lacks committed records. Here they may have replaced older records, which the leader
    /// still has.
    MayLackReplacedRecords {
        /// The first offset that the leader lacks.
        from: Offset,
    },
    /// The uncleanly elected leader diverges below the local start, where the state of the producers is unknown.
    DivergesInTieredStorage {
        /// The first offset that the leader lacks.
        from: Offset,
    },
}

impl WhyCopyAgain {
    /// The offset from which the leader lacks committed records, if it does. The leader has the earlier ones.
    pub const fn lost_from(self) -> Option<Offset> {
        match self {
            Self::MayLackTombstones => None,
            Self::MayLackReplacedRecords { from } | Self::DivergesInTieredStorage { from } => {
                Some(from)
            }
        }
    }
}

/// Why appended records are not acknowledged.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum NotCommitted {
    /// The request's timeout has passed: REQUEST_TIMED_OUT.
    TimedOut,
    /// This replica is no longer the leader, so it is unknown whether the records survive:
    /// NOT_LEADER_OR_FOLLOWER.
    NotLeader,
    /// The disk is full. They are committed once there is space.
    Stalled,
    /// The leader is cut off from the controller and a follower, and may have been replaced: NOT_LEADER_OR_FOLLOWER. If it has
    /// not, they are committed later.
    CutOff,
    /// The log failed: KAFKA_STORAGE_ERROR.
    Offline,
    /// The topic was deleted: UNKNOWN_TOPIC_OR_PARTITION.
    Deleted,
}

/// Why a request is refused.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Refused {
    /// NOT_LEADER_OR_FOLLOWER.
    NotLeader(CurrentLeader),
    /// NOT_LEADER_OR_FOLLOWER: the leader is cut off from the controller and a follower, and may have been replaced.
    CutOff,
    /// FENCED_LEADER_EPOCH: the client's leader epoch is older than the current one.
    FencedLeaderEpoch(CurrentLeader),
    /// UNKNOWN_LEADER_EPOCH: the client knows a leader epoch that this broker has not heard of yet. Or the
    /// fetching follower is not among the replicas that this leader knows.
    UnknownLeaderEpoch,
    /// NOT_ENOUGH_REPLICAS: the ISR is below the minimum, and nothing was appended.
    NotEnoughReplicas,
    /// OFFSET_OUT_OF_RANGE.
    OffsetOutOfRange,
    /// OFFSET_NOT_AVAILABLE: a new leader does not know the high watermark yet (KIP-207).
    OffsetNotAvailable,
    /// KAFKA_STORAGE_ERROR: the log failed, or is not open.
    Offline,
}
