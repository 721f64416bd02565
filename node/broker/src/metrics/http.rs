//! `/metrics` for Prometheus; `/healthz` and `/readyz` for whatever supervises the process.
//!
//! They have a port of their own. It opens first and closes last, so that a node can be observed while it
//! starts and stops. A connection carries one request. The number of connections, their bytes and their time
//! are limited.
//!
//! With `flowstone.metrics.tls`, the port speaks HTTPS and HTTP: probes and the tools on this host need no truststore. Other
//! hosts get `/metrics` by HTTPS only. `flowstone.metrics.password` is for `/metrics`, from every host.

use crate::broker::Broker;
use crate::daemon::systemd::is_catching_up;
use crate::metrics;
use crate::network::listener::bind_one;
use anyhow::{Context, anyhow};
use bytes::Bytes;
use flowstone_base::life::Stage;
use flowstone_base::node::Served;
use flowstone_base::peer_log::PeerLog;
use flowstone_config::{Config, Described, METRICS_LISTENER, Source, server_key};
use flowstone_http::Request;
use flowstone_runtime::local::Semaphore;
use flowstone_runtime::{Buffer, Connection, Listener, SocketOptions, deadline, now, sleep, spawn};
use flowstone_security::tls::load::Loaded;
use flowstone_tls::ServerTls;
use flowstone_transport::{HandshakeError, Stream, Turns};
use std::cell::{OnceCell, RefCell};
use std::collections::BTreeMap;
use std::io::ErrorKind;
use std::net::{Ipv4Addr, SocketAddr, ToSocketAddrs};
use std::rc::Rc;
use std::time::Duration;
use tracing::{info, warn};

/// Connections served at a time. Others wait in the kernel.
const CONNECTIONS_MAX: usize = 48;
/// How many of them may not have sent their request yet. One more ends the oldest.
const SILENT_MAX: usize = 24;
/// Answers of `/metrics` that are in memory at a time. Other requests do not wait for them.
const EXPOSITIONS_MAX: usize = 8;
/// The largest request head.
const REQUEST_BYTES_MAX: usize = 8 * 1024;
/// The time from accept to the last byte of the answer.
const PATIENCE: Duration = Duration::from_secs(10);
/// The pause after a failed accept.
const ACCEPT_RETRY: Duration = Duration::from_secs(1);
/// The first byte of a TLS handshake (RFC 8446, 5.1). No HTTP request begins with it.
const TLS_HANDSHAKE: u8 = 22;

/// Tells how far the node is. It is empty until the first shard runs.
#[derive(Default)]
pub struct Status(OnceCell<Rc<Broker>>);

impl Status {
    /// Takes the node's stage from this shard from now on.
    pub fn follow(&self, broker: &Rc<Broker>) {
        assert!(self.0.set(Rc::clone(broker)).is_ok(), "a node starts once");
    }
}

/// The URL of `/metrics` at this address.
pub fn url(config: &Config, address: SocketAddr) -> String {
    format!("{}://{address}/metrics", if config.settings.metrics_tls { "https" } else { "http" })
}

/// Listens on one of the ports after the default one. Another node on this host has that port.
async fn next_free_port(taken: SocketAddr) -> Option<Listener> {
    const PORTS_MAX: u16 = 32;
    for port in taken.port() + 1..=taken.port() + PORTS_MAX {
        if let Ok(listener) = Listener::bind(SocketAddr::new(taken.ip(), port)).await {
            warn!(
                "{taken} is in use, so metrics are on port {port}: set flowstone.metrics.listener to choose the port"
            );
            return Some(listener);
        }
    }
    None
}

