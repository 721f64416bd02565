//! Accepts connections, enforces the connection limits, and gives each connection to the shard that has the
//! fewest.

use super::address_limits::{AddressLimits, BrokerAddresses};
use crate::broker::Broker;
use anyhow::{Context, anyhow};
use flowstone_base::node::{Endpoint, ListenerPlan};
use flowstone_config::{self as config, Config};
use flowstone_replicas::replication::CONNECTIONS_OF_A_SHARD;
use flowstone_replicas::replication::broker_address;
use flowstone_replicas::traffic::add;
use flowstone_runtime::{Connection, Listener, SocketOptions, host_name, now, sleep};
use flowstone_security::login::settings::Logins;
use flowstone_security::login::state::Login;
use flowstone_shard::connections::client::{Client, ConnectionState};
use flowstone_shard::connections::connection::Moving;
use flowstone_shard::quotas::arrivals::Arrivals;
use flowstone_shard::shard::Shard;
use rustix::io::Errno;
use rustix::process::{Resource, getrlimit};
use std::io::ErrorKind;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, ToSocketAddrs};
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;
use tracing::warn;

/// Connections leave a quarter of the process's file descriptors free. A new log that gets no
/// descriptor goes offline, while a client can wait for its connection.
const OWN_FILES_SHARE: usize = 4;
/// Connections to the controller listener leave only an eighth free, so that they are still
/// accepted when clients have reached their limit.
const OWN_FILES_SHARE_LEAST: usize = 8;
/// The pause after a failed accept. The usual cause is a lack of file descriptors.
const ACCEPT_RETRY: Duration = Duration::from_millis(100);
/// How long binding is retried while the address is in use.
const BIND_PATIENCE: Duration = Duration::from_secs(1);
/// The pause between two attempts to bind.
const BIND_RETRY: Duration = Duration::from_millis(20);

/// A listener whose address is bound.
pub struct Bound {
    /// The bound socket.
    pub socket: Listener,
    /// The listener's SASL mechanisms, if its clients have to authenticate.
    pub logins: Option<Arc<Logins>>,
}

/// Binds the listeners for clients and for controllers. `advertised.listeners` gives the address that clients
/// are told. Clients are refused until this node serves them, as in Kafka, so that they go to another broker.
pub async fn bind(config: &Config) -> anyhow::Result<(Vec<Bound>, Vec<ListenerPlan>)> {
    let mut listeners = Vec::new();
    let mut plans = Vec::new();
    let options = socket_options(config);
    let clients = config.listeners.iter().map(|wanted| (wanted, false));
    let controllers = config.controller_listeners.iter().map(|wanted| (wanted, true));
    for (wanted, for_controllers) in clients.chain(controllers) {
        let name = &wanted.listener;
        let address = resolve(wanted)?;
        let mut bound = bind_one(address, options).await;
        if wanted.host.is_none() && bound.as_ref().is_err_and(is_without_ipv6) {
            bound = bind_one((Ipv4Addr::UNSPECIFIED, wanted.port).into(), options).await;
        }
        let listens = |listener: Listener| {
            let listens = if for_controllers { listener.listen() } else { Ok(()) };
            listens.map(|()| listener)
        };
        let listener = bound.and_then(listens).map_err(|error| {
            let hint = why_not_bound(&error);
            anyhow!("cannot listen on {name}://{address}: {error}{hint}")
        })?;
        let bound = listener.local_addr();
        let told = config.advertised.iter().find(|told| told.listener == *name).unwrap_or(wanted);
        let host = match &told.host {
            Some(host) => host.clone(),
            None => host_name().await,
        };
        let port = if told.port == 0 { bound.port() } else { told.port };
        let advertised = Endpoint { host, port };
        let protocol = config.protocol_of(name);
        let logins = Logins::of_listener(config, name)?;
        let name = name.clone().leak();
        plans.push(ListenerPlan { name, protocol, for_controllers, bound, advertised });
        listeners.push(Bound { socket: listener, logins });
    }
    Ok((listeners, plans))
}

/// The `socket.*` settings, for accepted connections.
fn socket_options(config: &Config) -> SocketOptions {
    let settings = &config.settings;
    SocketOptions {
        backlog: Some(settings.socket_backlog.unsigned_abs()),
        send_buffer_bytes: usize::try_from(settings.socket_send_buffer_bytes).ok(),
        receive_buffer_bytes: usize::try_from(settings.socket_receive_buffer_bytes).ok(),
    }
}

