//! The connections of one shard to one HTTP server, and a call on one of them.

use super::connection::{LARGE_RECEIVES_MAX, Open, apart};
use super::{Proxy, Url};
use crate::Address;
use crate::lookup::Name;
use bytes::Bytes;
use flowstone_http::{Head, HttpError, Parser};
use flowstone_runtime::local::Semaphore;
use flowstone_runtime::{Boxed, Buffer, Connection, connect, deadline, now};
use flowstone_tls::ClientTls;
use flowstone_transport::{Stream, Turns};
use flowstone_types::Instant;
use std::cell::{Cell, RefCell};
use std::fmt::Write;
use std::ops::Range;
use std::rc::Rc;
use std::time::Duration;

/// A connection that was idle for longer is not used again. Firewalls and load balancers forget such connections without a
/// notice, and a call on one would wait for all of its time.
const IDLE_TIME_MAX: Duration = Duration::from_secs(30);
/// The most bytes of one receive for the parser.
const RECEIVE_BYTES: usize = 64 << 10;

/// A request without its body.
pub struct Request<'a> {
    /// Its method.
    pub method: &'a str,
    /// Its path and query.
    pub target: &'a str,
    /// Its headers but `Host`, `User-Agent` and `Content-Length`.
    pub headers: &'a [(&'a str, &'a str)],
}

/// The connections to one server. Each call has one of its own, and is cancel-safe.
pub struct Server {
    url: Url,
    tls: Option<ClientTls>,
    proxy: Option<Proxy>,
    silence: Duration,
    turns: Rc<Turns>,
    large_receives: Semaphore,
    /// The host of the proxy, else that of the URL.
    name: Name,
    /// Attempts that have failed. After each, the next address of the host is tried.
    failures: Cell<u64>,
    /// Each with the end of its last call.
    idle: RefCell<Vec<(Open, Instant)>>,
    idle_max: usize,
}

impl Server {
    /// An `https` URL needs `tls`. A call fails if no byte moves during `silence`. Up to `idle_max` connections are kept.
    pub fn new(
        url: Url,
        tls: Option<ClientTls>,
        proxy: Option<Proxy>,
        silence: Duration,
        idle_max: usize,
    ) -> Self {
        let (turns, failures, idle) = Default::default();
        let name = Name::new(&proxy.as_ref().map_or(url.address(), |it| &it.address).host);
        let large_receives = Semaphore::new(LARGE_RECEIVES_MAX);
        Self { url, tls, proxy, silence, turns, large_receives, name, failures, idle, idle_max }
    }

    /// Its URL.
    pub fn url(&self) -> &Url {
        &self.url
    }

    /// Sends a request, and reads the head of its response. If the server has closed a kept connection, the request is sent
    /// again on a new one.
    pub async fn send(
        &self,
        request: &Request<'_>,
        body: Option<Bytes>,
    ) -> Result<(Head, Call<'_>), HttpError> {
        let head = self.head(request, body.as_ref().map(|body| body.len() as u64))?;
        let parts: Vec<Bytes> =
            [head].into_iter().chain(body.filter(|it| !it.is_empty())).collect();
        self.idle.borrow_mut().retain(|(_, used)| now().since(*used) < IDLE_TIME_MAX);
        loop {
            let kept = self.idle.borrow_mut().pop();
            let (open, was_kept) = match kept {
                Some((open, _)) => (open, true),
                None => (self.connect().await?, false),
            };
            let mut call = Call::new(self, open, parts.len() > 1);
            call.send(parts.clone()).await;
            match call.head().await {
                Err(HttpError::Lost(_)) if was_kept && !call.parser.has_begun() => {
                    self.idle.borrow_mut().clear();
                }
                head => return Ok((head?, call)),
            }
        }
    }

