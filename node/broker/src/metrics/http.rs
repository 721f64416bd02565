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
use flowstone_base::life::Stage;
use flowstone_base::node::Served;
use flowstone_base::peer_log::PeerLog;
use flowstone_config::{Config, Described, METRICS_LISTENER, Source, server_key};
use flowstone_http::{Answer, Request, StatusCode};
use flowstone_links::http::Accepted;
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
/// The media type of Prometheus' text format.
const EXPOSITION: &str = "text/plain; version=0.0.4; charset=utf-8";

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
    /// Performs the TLS handshake if the peer begins one. Also returns whether it did.
    async fn open(&self, connection: &Connection) -> Option<(Accepted, bool)> {
        let plain = |received| (Accepted::new(Stream::plain(connection.clone()), received), false);
        let Some(first_tls) = &self.first_tls else { return Some(plain(Vec::new())) };
        let (received, buffer) = connection.recv_upto(Buffer::with_capacity(1), 1).await;
        received.ok()?;
        if *buffer.first()? != TLS_HANDSHAKE {
            return Some(plain(buffer.to_vec()));
        }
        let current = self.status.0.get().and_then(|shard| shard.security.tls.of(METRICS_LISTENER));
        let mut session = current.as_ref().unwrap_or(first_tls).accept();
        session.receive(&buffer, &mut Vec::new()).ok()?;
        let stream = Stream::secured(connection.clone(), session);
        match stream.handshake(&self.turns).await {
            Ok(()) => return Some((Accepted::new(stream, Vec::new()), true)),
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
            return Some(Answer::text(StatusCode::FORBIDDEN, "use https"));
        }
        let is_right = flowstone_tls::equal(self.login.as_ref()?.as_bytes(), &asked.login);
        let wrong = Answer::text(StatusCode::UNAUTHORIZED, "the user or the password is wrong");
        (!is_right).then(|| wrong.with("WWW-Authenticate", "Basic realm=\"flowstone\""))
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
    let Some((mut accepted, has_tls)) = port.open(connection).await else { return };
    let Some(asked) = accepted.get(REQUEST_BYTES_MAX).await else { return };
    port.silent.borrow_mut().remove(&number);
    let is_for_metrics = asked.path == "/metrics";
    if is_for_metrics && let Some(refusal) = port.refusal(&asked, connection, has_tls) {
        return accepted.send_last(refusal).await;
    }
    let _turn = if is_for_metrics { Some(port.expositions.acquire().await) } else { None };
    accepted.send_last(answer(&asked, &port.status).await).await;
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
        "/healthz" => Answer::text(StatusCode::OK, "ok"),
        "/readyz" => match stage {
            Stage::Ready if asked.query == "insync" && is_behind(broker).await => {
                Answer::text(StatusCode::SERVICE_UNAVAILABLE, "replicas are not in sync")
            }
            // The hook of the Helm chart asks which values this pod runs.
            Stage::Ready if asked.query == "revision" => Answer::text(
                StatusCode::OK,
                &std::env::var("FLOWSTONE_POD_REVISION").unwrap_or_default(),
            ),
            Stage::Ready => Answer::text(StatusCode::OK, "ready"),
            Stage::Starting => Answer::text(StatusCode::SERVICE_UNAVAILABLE, "starting"),
            Stage::Stopping | Stage::Ended => {
                Answer::text(StatusCode::SERVICE_UNAVAILABLE, "stopping")
            }
        },
        "/metrics" => match broker {
            Some(broker) => {
                Answer::new(StatusCode::OK, EXPOSITION, metrics::exposition(broker).await)
            }
            None => Answer::text(StatusCode::SERVICE_UNAVAILABLE, "starting"),
        },
        _ => Answer::text(StatusCode::NOT_FOUND, "there are /metrics, /healthz and /readyz"),
    }
}
