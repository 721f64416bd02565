//! S19, S20: a broker's disk is another one than before, or is slow.

use std::fs;
use std::path::Path;
use std::thread::sleep;
use std::time::{Duration, Instant};

use anyhow::ensure;

use super::{
    LAG_MAX, LEDGER, admin, brisk, ending, goes_on, load_placed, plan, start, start_loaded, without,
};
use crate::client::Placement;
use crate::load::Load;
use crate::probe::p99_holds;
use crate::stage::{Cluster, FileSystem, Kind, Layout, PATIENCE, Stage, run};

const DISK_BYTES: u64 = 256 << 20;
/// The broker with the slow disk.
const SLOW: i32 = 6;
const WRITE_TAKES: Duration = Duration::from_millis(200);
/// In the first round, and in all later ones.
const HANGS_FOR: [Duration; 2] = [Duration::from_secs(15), Duration::from_mins(1)];
/// How long latencies are gathered for one p99.
const MEASURED_FOR: Duration = Duration::from_secs(4);
/// From the end of `replica.lag.time.max.ms` until brokers tell the new ISR. Like Kafka's, a leader looks for followers
/// that lag every half of that time.
const NOTICED_WITHIN: Duration = Duration::from_millis(LAG_MAX.as_millis() as u64 / 2 + 500);

/// S19: each round wipes a leader's disk, puts an old image back on one, and swaps the disks of two brokers.
pub fn replaced(stage: &mut Stage) -> anyhow::Result<()> {
    let (mut cluster, load) = start_loaded(stage, Layout::separate())?;
    let aside = stage.folder().join("aside");
    let data = |cluster: &Cluster, id: i32| cluster.launch(id).data().to_owned();
    let back = |cluster: &mut Cluster, ids: &[i32]| {
        cluster.start(ids)?;
        admin::whole(cluster)?;
        goes_on(&load)
    };
    for _ in 0..stage.rounds(1, 2) {
        let wiped = admin::leader(&mut cluster, LEDGER, &[])?;
        cluster.kill(&[wiped])?;
        fs::remove_dir_all(data(&cluster, wiped))?;
        fs::create_dir(data(&cluster, wiped))?;
        is_refused(&cluster, wiped, "format")?;
        cluster.format_again(wiped)?;
        back(&mut cluster, &[wiped])?;

        // The image is of a clean stop, so it claims to be whole.
        let restored = *stage.random.pick(&cluster.broker_ids());
        cluster.stop(&[restored])?;
        copy(&data(&cluster, restored), &aside)?;
        back(&mut cluster, &[restored])?;
        admin::make_leader(&mut cluster, LEDGER, restored)?;
        load.wait_for_more(500, PATIENCE)?;
        cluster.kill(&[restored])?;
        fs::remove_dir_all(data(&cluster, restored))?;
        fs::rename(&aside, data(&cluster, restored))?;
        back(&mut cluster, &[restored])?;

        let pair = without(&cluster.broker_ids(), &[restored]);
        cluster.kill(&pair)?;
        let one = data(&cluster, pair[0]);
        let other = data(&cluster, pair[1]);
        let swap = || {
            let moves = [(&one, &aside), (&other, &one), (&aside, &other)];
            moves.into_iter().try_for_each(|(from, to)| fs::rename(from, to))
        };
        swap()?;
        pair.iter().try_for_each(|id| is_refused(&cluster, *id, "node.id"))?;
        swap()?;
        back(&mut cluster, &pair)?;
        stage.count("disks replaced", 4);
    }
    ending::judge(stage, cluster, [load])
}

fn copy(from: &Path, to: &Path) -> anyhow::Result<()> {
    run("cp", &["-a", &from.display().to_string(), &to.display().to_string()]).map(drop)
}

fn is_refused(cluster: &Cluster, id: i32, naming: &str) -> anyhow::Result<()> {
    let (_, said) = cluster.launch(id).start_refused()?;
    ensure!(
        said.contains(naming),
        "broker {id} refuses to start, and does not name {naming}: {said}"
    );
    Ok(())
}

/// S20: the slow broker follows one topic. Another topic has the same leaders and shards, and no replica there.
pub fn slow(stage: &mut Stage) -> anyhow::Result<()> {
    // Kafka's timeouts, which also apply at the floor of an ISR.
    let mut layout = brisk(Layout::separate()).set("flowstone.silence.ms", "0");
    let folder = stage.folder().join(format!("node-{SLOW}"));
    layout.disks.insert(SLOW, FileSystem::make_failing(&folder, Kind::Ext4, DISK_BYTES, &[])?);
    let mut cluster = start(stage, layout)?;
    let mut on = |topic: &str, more: &[i32]| {
        let replicas = [[4, 5], [5, 4], [4, 5], [5, 4]].map(|healthy| [&healthy, more].concat());
        load_placed(&mut cluster, &Placement::On(replicas.to_vec()), plan(topic, 4))
    };
    let loads = [on(LEDGER, &[SLOW])?, on("beside", &[])?];
    sleep(MEASURED_FOR); // The first writes make files and journals.
    for round in 0..stage.rounds(1, 1) as usize {
        let before = p99s(&loads);
        cluster.disks[&SLOW].beneath().slow_down(WRITE_TAKES);
        // It keeps up within the lag time, so it stays in sync, and acks=all waits for it.
        let while_slow = p99s(&loads);
        cluster.disks[&SLOW].beneath().slow_down(Duration::ZERO);
        loads[0].wait_for_all(PATIENCE)?;

        let began = Instant::now();
        let hangs_for = HANGS_FOR[round.min(1)];
        cluster.disks[&SLOW].beneath().hang_until(began + hangs_for);
        admin::isr_is(&mut cluster, 4, LEDGER, &[4, 5])?;
        stage.within("seconds to leave the ISR", began.elapsed(), LAG_MAX + NOTICED_WITHIN);
        let while_waiting = loads[1].take_latencies().value_at_quantile(0.99);
        loads[0].wait_for_all(PATIENCE)?;
        let while_hanging = p99s(&loads);
        sleep(hangs_for.saturating_sub(began.elapsed()));
        admin::whole(&mut cluster)?;
        let after = p99s(&loads);

        stage.at_most("p99 before, ms", before[0] as f64 / 1e3);
        stage.at_most("p99 with the slow replica in sync, ms", while_slow[0] as f64 / 1e3);
        for (name, load, during) in [
            ("p99 beside the slow replica, ms", 1, while_slow[1]),
            ("p99 beside the hanging replica, ms", 1, while_waiting.max(while_hanging[1])),
            ("p99 without the hanging replica, ms", 0, while_hanging[0]),
        ] {
            stage.at_most(name, during as f64 / 1e3);
            if let Err(why) = p99_holds(before[load], during, after[load]) {
                stage.too_slow(format!("{name}: {why}"));
            }
        }
    }
    ending::judge(stage, cluster, loads)
}

/// Of the next seconds, in microseconds.
fn p99s(loads: &[Load; 2]) -> [u64; 2] {
    let take = || loads.each_ref().map(|load| load.take_latencies().value_at_quantile(0.99));
    take();
    sleep(MEASURED_FOR);
    take()
}