/// Without a host, a listener binds to the IPv6 address of all interfaces, which covers IPv4. Some machines
/// have no IPv6.
fn is_without_ipv6(error: &std::io::Error) -> bool {
    let errors = [Errno::AFNOSUPPORT, Errno::ADDRNOTAVAIL];
    errors.iter().any(|errno| error.raw_os_error() == Some(errno.raw_os_error()))
}

/// A hint that tells the operator how to correct a failed bind.
fn why_not_bound(error: &std::io::Error) -> &'static str {
    match error.kind() {
        ErrorKind::AddrInUse => ". Another program listens there: stop it, or change listeners",
        ErrorKind::AddrNotAvailable => {
            ". No network interface of this host has that address: correct listeners, and put the address that clients \
             use into advertised.listeners"
        }
        ErrorKind::PermissionDenied => {
            ". Ports below 1024 need the capability CAP_NET_BIND_SERVICE: give it, or change listeners"
        }
        _ => "",
    }
}

/// Binds, and retries while the address is in use. After a node was killed, the kernel keeps its
/// listening socket for some milliseconds, because io_uring had an accept pending on that socket.
pub async fn bind_one(address: SocketAddr, options: SocketOptions) -> std::io::Result<Listener> {
    let until = now().after(BIND_PATIENCE);
    loop {
        match Listener::bind_with(address, options).await {
            Err(error) if error.kind() == ErrorKind::AddrInUse && now() < until => {
                sleep(BIND_RETRY).await;
            }
            bound => return bound,
        }
    }
}

/// The address to bind to. Without a host, it is all interfaces.
fn resolve(endpoint: &config::Endpoint) -> anyhow::Result<SocketAddr> {
    let Some(host) = &endpoint.host else {
        return Ok((Ipv6Addr::UNSPECIFIED, endpoint.port).into());
    };
    let found = (host.as_str(), endpoint.port)
        .to_socket_addrs()
        .with_context(|| format!("{}: cannot resolve {host}", endpoint.listener))?;
    preferred(found).with_context(|| format!("{}: {host} has no address", endpoint.listener))
}

/// Chooses the first IPv4 address of a host name if there is one, as Java does. Java clients never
/// try the other address family.
fn preferred(addresses: impl Iterator<Item = SocketAddr>) -> Option<SocketAddr> {
    addresses.min_by_key(SocketAddr::is_ipv6)
}

/// Accepts connections on `listener` until the node stops.
pub async fn accept(broker: Rc<Broker>, listener: Bound, plan: ListenerPlan) {
    let counts = &broker.connections.counts;
    let for_controllers = plan.for_controllers;
    let room = room(plan.for_controllers);
    // As with Kafka's `ConnectionQuotas.protectedListener`, clients at their limit do not lock out brokers.
    let is_protected = plan.name == broker.node.config.inter_broker_listener
        && broker.node.listeners.iter().any(|it| !it.for_controllers && it.name != plan.name);
    let mut limits = AddressLimits::new(broker.view.config()).await;
    let brokers = Rc::new(BrokerAddresses::default());
    let mut arrivals = Arrivals::new(&broker);
    while !counts.is_closed() {
        match listener.socket.accept().await {
            Ok(socket) => {
                // At the connection limit, the accepted connection waits here until another one
                // ends, as in Kafka. Later connections wait in the kernel. The check follows the
                // accept, because other listeners accept connections too.
                let limit = || match broker.view.config().settings.connections_max as usize {
                    _ if is_protected => usize::MAX,
                    limit => limit,
                };
                let own =
                    || broker.view.config().own_connections_max(plan.name).unwrap_or(usize::MAX);
                let is_full = || {
                    counts.total() >= room
                        || counts.of(for_controllers) >= limit()
                        || counts.of_listener(plan.name) >= own()
                };
                while is_full() && !counts.is_closed() {
                    broker.peer_log.line(|left_out| {
                        let limit = limit().min(room).min(own());
                        warn!(
                            listener = plan.name,
                            limit, left_out, "connection limit reached: new clients wait"
                        );
                    });
                    counts.change().await;
                }
                if !limits.are_of(&broker.view.config()) {
                    limits = AddressLimits::new(broker.view.config()).await;
                }
                if let Some(socket) = arrivals.admit(&broker, socket, &plan).await {
                    admit(&broker, socket, &plan, listener.logins.as_ref(), &limits, &brokers)
                        .await;
                }
            }
            Err(error) => {
                add(&broker.metrics.accepts_failed, 1);
                broker.peer_log.line(|left_out| {
                    warn!(%error, left_out, "could not accept a connection");
                });
                sleep(ACCEPT_RETRY).await;
            }
        }
    }
}

