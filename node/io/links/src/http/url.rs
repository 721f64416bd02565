//! `http` and `https` URLs.

use crate::Address;
use http::Uri;
use std::fmt;
use std::str::FromStr;

/// An `http` or `https` URL. It is shown without its query, which may hold a secret.
#[derive(Clone, PartialEq, Eq)]
pub struct Url {
    is_https: bool,
    address: Address,
    /// Host and port, as they were written.
    authority: String,
    /// Path and query.
    target: String,
}

/// Why a text is no [`Url`].
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
pub enum InvalidUrl {
    /// It has another scheme, or none.
    #[error("the URL must start with http:// or https://")]
    Scheme,
    /// It has `user:password@`.
    #[error("the URL must not have a user or a password")]
    User,
    /// The host is missing, or a character must be escaped.
    #[error(
        "the URL needs a host, with an IPv6 address in brackets, and %XX for each space or character outside ASCII"
    )]
    Malformed,
    /// The port is malformed.
    #[error("the port of the URL must be a number from 1 to 65535")]
    Port,
}

impl Url {
    /// Whether it needs TLS.
    pub fn is_https(&self) -> bool {
        self.is_https
    }

    /// Its host and port.
    pub fn address(&self) -> &Address {
        &self.address
    }

    /// Its host and port, as they were written.
    pub fn authority(&self) -> &str {
        &self.authority
    }

    /// Its path and query.
    pub fn target(&self) -> &str {
        &self.target
    }
}

impl FromStr for Url {
    type Err = InvalidUrl;

    fn from_str(text: &str) -> Result<Self, InvalidUrl> {
        let text = text.trim();
        if !text.contains("://") {
            return Err(InvalidUrl::Scheme);
        }
        // `Uri` takes UTF-8 in a path, which a request line must not have.
        let uri =
            text.parse::<Uri>().ok().filter(|_| text.is_ascii()).ok_or(InvalidUrl::Malformed)?;
        let (is_https, default_port) = match uri.scheme_str() {
            Some("http") => (false, 80),
            Some("https") => (true, 443),
            _ => return Err(InvalidUrl::Scheme),
        };
        let authority = uri.authority().filter(|it| !it.host().is_empty());
        let authority = authority.ok_or(InvalidUrl::Malformed)?;
        if authority.as_str().contains('@') {
            return Err(InvalidUrl::User);
        }
        let has_port = authority.as_str() != authority.host();
        let port = if has_port { authority.port_u16() } else { Some(default_port) };
        let port = port.filter(|port| *port != 0).ok_or(InvalidUrl::Port)?;
        let query = uri.query().map_or_default(|query| format!("?{query}"));
        Ok(Self {
            is_https,
            address: Address { host: authority.host().trim_matches(['[', ']']).to_owned(), port },
            authority: authority.to_string(),
            target: format!("{}{query}", uri.path()),
        })
    }
}

impl fmt::Display for Url {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let scheme = if self.is_https { "https" } else { "http" };
        let path = self.target.split_once('?').map_or(&*self.target, |(path, _)| path);
        write!(f, "{scheme}://{}{path}", self.authority)
    }
}

impl fmt::Debug for Url {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}
