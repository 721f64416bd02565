//! `flowstone cluster balance`.

use std::collections::BTreeMap;
use std::thread;
use std::time::{Duration, Instant};

use anyhow::bail;
use clap::Args;
use flowstone_balance::Tolerance;
use serde_json::json;

use super::mover::Mover;
use super::state::{Plan, State, names};
use crate::client::Cluster;
use crate::commands::partitions::{Place, moves, throttle};
use crate::failure::Failure;
use crate::{Common, doctor, finding, survey, units};

const EXAMPLES: &str = "\
Examples:
  flowstone cluster balance --dry-run
  flowstone cluster balance --throttle 200MB
  flowstone cluster balance --continuous

Balances bytes on disk, then traffic, then the number of replicas. Replicas of a partition go to different racks.
It then balances the traffic and the number of leaders, which moves no data.
Cordoned and drained brokers are left out. After an interruption, repeat the command.

Unequal racks or large partitions can keep a broker outside --tolerance. The traffic of a broker's leaders may always be
100 kB/s from its even share. A plan may use at most 90 % of a broker's free disk space.
The principal needs Describe, DescribeConfigs and AlterConfigs on the cluster and the topics, and Alter on the cluster.";

/// A difference in traffic below this rate is not worth a move.
const TRAFFIC_SLACK: u64 = 1_000_000;
/// With `--continuous`, neither is a difference of fewer bytes: the deletion of one segment makes as much.
const CONTINUOUS_BYTES_SLACK: u64 = 1 << 30;

/// `flowstone cluster balance`.
#[derive(Args, Debug)]
#[command(after_help = EXAMPLES)]
pub struct Balance {
    /// How far a broker may be from its even share
    #[arg(long, value_name = "PERCENT", default_value = "10", value_parser = clap::value_parser!(u8).range(1..=100))]
    tolerance: u8,
    /// How long the traffic is measured before each plan [default: 5s, or 5m with --continuous]
    #[arg(long, value_name = "TIME", value_parser = units::duration)]
    measure: Option<Duration>,
    /// Keep running, and balance whenever a broker is outside the tolerance in two measurements in a row
    #[arg(long, conflicts_with = "dry_run")]
    continuous: bool,
    #[command(flatten)]
    mover: Mover,
    /// Show the plan, and change nothing
    #[arg(long)]
    dry_run: bool,
}

impl Balance {
    /// Does it.
    pub fn run(&self, common: &Common) -> anyhow::Result<()> {
        let cluster = &mut common.connect()?;
        if self.continuous {
            return self.keep_balanced(common, cluster);
        }
        if !self.dry_run {
            self.mover.resume(cluster)?;
        }
        let state = measured(cluster, self.measure.unwrap_or(Duration::from_secs(5)))?;
        if let Some(trouble) = trouble(&state) {
            let moving = moves::in_progress(cluster).map_or(0, |moving| moving.len());
            if moving > 0 {
                bail!(
                    "there is no plan while moves are in progress: {moving}. `flowstone partitions moves` lists them"
                );
            }
            bail!("the cluster is not healthy, so nothing is moved. {trouble}");
        }
        let plan = plan(&state, self.tolerance(0));
        plan.print(common, self.dry_run, json!({}))?;
        for id in state.inactive() {
            eprintln!(
                "Broker {id} is cordoned or drained, and is left out. `flowstone cluster drain {id} --undo` ends that."
            );
        }
        if self.dry_run { plan.check_space() } else { self.mover.carry_out(cluster, &plan) }
    }

    fn tolerance(&self, bytes: u64) -> Tolerance {
        Tolerance { share: f64::from(self.tolerance) / 100.0, bytes, traffic: TRAFFIC_SLACK }
    }

