//! Carries out a plan in steps, so that few replicas are copied at a time.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::thread;

use anyhow::{Context, bail};
use clap::Args;
use flowstone_wire::ErrorCode;

use super::state::Plan;
use crate::client::{Cluster, until};
use crate::commands::change::fail_with_last;
use crate::commands::partitions::moves::{self, Changes};
use crate::commands::partitions::{Place, elect, throttle};
use crate::failure::Failure;
use crate::output::bytes_text;
use crate::units;

/// The partitions of one step. A controller takes at most 10,000 records for a request.
const PARTITIONS_AT_ONCE: usize = 1_000;

/// How fast replicas move.
#[derive(Args, Debug)]
pub struct Mover {
    /// Bytes a second that each broker sends and receives for moves. 0 is no limit
    #[arg(long, value_name = "RATE", default_value = "100MB", value_parser = units::bytes)]
    throttle: u64,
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
            self.limit(cluster, &moving)?;
            finish(cluster, &moving)?;
        }
        Ok(throttle::remove_unused(cluster)?)
    }

    /// Makes the changes, and elects the new preferred leaders.
    pub fn carry_out(&self, cluster: &mut Cluster, plan: &Plan) -> anyhow::Result<()> {
        let (count, bytes) = (plan.changes.len(), plan.bytes.values().sum::<u64>());
        let (mut done, mut copied) = (0, 0);
        for step in steps(plan, self.max_moves.into()) {
            done += step.len();
            copied += step.keys().map(|place| plan.bytes[place]).sum::<u64>();
            self.step(cluster, step)
                .context("the plan is not complete; repeat the command to continue")?;
            let (copied, bytes) = (bytes_text(copied as f64), bytes_text(bytes as f64));
            eprintln!("Done: {done} of {count} partitions, {copied} of {bytes}");
        }
        Ok(())
    }

    fn step(&self, cluster: &mut Cluster, mut step: Changes) -> anyhow::Result<()> {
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
        self.limit(cluster, &step)?;
        let mut failures = moves::alter(cluster, &mut step, |change| Some(&change.new))?;
        failures.retain(|failure| !failure.is(ErrorCode::UnknownTopicOrPartition));
        finish(cluster, &step)?;
        throttle::remove_unused(cluster)?;
        fail_with_last(failures)
    }

    fn limit(&self, cluster: &mut Cluster, changes: &Changes) -> Result<(), Failure> {
        let mut copying = changes.clone();
        copying.retain(|_, change| change.added().next().is_some());
        if self.throttle == 0 { Ok(()) } else { throttle::set(cluster, &copying, self.throttle) }
    }
}

/// A move to a broker that is down would never end.
fn check_destinations(cluster: &Cluster, changes: &Changes) -> anyhow::Result<()> {
    for ((topic, index), change) in changes {
        if let Some(id) = change.added().find(|id| !cluster.brokers.contains_key(id)) {
            bail!(
                "{topic}-{index} is to move to broker {id}, which does not run. Start the broker, or run `flowstone partitions cancel`"
            );
        }
    }
    Ok(())
}

/// Waits for these moves. A preferred leader that is not in the ISR is elected by the controller once it is.
fn finish(cluster: &mut Cluster, changes: &Changes) -> anyhow::Result<()> {
    loop {
        let mut moving = until(cluster.timeout, || moves::in_progress(cluster))?;
        moving.retain(|place, _| changes.contains_key(place));
        if moving.is_empty() {
            break;
        }
        until(cluster.timeout, || cluster.refresh(Some(&[])))?;
        check_destinations(cluster, &moving)?;
        thread::sleep(moves::POLL_EVERY);
    }
    let topics = moves::topics(changes);
    let verified = moves::verify(cluster, changes);
    throttle::remove(cluster, &topics, false)?;
    verified?;
    prefer(cluster, changes.keys())?;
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
