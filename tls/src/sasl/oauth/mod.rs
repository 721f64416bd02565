//! OAUTHBEARER (RFC 7628, KIP-255, KIP-768): the messages, the check of a JWT, and where a client gets one.
//!
//! A server reads a [`ClientFirst`], and gives its token to a [`Validator`] with the [`KeySet`] of the identity provider. The
//! caller fetches keys and tokens from a [`Place`].

mod client;
mod jwt;
mod keys;
mod messages;
mod place;
mod strimzi;
mod validator;

pub use client::{Client, Source, Token, TokenRequest};
pub use jwt::{InvalidToken, Jwt};
pub use keys::KeySet;
pub use messages::{ClientFirst, InvalidMessage};
pub use place::Place;
pub use strimzi::Strimzi;
pub use validator::{Signed, Unsigned, Validator, Verified};

/// The name of the mechanism.
pub const NAME: &str = "OAUTHBEARER";
/// Its login module in JAAS lines.
pub const MODULE: &str = "org.apache.kafka.common.security.oauthbearer.OAuthBearerLoginModule";
/// The largest key set, and the largest answer of a token endpoint.
pub const DOCUMENT_BYTES_MAX: usize = 1 << 20;
