//! Moves replicas between the log directories of a broker (KIP-113): `flowstone partitions move-disk`, and the
//! `log_dirs` of a plan.

use std::collections::{BTreeMap, BTreeSet};
use std::thread;
use std::time::Instant;

use anyhow::bail;
use clap::Args;
use flowstone_wire::messages::alter_replica_log_dirs_request::{
    AlterReplicaLogDir, AlterReplicaLogDirTopic,
};
use flowstone_wire::messages::{AlterReplicaLogDirsRequest, DescribeLogDirsRequest};
use flowstone_wire::{ErrorCode, string, topic_name};
use serde_json::json;

use super::moves::POLL_EVERY;
use super::plan::Directories;
use super::{Place, Scope, by_topic};
use crate::Common;
use crate::client::{Cluster, until};
use crate::commands::change::{fail_with_last, report};
use crate::failure::{Failure, check};
use crate::output::Table;

const EXAMPLES: &str = "\
Examples:
  flowstone partitions move-disk orders --partition 0,3 --broker 4 --to /disk2/data --wait
  flowstone partitions move-disk --broker 4 --from /disk1/data --to /disk2/data --dry-run

The broker's replica.alter.log.dirs.io.max.bytes.per.second limits the rate.";

/// `flowstone partitions move-disk`.
#[derive(Args, Debug)]
#[command(after_help = EXAMPLES)]
pub struct MoveDisk {
    #[command(flatten)]
    scope: Scope,
    /// The node id of the broker
    #[arg(long, value_name = "ID")]
    broker: i32,
    /// Only the replicas in this log directory
    #[arg(long, value_name = "DIR", required_unless_present = "topics")]
    from: Option<String>,
    /// The new log directory, as it stands in log.dirs. The replica's own directory cancels its move
    #[arg(long, value_name = "DIR")]
    to: String,
    /// Wait until the moves have ended
    #[arg(long)]
    wait: bool,
    /// Show what would change, and change nothing
    #[arg(long)]
    dry_run: bool,
}

impl MoveDisk {
    /// Does it.
    pub fn run(&self, common: &Common, cluster: &mut Cluster) -> anyhow::Result<()> {
        let scope = self.scope.find(cluster)?;
        let stored = ReplicaDirs::of(cluster, self.broker)?;
        for dir in self.from.iter().chain([&self.to]) {
            stored.require(dir).map_err(Failure::Usage)?;
        }
        let wanted = stored.current.iter().filter(|(place, dir)| {
            let is_named =
                scope.contains_key(place) && self.from.as_ref().is_none_or(|from| from == *dir);
            is_named && !stored.stays_in(place, &self.to)
        });
        let places = wanted.map(|(place, _)| place.clone()).collect();
        let mut moves = DiskMoves { broker: self.broker, to: self.to.clone(), places };
        let failures = if self.dry_run { Vec::new() } else { moves.start(cluster)? };
        let mut table = Table::new(&["topic", "partition", "directory", "new_directory"]);
        for place in &moves.places {
            let dir = &stored.current[place];
            table.push([json!(place.0), json!(place.1), json!(dir), json!(self.to)]);
        }
        report(common, self.dry_run, &table, ("Moves", "started"))?;
        if self.wait && !self.dry_run {
            moves.wait(cluster)?;
        }
        fail_with_last(failures)
    }
}

/// The moves of replicas into one log directory of one broker.
pub struct DiskMoves {
    /// The node id of the broker.
    pub broker: i32,
    /// The new log directory.
    pub to: String,
    /// The partitions whose replicas move.
    pub places: BTreeSet<Place>,
}

impl DiskMoves {
    /// The moves that the `log_dirs` of a plan need. A replica needs none if it is in its directory, or if its broker has
    /// no other directory.
    pub fn of_plan(cluster: &mut Cluster, wanted: &Directories) -> Result<Vec<Self>, Failure> {
        let mut all = Vec::new();
        for (&broker, dirs) in wanted {
            // A rollback must work while a broker is down.
            if !cluster.brokers.contains_key(&broker) {
                eprintln!(
                    "Broker {broker} does not run, so its replicas stay in their log directories."
                );
                continue;
            }
            let stored = ReplicaDirs::of(cluster, broker)?;
            for (dir, places) in dirs {
                stored.require(dir).map_err(|why| {
                    Failure::Usage(format!("{why}. With \"any\" in log_dirs, the broker chooses"))
                })?;
                let moving = places.iter().filter(|place| !stored.stays_in(place, dir));
                let places: BTreeSet<Place> = moving.cloned().collect();
                if stored.dirs.len() > 1 && !places.is_empty() {
                    all.push(Self { broker, to: dir.clone(), places });
                }
            }
        }
        Ok(all)
    }

