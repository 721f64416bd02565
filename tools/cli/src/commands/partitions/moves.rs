//! Starts, lists and cancels moves of replicas (KIP-455).

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::time::Duration;
use std::{fs, thread};

use anyhow::bail;
use clap::{ArgGroup, Args};
use flowstone_wire::messages::alter_partition_reassignments_request::{
    ReassignablePartition, ReassignableTopic,
};
use flowstone_wire::messages::{
    AlterPartitionReassignmentsRequest, BrokerId, ListPartitionReassignmentsRequest,
};
use flowstone_wire::{ErrorCode, topic_name};
use serde_json::json;

use super::disk::DiskMoves;
use super::plan::{self, Candidate, Planned};
use super::{Place, Scope, by_topic, throttle};
use crate::client::{Cluster, until};
use crate::commands::change::{Confirm, fail_with_last, report, timeout_ms};
use crate::commands::rebalance::is_cordoned;
use crate::failure::{Failure, check};
use crate::output::Table;
use crate::{Common, survey, units};

const EXAMPLES: &str = "\
Examples:
  flowstone partitions move orders --partition 0 --replicas 4,5,7
  flowstone partitions move --from 6 --to 8 --throttle 50MB --wait
  flowstone partitions move orders __consumer_offsets --replication-factor 3 --dry-run
  flowstone partitions move --plan plan.json

Producers and consumers continue during a move. An old replica is deleted when the new replicas are in the ISR.
A throttle stays until --wait has ended, or until `flowstone partitions unthrottle`. Both also remove a throttle that
was set before on these topics or on any broker.";

/// How often `--wait` asks the cluster.
pub const POLL_EVERY: Duration = Duration::from_millis(200);

/// `flowstone partitions move`.
#[derive(Args, Debug)]
#[command(after_help = EXAMPLES, group = ArgGroup::new("target").required(true))]
pub struct Move {
    #[command(flatten)]
    scope: Scope,
    /// The new replicas, with the preferred leader first
    #[arg(long, value_name = "IDS", value_delimiter = ',', group = "target", requires = "topics")]
    replicas: Vec<i32>,
    /// Move the replicas of this broker
    #[arg(long, value_name = "ID", group = "target", requires = "to")]
    from: Option<i32>,
    /// The broker that takes the replicas of --from
    #[arg(long, value_name = "ID", conflicts_with_all = ["replicas", "replication_factor", "plan"])]
    to: Option<i32>,
    /// Add or remove replicas. New replicas go to other racks, and to the brokers with the fewest replicas
    #[arg(short, long, value_name = "COUNT", group = "target", requires = "topics", value_parser = clap::value_parser!(u16).range(1..))]
    replication_factor: Option<u16>,
    /// A JSON file with the new replicas, in the format of kafka-reassign-partitions. Replicas also move to its `log_dirs`
    #[arg(long, value_name = "FILE", group = "target", conflicts_with_all = ["topics", "partition"])]
    plan: Option<PathBuf>,
    /// Bytes a second that each broker sends and receives for moves, such as 50MB
    #[arg(long, value_name = "RATE", value_parser = units::bytes)]
    throttle: Option<u64>,
    /// Wait until the moves have ended
    #[arg(long)]
    wait: bool,
    #[command(flatten)]
    confirm: Confirm,
}

/// The replicas of a partition before and after a move.
#[derive(Clone)]
pub struct Change {
    /// Before.
    pub old: Vec<i32>,
    /// After.
    pub new: Vec<i32>,
}

impl Change {
    /// The brokers that get a replica.
    pub fn added(&self) -> impl Iterator<Item = i32> {
        self.new.iter().copied().filter(|id| !self.old.contains(id))
    }
}

/// Moves, by partition.
pub type Changes = BTreeMap<Place, Change>;

