//! SCRAM-SHA-256 and SCRAM-SHA-512 (RFC 5802, RFC 7677), with Kafka's extension for delegation tokens.
//!
//! A server goes from [`ClientFirst`] to [`Challenged`] to [`LoggedIn`], a client from [`Greeting`] to
//! [`Answered`]. Nonces are arguments: see [`nonce`].

pub use super::scram_client::{Answered, Greeting};
pub use super::scram_decoys::Decoys;
pub use super::scram_server::{Challenged, ClientFirst, LoggedIn};

use crate::crypto::{self, Hash};
use crate::fips::ShortSecret;
use std::fmt;
use std::num::NonZeroU32;
use thiserror::Error;

/// The fewest iterations that a client accepts (RFC 7677, and Kafka).
pub(super) const ITERATIONS_MIN: u32 = 4096;
/// The most iterations that a client accepts: about 25 ms. Otherwise, a server could keep it busy for minutes.
pub(super) const ITERATIONS_MAX: u32 = 100_000;

/// The mechanism.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub enum Mechanism {
    /// SCRAM-SHA-256.
    Sha256,
    /// SCRAM-SHA-512.
    Sha512,
}

impl Mechanism {
    /// Both.
    pub const ALL: [Self; 2] = [Self::Sha256, Self::Sha512];

    /// The name in `sasl.enabled.mechanisms` and in SaslHandshake.
    pub const fn name(self) -> &'static str {
        match self {
            Self::Sha256 => "SCRAM-SHA-256",
            Self::Sha512 => "SCRAM-SHA-512",
        }
    }

    pub(super) const fn hash(self) -> Hash {
        match self {
            Self::Sha256 => Hash::Sha256,
            Self::Sha512 => Hash::Sha512,
        }
    }

    const fn hash_bytes(self) -> usize {
        match self {
            Self::Sha256 => 32,
            Self::Sha512 => 64,
        }
    }

    /// The salted password. This is the slow step: about 1 ms for 4096 iterations.
    pub fn salted(self, password: &str, salt: &[u8], iterations: NonZeroU32) -> Vec<u8> {
        crypto::pbkdf2(self.hash(), password.as_bytes(), salt, iterations, self.hash_bytes())
    }
}

/// What the cluster knows about a user's password: the fields of the metadata record.
#[derive(Clone, PartialEq, Eq)]
pub struct Credential {
    /// Random bytes.
    pub salt: Vec<u8>,
    /// Checks the client.
    pub stored_key: Vec<u8>,
    /// Proves to the client that the server knows the credential.
    pub server_key: Vec<u8>,
    /// How often the password was hashed.
    pub iterations: u32,
}

impl fmt::Debug for Credential {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Credential").field("iterations", &self.iterations).finish_non_exhaustive()
    }
}

impl Credential {
    /// The credential of a password. See [`nonce`] for a salt.
    pub fn new(mechanism: Mechanism, password: &str, salt: &[u8], iterations: NonZeroU32) -> Self {
        let salted = mechanism.salted(password, salt, iterations);
        Self::of_salted(mechanism, &salted, salt, iterations)
    }

    /// The credential of a password that the client has salted, as in AlterUserScramCredentials.
    pub fn of_salted(
        mechanism: Mechanism,
        salted: &[u8],
        salt: &[u8],
        iterations: NonZeroU32,
    ) -> Self {
        let hash = mechanism.hash();
        let client_key = crypto::hmac(hash, salted, b"Client Key");
        Self {
            salt: salt.to_vec(),
            stored_key: crypto::digest(hash, &[&client_key]),
            server_key: crypto::hmac(hash, salted, b"Server Key"),
            iterations: iterations.get(),
        }
    }
}

/// Why a login failed. The peer learns only that it did.
#[derive(Clone, PartialEq, Eq, Debug, Error)]
pub enum ScramError {
    /// A message does not follow RFC 5802.
    #[error("SCRAM: invalid message: {0}")]
    Invalid(&'static str),
    /// The password is wrong, or there is no such user.
    #[error("invalid credentials")]
    InvalidCredentials,
    /// The client wants to act for another user.
    #[error("the authorization id is not the user name")]
    OtherUser,
    /// The server did not prove that it knows the credential, so it may be another server.
    #[error(
        "the SCRAM server signature is invalid, so the server does not have this user's credential; check bootstrap.servers"
    )]
    WrongServer,
    /// The server refused.
    #[error("SCRAM authentication failed: {0}")]
    Refused(String),
    /// The server's number of iterations is not between the limits.
    #[error(
        "the server asks for {0} iterations; {ITERATIONS_MIN} to {ITERATIONS_MAX} are accepted"
    )]
    Iterations(u32),
    /// The own password cannot be used.
    #[error("the SCRAM password: {0}")]
    Password(#[from] ShortSecret),
}

/// A random number of 130 bits in letters and digits, for a nonce or a salt. Kafka's look the same.
pub fn nonce() -> String {
    letters(crypto::random())
}

/// Writes 130 bits of a number in base 36.
pub(super) fn letters(mut number: [u8; 17]) -> String {
    number[0] &= 0b11;
    let mut digits = Vec::new();
    while number != [0; 17] {
        let mut remainder = 0;
        for byte in &mut number {
            let part = remainder << 8 | u32::from(*byte);
            *byte = (part / 36) as u8;
            remainder = part % 36;
        }
        digits.push(char::from_digit(remainder, 36).expect("it is below 36"));
    }
    digits.iter().rev().collect()
}

#[test]
fn letters_are_a_number_in_base_36() {
    let mut number = [0; 17];
    number[15..].copy_from_slice(&[0x12, 0x34]);
    assert_eq!(letters(number), "3lg"); // 3 * 36 * 36 + 21 * 36 + 16
    assert_eq!(letters([0xff; 17]).len(), 26);
}
