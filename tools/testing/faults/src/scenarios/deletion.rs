//! S30 on one node: SIGKILL while a large topic is deleted. Nothing of it stays.

use std::fs;
use std::time::{Duration, Instant};

use anyhow::ensure;

use super::{directory, known};
use crate::client::{Client, MUCH_WITHIN, create_topic, delete_topic, topic_names};
use crate::load::{Load, Plan};
use crate::stage::{Launch, Stage};

const PARTITIONS: i32 = 500;
const ROUNDS: (u32, u32) = (1, 2);

/// See the file.
pub fn killed(stage: &mut Stage) -> anyhow::Result<()> {
    let mut launch = stage.launch("data");
    launch.set("log.segment.delete.delay.ms", "500").set("offsets.topic.num.partitions", "1");
    let mut daemon = launch.start()?;
    // What is not deleted loses nothing.
    let load = Load::start(launch.address(), Plan::default())?;
    for round in 0..stage.rounds(ROUNDS.0, ROUNDS.1) {
        let topic = format!("deleted-{round}");
        let mut client = Client::connect(launch.address(), MUCH_WITHIN)?;
        create_topic(&mut client, &topic, PARTITIONS, &[])?;
        for partition in 0..PARTITIONS {
            known::fill(&mut client, &topic, partition, 1)?;
        }
        let name = topic.clone();
        let deleting = std::thread::spawn(move || delete_topic(&mut client, &name));
        let left = some_are_gone(&launch, &topic)?;
        daemon.kill()?;
        let answer = deleting.join().expect("no panic");
        daemon = launch.start()?;
        let mut client = Client::connect(launch.address(), MUCH_WITHIN)?;
        let there = topic_names(&mut client)?.iter().any(|(name, _)| *name == topic);
        if there {
            // Nobody was told that it is deleted: it is asked for again.
            ensure!(answer.is_err(), "{topic} was deleted, and is back");
            delete_topic(&mut client, &topic)?;
        }
        directory::holds_nothing_else(&launch)?;
        stage.count("directories left by the kill", left);
    }
    stage.count("records acknowledged", load.verdict()?.acknowledged);
    let status = daemon.stop()?;
    ensure!(status.success(), "the daemon ended with {status}");
    Ok(())
}

/// Waits until the first directories of the topic have gone or have another name; how many have not.
fn some_are_gone(launch: &Launch, topic: &str) -> anyhow::Result<u64> {
    let until = Instant::now() + MUCH_WITHIN;
    loop {
        let names = fs::read_dir(launch.data())?.flatten().map(|entry| entry.file_name());
        let own = names.filter(|name| {
            let name = name.to_string_lossy();
            name.starts_with(topic) && !name.contains('.')
        });
        let left = own.count() as u64;
        if left < PARTITIONS as u64 {
            return Ok(left);
        }
        ensure!(Instant::now() < until, "the deletion of {topic} does not begin");
        std::thread::sleep(Duration::from_micros(100));
    }
}
