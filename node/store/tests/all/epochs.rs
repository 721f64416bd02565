//! Which leader epoch ended where, after crashes: what OffsetForLeaderEpoch answers is what the batches say.

use std::path::{Path, PathBuf};
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use crate::common::*;
use flowstone_batch::Origin;
use flowstone_log::names;
use flowstone_runtime::sim::{Image, Rng, World};
use flowstone_runtime::{fs, sleep, wall_clock};
use flowstone_store::{Log, LogConfig, LogSpec, Store, Whereabouts};
use flowstone_types::{LeaderEpoch, Offset, PartitionId};

const DATA: &str = "/data";

fn config() -> LogConfig {
    LogConfig { segment_bytes: 8_000, file_delete_delay_ms: 0, ..LogConfig::default() }
}

async fn open_in(store: &Store, epoch: i32, config: LogConfig) -> (Log, Rc<Ear>) {
    let ear = Rc::new(Ear::default());
    let spec = LogSpec {
        topic: "topic".into(),
        id: PartitionId { topic: TOPIC, index: 0 },
        config: Arc::new(config),
        leader_epoch: LeaderEpoch(epoch),
        whereabouts: Whereabouts::Untold,
    };
    let log = store.open(spec, ear.clone()).await.unwrap();
    ear.durable.set(log.durable_end().0);
    (log, ear)
}

async fn fill(log: &Log, ear: &Ear, epoch: i32, count: i64) {
    for _ in 0..count {
        let end = log.log_end().0;
        let batch = batch(end as u64, 600);
        log.append(batch, Origin::Client, LeaderEpoch(epoch), wall_clock()).unwrap();
        ear.until_durable(end + 1).await;
    }
}

/// Compares what the log says of each epoch with its batches. `next` is the leader's epoch now, without a batch.
async fn check(log: &Log, next: i32, why: &str) {
    let bytes = read_all(log, 1 << 20).await;
    let batches: Vec<(i32, i64)> = flowstone_batch::batches(&bytes)
        .map(|found| found.unwrap().1)
        .map(|header| (header.leader_epoch.0, header.base_offset.0))
        .collect();
    for (epoch, _) in &batches {
        let later = batches.iter().find(|(other, _)| other > epoch).map(|(_, start)| *start);
        let expected = (LeaderEpoch(*epoch), Offset(later.unwrap_or(log.log_end().0)));
        assert_eq!(log.epoch_end_offset(LeaderEpoch(*epoch)), expected, "{why}, epoch {epoch}");
    }
    assert_eq!(log.latest_epoch(), Some(LeaderEpoch(next)), "{why}");
}

fn check_on(image: &Image, next: i32, why: String) {
    let world = World::new(1);
    let machine = world.machine("node");
    world.insert_disk(machine, image);
    live_on(&world, machine, move || {
        let why = why.clone();
        async move {
            let (_, store) = store_in(Path::new(DATA)).await;
            let (log, _) = open_in(&store, next, config()).await;
            check(&log, next, &why).await;
        }
    });
}

/// Three lives, each with an epoch of its own that begins within a segment; the last one is cut at every moment.
#[test]
fn whatever_the_crash_epochs_end_where_the_batches_say() {
    let world = World::new(5);
    let machine = world.machine("node");
    let control = world.control();
    for epoch in 0..3 {
        let control = control.clone();
        live_on(&world, machine, move || {
            let control = control.clone();
            async move {
                let (dir, store) = store_in(Path::new(DATA)).await;
                let (log, ear) = open_in(&store, epoch, config()).await;
                if epoch == 2 {
                    control.record(machine);
                }
                fill(&log, &ear, epoch, 13).await;
                sleep(Duration::from_secs(1)).await;
                if epoch == 0 {
                    store.shutdown().await.unwrap();
                    dir.close(-1).await.unwrap();
                }
            }
        });
    }
    let moments = world.recorded(machine);
    drop(world); // Another one begins.
    let mut rng = Rng::new(7);
    for (number, moment) in moments.iter().enumerate() {
        let kill = std::iter::once(moment.image());
        for (way, image) in kill.chain(endings(moment, &mut rng)).enumerate() {
            check_on(&image, 3, format!("moment {number} of {}, way {way}", moments.len()));
        }
    }
}