    /// Ends only with a failure that does not pass, such as a missing ACL.
    fn keep_balanced(&self, common: &Common, cluster: &mut Cluster) -> anyhow::Result<()> {
        let every = self.measure.unwrap_or(Duration::from_mins(5)).max(Duration::from_secs(1));
        let mut was_uneven = false;
        let mut told = String::new();
        loop {
            let status = self.round(common, cluster, every, &mut was_uneven).or_else(|error| {
                if error.downcast_ref::<Failure>().is_some_and(|failure| !failure.may_pass()) {
                    return Err(error);
                }
                thread::sleep(every);
                Ok(format!("Waiting: {error:#}"))
            })?;
            if status != told {
                eprintln!("{status}");
                told = status;
            }
        }
    }

    /// Measures, and balances if that is needed. Returns what it has found.
    fn round(
        &self,
        common: &Common,
        cluster: &mut Cluster,
        every: Duration,
        is_uneven: &mut bool,
    ) -> anyhow::Result<String> {
        let was_uneven = std::mem::take(is_uneven);
        let state = measured(cluster, every)?;
        if let Some(trouble) = trouble(&state) {
            return Ok(format!("Waiting until the cluster is healthy. {trouble}"));
        }
        if !moves::in_progress(cluster)?.is_empty() {
            return Ok("Waiting for the moves that are in progress.".to_owned());
        }
        throttle::remove_unused(cluster)?;
        let tolerance = self.tolerance(CONTINUOUS_BYTES_SLACK);
        if plan(&state, tolerance).changes.is_empty() {
            return Ok("The cluster is balanced.".to_owned());
        }
        if !was_uneven {
            *is_uneven = true;
            return Ok("The cluster is uneven. Measuring again.".to_owned());
        }
        // With half of the tolerance, a small change afterwards starts no further moves.
        let Tolerance { share, bytes, traffic } = tolerance;
        let plan =
            plan(&state, Tolerance { share: share / 2.0, bytes: bytes / 2, traffic: traffic / 2 });
        plan.print(common, false, json!({}))?;
        self.mover.carry_out(cluster, &plan)?;
        Ok("The plan is complete.".to_owned())
    }
}

fn plan(state: &State, tolerance: Tolerance) -> Plan {
    let mut planner = state.planner();
    planner.separate_racks();
    planner.balance_replicas(tolerance);
    planner.balance_leaders(tolerance.share);
    state.plan(&planner)
}

/// The first check of `cluster health` that fails, apart from damaged segments.
fn trouble(state: &State) -> Option<String> {
    let bad = doctor::health_for_maintenance(&state.facts)
        .into_iter()
        .find(|it| it.state != finding::State::Good)?;
    Some(format!("{}: {}", bad.check, bad.found))
}

/// The state after `time`, with the traffic meanwhile: the new records of a partition times their average size.
fn measured(cluster: &mut Cluster, time: Duration) -> Result<State, Failure> {
    let offsets = |cluster: &mut Cluster, at| -> BTreeMap<Place, i64> {
        let brokers: Vec<i32> = cluster.brokers.keys().copied().collect();
        survey::offsets(cluster, &brokers, |_| true, at)
    };
    cluster.refresh(None)?;
    let began = Instant::now();
    let before = offsets(cluster, survey::END);
    thread::sleep(time);
    // A broker closes connections that are idle for long. The next call then opens another.
    let mut state = crate::client::until(cluster.timeout, || State::read(cluster))?;
    let damaged = state.leave_out_damaged();
    if !damaged.is_empty() {
        eprintln!(
            "These partitions have a damaged replica, and are not moved: {}",
            names(&damaged)
        );
    }
    let seconds = began.elapsed().as_secs_f64();
    let ends = offsets(cluster, survey::END);
    let starts = offsets(cluster, survey::LOCAL_START);
    for (place, partition) in state.places.iter().zip(&mut state.partitions) {
        if let [Some(start), Some(before), Some(end)] =
            [&starts, &before, &ends].map(|it| it.get(place))
        {
            let record_bytes = partition.bytes as f64 / (end - start).max(1) as f64;
            partition.traffic = ((end - before) as f64 * record_bytes / seconds) as u64;
        }
    }
    Ok(state)
}
