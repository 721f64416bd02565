//! `flowstone cluster drain` and `flowstone cluster decommission`.

use std::thread;
use std::time::{Duration, Instant};

use anyhow::bail;
use clap::Args;
use flowstone_wire::ErrorCode;
use flowstone_wire::messages::{BrokerId, UnregisterBrokerRequest};
use serde_json::json;

use super::mover::{self, Mover};
use super::state::{CORDONED, Plan, State, names};
use crate::client::Cluster;
use crate::commands::change::Confirm;
use crate::commands::configs::{self, ResourceKind};
use crate::commands::partitions::Place;
use crate::failure::{Failure, check};
use crate::output::say;
use crate::{Common, doctor, survey};

const DRAIN_EXAMPLES: &str = "\
Examples:
  flowstone cluster drain 6
  flowstone cluster drain 6 --replicas --throttle 200MB
  flowstone cluster drain 6 --undo

The broker is cordoned, so that it gets no new partitions. Other replicas become the preferred leaders and are elected.
After an interruption, repeat the command.";
const DECOMMISSION_EXAMPLES: &str = "\
Examples:
  flowstone cluster decommission 6 --dry-run
  flowstone cluster decommission 6 --wait

The broker is cordoned, and its replicas move to other brokers. Once it is stopped, it is unregistered.
The broker may also be down from the start. After an interruption, repeat the command.";

/// The pause between two looks at a broker.
const LOOK_EVERY: Duration = Duration::from_millis(200);
/// How even the leaders are after `drain --undo`.
const LEADER_TOLERANCE: f64 = 0.1;

/// `flowstone cluster drain`.
#[derive(Args, Debug)]
#[command(after_help = DRAIN_EXAMPLES)]
pub struct Drain {
    /// The node id of the broker
    id: i32,
    /// Also move its replicas to other brokers
    #[arg(long)]
    replicas: bool,
    /// Remove the cordon, and give the broker its share of the leaders
    #[arg(long, conflicts_with = "replicas")]
    undo: bool,
    #[command(flatten)]
    mover: Mover,
    /// Show the plan, and change nothing
    #[arg(long)]
    dry_run: bool,
}

/// `flowstone cluster decommission`.
#[derive(Args, Debug)]
#[command(after_help = DECOMMISSION_EXAMPLES)]
pub struct Decommission {
    /// The node id of the broker
    id: i32,
    /// Wait until the broker is stopped, to unregister it
    #[arg(long)]
    wait: bool,
    #[command(flatten)]
    mover: Mover,
    #[command(flatten)]
    confirm: Confirm,
}

impl Drain {
    /// Does it.
    pub fn run(&self, common: &Common) -> anyhow::Result<()> {
        let (cluster, id) = (&mut common.connect()?, self.id);
        let mut state = State::read(cluster)?;
        let serves = serves(&state.facts, id).ok_or_else(|| unknown(id))?;
        if self.undo {
            state.activate(id, serves);
        }
        let plan = self.plan(&state)?;
        plan.print(common, self.dry_run, json!({}))?;
        if self.dry_run {
            return Ok(());
        }
        if serves || self.undo {
            cordon(cluster, id, !self.undo)?;
        } else {
            eprintln!(
                "flowstone: broker {id} does not run, so it gets no cordon. Repeat the command after its start"
            );
        }
        // Leaders move at once: the moves in progress may take hours.
        if self.replicas {
            self.mover.resume(cluster)?;
        }
        self.mover.carry_out(cluster, &plan)?;
        match (self.undo, self.replicas) {
            (true, _) => Ok(()),
            (_, true) => empty(cluster, &self.mover, id),
            _ => hand_over(cluster, id),
        }
    }

    fn plan(&self, state: &State) -> anyhow::Result<Plan> {
        if self.replicas {
            return evacuation(state, self.id);
        }
        let mut planner = state.planner();
        if self.undo {
            planner.balance_leaders(LEADER_TOLERANCE);
        } else {
            planner.demote(self.id);
        }
        Ok(state.plan(&planner))
    }
}

impl Decommission {
    /// Does it.
    pub fn run(&self, common: &Common) -> anyhow::Result<()> {
        let (cluster, id) = (&mut common.connect()?, self.id);
        let state = State::read(cluster)?;
        let (plan, is_serving) = (evacuation(&state, id)?, serves(&state.facts, id));
        if is_serving.is_none() && plan.changes.is_empty() {
            return Err(unknown(id).into());
        }
        let mut voters = state.facts.quorum.iter().flat_map(|quorum| &quorum.voters);
        if voters.any(|voter| voter.id == id) {
            eprintln!(
                "flowstone: node {id} is also a voter of the metadata quorum, and stays one. Run `flowstone quorum remove {id}` before you stop the node for good."
            );
        }
        let consequence = format!(
            "{} Broker {id} will delete its replicas and leave the cluster.",
            plan.summary()
        );
        if !self.confirm.ask(&plan.brokers(false), &consequence)? {
            return plan.print(common, true, json!({ "unregistered": false }));
        }
        if is_serving == Some(true) {
            cordon(cluster, id, true)?;
        }
        self.mover.resume(cluster)?;
        self.mover.carry_out(cluster, &plan)?;
        empty(cluster, &self.mover, id)?;
        let others = self.others_once_stopped(cluster)?;
        let is_gone = others.is_some();
        if let Some(others) = others {
            // The stopped broker may be the only bootstrap address.
            let cluster = &mut Cluster::connect(&others, common.timeout, common.security()?)?;
            // Without a cordon, the broker may have got replicas during the wait.
            empty(cluster, &self.mover, id)?;
            unregister(cluster, id)?;
        }
        plan.print(common, false, json!({ "unregistered": is_gone }))?;
        match (is_gone, common.json) {
            (true, false) => say(format_args!("Broker {id} is unregistered."))?,
            (true, true) => {}
            (false, _) => eprintln!(
                "Broker {id} has no replicas. Stop it, and repeat this command to unregister it."
            ),
        }
        Ok(())
    }