/// A build that believed the first segment without reading it left such a checkpoint behind: epoch 1 began in that
/// segment, and is said to begin with a later one.
#[test]
fn a_checkpoint_that_lacks_the_epochs_of_a_segment_is_completed() {
    // Few batches of it, or several segments of them.
    for (cleanly, count) in [(false, 8), (true, 8), (false, 50), (true, 50)] {
        let world = World::new(6);
        let machine = world.machine("node");
        for epoch in 0..2 {
            live_on(&world, machine, move || async move {
                let (dir, store) = store_in(Path::new(DATA)).await;
                let (log, ear) = open_in(&store, epoch, config()).await;
                fill(&log, &ear, epoch, if epoch == 0 { 8 } else { count }).await;
                sleep(Duration::from_secs(1)).await;
                if cleanly || epoch == 0 {
                    store.shutdown().await.unwrap();
                    dir.close(-1).await.unwrap();
                }
            });
        }
        let files = world.files(machine);
        let second = files.keys().rfind(|path| path.extension().is_some_and(|end| end == "log"));
        let second = second.unwrap().file_stem().unwrap().to_string_lossy().into_owned();
        let second: i64 = second.parse().unwrap();
        assert!(second > 8, "epoch 1 began before it");
        let checkpoint = PathBuf::from(format!("{DATA}/topic-0/{}", names::EPOCHS));
        live_on(&world, machine, move || {
            let path = checkpoint.clone();
            let text = format!("0\n2\n0 0\n1 {second}\n");
            async move { fs::write_atomic(&path, text.into_bytes()).await.unwrap() }
        });
        let image = world.image(machine);
        drop(world); // Another one begins.
        check_on(&image, 2, format!("cleanly: {cleanly}, {count} batches"));
    }
}

/// One flipped bit turns the digit 0 into 8.
#[test]
fn an_epoch_that_no_batch_has_is_corrected_after_a_clean_stop() {
    for count in [2, 20] {
        let world = World::new(6);
        let machine = world.machine("node");
        live_on(&world, machine, move || async move {
            let (dir, store) = store_in(Path::new(DATA)).await;
            let (log, ear) = open_in(&store, 0, config()).await;
            fill(&log, &ear, 0, count).await;
            store.shutdown().await.unwrap();
            dir.close(-1).await.unwrap();
            let path = PathBuf::from(format!("{DATA}/topic-0/{}", names::EPOCHS));
            fs::write_atomic(&path, b"0\n1\n8 0\n".to_vec()).await.unwrap();
        });
        let image = world.image(machine);
        drop(world);
        check_on(&image, 1, format!("{count} batches"));
    }
}

#[test]
fn a_checkpoint_that_was_deleted_after_a_clean_stop_is_rebuilt() {
    // In one segment, or in several.
    for count in [2, 20] {
        let world = World::new(6);
        let machine = world.machine("node");
        live_on(&world, machine, move || async move {
            let (dir, store) = store_in(Path::new(DATA)).await;
            let (log, ear) = open_in(&store, 1, config()).await;
            for epoch in 1..4 {
                fill(&log, &ear, epoch, count).await;
            }
            store.shutdown().await.unwrap();
            dir.close(-1).await.unwrap();
            fs::remove_file(&log.path().join(names::EPOCHS)).await.unwrap();
        });
        let image = world.image(machine);
        drop(world); // Another one begins.
        check_on(&image, 4, format!("{count} batches an epoch"));
    }
}

/// A stop gives up a log whose recovery is under way. The marker of that stop must not speak for it: its epochs are not stored.
#[test]
fn a_recovery_that_a_stop_overtakes_is_done_again() {
    for micros in (0..20_000).step_by(500) {
        let world = World::new(micros);
        let machine = world.machine("node");
        live_on(&world, machine, || async {
            let (_, store) = store_in(Path::new(DATA)).await;
            let (log, ear) = open_in(&store, 1, config()).await;
            fill(&log, &ear, 1, 2).await;
            fill(&log, &ear, 2, 2).await;
        });
        world.crash(machine);
        live_on(&world, machine, move || async move {
            let (dir, store) = store_in(Path::new(DATA)).await;
            let opening = store.clone();
            let (told, ended) = flowstone_runtime::local::oneshot();
            flowstone_runtime::spawn(async move {
                let _ = try_open(&opening, "topic", 0, config()).await;
                let _ = told.send(());
            });
            sleep(Duration::from_micros(micros)).await;
            store.shutdown().await.unwrap();
            ended.await;
            dir.close(-1).await.unwrap();
        });
        let image = world.image(machine);
        drop(world); // Another one begins.
        check_on(&image, 3, format!("stopped after {micros} us"));
    }
}
