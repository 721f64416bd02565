//! Blocking HTTP calls, plain or with TLS. No redirect is followed.

use std::fmt::Write as _;
use std::fs;
use std::io::{self, ErrorKind, Read, Write};
use std::net::TcpStream;
use std::sync::{Mutex, MutexGuard};
use std::time::{Duration, Instant};

use base64::Engine;
pub use flowstone_client::http::escaped;
use flowstone_client::http::{Parser, Response};
use flowstone_tls::{ClientTls, Settings, cas_of_host};

use super::connection::{connect, describe, host_of};
use super::security::clock;
use super::socket::{Socket, read_response};
use crate::record_json::BASE64;

/// Bytes of a body that are sent at a time, so that TLS holds no second copy of the body.
const SEND_BYTES: usize = 64 << 10;
/// An older idle connection is not used again: a firewall may have forgotten it without a reset.
const IDLE_MAX: Duration = Duration::from_secs(15);
/// The longest answer of a proxy to CONNECT.
const TUNNEL_HEAD_BYTES_MAX: usize = 16 << 10;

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
        let headers = &[call.headers, &[("Connection", "close")]].concat();
        Client::new(self.clone(), tls.cloned(), None).call(&Call { headers, ..*call })
    }

    /// host:port.
    fn address(&self) -> String {
        match self.authority.rsplit_once(':') {
            Some((_, port)) if !port.ends_with(']') => self.authority.clone(),
            _ => format!("{}:{}", self.authority, if self.has_tls { 443 } else { 80 }),
        }
    }
}

/// An HTTP proxy.
pub struct Proxy {
    address: String,
    /// The line with `Proxy-Authorization`, or nothing.
    authorization: String,
}

impl Proxy {
    /// Reads `http://[USER:PASSWORD@]HOST:PORT`. An error does not quote the URL.
    pub fn parse(url: &str) -> Result<Self, &'static str> {
        let (scheme, rest) = url.split_once("://").unwrap_or(("http", url));
        if !scheme.eq_ignore_ascii_case("http") {
            return Err(
                "the URL must begin with http://. TLS to the server passes through the proxy",
            );
        }
        let (login, host) = rest.rsplit_once('@').unwrap_or(("", rest));
        // Only the percent signs have a meaning, unlike in a form.
        let login = login.replace('+', "%2B").replace('&', "%26").replace('=', "%3D");
        let login = form_urlencoded::parse(login.as_bytes()).next();
        let line =
            login.map(|(it, _)| format!("Proxy-Authorization: Basic {}\r\n", BASE64.encode(&*it)));
        let address = Endpoint::parse(&format!("http://{host}"))?.address();
        Ok(Self { address, authorization: line.unwrap_or_default() })
    }

    /// Connects to the proxy. For a server with TLS, it opens a tunnel.
    fn connect(&self, server: &Endpoint, timeout: Duration) -> io::Result<TcpStream> {
        let (mut stream, to) = (connect(&self.address, timeout)?, server.address());
        if !server.has_tls {
            return Ok(stream);
        }
        let request = format!("CONNECT {to} HTTP/1.1\r\nHost: {to}\r\n{}\r\n", self.authorization);
        stream.write_all(request.as_bytes())?;
        let (mut head, mut byte) = (Vec::new(), [0]);
        while !head.ends_with(b"\r\n\r\n") && head.len() < TUNNEL_HEAD_BYTES_MAX {
            stream.read_exact(&mut byte)?;
            head.extend(byte);
        }
        match String::from_utf8_lossy(&head).split_whitespace().nth(1).map(str::parse::<u16>) {
            Some(Ok(200..300)) => Ok(stream),
            Some(Ok(status)) => Err(io::Error::other(format!(
                "it refuses a tunnel to {to} with HTTP status {status}"
            ))),
            _ => Err(io::Error::other("its answer is not HTTP")),
        }
    }
}

/// Calls one server. It keeps as many connections as threads have called at a time.
pub struct Client {
    endpoint: Endpoint,
    tls: Option<ClientTls>,
    proxy: Option<Proxy>,
    idle: Mutex<Vec<(Socket, Instant)>>,
}

impl Client {
    /// It does not connect yet.
    pub const fn new(endpoint: Endpoint, tls: Option<ClientTls>, proxy: Option<Proxy>) -> Self {
        Self { endpoint, tls, proxy, idle: Mutex::new(Vec::new()) }
    }

    /// Sends a request. If the server has closed a kept connection, the request is sent again on a new one.
    pub fn call(&self, call: &Call<'_>) -> io::Result<Response> {
        let head = self.head(call)?;
        let kept = self.idle().pop();
        if let Some((socket, _)) = kept {
            match self.exchange(socket, &head, call) {
                Err(error)
                    if !matches!(error.kind(), ErrorKind::WouldBlock | ErrorKind::TimedOut) => {}
                response => return response,
            }
        }
        self.exchange(self.open(call.timeout)?, &head, call)
    }

    fn idle(&self) -> MutexGuard<'_, Vec<(Socket, Instant)>> {
        let mut idle = self.idle.lock().expect("no holder panics");
        idle.retain(|(_, since)| since.elapsed() < IDLE_MAX);
        idle
    }

    fn open(&self, timeout: Duration) -> io::Result<Socket> {
        let address = self.endpoint.address();
        let stream = match &self.proxy {
            None => connect(&address, timeout)?,
            Some(proxy) => proxy.connect(&self.endpoint, timeout).map_err(|why| {
                io::Error::other(format!("the proxy {}: {}", proxy.address, describe(&why)))
            })?,
        };
        let Some(tls) = &self.tls else { return Ok(Socket::Plain(stream)) };
        Socket::secured(stream, tls.connect(host_of(&address)).map_err(io::Error::other)?)
    }

    fn head(&self, call: &Call<'_>) -> io::Result<String> {
        let (Call { method, target, body, .. }, host) = (call, &self.endpoint.authority);
        let target = if target.is_empty() { "/" } else { target };
        let mut head = match &self.proxy {
            Some(Proxy { authorization, .. }) if !self.endpoint.has_tls => {
                format!(
                    "{method} http://{host}{target} HTTP/1.1\r\nHost: {host}\r\n{authorization}"
                )
            }
            _ => format!("{method} {target} HTTP/1.1\r\nHost: {host}\r\n"),
        };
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

    fn exchange(&self, mut socket: Socket, head: &str, call: &Call<'_>) -> io::Result<Response> {
        let mut parts = [head.as_bytes()].into_iter().chain(call.body.chunks(SEND_BYTES));
        let sent = parts.try_for_each(|part| socket.write_all(part));
        // A server may refuse a request before it has read the body. It would take that body for the next request.
        let mut parser = Parser::new(call.response_bytes_max);
        let response = read_response(&mut socket, &mut parser);
        let is_read = call.body.is_empty() || response.as_ref().is_ok_and(|it| it.status < 300);
        if sent.is_ok() && is_read && parser.may_keep_connection() {
            self.idle().push((socket, Instant::now()));
        }
        response.map_err(|error| sent.err().unwrap_or(error))
    }
}
