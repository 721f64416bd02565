//! Lookups of one host name, one at a time.
//!
//! The threads for lookups are few, and all links share them. A DNS server that answers late must not take all of them:
//! calls give up sooner than it, and try again.

use flowstone_runtime::local::Notify;
use flowstone_runtime::{deadline, now, spawn};
use flowstone_types::Instant;
use std::cell::{Cell, RefCell};
use std::io;
use std::net::SocketAddr;
use std::rc::Rc;
use std::time::Duration;

/// A lookup that takes longer is not waited for if it is known where the host was last: a broker that has lost its
/// connections must be back soon.
const PATIENCE: Duration = Duration::from_millis(100);
/// While lookups fail for this long, the host is probably still where it was. After that, its address may have a new owner.
const LAST_ADDRESS_KEPT: Duration = Duration::from_mins(5);

/// The lookups of one link.
#[derive(Default)]
pub struct Lookup(Rc<Inner>);

struct Inner {
    is_running: Cell<bool>,
    done: Cell<u64>,
    /// The addresses of the last lookup that succeeded, else the last error.
    found: RefCell<Result<Vec<SocketAddr>, String>>,
    /// The first and the last failure of a series of failed lookups.
    failing: Cell<Option<(Instant, Instant)>>,
    /// The address of the last connection, until the next attempt.
    worked: Cell<Option<SocketAddr>>,
    changed: Notify,
}

impl Default for Inner {
    fn default() -> Self {
        Self {
            is_running: Cell::new(false),
            done: Cell::new(0),
            found: RefCell::new(Ok(Vec::new())),
            failing: Cell::new(None),
            worked: Cell::new(None),
            changed: Notify::new(),
        }
    }
}

impl Inner {
    fn is_known(&self) -> bool {
        self.found.borrow().as_ref().is_ok_and(|found| !found.is_empty())
    }
}

impl Lookup {
    /// Notes that a connection to this address was opened. The next attempt begins with it.
    pub fn worked(&self, address: SocketAddr) {
        self.0.worked.set(Some(address));
    }

