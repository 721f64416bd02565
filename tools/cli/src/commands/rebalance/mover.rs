//! Carries out a plan in steps, so that few replicas are copied at a time.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context, bail};
use clap::Args;
use flowstone_wire::ErrorCode;

use super::state::{Plan, names};
use crate::client::{Cluster, until};
use crate::commands::change::fail_with_last;
use crate::commands::configs;
use crate::commands::partitions::moves::{self, Changes};
use crate::commands::partitions::throttle::{self, Rates};
use crate::commands::partitions::{Place, elect};
use crate::failure::Failure;
use crate::output::bytes_text;
use crate::units;

/// The partitions of one step. A controller takes at most 10,000 records for a request.
const PARTITIONS_AT_ONCE: usize = 1_000;
/// Without `--throttle`, the rate of the brokers that have none.
const DEFAULT_RATE: u64 = 100_000_000;
/// The rate of `--throttle 0` for moves that are throttled already.
const UNLIMITED_RATE: u64 = 1 << 40;
/// How often the moves are named that a step waits for.
const TELL_EVERY: Duration = Duration::from_secs(15);

/// How fast replicas move.
#[derive(Args, Debug)]
pub struct Mover {
    /// Bytes a second that each broker sends and receives for moves. 0 is no limit [default: the rate that is set, or 100MB]
    #[arg(long, value_name = "RATE", value_parser = units::bytes)]
    throttle: Option<u64>,
    /// Replicas that one broker copies at a time
    #[arg(long, value_name = "COUNT", default_value = "20", value_parser = clap::value_parser!(u16).range(1..))]
    max_moves: u16,
}

impl Mover {
    /// Ends what an interrupted command has begun: waits for the moves in progress, and removes their throttles.
    pub fn resume(&self, cluster: &mut Cluster) -> anyhow::Result<()> {
        let moving = moves::in_progress(cluster)?;
        if !moving.is_empty() {
            eprintln!("Waiting for the moves that are in progress: {}", moving.len());
            cluster.refresh(Some(&[]))?;
            // These may be the moves of another operator.
            if let Some(rate) = self.throttle {
                let rate = if rate == 0 { UNLIMITED_RATE } else { rate };
                throttle::set(cluster, &copying(&moving), rate, &Rates::new())?;
            } else {
                eprintln!("They keep their rate. --throttle changes it.");
            }
            finish(cluster, &moving, true)?;
        }
        Ok(throttle::remove_unused(cluster)?)
    }

    /// Makes the changes, and elects the new preferred leaders.
    pub fn carry_out(&self, cluster: &mut Cluster, plan: &Plan) -> anyhow::Result<()> {
        plan.check_space()?;
        let count = plan.changes.len();
        let bytes = plan.bytes.values().sum::<u64>();
        let mut done = 0;
        let mut copied = 0;
        let standing = self.rates_to_keep(cluster, &plan.changes)?;
        if !standing.is_empty() {
            eprintln!(
                "Brokers that have a replication throttle keep its rate. --throttle changes it."
            );
        }
        for step in steps(plan, self.max_moves.into()) {
            done += step.len();
            copied += step.keys().map(|place| plan.bytes[place]).sum::<u64>();
            self.step(cluster, step, &standing)
                .context("the plan is not complete; repeat the command to continue")?;
            let copied = bytes_text(copied as f64);
            let bytes = bytes_text(bytes as f64);
            eprintln!("Done: {done} of {count} partitions, {copied} of {bytes}");
        }
        Ok(())
    }

    /// Only `--throttle` changes a rate that is set.
    fn rates_to_keep(&self, cluster: &mut Cluster, changes: &Changes) -> Result<Rates, Failure> {
        if self.throttle.is_some() || copying(changes).is_empty() {
            return Ok(Rates::new());
        }
        throttle::rates(cluster)
    }

    /// `standing` has the rates that were set before the plan began.
    fn step(
        &self,
        cluster: &mut Cluster,
        mut step: Changes,
        standing: &Rates,
    ) -> anyhow::Result<()> {
        // A plan may take hours. Meanwhile, others delete topics and move replicas.
        cluster.refresh(None)?;
        let moving = moves::in_progress(cluster)?;
        step.retain(|place, change| {
            let now = cluster.topics().get(&place.0).and_then(|it| it.partition(place.1).ok());
            let is_same = now.is_some_and(|now| now.replicas == change.old);
            is_same && !moving.contains_key(place)
        });
        check_destinations(cluster, &step)?;
        if step.is_empty() {
            return Ok(());
        }
        let copying = copying(&step);
        let is_throttled = self.throttle != Some(0) && !copying.is_empty();
        if is_throttled {
            let of_other_moves = self.rates_to_keep(cluster, &moving)?;
            let kept = if of_other_moves.is_empty() { standing } else { &of_other_moves };
            throttle::set(cluster, &copying, self.throttle.unwrap_or(DEFAULT_RATE), kept)?;
        }
        let mut failures = moves::alter(cluster, &mut step, |change| Some(&change.new))?;
        failures.retain(|failure| !failure.is(ErrorCode::UnknownTopicOrPartition));
        finish(cluster, &step, is_throttled)?;
        if is_throttled {
            throttle::remove_unused(cluster)?;
            throttle::restore(cluster, standing)?;
        }
        fail_with_last(failures)
    }
}

