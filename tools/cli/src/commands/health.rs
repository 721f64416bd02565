//! `flowstone cluster health` and `flowstone cluster can-stop`: the gates of a rolling restart.

use std::path::PathBuf;
use std::thread;
use std::time::{Duration, Instant};

use anyhow::bail;
use clap::Args;

use crate::client::{Cluster, OwnNode, address};
use crate::doctor::{self, ClusterFacts, Target};
use crate::failure::Failure;
use crate::finding::{self, Finding, State};
use crate::node_config::load;
use crate::{Common, units};

/// The help of `cluster health`.
pub const HEALTH_EXAMPLES: &str = "\
Examples:
  flowstone cluster health
  flowstone cluster health --wait 10m

The exit status is 0 if all brokers answer, all voters follow the active controller, and all replicas are in the ISR
and take records. It is 1 otherwise. Only the topics that the principal may describe are checked.

Each log directory gets a test write, as in `cluster can-stop`, `cluster roll` and `doctor`. A node is unhealthy if a
disk has refused records for lack of space, is read-only or has stalled for 2 s, or if its metadata lags by 5 s.
A partition is not writable while it refuses acks=all, or while its leader waits for an unresponsive follower in the ISR.
A new replica that is out of sync fails the check `moves`. For brokers of Apache Kafka, only the ISRs are checked.";
/// The help of `cluster can-stop`.
pub const CAN_STOP_EXAMPLES: &str = "\
Examples:
  flowstone cluster can-stop 4 --wait 10m && ssh b4 sudo systemctl restart flowstone
  flowstone cluster can-stop --rack room-a 1
  sudo flowstone cluster can-stop -c /etc/flowstone/server.properties --allow-unavoidable

The exit status is 0 if each partition keeps a leader and min.insync.replicas, and the quorum keeps its majority.
It is 1 otherwise. Only the topics that the principal may describe are checked.";

/// The pause between two checks of `--wait`.
const CHECK_EVERY: Duration = Duration::from_millis(500);

/// How long a gate waits.
#[derive(Args, Debug)]
pub struct Wait {
    /// Repeat the checks until they pass, at most for this time. Without a time, there is no limit
    #[arg(long, value_name = "TIME", num_args = 0..=1, default_missing_value = "36500d", value_parser = units::duration)]
    wait: Option<Duration>,
}

/// `flowstone cluster can-stop`.
#[derive(Args, Debug)]
pub struct CanStop {
    /// The node ids of brokers or controllers that stop together
    #[arg(required_unless_present_any = ["config", "rack"], conflicts_with = "config")]
    id: Vec<i32>,
    /// Also all nodes with this broker.rack, and the controllers on their hosts. Give the ids of its other controllers
    #[arg(long, conflicts_with = "config")]
    rack: Option<String>,
    /// The node's server.properties, in place of its id. Without -b, that node is asked, with its own credentials if needed
    #[arg(short, long, value_name = "FILE")]
    config: Option<PathBuf>,
    /// Accept an outage that no waiting can avoid: of a partition with too few replicas, or of a quorum of one or two voters
    #[arg(long)]
    allow_unavoidable: bool,
    #[command(flatten)]
    wait: Wait,
}

/// How the facts for a gate are collected.
type Ask = fn(&mut Cluster) -> Result<ClusterFacts, Failure>;

impl CanStop {
    /// Does it.
    pub fn run(&self, common: &Common) -> anyhow::Result<()> {
        let mut common = common.clone();
        let mut ids = self.id.clone();
        let mut ask = doctor::ask_availability as Ask;
        if let Some(file) = &self.config {
            let config = load(file)?;
            ids.push(config.settings.node_id);
            common.use_node_if_secured(OwnNode::of(config.clone()));
            if !config.roles.broker && common.bootstrap_server.is_none() {
                ask = doctor::ask_quorum;
            }
            if common.bootstrap_server.is_none() && common.own_node.is_none() {
                let security = common.security()?;
                let own = if config.roles.broker {
                    match doctor::of_node(&config, |it| security.is_for(it)) {
                        Target::Broker(address) => Some(address),
                        Target::Controller(_) | Target::Nobody(_) => None,
                    }
                } else {
                    let mut listeners = config.controller_listeners.iter();
                    let usable =
                        listeners.find(|it| security.is_for(config.protocol_of(&it.listener)));
                    usable.map(|it| address(it.host.as_deref().unwrap_or("localhost"), it.port))
                };
                let why = "no listener of this node has the security.protocol of --command-config, or PLAINTEXT without that option";
                common.bootstrap_server = Some(own.ok_or_else(|| Failure::Usage(why.to_owned()))?);
            }
        }
        let names = self.rack.iter().map(|rack| format!("rack {rack}"));
        let names: Vec<_> = names.chain(ids.iter().map(|id| format!("node {id}"))).collect();
        let verdict = format!("{} cannot stop safely", names.join(" with "));
        self.wait.pass(&common, ask, &verdict, |facts| self.judge(facts, ids.clone()))
    }

