//! S9, S10, S11: brokers lose their power. Each has a file system of its own.

use std::thread::sleep;
use std::time::{Duration, Instant};

use anyhow::{Context, ensure};
use flowstone_wire::ErrorCode;

use super::single::{self, Acks};
use super::{
    LEDGER, admin, brisk, ending, goes_on, load, load_placed, plan, start, start_loaded, without,
};
use crate::client::cluster::live_brokers;
use crate::client::{Placement, delete_topic};
use crate::load::Plan;
use crate::probe::metric;
use crate::stage::{FileSystem, Kind, Layout, Network, PATIENCE, Stage};

const DISK_BYTES: u64 = 512 << 20;
/// A topic that is acknowledged before it is flushed.
const WEAK: &str = "weak";
/// How long a partition is watched that must have no leader.
const WATCHED_FOR: Duration = Duration::from_secs(3);

fn on_disks(stage: &Stage, mut layout: Layout) -> anyhow::Result<Layout> {
    for &id in &layout.brokers {
        let folder = stage.folder().join(format!("node-{id}"));
        layout.disks.insert(id, FileSystem::make(&folder, Kind::Ext4, DISK_BYTES)?);
    }
    Ok(layout)
}

fn durability(mode: &str) -> Vec<(&'static str, String)> {
    vec![("flowstone.durability", mode.to_owned())]
}

/// S9: with a topic in each durability mode.
pub fn of_one(stage: &mut Stage) -> anyhow::Result<()> {
    let mut cluster = start(stage, on_disks(stage, Layout::separate())?)?;
    let mut loads = Vec::new();
    for mode in ["flushed", "written", "memory"] {
        loads.push(load(&mut cluster, Plan { configs: durability(mode), ..plan(mode, 3) })?);
    }
    for round in 0..stage.rounds(2, 4) {
        let leader = admin::leader(&mut cluster, "memory", &[])?;
        let lost = if round % 2 == 0 { leader } else { *stage.random.pick(&cluster.broker_ids()) };
        sleep(Duration::from_millis(stage.random.between(200, 1_500)));
        cluster.cut_power(&[lost])?;
        // Else it is back before the controller has missed it.
        if round % 4 >= 2 {
            loads.iter().try_for_each(|load| goes_on(load).map(drop))?;
        }
        cluster.start(&[lost])?;
        admin::whole(&mut cluster)?;
        loads.iter().try_for_each(|load| goes_on(load).map(drop))?;
        stage.count("power cuts", 1);
    }
    ending::judge(stage, cluster, loads)
}

/// S10: the load's topic is flushed. Another one is only written, and may lose its end.
pub fn of_all(stage: &mut Stage) -> anyhow::Result<()> {
    let (mut cluster, load) = start_loaded(stage, on_disks(stage, brisk(Layout::combined()))?)?;
    let placement = Placement::Spread { partitions: 1, replicas: 3 };
    admin::create(&mut cluster, WEAK, &placement, &durability("written"))?;
    let all = cluster.ids();
    for round in 0..stage.rounds(1, 3) {
        sleep(Duration::from_millis(stage.random.between(0, 1_000)));
        let mut acknowledged = Vec::new();
        for number in 0..20 {
            let offset =
                single::write(&mut cluster, WEAK, &format!("{round}/{number}"), Acks::All)?;
            acknowledged.push((offset as usize, Instant::now()));
        }
        let before = single::read(&mut cluster, WEAK)?;
        let cut = Instant::now();
        cluster.cut_power(&all)?;
        stage.at_most("seconds to ready", cluster.start(&all)?.as_secs_f64());
        goes_on(&load)?;
        admin::whole(&mut cluster)?;
        single::write(&mut cluster, WEAK, &format!("{round}/after"), Acks::All)?;
        let after = single::read(&mut cluster, WEAK)?;
        let kept = before.iter().zip(&after).take_while(|(before, after)| before == after).count();
        let newest = before.last().context("nothing was read")?.epoch;
        ensure!(
            after[kept..].iter().all(|record| record.epoch > newest),
            "{WEAK}-0 has other records from offset {kept} on, in no new leader epoch: {:?}",
            &after[kept..]
        );
        stage.count("written, not flushed, and lost", (before.len() - kept) as u64);
        if let Some((_, at)) = acknowledged.iter().find(|(offset, _)| *offset >= kept) {
            stage.at_most("oldest of these in its round, s", (cut - *at).as_secs_f64());
        }
        stage.count("power cuts", 1);
    }
    ending::judge(stage, cluster, [load])
}

/// S10 with the paths that a light load does not take: medium writes that change their route, zero-copy fetch, and followers
/// with fetch sessions.
pub fn at_full_load(stage: &mut Stage) -> anyhow::Result<()> {
    cut_at_full_load(stage, Layout::combined()).map(drop)
}

