//! Why a request, or a part of it, is refused. Only this file maps our errors to Kafka's error codes.
//!
//! Each domain error has one exhaustive match here, without a `_` arm: a new variant does not
//! compile until someone has chosen its code.

use flowstone_batch::{BatchError, Rejected};
use flowstone_controller::{ApiError, ErrorKind};
use flowstone_log::{NotMirrored, ProducerError, Refused};
use flowstone_partition as partition;
use flowstone_quorum::Undecided;
use flowstone_store::{AppendError, MoveError, ReadError, StorageError};
use flowstone_wire::ErrorCode;
use std::fmt;

/// A Kafka error code, with a message if the code alone does not say enough.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Refusal {
    /// Kafka's code.
    pub code: ErrorCode,
    /// A message for people. `None` if the code's own text is enough.
    pub message: Option<String>,
    /// Which records of a batch are invalid (index within the batch), and why (KIP-467).
    pub record_errors: Vec<(i32, Option<String>)>,
}

impl Refusal {
    /// A refusal with a message.
    pub fn new(code: ErrorCode, message: impl Into<String>) -> Self {
        Self { code, message: Some(message.into()), record_errors: Vec::new() }
    }

    /// Whether the code means that a topic or a partition does not exist, or that the client may
    /// not use it.
    pub fn is_unknown_partition(&self) -> bool {
        matches!(
            self.code,
            ErrorCode::UnknownTopicOrPartition
                | ErrorCode::UnknownTopicId
                | ErrorCode::TopicAuthorizationFailed
        )
    }

    /// The message, or the code's own text.
    pub fn text(&self) -> String {
        self.message.clone().unwrap_or_else(|| self.code.message().to_owned())
    }
}

impl fmt::Display for Refusal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.message {
            Some(message) => write!(f, "{}: {message}", self.code.name()),
            None => write!(f, "{}: {}", self.code.name(), self.code.message()),
        }
    }
}

impl std::error::Error for Refusal {}

impl From<ErrorCode> for Refusal {
    fn from(code: ErrorCode) -> Self {
        Self { code, message: None, record_errors: Vec::new() }
    }
}

/// A producer's batch breaks the rules of the format or of its topic.
impl From<Rejected> for Refusal {
    fn from(rejected: Rejected) -> Self {
        let code = match &rejected {
            Rejected::Crc { .. } => ErrorCode::CorruptMessage,
            Rejected::TooLarge { .. } | Rejected::InflatesTooFar { .. } => {
                ErrorCode::MessageTooLarge
            }
            Rejected::NoMemory => ErrorCode::NotEnoughReplicas,
            Rejected::LargerThanSegment { .. } => ErrorCode::RecordListTooLarge,
            Rejected::Codec(_) | Rejected::ZstdTooEarly => ErrorCode::UnsupportedCompressionType,
            Rejected::Records { timestamps: true, .. } => ErrorCode::InvalidTimestamp,
            Rejected::Framing(error) => framing(error),
            Rejected::Invalid(_) | Rejected::Records { timestamps: false, .. } => {
                ErrorCode::InvalidRecord
            }
        };
        let mut refusal = Self::new(code, rejected.to_string());
        if let Rejected::Records { errors, .. } = rejected {
            let errors = errors.iter().map(|error| (error.index, Some(error.to_string())));
            refusal.record_errors = errors.collect();
        }
        refusal
    }
}

/// As in Kafka, bytes that do not form a batch count as damaged in transit, so the producer sends
/// them again.
fn framing(error: &BatchError) -> ErrorCode {
    match error {
        BatchError::Truncated { bytes: 0, .. } | BatchError::Magic(0 | 1) => {
            ErrorCode::InvalidRecord
        }
        BatchError::Truncated { .. } | BatchError::Length(_) | BatchError::Magic(_) => {
            ErrorCode::CorruptMessage
        }
        BatchError::NoMemory => ErrorCode::NotEnoughReplicas,
        BatchError::Codec(_)
        | BatchError::Malformed(_)
        | BatchError::Compression(..)
        | BatchError::Bomb { .. } => ErrorCode::InvalidRecord,
    }
}

impl From<NotMirrored> for Refusal {
    fn from(error: NotMirrored) -> Self {
        let code = match error {
            NotMirrored::Missing { .. } => ErrorCode::OutOfOrderSequenceNumber,
            NotMirrored::Diverged { .. } => ErrorCode::InvalidRecord,
            NotMirrored::TooManyTransactions => ErrorCode::NotEnoughReplicas,
        };
        Self::new(code, error.to_string())
    }
}