/// Opens `flowstone.metrics.listener`, if it is set, and answers requests there.
pub async fn open(
    config: &Config,
    served: Served,
    tls: &Loaded,
) -> anyhow::Result<Option<(SocketAddr, Rc<Status>)>> {
    const KEY: &str = "flowstone.metrics.listener";
    let Some((host, port)) = &config.metrics_address else { return Ok(None) };
    let resolved = (host.as_str(), *port).to_socket_addrs();
    let mut resolved = resolved.with_context(|| format!("{KEY}: cannot resolve {host}"))?;
    let mut address = resolved.next().ok_or_else(|| anyhow!("{KEY}: {host} has no address"))?;
    let is_default = server_key(KEY).and_then(|key| key.default.text()) == config.server_text(KEY);
    let bound = if served == Served::Dev && is_default {
        match Listener::bind(address).await {
            Err(why) => {
                // Most likely another dev node uses the port. That is no reason to fail or to wait.
                info!("cannot bind the metrics listener to {address} ({why}); using a random port");
                address.set_port(0);
                Listener::bind(address).await
            }
            bound => bound,
        }
    } else {
        let bound = bind_one(address, SocketOptions::default()).await;
        let bound = bound.and_then(|listener| listener.listen().map(|()| listener));
        let is_unset = |it: &Described| it.name == KEY && it.source == Source::Default;
        match bound {
            Err(why)
                if why.kind() == ErrorKind::AddrInUse
                    && config.describe_broker().iter().any(is_unset) =>
            {
                next_free_port(address).await.ok_or(why)
            }
            bound => bound,
        }
    };
    let listener = bound.with_context(|| {
        format!(
            "cannot listen on {address} for metrics: set {KEY} to another address, or to nothing"
        )
    })?;
    let address = listener.local_addr();
    let status = Rc::<Status>::default();
    let first_tls = tls.of(METRICS_LISTENER).filter(|_| config.settings.metrics_tls);
    let port = Port {
        status: Rc::clone(&status),
        silent: RefCell::default(),
        expositions: Semaphore::new(EXPOSITIONS_MAX),
        first_tls: first_tls.map(|entrance| entrance.tls.clone()),
        turns: Turns::default(),
        login: config.metrics_login(),
        log: PeerLog::default(),
    };
    spawn(accept(listener, Rc::new(port)));
    Ok(Some((address, status)))
}

/// What the connections of the port share.
struct Port {
    status: Rc<Status>,
    /// Those that have not sent their request, by the order in which they came.
    silent: RefCell<BTreeMap<u64, Connection>>,
    expositions: Semaphore,
    /// The TLS at the start, if the port has TLS. Once the first shard runs, it has the current one.
    first_tls: Option<ServerTls>,
    turns: Turns,
    /// What `/metrics` asks for, as `user:password`.
    login: Option<String>,
    log: PeerLog,
}

impl Port {
    /// Performs the TLS handshake if the peer begins one. Returns the stream, whether it has TLS, and the start of its request.
    async fn open(&self, connection: &Connection) -> Option<(Stream, bool, Buffer)> {
        let plain = Stream::plain(connection.clone());
        let buffer = Buffer::with_capacity(REQUEST_BYTES_MAX);
        let Some(first_tls) = &self.first_tls else { return Some((plain, false, buffer)) };
        let (received, mut buffer) = connection.recv_upto(buffer, 1).await;
        received.ok()?;
        if *buffer.first()? != TLS_HANDSHAKE {
            return Some((plain, false, buffer));
        }
        let current = self.status.0.get().and_then(|shard| shard.security.tls.of(METRICS_LISTENER));
        let mut session = current.as_ref().unwrap_or(first_tls).accept();
        session.receive(&buffer, &mut Vec::new()).ok()?;
        buffer.clear();
        let stream = Stream::secured(connection.clone(), session);
        match stream.handshake(&self.turns).await {
            Ok(()) => return Some((stream, true, buffer)),
            Err(HandshakeError::Lost(_)) => {}
            Err(why) => self.log.line(|left_out| {
                warn!(peer = %connection.peer(), left_out, "closed a connection to the metrics listener: {why}");
            }),
        }
        None
    }

    /// The answer to a request for `/metrics` that must not be served.
    fn refusal(&self, asked: &Request, connection: &Connection, has_tls: bool) -> Option<Answer> {
        let peer = connection.peer().ip().to_canonical();
        let is_own = peer == Ipv4Addr::LOCALHOST || peer == connection.local().ip().to_canonical();
        if self.first_tls.is_some() && !has_tls && !is_own {
            return Some(Answer::text("403 Forbidden", "use https\n"));
        }
        let is_right = flowstone_tls::equal(self.login.as_ref()?.as_bytes(), &asked.login);
        (!is_right).then(|| Answer::text(UNAUTHORIZED, "the user or the password is wrong\n"))
    }
}

async fn accept(listener: Listener, port: Rc<Port>) {
    let places = Semaphore::new(CONNECTIONS_MAX);
    for number in 0..=u64::MAX {
        let connection = match listener.accept().await {
            Ok(connection) => connection,
            Err(error) => {
                warn!(%error, "could not accept a connection to the metrics listener");
                sleep(ACCEPT_RETRY).await;
                continue;
            }
        };
        if port.silent.borrow().len() >= SILENT_MAX
            && let Some((_, oldest)) = port.silent.borrow_mut().pop_first()
        {
            oldest.shutdown();
        }
        let place = places.acquire().await;
        let port = Rc::clone(&port);
        port.silent.borrow_mut().insert(number, connection.clone());
        spawn(async move {
            deadline(now().after(PATIENCE), Box::pin(respond(&connection, number, &port))).await;
            port.silent.borrow_mut().remove(&number);
            connection.shutdown();
            drop(place);
        });
    }
}

