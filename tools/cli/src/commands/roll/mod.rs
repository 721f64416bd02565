//! `flowstone cluster roll`: restarts the nodes one at a time, with the operator's command.
//!
//! Invariants: the command runs only while all other nodes run, `can-stop` passes, and the roll holds the lease. A node counts as
//! restarted only on the evidence of `restart.rs`. No step needs more than Apache Kafka's requests.

mod lease;
mod nodes;
mod process;
mod restart;

use std::collections::BTreeSet;
use std::process::Child;
use std::slice;
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{anyhow, bail, ensure};
use clap::Args;
use flowstone_wire::ErrorCode;
use serde_json::json;

use super::change::report;
use super::health::awaited_after;
use super::partitions::moves;
use super::rebalance::{is_due, prefer};
use crate::client::{Cluster, until};
use crate::doctor::{self, ClusterFacts};
use crate::failure::Failure;
use crate::finding::{Finding, State};
use crate::output::{Table, inert};
use crate::{Common, survey, units};
use lease::{Hold, Lease};
use nodes::Node;
use process::Interruption;
use restart::{OtherRestarts, Restart};

const EXAMPLES: &str = "\
Examples:
  flowstone cluster roll --exec 'ssh {host} sudo systemctl restart flowstone'
  flowstone cluster roll --exec 'docker restart kafka-{id}' --nodes 5,6 --dry-run

For each node: waits for `cluster health` and `cluster can-stop`, runs the command, waits until a new process is in sync,
and gives it its leaderships back. Brokers come first, and the active controller last. The first failure ends the roll.
Each step prints the --nodes that continues from there. Controllers that are not voters are not restarted.
A command that has not restarted its node within --wait gets SIGTERM.

A second roll waits for the lease of the first, which expires 20 s after that roll is killed. `quotas list` shows the
lease as the client id flowstone-roll-HOST-PID-ID.
The principal needs Describe, DescribeConfigs, Alter and AlterConfigs on the cluster, and Describe and DescribeConfigs
on all topics.";

/// The first pause between two looks at the cluster. It grows with the wait.
const PAUSE_MIN: Duration = Duration::from_millis(50);
const PAUSE_MAX: Duration = Duration::from_secs(2);
/// How long an interrupted roll waits for its command, which Ctrl-C ends too.
const COMMAND_END_MAX: Duration = Duration::from_millis(500);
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
    /// Nodes that are down and stay down. The roll does not wait for them, but `cluster can-stop` must still pass
    #[arg(long, value_name = "IDS", value_delimiter = ',')]
    without: Vec<i32>,
    /// How long to wait for the command, and for a healthy cluster before and after it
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

/// A roll that is under way.
struct Rolling<'a> {
    options: &'a Roll,
    common: &'a Common,
    /// The brokers and voters, also those that are not rolled.
    all: Vec<Node>,
    lease: Lease,
    other_restarts: OtherRestarts,
    interruption: Interruption,
    /// The operator's command, while it runs.
    command: Option<Child>,
}