    /// Begins a request whose body the caller sends. It cannot be repeated, so it gets a new connection.
    pub async fn begin(
        &self,
        request: &Request<'_>,
        body_bytes: u64,
    ) -> Result<Call<'_>, HttpError> {
        let head = self.head(request, Some(body_bytes))?;
        let mut call = Call::new(self, self.connect().await?, true);
        call.send(vec![head]).await;
        Ok(call)
    }

    /// After a timeout, the kept connections are probably dead too.
    pub fn give_up(&self) {
        self.failures.update(|count| count + 1);
        self.idle.borrow_mut().clear();
    }

    fn head(&self, request: &Request<'_>, body_bytes: Option<u64>) -> Result<Bytes, HttpError> {
        let Request { method, target, headers } = request;
        let host = self.url.authority();
        let mut head = match &self.proxy {
            Some(proxy) if !self.url.is_https() => {
                format!("{method} http://{host}{target} HTTP/1.1\r\n{}", proxy.authorization)
            }
            _ => format!("{method} {target} HTTP/1.1\r\n"),
        };
        let length = body_bytes.map(|bytes| bytes.to_string());
        let length = length.as_deref().map(|length| ("Content-Length", length));
        for &(name, value) in
            [("Host", host), ("User-Agent", "flowstone")].iter().chain(*headers).chain(&length)
        {
            if value.contains(char::is_control) {
                return Err(HttpError::Header(name.to_owned()));
            }
            write!(head, "{name}: {value}\r\n").expect("a String takes all");
        }
        Ok((head + "\r\n").into())
    }

    async fn connect(&self) -> Result<Open, HttpError> {
        let open = deadline(now().after(self.silence), self.open()).await;
        open.ok_or(HttpError::TimedOut(self.silence))?.map_err(HttpError::Connect)
    }

    fn open(&self) -> Boxed<'_, Result<Open, String>> {
        Box::pin(async move {
            let to = self.url.address();
            let socket = match &self.proxy {
                None => self.socket(to).await?,
                Some(proxy) => {
                    self.socket(&proxy.address).await.map_err(|why| format!("the proxy: {why}"))?
                }
            };
            let mut open = Open { stream: Stream::plain(socket.clone()), silence: self.silence };
            if !self.url.is_https() {
                return Ok(open);
            }
            if let Some(Proxy { address, authorization }) = &self.proxy {
                let failed = |why: HttpError| format!("the proxy {address}: {why}");
                let request = format!("CONNECT {to} HTTP/1.1\r\nHost: {to}\r\n{authorization}\r\n");
                open.send(vec![request.into()]).await.map_err(failed)?;
                let status = open.head(&mut Parser::new(usize::MAX)).await.map_err(failed)?.status;
                if status >= 300 {
                    return Err(format!(
                        "the proxy {address}: it refuses a tunnel to {to} with HTTP status {status}"
                    ));
                }
            }
            let tls = self.tls.as_ref().ok_or("https needs TLS settings")?;
            open.stream =
                Stream::secured(socket, tls.connect(&to.host).map_err(|why| why.to_string())?);
            let stream = open.stream.clone();
            let turns = Rc::clone(&self.turns);
            let handshake = apart(async move { stream.handshake(&turns).await });
            handshake.await.map_err(|error| format!("{to}: {error}"))?;
            Ok(open)
        })
    }

    /// `localhost` often has an IPv6 and an IPv4 address, and the server listens on one of them.
    async fn socket(&self, to: &Address) -> Result<Connection, String> {
        let mut turn = self.failures.get();
        let mut failed = None;
        loop {
            let addresses = self.name.addresses(to.port).await;
            let addresses =
                addresses.map_err(|error| format!("cannot look up {}: {error}", to.host))?;
            let address = addresses[turn as usize % addresses.len()];
            if let Some((_, why)) = failed.take_if(|(first, _)| *first == address) {
                return Err(why);
            }
            match apart(connect(address)).await {
                Ok(socket) => return Ok(socket),
                Err(error) => _ = failed.get_or_insert((address, format!("{to}: {error}"))),
            }
            turn += 1;
            self.failures.set(turn);
        }
    }
}

