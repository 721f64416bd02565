//! How many connections each address may have: `max.connections.per.ip` and its overrides.
//!
//! A follower has more connections than one of Apache Kafka. So that a limit which suits Kafka does not refuse it, the address of
//! another broker may have these in addition.

use flowstone_config::Config;
use flowstone_runtime::{offload, sleep, spawn};
use std::cell::{Cell, RefCell};
use std::net::{IpAddr, ToSocketAddrs};
use std::rc::Rc;
use std::time::Duration;
use tracing::warn;

/// The least time between two lookups of the other brokers.
const LOOKUP_PAUSE: Duration = Duration::from_secs(2);

/// The limits of one configuration, with the addresses of the hosts that it names.
pub struct AddressLimits {
    config: Rc<Config>,
    overrides: Vec<(IpAddr, i32)>,
}

/// The addresses of the other brokers, as they were last looked up.
#[derive(Default)]
pub struct BrokerAddresses {
    /// An address is here once for each broker that has it.
    found: RefCell<Vec<IpAddr>>,
    is_looking: Cell<bool>,
}

impl AddressLimits {
    /// Looks up the hosts.
    pub async fn new(config: Rc<Config>) -> Self {
        let mut overrides = Vec::new();
        for (host, limit) in &config.connections_per_ip {
            let found = look_up("max.connections.per.ip.overrides", host).await;
            overrides.extend(found.into_iter().map(|address| (address, *limit)));
        }
        Self { config, overrides }
    }

    /// Whether these are the limits of `config`.
    pub fn are_of(&self, config: &Rc<Config>) -> bool {
        Rc::ptr_eq(&self.config, config)
    }

    /// How many connections `address` may have.
    pub fn of(&self, address: IpAddr) -> usize {
        let own = self.overrides.iter().find(|(host, _)| *host == address).map(|(_, limit)| *limit);
        let limit = own.unwrap_or(self.config.settings.connections_per_ip_max);
        usize::try_from(limit).unwrap_or(0)
    }
}

impl BrokerAddresses {
    /// How many brokers have this address.
    pub fn count(&self, address: IpAddr) -> usize {
        self.found.borrow().iter().filter(|broker| **broker == address).count()
    }

    /// Looks the brokers up in the background, unless that was done just now. A slow resolver holds up no connection.
    pub fn look_again(self: &Rc<Self>, hosts: impl FnOnce() -> Vec<String>) {
        if self.is_looking.replace(true) {
            return;
        }
        let (brokers, hosts) = (Rc::clone(self), hosts());
        spawn(async move {
            let mut found = Vec::new();
            for host in &hosts {
                found.extend(look_up("max.connections.per.ip of other brokers", host).await);
            }
            brokers.found.replace(found);
            sleep(LOOKUP_PAUSE).await;
            brokers.is_looking.set(false);
        });
    }
}

/// The addresses of a host. `purpose` is for the log.
async fn look_up(purpose: &str, host: &str) -> Vec<IpAddr> {
    if let Ok(address) = host.parse::<IpAddr>() {
        return vec![address.to_canonical()];
    }
    let name = host.to_owned();
    // The system's resolver blocks.
    match offload(move || (name.as_str(), 0).to_socket_addrs().map(Vec::from_iter)).await {
        Ok(found) => found.iter().map(|found| found.ip().to_canonical()).collect(),
        Err(why) => {
            warn!("{purpose}: {host} is ignored, it cannot be resolved: {why}");
            Vec::new()
        }
    }
}
