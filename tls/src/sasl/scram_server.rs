//! The server's side of SCRAM.
//!
//! An unknown user gets a challenge too ([`Decoys`]), and fails with the same work at the same step as a wrong password.

use super::scram::{Credential, Decoys, Mechanism, ScramError};
use super::scram_messages::{attribute, decode, encode, masked, signed, text, unescaped};
use crate::crypto;

/// The longest first message. The server keeps several copies of it for a client that has proved nothing yet.
const FIRST_BYTES_MAX: usize = 4096;

/// The client's first message.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ClientFirst {
    mechanism: Mechanism,
    /// The user name, or the id of a delegation token.
    pub user: String,
    /// Whether the client logs in with a delegation token (`tokenauth=true`).
    pub is_token: bool,
    /// `n,,` or `n,a=user,`
    header: String,
    /// The message behind the header.
    bare: String,
    nonce: String,
}

/// The client has its challenge. Its answer is awaited.
#[derive(Debug)]
pub struct Challenged {
    first: ClientFirst,
    challenge: String,
    nonce: String,
    credential: Credential,
    /// That of another password which is right too, or the same.
    other: Credential,
    exists: bool,
}

/// The client has proved that it knows the password.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct LoggedIn {
    /// The user name, or the id of the delegation token.
    pub user: String,
    /// The last message to the client.
    pub message: Vec<u8>,
}

impl ClientFirst {
    /// Reads the message. The caller then looks up the credential of `user`, or that of the token.
    pub fn read(mechanism: Mechanism, message: &[u8]) -> Result<Self, ScramError> {
        if message.len() > FIRST_BYTES_MAX {
            return Err(ScramError::Invalid("the first one has more than 4096 bytes"));
        }
        let message = text(message)?;
        let behind = message
            .strip_prefix("n,")
            .ok_or(ScramError::Invalid("channel binding is not supported; it starts with n,"))?;
        let (authorization, bare) =
            behind.split_once(',').ok_or(ScramError::Invalid("no user name"))?;
        let (user, rest) = attribute(bare, 'n').ok_or(ScramError::Invalid("no user name"))?;
        let (nonce, extensions) = attribute(rest, 'r').ok_or(ScramError::Invalid("no nonce"))?;
        if nonce.is_empty() || !nonce.bytes().all(|byte| byte.is_ascii_graphic()) {
            return Err(ScramError::Invalid("nonce"));
        }
        let user = unescaped(user)?;
        if !authorization.is_empty() {
            let (other, _) = attribute(authorization, 'a').ok_or(ScramError::Invalid("header"))?;
            if unescaped(other)? != user {
                return Err(ScramError::OtherUser);
            }
        }
        let is_token = extensions
            .split(',')
            .filter_map(|extension| extension.strip_prefix("tokenauth="))
            .any(|value| value.eq_ignore_ascii_case("true"));
        Ok(Self {
            mechanism,
            user,
            is_token,
            header: message[..message.len() - bare.len()].to_owned(),
            bare: bare.to_owned(),
            nonce: nonce.to_owned(),
        })
    }

    /// Makes the challenge and the message with it. `credential` is `None` if the user does not exist.
    pub fn challenge(
        self,
        credential: Option<Credential>,
        decoys: &Decoys,
        nonce: &str,
    ) -> (Challenged, Vec<u8>) {
        let decoy = decoys.credential(self.mechanism, &self.user, self.is_token);
        let exists = credential.is_some();
        let credential = credential.unwrap_or(decoy);
        let nonce = format!("{}{nonce}", self.nonce);
        let salt = encode(&credential.salt);
        let iterations = credential.iterations;
        let challenge = format!("r={nonce},s={salt},i={iterations}");
        let message = challenge.clone().into_bytes();
        let other = credential.clone();
        (Challenged { first: self, challenge, nonce, credential, other, exists }, message)
    }
}

impl Challenged {
    /// Takes another password of an existing user, too. Its credential has the salt and the iterations of the challenge.
    #[must_use]
    pub fn or(self, other: Credential) -> Self {
        let has = |known: &Credential| (known.salt.clone(), known.iterations);
        assert!(has(&other) == has(&self.credential), "the client has one challenge");
        Self { other, ..self }
    }

    /// Checks the client's answer.
    pub fn finish(self, message: &[u8]) -> Result<LoggedIn, ScramError> {
        let mechanism = self.first.mechanism;
        let message = text(message)?;
        let (last, proof) = message.rsplit_once(",p=").ok_or(ScramError::Invalid("no proof"))?;
        let (binding, rest) = attribute(last, 'c').ok_or(ScramError::Invalid("no header"))?;
        let (nonce, _) = attribute(rest, 'r').ok_or(ScramError::Invalid("no nonce"))?;
        if decode(binding)? != self.first.header.as_bytes() {
            return Err(ScramError::Invalid("another header than before"));
        }
        // Apache Kafka 3.9 accepts this, and Kafka 4 does not.
        if nonce.strip_prefix(&self.first.nonce) == Some(self.nonce.as_str()) {
            return Err(ScramError::Invalid(
                "the client repeats its nonce, as librdkafka before 2.6.1 does. Upgrade the client",
            ));
        }
        // The whole nonce, not its end: otherwise, a recorded login could be repeated (CVE-2024-56128).
        if nonce != self.nonce {
            return Err(ScramError::Invalid("another nonce than before"));
        }
        let proof = decode(proof)?;
        let signed = signed(&self.first.bare, &self.challenge, last);
        let proves = |known: &Credential| {
            let client_key = masked(mechanism, &known.stored_key, &signed, &proof);
            let made = crypto::digest(mechanism.hash(), &[&client_key]);
            // `&` and not `&&`: both are always known here.
            crypto::equal(&made, &known.stored_key) & (proof.len() == known.stored_key.len())
        };
        let first = proves(&self.credential);
        let other = proves(&self.other);
        let proved = if first { &self.credential } else { &self.other };
        let signature = crypto::hmac(mechanism.hash(), &proved.server_key, &signed);
        if (first | other) & self.exists {
            let message = format!("v={}", encode(&signature)).into_bytes();
            Ok(LoggedIn { user: self.first.user, message })
        } else {
            Err(ScramError::InvalidCredentials)
        }
    }
}
