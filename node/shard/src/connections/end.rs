//! Why a connection ends.

use super::frames::FrameError;
use super::replies::Broken;
use flowstone_tls::NoRuleApplies;
use flowstone_transport::HandshakeError;
use flowstone_wire::DecodeError;
use thiserror::Error;

/// Why a connection ended.
#[derive(Debug, Error)]
pub enum End {
    /// The TLS handshake failed.
    #[error(transparent)]
    Handshake(#[from] HandshakeError),
    /// The client's certificate gives no principal.
    #[error(transparent)]
    Principal(#[from] NoRuleApplies),
    /// No more frames can be read.
    #[error(transparent)]
    Frame(#[from] FrameError),
    /// SASL authentication failed.
    #[error("{why}")]
    Login {
        /// The reason.
        why: String,
        /// Whether the client has left, or its refusal is in the log already.
        is_expected: bool,
    },
    /// The client did not authenticate again in time.
    #[error("the client's SASL session has expired (connections.max.reauth.ms)")]
    Expired,
    /// A request cannot be decoded.
    #[error("bad request: {0}")]
    Request(#[from] DecodeError),
    /// A controller listener got a request of this API.
    #[error("{0} is for brokers; this listener is for controllers")]
    ForBrokers(&'static str),
    /// No more replies can be sent.
    #[error(transparent)]
    Replies(#[from] Broken),
    /// The node stops. Queued replies are still sent.
    #[error("the node is shutting down")]
    Stopping,
    /// This node has closed the connection.
    #[error("closed by this broker")]
    Closed,
}

impl End {
    /// Whether the other end has closed the connection, or the network has.
    pub const fn is_of_peer(&self) -> bool {
        matches!(
            self,
            Self::Frame(FrameError::Closed | FrameError::Lost(_)) | Self::Replies(Broken::Lost(_))
        )
    }

    /// Whether the end is normal, or is in the log already. A consumer may leave while its fetch waits; the reply then cannot be
    /// sent.
    pub const fn is_expected(&self) -> bool {
        match self {
            Self::Login { is_expected, .. } => *is_expected,
            Self::Handshake(HandshakeError::Lost(_))
            | Self::Frame(FrameError::Closed | FrameError::Lost(_))
            | Self::Expired
            | Self::Replies(Broken::Lost(_))
            | Self::Stopping
            | Self::Closed => true,
            Self::Handshake(HandshakeError::TimedOut | HandshakeError::Refused(_))
            | Self::Principal(_)
            | Self::Frame(FrameError::Length(_))
            | Self::Request(_)
            | Self::ForBrokers(_)
            | Self::Replies(Broken::HungUp(_)) => false,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_client_that_leaves_is_no_news() {
        assert!(End::Frame(FrameError::Closed).is_expected());
        assert!(End::Replies(Broken::Lost("broken pipe".to_owned())).is_expected());
        assert!(!End::Replies(Broken::HungUp("acks=0".to_owned())).is_expected());
    }
}