/// One request and its response. The connection is kept once the whole response was read.
pub struct Call<'a> {
    server: &'a Server,
    open: Open,
    parser: Parser,
    has_body: bool,
    sent: Result<(), HttpError>,
}

impl<'a> Call<'a> {
    fn new(server: &'a Server, open: Open, has_body: bool) -> Self {
        Self { server, open, parser: Parser::new(usize::MAX), has_body, sent: Ok(()) }
    }

    /// Sends more of the request. If it returns false, [`Self::head`] has the reason.
    pub async fn send(&mut self, parts: Vec<Bytes>) -> bool {
        if self.sent.is_ok() {
            self.sent = self.open.send(parts).await;
        }
        self.sent.is_ok()
    }

    /// From now on, the call fails if no byte moves for this long.
    pub const fn allow_silence(&mut self, silence: Duration) {
        self.open.silence = silence;
    }

    /// The head of the response.
    pub async fn head(&mut self) -> Result<Head, HttpError> {
        match self.sent.clone() {
            Ok(()) => self.open.head(&mut self.parser).await,
            // A server may refuse a request, and close the connection before it has read the body.
            Err(lost @ HttpError::Lost(_)) => self
                .open
                .head(&mut self.parser)
                .await
                .ok()
                .filter(|head| head.status >= 300)
                .ok_or(lost),
            Err(other) => Err(other),
        }
    }

    /// The whole body. Its memory grows as it arrives.
    pub async fn body(mut self, bytes_max: usize) -> Result<Vec<u8>, HttpError> {
        while self.parser.bytes_left().saturating_add(self.parser.body().len()) <= bytes_max {
            if self.parser.is_complete() {
                let body = std::mem::take(self.parser.body());
                self.finish();
                return Ok(body);
            }
            self.open.receive(&mut self.parser, RECEIVE_BYTES).await?;
        }
        Err(HttpError::TooLarge(bytes_max))
    }

    /// Exactly these bytes of the body. Unless it comes in chunks, they are received into the memory that is returned.
    pub async fn part(mut self, range: Range<u64>) -> Result<Bytes, HttpError> {
        let part = self.next_part(range.start, range.end - range.start).await?;
        self.finish();
        Ok(part)
    }

    /// Skips `skipped` bytes of the body, and returns the `length` bytes behind them. More of the body may be read afterwards.
    pub async fn next_part(&mut self, skipped: u64, length: u64) -> Result<Bytes, HttpError> {
        let mut before = skipped as usize;
        let length = length as usize;
        let mut buffer = Buffer::for_read(length);
        loop {
            let arrived = self.parser.body();
            let wanted = arrived.get(before..).unwrap_or_default();
            let taken = wanted.len().min(length - buffer.len());
            buffer.extend_from_slice(&wanted[..taken]);
            let passed = before.min(arrived.len());
            arrived.drain(..passed + taken);
            before -= passed;
            let missing = length - buffer.len();
            if missing == 0 {
                return Ok(buffer.freeze());
            } else if self.parser.is_complete() {
                return Err(HttpError::Lost(format!("the body lacks {missing} bytes")));
            } else if before == 0 && self.parser.bytes_left() >= missing {
                buffer = self.open.fill(buffer, length, &self.server.large_receives).await?;
                self.parser.pass_over(missing);
            } else {
                self.open.receive(&mut self.parser, RECEIVE_BYTES).await?;
            }
        }
    }

    fn finish(mut self) {
        self.open.silence = self.server.silence;
        // A server that refuses a request before it has read the body would take that body for the next request.
        let is_read = !self.has_body || self.parser.head().is_some_and(|head| head.status < 300);
        let mut idle = self.server.idle.borrow_mut();
        if is_read && self.parser.may_keep_connection() && idle.len() < self.server.idle_max {
            idle.push((self.open, now()));
        }
    }
}
