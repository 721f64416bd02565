//! HTTP/1.1 calls to a server that the operator has named: the keys of an identity provider, or the decisions of OPA.
//!
//! An [`Endpoint`] belongs to one shard. It follows no redirect and uses no proxy.

#[cfg(test)]
mod tests;
mod url;

pub use flowstone_client::http::{HttpError, Response};
pub use url::{InvalidUrl, Url};

use crate::lookup::Lookup;
use bytes::Bytes;
use flowstone_client::http::Parser;
use flowstone_runtime::{Buffer, connect, deadline, local, now, spawn};
use flowstone_tls::ClientTls;
use flowstone_transport::{Stream, Turns};
use flowstone_types::Instant;
use std::cell::{Cell, RefCell};
use std::fmt::Write;
use std::rc::Rc;
use std::time::Duration;

/// An endpoint keeps at most this many connections for later calls.
const IDLE_MAX: usize = 16;
/// A connection that was idle for longer is not used again. Firewalls and load balancers forget such connections without a
/// notice, and a call on one would wait for all of its time.
const IDLE_TIME_MAX: Duration = Duration::from_secs(30);
/// The most bytes of one receive.
const RECEIVE_BYTES: usize = 16 << 10;

/// What one call may take.
#[derive(Clone, Copy, Debug)]
pub struct Limits {
    /// The most bytes of the response's body.
    pub body_bytes: usize,
    /// The time for all of it: lookup, connection, handshake, request and response.
    pub time: Duration,
}

/// One URL, and the connections to its server. Calls may run at the same time: each has a connection of its own. Calls are
/// cancel-safe.
pub struct Endpoint {
    url: Url,
    tls: Option<ClientTls>,
    turns: Rc<Turns>,
    lookup: Lookup,
    /// Attempts to connect that have failed. After each, the next address of the host is tried.
    failures: Cell<u64>,
    /// Each with the end of its last call.
    idle: RefCell<Vec<(Open, Instant)>>,
}

/// A connection. Dropping it ends what still waits on it.
struct Open(Stream);

impl Drop for Open {
    fn drop(&mut self) {
        self.0.shutdown();
    }
}

impl Endpoint {
    /// An `https` URL needs `tls`. An `http` URL does not use it.
    pub fn new(url: Url, tls: Option<ClientTls>) -> Self {
        let (turns, lookup) = (Rc::default(), Lookup::default());
        Self { url, tls, turns, lookup, failures: Cell::new(0), idle: RefCell::default() }
    }

    /// Its URL.
    pub fn url(&self) -> &Url {
        &self.url
    }

    /// A GET with these further headers.
    pub async fn get(
        &self,
        headers: &[(&str, &str)],
        limits: Limits,
    ) -> Result<Response, HttpError> {
        self.call(self.request("GET", headers, None)?, limits).await
    }

    /// A POST with these further headers. It may be sent twice: if the server has closed a kept connection, a new one is tried.
    pub async fn post(
        &self,
        headers: &[(&str, &str)],
        body: &[u8],
        limits: Limits,
    ) -> Result<Response, HttpError> {
        self.call(self.request("POST", headers, Some(body))?, limits).await
    }

    fn request(
        &self,
        method: &str,
        headers: &[(&str, &str)],
        body: Option<&[u8]>,
    ) -> Result<Bytes, HttpError> {
        let (target, host) = (self.url.target(), self.url.authority());
        let mut head =
            format!("{method} {target} HTTP/1.1\r\nHost: {host}\r\nUser-Agent: flowstone\r\n");
        let length = body.map(|body| body.len().to_string());
        let length = length.as_deref().map(|length| ("Content-Length", length));
        for (name, value) in headers.iter().copied().chain(length) {
            if value.contains(char::is_control) {
                return Err(HttpError::Header(name.to_owned()));
            }
            write!(head, "{name}: {value}\r\n").expect("a String takes all");
        }
        Ok([head.as_bytes(), b"\r\n", body.unwrap_or_default()].concat().into())
    }