    /// The addresses of the other brokers. `None` if this broker runs: it would register again.
    fn others_once_stopped(&self, cluster: &mut Cluster) -> Result<Option<String>, Failure> {
        let mut is_told = false;
        loop {
            crate::client::until(cluster.timeout, || cluster.refresh(Some(&[])))?;
            if !cluster.brokers.contains_key(&self.id) {
                let others: Vec<&str> = cluster.brokers.values().map(|it| &*it.address).collect();
                return Ok(Some(others.join(",")));
            }
            if !self.wait {
                return Ok(None);
            }
            if !std::mem::replace(&mut is_told, true) {
                eprintln!("Broker {} has no replicas. Waiting until it is stopped.", self.id);
            }
            thread::sleep(LOOK_EVERY);
        }
    }
}

/// `None` if the broker is not registered.
fn serves(facts: &doctor::ClusterFacts, id: i32) -> Option<bool> {
    facts.brokers.iter().find(|it| it.id == id).map(doctor::Broker::serves)
}

fn unknown(id: i32) -> Failure {
    Failure::Usage(format!(
        "broker {id} is not registered; `flowstone cluster brokers` shows those that are"
    ))
}

/// The plan that moves all replicas off a broker. An error if one of them cannot move.
fn evacuation(state: &State, id: i32) -> anyhow::Result<Plan> {
    let mut planner = state.planner();
    let stuck = planner.evacuate(id);
    if !stuck.is_empty() {
        bail!(
            "no other broker can take the replicas of {}. Add a broker, or lower the replication factor with `flowstone partitions move`",
            names(stuck.iter().map(|at| &state.places[*at]))
        );
    }
    let offline = matching(&state.facts, |it| it.leader < 0 && it.replicas.contains(&id));
    if !offline.is_empty() {
        bail!(
            "{} have no leader, so their records cannot be copied. Start their brokers first",
            names(&offline)
        );
    }
    let plan = state.plan(&planner);
    plan.check_space()?;
    Ok(plan)
}

fn matching(
    facts: &doctor::ClusterFacts,
    is_wanted: impl Fn(&crate::client::Partition) -> bool,
) -> Vec<Place> {
    let all =
        facts.topics.iter().flat_map(|topic| topic.partitions.iter().map(move |it| (topic, it)));
    all.filter(|(_, it)| is_wanted(it)).map(|(topic, it)| (topic.name.clone(), it.index)).collect()
}

/// Sets or removes the cordon. A cluster before metadata.version 4.3-IV0 has none, and is drained without it.
fn cordon(cluster: &mut Cluster, id: i32, is_cordoned: bool) -> Result<(), Failure> {
    let change = vec![(CORDONED.to_owned(), is_cordoned.then(|| "*".to_owned()))];
    match configs::change(cluster, ResourceKind::Broker, &id.to_string(), change, false) {
        Err(failure) if failure.is(ErrorCode::InvalidConfig) => {
            eprintln!(
                "flowstone: broker {id} has no cordon, and may get new partitions: {failure}"
            );
            Ok(())
        }
        other => other,
    }
}

/// Elects other leaders for what the broker still leads, and waits until it leads nothing.
fn hand_over(cluster: &mut Cluster, id: i32) -> anyhow::Result<()> {
    let began = Instant::now();
    loop {
        let facts = doctor::ask_availability(cluster)?;
        let led = matching(&facts, |it| it.leader == id);
        if led.is_empty() {
            return Ok(());
        }
        let can_move = matching(&facts, |it| it.leader == id && it.isr.len() > 1);
        if can_move.is_empty() || began.elapsed() > cluster.timeout {
            bail!(
                "broker {id} still leads {}, because no other preferred replica is in sync, or a move is in progress. Repeat the command later, or add --replicas",
                names(&led)
            );
        }
        mover::prefer(cluster, can_move.iter())?;
        thread::sleep(LOOK_EVERY);
    }
}

/// Moves the replicas that the broker got before its cordon took effect, and checks that it has no log left.
fn empty(cluster: &mut Cluster, mover: &Mover, id: i32) -> anyhow::Result<()> {
    let mut began = Instant::now();
    loop {
        let state = State::read(cluster)?;
        let plan = evacuation(&state, id)?;
        if !plan.changes.is_empty() {
            mover.resume(cluster)?;
            mover.carry_out(cluster, &plan)?;
            began = Instant::now();
        } else if serves(&state.facts, id) != Some(true) {
            return Ok(());
        } else {
            let logs = survey::stored(cluster, id)?.replicas;
            if logs.is_empty() {
                return Ok(());
            }
            if began.elapsed() > cluster.timeout {
                bail!(
                    "broker {id} still has {}. The principal needs Describe on all topics",
                    names(logs.keys())
                );
            }
        }
        thread::sleep(LOOK_EVERY);
    }
}

fn unregister(cluster: &mut Cluster, id: i32) -> Result<(), Failure> {
    let response =
        cluster.call_any(|_| UnregisterBrokerRequest::default().with_broker_id(BrokerId(id)))?;
    match check(|| format!("broker {id}"), response.error_code, response.error_message.as_deref()) {
        Err(failure) if failure.is(ErrorCode::BrokerIdNotRegistered) => Ok(()),
        other => other,
    }
}
