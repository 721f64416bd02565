//! How many connections each address may have: `max.connections.per.ip` and its overrides.
//!
//! A follower has more connections than one of Apache Kafka. So that a limit which suits Kafka does not refuse it, the address of
//! another broker may have these in addition.

use flowstone_config::Config;
use flowstone_runtime::{sleep, spawn};
use flowstone_types::NodeId;
use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::io;
use std::net::IpAddr;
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
    /// By node id. It has none if its host could never be resolved.
    found: RefCell<BTreeMap<NodeId, Vec<IpAddr>>>,
    is_looking: Cell<bool>,
}

impl AddressLimits {
    /// Looks up the hosts.
    pub async fn new(config: Rc<Config>) -> Self {
        let mut overrides = Vec::new();
        for (host, limit) in &config.connections_per_ip {
            match look_up(host).await {
                Ok(found) => overrides.extend(found.into_iter().map(|address| (address, *limit))),
                Err(why) => warn!(
                    "max.connections.per.ip.overrides: {host} is ignored, it cannot be resolved: {why}"
                ),
            }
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
        self.found.borrow().values().filter(|all| all.contains(&address)).count()
    }

    /// Looks the brokers up in the background, unless that was done just now. A slow resolver holds up no connection.
    pub fn look_again(self: &Rc<Self>, hosts: impl FnOnce() -> BTreeMap<NodeId, String>) {
        if self.is_looking.replace(true) {
            return;
        }
        let brokers = Rc::clone(self);
        let hosts = hosts();
        spawn(async move {
            brokers.found.borrow_mut().retain(|id, _| hosts.contains_key(id));
            for (id, host) in hosts {
                let found = look_up(&host).await;
                let mut known = brokers.found.borrow_mut();
                match found {
                    Ok(found) => drop(known.insert(id, found)),
                    // It is told once. Addresses from before stay.
                    Err(why) => {
                        known.entry(id).or_insert_with(|| {
                        warn!("cannot resolve the broker {host}, so max.connections.per.ip allows it no extra \
                             connections: {why}");
                        Vec::new()
                    });
                    }
                }
            }
            sleep(LOOKUP_PAUSE).await;
            brokers.is_looking.set(false);
        });
    }
}

/// The addresses of a host.
async fn look_up(host: &str) -> io::Result<Vec<IpAddr>> {
    if let Ok(address) = host.parse::<IpAddr>() {
        return Ok(vec![address.to_canonical()]);
    }
    let found = flowstone_runtime::look_up(host).await?;
    Ok(found.iter().map(|found| found.ip().to_canonical()).collect())
}
