//! Why a call got no response.

use crate::Address;
use flowstone_client::Error;

/// Why a call got no response.
#[derive(Clone, Debug, thiserror::Error)]
pub enum CallError {
    /// The connection could not be opened, or ended before the response.
    #[error("no connection to {to}: {why}")]
    Disconnected {
        /// The peer.
        to: Address,
        /// The reason.
        why: String,
    },
    /// The response did not come in time. The connection was closed.
    #[error("no answer from {to} in time")]
    TimedOut {
        /// The peer.
        to: Address,
    },
    /// The peer has no version of the API that can express the request.
    #[error("{to} does not support the request: {why}")]
    Unsupported {
        /// The peer.
        to: Address,
        /// The reason.
        why: String,
    },
    /// The response is not valid. The connection was closed.
    #[error("{to} sent a bad response: {why}")]
    Malformed {
        /// The peer.
        to: Address,
        /// The reason.
        why: String,
    },
}

impl CallError {
    pub(crate) fn new(to: &Address, error: Error) -> Self {
        let to = to.clone();
        match error {
            Error::Unreachable { cause, .. } => Self::Disconnected { to, why: cause },
            Error::Malformed { cause, .. } => Self::Malformed { to, why: cause },
            Error::Invalid(why) => Self::Unsupported { to, why },
            Error::Unsupported { api, .. } => {
                Self::Unsupported { to, why: format!("no common version of {api}") }
            }
            other @ (Error::Refused { .. } | Error::UnknownBroker(_) | Error::Damaged { .. }) => {
                Self::Disconnected { to, why: other.to_string() }
            }
        }
    }
}
