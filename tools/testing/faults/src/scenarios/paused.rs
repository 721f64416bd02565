//! S4 on one node: the whole daemon stands still for longer than its groups' sessions, as in a move of its virtual machine.

use std::thread::sleep;
use std::time::Duration;

use anyhow::ensure;
use flowstone_wire::ErrorCode;
use rustix::process::Signal;

use crate::client::{ANSWER_WITHIN, Client, heartbeat_answer, join_group, send_heartbeat};
use crate::load::{Load, Plan};
use crate::stage::Stage;

const GROUPS: u32 = 30;
const SESSION: Duration = Duration::from_secs(4);
const PAUSED_FOR: Duration = Duration::from_secs(6);
const ROUNDS: (u32, u32) = (1, 2);

/// Every member's heartbeat has arrived when the daemon goes on: none has been silent.
pub fn groups_keep_members(stage: &mut Stage) -> anyhow::Result<()> {
    let mut launch = stage.launch("data");
    launch
        .set("group.min.session.timeout.ms", "1000")
        .set("group.initial.rebalance.delay.ms", "0")
        .set("offsets.topic.num.partitions", "4");
    let daemon = launch.start()?;
    let load = Load::start(daemon.address(), Plan::default())?;
    load.wait_for_more(100, ANSWER_WITHIN)?;
    for round in 0..stage.rounds(ROUNDS.0, ROUNDS.1) {
        let mut members = Vec::new();
        for number in 0..GROUPS {
            let mut client = Client::connect(daemon.address(), ANSWER_WITHIN)?;
            let who = join_group(&mut client, &format!("paused-{round}-{number}"), SESSION)?;
            members.push((client, who));
            // On a slow machine they join for longer than a session.
            for (client, who) in &mut members {
                let number = send_heartbeat(client, who)?;
                let code = heartbeat_answer(client, number)?;
                ensure!(code == ErrorCode::None, "a member is gone before the pause: {code}");
            }
        }
        daemon.freeze()?;
        let mut sent = Vec::new();
        for (client, who) in &mut members {
            sent.push(send_heartbeat(client, who)?);
        }
        sleep(PAUSED_FOR);
        daemon.signal(Signal::CONT)?;
        let mut answers = Vec::new();
        for ((client, _), number) in members.iter_mut().zip(sent) {
            answers.push(heartbeat_answer(client, number)?);
        }
        let lost = answers.iter().filter(|code| **code != ErrorCode::None).count();
        ensure!(lost == 0, "{lost} of {GROUPS} members are gone, whose heartbeats had arrived");
        stage.count("members kept", members.len() as u64);
        load.wait_for_more(100, ANSWER_WITHIN)?;
    }
    stage.count("records acknowledged", load.verdict()?.acknowledged);
    Ok(())
}