/// The changes that copy records.
fn copying(changes: &Changes) -> Changes {
    let mut copying = changes.clone();
    copying.retain(|_, change| change.added().next().is_some());
    copying
}

/// A move to a broker that is down would never end.
fn check_destinations(cluster: &Cluster, changes: &Changes) -> anyhow::Result<()> {
    for ((topic, index), change) in changes {
        if let Some(id) = change.added().find(|id| !cluster.brokers.contains_key(id)) {
            bail!(
                "{topic}-{index} is to move to broker {id}, which does not run. Start the broker, or run `flowstone partitions cancel`. Then repeat this command, which also removes the throttles"
            );
        }
    }
    Ok(())
}

/// Waits for these moves. A preferred leader that is not in the ISR is elected by the controller once it is.
fn finish(cluster: &mut Cluster, changes: &Changes, is_throttled: bool) -> anyhow::Result<()> {
    let mut told = Instant::now();
    loop {
        let mut moving = until(cluster.timeout, || moves::in_progress(cluster))?;
        moving.retain(|place, _| changes.contains_key(place));
        if moving.is_empty() {
            break;
        }
        until(cluster.timeout, || cluster.refresh(Some(&[])))?;
        check_destinations(cluster, &moving)?;
        if told.elapsed() >= TELL_EVERY {
            told = Instant::now();
            until(cluster.timeout, || tell_of_waiting(cluster, &moving))?;
        }
        thread::sleep(moves::POLL_EVERY);
    }
    let verified = moves::verify(cluster, changes);
    if is_throttled {
        // An operator has throttled all replicas of a topic with `*`.
        let mut topics = moves::topics(&copying(changes));
        topics.retain(|name| cluster.topics().contains_key(name));
        let set = configs::of_topics(cluster, &topics, &throttle::REPLICAS)?;
        topics
            .retain(|name| set.get(name).is_none_or(|set| set.values().all(|it| it.trim() != "*")));
        throttle::remove(cluster, &topics, false)?;
    }
    verified?;
    prefer(cluster, changes.keys())?;
    Ok(())
}

/// Names the moves that have not ended, and those that cannot go on.
fn tell_of_waiting(cluster: &mut Cluster, moving: &Changes) -> Result<(), Failure> {
    cluster.refresh(None)?;
    let is_offline = |(topic, index): &&Place| {
        let partition = cluster.topics().get(topic).and_then(|it| it.partition(*index).ok());
        partition.is_some_and(|partition| partition.leader < 0)
    };
    let offline: Vec<&Place> = moving.keys().filter(is_offline).collect();
    if offline.is_empty() {
        eprintln!("Still moving: {}", names(moving.keys()));
    } else {
        eprintln!(
            "These moves wait until their partitions have a leader again: {}",
            names(offline)
        );
    }
    Ok(())
}

/// Elects the preferred leaders of these partitions, where they are in the ISR.
pub fn prefer<'a>(
    cluster: &mut Cluster,
    places: impl Iterator<Item = &'a Place>,
) -> Result<(), Failure> {
    for some in places.collect::<Vec<_>>().chunks(PARTITIONS_AT_ONCE) {
        let mut partitions = some.iter().map(|place| ((*place).clone(), ())).collect();
        let failures = elect::elect(cluster, &mut partitions, false)?;
        failures.into_iter().find(|failure| !failure.may_pass()).map_or(Ok(()), Err)?;
    }
    Ok(())
}

/// Splits a plan so that no broker copies more than `per_broker` replicas in a step. Large partitions come first, and
/// those of one step have similar sizes: a step takes as long as its slowest move.
fn steps(plan: &Plan, per_broker: usize) -> Vec<Changes> {
    let mut all: Vec<_> = plan.changes.iter().collect();
    all.sort_by_key(|(place, _)| Reverse(plan.bytes[*place]));
    let mut steps: Vec<(Changes, BTreeMap<i32, usize>)> = Vec::new();
    let mut open = BTreeSet::new();
    for (place, change) in all {
        let has_room = |at: &usize| {
            let copies = |id| steps[*at].1.get(&id).copied().unwrap_or(0);
            change.added().all(|id| copies(id) < per_broker)
        };
        let at = open.iter().copied().find(has_room).unwrap_or_else(|| {
            steps.push(Default::default());
            open.insert(steps.len() - 1);
            steps.len() - 1
        });
        let (step, copies) = &mut steps[at];
        change.added().for_each(|id| *copies.entry(id).or_default() += 1);
        step.insert(place.clone(), change.clone());
        if step.len() == PARTITIONS_AT_ONCE {
            open.remove(&at);
        }
    }
    steps.into_iter().map(|(step, _)| step).collect()
}
