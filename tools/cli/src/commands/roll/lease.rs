//! One roll at a time: a lease in the cluster's metadata.
//!
//! The lease is a quota of a client id that no client has. Apache Kafka and every Flowstone version keep quotas, in one order,
//! over any restart. Its value is a counter, which the roll raises while it runs, so no two clocks are compared.
//!
//! Invariant: a roll holds the lease only after it has read its own latest value, and no other lease beside it. Of two rolls that
//! write at once, the later one sees the other's lease.

use std::collections::BTreeMap;
use std::thread;
use std::time::{Duration, Instant};

use flowstone_wire::ErrorCode;

use crate::client::{Cluster, until};
use crate::commands::quotas::{self, Entity, Operation};
use crate::failure::{Failure, check};
use crate::output::inert;
use crate::{Common, random};

/// The client id goes on with the host, the process id, and a random part.
const PREFIX: &str = "flowstone-roll-";
const KEY: &str = "controller_mutation_rate";
const RENEW_EVERY: Duration = Duration::from_secs(3);
/// A lease whose value stays the same for this time belongs to a roll that was killed.
const EXPIRES_AFTER: Duration = Duration::from_secs(20);
const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// The counters of leases, by client id.
type Leases = BTreeMap<String, u32>;

/// The result of [`Lease::hold`].
pub enum Hold {
    /// This roll has held it since the last call.
    Kept,
    /// This roll holds it now. Another roll may have changed the cluster until now.
    Taken,
    /// The client id of another roll that runs.
    Other(String),
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum State {
    Absent,
    /// It may be in the cluster, but this roll must not act on it.
    Written,
    Held,
    /// The principal or the cluster cannot have one.
    Unavailable,
}

/// The lease of this roll.
pub struct Lease {
    client_id: String,
    state: State,
    counter: u32,
    written_at: Instant,
    /// For renewals.
    common: Common,
}

impl Lease {
    /// A lease that is not in the cluster yet.
    pub fn new(common: &Common) -> std::io::Result<Self> {
        let names = rustix::system::uname();
        let host = names.nodename().to_string_lossy();
        let unique = u32::from_be_bytes(random::bytes()?);
        Ok(Self {
            client_id: format!("{PREFIX}{host}-{}-{unique:08x}", std::process::id()),
            state: State::Absent,
            counter: 0,
            written_at: Instant::now(),
            common: common.clone(),
        })
    }

    /// Takes the lease, or confirms it. Call this right before each restart.
    pub fn hold(&mut self, cluster: &mut Cluster) -> anyhow::Result<Hold> {
        while self.state != State::Unavailable {
            match self.try_hold(cluster) {
                Ok(Some(hold)) => return Ok(hold),
                // Both rolls may have withdrawn, so each pauses for another time.
                Ok(None) => thread::sleep(POLL_INTERVAL * u32::from(random::bytes::<1>()?[0] % 32)),
                Err(failure) if !failure.may_pass() => {
                    eprintln!(
                        "flowstone: nothing keeps a second roll out, because this one gets no lease. That needs DescribeConfigs and AlterConfigs on the cluster: {failure}"
                    );
                    self.state = State::Unavailable;
                }
                Err(failure) => return Err(failure.into()),
            }
        }
        Ok(Hold::Kept)
    }

    /// Returns `None` if this roll has withdrawn its lease, because another one stood beside it.
    fn try_hold(&mut self, cluster: &mut Cluster) -> Result<Option<Hold>, Failure> {
        let was_held = self.state == State::Held;
        if self.state == State::Absent {
            if let Some(other) = self.wait_for_others(cluster)? {
                return Ok(Some(Hold::Other(other)));
            }
            self.state = State::Written;
        }
        self.write(cluster)?;
        if self.read_own(cluster)?.len() > 1 {
            self.state = State::Written;
            remove(cluster, &self.client_id)?;
            self.state = State::Absent;
            return Ok(None);
        }
        self.state = State::Held;
        Ok(Some(if was_held { Hold::Kept } else { Hold::Taken }))
    }

    /// Waits until the other leases are gone or expired. Returns the client id of one that is renewed meanwhile.
    fn wait_for_others(&self, cluster: &mut Cluster) -> Result<Option<String>, Failure> {
        let others = |cluster: &mut Cluster| {
            let mut all = read(cluster)?;
            all.remove(&self.client_id);
            Ok::<_, Failure>(all)
        };
        let first = others(cluster)?;
        let began = Instant::now();
        let mut left = first.clone();
        let mut has_told = false;
        while let Some(other) = left.keys().next() {
            if began.elapsed() >= EXPIRES_AFTER {
                eprintln!("The lease {} has expired.", inert(other));
                return left.keys().try_for_each(|it| remove(cluster, it)).map(|()| None);
            }
            if began.elapsed() > RENEW_EVERY * 2 && !std::mem::replace(&mut has_told, true) {
                let seconds = EXPIRES_AFTER.as_secs();
                eprintln!(
                    "The lease {} is not renewed, and expires after {seconds} s.",
                    inert(other)
                );
            }
            thread::sleep(POLL_INTERVAL * 10);
            left = others(cluster)?;
            if let Some(renewed) = left.iter().find(|(id, counter)| first.get(*id) != Some(counter))
            {
                return Ok(Some(inert(renewed.0)));
            }
        }
        Ok(None)
    }

    /// Reads all leases, once the broker has this roll's last write.
    fn read_own(&self, cluster: &mut Cluster) -> Result<Leases, Failure> {
        let deadline = Instant::now() + cluster.timeout;
        loop {
            let all = read(cluster)?;
            if all.get(&self.client_id) == Some(&self.counter) {
                return Ok(all);
            }
            if Instant::now() > deadline {
                check(|| "the roll's lease".to_owned(), ErrorCode::RequestTimedOut as i16, None)?;
            }
            thread::sleep(POLL_INTERVAL);
        }
    }

    fn write(&mut self, cluster: &mut Cluster) -> Result<(), Failure> {
        self.counter += 1;
        self.written_at = Instant::now();
        let values = [(KEY.to_owned(), f64::from(self.counter))].into();
        quotas::alter(cluster, &entity(&self.client_id), &values, Operation::Set, false)
    }

    /// Shows other rolls that this one runs, if that is due. It fails while the quorum restarts, and no other roll can begin then.
    pub fn renew(&mut self) {
        if self.state == State::Held && self.written_at.elapsed() >= RENEW_EVERY {
            drop(self.common.connect().and_then(|mut cluster| self.write(&mut cluster)));
            self.written_at = Instant::now();
        }
    }

    /// Lets the next roll begin at once. If this fails, the lease expires.
    pub fn release(self) {
        if matches!(self.state, State::Written | State::Held) {
            let remove = || remove(&mut self.common.connect()?, &self.client_id);
            drop(until(self.common.timeout, remove));
        }
    }
}

fn entity(client_id: &str) -> Entity {
    [("client-id".to_owned(), Some(client_id.to_owned()))].into()
}

fn read(cluster: &mut Cluster) -> Result<Leases, Failure> {
    let leases = quotas::describe(cluster)?.into_iter().filter_map(|(found, values)| {
        let client_id = found.get("client-id")?.clone()?;
        let is_lease = client_id.starts_with(PREFIX) && found.len() == 1;
        is_lease.then_some((client_id, *values.get(KEY)? as u32))
    });
    Ok(leases.collect())
}

fn remove(cluster: &mut Cluster, client_id: &str) -> Result<(), Failure> {
    let values = [(KEY.to_owned(), 0.0)].into();
    quotas::alter(cluster, &entity(client_id), &values, Operation::Remove, false)
}
