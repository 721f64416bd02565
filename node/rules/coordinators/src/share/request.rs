//! The requests, answers and configs of share groups.

use crate::config::{JOIN_BYTES_MAX, MEMBER_TEXT_BYTES_MAX};
use crate::consumer::{Beat, DescribedConsumerGroup, JOIN_EPOCH, LEAVE_EPOCH};
use crate::request::Text;
use alloc::collections::BTreeSet;
use alloc::vec::Vec;
use flowstone_types::{PartitionId, Uuid};

/// The configs of one share group.
#[derive(Clone, Copy, Debug)]
pub struct ShareConfig {
    /// `share.session.timeout.ms`.
    pub session_timeout_ms: i32,
    /// `share.heartbeat.interval.ms`.
    pub heartbeat_interval_ms: i32,
    /// `share.assignment.interval.ms`.
    pub assignment_interval_ms: i32,
    /// `group.share.max.size`.
    pub members_max: usize,
}

impl Default for ShareConfig {
    /// Kafka 4.3's defaults.
    fn default() -> Self {
        Self {
            session_timeout_ms: 45_000,
            heartbeat_interval_ms: 5_000,
            assignment_interval_ms: 1_000,
            members_max: 200,
        }
    }
}

/// A request about one share group.
#[derive(Clone, Debug)]
pub struct ShareRequest {
    /// The group.
    pub group: Text,
    /// What to do.
    pub operation: ShareOperation,
}

/// What to do with a share group.
#[derive(Clone, Debug)]
pub enum ShareOperation {
    /// ShareGroupHeartbeat. The answer is [`ShareAnswer::Beat`].
    Heartbeat(ShareHeartbeat),
    /// ShareGroupDescribe. The answer is [`ShareAnswer::Described`].
    Describe,
    /// The answer is [`ShareAnswer::Partitions`], with those that have state.
    ListPartitions,
    /// AlterShareGroupOffsets begins, with these start offsets. It creates the group, which must have no members. The answer is
    /// [`ShareAnswer::Initialize`].
    BeginReset(Vec<(PartitionId, i64)>),
    /// The shell has done an [`Initialize`]. It succeeded for these partitions.
    EndInitialize(Vec<PartitionId>),
    /// The deletion of these topics' state begins, or of all. The group must have no members. The answer is
    /// [`ShareAnswer::Partitions`], with those that may have state.
    BeginDelete(Option<BTreeSet<Uuid>>),
    /// The shell has deleted the state of these topics.
    EndDelete(BTreeSet<Uuid>),
}

/// The answer to a [`ShareOperation`].
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum ShareAnswer {
    /// The answer for the member, and work for the shell.
    Beat(Beat, Option<Initialize>),
    /// The group. Its members have no instance id, regular expression or target.
    Described(DescribedConsumerGroup),
    /// Partitions, sorted.
    Partitions(Vec<PartitionId>),
    /// Work for the shell.
    Initialize(Initialize),
    /// The outcome is stored.
    Done,
}

/// The shell must have the share coordinators initialize these partitions, and then send [`Initialize::end`].
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Initialize {
    /// Higher than that of any earlier initialization, which therefore cannot undo this one.
    pub state_epoch: i32,
    /// The partitions and their start offsets. With -1, `share.auto.offset.reset` decides.
    pub start_offsets: Vec<(PartitionId, i64)>,
    /// Whether a client has chosen the offsets.
    pub(super) is_reset: bool,
}

impl Initialize {
    /// The operation that tells the group the outcome.
    ///
    /// A topic's partitions count together or not at all: the group takes those without state for added ones, if lower ones have
    /// state. A reset is not repeated, so each of its partitions counts alone.
    pub fn end(&self, has_succeeded: impl Fn(PartitionId) -> bool) -> ShareOperation {
        let all = self.start_offsets.iter().map(|(id, _)| *id);
        let (mut done, failed): (Vec<_>, Vec<_>) = all.partition(|id| has_succeeded(*id));
        let incomplete: BTreeSet<Uuid> = failed.iter().map(|id| id.topic).collect();
        done.retain(|id| self.is_reset || !incomplete.contains(&id.topic));
        ShareOperation::EndInitialize(done)
    }
}

/// ShareGroupHeartbeat. A field that is `None` has not changed since the last request.
#[derive(Clone, Debug)]
pub struct ShareHeartbeat {
    /// The member's id.
    pub member: Text,
    /// The member's epoch, [`JOIN_EPOCH`] or [`LEAVE_EPOCH`].
    pub epoch: i32,
    /// `client.rack`.
    pub rack: Option<Text>,
    /// The subscribed topics.
    pub topics: Option<BTreeSet<Text>>,
    /// The client id of the request.
    pub client_id: Text,
    /// The peer's address, formatted as in Kafka.
    pub client_host: Text,
}

impl ShareHeartbeat {
    /// Makes Kafka's checks that do not depend on the group, and checks our limits.
    pub(super) fn problem(&self, group: &str) -> Option<&'static str> {
        let is_blank = |text: &str| text.trim().is_empty();
        Some(if is_blank(&self.member) {
            "MemberId can't be empty."
        } else if is_blank(group) {
            "GroupId can't be empty."
        } else if self.rack.as_deref().is_some_and(is_blank) {
            "RackId can't be empty."
        } else if self.epoch == JOIN_EPOCH && self.topics.as_ref().is_none_or(BTreeSet::is_empty) {
            "SubscribedTopicNames must be set in first request."
        } else if self.epoch < LEAVE_EPOCH {
            "MemberEpoch is invalid."
        } else if self.texts().any(|text| text.len() > MEMBER_TEXT_BYTES_MAX) {
            "An id or a name is too long for a record."
        } else if self.bytes() > JOIN_BYTES_MAX {
            "The subscription is too large for a record."
        } else {
            return None;
        })
    }

    /// The size of the texts that the group stores.
    fn bytes(&self) -> usize {
        self.texts().map(|text| text.len()).sum()
    }

    fn texts(&self) -> impl Iterator<Item = &Text> {
        let always = [&self.member, &self.client_id, &self.client_host];
        always.into_iter().chain(&self.rack).chain(self.topics.iter().flatten())
    }
}
