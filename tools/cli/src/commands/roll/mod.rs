//! `flowstone cluster roll`: restarts the nodes one at a time, with the operator's command.
//!
//! Invariants: the command runs only while all other nodes run, and `can-stop` passes. A node counts as restarted only on the
//! evidence of `restart.rs`. No step needs more than Apache Kafka's requests.

mod nodes;
mod restart;

use std::collections::BTreeSet;
use std::io::stderr;
use std::process::Command;
use std::slice;
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context, anyhow, bail, ensure};
use clap::Args;
use flowstone_wire::ErrorCode;
use serde_json::json;

use super::change::report;
use super::rebalance::{is_due, prefer};
use crate::client::{Cluster, until};
use crate::doctor::{self, ClusterFacts};
use crate::failure::Failure;
use crate::finding::{Finding, State};
use crate::output::{Table, inert};
use crate::{Common, survey, units};
use nodes::Node;
use restart::Restart;

const EXAMPLES: &str = "\
Examples:
  flowstone cluster roll --exec 'ssh {host} sudo systemctl restart flowstone'
  flowstone cluster roll --exec 'docker restart kafka-{id}' --nodes 5,6 --dry-run

For each node: waits for `cluster health` and `cluster can-stop`, runs the command, waits until a new process is in sync,
and gives it its leaderships back. Brokers come first, and the active controller last. The first failure ends the roll.
Each step prints the --nodes that continues from there.";

/// The first pause between two looks at the cluster. It grows with the wait.
const PAUSE_MIN: Duration = Duration::from_millis(50);
const PAUSE_MAX: Duration = Duration::from_secs(2);
/// How often a wait prints its reason.
const TELL_EVERY: Duration = Duration::from_secs(5);

/// `flowstone cluster roll`.
#[derive(Args, Debug)]
#[command(after_help = EXAMPLES)]
pub struct Roll {
    /// The shell command that restarts one node. {id} and {host} stand for its node id and its advertised host
    #[arg(long, value_name = "COMMAND")]
    exec: String,
    /// Only these nodes. Separated by commas
    #[arg(long, value_name = "IDS", value_delimiter = ',')]
    nodes: Vec<i32>,
    /// How long to wait for a healthy cluster, before and after each restart
    #[arg(long, value_name = "TIME", default_value = "30m", value_parser = units::duration)]
    wait: Duration,
    /// Accept an outage that no waiting can avoid: of a partition with too few replicas, or of a quorum of one or two voters
    #[arg(long)]
    allow_unavoidable: bool,
    /// Show the nodes with their commands, and restart nothing
    #[arg(long)]
    dry_run: bool,
}

/// The result of one look at the cluster.
enum Look<T> {
    Done(T),
    WaitsFor(String),
}

impl Roll {
    /// Does it.
    pub fn run(&self, common: &Common) -> anyhow::Result<()> {
        let (mut left, facts) = self.plan(&mut common.connect()?)?;
        // The bootstrap broker is restarted too.
        let brokers = facts.brokers.iter().map(|it| it.address.as_str());
        let addresses: Vec<&str> = [common.bootstrap()].into_iter().chain(brokers).collect();
        let common = &Common { bootstrap_server: Some(addresses.join(",")), ..common.clone() };
        let mut table = Table::new(&["node", "roles", "command", "seconds"]);
        let (count, mut result) = (left.len(), Ok(()));
        while !left.is_empty() {
            let began = Instant::now();
            if !self.dry_run
                && let Err(error) = self.restart_next(common, &mut left, count)
            {
                let (id, ids) = (left[0].id, nodes::ids(&left));
                result = Err(error.context(format!(
                    "the roll has stopped at node {id}, and --nodes {ids} continues it"
                )));
                break;
            }
            let node = left.remove(0);
            let seconds =
                (!self.dry_run).then(|| (began.elapsed().as_secs_f64() * 10.0).round() / 10.0);
            table.push([
                json!(node.id),
                json!(node.roles()),
                json!(node.command(&self.exec)?),
                json!(seconds),
            ]);
        }
        result.and(report(common, self.dry_run, &table, ("Nodes", "restarted")))
    }

