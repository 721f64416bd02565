//! Blocking HTTP calls, plain or with TLS. No redirect is followed.

use std::fmt::Write as _;
use std::fs;
use std::io::{self, Write};
use std::time::Duration;

pub use flowstone_client::http::escaped;
use flowstone_client::http::{Parser, Response};
use flowstone_tls::{ClientTls, Settings, cas_of_host};

use super::connection::{connect, host_of};
use super::security::clock;
use super::socket::{Socket, read_response};

/// An HTTP server, as a URL names it.
#[derive(Clone, Debug)]
pub struct Endpoint {
    /// The host, and the port if the URL has one.
    pub authority: String,
    /// The path of the URL: empty, or with a slash first.
    pub path: String,
    /// Whether the URL begins with `https`.
    pub has_tls: bool,
}

/// One request.
pub struct Call<'a> {
    pub method: &'a str,
    /// The path and the query.
    pub target: &'a str,
    pub headers: &'a [(&'a str, &'a str)],
    pub body: &'a [u8],
    pub response_bytes_max: usize,
    /// For the connection, and for each part of the request and of the response.
    pub timeout: Duration,
}

impl Endpoint {
    /// An error does not quote the URL, which may have a password.
    pub fn parse(url: &str) -> Result<Self, &'static str> {
        let (has_tls, rest) = match url.split_once("://") {
            Some((scheme, rest)) if scheme.eq_ignore_ascii_case("https") => (true, rest),
            Some((scheme, rest)) if scheme.eq_ignore_ascii_case("http") => (false, rest),
            _ => return Err("the URL must begin with http:// or https://"),
        };
        let (authority, path) = rest.split_at(rest.find('/').unwrap_or(rest.len()));
        if authority.contains('@') {
            return Err("a URL with a user name is not taken");
        }
        if authority.is_empty() || url.contains(|it: char| it.is_whitespace() || it.is_control()) {
            return Err("the URL has no host, or has a blank");
        }
        Ok(Self { authority: authority.to_owned(), path: path.to_owned(), has_tls })
    }

    /// The TLS settings that this server needs, from Kafka's `ssl.*` keys. Without a truststore, the host's CAs are trusted.
    pub fn tls(&self, value: &dyn Fn(&str) -> Option<String>) -> Result<Option<ClientTls>, String> {
        let read = |path: &str| fs::read(path);
        let settings = Settings { value, read: &read, revocation_lists: &[], clock };
        let new = || ClientTls::new(&settings, &cas_of_host(read).unwrap_or_default());
        self.has_tls.then(new).transpose().map_err(|why| why.to_string())
    }

    /// Sends a request on a connection of its own. A response with any status is a result.
    pub fn call(&self, tls: Option<&ClientTls>, call: &Call<'_>) -> io::Result<Response> {
        let (head, address) = (self.head(call)?, self.address());
        let stream = connect(&address, call.timeout)?;
        let mut socket = match tls {
            Some(tls) => {
                Socket::secured(stream, tls.connect(host_of(&address)).map_err(io::Error::other)?)?
            }
            None => Socket::Plain(stream),
        };
        let sent = socket.write_all(&[head.as_bytes(), call.body].concat());
        // A server may refuse a request before it has read the body.
        let response = read_response(&mut socket, &mut Parser::new(call.response_bytes_max));
        response.map_err(|error| sent.err().unwrap_or(error))
    }

    fn head(&self, call: &Call<'_>) -> io::Result<String> {
        let (Call { method, target, body, .. }, host) = (call, &self.authority);
        let target = if target.is_empty() { "/" } else { target };
        let mut head =
            format!("{method} {target} HTTP/1.1\r\nHost: {host}\r\nConnection: close\r\n");
        let length = body.len().to_string();
        let length = (*method != "GET").then_some(("Content-Length", &*length));
        for (name, value) in call.headers.iter().copied().chain(length) {
            if value.contains(char::is_control) {
                return Err(io::Error::other(format!("the header {name} has a control character")));
            }
            write!(head, "{name}: {value}\r\n").expect("a string takes everything");
        }
        Ok(head + "\r\n")
    }

    /// host:port.
    fn address(&self) -> String {
        match self.authority.rsplit_once(':') {
            Some((_, port)) if !port.ends_with(']') => self.authority.clone(),
            _ => format!("{}:{}", self.authority, if self.has_tls { 443 } else { 80 }),
        }
    }
}