impl Move {
    /// Does it.
    pub fn run(&self, common: &Common, cluster: &mut Cluster) -> anyhow::Result<()> {
        let planned = self.planned()?;
        let mut changes = self.changes(cluster, planned.as_ref())?;
        let dirs = planned.as_ref().map(|plan| DiskMoves::of_plan(cluster, &plan.dirs));
        let mut disk_moves = dirs.transpose()?.unwrap_or_default();
        let mut topics = topics(&changes);
        let mut failures = Vec::new();
        let dry_run = self.confirm.dry_run;
        let fewer = changes.iter().filter(|(_, change)| change.new.len() < change.old.len());
        self.confirm.ask(&table(fewer), "These partitions will have fewer replicas.")?;
        if !dry_run && !changes.is_empty() {
            if let Some(rate) = self.throttle {
                throttle::set(cluster, &changes, rate, &throttle::Rates::new())?;
                // The command may fail or be interrupted from here on.
                let topics = topics.join(" ");
                eprintln!(
                    "The throttle stays until --wait has ended, or until `flowstone partitions unthrottle {topics}`."
                );
            }
            let asked: Vec<Place> = changes.keys().cloned().collect();
            failures = alter(cluster, &mut changes, |change| Some(&change.new))?;
            let refused: BTreeSet<_> =
                asked.iter().filter(|it| !changes.contains_key(it)).collect();
            for moves in &mut disk_moves {
                moves.places.retain(|place| !refused.contains(place));
            }
        }
        report(common, dry_run, &table(&changes), ("Moves", "started"))?;
        for moves in &mut disk_moves {
            if !dry_run {
                failures.extend(moves.start(cluster)?);
            }
            let DiskMoves { broker, to, places } = &*moves;
            let verb = if dry_run { "would move" } else { "move" };
            eprintln!(
                "Replicas that {verb} to log directory {to} of broker {broker}: {}",
                places.len()
            );
        }
        if !dry_run && self.wait {
            wait(cluster, |place| changes.contains_key(place))?;
            if self.throttle.is_some() {
                // The moves of an interrupted command may have ended before it was repeated.
                topics.extend_from_slice(&self.scope.topics);
                topics.extend(
                    planned.into_iter().flat_map(|it| it.replicas).map(|((topic, _), _)| topic),
                );
                topics.sort_unstable();
                topics.dedup();
                let deleted = throttle::remove(cluster, &topics, false)?;
                if !deleted.is_empty() {
                    eprint!("These keys of the throttle were deleted:\n{}", deleted.to_text());
                }
            }
            verify(cluster, &changes)?;
            disk_moves.iter().try_for_each(|moves| moves.wait(cluster))?;
        }
        fail_with_last(failures)
    }

    /// The content of the file of `--plan`.
    fn planned(&self) -> Result<Option<Planned>, Failure> {
        let planned = self.plan.as_ref().map(|path| {
            let bytes = fs::read(path).map_err(|error| error.to_string());
            let plan = bytes.and_then(|bytes| plan::parse(&bytes));
            plan.map_err(|why| Failure::Usage(format!("{}: {why}", path.display())))
        });
        planned.transpose()
    }

