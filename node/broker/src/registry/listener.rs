//! Opens `flowstone.registry.listener`, and gives its connections to the shards in turn.

use super::connection::{self, Entrance};
use crate::broker::Broker;
use crate::network::listener::{Bound, bind_one};
use anyhow::{Context, bail};
use flowstone_base::life::Stage;
use flowstone_base::node::ListenerPlan;
use flowstone_config::Config;
use flowstone_runtime::{Listener, SocketOptions, sleep, spawn};
use flowstone_security::login::settings::Method;
use std::net::{SocketAddr, ToSocketAddrs};
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;
use tracing::warn;

const KEY: &str = "flowstone.registry.listener";
const SECURITY_KEY: &str = "flowstone.registry.security.listener.name";
/// The pause after a failed accept.
const ACCEPT_RETRY: Duration = Duration::from_millis(100);

/// The bound address of the REST API. Clients are refused until [`Self::start`].
pub struct Port {
    socket: Listener,
    entrance: Arc<Entrance>,
}

/// Binds the address, if this is a broker with a registry. `listeners` and `plans` are those of Kafka's protocol.
pub async fn bind(
    config: &Config,
    listeners: &[Bound],
    plans: &[ListenerPlan],
) -> anyhow::Result<Option<Port>> {
    let text = &config.settings.registry_listener;
    if text.is_empty() || !config.roles.broker {
        return Ok(None);
    }
    let entrance = Arc::new(entrance(config, listeners, plans)?);
    let found = text.to_socket_addrs().with_context(|| {
        format!("{KEY}: cannot resolve {text:?}. It must be host:port, such as 0.0.0.0:8081")
    })?;
    let address = found.min_by_key(SocketAddr::is_ipv6);
    let address = address.with_context(|| format!("{KEY}: {text} has no address"))?;
    let socket = bind_one(address, SocketOptions::default()).await.with_context(|| {
        format!("cannot listen on {address} for the schema registry: set {KEY} to another address")
    })?;
    Ok(Some(Port { socket, entrance }))
}

/// The listener that the configuration names. Else one that authenticates comes first, then one with TLS, and among equals the first
/// that brokers do not use.
fn entrance(
    config: &Config,
    listeners: &[Bound],
    plans: &[ListenerPlan],
) -> anyhow::Result<Entrance> {
    let name = config.settings.registry_security_listener.trim();
    let fits = |plan: &ListenerPlan| name.is_empty() || plan.name.eq_ignore_ascii_case(name);
    let all = plans.iter().zip(listeners).filter(|(plan, _)| !plan.for_controllers && fits(plan));
    let chosen = all.min_by_key(|(ListenerPlan { name, protocol, .. }, _)| {
        let client_auth = config.listener_text(name, "ssl.client.auth").unwrap_or_default();
        let needs_certificate =
            protocol.has_tls() && client_auth.trim().eq_ignore_ascii_case("required");
        let authenticates = protocol.has_sasl() || needs_certificate;
        (
            !authenticates,
            !protocol.has_tls(),
            !protocol.has_sasl(),
            *name == config.inter_broker_listener,
        )
    });
    let Some((plan, Bound { logins, .. })) = chosen else {
        bail!("{SECURITY_KEY}: {name} is not one of this broker's listeners for clients");
    };
    if let Some(logins) = logins
        && logins.mechanisms.iter().all(|it| matches!(it.method, Method::Kerberos(_)))
    {
        bail!(
            "the schema registry takes no Kerberos tickets, and listener {} has no other mechanism: set {SECURITY_KEY} to another listener",
            plan.name
        );
    }
    Ok(Entrance { plan: plan.clone(), logins: logins.clone() })
}

impl Port {
    /// Accepts connections until the node stops. Returns the URL of the registry.
    pub fn start(self, broker: &Rc<Broker>) -> anyhow::Result<String> {
        let address = self.socket.local_addr();
        let plan = &self.entrance.plan;
        let listens = self.socket.listen();
        listens.with_context(|| format!("cannot listen on {address} for the schema registry"))?;
        let has_tls = plan.protocol.has_tls();
        if !has_tls && !address.ip().to_canonical().is_loopback() {
            warn!(
                "the schema registry uses the security of listener {}, which has no TLS, and other hosts can reach it: its traffic can be read on the network",
                plan.name
            );
        }
        spawn(self.accept(Rc::clone(broker)));
        Ok(format!("{}://{address}", if has_tls { "https" } else { "http" }))
    }

    async fn accept(self, broker: Rc<Broker>) {
        for to in broker.node.data_shards.clone().cycle() {
            match self.socket.accept().await {
                _ if broker.life.stage() >= Stage::Stopping => return,
                Ok(socket) => {
                    let socket = socket.detach();
                    let entrance = Arc::clone(&self.entrance);
                    let arrive = move |broker: &Rc<Broker>| {
                        spawn(connection::serve(Rc::clone(broker), entrance, socket.attach()));
                    };
                    broker.send(to, arrive).await;
                }
                Err(error) => {
                    broker.peer_log.line(|left_out| {
                        warn!(%error, left_out, "could not accept a connection to the schema registry");
                    });
                    sleep(ACCEPT_RETRY).await;
                }
            }
        }
    }
}
