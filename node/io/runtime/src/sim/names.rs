//! The name server of a simulated world, and the addresses that move between machines.

use super::executor::sleep_nanos;
use super::world::with;
use std::collections::BTreeMap;
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

/// The names and the further addresses of all machines.
#[derive(Default)]
pub struct Names {
    /// What the name server answers. A lookup of another name fails.
    pub addresses: BTreeMap<String, Vec<IpAddr>>,
    /// The machine of each address that is not a machine's own.
    pub owners: BTreeMap<IpAddr, usize>,
    /// How long an answer takes.
    pub latency: Duration,
    /// The lookups so far.
    pub lookups: u64,
}

/// As `crate::look_up`.
pub async fn look_up(host: &str) -> io::Result<Vec<SocketAddr>> {
    let (found, latency) = with(|state| {
        let names = &mut state.net.names;
        names.lookups += 1;
        (names.addresses.get(host).cloned(), names.latency)
    });
    sleep_nanos(latency.as_nanos() as u64).await;
    let found = found.or_else(|| (host == "localhost").then(|| vec![[127, 0, 0, 1].into()]));
    let found = found.ok_or_else(|| io::Error::other("the name is not known"))?;
    Ok(found.into_iter().map(|ip| SocketAddr::new(ip, 0)).collect())
}
