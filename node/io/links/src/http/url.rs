//! `http` and `https` URLs.

use crate::Address;
use std::fmt;
use std::net::Ipv6Addr;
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
    /// The host is missing or malformed.
    #[error("the URL has no valid host; an IPv6 address is written in brackets")]
    Host,
    /// The port is malformed.
    #[error("the port of the URL must be a number from 1 to 65535")]
    Port,
    /// It has a character that must be escaped.
    #[error("the URL has a space, a control character or one outside ASCII; write it as %XX")]
    Character,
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
        let (scheme, rest) = text.trim().split_once("://").ok_or(InvalidUrl::Scheme)?;
        let is_https = scheme.eq_ignore_ascii_case("https");
        if !is_https && !scheme.eq_ignore_ascii_case("http") {
            return Err(InvalidUrl::Scheme);
        }
        if !rest.bytes().all(|byte| byte.is_ascii_graphic()) {
            return Err(InvalidUrl::Character);
        }
        let rest = rest.split_once('#').map_or(rest, |(before, _)| before);
        let (authority, target) = rest.split_at(rest.find(['/', '?']).unwrap_or(rest.len()));
        if authority.contains('@') {
            return Err(InvalidUrl::User);
        }
        let (host, port) = match authority.strip_prefix('[') {
            Some(bracketed) => bracketed
                .split_once(']')
                .filter(|(host, _)| host.parse::<Ipv6Addr>().is_ok())
                .ok_or(InvalidUrl::Host)?,
            None => authority.split_at(authority.find(':').unwrap_or(authority.len())),
        };
        if host.is_empty() {
            return Err(InvalidUrl::Host);
        }
        let port = match port {
            "" if is_https => Some(443),
            "" => Some(80),
            port => port.strip_prefix(':').and_then(|port| port.parse().ok()),
        };
        let port = port.filter(|port| *port != 0).ok_or(InvalidUrl::Port)?;
        let slash = if target.starts_with('/') { "" } else { "/" };
        Ok(Self {
            is_https,
            address: Address { host: host.to_owned(), port },
            authority: authority.to_owned(),
            target: format!("{slash}{target}"),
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
