//! How many connections each address may have: `max.connections.per.ip` and its overrides.
//!
//! A follower has more connections than one of Apache Kafka. So that a limit which suits Kafka does not refuse it, the address of
//! another broker may have these in addition.

use flowstone_config::Config;
use flowstone_runtime::offload;
use std::net::{IpAddr, ToSocketAddrs};
use std::rc::Rc;
use tracing::warn;

/// The other brokers whose followers come to a listener.
#[derive(Default, PartialEq, Eq)]
pub struct Followers {
    /// The host of each.
    pub hosts: Vec<String>,
    /// How many connections each one may have.
    pub connections: usize,
}

/// The limits of one configuration, with the addresses of the hosts that it names.
pub struct AddressLimits {
    config: Rc<Config>,
    overrides: Vec<(IpAddr, i32)>,
    followers: Followers,
    /// An address is here once for each broker that has it.
    of_followers: Vec<IpAddr>,
}

impl AddressLimits {
    /// Looks up the hosts.
    pub async fn new(config: Rc<Config>, followers: Followers) -> Self {
        let (mut overrides, mut of_followers) = (Vec::new(), Vec::new());
        for (host, limit) in &config.connections_per_ip {
            let found = look_up("max.connections.per.ip.overrides", host).await;
            overrides.extend(found.into_iter().map(|address| (address, *limit)));
        }
        for host in &followers.hosts {
            of_followers.extend(look_up("max.connections.per.ip of other brokers", host).await);
        }
        Self { config, overrides, followers, of_followers }
    }

    /// Whether these are the limits of `config` and `followers`.
    pub fn are_of(&self, config: &Rc<Config>, followers: &Followers) -> bool {
        Rc::ptr_eq(&self.config, config) && self.followers == *followers
    }

    /// How many connections `address` may have.
    pub fn of(&self, address: IpAddr) -> usize {
        let own = self.overrides.iter().find(|(host, _)| *host == address).map(|(_, limit)| *limit);
        let limit = own.unwrap_or(self.config.settings.connections_per_ip_max);
        let brokers = self.of_followers.iter().filter(|broker| **broker == address).count();
        match usize::try_from(limit) {
            Ok(0) | Err(_) => 0, // The address is locked out.
            Ok(limit) => limit + brokers * self.followers.connections,
        }
    }
}

/// Whether any address has a limit.
pub fn are_set(config: &Config) -> bool {
    config.settings.connections_per_ip_max < i32::MAX || !config.connections_per_ip.is_empty()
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
