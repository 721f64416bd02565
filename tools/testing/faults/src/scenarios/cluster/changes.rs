//! Topics that are created all the time while controllers fail, and what brokers tell of them meanwhile.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::thread::{JoinHandle, sleep};
use std::time::Duration;

use anyhow::{Context, ensure};

use super::admin;
use crate::client::cluster::{Partitions, partitions};
use crate::client::{Client, Configured, Placement, configs, create_placed};
use crate::stage::Cluster;

const PREFIX: &str = "made-";
const PARTITIONS: usize = 2;
/// Each topic has this config, with a value of its own.
const KEY: &str = "max.compaction.lag.ms";
const PAUSE: Duration = Duration::from_millis(200);
/// A creation that takes longer is given up: it may or may not happen.
const ANSWER_WITHIN: Duration = Duration::from_secs(3);

/// See the file. Dropped, they stop.
pub struct Changes {
    shared: Arc<Shared>,
    /// Returns the numbers of the topics that were acknowledged.
    thread: Option<JoinHandle<anyhow::Result<BTreeSet<usize>>>>,
}

#[derive(Default)]
struct Shared {
    is_over: AtomicBool,
    acknowledged: AtomicUsize,
}

impl Changes {
    /// Asks the brokers in turn.
    pub fn begin(cluster: &Cluster) -> Self {
        let shared = Arc::new(Shared::default());
        let brokers = cluster.brokers.clone();
        let theirs = Arc::clone(&shared);
        Self { shared, thread: Some(std::thread::spawn(move || create(&theirs, &brokers))) }
    }

    /// Waits until so many more creations are acknowledged.
    pub fn wait_for(&self, cluster: &mut Cluster, more: usize) -> anyhow::Result<()> {
        let count = || self.shared.acknowledged.load(Ordering::Relaxed);
        let goal = count() + more;
        cluster.until("topics to be created", |_| {
            let has_failed = self.thread.as_ref().is_some_and(JoinHandle::is_finished); // `end` tells why.
            ensure!(has_failed || count() >= goal, "{} are missing", goal - count());
            Ok(())
        })
    }

    /// Each topic that was acknowledged must be there, and each that is there must be whole. Returns how many there are.
    pub fn end(mut self, cluster: &mut Cluster) -> anyhow::Result<u64> {
        self.shared.is_over.store(true, Ordering::Relaxed);
        let ended = self.thread.take().expect("it runs").join();
        let acknowledged = ended.unwrap_or_else(|panic| std::panic::resume_unwind(panic))?;
        admin::voters_follow(cluster)?;
        let there = admin::whole(cluster)?;
        let there = there.keys().filter_map(|name| name.strip_prefix(PREFIX)?.parse().ok());
        let there: BTreeSet<usize> = there.collect();
        let lost: Vec<_> = acknowledged.difference(&there).collect();
        ensure!(lost.is_empty(), "the topics {PREFIX}{lost:?} were acknowledged, and are lost");
        let mut client = admin::connect(cluster, cluster.broker_ids()[0])?;
        for number in &there {
            let name = format!("{PREFIX}{number}");
            let found = configs(&mut client, Configured::Topic(&name))?;
            ensure!(found.get(KEY) == Some(&value(*number)), "{name} has the configs {found:?}");
        }
        Ok(there.len() as u64)
    }
}

impl Drop for Changes {
    fn drop(&mut self) {
        self.shared.is_over.store(true, Ordering::Relaxed);
    }
}

fn value(number: usize) -> String {
    (60_000 + number).to_string()
}

fn create(shared: &Shared, brokers: &BTreeMap<i32, SocketAddr>) -> anyhow::Result<BTreeSet<usize>> {
    let mut acknowledged = BTreeSet::new();
    let mut told = BTreeMap::new();
    let placement = Placement::Spread { partitions: PARTITIONS as i32, replicas: 3 };
    for (number, (id, address)) in brokers.iter().cycle().enumerate() {
        if shared.is_over.load(Ordering::Relaxed) {
            break;
        }
        sleep(PAUSE);
        let Ok(mut client) = Client::connect(*address, ANSWER_WITHIN) else { continue };
        let Ok(now) = partitions(&mut client, None) else { continue };
        let before = told.insert(*id, now).unwrap_or_default();
        went_on(&before, &told[id]).with_context(|| format!("broker {id}"))?;
        let name = format!("{PREFIX}{number}");
        let made = create_placed(&mut client, &name, &placement, &[(KEY, value(number))]);
        if made.is_ok() {
            acknowledged.insert(number);
            shared.acknowledged.fetch_add(1, Ordering::Relaxed);
        }
    }
    Ok(acknowledged)
}

/// A broker forgets no topic, tells of none in part, and no leader epoch goes back.
fn went_on(before: &Partitions, now: &Partitions) -> anyhow::Result<()> {
    for (name, states) in now.iter().filter(|(name, _)| name.starts_with(PREFIX)) {
        ensure!(states.len() == PARTITIONS, "{name} has {} partitions", states.len());
    }
    for (name, before) in before {
        let now = now.get(name).with_context(|| format!("{name} was there, and is gone"))?;
        for (before, now) in before.iter().zip(now) {
            ensure!(before.epoch <= now.epoch, "{name} went back from {before:?} to {now:?}");
        }
    }
    Ok(())
}