    /// The nodes in their order. It fails for what would stop the roll halfway.
    fn plan(&self, cluster: &mut Cluster) -> anyhow::Result<(Vec<Node>, ClusterFacts)> {
        let timeout = cluster.timeout;
        let (mut all, facts) = until(timeout, || {
            let facts = doctor::ask_availability(cluster)?;
            check_sees_all_topics(cluster, &facts)?;
            Ok((nodes::all(cluster, &facts)?, facts))
        })?;
        if let Some(id) = self.nodes.iter().find(|id| all.iter().all(|it| it.id != **id)) {
            bail!(Failure::Usage(format!("node {id} is neither a broker nor a voter")));
        }
        all.retain(|it| self.nodes.is_empty() || self.nodes.contains(&it.id));
        nodes::sort(&mut all, &facts);
        let is_healthy = problem(doctor::health(&facts)).is_none();
        for node in &all {
            node.command(&self.exec)?;
            restart::check_visible(node, &facts, timeout)?;
            if is_healthy {
                self.check_avoidable(node, &facts)?;
            }
        }
        Ok((all, facts))
    }

    /// Why `can-stop` does not pass.
    fn against_stop(&self, node: &Node, facts: &ClusterFacts) -> Option<String> {
        let findings = doctor::can_stop(facts, &[node.id], self.allow_unavoidable);
        findings
            .map_or_else(|| Some(format!("node {}, which has left the cluster", node.id)), problem)
    }

    /// In a healthy cluster, no waiting lets `can-stop` pass.
    fn check_avoidable(&self, node: &Node, facts: &ClusterFacts) -> anyhow::Result<()> {
        self.against_stop(node, facts).map_or(Ok(()), |why| {
            Err(anyhow!("node {} cannot stop without an outage ({why}). Add replicas or voters, or add --allow-unavoidable", node.id))
        })
    }

    /// Puts the next node first in `left`, and restarts it.
    fn restart_next(&self, common: &Common, left: &mut [Node], count: usize) -> anyhow::Result<()> {
        let before = wait_for(self.wait, || {
            let facts = doctor::ask_availability(&mut common.connect()?)?;
            nodes::sort(left, &facts);
            let node = &left[0];
            let why = match problem(doctor::health(&facts)) {
                None => self.check_avoidable(node, &facts).map(|()| None)?,
                // An earlier roll has left it down, and the command may start it.
                Some(_) if nodes::down(&facts) == [node.id] => self.against_stop(node, &facts),
                unhealthy => unhealthy,
            };
            Ok(why.map_or(Look::Done(facts), Look::WaitsFor))
        })?;
        let (node, began) = (&left[0], Instant::now());
        let (id, command) = (node.id, node.command(&self.exec)?);
        let step = format!("[{}/{count}]", count + 1 - left.len());
        eprintln!("{step} Restarting node {id} (left: --nodes {}): {command}", nodes::ids(left));
        let restart = Restart::watch(node, &before, common.timeout)?;
        let status = Command::new("sh").arg("-c").arg(&command).stdout(stderr()).status();
        let status = status.context("cannot run sh")?;
        ensure!(status.success(), "the command has failed ({status})");
        let (mut cluster, after) = self.wait_for_return(common, node, &restart)?;
        if node.is_broker
            && !after.is_drained(id)
            && let Err(error) = elect(&mut cluster, id)
        {
            eprintln!("flowstone: broker {id} does not lead all its partitions yet: {error:#}");
        }
        let version =
            after.version(id).map(|it| format!(", and runs {}", inert(it))).unwrap_or_default();
        eprintln!("{step} Node {id} is back after {:.1} s{version}", began.elapsed().as_secs_f64());
        Ok(())
    }