    async fn call(&self, request: Bytes, limits: Limits) -> Result<Response, HttpError> {
        let call = async {
            self.idle.borrow_mut().retain(|(_, used)| now().since(*used) < IDLE_TIME_MAX);
            let kept = self.idle.borrow_mut().pop();
            if let Some((open, _)) = kept {
                match self.exchange(open, request.clone(), limits).await {
                    (Err(HttpError::Lost(_)), parser) if !parser.has_begun() => {
                        self.idle.borrow_mut().clear();
                    }
                    (outcome, _) => return outcome,
                }
            }
            let open = self.connect().await.map_err(HttpError::Connect)?;
            self.exchange(open, request, limits).await.0
        };
        let outcome = deadline(now().after(limits.time), Box::pin(call)).await;
        outcome.unwrap_or_else(|| {
            self.failures.set(self.failures.get() + 1);
            self.idle.borrow_mut().clear();
            Err(HttpError::TimedOut(limits.time))
        })
    }

    async fn connect(&self) -> Result<Open, String> {
        let to = self.url.address();
        let session = match (self.url.is_https(), &self.tls) {
            (false, _) => None,
            (true, Some(tls)) => Some(tls.connect(&to.host).map_err(|why| why.to_string())?),
            (true, None) => return Err("https needs TLS settings".to_owned()),
        };
        // `localhost` often has an IPv6 and an IPv4 address, and the server listens on one of them.
        let (first, mut failed) = (self.failures.get(), None);
        let mut turn = first;
        let socket = loop {
            let name = to.clone();
            let address = self.lookup.address(turn, async move { name.look_up().await }).await;
            let address =
                address.map_err(|error| format!("cannot look up {}: {error}", to.host))?;
            if let Some((_, why)) = failed.take_if(|(first, _)| *first == address) {
                return Err(why);
            }
            match apart(connect(address)).await {
                Ok(socket) => break socket,
                Err(error) => _ = failed.get_or_insert((address, format!("{to}: {error}"))),
            }
            turn += 1;
            self.failures.set(turn);
        };
        let open = Open(match session {
            Some(session) => Stream::secured(socket, session),
            None => Stream::plain(socket),
        });
        let (stream, turns) = (open.0.clone(), Rc::clone(&self.turns));
        let handshake = apart(async move { stream.handshake(&turns).await });
        handshake.await.map_err(|error| format!("{to}: {error}"))?;
        Ok(open)
    }

    /// Sends the request and reads the response. Keeps the connection if the server does.
    async fn exchange(&self, open: Open, request: Bytes, limits: Limits) -> (Outcome, Parser) {
        let (stream, mut parser) = (open.0.clone(), Parser::new(limits.body_bytes));
        let (outcome, parser) =
            apart(async move { (talk(&stream, request, &mut parser).await, parser) }).await;
        let mut idle = self.idle.borrow_mut();
        if parser.may_keep_connection() && idle.len() < IDLE_MAX {
            idle.push((open, now()));
        }
        (outcome, parser)
    }
}

type Outcome = Result<Response, HttpError>;

async fn talk(stream: &Stream, request: Bytes, parser: &mut Parser) -> Outcome {
    let lost = |error: std::io::Error| HttpError::Lost(error.to_string());
    stream.send(vec![request]).await.map_err(lost)?;
    let mut buffer = Buffer::with_capacity(RECEIVE_BYTES);
    loop {
        buffer.clear();
        let received;
        (received, buffer) = stream.recv(buffer).await;
        if received.map_err(lost)? == 0 {
            return parser.end();
        }
        if let Some(response) = parser.take(&buffer)? {
            return Ok(response);
        }
    }
}

/// Does I/O in a task of its own, so that the caller may give up at any time.
async fn apart<T: 'static>(task: impl Future<Output = T> + 'static) -> T {
    let (done, outcome) = local::oneshot();
    spawn(async move { drop(done.send(task.await)) });
    outcome.await.expect("a task is never cancelled")
}