    /// The address for this attempt to connect. Of several addresses, the attempts take turns. An attempt that finds another
    /// one's lookup under way takes its result.
    pub async fn address(
        &self,
        attempt: u64,
        look_up: impl Future<Output = io::Result<Vec<SocketAddr>>> + 'static,
    ) -> Result<SocketAddr, String> {
        let inner = &self.0;
        let done = inner.done.get();
        if !inner.is_running.replace(true) {
            let inner = Rc::clone(inner);
            spawn(async move {
                let found = look_up.await;
                let is_recent = |at: Instant| now().since(at) < LAST_ADDRESS_KEPT;
                // An open connection needs no lookups, so an old failure belongs to another outage.
                let series = inner.failing.get().filter(|(_, last)| is_recent(*last));
                let first = series.map_or_else(now, |(first, _)| first);
                inner.failing.set(found.is_err().then(|| (first, now())));
                let is_kept = found.is_err() && is_recent(first);
                if !is_kept || !inner.is_known() {
                    *inner.found.borrow_mut() = found.map_err(|error| error.to_string());
                }
                inner.is_running.set(false);
                inner.done.set(inner.done.get() + 1);
                inner.changed.notify_all();
            });
        }
        let finished = async {
            while inner.done.get() == done {
                inner.changed.notified().await;
            }
        };
        let until = if inner.is_known() { now().after(PATIENCE) } else { Instant::NEVER };
        let _ = deadline(until, finished).await;
        let found = inner.found.borrow();
        let found = found.as_ref().map_err(Clone::clone)?;
        if let Some(worked) = inner.worked.take().filter(|worked| found.contains(worked)) {
            return Ok(worked);
        }
        let turn = (attempt as usize).checked_rem(found.len());
        turn.map(|turn| found[turn]).ok_or_else(|| "it has no address".to_owned())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use flowstone_runtime::sim::World;
    use flowstone_runtime::{local, sleep, spawn};
    use std::rc::Rc;
    use std::time::Duration;

    #[test]
    fn attempts_share_a_slow_lookup() {
        let world = World::new(7);
        let machine = world.machine("client");
        let (done, outcome) = local::oneshot();
        world.spawn_on(machine, async move {
            let lookup = Rc::new(Lookup::default());
            let begun = Rc::new(Cell::new(0));
            let found = Rc::new(RefCell::new(Vec::new()));
            for attempt in 0..5 {
                let lookup = Rc::clone(&lookup);
                let begun = Rc::clone(&begun);
                let found = Rc::clone(&found);
                spawn(async move {
                    let slow = async move {
                        begun.set(begun.get() + 1);
                        sleep(Duration::from_secs(10)).await;
                        Ok(vec![([192, 0, 2, begun.get()], 9093).into()])
                    };
                    let address = lookup.address(attempt, slow).await;
                    found.borrow_mut().push(address.unwrap().to_string());
                });
                sleep(Duration::from_secs(1)).await;
            }
            sleep(Duration::from_secs(6)).await;
            let early = found.take();
            let again = async { Ok(vec![([192, 0, 2, 9], 9093).into()]) };
            drop(done.send((early, lookup.address(5, again).await.unwrap().to_string())));
        });
        let (early, again) = world.run(outcome).unwrap();
        assert_eq!(early, ["192.0.2.1:9093"; 5], "one lookup for all that waited");
        assert_eq!(again, "192.0.2.9:9093", "a later attempt looks again");
    }

    #[test]
    fn failed_lookups_keep_the_last_address_for_a_while() {
        let world = World::new(7);
        let (done, outcome) = local::oneshot();
        let address: SocketAddr = ([192, 0, 2, 1], 9093).into();
        world.spawn_on(world.machine("client"), async move {
            let lookup = Lookup::default();
            let failed = || std::future::ready(Err(io::Error::other("no DNS server")));
            let unknown = lookup.address(0, failed()).await;
            lookup.address(1, std::future::ready(Ok(vec![address]))).await.unwrap();
            let mut all = vec![unknown];
            // One failure, and an hour later an outage of six minutes.
            for minutes in [0, 60, 3, 3] {
                sleep(Duration::from_mins(minutes)).await;
                all.push(lookup.address(2, failed()).await);
            }
            drop(done.send(all));
        });
        let failed = Err("no DNS server".to_owned());
        let wanted = [failed.clone(), Ok(address), Ok(address), Ok(address), failed];
        assert_eq!(world.run(outcome).unwrap(), wanted);
    }

    /// Another address of the name may be silent.
    #[test]
    fn the_address_that_worked_is_tried_first() {
        let world = World::new(7);
        let (done, outcome) = local::oneshot();
        let both: [SocketAddr; 2] = [1, 2].map(|last| ([192, 0, 2, last], 9093).into());
        world.spawn_on(world.machine("client"), async move {
            let lookup = Lookup::default();
            let found = || std::future::ready(Ok(both.to_vec()));
            lookup.worked(both[1]);
            let first = lookup.address(2, found()).await;
            drop(done.send([first, lookup.address(4, found()).await]));
        });
        assert_eq!(world.run(outcome).unwrap(), [Ok(both[1]), Ok(both[0])]);
    }

    #[test]
    fn the_last_address_is_used_while_a_lookup_takes_long() {
        let world = World::new(7);
        let machine = world.machine("client");
        let (done, outcome) = local::oneshot();
        world.spawn_on(machine, async move {
            let lookup = Lookup::default();
            let found = |last: u8, after: u64| async move {
                sleep(Duration::from_millis(after)).await;
                Ok(vec![([192, 0, 2, last], 9093).into()])
            };
            let began = now();
            let first = lookup.address(1, found(1, 3_000)).await.unwrap();
            let second = lookup.address(2, found(2, 3_000)).await.unwrap();
            let took = now().since(began);
            sleep(Duration::from_secs(3)).await;
            let third = lookup.address(3, found(3, 3_000)).await.unwrap();
            drop(done.send(([first, second, third].map(|it| it.to_string()), took)));
        });
        let (found, took) = world.run(outcome).unwrap();
        assert_eq!(found, ["192.0.2.1:9093", "192.0.2.1:9093", "192.0.2.2:9093"]);
        assert!(took < Duration::from_millis(3_200), "{took:?}");
    }
}
