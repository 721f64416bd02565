//! The secrets of delegation tokens (KIP-48). They are made of the token's id and `delegation.token.secret.key`, so no secret
//! is in the metadata log.

use super::scram::{Credential, ITERATIONS_MIN, Mechanism, letters};
use super::scram_messages::encode;
use crate::crypto::{self, Hash};
use std::fmt;
use std::num::NonZeroU32;
use std::sync::Arc;

/// `delegation.token.secret.key`.
#[derive(Clone)]
pub struct SecretKey(Arc<str>);

impl fmt::Debug for SecretKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("SecretKey")
    }
}

impl SecretKey {
    /// The key with this value. An empty one is none.
    pub fn new(value: &str) -> Option<Self> {
        Some(value.trim()).filter(|value| !value.is_empty()).map(|value| Self(value.into()))
    }

    /// The secret of a token. Its base64 is the password of SCRAM.
    pub fn hmac(&self, id: &str) -> Vec<u8> {
        crypto::hmac(Hash::Sha512, self.0.as_bytes(), id.as_bytes())
    }

    /// Whether this is the secret of the token.
    pub fn is_hmac(&self, id: &str, hmac: &[u8]) -> bool {
        crypto::equal(&self.hmac(id), hmac)
    }

    /// The credential of a token, the same on all brokers. This hashes the password a few thousand times.
    pub fn credential(&self, mechanism: Mechanism, id: &str) -> Credential {
        let iterations = NonZeroU32::new(ITERATIONS_MIN).expect("it is not 0");
        Credential::new(mechanism, &encode(&self.hmac(id)), salt(id).as_bytes(), iterations)
    }
}

/// The salt of a token. It does not tell whether the token exists.
pub(super) fn salt(id: &str) -> String {
    let made = crypto::digest(Hash::Sha256, &[b"salt", id.as_bytes()]);
    letters(*made.first_chunk().expect("SHA-256 has 32 bytes"))
}
