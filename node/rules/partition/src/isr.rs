//! The in-sync replicas, and the AlterPartition request in progress.
//!
//! Separate because the controller commits what the leader only proposes, and the two must not be mixed up.
//!
//! Invariants: at most one change is in progress. While it is unknown whether it was applied, the maximal ISR
//! (KIP-497) contains the members of both possible ISRs. So the high watermark is correct in either case.

use alloc::vec::Vec;
use core::time::Duration;
use flowstone_types::{Instant, LeaderEpoch, NodeId, Offset};

/// Pause before a failed AlterPartition request is sent again, as in Kafka.
pub(crate) const ALTER_PARTITION_BACKOFF: Duration = Duration::from_millis(50);

/// Identifies one proposal. A replica never uses an id twice.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub struct ChangeId(pub u64);

/// One partition's part of an AlterPartition request. Its LeaderRecoveryState is always RECOVERED, because a
/// leader that sends it has recovered (KIP-704).
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct AlterPartition {
    /// Identifies the answer.
    pub id: ChangeId,
    /// The current leader epoch.
    pub leader_epoch: LeaderEpoch,
    /// The partition epoch that the change is based on. The controller applies it to no other.
    pub partition_epoch: i32,
    /// The proposed ISR.
    pub isr: Vec<IsrMember>,
    /// In the report after an unclean election: the log end offset with which this leader began.
    pub recovered_end: Option<Offset>,
    /// Set if the leader hands over. The proposed ISR is the committed one then.
    pub hand_over: Option<HandOver>,
}

/// A leader's answer to the controller's request that it hand over.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct HandOver {
    /// The in-sync followers that have all its records.
    pub successors: Vec<NodeId>,
    /// Whether producers still wait for acknowledgements.
    pub has_waiting: bool,
}

/// A member of a proposed ISR.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct IsrMember {
    /// The replica.
    pub node: NodeId,
    /// The broker epoch of its last fetch (KIP-903). -1 if it is unknown, which the controller does not check.
    pub broker_epoch: i64,
}

/// The controller's answer if the change was applied, now or before.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Altered {
    /// The leader epoch.
    pub leader_epoch: LeaderEpoch,
    /// The partition epoch.
    pub partition_epoch: i32,
    /// The committed ISR.
    pub isr: Vec<NodeId>,
}

/// Why the ISR was not changed.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum AlterPartitionError {
    /// FENCED_LEADER_EPOCH: there is a newer leader epoch.
    FencedLeaderEpoch,
    /// INVALID_UPDATE_VERSION: the partition epoch has changed.
    InvalidUpdateVersion,
    /// INVALID_REQUEST: this broker is not the leader, or the ISR is not valid.
    InvalidRequest,
    /// UNKNOWN_TOPIC_OR_PARTITION or UNKNOWN_TOPIC_ID: the topic was deleted.
    UnknownTopic,
    /// NEW_LEADER_ELECTED: the change was applied. It was a hand-over, or completed a reassignment, and has given the
    /// partition another leader.
    NewLeaderElected,
    /// INELIGIBLE_REPLICA: not applied. A proposed member is fenced, shutting down or restarted.
    IneligibleReplica,
    /// OPERATION_NOT_ATTEMPTED: not applied.
    OperationNotAttempted,
    /// NOT_CONTROLLER (also if this leader's epochs are newer than the controller's image), STALE_BROKER_EPOCH,
    /// a broken connection, or any other error. It is unknown whether the change was applied. Sending the
    /// request again will tell.
    Retriable,
}

/// The state of a change of the ISR.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Change {
    /// No change is in progress.
    Settled,
    /// The request was sent, or must be sent again.
    UnderWay {
        /// The request.
        request: AlterPartition,
        /// The replica that it adds, if any.
        adds: Option<NodeId>,
        /// When to send it again. `None` while an answer may still come.
        again: Option<Instant>,
    },
    /// The controller's error means that newer metadata exists. It will arrive here.
    AwaitsMetadata {
        /// The replica that the change would have added, if any.
        adds: Option<NodeId>,
    },
}