impl Roll {
    /// Does it.
    pub fn run(&self, common: &Common) -> anyhow::Result<()> {
        let mut cluster = common.connect()?;
        let (all, facts) = until(common.timeout, || {
            let facts = doctor::ask_availability(&mut cluster)?;
            check_sees_all_topics(&mut cluster, &facts)?;
            Ok((nodes::all(&mut cluster, &facts)?, facts))
        })?;
        drop(cluster);
        let mut left = self.plan(&all, &facts, common.timeout)?;
        // The bootstrap broker is restarted too.
        let brokers = facts.brokers.iter().map(|it| it.address.as_str());
        let addresses: Vec<&str> = [common.bootstrap()].into_iter().chain(brokers).collect();
        let common = &Common { bootstrap_server: Some(addresses.join(",")), ..common.clone() };
        let mut rolling = Rolling {
            options: self,
            common,
            all: all.into_iter().filter(|it| !self.without.contains(&it.id)).collect(),
            lease: Lease::new(common)?,
            other_restarts: OtherRestarts::default(),
            interruption: Interruption::catch()?,
            command: None,
        };
        let mut table = Table::new(&["node", "roles", "command", "seconds"]);
        let count = left.len();
        let mut result = Ok(());
        while !left.is_empty() {
            let began = Instant::now();
            if !self.dry_run
                && let Err(error) = rolling.restart_next(&mut left, count)
            {
                let id = left[0].id;
                let ids = nodes::ids(&left);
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
        rolling.end();
        result.and(report(common, self.dry_run, &table, ("Nodes", "restarted")))
    }

    /// The nodes in their order. It fails for what would stop the roll halfway.
    fn plan(
        &self,
        all: &[Node],
        facts: &ClusterFacts,
        timeout: Duration,
    ) -> anyhow::Result<Vec<Node>> {
        if let Some(id) = self.nodes.iter().find(|id| all.iter().all(|it| it.id != **id)) {
            bail!(Failure::Usage(format!("node {id} is neither a broker nor a voter")));
        }
        if let Some(id) = self.nodes.iter().find(|id| self.without.contains(id)) {
            bail!(Failure::Usage(format!("node {id} is in both --nodes and --without")));
        }
        let mut chosen = all.to_vec();
        chosen.retain(|it| self.nodes.is_empty() || self.nodes.contains(&it.id));
        chosen.retain(|it| !self.without.contains(&it.id));
        nodes::sort(&mut chosen, facts);
        nodes::check_commands_differ(&chosen, &self.exec)?;
        let is_healthy = self.against_health(facts).is_none();
        for node in &chosen {
            restart::check_visible(node, facts, timeout)?;
            if is_healthy {
                self.check_avoidable(node, facts)?;
            }
        }
        Ok(chosen)
    }

    /// Why `cluster health` does not pass, apart from damaged segments and the nodes of `--without`.
    fn against_health(&self, facts: &ClusterFacts) -> Option<String> {
        problem(doctor::health_for_maintenance(&nodes::without(facts, &self.without)))
    }

    /// Why the next node cannot be restarted now.
    fn against_restart(&self, node: &Node, facts: &ClusterFacts) -> anyhow::Result<Option<String>> {
        let Some(why) = self.against_health(facts) else {
            return self.check_avoidable(node, facts).map(|()| None);
        };
        let mut down = nodes::down(facts);
        down.retain(|id| !self.without.contains(id));
        // An earlier roll has left it down, and the command may start it.
        if down == [node.id] {
            return Ok(self.against_stop(node, facts));
        }
        Ok(Some(match down.iter().find(|id| **id != node.id) {
            Some(id) => format!("{why}. If node {id} stays down, add --without {id}"),
            None => why,
        }))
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
}

impl Rolling<'_> {
    /// Puts the next node first in `left`, and restarts it.
    fn restart_next(&mut self, left: &mut [Node], count: usize) -> anyhow::Result<()> {
        let before = self.wait_for(self.options.wait, |roll| roll.look_before(left))?;
        let node = &left[0];
        let id = node.id;
        let began = Instant::now();
        let command = node.command(&self.options.exec)?;
        let step = format!("[{}/{count}]", count + 1 - left.len());
        eprintln!("{step} Restarting node {id} (left: --nodes {}): {command}", nodes::ids(left));
        self.other_restarts.expect(id, &self.all, &before);
        let restart = Restart::watch(node, &before, self.common.timeout)?;
        self.run_command(&command, &restart)?;
        let (mut cluster, after) = self.wait_for_return(node, &restart)?;
        if node.is_broker
            && !after.is_drained(id)
            && let Err(error) = self.wait_for(cluster.timeout, |_| elect(&mut cluster, id))
        {
            eprintln!("flowstone: broker {id} does not lead all its partitions yet: {error:#}");
        }
        let version = after.version(id).map_or_default(|it| format!(", and runs {}", inert(it)));
        eprintln!("{step} Node {id} is back after {:.1} s{version}", began.elapsed().as_secs_f64());
        Ok(())
    }

    /// Is done with facts that were collected under the lease, and that let the first node of `left` stop.
    fn look_before(&mut self, left: &mut [Node]) -> anyhow::Result<Look<ClusterFacts>> {
        loop {
            let mut cluster = self.common.connect()?;
            let facts = doctor::ask_availability(&mut cluster)?;
            nodes::sort(left, &facts);
            if let Some(why) = self.options.against_restart(&left[0], &facts)? {
                return Ok(waits_for(why, &facts, &mut cluster));
            }
            match self.lease.hold(&mut cluster)? {
                Hold::Kept => {
                    return self.other_restarts.check(None, &facts).map(|()| Look::Done(facts));
                }
                Hold::Taken => self.other_restarts = OtherRestarts::default(),
                Hold::Other(lease) => return Ok(Look::WaitsFor(format!("another roll, {lease}"))),
            }
        }
    }

    /// Runs the operator's command. `--wait` limits it, but not below `--timeout`.
    fn run_command(&mut self, command: &str, restart: &Restart) -> anyhow::Result<()> {
        self.interruption.check()?;
        self.command = Some(process::start(command)?);
        let ended = self.wait_for(self.options.wait.max(self.common.timeout), |roll| {
            let status = roll.command.as_mut().expect("it was started").try_wait()?;
            Ok(status.map_or_else(|| Look::WaitsFor("the command to end".to_owned()), Look::Done))
        });
        self.interruption.check()?;
        let command = self.command.take();
        let status = ended.inspect_err(|_| {
            let Some(command) = &command else { return };
            let cluster = self.common.connect();
            // The new node may be a child of the command.
            if cluster.and_then(|mut it| restart.has_happened(&mut it)).is_ok_and(|it| it) {
                eprintln!(
                    "The node has restarted. The command still runs, as process {}.",
                    command.id()
                );
            } else {
                eprintln!("Ending the command, so that it does not restart the node later.");
                process::terminate(command);
            }
        })?;
        ensure!(status.success(), "the command has failed ({status})");
        Ok(())
    }

    /// Waits until the cluster is healthy with a new process of this node.
    fn wait_for_return(
        &mut self,
        node: &Node,
        restart: &Restart,
    ) -> anyhow::Result<(Cluster, ClusterFacts)> {
        let common = self.common;
        let mut unchanged_since = None;
        self.wait_for(self.options.wait, |roll| {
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
            roll.other_restarts.check(Some(node.id), &facts)?;
            if let Some(why) = roll.options.against_health(&facts) {
                return Ok(waits_for(why, &facts, &mut cluster));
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

    /// Looks until the result is there, also after failures that may pass. Renews the lease meanwhile.
    fn wait_for<T>(
        &mut self,
        limit: Duration,
        mut look: impl FnMut(&mut Self) -> anyhow::Result<Look<T>>,
    ) -> anyhow::Result<T> {
        let began = Instant::now();
        let mut told = began;
        loop {
            self.interruption.check()?;
            let why = match look(self) {
                Ok(Look::Done(result)) => return Ok(result),
                Ok(Look::WaitsFor(why)) => why,
                Err(error) if error.downcast_ref().is_some_and(Failure::may_pass) => {
                    awaited_after(&error)
                }
                Err(error) => return Err(error),
            };
            let waited = began.elapsed();
            ensure!(waited < limit, "timed out after {} s of waiting for {why}", waited.as_secs());
            if told.elapsed() >= TELL_EVERY {
                eprintln!("Waiting for {why} ({} s)", waited.as_secs());
                told = Instant::now();
            }
            self.lease.renew();
            thread::sleep((waited / 10).clamp(PAUSE_MIN, PAUSE_MAX));
        }
    }

    /// Releases the lease, unless the command of an interrupted roll still runs. The next roll then waits until the lease expires.
    fn end(mut self) {
        let mut has_ended =
            || self.command.as_mut().is_none_or(|it| matches!(it.try_wait(), Ok(Some(_))));
        if !has_ended() {
            thread::sleep(COMMAND_END_MAX);
        }
        if has_ended() {
            self.lease.release();
        }
        self.interruption.deliver();
    }
}

/// Adds the partition moves, because their new replicas are not in sync until they end.
fn waits_for<T>(why: String, facts: &ClusterFacts, cluster: &mut Cluster) -> Look<T> {
    // While a node is down, the request may wait for a controller.
    if !nodes::down(facts).is_empty() {
        return Look::WaitsFor(why);
    }
    Look::WaitsFor(match moves::in_progress(cluster).map_or(0, |all| all.len()) {
        0 => why,
        count => {
            format!("{why}. Reassignments in progress: {count}, see `flowstone partitions moves`")
        }
    })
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
fn elect(cluster: &mut Cluster, id: i32) -> anyhow::Result<Look<()>> {
    cluster.refresh(None)?;
    let due = cluster.topics().values().flat_map(|topic| {
        let due = topic.partitions.iter().filter(|it| is_due(it, id));
        due.map(|it| (topic.name.clone(), it.index))
    });
    let due: Vec<_> = due.collect();
    prefer(cluster, due.iter())?;
    Ok(if due.is_empty() {
        Look::Done(())
    } else {
        Look::WaitsFor(format!("{} leader elections", due.len()))
    })
}
