//! A link to one address: opens its connection, and calls the peer.

use crate::api_versions::{self, ApiVersions, ApiVersionsRequest, has_flexible_response};
use crate::connection::Open;
use crate::lookup::Lookup;
use crate::{Address, CallError, Security};
use bytes::{Buf, Bytes};
use flowstone_runtime::local::Notify;
use flowstone_runtime::{connect, deadline, now, spawn};
use flowstone_schema::{EncodeError, Message, Reader, Request, read_tags};
use flowstone_types::Instant;
use std::cell::{Cell, RefCell};
use std::io;
use std::rc::Rc;
use std::time::Duration;

mod login;

/// UNSUPPORTED_VERSION.
const UNSUPPORTED_VERSION: i16 = 35;
/// The fixed part of a request header with its length prefix.
const HEADER_BYTES: usize = 14;

/// A link to one address. Clones are the same link.
#[derive(Clone)]
pub struct Link(Rc<Inner>);

struct Inner {
    to: Address,
    client_id: String,
    security: Security,
    state: RefCell<State>,
    changed: Notify,
    /// Attempts to open a connection so far.
    attempts: Cell<u64>,
    lookup: Lookup,
    is_refused: Cell<bool>,
    next_correlation: Cell<i32>,
}

enum State {
    /// There is no connection. The reason is that of the last one.
    Closed(Option<String>),
    /// This attempt opens one.
    Opening(u64),
    /// It is used until its login is about to expire. Calls that wait on it then still get their answers.
    Open(Rc<Open>, Rc<ApiVersions>, Instant),
}

impl Link {
    /// A link to `to`. `client_id` is the client id of its requests.
    pub fn new(to: Address, client_id: impl Into<String>, security: &Security) -> Self {
        Self(Rc::new(Inner {
            to,
            client_id: client_id.into(),
            security: security.clone(),
            state: RefCell::new(State::Closed(None)),
            changed: Notify::new(),
            attempts: Cell::new(0),
            lookup: Lookup::default(),
            is_refused: Cell::new(false),
            next_correlation: Cell::new(0),
        }))
    }

    /// The peer's address.
    pub fn address(&self) -> &Address {
        &self.0.to
    }

    /// Sends a request and waits for its response, at most for `timeout`. It uses the highest version that both sides
    /// support. After a timeout the connection is closed, because later responses would wait behind this one.
    pub async fn call<R: Request>(
        &self,
        request: &R,
        timeout: Duration,
    ) -> Result<R::Response, CallError> {
        self.in_time(timeout, self.0.call(request)).await
    }

    /// What the peer supports.
    pub async fn versions(&self, timeout: Duration) -> Result<Rc<ApiVersions>, CallError> {
        let versions = async { self.0.open().await.map(|(_, versions)| versions) };
        self.in_time(timeout, versions).await
    }

    /// Closes the connection. The next call opens another.
    pub fn close(&self, why: &str) {
        self.0.close(why);
    }

    /// Whether the last attempt to connect was refused: nobody listens at the address.
    pub fn is_refused(&self) -> bool {
        self.0.is_refused.get()
    }

    /// Waits until the open connection has ended. If there is none, it waits for ever.
    pub async fn lost(&self) {
        let open = match &*self.0.state.borrow() {
            State::Open(open, ..) => Some(open.over()),
            State::Closed(_) | State::Opening(_) => None,
        };
        match open {
            Some(over) => over.await,
            None => std::future::pending().await,
        }
    }

    async fn in_time<T>(
        &self,
        timeout: Duration,
        call: impl Future<Output = Result<T, CallError>>,
    ) -> Result<T, CallError> {
        let outcome = deadline(now().after(timeout), call).await;
        outcome.unwrap_or_else(|| {
            self.0.close("no answer in time");
            Err(CallError::TimedOut { to: self.0.to.clone() })
        })
    }
}

impl Inner {
    async fn call<R: Request>(self: &Rc<Self>, request: &R) -> Result<R::Response, CallError> {
        let (open, versions) = self.open().await?;
        let version = versions.in_common::<R>().ok_or_else(|| CallError::Unsupported {
            to: self.to.clone(),
            why: format!("no common version of {}", R::NAME),
        })?;
        self.ask(&open, request, version).await
    }

    /// Asks in this version.
    async fn ask<R: Request>(
        &self,
        open: &Open,
        request: &R,
        version: i16,
    ) -> Result<R::Response, CallError> {
        let correlation = self.next_correlation.get();
        self.next_correlation.set(correlation.wrapping_add(1));
        let frame = encode(request, version, correlation, &self.client_id);
        let frame = frame.map_err(|why| CallError::unsupported(&self.to, &why))?;
        let Some(response) = open.ask(frame).await else {
            let why = open.ended().unwrap_or_else(|| "too many requests in flight".to_owned());
            return Err(CallError::Disconnected { to: self.to.clone(), why });
        };
        decode::<R>(response, version, correlation).map_err(|why| {
            open.close("a bad response");
            CallError::Malformed { to: self.to.clone(), why }
        })
    }

