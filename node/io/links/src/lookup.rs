//! The addresses of host names. A node has one [`Name`] for each name, which all links of all shards share.
//!
//! Invariants:
//! - One lookup of a name runs at a time. A DNS server that answers late must not take all threads for lookups.
//! - A name loses an address only by a lookup that succeeds. Until then, open connections stay.

use flowstone_runtime::{Mailer, deadline, look_up, mailbox, now, sleep, spawn};
use flowstone_types::Instant;
use std::collections::BTreeMap;
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

/// A lookup that takes longer is not waited for if it is known where the host was last: a broker that has lost its
/// connections must be back soon.
const PATIENCE: Duration = Duration::from_millis(100);
/// While lookups fail for this long, the host is probably still where it was. After that, its address may have a new owner.
const LAST_ADDRESS_KEPT: Duration = Duration::from_mins(5);
/// The pause between two lookups for an open connection is the connection's age, within these limits. A new connection is
/// checked soon, because a DNS server may have answered from its cache.
const CHECK_PAUSE_MIN: Duration = Duration::from_secs(1);
/// See [`CHECK_PAUSE_MIN`].
const CHECK_PAUSE_MAX: Duration = Duration::from_secs(10);
/// Above this number of names, those that no link uses are forgotten.
const NAMES_MAX: usize = 4096;

/// The host names that the links of one node use. Clones are the same table; any shard may hold one.
#[derive(Clone, Default)]
pub struct Names(Arc<Mutex<BTreeMap<String, Name>>>);

/// One host name, or an IP address, which needs no lookups. Clones are the same name.
#[derive(Clone)]
pub(crate) struct Name(Arc<Shared>);

struct Shared {
    host: String,
    ip: Option<IpAddr>,
    lookups: Mutex<Lookups>,
}

#[derive(Default)]
struct Lookups {
    /// The addresses of the last lookup that has succeeded, with port 0.
    found: Vec<SocketAddr>,
    /// The lookups since then, which have all failed.
    failing: Option<Failing>,
    /// When the last lookup began.
    began: Instant,
    /// The tasks that wait for the running lookup. `None` if no lookup runs.
    waiting: Option<Vec<Mailer<()>>>,
}

struct Failing {
    first: Instant,
    last: Instant,
    error: String,
}

impl Names {
    /// The entry of `host`.
    pub(crate) fn get(&self, host: &str) -> Name {
        let mut names = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        if names.len() > NAMES_MAX {
            names.retain(|_, name| Arc::strong_count(&name.0) > 1);
        }
        names.entry(host.to_owned()).or_insert_with(|| Name::new(host)).clone()
    }
}

impl Name {
    /// A name that no other link shares.
    pub fn new(host: &str) -> Self {
        let ip = host.parse().ok();
        Self(Arc::new(Shared { host: host.to_owned(), ip, lookups: Mutex::default() }))
    }

    /// The addresses for an attempt to connect. There is at least one. An attempt that finds a lookup under way takes its result.
    pub async fn addresses(&self, port: u16) -> Result<Vec<SocketAddr>, String> {
        if let Some(ip) = self.0.ip {
            return Ok(vec![(ip, port).into()]);
        }
        self.begin_lookup();
        let is_known = self.lookups().usable().is_ok();
        let until = if is_known { now().after(PATIENCE) } else { Instant::NEVER };
        deadline(until, self.lookup_ended()).await;
        let mut addresses = self.lookups().usable()?.to_vec();
        for address in &mut addresses {
            address.set_port(port);
        }
        Ok(addresses)
    }

    /// Whether it is an IP address, which never moves.
    pub fn is_fixed(&self) -> bool {
        self.0.ip.is_some()
    }

    /// Whether the name still has an address that [`Name::addresses`] has returned.
    pub fn has(&self, address: SocketAddr) -> bool {
        self.is_fixed() || self.lookups().found.iter().any(|found| found.ip() == address.ip())
    }

    /// Looks the name up again and again, and returns once the name has lost `address`. Cancel-safe.
    pub async fn lost(&self, address: SocketAddr) {
        if self.is_fixed() {
            return std::future::pending().await;
        }
        let since = now();
        loop {
            self.lookup_ended().await;
            if !self.has(address) {
                return;
            }
            let paused_at = now();
            sleep(paused_at.since(since).clamp(CHECK_PAUSE_MIN, CHECK_PAUSE_MAX)).await;
            let is_due = self.lookups().began < paused_at;
            if is_due {
                self.begin_lookup();
            }
        }
    }

    /// Begins a lookup, unless one is running.
    fn begin_lookup(&self) {
        let mut lookups = self.lookups();
        if lookups.waiting.is_some() {
            return;
        }
        lookups.waiting = Some(Vec::new());
        lookups.began = now();
        drop(lookups);
        let name = self.clone();
        spawn(async move {
            let found = look_up(&name.0.host).await;
            let waiting = name.lookups().end(found, now());
            for task in waiting {
                let _ = task.send(()); // Each mailbox gets one mail, which fits.
            }
        });
    }

