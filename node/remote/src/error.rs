//! Why tiered storage cannot do something now. No such error means that records are deleted.

use flowstone_base::refusal::Refusal;
use flowstone_objects::ObjectError;
use flowstone_store::{ReadError, StorageError};
use flowstone_types::Offset;
use flowstone_wire::ErrorCode;
use std::fmt::Display;

/// An error of tiered storage. All are retriable.
#[derive(Clone, Debug, thiserror::Error)]
pub enum RemoteError {
    /// A call to the store has failed.
    #[error(transparent)]
    Store(#[from] ObjectError),
    /// The store answers, but refuses even an empty object.
    #[error("{0}. If the store is full, lower a topic's retention or delete a topic")]
    Full(ObjectError),
    /// No segment of the log's history has this offset.
    #[error(
        "tiered storage has no segment with offset {0}. If that lasts, run `flowstone tiered verify`, and restore the objects or \
         delete the records up to the next segment"
    )]
    Hole(Offset),
    /// An object cannot be decoded.
    #[error("{0}")]
    Damaged(String),
    /// No key pair of this broker decrypts a segment, or the segment has other batches than the log.
    #[error("{0}")]
    Unusable(String),
    /// The store lacks the object that names this cluster.
    #[error("{0}")]
    Unmarked(String),
    /// The local log, or another broker, has failed.
    #[error("{0}")]
    Local(String),
    /// The replica was closed or moved, or has another role now.
    #[error("the replica has changed meanwhile")]
    Closed,
}

impl RemoteError {
    pub(crate) fn damaged(key: &str, what: impl Display) -> Self {
        Self::Damaged(format!("the object {key} cannot be read: {what}"))
    }

    /// Whether it is about the content of a segment, so that another attempt would end alike.
    pub(crate) const fn is_verdict(&self) -> bool {
        matches!(self, Self::Damaged(_) | Self::Unusable(_))
    }
}

/// No code makes a consumer reset its offset. The names of objects are only in the broker's log.
impl From<RemoteError> for Refusal {
    fn from(error: RemoteError) -> Self {
        let code = match error {
            RemoteError::Damaged(_) | RemoteError::Store(ObjectError::Damaged(_)) => {
                ErrorCode::CorruptMessage
            }
            RemoteError::Store(_)
            | RemoteError::Full(_)
            | RemoteError::Hole(_)
            | RemoteError::Unusable(_)
            | RemoteError::Unmarked(_)
            | RemoteError::Local(_) => ErrorCode::KafkaStorageError,
            RemoteError::Closed => return ErrorCode::NotLeaderOrFollower.into(),
        };
        Self::new(
            code,
            "The records cannot be read from tiered storage. The broker's log has the reason.",
        )
    }
}

impl From<ReadError> for RemoteError {
    fn from(error: ReadError) -> Self {
        match error {
            ReadError::Closed | ReadError::NotLocal(_) | ReadError::OutOfRange { .. } => {
                Self::Closed
            }
            ReadError::Storage(error) => error.into(),
            ReadError::Corrupt { .. } | ReadError::OldFormat { .. } => {
                Self::Local(error.to_string())
            }
        }
    }
}

impl From<StorageError> for RemoteError {
    fn from(error: StorageError) -> Self {
        if matches!(error, StorageError::Closed) {
            Self::Closed
        } else {
            Self::Local(error.to_string())
        }
    }
}
