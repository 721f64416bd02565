//! Why a request is refused, and why a write is refused.

use crate::config::GROUP_BYTES_MAX;
use alloc::format;
use alloc::string::String;

/// The errors of Kafka that a group coordinator returns.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Error {
    /// A bug of ours, or a record that is too large for the log.
    UnknownServerError,
    /// The metadata of an offset is longer than `offset.metadata.max.bytes`.
    OffsetMetadataTooLarge,
    /// The coordinator is still loading its partition.
    CoordinatorLoadInProgress,
    /// Retry: the log cannot accept the record now, or the group is being deleted.
    CoordinatorNotAvailable,
    /// Another broker coordinates this group, or the log of this partition failed.
    NotCoordinator,
    /// The generation is not the group's current one.
    IllegalGeneration,
    /// Not all members support one of the protocols, or the protocol type differs.
    InconsistentGroupProtocol,
    /// The group id is empty, or too long for a record's key.
    InvalidGroupId,
    /// The group has no such member.
    UnknownMemberId,
    /// The session timeout is outside the configured range.
    InvalidSessionTimeout,
    /// The member must join again.
    RebalanceInProgress,
    /// The request's version cannot be used with this group, or a broker is too old for consumer groups.
    UnsupportedVersion,
    /// The request is malformed, or exceeds one of our limits.
    InvalidRequest,
    /// A newer epoch of the producer has fenced this one.
    InvalidProducerEpoch,
    /// The producer has no open transaction on the group's partition.
    InvalidTxnState,
    /// The group has members.
    NonEmptyGroup,
    /// The shell must delete the state of the share group's partitions before the group.
    HasShareState,
    /// There is no such group.
    GroupIdNotFound,
    /// The member must join again with the id in this answer (KIP-394).
    MemberIdRequired,
    /// `group.max.size` is reached.
    GroupMaxSizeReached,
    /// Another member now uses this group instance id (KIP-345).
    FencedInstanceId,
    /// A member of the group is subscribed to this topic (KIP-496).
    GroupSubscribedToTopic,
    /// An open transaction has an offset for this partition (KIP-447).
    UnstableOffsetCommit,
    /// The member must give up its partitions and join again (KIP-848).
    FencedMemberEpoch,
    /// The member that has this group instance id has not left.
    UnreleasedInstanceId,
    /// `group.consumer.assignors` does not list the assignor.
    UnsupportedAssignor,
    /// The member must repeat the request with the epoch from its next heartbeat.
    StaleMemberEpoch,
    /// The subscribed regular expression cannot be compiled.
    InvalidRegularExpression,
    /// The topology of a streams group contradicts itself, or exceeds one of our limits.
    StreamsInvalidTopology,
}

impl Error {
    /// Makes every client repeat its OffsetFetch. After NOT_COORDINATOR or COORDINATOR_NOT_AVAILABLE, librdkafka does not, and
    /// leaves the partition unread.
    pub const FETCH_LATER: Self = Self::CoordinatorLoadInProgress;
}

/// An error with a message, for responses that have room for one.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Failure {
    /// The error.
    pub error: Error,
    /// What is wrong.
    pub message: Option<String>,
}

impl Failure {
    pub(crate) fn new(error: Error, message: impl Into<String>) -> Self {
        Self { error, message: Some(message.into()) }
    }
}

/// The error for a new member of a group of this `kind` that has `members_max` members.
pub(crate) fn group_full(kind: &str, members_max: usize) -> Failure {
    let message =
        format!("The {kind} group has reached its maximum capacity of {members_max} members.");
    Failure::new(Error::GroupMaxSizeReached, message)
}

pub(crate) fn group_too_large() -> Failure {
    let message = format!(
        "The subscriptions and assignments of the group have reached their limit of {GROUP_BYTES_MAX} bytes."
    );
    Failure::new(Error::GroupMaxSizeReached, message)
}

pub(crate) fn coordinator_full() -> Failure {
    let message = "The coordinator has no more memory for this group (flowstone.memory.groups.percent of flowstone.memory.bytes).";
    Failure::new(Error::CoordinatorNotAvailable, message)
}

impl From<Error> for Failure {
    fn from(error: Error) -> Self {
        Self { error, message: None }
    }
}

/// The only function that converts coordinator errors to Kafka's codes.
pub fn wire_code(error: Error) -> i16 {
    match error {
        Error::UnknownServerError => -1,
        Error::OffsetMetadataTooLarge => 12,
        Error::CoordinatorLoadInProgress => 14,
        Error::CoordinatorNotAvailable | Error::HasShareState => 15,
        Error::NotCoordinator => 16,
        Error::IllegalGeneration => 22,
        Error::InconsistentGroupProtocol => 23,
        Error::InvalidGroupId => 24,
        Error::UnknownMemberId => 25,
        Error::InvalidSessionTimeout => 26,
        Error::RebalanceInProgress => 27,
        Error::UnsupportedVersion => 35,
        Error::InvalidRequest => 42,
        Error::InvalidProducerEpoch => 47,
        Error::InvalidTxnState => 48,
        Error::NonEmptyGroup => 68,
        Error::GroupIdNotFound => 69,
        Error::MemberIdRequired => 79,
        Error::GroupMaxSizeReached => 81,
        Error::FencedInstanceId => 82,
        Error::GroupSubscribedToTopic => 86,
        Error::UnstableOffsetCommit => 88,
        Error::FencedMemberEpoch => 110,
        Error::UnreleasedInstanceId => 111,
        Error::UnsupportedAssignor => 112,
        Error::StaleMemberEpoch => 113,
        Error::InvalidRegularExpression => 128,
        Error::StreamsInvalidTopology => 130,
    }
}

/// Why the log refused a write. This is only for writes of which nothing was appended. If that is not certain,
/// the shell must [`unload`](crate::Groups::unload) the partition.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Refusal {
    /// The records are too large for a batch.
    TooLarge,
    /// The log cannot accept them now: the disk is full, or too few replicas are in sync.
    Unavailable,
    /// This broker is not the leader of the partition, or its log is offline.
    Offline,
    /// The log knows a newer epoch of the transaction's producer.
    InvalidProducerEpoch,
    /// The transaction has ended since it was verified.
    InvalidTxnState,
}

impl From<Refusal> for Error {
    /// Maps append errors as Kafka does, to errors that group clients can handle.
    fn from(refusal: Refusal) -> Self {
        match refusal {
            Refusal::TooLarge => Self::UnknownServerError,
            Refusal::Unavailable => Self::CoordinatorNotAvailable,
            Refusal::Offline => Self::NotCoordinator,
            Refusal::InvalidProducerEpoch => Self::InvalidProducerEpoch,
            Refusal::InvalidTxnState => Self::InvalidTxnState,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Kafka's `GroupMetadataManager.appendGroupMetadataErrorToResponseError`: NOT_ENOUGH_REPLICAS
    /// and REQUEST_TIMED_OUT become 15, NOT_LEADER_OR_FOLLOWER and KAFKA_STORAGE_ERROR 16,
    /// MESSAGE_TOO_LARGE and RECORD_LIST_TOO_LARGE -1.
    #[test]
    fn append_errors_become_codes_that_group_clients_retry() {
        assert_eq!(wire_code(Refusal::Unavailable.into()), 15);
        assert_eq!(wire_code(Refusal::Offline.into()), 16);
        assert_eq!(wire_code(Refusal::TooLarge.into()), -1);
    }
}
