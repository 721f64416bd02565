//! S4, S5: a leader or the active controller stands still, and goes on as if nothing had happened.

use std::thread::sleep;
use std::time::{Duration, Instant};

use anyhow::ensure;
use flowstone_wire::ErrorCode;
use flowstone_wire::messages::ProduceRequest;

use super::changes::Changes;
use super::single::{self, Acks, Promised};
use super::{LEDGER, SESSION, admin, brisk, ending, goes_on, start_loaded};
use crate::client::{Client, PRODUCE_VERSION, Placement, Wanted, fetch_in_epoch, produced};
use crate::stage::{Layout, PATIENCE, Stage};

const PROBE: &str = "probe";
/// The value of records that only a deposed leader is sent.
const TO_ZOMBIE: &str = "to the old leader";
/// The first pauses of a leader, in seconds: above a session, below it, about as long. Later ones take 1 to 60.
const PAUSES: [u64; 3] = [6, 1, 3];
const CONTROLLER_PAUSE: Duration = Duration::from_secs(30);

/// S4.
pub fn leader(stage: &mut Stage) -> anyhow::Result<()> {
    let (mut cluster, load) = start_loaded(stage, brisk(Layout::separate()))?;
    admin::create(&mut cluster, PROBE, &Placement::Spread { partitions: 1, replicas: 3 }, &[])?;
    let mut promised = Promised::new(PROBE);
    for round in 0..stage.rounds(1, 3) as usize {
        let seconds = PAUSES.get(round).copied().unwrap_or_else(|| stage.random.between(1, 61));
        let pause = Duration::from_secs(seconds);
        let leader = admin::leader(&mut cluster, LEDGER, &[])?;
        admin::make_leader(&mut cluster, PROBE, leader)?;
        let epoch = admin::state(&cluster, PROBE)?.epoch;
        promised.write(&mut cluster)?;
        let mut stale = Client::connect(cluster.brokers[&leader], PATIENCE)?;
        single::send(&mut stale, PROBE, "before the pause", Acks::All)?;
        cluster.freeze(&[leader])?;
        let until = Instant::now() + pause;
        let mut sent = Vec::new();
        if pause >= 2 * SESSION {
            admin::leader(&mut cluster, PROBE, &[leader])?;
            promised.write(&mut cluster)?;
            goes_on(&load)?;
            let wanted = Wanted { partition: 0, offset: 0, bytes_max: 1, wait: Duration::ZERO };
            let code =
                fetch_in_epoch(&mut single::to_leader(&cluster, PROBE)?, PROBE, wanted, epoch)?
                    .code;
            ensure!(code == ErrorCode::FencedLeaderEpoch, "a fetch in the old epoch gets {code}");
            // They wait in its socket, and it reads them before it hears of the new leader.
            for _ in 0..3 {
                sent.push(
                    stale.send(PRODUCE_VERSION, &single::request(PROBE, TO_ZOMBIE, Acks::All))?,
                );
            }
        }
        sleep(until.saturating_duration_since(Instant::now()));
        cluster.thaw(&[leader])?;
        for number in sent {
            let answer = produced(&stale.receive::<ProduceRequest>(PRODUCE_VERSION, number)?);
            ensure!(
                answer.code != ErrorCode::None,
                "broker {leader} was fenced, and acknowledged: {answer:?}"
            );
            stage.count("produces that a deposed leader refused", 1);
        }
        admin::whole(&mut cluster)?;
        goes_on(&load)?;
        let log = promised.check(&mut cluster)?;
        ensure!(
            log.iter().all(|it| it.value != TO_ZOMBIE),
            "a deposed leader's record is in the log"
        );
        stage.at_most("longest gap, s", load.take_longest_gap().as_secs_f64());
        stage.count("pauses", 1);
    }
    ending::judge(stage, cluster, [load])
}

/// S5: one round in four is a pause, the others are kills.
pub fn controller(stage: &mut Stage) -> anyhow::Result<()> {
    let (mut cluster, load) = start_loaded(stage, Layout::separate())?;
    let changes = Changes::begin(&cluster);
    for round in 0..stage.rounds(1, 4) {
        changes.wait_for(&mut cluster, 3)?;
        let active = admin::active_controller(&mut cluster, &[])?;
        let began = Instant::now();
        let is_pause = round % 4 == 1;
        if is_pause {
            cluster.freeze(&[active])?;
        } else {
            cluster.kill(&[active])?;
        }
        admin::active_controller(&mut cluster, &[active])?;
        stage.at_most("seconds to another active controller", began.elapsed().as_secs_f64());
        changes.wait_for(&mut cluster, 3)?;
        if is_pause {
            sleep(CONTROLLER_PAUSE.saturating_sub(began.elapsed()));
            cluster.thaw(&[active])?;
        } else {
            cluster.start(&[active])?;
        }
        admin::voters_follow(&mut cluster)?;
        goes_on(&load)?;
        stage.at_most("longest gap, s", load.take_longest_gap().as_secs_f64());
        stage.count(if is_pause { "pauses" } else { "kills" }, 1);
    }
    stage.count("topics", changes.end(&mut cluster)?);
    ending::judge(stage, cluster, [load])
}