/// The ISR of a partition that this replica leads.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Isr {
    committed: Vec<NodeId>,
    change: Change,
}

impl Isr {
    pub(crate) fn new(committed: &[NodeId]) -> Self {
        Self { committed: committed.to_vec(), change: Change::Settled }
    }

    /// The committed in-sync replicas.
    pub fn committed(&self) -> &[NodeId] {
        &self.committed
    }

    /// The change in progress.
    pub const fn change(&self) -> &Change {
        &self.change
    }

    /// The replica that the change in progress adds.
    fn adds(&self) -> Option<NodeId> {
        match self.change {
            Change::Settled => None,
            Change::UnderWay { adds, .. } | Change::AwaitsMetadata { adds } => adds,
        }
    }

    /// Whether `node` is in the maximal ISR.
    pub fn is_maximal_member(&self, node: NodeId) -> bool {
        self.committed.contains(&node) || self.adds() == Some(node)
    }

    /// The size of the maximal ISR.
    pub fn maximal_len(&self) -> usize {
        self.committed.len() + usize::from(self.adds().is_some())
    }

    /// Whether a change may be proposed.
    pub fn is_settled(&self) -> bool {
        self.change == Change::Settled
    }

    /// When to send a failed request again.
    pub(crate) fn retry_at(&self) -> Option<Instant> {
        match self.change {
            Change::UnderWay { again, .. } => again,
            Change::Settled | Change::AwaitsMetadata { .. } => None,
        }
    }

    pub(crate) fn propose(&mut self, request: AlterPartition) {
        assert!(self.is_settled(), "one change at a time");
        let mut wished = request.isr.iter().map(|member| member.node);
        let adds = wished.find(|node| !self.committed.contains(node));
        assert!(
            wished.all(|node| self.committed.contains(&node)),
            "a change adds at most one replica"
        );
        self.change = Change::UnderWay { request, adds, again: None };
    }

    /// If the request in progress is a hand-over, its repetitions name no successor.
    pub(crate) fn withdraw_successors(&mut self) {
        if let Change::UnderWay { request, .. } = &mut self.change
            && let Some(hand_over) = &mut request.hand_over
        {
            hand_over.successors.clear();
        }
    }

    /// The request to send again, if it is due.
    pub(crate) fn retry(&mut self, now: Instant) -> Option<AlterPartition> {
        match &mut self.change {
            Change::UnderWay { request, again, .. } if again.is_some_and(|at| at <= now) => {
                *again = None;
                Some(request.clone())
            }
            _ => None,
        }
    }

    /// Whether this is the answer to the request in progress. Other answers are ignored.
    pub(crate) fn awaits(&self, answered: ChangeId) -> bool {
        matches!(&self.change, Change::UnderWay { request, .. } if request.id == answered)
    }

    /// The controller or the metadata log has set the ISR.
    pub(crate) fn commit(&mut self, committed: &[NodeId]) {
        self.committed.clear();
        self.committed.extend_from_slice(committed);
        self.change = Change::Settled;
    }

    /// The request in progress failed.
    pub(crate) fn failed(&mut self, error: AlterPartitionError, now: Instant) {
        let adds = self.adds();
        match error {
            // The controller confirmed the partition epoch, and applied nothing. Epochs only grow, so no other
            // controller can have applied the change either.
            AlterPartitionError::IneligibleReplica | AlterPartitionError::OperationNotAttempted => {
                self.change = Change::Settled;
            }
            AlterPartitionError::FencedLeaderEpoch
            | AlterPartitionError::InvalidUpdateVersion
            | AlterPartitionError::InvalidRequest
            | AlterPartitionError::UnknownTopic
            | AlterPartitionError::NewLeaderElected => {
                self.change = Change::AwaitsMetadata { adds };
            }
            AlterPartitionError::Retriable => {
                if let Change::UnderWay { again, .. } = &mut self.change {
                    *again = Some(now.after(ALTER_PARTITION_BACKOFF));
                }
            }
        }
    }
}