/// How many connections are allowed, so that file descriptors remain for the logs.
fn room(for_controllers: bool) -> usize {
    let kept = if for_controllers { OWN_FILES_SHARE_LEAST } else { OWN_FILES_SHARE };
    let files = getrlimit(Resource::Nofile).current.and_then(|count| usize::try_from(count).ok());
    files.map_or(usize::MAX, |files| files - files / kept)
}

/// How many extra connections `address` may have, because other brokers replicate from there. Those
/// brokers are assumed to have as many shards as this one.
fn for_followers(
    shard: &Shard,
    plan: &ListenerPlan,
    brokers: &Rc<BrokerAddresses>,
    address: IpAddr,
) -> usize {
    if plan.name != shard.view.config().inter_broker_listener {
        return 0;
    }
    brokers.look_again(|| {
        let image = shard.view.image();
        let others = image.brokers.keys().filter(|id| **id != shard.node.id);
        others
            .filter_map(|id| Some((*id, broker_address::address(&image, *id, plan.name)?.host)))
            .collect()
    });
    // Each other broker gets one more connection: the idle one by which it detects that this broker
    // was killed (`cluster/neighbours.rs`).
    brokers.count(address) * (shard.node.shards_for(false).len() * CONNECTIONS_OF_A_SHARD + 1)
}

async fn admit(
    broker: &Rc<Broker>,
    socket: Connection,
    plan: &ListenerPlan,
    logins: Option<&Arc<Logins>>,
    limits: &AddressLimits,
    brokers: &Rc<BrokerAddresses>,
) {
    let counts = &broker.connections.counts;
    let mut client = Client::new(socket.peer(), plan.name, plan.for_controllers);
    let address = client.address.ip();
    let mut limit = limits.of(address);
    let here = counts.of_address(address, plan.for_controllers);
    // Brokers that replicate from this address get extra connections. Their host names are resolved
    // in the background, so the lookup starts at half of the limit, before its result is needed. A
    // limit of 0 locks brokers out too.
    if limit > 0 && here >= limit / 2 {
        limit += for_followers(broker, plan, brokers, address);
    }
    if counts.is_closed() {
        socket.shutdown();
        return;
    }
    if here >= limit {
        broker.peer_log.line(|left_out| {
            warn!(%address, limit, left_out, "closed a connection: max.connections.per.ip is reached");
        });
        socket.shutdown();
        return;
    }
    let Some((socket, rules)) = broker.security.tls.accept(socket, plan) else {
        broker.peer_log.line(|left_out| {
            warn!(%address, left_out, "closed a connection: listener {} has no certificate", plan.name);
        });
        return;
    };
    let to;
    let shards = broker.node.shards_for(plan.for_controllers);
    (client.connection, to) = counts.enter(address, plan.name, plan.for_controllers, shards);
    broker.security.connected.add(client.connection, &client.entry, now());
    let room = broker.node.session_room.clone();
    let login = logins.map(|logins| Box::new(Login::new(Arc::clone(logins))));
    let moving =
        Moving::accepted(socket.detach(), rules, ConnectionState::new(client, room, login));
    let arrive = move |broker: &Rc<Broker>| moving.arrive(broker);
    if to == broker.index {
        arrive(broker);
    } else {
        broker.send(to, arrive).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_name_with_both_families_is_bound_on_ipv4() {
        let chosen =
            |all: &[&str]| preferred(all.iter().map(|it| it.parse().unwrap())).unwrap().to_string();
        assert_eq!(chosen(&["[::1]:9092", "127.0.0.1:9092", "127.0.0.2:9092"]), "127.0.0.1:9092");
        assert_eq!(chosen(&["[::1]:9092"]), "[::1]:9092");
    }
}