/// The same with 16 shards, between which the partitions move all the time.
pub fn during_moves(stage: &mut Stage) -> anyhow::Result<()> {
    let layout =
        Layout::combined().set("flowstone.shards", "16").set("flowstone.shard.placement", "random");
    ensure!(cut_at_full_load(stage, layout)? > 0, "no partition has changed its shard");
    Ok(())
}

/// Returns how many partitions had changed their shard on the nodes that lost their power.
fn cut_at_full_load(stage: &mut Stage, layout: Layout) -> anyhow::Result<u64> {
    const BUSY: &str = "busy";
    let mut moves = 0;
    let layout = brisk(layout)
        .set("flowstone.memory.bytes", &(256 << 20).to_string())
        .set("log.retention.check.interval.ms", "300")
        .set("log.segment.delete.delay.ms", "0");
    let (mut cluster, light) = start_loaded(stage, on_disks(stage, layout)?)?;
    admin::create(&mut cluster, "quiet", &Placement::Spread { partitions: 90, replicas: 3 }, &[])?;
    let configs =
        vec![("segment.bytes", (2 << 20).to_string()), ("retention.bytes", (8 << 20).to_string())];
    let medium = Plan { configs, value_bytes_max: 8_000, pause: Duration::ZERO, ..plan(BUSY, 9) };
    let busy = load(&mut cluster, medium)?;
    let all = cluster.ids();
    for round in 0..stage.rounds(2, 10) {
        sleep(Duration::from_millis(stage.random.between(200, 3_000)));
        let lost = if round % 2 == 0 { vec![*stage.random.pick(&all)] } else { all.clone() };
        for &id in &lost {
            let count = |name| metric(cluster.metrics(id), name).map(|value| value as u64);
            moves += count("flowstone_shard_partition_moves_total")?;
            stage.count("changes of the route", count("flowstone_commit_route_switches_total")?);
            stage.count(
                "bytes spliced",
                count(r#"flowstone_fetch_sent_bytes_total{way="splice"}"#)?,
            );
        }
        cluster.cut_power(&lost)?;
        cluster.start(&lost)?;
        admin::whole(&mut cluster)?;
        goes_on(&busy)?;
        stage.count("power cuts", 1);
    }
    stage.count("records acknowledged", busy.verdict()?.acknowledged);
    // Retention leaves its replicas with different starts, so their files cannot be compared.
    admin::ask(&mut cluster, "the deletion of the busy topic", |client| {
        match delete_topic(client, BUSY) {
            Err(error) if error.is(ErrorCode::UnknownTopicOrPartition) => Ok(()),
            answer => anyhow::bail!("the last answer was {answer:?}"),
        }
    })?;
    stage.count("moves between shards", moves);
    ending::judge(stage, cluster, [light]).map(|()| moves)
}

/// S11: the story of KIP-966, in `memory` mode, so that the last replica does lose records.
pub fn of_last_replica(stage: &mut Stage) -> anyhow::Result<()> {
    let mut layout = on_disks(stage, brisk(Layout::separate()))?;
    layout.network = Some(Network::new(&[1, 2, 3, 4, 5, 6])?);
    let mut cluster = start(stage, layout)?;
    let plan = Plan { configs: durability("memory"), ..plan(LEDGER, 1) };
    let load = load_placed(&mut cluster, &Placement::On(vec![vec![4, 5, 6]]), plan)?;
    let all = cluster.ids();
    for _ in 0..stage.rounds(1, 1) {
        let last = admin::leader(&mut cluster, LEDGER, &[])?;
        let followers = without(&cluster.broker_ids(), &[last]);
        let stale = *stage.random.pick(&followers);
        let eligible = without(&followers, &[stale])[0];
        cluster.network().cut(&[stale], &without(&all, &[stale]))?;
        admin::isr_is(&mut cluster, last, LEDGER, &[last, eligible])?;
        load.wait_for_more(200, PATIENCE)?;
        cluster.network().cut(&[eligible], &without(&all, &[eligible]))?;
        admin::isr_is(&mut cluster, last, LEDGER, &[last])?;
        cluster.cut_power(&[last])?;
        // Both replicas that lack committed records come back. The one that has them does not.
        cluster.network().cut_only(&[eligible], &without(&all, &[eligible]))?;
        cluster.start(&[last])?;
        cluster.until("the stale replica to be back", |cluster| {
            let live = live_brokers(&mut admin::connect(cluster, last)?)?;
            ensure!(admin::same(&live, &[last, stale]), "the brokers are {live:?}");
            Ok(())
        })?;
        let until = Instant::now() + WATCHED_FOR;
        while Instant::now() < until {
            let told = admin::of_topic(&mut admin::connect(&cluster, last)?, LEDGER)?;
            ensure!(
                told[0].leader.is_none(),
                "only broker {eligible} has all records, but: {told:?}"
            );
            sleep(Duration::from_millis(50));
        }
        cluster.network().heal()?;
        stage.at_most("seconds to writes with the eligible replica", goes_on(&load)?.as_secs_f64());
        admin::whole(&mut cluster)?;
        stage.count("power cuts", 1);
    }
    ending::judge(stage, cluster, [load])
}
