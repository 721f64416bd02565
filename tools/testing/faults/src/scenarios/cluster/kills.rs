//! S1, S2, S3: nodes are killed or stopped, and started again. All time-outs are the defaults.

use std::thread::sleep;
use std::time::Duration;

use anyhow::{Context, ensure};
use flowstone_wire::ErrorCode;

use super::{LEDGER, admin, ending, goes_on, start_loaded, without};
use crate::client::cluster::partitions;
use crate::stage::{Layout, Stage};

/// The longest time without an acknowledgement when a leader is killed.
const KILLED_GAP_MAX: Duration = Duration::from_secs(5);
/// From the start of all nodes until all are ready. The logs are small.
const READY_MAX: Duration = Duration::from_secs(5);

/// S1.
pub fn leader(stage: &mut Stage) -> anyhow::Result<()> {
    let (mut cluster, load) = start_loaded(stage, Layout::separate())?;
    for _ in 0..stage.rounds(2, 6) {
        let whole = admin::whole(&mut cluster)?;
        let leader = stage.random.pick(&whole[LEDGER]).leader.context("no leader")?;
        sleep(Duration::from_millis(stage.random.between(0, 2_000)));
        cluster.kill(&[leader])?;
        // Sometimes it is back before the controller has missed it.
        if !stage.random.one_in(3) {
            goes_on(&load)?;
        }
        cluster.start(&[leader])?;
        admin::whole(&mut cluster)?;
        goes_on(&load)?;
        stage.within("longest gap, s", load.take_longest_gap(), KILLED_GAP_MAX);
        stage.count("kills", 1);
    }
    ending::judge(stage, cluster, [load])
}

/// S2.
pub fn all(stage: &mut Stage) -> anyhow::Result<()> {
    let (mut cluster, load) = start_loaded(stage, Layout::combined())?;
    let all = cluster.ids();
    for _ in 0..stage.rounds(1, 4) {
        sleep(Duration::from_millis(stage.random.between(0, 1_500)));
        cluster.kill(&all)?;
        let ready = cluster.start(&all)?;
        stage.within("seconds to ready", ready, READY_MAX);
        stage.at_most("seconds to writes after that", goes_on(&load)?.as_secs_f64());
        // Else the next kill meets replicas that still catch up.
        if !stage.random.one_in(3) {
            admin::whole(&mut cluster)?;
        }
        stage.count("kills", 1);
    }
    ending::judge(stage, cluster, [load])
}

/// S3 with three controllers and three brokers.
pub fn rolling(stage: &mut Stage) -> anyhow::Result<()> {
    roll(stage, Layout::separate())
}

/// S3 with three combined nodes.
pub fn rolling_combined(stage: &mut Stage) -> anyhow::Result<()> {
    roll(stage, Layout::combined())
}

fn roll(stage: &mut Stage, layout: Layout) -> anyhow::Result<()> {
    let (mut cluster, load) = start_loaded(stage, layout)?;
    for _ in 0..stage.rounds(1, 2) {
        let active = admin::active_controller(&mut cluster, &[])?;
        for id in [without(&cluster.ids(), &[active]), vec![active]].concat() {
            cluster.stop(&[id])?;
            // Read at once: the controller would also take the partitions from a broker that is gone.
            let other = without(&cluster.broker_ids(), &[id])[0];
            let told = partitions(&mut admin::connect(&cluster, other)?, None)?;
            let kept = told.values().flatten().filter(|state| state.leader == Some(id)).count();
            ensure!(kept == 0, "broker {id} has stopped and still leads {kept} partitions");
            goes_on(&load)?;
            cluster.start(&[id])?;
            admin::whole(&mut cluster)?;
            if cluster.controllers.contains_key(&id) {
                admin::voters_follow(&mut cluster)?;
            }
            stage.at_most("longest gap, s", load.take_longest_gap().as_secs_f64());
            // This one only sends a producer to the new leader.
            let moved = format!("produce: {}", ErrorCode::NotLeaderOrFollower);
            let mut errors = load.refusals();
            errors.retain(|error| error.starts_with("produce") && *error != moved);
            ensure!(errors.is_empty(), "at the restart of node {id}: {errors:?}");
            stage.count("restarts", 1);
        }
    }
    ending::judge(stage, cluster, [load])
}
