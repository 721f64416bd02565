//! `flowstone cluster drain` and `flowstone cluster decommission`.

use std::thread;
use std::time::{Duration, Instant};

use anyhow::{bail, ensure};
use clap::Args;
use flowstone_metadata::Image;
use flowstone_wire::ErrorCode;
use flowstone_wire::messages::{BrokerId, UnregisterBrokerRequest};
use serde_json::json;

use super::mover::{self, Mover};
use super::state::{CORDONED, Plan, State, names};
use crate::client::{Cluster, Partition};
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

Until --undo, the broker leads only the partitions that no other broker can lead. No assignment changes.
After an interruption, repeat the command.";
const DECOMMISSION_EXAMPLES: &str = "\
Examples:
  flowstone cluster decommission 6 --dry-run
  flowstone cluster decommission 6 --wait

The broker is cordoned, and its replicas move to other brokers. Once it is stopped, it is unregistered.
The broker may also be down from the start. After an interruption, repeat the command.";

/// The pause between two looks at a broker.
const LOOK_EVERY: Duration = Duration::from_millis(200);
/// The least wait for the leaders of a drained broker. The controller replaces a leader that does not answer after about 12 s, and a
/// broker with old metadata gives up its leaders after about 14 s.
const HAND_OVER_WAIT: Duration = Duration::from_secs(20);
/// The allowed imbalance of leaders after `drain --undo`, where the drain has changed the order of replicas.
const LEADER_TOLERANCE: f64 = 0.1;

/// `flowstone cluster drain`.
#[derive(Args, Debug)]
#[command(after_help = DRAIN_EXAMPLES)]
pub struct Drain {
    /// The node id of the broker
    id: i32,
    /// Also cordon it, and move its replicas to other brokers
    #[arg(long)]
    replicas: bool,
    /// End the drain and the cordon, and give the broker its leaderships back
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
        let cluster = &mut common.connect()?;
        let id = self.id;
        let mut state = State::read(cluster)?;
        let serves = serves(&state.facts, id).ok_or_else(|| unknown(id))?;
        let was_drained = state.facts.is_drained(id);
        let was_cordoned = state.facts.nodes.get(&id).is_none_or(|it| it.is_cordoned);
        // Other controllers know only preferred leaders. For them, a drain is a cordon and another order of the replicas.
        let by_state = match (self.undo, state.facts.supports_drain()) {
            (true, is_supported) => was_drained || is_supported && !was_cordoned,
            (false, is_supported) => is_supported,
        };
        if self.undo {
            state.activate(id, serves);
        } else if !by_state && !self.replicas {
            eprintln!(
                "flowstone: a controller runs Apache Kafka. So broker {id} is cordoned, and the order of replicas changes. --undo does not restore that order"
            );
        }
        let plan = self.plan(&state, by_state)?;
        plan.print(common, self.dry_run, json!({}))?;
        if self.dry_run {
            return Ok(());
        }
        if by_state {
            let change = vec![(Image::DRAINED.to_owned(), (!self.undo).then(|| "true".to_owned()))];
            configs::change_via(
                cluster,
                serves.then_some(id),
                ResourceKind::Broker,
                &id.to_string(),
                change,
                false,
            )?;
        }
        let changes_cordon = !by_state || self.replicas || self.undo && was_cordoned;
        let mut stays = by_state.then_some("drained");
        let mut carry_out = || {
            if changes_cordon && (serves || self.undo) {
                cordon(cluster, id, !self.undo)?;
                stays = Some(if by_state { "drained and cordoned" } else { "cordoned" });
            } else if changes_cordon {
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
                (true, _) => take_back(cluster, id),
                (_, true) => empty(cluster, &self.mover, id),
                _ => hand_over(cluster, id, by_state),
            }
        };
        let done: anyhow::Result<()> = carry_out();
        if let Some(state) = stays.filter(|_| done.is_err() && !self.undo) {
            eprintln!(
                "flowstone: broker {id} stays {state} until `flowstone cluster drain {id} --undo`"
            );
        }
        done
    }

    fn plan(&self, state: &State, by_state: bool) -> anyhow::Result<Plan> {
        if self.replicas {
            return evacuation(state, self.id);
        }
        let mut planner = state.planner();
        match (by_state, self.undo) {
            (true, true) => {
                return Ok(state.plan_elections(|it| is_due(it, self.id).then_some(self.id)));
            }
            (true, false) => {
                return Ok(state.plan_elections(|it| successor(&state.facts, it, self.id)));
            }
            (false, true) => planner.balance_leaders(LEADER_TOLERANCE),
            (false, false) => planner.demote(self.id),
        }
        Ok(state.plan(&planner))
    }
}