/// Answers the one request of the connection that came as this `number`.
async fn respond(connection: &Connection, number: u64, port: &Port) {
    let Some((stream, has_tls, buffer)) = port.open(connection).await else { return };
    let Some(asked) = request(&stream, buffer).await else { return };
    port.silent.borrow_mut().remove(&number);
    let for_metrics = asked.as_ref().ok().filter(|asked| asked.path == "/metrics");
    let refusal = for_metrics.and_then(|asked| port.refusal(asked, connection, has_tls));
    let is_exposition = for_metrics.is_some() && refusal.is_none();
    let _turn = if is_exposition { Some(port.expositions.acquire().await) } else { None };
    let Answer { status: line, kind, body } = match (&asked, refusal) {
        (_, Some(refusal)) => refusal,
        (Ok(asked), None) => answer(asked, &port.status).await,
        (Err(line), None) => Answer::text(line, format!("{line}\n")),
    };
    let asks =
        if line == UNAUTHORIZED { "WWW-Authenticate: Basic realm=\"flowstone\"\r\n" } else { "" };
    let head = format!(
        "HTTP/1.1 {line}\r\nContent-Type: {kind}\r\nContent-Length: {}\r\n{asks}Connection: close\r\n\r\n",
        body.len()
    );
    let head_only = asked.is_ok_and(|asked| asked.is_head);
    let mut parts = vec![Bytes::from(head)];
    parts.extend((!head_only && !body.is_empty()).then(|| Bytes::from(body)));
    // An error means that the peer is gone.
    if stream.send(parts).await.is_ok() {
        stream.close().await;
    }
}

struct Answer {
    status: &'static str,
    kind: &'static str,
    body: String,
}

impl Answer {
    fn text(status: &'static str, body: impl Into<String>) -> Self {
        let kind = "text/plain; charset=utf-8";
        Self { status, kind, body: body.into() }
    }
}

const OK: &str = "200 OK";
const UNAUTHORIZED: &str = "401 Unauthorized";
const UNAVAILABLE: &str = "503 Service Unavailable";

/// Reads the request. A bad one gives the status line of the answer. Returns `None` if none came.
async fn request(stream: &Stream, mut buffer: Buffer) -> Option<Result<Request, &'static str>> {
    loop {
        let received;
        (received, buffer) = stream.recv(buffer).await;
        if received.ok()? == 0 {
            return None;
        }
        if let Some(parsed) = Request::parse(&buffer, REQUEST_BYTES_MAX).transpose() {
            return Some(parsed);
        }
    }
}

/// Whether a replica of a partition or of the metadata log has yet to catch up.
async fn is_behind(broker: Option<&Rc<Broker>>) -> bool {
    let Some(broker) = broker else { return true };
    let lacks_metadata = |broker: Rc<Broker>| {
        std::future::ready(broker.quorum().replica().is_some_and(|it| !it.was_current()))
    };
    is_catching_up(broker) || broker.on_all(lacks_metadata).await.contains(&true)
}

async fn answer(asked: &Request, status: &Status) -> Answer {
    let broker = status.0.get();
    let stage = broker.map_or(Stage::Starting, |broker| broker.life.stage());
    match asked.path.as_str() {
        "/healthz" => Answer::text(OK, "ok\n"),
        "/readyz" => match stage {
            Stage::Ready if asked.query == "insync" && is_behind(broker).await => {
                Answer::text(UNAVAILABLE, "replicas are not in sync\n")
            }
            // The hook of the Helm chart asks which values this pod runs.
            Stage::Ready if asked.query == "revision" => {
                Answer::text(OK, std::env::var("FLOWSTONE_POD_REVISION").unwrap_or_default() + "\n")
            }
            Stage::Ready => Answer::text(OK, "ready\n"),
            Stage::Starting => Answer::text(UNAVAILABLE, "starting\n"),
            Stage::Stopping | Stage::Ended => Answer::text(UNAVAILABLE, "stopping\n"),
        },
        "/metrics" => match broker {
            Some(broker) => Answer {
                kind: "text/plain; version=0.0.4; charset=utf-8",
                ..Answer::text(OK, metrics::exposition(broker).await)
            },
            None => Answer::text(UNAVAILABLE, "starting\n"),
        },
        _ => Answer::text("404 Not Found", "there are /metrics, /healthz and /readyz\n"),
    }
}
