//! S2 behind an orderly stop: a segment that grew and rolled after the start is killed before its indexes are stored.
//!
//! The stop left indexes that end where the log ended then. Whoever believes them takes the segment for an old one: retention
//! deletes records of a minute ago, and consumers that start by time miss some.

use std::thread::sleep;
use std::time::Duration;

use anyhow::{Context, ensure};
use bytes::Bytes;
use flowstone_batch::BatchBuilder;
use flowstone_types::{Offset, Timestamp};
use flowstone_wire::ErrorCode;
use flowstone_wire::messages::ProduceRequest;

use crate::client::{
    Client, EARLIEST, MUCH_WITHIN, PRODUCE_VERSION, create_topic, now, offset_for_time,
    produce_requests, produced_all,
};
use crate::stage::Stage;

const TOPIC: &str = "stale";
const PARTITIONS: i32 = 100;
/// The records before the stop are older than `retention.ms`, those behind it are not.
const AGE: Duration = Duration::from_hours(1);
const RETENTION: Duration = Duration::from_mins(30);
/// Eleven such batches fill a segment of 1 MiB; the twelfth rolls it.
const BATCH_BYTES: usize = 95_000;
const BATCHES: u32 = 12;
/// Partitions that a request writes to: all segments roll at about the same time.
const AT_ONCE: i32 = 10;
const ROUNDS: (u32, u32) = (1, 2);
/// Two looks of retention, and a margin.
const RETENTION_LOOKS: Duration = Duration::from_secs(3);

/// See the file.
pub fn is_not_believed(stage: &mut Stage) -> anyhow::Result<()> {
    for round in 0..stage.rounds(ROUNDS.0, ROUNDS.1) {
        let mut launch = stage.launch(&format!("data-{round}"));
        // Until the last start: the old records are to be there when the new ones come.
        launch.set("log.retention.check.interval.ms", "3600000");
        let daemon = launch.start()?;
        let mut client = Client::connect(launch.address(), MUCH_WITHIN)?;
        let configs = [
            ("segment.bytes", (1 << 20).to_string()),
            ("retention.ms", RETENTION.as_millis().to_string()),
        ];
        create_topic(&mut client, TOPIC, PARTITIONS, &configs)?;
        let old = Timestamp(now().0 - AGE.as_millis() as i64);
        write_all(&mut client, old, 100)?;
        let status = daemon.stop()?;
        ensure!(status.success(), "the daemon ended with {status}");

        let daemon = launch.start()?;
        let mut client = Client::connect(launch.address(), MUCH_WITHIN)?;
        let new = now();
        for _ in 0..BATCHES {
            write_all(&mut client, new, BATCH_BYTES)?;
        }
        sleep(Duration::from_millis(stage.random.between(0, 20)));
        daemon.kill()?;

        launch.set("log.retention.check.interval.ms", "1000");
        let daemon = launch.start()?;
        let mut client = Client::connect(launch.address(), MUCH_WITHIN)?;
        // The old record is at 0, the first new one behind it.
        all_are_at(&mut client, new.0, 1).context("records looked up by time")?;
        sleep(RETENTION_LOOKS);
        all_are_at(&mut client, EARLIEST, 0).context("starts of the logs, behind retention")?;
        daemon.kill()?;
        stage.count("segments killed while they were stored", PARTITIONS as u64);
    }
    Ok(())
}

/// One record to every partition.
fn write_all(client: &mut Client, time: Timestamp, bytes: usize) -> anyhow::Result<()> {
    let mut batch = BatchBuilder::new(Offset::ZERO);
    batch.push(time, None, Some(&vec![b's'; bytes]), &[]);
    let batch: Bytes = batch.build();
    let mut sent = Vec::new();
    for first in (0..PARTITIONS).step_by(AT_ONCE as usize) {
        let these = (first..first + AT_ONCE).map(|partition| (partition, batch.clone()));
        sent.push(client.send(PRODUCE_VERSION, &produce_requests(TOPIC, these))?);
    }
    for number in sent {
        let answers = produced_all(&client.receive::<ProduceRequest>(PRODUCE_VERSION, number)?);
        let refused = answers.iter().find(|answer| answer.code != ErrorCode::None);
        ensure!(refused.is_none(), "a produce was refused: {refused:?}");
    }
    Ok(())
}

fn all_are_at(client: &mut Client, time: i64, right: i64) -> anyhow::Result<()> {
    let mut wrong = Vec::new();
    for partition in 0..PARTITIONS {
        let found = offset_for_time(client, TOPIC, partition, time)?;
        if found != Ok(right) {
            wrong.push((partition, found));
        }
    }
    ensure!(wrong.is_empty(), "{} of {PARTITIONS} are not at {right}: {wrong:?}", wrong.len());
    Ok(())
}