    /// Returns once no lookup runs that was running at the call. Cancel-safe.
    async fn lookup_ended(&self) {
        let (mailer, mut ended) = mailbox(1);
        let is_running = self.lookups().waiting.as_mut().map(|tasks| tasks.push(mailer)).is_some();
        if is_running {
            ended.recv().await;
        }
    }

    fn lookups(&self) -> MutexGuard<'_, Lookups> {
        self.0.lookups.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Lookups {
    /// Notes the result of the running lookup. Returns the tasks that wait for it.
    fn end(&mut self, found: io::Result<Vec<SocketAddr>>, now: Instant) -> Vec<Mailer<()>> {
        // A name without connections has no lookups, so an old failure belongs to another outage.
        let outage = self.failing.take().filter(|it| now.since(it.last) < LAST_ADDRESS_KEPT);
        match found {
            Ok(found) => self.found = found,
            Err(error) => {
                let first = outage.map_or(now, |it| it.first);
                self.failing = Some(Failing { first, last: now, error: error.to_string() });
            }
        }
        self.waiting.take().expect("a lookup ends once")
    }

    /// The addresses for new connections, or why there are none.
    fn usable(&self) -> Result<&[SocketAddr], String> {
        match &self.failing {
            Some(it) if self.found.is_empty() || it.last.since(it.first) >= LAST_ADDRESS_KEPT => {
                Err(it.error.clone())
            }
            _ if self.found.is_empty() => Err("it has no address".to_owned()),
            _ => Ok(&self.found),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use flowstone_runtime::sim::{Control, World};

    const HOST: &str = "peer.test";

    fn play(story: impl AsyncFnOnce(Control, Name) + 'static) {
        let world = World::new(7);
        let control = world.control();
        world.run(async move { story(control, Name::new(HOST)).await });
    }

    fn give_address(control: &Control, last: u8) {
        control.set_name(HOST, &[[192, 0, 2, last].into()]);
    }

    /// The last byte of the name's first address.
    async fn found(name: &Name) -> Result<u8, String> {
        match name.addresses(9093).await?[0] {
            SocketAddr::V4(address) if address.port() == 9093 => Ok(address.ip().octets()[3]),
            other => panic!("{other}"),
        }
    }

    #[test]
    fn attempts_share_a_slow_lookup() {
        play(async |control, name| {
            give_address(&control, 1);
            control.set_lookup_latency(Duration::from_secs(10));
            for _ in 0..4 {
                let name = name.clone();
                spawn(async move { assert_eq!(found(&name).await, Ok(1)) });
                sleep(Duration::from_secs(1)).await;
            }
            assert_eq!(found(&name).await, Ok(1));
            assert_eq!(control.lookups(), 1);
            give_address(&control, 9);
            control.set_lookup_latency(Duration::ZERO);
            assert_eq!(found(&name).await, Ok(9), "a later attempt looks again");
        });
    }

    #[test]
    fn failed_lookups_keep_the_last_address_for_a_while() {
        play(async |control, name| {
            let failed = Err("the name is not known".to_owned());
            assert_eq!(found(&name).await, failed);
            give_address(&control, 1);
            let address = name.addresses(9093).await.unwrap()[0];
            control.set_name(HOST, &[]);
            // One failure, and an hour later an outage of six minutes.
            for (minutes, wanted) in [(0, Ok(1)), (60, Ok(1)), (3, Ok(1)), (3, failed)] {
                sleep(Duration::from_mins(minutes)).await;
                assert_eq!(found(&name).await, wanted);
            }
            assert!(name.has(address), "open connections stay");
        });
    }

    #[test]
    fn the_last_address_is_used_while_a_lookup_takes_long() {
        play(async |control, name| {
            control.set_lookup_latency(Duration::from_secs(3));
            give_address(&control, 1);
            assert_eq!(found(&name).await, Ok(1));
            give_address(&control, 2);
            let began = now();
            assert_eq!(found(&name).await, Ok(1));
            assert!(now().since(began) < 2 * PATIENCE);
            sleep(Duration::from_secs(3)).await;
            assert_eq!(found(&name).await, Ok(2));
        });
    }

    #[test]
    fn only_names_without_links_are_forgotten() {
        let names = Names::default();
        let used = names.get(HOST);
        for number in 0..2 * NAMES_MAX {
            names.get(&format!("peer-{number}"));
        }
        assert!(names.0.lock().unwrap().len() <= NAMES_MAX + 1);
        assert!(Arc::ptr_eq(&used.0, &names.get(HOST).0));
    }
}
