//! `flowstone partitions move-disk` (KIP-113).

use std::collections::BTreeSet;
use std::thread;
use std::time::Duration;

use anyhow::bail;
use clap::Args;
use flowstone_wire::messages::alter_replica_log_dirs_request::{
    AlterReplicaLogDir, AlterReplicaLogDirTopic,
};
use flowstone_wire::messages::{AlterReplicaLogDirsRequest, DescribeLogDirsRequest};
use flowstone_wire::{string, topic_name};
use serde_json::json;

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

/// How often `--wait` asks the broker.
const POLL_EVERY: Duration = Duration::from_millis(200);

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

/// A replica, or its copy in another directory.
struct Log {
    place: Place,
    dir: String,
    is_future: bool,
}

impl MoveDisk {
    /// Does it.
    pub fn run(&self, common: &Common, cluster: &mut Cluster) -> anyhow::Result<()> {
        let (scope, logs) = (self.scope.find(cluster)?, self.logs(cluster)?);
        let moving: BTreeSet<&Place> =
            logs.iter().filter(|it| it.is_future).map(|it| &it.place).collect();
        let wanted = logs.iter().filter(|it| {
            let is_named = scope.contains_key(&it.place)
                && self.from.as_ref().is_none_or(|from| *from == it.dir);
            is_named && !it.is_future && (it.dir != self.to || moving.contains(&it.place))
        });
        let mut wanted: Vec<&Log> = wanted.collect();
        let failures = if self.dry_run { Vec::new() } else { self.alter(cluster, &mut wanted)? };
        let mut table = Table::new(&["topic", "partition", "directory", "new_directory"]);
        for Log { place, dir, .. } in &wanted {
            table.push([json!(place.0), json!(place.1), json!(dir), json!(self.to)]);
        }
        report(common, self.dry_run, &table, ("Moves", "started"))?;
        if self.wait && !self.dry_run {
            self.wait(cluster, &wanted.iter().map(|it| &it.place).collect())?;
        }
        fail_with_last(failures)
    }

    fn logs(&self, cluster: &mut Cluster) -> Result<Vec<Log>, Failure> {
        let broker = self.broker;
        let response =
            cluster.call(broker, |_| DescribeLogDirsRequest::default().with_topics(None))?;
        check(|| format!("log directories of broker {broker}"), response.error_code, None)?;
        let dirs: Vec<&str> = response.results.iter().map(|dir| &*dir.log_dir).collect();
        if let Some(other) = self.from.iter().chain([&self.to]).find(|dir| !dirs.contains(&&***dir))
        {
            let dirs = dirs.join(", ");
            return Err(Failure::Usage(format!(
                "broker {broker} has no log directory {other}; it has {dirs}"
            )));
        }
        let mut logs = Vec::new();
        for dir in &response.results {
            for topic in &dir.topics {
                logs.extend(topic.partitions.iter().map(|it| Log {
                    place: (topic.name.to_string(), it.partition_index),
                    dir: dir.log_dir.to_string(),
                    is_future: it.is_future_key,
                }));
            }
        }
        Ok(logs)
    }

    /// Refused replicas are taken out of `logs`.
    fn alter(&self, cluster: &mut Cluster, logs: &mut Vec<&Log>) -> Result<Vec<Failure>, Failure> {
        let topics = by_topic(logs.iter().map(|it| (&it.place, it.place.1))).into_iter();
        let topics = topics.map(|(name, indices)| {
            AlterReplicaLogDirTopic::default().with_name(topic_name(name)).with_partitions(indices)
        });
        let dir =
            AlterReplicaLogDir::default().with_path(string(&self.to)).with_topics(topics.collect());
        let request = AlterReplicaLogDirsRequest::default().with_dirs(vec![dir]);
        let (mut failures, mut refused) = (Vec::new(), BTreeSet::new());
        for topic in cluster.call(self.broker, |_| request)?.results {
            for it in topic.partitions.iter().filter(|it| it.error_code != 0) {
                let (name, index) = (topic.topic_name.to_string(), it.partition_index);
                failures.extend(
                    check(|| format!("partition {name}-{index}"), it.error_code, None).err(),
                );
                refused.insert((name, index));
            }
        }
        logs.retain(|it| !refused.contains(&it.place));
        Ok(failures)
    }

    fn wait(&self, cluster: &mut Cluster, places: &BTreeSet<&Place>) -> anyhow::Result<()> {
        loop {
            let mut logs = until(cluster.timeout, || self.logs(cluster))?;
            logs.retain(|it| places.contains(&it.place));
            if logs.iter().any(|it| it.is_future) {
                thread::sleep(POLL_EVERY);
            } else if let Some(Log { place, dir, .. }) = logs.iter().find(|it| it.dir != self.to) {
                bail!("{}-{} stays in {dir}. The broker's log has the reason", place.0, place.1);
            } else {
                return Ok(());
            }
        }
    }
}