    /// Returns the refusals, and takes their replicas out of `places`. A broker refuses a new replica until it has opened
    /// the log, so such a refusal counts only after `--timeout`.
    pub fn start(&mut self, cluster: &mut Cluster) -> Result<Vec<Failure>, Failure> {
        let deadline = Instant::now() + cluster.timeout;
        let mut refused = BTreeMap::new();
        let mut asked = self.places.clone();
        while !asked.is_empty() {
            for (place, failure) in self.alter(cluster, &std::mem::take(&mut asked))? {
                if is_not_open_yet(&failure) && Instant::now() < deadline {
                    asked.insert(place);
                } else {
                    refused.insert(place, failure);
                }
            }
            if !asked.is_empty() {
                thread::sleep(POLL_EVERY);
            }
        }
        self.places.retain(|place| !refused.contains_key(place));
        Ok(refused.into_values().collect())
    }

    /// Waits until the moves have ended. An error if a replica is then in another directory.
    pub fn wait(&self, cluster: &mut Cluster) -> anyhow::Result<()> {
        loop {
            let stored = until(cluster.timeout, || ReplicaDirs::of(cluster, self.broker))?;
            if !self.places.is_disjoint(&stored.moving) {
                thread::sleep(POLL_EVERY);
                continue;
            }
            let mut ours = stored.current.iter().filter(|(place, _)| self.places.contains(place));
            if let Some(((topic, index), dir)) = ours.find(|(_, dir)| **dir != self.to) {
                bail!("{topic}-{index} stays in {dir}. The broker's log has the reason");
            }
            return Ok(());
        }
    }

    /// One AlterReplicaLogDirs request. Returns the refusals.
    fn alter(
        &self,
        cluster: &mut Cluster,
        places: &BTreeSet<Place>,
    ) -> Result<Vec<(Place, Failure)>, Failure> {
        let topics = by_topic(places.iter().map(|place| (place, place.1))).into_iter();
        let topics = topics.map(|(name, indices)| {
            AlterReplicaLogDirTopic::default().with_name(topic_name(name)).with_partitions(indices)
        });
        let dir =
            AlterReplicaLogDir::default().with_path(string(&self.to)).with_topics(topics.collect());
        let request = AlterReplicaLogDirsRequest::default().with_dirs(vec![dir]);
        let mut refused = Vec::new();
        for topic in cluster.call(self.broker, |_| request)?.results {
            for it in &topic.partitions {
                let name = topic.topic_name.to_string();
                let index = it.partition_index;
                let checked = check(|| format!("partition {name}-{index}"), it.error_code, None);
                refused.extend(checked.err().map(|failure| ((name, index), failure)));
            }
        }
        Ok(refused)
    }
}

fn is_not_open_yet(failure: &Failure) -> bool {
    matches!(failure, Failure::Refused { code, .. } if *code == ErrorCode::ReplicaNotAvailable as i16)
}

/// Where one broker has its replicas.
struct ReplicaDirs {
    broker: i32,
    dirs: Vec<String>,
    /// The log directory of each replica.
    current: BTreeMap<Place, String>,
    /// The replicas that are being copied to another directory.
    moving: BTreeSet<Place>,
}

impl ReplicaDirs {
    fn of(cluster: &mut Cluster, broker: i32) -> Result<Self, Failure> {
        let response =
            cluster.call(broker, |_| DescribeLogDirsRequest::default().with_topics(None))?;
        check(|| format!("log directories of broker {broker}"), response.error_code, None)?;
        let dirs = response.results.iter().map(|dir| dir.log_dir.to_string()).collect();
        let mut stored = Self { broker, dirs, current: BTreeMap::new(), moving: BTreeSet::new() };
        for dir in &response.results {
            for topic in &dir.topics {
                for it in &topic.partitions {
                    let place = (topic.name.to_string(), it.partition_index);
                    if it.is_future_key {
                        stored.moving.insert(place);
                    } else {
                        stored.current.insert(place, dir.log_dir.to_string());
                    }
                }
            }
        }
        Ok(stored)
    }

    /// An error if the broker has no such log directory.
    fn require(&self, dir: &str) -> Result<(), String> {
        if self.dirs.iter().any(|own| own == dir) {
            return Ok(());
        }
        let broker = self.broker;
        let dirs = self.dirs.join(", ");
        Err(format!("broker {broker} has no log directory {dir}; it has {dirs}"))
    }

    /// Whether the replica is in `dir`, and is not moving away.
    fn stays_in(&self, place: &Place, dir: &str) -> bool {
        self.current.get(place).is_some_and(|it| it == dir) && !self.moving.contains(place)
    }
}
