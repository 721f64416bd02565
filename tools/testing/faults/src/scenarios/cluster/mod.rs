//! Scenarios of several nodes. Each starts a cluster and a load, does its faults, and ends with [`ending::judge`].

mod admin;
mod changes;
mod disks;
mod ending;
mod epochs;
mod kills;
mod many;
mod moves;
mod network;
mod pauses;
mod peers;
mod power;
mod single;
mod table;
mod voters;

use std::time::Duration;

pub use table::SCENARIOS;

use crate::client::Placement;
use crate::load::{Identity, Load, Plan};
use crate::stage::{Cluster, Layout, PATIENCE, Stage};

/// The topic of the usual load.
const LEDGER: &str = "ledger";
const LEDGER_PARTITIONS: i32 = 6;
/// `broker.session.timeout.ms` of a [`brisk`] cluster.
const SESSION: Duration = Duration::from_secs(3);
/// Its `replica.lag.time.max.ms`.
const LAG_MAX: Duration = Duration::from_secs(4);

/// With short time-outs, for scenarios that wait for many of them.
fn brisk(layout: Layout) -> Layout {
    layout
        .set("broker.session.timeout.ms", &SESSION.as_millis().to_string())
        .set("broker.heartbeat.interval.ms", "500")
        .set("replica.lag.time.max.ms", &LAG_MAX.as_millis().to_string())
}

/// A light load: one idempotent producer for each partition, and readers that commit.
fn plan(topic: &str, partitions: i32) -> Plan {
    Plan {
        topic: topic.to_owned(),
        partitions,
        producers: partitions as u32,
        identity: Identity::Idempotent,
        pause: Duration::from_millis(40),
        answer_within: Duration::from_secs(2),
        ..Plan::default()
    }
}

/// Starts all nodes but the spare controllers.
fn start(stage: &Stage, layout: Layout) -> anyhow::Result<Cluster> {
    let spares = layout.spares.clone();
    let mut cluster = stage.cluster(layout)?;
    cluster.start(&without(&cluster.ids(), &spares))?;
    admin::whole(&mut cluster)?;
    Ok(cluster)
}

/// The same, with the usual load.
fn start_loaded(stage: &Stage, layout: Layout) -> anyhow::Result<(Cluster, Load)> {
    let mut cluster = start(stage, layout)?;
    let load = load(&mut cluster, plan(LEDGER, LEDGER_PARTITIONS))?;
    Ok((cluster, load))
}

/// Makes the plan's topic with three replicas. Returns once each partition is written and read.
fn load(cluster: &mut Cluster, plan: Plan) -> anyhow::Result<Load> {
    load_placed(cluster, &Placement::Spread { partitions: plan.partitions, replicas: 3 }, plan)
}

/// The same with any replicas.
fn load_placed(cluster: &mut Cluster, placement: &Placement, plan: Plan) -> anyhow::Result<Load> {
    admin::create(cluster, &plan.topic, placement, &plan.configs)?;
    admin::create_offsets_topic(cluster)?;
    let load = Load::follow(&cluster.brokers, plan);
    goes_on(&load)?;
    load.take_longest_gap();
    load.forget_refusals();
    Ok(load)
}

/// Waits until each partition is written and read again. Returns how long that took.
fn goes_on(load: &Load) -> anyhow::Result<Duration> {
    Ok(load.wait_for_all(PATIENCE)? + load.wait_for_reads(PATIENCE)?)
}

fn without(all: &[i32], these: &[i32]) -> Vec<i32> {
    all.iter().copied().filter(|id| !these.contains(id)).collect()
}
