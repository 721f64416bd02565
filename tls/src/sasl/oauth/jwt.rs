//! A JSON Web Token in its compact form (RFC 7519): header, claims and signature.

use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use regex::{Captures, Regex};
use serde_json::{Map, Value};
use std::sync::LazyLock;
use thiserror::Error;

/// The longest token. Those with hundreds of groups have about 16 KiB.
const TOKEN_BYTES_MAX: usize = 64 * 1024;
/// Most characters of a token's text in an error.
const SHOWN_MAX: usize = 100;

pub(super) type Object = Map<String, Value>;

/// A token whose header was read. Nothing of it is checked yet.
pub struct Jwt {
    pub(super) algorithm: String,
    pub(super) key_id: Option<String>,
    /// The header, a dot and the claims.
    pub(super) signed: String,
    pub(super) signature: Vec<u8>,
}

/// Why a token is refused. This is for the log: the client is told less.
#[derive(Clone, PartialEq, Eq, Debug, Error)]
pub enum InvalidToken {
    /// It is no JWT.
    #[error("the token is no JWT: {0}")]
    Malformed(&'static str),
    /// It is too long.
    #[error("the token has more than {TOKEN_BYTES_MAX} bytes")]
    TooLong,
    /// Its algorithm is not taken.
    #[error("the token's algorithm is {0:?}; this listener takes {1}")]
    Algorithm(String, &'static str),
    /// No key fits.
    #[error("the identity provider has no current key {0:?} for {1}")]
    UnknownKey(String, String),
    /// The signature is wrong.
    #[error("the token's signature is wrong")]
    Signature,
    /// A claim is missing, or has another type.
    #[error("the token's claim {0} is missing or not valid")]
    Claim(String),
    /// Its end has passed.
    #[error("the token has expired")]
    Expired,
    /// Its beginning is still to come.
    #[error("the token is not valid yet; check the clocks")]
    Early,
    /// It is from another issuer.
    #[error("the token's issuer {0:?} is not sasl.oauthbearer.expected.issuer")]
    Issuer(String),
    /// It is for another audience.
    #[error("the token's audience {0:?} is not in sasl.oauthbearer.expected.audience")]
    Audience(String),
    /// A claim is not what an option of Strimzi's handler wants.
    #[error("the token's claim {0} does not pass {1}")]
    Fails(&'static str, &'static str),
    /// It lacks one of these scopes.
    #[error("the token does not have all of the scopes {0:?}")]
    Scope(Vec<String>),
}

impl InvalidToken {
    /// The error for the client (RFC 7628, section 3.2.2), as Kafka writes it.
    pub fn told(&self) -> String {
        match self {
            Self::Scope(scopes) => {
                let scopes = Value::from(format!("[{}]", scopes.join(", ")));
                format!(r#"{{"status":"insufficient_scope", "scope":{scopes}}}"#)
            }
            _ => r#"{"status":"invalid_token"}"#.to_owned(),
        }
    }
}

impl Jwt {
    /// Reads the header of a token.
    pub fn read(token: &str) -> Result<Self, InvalidToken> {
        use InvalidToken::Malformed;
        if token.len() > TOKEN_BYTES_MAX {
            return Err(InvalidToken::TooLong);
        }
        let parts = Malformed("it does not have three parts");
        let (signed, signature) = token.rsplit_once('.').ok_or(parts.clone())?;
        let (header, _) =
            signed.split_once('.').filter(|(_, it)| !it.contains('.')).ok_or(parts)?;
        let header = object(header).ok_or(Malformed("header"))?;
        if header.contains_key("crit") {
            return Err(Malformed("its header has critical extensions"));
        }
        let text = |name| header.get(name).and_then(Value::as_str).map(str::to_owned);
        Ok(Self {
            algorithm: text("alg").ok_or(Malformed("its header has no alg"))?,
            key_id: text("kid"),
            signed: signed.to_owned(),
            signature: decode(signature).ok_or(Malformed("signature"))?,
        })
    }

    pub(super) fn claims(&self) -> Result<Object, InvalidToken> {
        let (_, claims) = self.signed.split_once('.').expect("it has two parts");
        object(claims).ok_or(InvalidToken::Malformed("claims"))
    }
}

/// A claim with a time, in milliseconds.
pub(super) fn time(claims: &Object, name: &str) -> Result<Option<i64>, InvalidToken> {
    let Some(value) = claims.get(name).filter(|value| !value.is_null()) else { return Ok(None) };
    let seconds = value.as_f64().filter(|seconds| *seconds >= 0.0);
    let seconds = seconds.ok_or_else(|| InvalidToken::Claim(name.to_owned()))?;
    Ok(Some((seconds * 1000.0).round() as i64))
}

pub(super) fn shown(text: &str) -> String {
    text.chars().take(SHOWN_MAX).collect()
}

pub(super) fn decode(text: &str) -> Option<Vec<u8>> {
    URL_SAFE_NO_PAD.decode(text.trim_end_matches('=')).ok()
}

pub(super) fn encode(text: &str) -> String {
    URL_SAFE_NO_PAD.encode(text)
}

fn object(part: &str) -> Option<Object> {
    let json = String::from_utf8(decode(part)?).ok()?;
    match serde_json::from_str(&json).or_else(|_| serde_json::from_str(&well_formed(&json))) {
        Ok(Value::Object(object)) => Some(object),
        _ => None,
    }
}

/// Replaces the escape of half a surrogate pair with U+FFFD. A provider leaves one when it cuts a name. Java accepts it.
fn well_formed(json: &str) -> String {
    static ESCAPE: LazyLock<Regex> = LazyLock::new(|| {
        let pair = r"\\u[dD][89abAB]..\\u[dD][c-fC-F]..";
        Regex::new(&format!(r"{pair}|(\\u[dD][89a-fA-F][0-9a-fA-F]{{2}})|\\."))
            .expect("it is valid")
    });
    let replaced = |found: &Captures<'_>| found.get(1).map_or(&found[0], |_| r"\ufffd").to_owned();
    ESCAPE.replace_all(json, replaced).into_owned()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// RFC 7519, 4.
    #[test]
    fn the_last_of_two_claims_with_one_name_counts() {
        let claims = object(&encode(r#"{"sub": "first", "sub": "last"}"#)).unwrap();
        assert_eq!(claims["sub"], "last");
    }

    #[test]
    fn a_claim_may_have_half_a_surrogate_pair() {
        let claims = object(&encode(r#"{"name": "\ud83d\ude00 \\ud83d \ud83d"}"#)).unwrap();
        assert_eq!(claims["name"], "\u{1f600} \\ud83d \u{fffd}");
    }
}
