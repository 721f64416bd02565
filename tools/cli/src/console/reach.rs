//! Connects the client of a page. A broker that does not answer costs a page one short wait.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Mutex;
use std::time::Duration;

use flowstone_client::{Error, Network};
use flowstone_mirror::join_all;

use crate::Common;
use crate::client::{Cluster, Security, Sockets, addresses, avoid, block_on};
use crate::doctor::some_of;
use crate::failure::Failure;

/// How long a broker may take to answer.
const ANSWER_TIME_MAX: Duration = Duration::from_secs(2);
/// The same for a first contact, and for all requests while a broker is silent. The first page then waits for at most three
/// answers that do not come: of that broker, of the active controller, and of a group's coordinator.
const SHORT_TIME_MAX: Duration = Duration::from_millis(700);
/// The brokers that are tried at a time.
const PROBES_MAX: usize = 64;

/// The addresses of the brokers. The console goes on when its bootstrap broker is lost.
#[derive(Default)]
pub struct Brokers(Mutex<Known>);

#[derive(Clone, Default)]
struct Known {
    /// Those of the last page.
    current: Vec<String>,
    /// The last address of each node id. Brokers that stop one by one leave the metadata, and any of them may return first.
    ever: BTreeMap<i32, String>,
}

/// The addresses that were tried for one page.
struct Probes {
    network: Sockets,
    timeout: Duration,
    answering: Vec<String>,
    /// With the cause for each.
    silent: BTreeMap<String, String>,
}

impl Brokers {
    /// Whether the cluster has ever answered. The addresses are right then.
    pub fn are_known(&self) -> bool {
        !self.0.lock().expect("no panic").current.is_empty()
    }

    /// A new client with the metadata of all topics, and the node ids of the brokers that answer.
    pub fn connect(
        &self,
        common: &Common,
        security: &Security,
    ) -> Result<(Cluster, Vec<i32>), Failure> {
        let mut probes = Probes {
            network: Sockets::of_command(security.clone()),
            timeout: common.timeout.min(SHORT_TIME_MAX),
            answering: Vec::new(),
            silent: BTreeMap::new(),
        };
        avoid(BTreeMap::new());
        let Known { current, mut ever } = self.0.lock().expect("no panic").clone();
        let bootstrap = addresses(common.bootstrap())?;
        let long = common.timeout.min(ANSWER_TIME_MAX);
        probes.add(if current.is_empty() { &bootstrap } else { &current })?;
        if probes.answering.is_empty() {
            // The network may be slow, or the brokers may have new addresses.
            probes.timeout = long;
            probes.silent = BTreeMap::new();
            probes.add(&[ever.values().cloned().collect(), bootstrap].concat())?;
        }
        if probes.answering.is_empty() {
            let address = some_of(&Vec::from_iter(probes.silent.keys().cloned()));
            let causes = Vec::from_iter(BTreeSet::from_iter(probes.silent.into_values()));
            return Err(Failure::Unreachable { address, cause: causes.join("; ") });
        }
        let client = |probes: &Probes| -> Result<Cluster, Failure> {
            let timeout = if probes.silent.is_empty() { long } else { probes.timeout };
            let mut cluster =
                Cluster::connect(&probes.answering.join(","), timeout, security.clone())?;
            cluster.refresh(None)?;
            Ok(cluster)
        };
        let mut cluster = client(&probes)?;
        let all_answered = probes.silent.is_empty();
        let all: Vec<String> = cluster.brokers.values().map(|it| it.address.clone()).collect();
        probes.add(&all)?;
        if all_answered && !probes.silent.is_empty() {
            // Only the metadata has named the silent broker, so the client has the long timeout.
            cluster = client(&probes)?;
        }
        ever.extend(cluster.brokers.values().map(|it| (it.id, it.address.clone())));
        *self.0.lock().expect("no panic") = Known { current: all, ever };
        let serving = cluster.brokers.values().filter(|it| probes.answering.contains(&it.address));
        let serving = serving.map(|it| it.id).collect();
        avoid(probes.silent);
        Ok((cluster, serving))
    }
}

impl Probes {
    /// Tries the new ones of these addresses at the same time. Fails if the login is refused and no broker has accepted it.
    fn add(&mut self, addresses: &[String]) -> Result<(), Error> {
        let is_new = |it: &&String| !self.answering.contains(it) && !self.silent.contains_key(*it);
        let new: Vec<&String> = addresses.iter().filter(is_new).collect();
        let attempts = new.iter().map(|address| self.network.connect(address, self.timeout));
        let results = block_on(join_all(attempts, PROBES_MAX));
        let mut refusal = None;
        for (address, result) in new.into_iter().zip(results) {
            match result {
                Ok(_) => self.answering.push(address.clone()),
                Err(Error::Unreachable { cause, .. }) => {
                    self.silent.insert(address.clone(), cause);
                }
                Err(error) => refusal = Some(error),
            }
        }
        refusal.filter(|_| self.answering.is_empty()).map_or(Ok(()), Err)
    }
}