    /// The open connection. Opens one if there is none.
    async fn open(self: &Rc<Self>) -> Result<(Rc<Open>, Rc<ApiVersions>), CallError> {
        let mut tried = false;
        loop {
            let changed = self.changed.notified();
            let attempt = match &*self.state.borrow() {
                State::Open(open, versions, until)
                    if open.ended().is_none() && (*until == Instant::NEVER || now() < *until) =>
                {
                    return Ok((Rc::clone(open), Rc::clone(versions)));
                }
                State::Closed(why) if tried => {
                    let why = why.clone().unwrap_or_else(|| "closed".to_owned());
                    return Err(CallError::Disconnected { to: self.to.clone(), why });
                }
                State::Opening(_) => None,
                State::Open(..) | State::Closed(_) => Some(self.attempts.get() + 1),
            };
            if let Some(attempt) = attempt {
                self.attempts.set(attempt);
                *self.state.borrow_mut() = State::Opening(attempt);
                spawn(Rc::clone(self).attempt(attempt));
            }
            tried = true;
            changed.await;
        }
    }

    /// Opens a connection, asks for the supported versions, and logs in if the peer wants that. Its result counts unless a call gave up meanwhile: the
    /// kernel may take minutes for an address that does not answer.
    async fn attempt(self: Rc<Self>, attempt: u64) {
        let opened = self.connect(attempt).await;
        if !self.is_current(attempt) {
            return;
        }
        *self.state.borrow_mut() = match opened {
            Ok((open, versions, until)) => State::Open(open, Rc::new(versions), until),
            Err(why) => State::Closed(Some(why)),
        };
        self.changed.notify_all();
    }

    /// Whether somebody still waits for this attempt.
    fn is_current(&self, attempt: u64) -> bool {
        matches!(*self.state.borrow(), State::Opening(current) if current == attempt)
    }

    async fn connect(&self, attempt: u64) -> Result<(Rc<Open>, ApiVersions, Instant), String> {
        let to = self.to.clone();
        let address = self.lookup.address(attempt, async move { to.look_up().await }).await;
        let address = address.map_err(|error| format!("cannot look up the host: {error}"))?;
        if !self.is_current(attempt) {
            return Err("given up during the lookup".to_owned());
        }
        let socket = connect(address).await;
        let is_refused = |error: &io::Error| error.kind() == io::ErrorKind::ConnectionRefused;
        self.is_refused.set(socket.as_ref().is_err_and(is_refused));
        let socket = socket.map_err(|error| error.to_string())?;
        let open = Open::new(self.security.secure(socket, &self.to.host).await?);
        let request = api_versions::request();
        let ask = async |version| {
            self.ask(&open, &request, version).await.map_err(|error| error.to_string())
        };
        let mut response = ask(ApiVersionsRequest::VERSION_MAX).await?;
        if response.error_code == UNSUPPORTED_VERSION {
            // The peer tells which versions it supports (KIP-511).
            let common = ApiVersions::new(response).in_common::<ApiVersionsRequest>();
            response = ask(common.unwrap_or(0)).await?;
        }
        let versions = match response.error_code {
            0 => ApiVersions::new(response),
            code => return Err(format!("it answered ApiVersions with error {code}")),
        };
        let until = match self.security.account() {
            Some(account) => self.log_in(&open, &versions, &*account?).await?,
            None => Instant::NEVER,
        };
        Ok((open, versions, until))
    }

    fn close(&self, why: &str) {
        let before = self.state.replace(State::Closed(Some(why.to_owned())));
        if let State::Open(open, ..) = before {
            open.close(why);
        }
        self.changed.notify_all();
    }
}

/// A request as a frame with its length prefix.
fn encode<R: Request>(
    request: &R,
    version: i16,
    correlation: i32,
    client_id: &str,
) -> Result<Bytes, EncodeError> {
    let mut frame = Vec::with_capacity(HEADER_BYTES + client_id.len() + 256);
    frame.extend([0; 4]); // The length comes last.
    frame.extend(R::KEY.to_be_bytes());
    frame.extend(version.to_be_bytes());
    frame.extend(correlation.to_be_bytes());
    frame.extend((client_id.len() as i16).to_be_bytes());
    frame.extend(client_id.as_bytes());
    if version >= R::FLEXIBLE_SINCE {
        frame.push(0); // No tagged fields.
    }
    request.encode(version, &mut frame)?;
    let length = i32::try_from(frame.len() - 4);
    let length = length.map_err(|_| EncodeError::TooLong { len: frame.len() })?;
    frame[..4].copy_from_slice(&length.to_be_bytes());
    Ok(frame.into())
}

/// Reads the response to a request of this version.
fn decode<R: Request>(
    mut frame: Bytes,
    version: i16,
    correlation: i32,
) -> Result<R::Response, flowstone_schema::DecodeError> {
    let mut header = Reader::new(&frame);
    let answered = i32::from_be_bytes(header.array()?);
    if answered != correlation {
        let place = "ResponseHeader.correlation_id";
        let count = answered.into();
        let problem = flowstone_schema::Problem::BadCount { count, remaining: frame.len() };
        return Err(flowstone_schema::DecodeError { place, problem });
    }
    if has_flexible_response::<R>(version) {
        read_tags(&mut header, |_, _| Ok(false))?;
    }
    let body = frame.len() - header.remaining();
    frame.advance(body);
    R::Response::decode_sharing(
        if answered_old::<R>(&frame, version) { 0 } else { version },
        &frame,
    )
}

/// KIP-511: a peer that does not know the version of an ApiVersions request answers in version 0. The error is the
/// first field in all versions.
fn answered_old<R: Request>(body: &Bytes, version: i16) -> bool {
    version > 0
        && R::KEY == ApiVersionsRequest::KEY
        && body.starts_with(&UNSUPPORTED_VERSION.to_be_bytes())
}

#[cfg(test)]
mod tests;
