//! SASL authentication on a new connection (KIP-43, KIP-152).
//!
//! The caller runs the mechanism: a step may hash a password or wait for a KDC, and the daemon does that on another
//! thread.

use std::time::Duration;

use bytes::Bytes;
use flowstone_wire::messages::{SaslAuthenticateRequest, SaslHandshakeRequest};
use flowstone_wire::string;

use crate::{Connection, Error, Socket};

/// Why an authentication has failed.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum SaslError {
    /// A request has no response.
    Call(Error),
    /// The broker refuses the mechanism.
    Handshake {
        /// Kafka's error code.
        code: i16,
        /// The mechanisms of the listener.
        enabled: Vec<String>,
    },
    /// The broker refuses the credentials.
    Refused {
        /// Kafka's error code.
        code: i16,
        /// The broker's error message.
        message: Option<String>,
    },
    /// The mechanism does not accept a message of the broker.
    Mechanism(String),
}

impl<S: Socket> Connection<S> {
    /// Authenticates, beginning with the message `first`. `answer` takes each message of the broker, and returns the
    /// next message or `None` after the last. Returns the lifetime of the session, if it has a limit (KIP-368).
    pub async fn authenticate(
        &self,
        mechanism: &str,
        first: Vec<u8>,
        mut answer: impl AsyncFnMut(Bytes) -> Result<Option<Vec<u8>>, String>,
    ) -> Result<Option<Duration>, SaslError> {
        let handshake = SaslHandshakeRequest::default().with_mechanism(string(mechanism));
        let chosen = self.call(|_| handshake).await.map_err(SaslError::Call)?;
        if chosen.error_code != 0 {
            let enabled = chosen.mechanisms.iter().map(ToString::to_string).collect();
            return Err(SaslError::Handshake { code: chosen.error_code, enabled });
        }
        let mut message = first;
        loop {
            let request = SaslAuthenticateRequest::default().with_auth_bytes(message.into());
            let response = self.call(|_| request).await.map_err(SaslError::Call)?;
            if response.error_code != 0 {
                let message = response.error_message.map(|text| text.to_string());
                return Err(SaslError::Refused { code: response.error_code, message });
            }
            let next = answer(response.auth_bytes).await.map_err(SaslError::Mechanism)?;
            let Some(next) = next else {
                let lifetime = u64::try_from(response.session_lifetime_ms).ok();
                return Ok(lifetime.filter(|ms| *ms > 0).map(Duration::from_millis));
            };
            message = next;
        }
    }
}