impl From<AppendError> for Refusal {
    fn from(error: AppendError) -> Self {
        let code = match &error {
            AppendError::Refused(Refused::Producer(producer)) => match producer {
                ProducerError::Fenced { .. } => ErrorCode::InvalidProducerEpoch,
                ProducerError::OutOfOrder { .. } => ErrorCode::OutOfOrderSequenceNumber,
                ProducerError::NoTransaction { .. } | ProducerError::InTransaction { .. } => {
                    ErrorCode::InvalidTxnState
                }
                ProducerError::TooManyTransactions => ErrorCode::NotEnoughReplicas,
                ProducerError::CoordinatorFenced { .. } => ErrorCode::TransactionCoordinatorFenced,
            },
            AppendError::Refused(Refused::Epoch { .. }) => ErrorCode::FencedLeaderEpoch,
            AppendError::DiskFull | AppendError::Offline(_) => ErrorCode::KafkaStorageError,
            AppendError::Closed => ErrorCode::NotLeaderOrFollower,
        };
        Self::new(code, error.to_string())
    }
}

/// A replica cannot move to another log directory.
impl From<MoveError> for Refusal {
    fn from(error: MoveError) -> Self {
        let code = match &error {
            MoveError::NameTooLong => ErrorCode::InvalidTopicException,
            MoveError::Offline(StorageError::Closed) => ErrorCode::ReplicaNotAvailable,
            MoveError::Offline(_) | MoveError::NotBegun => ErrorCode::KafkaStorageError,
            MoveError::TooManyWishes => ErrorCode::PolicyViolation,
        };
        Self::new(code, error.to_string())
    }
}

/// A partition refuses a request.
impl From<partition::Refused> for Refusal {
    fn from(refused: partition::Refused) -> Self {
        match refused {
            partition::Refused::NotLeader(_) | partition::Refused::CutOff => {
                ErrorCode::NotLeaderOrFollower
            }
            partition::Refused::FencedLeaderEpoch(_) => ErrorCode::FencedLeaderEpoch,
            partition::Refused::UnknownLeaderEpoch => ErrorCode::UnknownLeaderEpoch,
            partition::Refused::NotEnoughReplicas => ErrorCode::NotEnoughReplicas,
            partition::Refused::OffsetOutOfRange => ErrorCode::OffsetOutOfRange,
            partition::Refused::OffsetNotAvailable => ErrorCode::OffsetNotAvailable,
            partition::Refused::Offline => ErrorCode::KafkaStorageError,
        }
        .into()
    }
}

/// A batch was appended, but has not reached the replicas that its `acks` requires. The client
/// retries, and an idempotent producer's duplicates are recognised.
impl From<partition::NotCommitted> for Refusal {
    fn from(why: partition::NotCommitted) -> Self {
        match why {
            partition::NotCommitted::TimedOut => ErrorCode::RequestTimedOut,
            partition::NotCommitted::NotLeader | partition::NotCommitted::CutOff => {
                ErrorCode::NotLeaderOrFollower
            }
            partition::NotCommitted::Deleted => ErrorCode::UnknownTopicOrPartition,
            partition::NotCommitted::Stalled | partition::NotCommitted::Offline => {
                ErrorCode::KafkaStorageError
            }
        }
        .into()
    }
}

impl From<ReadError> for Refusal {
    fn from(error: ReadError) -> Self {
        let code = match &error {
            ReadError::OutOfRange { .. } => ErrorCode::OffsetOutOfRange,
            ReadError::Storage(_) | ReadError::NotLocal(_) => ErrorCode::KafkaStorageError,
            ReadError::Corrupt { .. } => ErrorCode::CorruptMessage,
            ReadError::OldFormat { .. } => ErrorCode::UnsupportedForMessageFormat,
            ReadError::Closed => ErrorCode::NotLeaderOrFollower,
        };
        Self::new(code, error.to_string())
    }
}

impl From<StorageError> for Refusal {
    fn from(error: StorageError) -> Self {
        Self::new(ErrorCode::KafkaStorageError, error.to_string())
    }
}