    /// The partitions whose replicas change. A move in progress is included if it has the same target, so that the
    /// command can be repeated.
    fn changes(
        &self,
        cluster: &mut Cluster,
        planned: Option<&Planned>,
    ) -> Result<Changes, Failure> {
        let mut brokers = candidates(cluster)?;
        for (id, broker) in brokers.iter_mut().filter(|_| self.replication_factor.is_some()) {
            // A move does not need the permissions for these two requests.
            let cordon =
                survey::stored(cluster, *id).and_then(|it| is_cordoned(cluster, *id, &it.dirs));
            broker.is_cordoned = cordon.unwrap_or(false);
        }
        let partitions = self.scope.find(cluster)?;
        let mut moving = in_progress(cluster)?;
        let wrong = |(topic, index): &Place, why: &str| {
            Failure::Usage(format!("partition {topic}-{index}: {why}"))
        };
        let mut named = planned.into_iter().flat_map(|plan| plan.replicas.keys());
        if let Some(place) = named.find(|place| !partitions.contains_key(*place)) {
            return Err(wrong(place, "it does not exist"));
        }
        let mut changes = Changes::new();
        for (place, mut partition) in partitions {
            let moving = moving.remove(&place);
            // The metadata of a partition that moves has both the old and the new replicas.
            if let Some(change) = &moving {
                partition.replicas.clone_from(&change.new);
            }
            let new = match (planned, self.from.zip(self.to), self.replication_factor) {
                (Some(plan), ..) => match plan.replicas.get(&place) {
                    Some(replicas) => Ok(replicas.clone()),
                    None => continue,
                },
                (_, Some((from, to)), _) => {
                    let is_leaving = moving.as_ref().is_some_and(|it| it.old.contains(&from));
                    if !is_leaving && !partition.replicas.contains(&from) {
                        continue;
                    }
                    plan::replace(&partition.replicas, from, to)
                }
                (.., Some(factor)) => plan::resize(&partition, factor.into(), &mut brokers),
                _ => Ok(self.replicas.clone()),
            };
            let new = new.and_then(|new| plan::check(&new).map(|()| new));
            let new = new.map_err(|why| wrong(&place, &why))?;
            let is_away =
                |id: &&i32| !brokers.contains_key(*id) && !partition.replicas.contains(id);
            if let Some(id) = new.iter().find(is_away) {
                return Err(wrong(&place, &format!("broker {id} does not run")));
            }
            let old = match moving {
                Some(change) if change.new == new => change.old,
                Some(_) => {
                    let why = "another move is in progress; see `flowstone partitions moves` and `flowstone partitions cancel`";
                    return Err(wrong(&place, why));
                }
                None if partition.replicas == new => continue,
                None => partition.replicas,
            };
            changes.insert(place, Change { old, new });
        }
        Ok(changes)
    }
}

/// `flowstone partitions moves`.
pub fn list(common: &Common, cluster: &mut Cluster, waits: bool) -> anyhow::Result<()> {
    table(&in_progress(cluster)?).print(common.json)?;
    if waits { Ok(wait(cluster, |_| true)?) } else { Ok(()) }
}

/// `flowstone partitions cancel`.
pub fn cancel(
    common: &Common,
    cluster: &mut Cluster,
    scope: &Scope,
    dry_run: bool,
) -> anyhow::Result<()> {
    let wanted = scope.find(cluster)?;
    let mut changes = in_progress(cluster)?;
    changes.retain(|place, _| wanted.contains_key(place));
    let is_needed = !dry_run && !changes.is_empty();
    let failures = if is_needed { alter(cluster, &mut changes, |_| None)? } else { Vec::new() };
    report(common, dry_run, &table(&changes), ("Moves", "cancelled"))?;
    if !dry_run && !changes.is_empty() {
        let topics = topics(&changes).join(" ");
        eprintln!(
            "If the moves had a throttle, remove it with `flowstone partitions unthrottle {topics}`."
        );
    }
    fail_with_last(failures)
}

/// The moves that are in progress.
pub fn in_progress(cluster: &mut Cluster) -> Result<Changes, Failure> {
    let request = ListPartitionReassignmentsRequest::default().with_topics(None);
    let request = request.with_timeout_ms(timeout_ms(cluster));
    let response = cluster.call_any(|_| request)?;
    check(|| "moves".to_owned(), response.error_code, response.error_message.as_deref())?;
    let mut changes = Changes::new();
    for topic in &response.topics {
        for it in &topic.partitions {
            let without = |ids: &[BrokerId]| {
                it.replicas.iter().filter(|id| !ids.contains(id)).map(|id| id.0).collect()
            };
            let change =
                Change { old: without(&it.adding_replicas), new: without(&it.removing_replicas) };
            changes.insert((topic.name.to_string(), it.partition_index), change);
        }
    }
    Ok(changes)
}