    fn judge(&self, facts: &ClusterFacts, mut ids: Vec<i32>) -> Result<Vec<Finding>, Failure> {
        let mut of_rack = None;
        if let Some(rack) = &self.rack {
            let (nodes, unplaced) = doctor::nodes_of_rack(facts, rack);
            if nodes.is_empty() {
                return Err(Failure::Usage(format!(
                    "no broker has the rack {rack}; `flowstone cluster brokers` shows the racks"
                )));
            }
            // Unless the operator has named the rack's controllers, one that runs counts as stopped.
            let is_named = unplaced.iter().any(|id| ids.contains(id));
            let voters = facts.quorum.iter().flat_map(|it| &it.voters);
            let voters = voters.filter(|it| !is_named && unplaced.contains(&it.id));
            let assumed = voters.min_by_key(|it| (it.lag.is_none(), it.silent_ms)).map(|it| it.id);
            ids.extend(nodes);
            let more = if assumed.is_some() {
                ", and one dedicated controller is assumed to be there"
            } else {
                ""
            };
            of_rack = Some(Finding::good("rack", format!("the nodes {ids:?} would stop{more}")));
            ids.extend(assumed);
        }
        let check = |ids: &[i32]| doctor::can_stop(facts, ids, self.allow_unavoidable);
        let findings = check(&ids).ok_or_else(|| {
            let unknown = ids.iter().find(|id| check(&[**id]).is_none()).expect("one is unknown");
            Failure::Usage(format!("node {unknown} is neither a broker nor a voter"))
        })?;
        Ok(of_rack.into_iter().chain(findings).collect())
    }
}

impl Wait {
    /// `flowstone cluster health`.
    pub fn health(&self, common: &Common) -> anyhow::Result<()> {
        self.pass(common, doctor::ask_availability, "the cluster is not healthy", |facts| {
            Ok(doctor::health(facts))
        })
    }

    /// A check whose facts are unknown does not pass.
    pub fn pass(
        &self,
        common: &Common,
        ask: Ask,
        verdict: &str,
        judge: impl Fn(&ClusterFacts) -> Result<Vec<Finding>, Failure>,
    ) -> anyhow::Result<()> {
        self.pass_unless(|| Ok(false), common, ask, verdict, judge)
    }

    /// The same, but before each attempt, `is_needless` can end the wait with a success.
    pub fn pass_unless(
        &self,
        is_needless: impl Fn() -> anyhow::Result<bool>,
        common: &Common,
        ask: Ask,
        verdict: &str,
        judge: impl Fn(&ClusterFacts) -> Result<Vec<Finding>, Failure>,
    ) -> anyhow::Result<()> {
        let began = Instant::now();
        let mut told = String::new();
        loop {
            if is_needless()? {
                return Ok(());
            }
            // New connections show which brokers answer now.
            let facts = common.connect().and_then(|mut it| ask(&mut it));
            let is_last = self.wait.is_none_or(|wait| began.elapsed() >= wait);
            let waits_for = match facts.and_then(|facts| judge(&facts)) {
                Err(failure) if is_last || !failure.may_pass() => return Err(failure.into()),
                Err(failure) => awaited_after(&failure),
                Ok(findings) => match findings.iter().find(|it| it.state != State::Good) {
                    None => return finding::print(&findings, common.json),
                    Some(_) if is_last => {
                        finding::print(&findings, common.json)?;
                        bail!("{verdict}");
                    }
                    Some(bad) => format!("{}: {}", bad.check, bad.found),
                },
            };
            if told != waits_for {
                eprintln!("Waiting for {waits_for}");
                told = waits_for;
            }
            thread::sleep(CHECK_EVERY);
        }
    }
}

/// What a command waits for after an error that may pass.
pub fn awaited_after(error: &impl ToString) -> String {
    format!("the cluster: {}", error.to_string().lines().next().unwrap_or_default())
}
