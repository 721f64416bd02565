//! The client's side of SCRAM, for links to other nodes and for our tools.

use super::scram::{ITERATIONS_MAX, ITERATIONS_MIN, Mechanism, ScramError};
use super::scram_messages::{attribute, decode, encode, escaped, masked, signed, text};
use crate::crypto;
use std::num::NonZeroU32;

/// The client has sent its first message. The challenge is awaited.
#[derive(Clone, Debug)]
pub struct Greeting {
    mechanism: Mechanism,
    nonce: String,
    bare: String,
}

/// The client has answered the challenge. The server's proof is awaited.
#[derive(Debug)]
pub struct Answered {
    signature: Vec<u8>,
}

impl Greeting {
    /// Starts a login and makes the first message. `is_token` is for a delegation token: `user` is then its id, and
    /// the password its HMAC in base64.
    pub fn new(mechanism: Mechanism, user: &str, is_token: bool, nonce: String) -> (Self, Vec<u8>) {
        let extension = if is_token { ",tokenauth=true" } else { "" };
        let bare = format!("n={},r={nonce}{extension}", escaped(user));
        let message = format!("n,,{bare}").into_bytes();
        (Self { mechanism, nonce, bare }, message)
    }

    /// Answers the challenge. This hashes the password a few thousand times.
    pub fn answer(
        self,
        challenge: &[u8],
        password: &str,
    ) -> Result<(Answered, Vec<u8>), ScramError> {
        let challenge = text(challenge)?;
        if let Some((error, _)) = attribute(challenge, 'e') {
            return Err(ScramError::Refused(error.to_owned()));
        }
        let invalid = || ScramError::Invalid("challenge");
        let (nonce, rest) = attribute(challenge, 'r').ok_or_else(invalid)?;
        let (salt, rest) = attribute(rest, 's').ok_or_else(invalid)?;
        let (iterations, _) = attribute(rest, 'i').ok_or_else(invalid)?;
        if !nonce.starts_with(&self.nonce) || nonce.len() == self.nonce.len() {
            return Err(ScramError::Invalid("another nonce than ours"));
        }
        let iterations: NonZeroU32 = iterations.parse().map_err(|_| invalid())?;
        if !(ITERATIONS_MIN..=ITERATIONS_MAX).contains(&iterations.get()) {
            return Err(ScramError::Iterations(iterations.get()));
        }

        crypto::check_secret(password.as_bytes())?;
        let hash = self.mechanism.hash();
        let salted = self.mechanism.salted(password, &decode(salt)?, iterations);
        let client_key = crypto::hmac(hash, &salted, b"Client Key");
        let stored_key = crypto::digest(hash, &[&client_key]);
        let last = format!("c={},r={nonce}", encode(b"n,,"));
        let signed = signed(&self.bare, challenge, &last);
        let proof = masked(self.mechanism, &stored_key, &signed, &client_key);
        let server_key = crypto::hmac(hash, &salted, b"Server Key");
        let signature = crypto::hmac(hash, &server_key, &signed);
        Ok((Answered { signature }, format!("{last},p={}", encode(&proof)).into_bytes()))
    }
}

impl Answered {
    /// Checks that the server knows the credential too.
    pub fn finish(self, message: &[u8]) -> Result<(), ScramError> {
        let message = text(message)?;
        if let Some((error, _)) = attribute(message, 'e') {
            return Err(ScramError::Refused(error.to_owned()));
        }
        let (signature, _) = attribute(message, 'v').ok_or(ScramError::Invalid("no signature"))?;
        let correct = crypto::equal(&decode(signature)?, &self.signature);
        if correct { Ok(()) } else { Err(ScramError::WrongServer) }
    }
}