    /// Waits until the cluster is healthy with a new process of this node.
    fn wait_for_return(
        &self,
        common: &Common,
        node: &Node,
        restart: &Restart,
    ) -> anyhow::Result<(Cluster, ClusterFacts)> {
        let mut unchanged_since = None;
        wait_for(self.wait, || {
            let since = unchanged_since.take();
            let mut cluster = common.connect()?;
            // This comes first, so that the facts are about the new process.
            let has_restarted = restart.has_happened(&mut cluster)?;
            if node.is_broker {
                // Other brokers may still have a killed process in their ISRs.
                let address = cluster.node(node.id).map(|it| it.address().to_owned());
                let Ok(address) = address else {
                    return Ok(Look::WaitsFor(format!("broker {} to serve clients", node.id)));
                };
                cluster = Cluster::connect(&address, common.timeout, common.security()?)?;
            }
            let facts = doctor::ask_availability(&mut cluster)?;
            if let Some(why) = problem(doctor::health(&facts)) {
                return Ok(Look::WaitsFor(why));
            }
            if has_restarted {
                return Ok(Look::Done((cluster, facts)));
            }
            ensure!(
                unchanged_since.insert(since.unwrap_or_else(Instant::now)).elapsed()
                    < common.timeout,
                "the command has not restarted node {}: the same process still runs. If the restart begins later, raise --timeout",
                node.id
            );
            Ok(Look::WaitsFor(format!("a new process of node {}", node.id)))
        })
    }
}

/// Metadata leaves out the topics that the principal may not describe, so the roll would not wait for their replicas. The log
/// directories list all topics.
fn check_sees_all_topics(cluster: &mut Cluster, facts: &ClusterFacts) -> Result<(), Failure> {
    let mut unlisted = BTreeSet::new();
    for broker in facts.serving() {
        unlisted
            .extend(survey::stored(cluster, broker)?.replicas.into_keys().map(|(topic, _)| topic));
    }
    for topic in &facts.topics {
        unlisted.remove(&topic.name);
    }
    for topic in unlisted {
        match cluster.refresh(Some(slice::from_ref(&topic))) {
            Err(failure) if failure.is(ErrorCode::TopicAuthorizationFailed) => {
                return Err(Failure::Usage(format!(
                    "this principal may not describe the topic {topic:?}, so the roll could take it offline. It needs Describe and DescribeConfigs on all topics"
                )));
            }
            Err(Failure::Refused { .. }) => {} // It was deleted.
            other => other?,
        }
    }
    Ok(())
}

/// The first check that does not pass.
fn problem(findings: Vec<Finding>) -> Option<String> {
    let bad = findings.into_iter().find(|it| it.state != State::Good)?;
    Some(format!("{}: {}", bad.check, inert(&bad.found)))
}

/// Elects a broker where it is the preferred replica.
fn elect(cluster: &mut Cluster, id: i32) -> anyhow::Result<()> {
    wait_for(cluster.timeout, || {
        cluster.refresh(None)?;
        let due = cluster.topics().values().flat_map(|topic| {
            topic
                .partitions
                .iter()
                .filter(|it| is_due(it, id))
                .map(|it| (topic.name.clone(), it.index))
        });
        let due: Vec<_> = due.collect();
        prefer(cluster, due.iter())?;
        Ok(if due.is_empty() {
            Look::Done(())
        } else {
            Look::WaitsFor(format!("{} leader elections", due.len()))
        })
    })
}

/// Looks until the result is there, also after failures that may pass.
fn wait_for<T>(
    limit: Duration,
    mut look: impl FnMut() -> anyhow::Result<Look<T>>,
) -> anyhow::Result<T> {
    let (began, mut told) = (Instant::now(), Instant::now());
    loop {
        let why = match look() {
            Ok(Look::Done(result)) => return Ok(result),
            Ok(Look::WaitsFor(why)) => why,
            Err(error) if error.downcast_ref().is_some_and(Failure::may_pass) => {
                error.to_string().lines().take(1).collect()
            }
            Err(error) => return Err(error),
        };
        let waited = began.elapsed();
        ensure!(waited < limit, "timed out after {} s of waiting for {why}", waited.as_secs());
        if told.elapsed() >= TELL_EVERY {
            eprintln!("Waiting for {why} ({} s)", waited.as_secs());
            told = Instant::now();
        }
        thread::sleep((waited / 10).clamp(PAUSE_MIN, PAUSE_MAX));
    }
}
