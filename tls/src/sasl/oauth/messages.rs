//! The client's first message (RFC 7628, section 3.1), with Kafka's extensions (KIP-342).

use crate::sasl::scram_messages::unescaped;
use thiserror::Error;

/// Ends each pair. Alone, it is the client's answer to an error.
pub(super) const SEPARATOR: char = '\x01';

/// The client's first message. Extensions are checked and have no effect, as with Kafka's own handlers.
#[derive(Clone, PartialEq, Eq)]
pub struct ClientFirst<'a> {
    /// Whom the client wants to act as, if it says so.
    pub authorization: Option<String>,
    /// The token.
    pub token: &'a str,
}

/// The message does not follow RFC 7628.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Error)]
#[error("OAUTHBEARER: invalid message: {0}")]
pub struct InvalidMessage(&'static str);

impl<'a> ClientFirst<'a> {
    /// Reads the message.
    pub fn read(message: &'a [u8]) -> Result<Self, InvalidMessage> {
        let message = str::from_utf8(message).map_err(|_| InvalidMessage("not UTF-8"))?;
        let header = InvalidMessage("header");
        let (named, pairs) =
            message.strip_prefix("n,").and_then(|rest| rest.split_once(",\x01")).ok_or(header)?;
        let authorization = match named {
            "" => None,
            _ => {
                Some(named.strip_prefix("a=").and_then(|name| unescaped(name).ok()).ok_or(header)?)
            }
        };
        let mut auth = None;
        for pair in pairs.strip_suffix("\x01\x01").ok_or(InvalidMessage("no end"))?.split(SEPARATOR)
        {
            let pair = pair.split_once('=').filter(|(key, value)| is_pair(key, value));
            let (key, value) = pair.ok_or(InvalidMessage("extension"))?;
            if key == "auth" {
                auth = Some(value);
            }
        }
        let auth = auth.and_then(|auth| auth.split_once(' '));
        let auth = auth.filter(|(scheme, _)| scheme.eq_ignore_ascii_case("bearer"));
        let token = auth.map(|(_, token)| token.trim_start_matches(' ')).filter(|it| is_token(it));
        Ok(Self { authorization, token: token.ok_or(InvalidMessage("no bearer token"))? })
    }
}

pub(super) fn is_pair(key: &str, value: &str) -> bool {
    let is_text = |byte: u8| byte.is_ascii_graphic() || b" \t\r\n".contains(&byte);
    !key.is_empty()
        && key.bytes().all(|byte| byte.is_ascii_alphabetic())
        && !value.is_empty()
        && value.bytes().all(is_text)
}

/// RFC 6750, section 2.1.
pub(super) fn is_token(text: &str) -> bool {
    let text = text.trim_end_matches('=');
    !text.is_empty() && text.bytes().all(|it| it.is_ascii_alphanumeric() || b"-._~+/".contains(&it))
}
