//! A link to one address: opens its connection, and calls the peer.
//!
//! Invariant: no request is sent to an IP address after a lookup has shown that the peer's name has lost it. Another node may have
//! that address now, and would answer for ever.

use crate::connection::Open;
use crate::lookup::Name;
use crate::{Address, CallError, LoginError, Security};
use flowstone_client::{Error, SaslError, Software};
use flowstone_runtime::local::{Notify, oneshot};
use flowstone_runtime::{Boxed, connect, deadline, now, sleep, spawn, version};
use flowstone_schema::Request;
use flowstone_tls::credentials::Credentials;
use flowstone_types::Instant;
use flowstone_wire::client;
use flowstone_wire::fetch::{FollowerRequest, LeaderResponse};
use flowstone_wire::messages::FetchRequest;
use flowstone_wire::messages::api_versions_response::ApiVersion;
use futures_lite::future::or;
use std::cell::{Cell, RefCell};
use std::io;
use std::net::SocketAddr;
use std::ops::RangeInclusive;
use std::pin::pin;
use std::rc::Rc;
use std::time::Duration;

/// A new connection replaces one whose login is about to expire: after this many tenths of the session.
const SESSION_TENTHS: u32 = 8;
/// The kernel repeats a SYN after a second, and then doubles its pause. With another socket after this time, a SYN leaves each
/// second. A follower that needs a new connection is then back in the ISR soon after a brief cut.
const NEXT_SOCKET_AFTER: Duration = Duration::from_secs(2);
/// How long an address may be silent before the next address of the name is tried too.
const NEXT_ADDRESS_AFTER: Duration = Duration::from_millis(250);
/// An attempt to connect ends after 10 s, Kafka's default of `socket.connection.setup.timeout.ms`.
const SOCKETS_MAX: u32 = 5;
/// The client software name in ApiVersions.
const SOFTWARE: &str = "flowstone";
/// Why a connection has ended whose address the peer's name has lost.
const MOVED: &str = "its host name has another address now";

type Connection = flowstone_client::Connection<Open>;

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
    name: Name,
    /// The address of the last connection, until the next attempt.
    worked: Cell<Option<SocketAddr>>,
    is_refused: Cell<bool>,
}

enum State {
    /// There is no connection. The reason is that of the last one.
    Closed(Option<String>),
    /// This attempt opens one.
    Opening(u64),
    Open(Opened),
}

struct Opened {
    connection: Rc<Connection>,
    address: SocketAddr,
    /// It is used until its login is about to expire. Calls that wait on it then still get their answers.
    until: Instant,
}