/// The controller refuses a request.
impl From<ApiError> for Refusal {
    fn from(error: ApiError) -> Self {
        let code = match error.kind {
            ErrorKind::InvalidRequest => ErrorCode::InvalidRequest,
            ErrorKind::InvalidTopic => ErrorCode::InvalidTopicException,
            ErrorKind::TopicAlreadyExists => ErrorCode::TopicAlreadyExists,
            ErrorKind::UnknownTopicOrPartition => ErrorCode::UnknownTopicOrPartition,
            ErrorKind::UnknownTopicId => ErrorCode::UnknownTopicId,
            ErrorKind::InvalidPartitions => ErrorCode::InvalidPartitions,
            ErrorKind::InvalidReplicationFactor => ErrorCode::InvalidReplicationFactor,
            ErrorKind::InvalidReplicaAssignment => ErrorCode::InvalidReplicaAssignment,
            ErrorKind::InvalidConfig => ErrorCode::InvalidConfig,
            ErrorKind::PolicyViolation | ErrorKind::BrokenTopicRule => ErrorCode::PolicyViolation,
            ErrorKind::UnsupportedSaslMechanism => ErrorCode::UnsupportedSaslMechanism,
            ErrorKind::DelegationTokenAuthDisabled => ErrorCode::DelegationTokenAuthDisabled,
            ErrorKind::DelegationTokenNotFound => ErrorCode::DelegationTokenNotFound,
            ErrorKind::DelegationTokenOwnerMismatch => ErrorCode::DelegationTokenOwnerMismatch,
            ErrorKind::DelegationTokenExpired => ErrorCode::DelegationTokenExpired,
            ErrorKind::InvalidPrincipalType => ErrorCode::InvalidPrincipalType,
            ErrorKind::ThrottlingQuotaExceeded => ErrorCode::ThrottlingQuotaExceeded,
            ErrorKind::ResourceNotFound => ErrorCode::ResourceNotFound,
            ErrorKind::DuplicateResource => ErrorCode::DuplicateResource,
            ErrorKind::UnacceptableCredential => ErrorCode::UnacceptableCredential,
            ErrorKind::InvalidUpdateVersion => ErrorCode::InvalidUpdateVersion,
            ErrorKind::StaleBrokerEpoch => ErrorCode::StaleBrokerEpoch,
            ErrorKind::BrokerIdNotRegistered => ErrorCode::BrokerIdNotRegistered,
            ErrorKind::ControllerIdNotRegistered => ErrorCode::ControllerIdNotRegistered,
            ErrorKind::UnsupportedVersion => ErrorCode::UnsupportedVersion,
            ErrorKind::InvalidRegistration => ErrorCode::InvalidRegistration,
            ErrorKind::DuplicateBrokerRegistration => ErrorCode::DuplicateBrokerRegistration,
            ErrorKind::NotLeaderOrFollower => ErrorCode::NotLeaderOrFollower,
            ErrorKind::NotController => ErrorCode::NotController,
            ErrorKind::FencedLeaderEpoch => ErrorCode::FencedLeaderEpoch,
            ErrorKind::HandOverTimedOut => ErrorCode::RequestTimedOut,
            ErrorKind::PreferredLeaderNotAvailable => ErrorCode::PreferredLeaderNotAvailable,
            ErrorKind::EligibleLeadersNotAvailable => ErrorCode::EligibleLeadersNotAvailable,
            ErrorKind::OperationNotAttempted => ErrorCode::OperationNotAttempted,
            ErrorKind::ElectionNotNeeded => ErrorCode::ElectionNotNeeded,
            ErrorKind::NoReassignmentInProgress => ErrorCode::NoReassignmentInProgress,
            ErrorKind::IneligibleReplica => ErrorCode::IneligibleReplica,
            ErrorKind::NewLeaderElected => ErrorCode::NewLeaderElected,
            ErrorKind::UnknownServer => ErrorCode::UnknownServerError,
        };
        Self::new(code, error.message)
    }
}

/// The controller has not decided on a request, or the outcome is unknown.
impl From<Undecided> for Refusal {
    fn from(undecided: Undecided) -> Self {
        let text = undecided.to_string();
        match undecided {
            Undecided::NotController => Self::new(ErrorCode::NotController, text),
            Undecided::Busy => Self::new(ErrorCode::RequestTimedOut, text),
            Undecided::TooLarge => Self::new(ErrorCode::InvalidRequest, text),
            Undecided::Disk(error) => error.into(),
        }
    }
}