impl Decommission {
    /// Does it.
    pub fn run(&self, common: &Common) -> anyhow::Result<()> {
        let cluster = &mut common.connect()?;
        let id = self.id;
        let state = State::read(cluster)?;
        let plan = evacuation(&state, id)?;
        let is_serving = serves(&state.facts, id);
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

fn matching(facts: &doctor::ClusterFacts, is_wanted: impl Fn(&Partition) -> bool) -> Vec<Place> {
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

/// The replica that takes over a partition from broker `id`, if that broker leads it.
fn successor(facts: &doctor::ClusterFacts, partition: &Partition, id: i32) -> Option<i32> {
    let can_lead =
        |other: &i32| *other != id && partition.isr.contains(other) && !facts.is_drained(*other);
    partition.replicas.iter().copied().find(can_lead).filter(|_| partition.leader == id)
}

/// Whether the broker is the preferred replica and is in sync, and another broker leads.
pub fn is_due(partition: &Partition, id: i32) -> bool {
    partition.replicas.first() == Some(&id)
        && partition.isr.contains(&id)
        && ![id, -1].contains(&partition.leader)
}

/// Waits until the broker leads nothing. Unless it is drained `by_state`, this also asks for the elections.
fn hand_over(cluster: &mut Cluster, id: i32, by_state: bool) -> anyhow::Result<()> {
    let began = Instant::now();
    loop {
        let facts = doctor::ask_availability(cluster)?;
        let led = matching(&facts, |it| it.leader == id);
        let can_move = matching(&facts, |it| successor(&facts, it, id).is_some());
        let is_settled = can_move.is_empty() && (!by_state || facts.is_drained(id));
        if is_settled || began.elapsed() > cluster.timeout.max(HAND_OVER_WAIT) {
            if !can_move.is_empty() {
                let why = facts.stuck.get(&id).map_or(
                    "it does not answer the controller, no follower with a working disk is less than a second behind, or a move is in progress",
                    String::as_str,
                );
                bail!(
                    "broker {id} has not handed over {}: {why}. Run `flowstone cluster health`, and repeat the command later",
                    names(&can_move)
                );
            }
            ensure!(
                led.is_empty(),
                "broker {id} still leads {}, because no other replica that may lead is in sync. Repeat the command later, or add --replicas",
                names(&led)
            );
            return Ok(());
        }
        if !by_state {
            mover::prefer(cluster, can_move.iter())?;
        }
        thread::sleep(LOOK_EVERY);
    }
}

/// Elects the broker where it is the preferred replica and in sync, and waits until it leads there.
fn take_back(cluster: &mut Cluster, id: i32) -> anyhow::Result<()> {
    let began = Instant::now();
    loop {
        let facts = doctor::ask_availability(cluster)?;
        let due = matching(&facts, |it| is_due(it, id));
        if due.is_empty() && !facts.is_drained(id) {
            return Ok(());
        }
        ensure!(
            began.elapsed() <= cluster.timeout,
            "broker {id} does not lead its partitions yet. Repeat the command"
        );
        mover::prefer(cluster, due.iter())?;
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