impl Link {
    /// A link to `to`. `client_id` is the client id of its requests.
    pub fn new(to: Address, client_id: impl Into<String>, security: &Security) -> Self {
        Self(Rc::new(Inner {
            name: security.name(&to.host),
            to,
            client_id: client_id.into(),
            security: security.clone(),
            state: RefCell::new(State::Closed(None)),
            changed: Notify::new(),
            attempts: Cell::new(0),
            worked: Cell::new(None),
            is_refused: Cell::new(false),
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
        self.call_in(client::versions::<R>(), request, timeout).await
    }

    /// The same, in the highest of `versions` that the peer supports.
    pub async fn call_in<R: Request>(
        &self,
        versions: RangeInclusive<i16>,
        request: &R,
        timeout: Duration,
    ) -> Result<R::Response, CallError> {
        let call = async move |open: &Connection| {
            open.call_in(open.version_in::<R>(versions)?, request).await
        };
        self.in_time(timeout, call).await
    }

    /// The same for a request whose fields depend on the version. `build` is told the version.
    pub async fn call_with<R: Request>(
        &self,
        build: impl FnOnce(i16) -> R,
        timeout: Duration,
    ) -> Result<R::Response, CallError> {
        self.in_time(timeout, async move |open: &Connection| open.call(build).await).await
    }

    /// The same for a follower's fetch.
    pub async fn fetch(
        &self,
        request: &FollowerRequest<'_>,
        timeout: Duration,
    ) -> Result<LeaderResponse, CallError> {
        let call = async |open: &Connection| {
            let version = open.version_in::<FetchRequest>(FollowerRequest::VERSIONS)?;
            let encode = |id| {
                let frame = request.encode(version, id, &self.0.client_id);
                frame.map_err(|error| Error::Invalid(error.to_string()))
            };
            let frame = open.exchange(encode).await?;
            LeaderResponse::decode(version, frame).map_err(|error| Error::Malformed {
                address: open.address().to_owned(),
                cause: error.to_string(),
            })
        };
        self.in_time(timeout, call).await
    }

    /// Opens the connection, if it is not open.
    pub async fn connect(&self, timeout: Duration) -> Result<(), CallError> {
        self.in_time(timeout, async |_| Ok(())).await
    }

    /// The lowest and the highest level of a feature that the peer supports.
    pub async fn supported_feature(
        &self,
        name: &str,
        timeout: Duration,
    ) -> Result<Option<(i16, i16)>, CallError> {
        let find = async |open: &Connection| {
            let features = &open.api_versions().supported_features;
            let feature = features.iter().find(|feature| &*feature.name == name);
            Ok(feature.map(|feature| (feature.min_version, feature.max_version)))
        };
        self.in_time(timeout, find).await
    }

    /// The APIs that the peer supports, if a connection is open.
    pub fn supported_apis(&self) -> Option<Vec<ApiVersion>> {
        match &*self.0.state.borrow() {
            State::Open(open) => Some(open.connection.api_versions().api_keys.clone()),
            State::Closed(_) | State::Opening(_) => None,
        }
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
            State::Open(open) => Some(open.connection.socket().over()),
            State::Closed(_) | State::Opening(_) => None,
        };
        match open {
            Some(over) => over.await,
            None => std::future::pending().await,
        }
    }

    /// Runs `call` on the open connection. Opens a connection if there is none.
    async fn in_time<T>(
        &self,
        timeout: Duration,
        call: impl AsyncFnOnce(&Connection) -> Result<T, Error>,
    ) -> Result<T, CallError> {
        let call = async {
            let open = self.0.open().await?;
            call(&open).await.map_err(|error| {
                if matches!(error, Error::Malformed { .. }) {
                    open.socket().close("a bad response");
                }
                CallError::new(&self.0.to, error)
            })
        };
        let outcome = deadline(now().after(timeout), call).await;
        outcome.unwrap_or_else(|| {
            self.0.close("no answer in time");
            Err(CallError::TimedOut { to: self.0.to.clone() })
        })
    }
}

impl Inner {
    /// The open connection. Opens one if there is none.
    async fn open(self: &Rc<Self>) -> Result<Rc<Connection>, CallError> {
        let mut tried = false;
        loop {
            let changed = self.changed.notified();
            let attempt = match &*self.state.borrow() {
                State::Open(open) if self.may_use(open) => return Ok(Rc::clone(&open.connection)),
                State::Closed(why) if tried => {
                    let why = why.clone().unwrap_or_else(|| "closed".to_owned());
                    return Err(CallError::Disconnected { to: self.to.clone(), why });
                }
                State::Opening(_) => None,
                State::Open(_) | State::Closed(_) => Some(self.attempts.get() + 1),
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

    /// Whether a connection takes another call.
    fn may_use(&self, Opened { connection, address, until }: &Opened) -> bool {
        if !self.name.has(*address) {
            connection.socket().close(MOVED);
        }
        connection.socket().ended().is_none() && (*until == Instant::NEVER || now() < *until)
    }

    /// Opens a connection, asks for the supported versions, and logs in if the peer wants that. Its result counts unless a call gave up meanwhile: the
    /// kernel may take minutes for an address that does not answer.
    fn attempt(self: Rc<Self>, attempt: u64) -> Boxed<'static, ()> {
        Box::pin(async move {
            let opened = self.connect(attempt).await;
            if !self.is_current(attempt) {
                return;
            }
            *self.state.borrow_mut() = match opened {
                Ok(open) => {
                    close_when_moved(&self.name, &open);
                    State::Open(open)
                }
                Err(why) => State::Closed(Some(why)),
            };
            self.changed.notify_all();
        })
    }

    /// Whether somebody still waits for this attempt.
    fn is_current(&self, attempt: u64) -> bool {
        matches!(*self.state.borrow(), State::Opening(current) if current == attempt)
    }

    async fn connect(&self, attempt: u64) -> Result<Opened, String> {
        let addresses = self.name.addresses(self.to.port).await;
        let addresses = addresses.map_err(|error| format!("cannot look up the host: {error}"))?;
        if !self.is_current(attempt) {
            return Err("given up during the lookup".to_owned());
        }
        // Another address of the name may be silent, so the one that has worked is tried alone. A listener prefers IPv4.
        let worked = self.worked.take().filter(|worked| addresses.contains(worked));
        let mut addresses = worked.map_or(addresses, |worked| vec![worked]);
        addresses.sort_by_key(SocketAddr::is_ipv6);
        let connected = self.connect_to_any(&addresses, attempt).await;
        let is_refused = |error: &io::Error| error.kind() == io::ErrorKind::ConnectionRefused;
        self.is_refused.set(connected.as_ref().is_err_and(is_refused));
        let (address, socket) = connected.map_err(|error| error.to_string())?;
        self.worked.set(Some(address));
        let stream = self.security.secure(socket, &self.to.host).await;
        let open = Open::new(stream.map_err(|error| error.to_string())?);
        let software = Software { name: SOFTWARE, version: version::current() };
        let open = Connection::new(open, &self.to.to_string(), &self.client_id, software).await;
        let open = open.map_err(|error| CallError::new(&self.to, error).to_string())?;
        let until = match self.security.account() {
            Some(account) => self.log_in(&open, &*account?).await?,
            None => Instant::NEVER,
        };
        Ok(Opened { connection: Rc::new(open), address, until })
    }

    /// Connects to the address that accepts first. Each is tried once the one before has failed, or has been silent for a moment.
    /// If all fail, the error is that of the first.
    fn connect_to_any<'a>(
        &'a self,
        addresses: &'a [SocketAddr],
        attempt: u64,
    ) -> Boxed<'a, io::Result<(SocketAddr, flowstone_runtime::Connection)>> {
        Box::pin(async move {
            let (&address, others) = addresses.split_first().expect("a name has an address");
            let moved = async {
                self.name.lost(address).await;
                Err(io::Error::other(MOVED))
            };
            let connecting = or(connect_in_time(address, || self.is_current(attempt)), moved);
            let mut first = pin!(async { Ok((address, connecting.await?)) });
            if others.is_empty() {
                return first.await;
            }
            let mut rest = self.connect_to_any(others, attempt);
            let rest_later = async {
                sleep(NEXT_ADDRESS_AFTER).await;
                (rest.as_mut().await, false)
            };
            let (result, is_first) = or(async { (first.as_mut().await, true) }, rest_later).await;
            match result {
                Ok(connected) => Ok(connected),
                Err(error) if is_first => rest.await.map_err(|_| error),
                Err(_) => first.await,
            }
        })
    }

    /// Logs in on a new connection. Returns when another one is needed. An error says why the login failed.
    async fn log_in(&self, open: &Connection, account: &Credentials) -> Result<Instant, String> {
        let why = match self.security.log_in(open, account, &self.to.host).await {
            Ok(None) => return Ok(Instant::NEVER),
            Ok(Some(session)) => return Ok(now().after(session / 10 * SESSION_TENTHS)),
            Err(LoginError::CannotBegin(why) | LoginError::Sasl(SaslError::Mechanism(why))) => why,
            Err(LoginError::Sasl(SaslError::Call(error))) => {
                CallError::new(&self.to, error).to_string()
            }
            Err(LoginError::Sasl(SaslError::Handshake { enabled, .. })) => {
                format!("the peer takes {} only", enabled.join(", "))
            }
            Err(LoginError::Sasl(SaslError::Refused { code, message })) => {
                let why = message.unwrap_or_else(|| format!("error {code}"));
                self.security.tokens().refused(&why);
                why
            }
        };
        Err(format!("authentication of {account} failed: {why}"))
    }

    fn close(&self, why: &str) {
        let before = self.state.replace(State::Closed(Some(why.to_owned())));
        if let State::Open(open) = before {
            open.connection.socket().close(why);
        }
        self.changed.notify_all();
    }
}

/// Checks the name of a connection while the connection is open. That does not keep it open.
fn close_when_moved(name: &Name, open: &Opened) {
    if name.is_fixed() {
        return;
    }
    let name = name.clone();
    let address = open.address;
    let over = open.connection.socket().over();
    let connection = Rc::downgrade(&open.connection);
    spawn(async move {
        or(over, name.lost(address)).await;
        if let Some(connection) = connection.upgrade() {
            connection.socket().close(MOVED); // One that has ended keeps its first reason.
        }
    });
}

/// The result of the first socket that gets an answer. I/O cannot be cancelled, so each socket has a task of its own. That task closes
/// a connection that comes too late.
async fn connect_in_time(
    address: SocketAddr,
    is_wanted: impl Fn() -> bool,
) -> io::Result<flowstone_runtime::Connection> {
    let (done, connected) = oneshot();
    let done = Rc::new(Cell::new(Some(done)));
    let mut connected = pin!(connected);
    for _ in 0..SOCKETS_MAX {
        if is_wanted() {
            let done = Rc::clone(&done);
            spawn(async move {
                let result = connect(address).await;
                drop(done.take().map(|done| done.send(result)));
            });
        }
        let answer = deadline(now().after(NEXT_SOCKET_AFTER), connected.as_mut()).await;
        if let Some(result) = answer.flatten() {
            return result;
        }
    }
    Err(io::ErrorKind::TimedOut.into())
}

#[cfg(test)]
mod tests;