/// The brokers that run, each with its number of replicas.
fn candidates(cluster: &mut Cluster) -> Result<BTreeMap<i32, Candidate>, Failure> {
    cluster.refresh(None)?;
    let empty = cluster.brokers.values();
    let mut brokers: BTreeMap<_, _> = empty
        .map(|it| (it.id, Candidate { rack: it.rack.clone(), replicas: 0, is_cordoned: false }))
        .collect();
    let partitions = cluster.topics().values().flat_map(|topic| &topic.partitions);
    for id in partitions.flat_map(|partition| &partition.replicas) {
        brokers.entry(*id).and_modify(|broker| broker.replicas += 1);
    }
    Ok(brokers)
}

/// Gives each partition its `target`; `None` cancels its move. Refused partitions are taken out of `changes`.
pub fn alter(
    cluster: &mut Cluster,
    changes: &mut Changes,
    target: fn(&Change) -> Option<&Vec<i32>>,
) -> Result<Vec<Failure>, Failure> {
    let partitions = changes.iter().map(|(place, change)| {
        let replicas = target(change).map(|ids| ids.iter().copied().map(BrokerId).collect());
        let partition = ReassignablePartition::default().with_partition_index(place.1);
        (place, partition.with_replicas(replicas))
    });
    let topics = by_topic(partitions).into_iter().map(|(topic, partitions)| {
        ReassignableTopic::default().with_name(topic_name(topic)).with_partitions(partitions)
    });
    let request = AlterPartitionReassignmentsRequest::default()
        .with_timeout_ms(timeout_ms(cluster))
        .with_topics(topics.collect());
    let response = cluster.call_any(|_| request)?;
    check(|| "moves".to_owned(), response.error_code, response.error_message.as_deref())?;
    let mut failures = Vec::new();
    for topic in &response.responses {
        for it in topic.partitions.iter().filter(|it| it.error_code != 0) {
            let topic = topic.name.to_string();
            let index = it.partition_index;
            let what = || format!("partition {topic}-{index}");
            failures.extend(check(what, it.error_code, it.error_message.as_deref()).err());
            changes.remove(&(topic, index));
        }
    }
    Ok(failures)
}

/// The topics of these moves.
pub fn topics(changes: &Changes) -> Vec<String> {
    let topics: BTreeSet<&String> = changes.keys().map(|(topic, _)| topic).collect();
    topics.into_iter().cloned().collect()
}

/// Waits until none of the wanted partitions moves, and prints the progress.
fn wait(cluster: &mut Cluster, is_wanted: impl Fn(&Place) -> bool) -> Result<(), Failure> {
    let mut told = 0;
    loop {
        let moving = until(cluster.timeout, || in_progress(cluster))?;
        let left = moving.keys().filter(|place| is_wanted(place)).count();
        if left == 0 {
            return Ok(());
        }
        if std::mem::replace(&mut told, left) != left {
            eprintln!("Moves in progress: {left}");
        }
        thread::sleep(POLL_EVERY);
    }
}

/// A move also ends when it is cancelled. The broker's metadata may be a moment behind that of the controller.
/// A partition whose topic was deleted meanwhile needs no move.
pub fn verify(cluster: &mut Cluster, changes: &Changes) -> anyhow::Result<()> {
    let mut other = None;
    let seen = until(cluster.timeout, || {
        other = None;
        cluster.refresh(None)?;
        other = changes.iter().find(|((topic, index), change)| {
            let partition = cluster.topics().get(topic).and_then(|it| it.partition(*index).ok());
            partition.is_some_and(|partition| partition.replicas != change.new)
        });
        // `until` repeats after this code.
        check(
            String::new,
            if other.is_some() { ErrorCode::RequestTimedOut as i16 } else { 0 },
            None,
        )
    });
    if let Some(((topic, index), change)) = other {
        bail!("the move of {topic}-{index} to {:?} was cancelled or replaced", change.new);
    }
    Ok(seen?)
}

/// The moves as rows.
pub fn table<'a>(changes: impl IntoIterator<Item = (&'a Place, &'a Change)>) -> Table {
    let mut table = Table::new(&["topic", "partition", "replicas", "new_replicas"]);
    for ((topic, index), Change { old, new }) in changes {
        table.push([json!(topic), json!(index), json!(old), json!(new)]);
    }
    table
}
