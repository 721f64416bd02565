//! The indexes of a sealed segment: those of all of it, whatever crash came before.
//!
//! A clean stop stores the indexes of the active segment, which grows on after the start. Until the
//! segment ends and is stored again, the old files are there, and lack what came later.

use std::cell::Cell;
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::rc::Rc;
use std::time::Duration;

use crate::common::*;
use flowstone_runtime::sim::{DiskOperation, Image, MachineId, Rng, World};
use flowstone_runtime::{File, OpenOptions, fs, sleep, spawn, wall_clock};
use flowstone_store::{Log, LogConfig, StorageError};
use flowstone_types::{Offset, Timestamp};

const DATA: &str = "/data";
const MINUTE_MS: i64 = 60_000;
/// When simulated worlds begin.
const BEGIN_MS: i64 = 1_763_683_200_000;
/// Batches that a clean stop ends with, batches when the first segment is nearly full, and in the end.
const STOPPED: i64 = 10;
const NEARLY_FULL: i64 = 25;
const COUNT: i64 = 36;
/// The first segment, without its kind.
const FIRST: &str = "/data/topic-0/00000000000000000000";

fn config() -> LogConfig {
    LogConfig {
        segment_bytes: 20_000,
        index_interval_bytes: 1_000,
        retention_ms: 60 * MINUTE_MS,
        file_delete_delay_ms: 0,
        ..LogConfig::default()
    }
}

/// What was written before the clean stop is too old to be kept; what came after it is not.
fn time_of(number: i64) -> Timestamp {
    let age = if number < STOPPED { 180 } else { 10 };
    Timestamp(BEGIN_MS - age * MINUTE_MS + number)
}

async fn fill(log: &Log, ear: &Ear, to: i64) {
    for number in log.log_end().0..to {
        append(log, batch_of(number as u64, 600, time_of(number).0));
        ear.until_durable(number + 1).await;
    }
}

/// Starts on a disk: each record is found by its time, none that is young expires, and a clean stop leaves the indexes
/// of sealed segments as they were built. Returns those, and the log's end.
fn look(image: &Image, acknowledged: i64, why: &str) -> (i64, BTreeMap<PathBuf, Vec<u8>>) {
    let world = World::new(1);
    let machine = world.machine("node");
    world.insert_disk(machine, image);
    let ends = Rc::new(Cell::new(0));
    let why = Rc::<str>::from(why);
    let place = ends.clone();
    live_on(&world, machine, move || {
        let place = place.clone();
        let why = why.clone();
        async move {
            let (dir, store) = store_in(Path::new(DATA)).await;
            let (log, _) = open(&store, config()).await;
            let end = log.log_end();
            assert!(end >= Offset(acknowledged), "{why}: {end}");
            for number in 0..end.0 {
                let found = log.offset_for_timestamp(time_of(number), end).await.unwrap();
                let found = found.map(|(offset, ..)| offset);
                assert_eq!(found, Some(Offset(number)), "{why}: by its time");
            }
            store.tick(wall_clock()).await;
            if end.0 > STOPPED {
                assert_eq!(log.log_start(), Offset::ZERO, "{why}: retention took young records");
            }
            place.set(end.0);
            store.shutdown().await.unwrap();
            dir.close(-1).await.unwrap();
        }
    });
    (ends.get(), indexes(&world, machine))
}

/// The index files of the sealed segments.
fn indexes(world: &World, machine: MachineId) -> BTreeMap<PathBuf, Vec<u8>> {
    let mut files = world.files(machine);
    let is = |path: &Path, kinds: &[&str]| {
        path.extension().is_some_and(|end| kinds.iter().any(|kind| end == *kind))
    };
    let active = files.keys().rfind(|path| is(path, &["log"])).unwrap().file_stem().unwrap();
    let active = active.to_owned();
    files.retain(|path, _| {
        is(path, &["index", "timeindex"]) && path.file_stem() != Some(active.as_os_str())
    });
    files
}

/// Writes the first batches, and stops cleanly.
async fn begin() {
    let (dir, store) = store_in(Path::new(DATA)).await;
    let (log, ear) = open(&store, config()).await;
    fill(&log, &ear, STOPPED).await;
    store.shutdown().await.unwrap();
    dir.close(-1).await.unwrap();
}

#[test]
fn those_of_a_clean_stop_are_not_believed_once_their_segment_has_grown() {
    let world = World::new(3);
    let machine = world.machine("node");
    live_on(&world, machine, begin);
    let control = world.control();
    live_on(&world, machine, move || {
        let control = control.clone();
        async move {
            let (_, store) = store_in(Path::new(DATA)).await;
            let (log, ear) = open(&store, config()).await;
            fill(&log, &ear, NEARLY_FULL).await;
            assert!(store.usage().commits.journaled > 0);
            control.record(machine);
            for end in NEARLY_FULL..COUNT {
                control.mark(machine, end as u64);
                fill(&log, &ear, end + 1).await;
            }
            control.mark(machine, COUNT as u64);
            sleep(Duration::from_secs(1)).await;
            assert_eq!(log.segment_count(), 2);
        }
    });
    let uncut = world.image(machine);
    let moments = world.recorded(machine);
    drop(world); // Another one begins.
    let (end, expected) = look(&uncut, COUNT, "uncut");
    assert_eq!((end, expected.len()), (COUNT, 2));
    let mut rng = Rng::new(7);
    for (number, moment) in moments.iter().enumerate() {
        let kill = std::iter::once(moment.image());
        for (way, image) in kill.chain(endings(moment, &mut rng)).enumerate() {
            let why = format!("moment {number} of {}, way {way}", moments.len());
            let (_, found) = look(&image, moment.mark as i64, &why);
            for (path, bytes) in found {
                assert!(bytes == expected[&path], "{why}: {} differs", path.display());
            }
        }
    }
}

/// Builds that believed such indexes after a crash left them behind for good, and files that were never cut to their
/// batches.
#[test]
fn those_that_end_before_their_segment_are_built_again() {
    let world = World::new(4);
    let machine = world.machine("node");
    live_on(&world, machine, begin);
    let kinds = ["index", "timeindex"].map(|kind| PathBuf::from(format!("{FIRST}.{kind}")));
    let old = kinds.map(|path| (world.files(machine)[&path].clone(), path));
    live_on(&world, machine, move || {
        let old = old.clone();
        async move {
            let (dir, store) = store_in(Path::new(DATA)).await;
            let (log, ear) = open(&store, config()).await;
            fill(&log, &ear, COUNT).await;
            store.shutdown().await.unwrap();
            dir.close(-1).await.unwrap();
            for (bytes, path) in old {
                fs::write_atomic(&path, bytes).await.unwrap();
            }
            let options = OpenOptions { write: true, ..OpenOptions::default() };
            let segment = File::open(format!("{FIRST}.log").as_ref(), options).await.unwrap();
            segment.set_len(segment.len().await.unwrap() + 10_000).await.unwrap();
        }
    });
    let image = world.image(machine);
    drop(world); // Another one begins.
    look(&image, COUNT, "after a clean stop");
}

/// Several readers come upon a damaged index at once: one builds it again, and all are served.
#[test]
fn readers_who_find_a_damaged_index_together_are_all_served() {
    for seed in 0..30 {
        let world = World::new(seed);
        let machine = world.machine("node");
        live_on(&world, machine, || async {
            let (dir, store) = store_in(Path::new(DATA)).await;
            let (log, ear) = open(&store, config()).await;
            fill(&log, &ear, COUNT).await;
            store.shutdown().await.unwrap();
            dir.close(-1).await.unwrap();
            fs::write_atomic(format!("{FIRST}.index").as_ref(), vec![7; 8]).await.unwrap();
        });
        live_on(&world, machine, || async {
            let (_, store) = store_in(Path::new(DATA)).await;
            let (log, _) = open(&store, config()).await;
            let served = Rc::new(Cell::new(0));
            for number in 1..9 {
                let log = log.clone();
                let served = served.clone();
                spawn(async move {
                    let read = log.read(Offset(number), Offset(COUNT), 1, true).await.unwrap();
                    assert_eq!(numbers(&read.parts.concat()), [number as u64]);
                    served.set(served.get() + 1);
                });
            }
            sleep(Duration::from_secs(1)).await;
            assert_eq!(served.get(), 8);
        });
    }
}

/// Segments ended on a full disk, where there was no space for their indexes, before the process was killed.
#[test]
fn a_full_disk_keeps_no_log_from_opening_and_no_segment_from_expiring() {
    let world = World::new(9);
    let machine = world.machine("node");
    let full = world.control();
    live_on(&world, machine, move || {
        let full = full.clone();
        async move {
            let (_, store) = store_in(Path::new(DATA)).await;
            full.fail_next(machine, DiskOperation::Space, "index", u32::MAX);
            let (log, ear) = open(&store, config()).await;
            fill(&log, &ear, 3 * COUNT).await;
        }
    });
    let full = world.control();
    live_on(&world, machine, move || {
        let full = full.clone();
        async move {
            let (_, store) = store_in(Path::new(DATA)).await;
            full.fail_next(machine, DiskOperation::Space, "index", u32::MAX);
            let small = LogConfig { retention_bytes: 40_000, ..config() };
            let (log, ear) = open(&store, small).await;
            assert_eq!((log.log_start(), log.log_end()), (Offset::ZERO, Offset(3 * COUNT)));
            assert_eq!(numbers(&read_all(&log, 5_000).await).len() as i64, 3 * COUNT);
            sleep(Duration::from_secs(1)).await;
            store.tick(wall_clock()).await;
            assert!(log.log_start() > Offset::ZERO, "makes room");
            fill(&log, &ear, 4 * COUNT).await;
        }
    });
    live_on(&world, machine, || async {
        let (dir, store) = store_in(Path::new(DATA)).await;
        let (log, _) = open(&store, config()).await;
        assert_eq!(log.log_end(), Offset(4 * COUNT));
        store.shutdown().await.unwrap();
        dir.close(-1).await.unwrap();
    });
    assert!(indexes(&world, machine).len() >= 2, "there is space for them");
}

/// A segment that waits for space to be stored was flushed before: damage to it is told, and cuts nothing.
#[test]
fn damage_in_a_segment_that_is_not_stored_yet_is_no_torn_tail() {
    let world = World::new(11);
    let machine = world.machine("node");
    let full = world.control();
    live_on(&world, machine, move || {
        let full = full.clone();
        async move {
            let (_, store) = store_with(Path::new(DATA), |config| config.journal_bytes = 0).await;
            full.fail_next(machine, DiskOperation::Space, "index", u32::MAX);
            let (log, ear) = open(&store, config()).await;
            fill(&log, &ear, COUNT).await;
            sleep(Duration::from_secs(1)).await;
            store.tick(wall_clock()).await;
        }
    });
    world.corrupt(machine, format!("{FIRST}.log").as_ref(), 5_000, &[0; 8]);
    live_on(&world, machine, || async {
        let (_, store) = store_in(Path::new(DATA)).await;
        let refused = try_open(&store, "topic", 0, config()).await.err();
        assert!(matches!(refused, Some(StorageError::DamagedLog { .. })), "{refused:?}");
    });
}

/// A damaged index cannot be stored anew where there is no space: its segment is read, and expires, all the same.
#[test]
fn a_full_disk_keeps_no_segment_with_a_damaged_index() {
    let world = World::new(10);
    let machine = world.machine("node");
    live_on(&world, machine, || async {
        let (dir, store) = store_in(Path::new(DATA)).await;
        let (log, ear) = open(&store, config()).await;
        fill(&log, &ear, 2 * COUNT).await;
        store.shutdown().await.unwrap();
        dir.close(-1).await.unwrap();
        fs::write_atomic(format!("{FIRST}.index").as_ref(), vec![7; 8]).await.unwrap();
    });
    let full = world.control();
    live_on(&world, machine, move || {
        let full = full.clone();
        async move {
            let (_, store) = store_in(Path::new(DATA)).await;
            full.fail_next(machine, DiskOperation::Space, "index", u32::MAX);
            let (log, _) = open(&store, config()).await;
            let read = log.read(Offset(5), Offset(COUNT), 1, true).await.unwrap();
            assert_eq!(numbers(&read.parts.concat()), [5]);
            drop(store);
        }
    });
    let full = world.control();
    live_on(&world, machine, move || {
        let full = full.clone();
        async move {
            let (_, store) = store_in(Path::new(DATA)).await;
            full.fail_next(machine, DiskOperation::Space, "index", u32::MAX);
            let (log, _) = open(&store, LogConfig { retention_ms: MINUTE_MS, ..config() }).await;
            store.tick(wall_clock()).await;
            assert!(log.log_start() > Offset::ZERO, "makes room");
        }
    });
}

/// Neither the index nor the batches of the first segment can be read: it goes by the time of its file.
#[test]
fn a_damaged_segment_expires() {
    let world = World::new(12);
    let machine = world.machine("node");
    live_on(&world, machine, || async {
        let (dir, store) = store_in(Path::new(DATA)).await;
        let (log, ear) = open(&store, config()).await;
        fill(&log, &ear, COUNT).await;
        store.shutdown().await.unwrap();
        dir.close(-1).await.unwrap();
        fs::write_atomic(format!("{FIRST}.index").as_ref(), vec![7; 8]).await.unwrap();
    });
    world.corrupt(machine, format!("{FIRST}.log").as_ref(), 5_000, &[0; 8]);
    live_on(&world, machine, || async {
        let (_, store) = store_in(Path::new(DATA)).await;
        let (log, _) = open(&store, config()).await;
        store.tick(wall_clock()).await;
        assert_eq!(log.log_start(), Offset::ZERO, "its file is new");
        sleep(Duration::from_hours(2)).await;
        store.tick(wall_clock()).await;
        assert!(log.log_start() > Offset::ZERO);
    });
}

/// After a kill in the midst of it, no segment that is left lacks its indexes: with it, all behind it would be read again.
#[test]
fn retention_leaves_no_segment_without_its_indexes() {
    let world = World::new(13);
    let machine = world.machine("node");
    let control = world.control();
    live_on(&world, machine, move || {
        let control = control.clone();
        async move {
            let (_, store) = store_in(Path::new(DATA)).await;
            let (log, ear) = open(&store, LogConfig { retention_bytes: 1, ..config() }).await;
            fill(&log, &ear, 3 * COUNT).await;
            sleep(Duration::from_secs(1)).await;
            control.record(machine);
            store.tick(wall_clock()).await;
            assert!(log.log_start() > Offset::ZERO);
        }
    });
    for moment in world.recorded(machine) {
        let files = moment.image().files();
        let logs: Vec<_> =
            files.keys().filter(|path| path.extension().is_some_and(|end| end == "log")).collect();
        for sealed in &logs[..logs.len() - 1] {
            assert!(files.contains_key(&sealed.with_extension("index")), "{}", sealed.display());
        }
    }
}

/// Where the batches of the first segment start.
fn starts(world: &World, machine: MachineId) -> Vec<u32> {
    let bytes = &world.files(machine)[Path::new(&format!("{FIRST}.log"))];
    let batches = flowstone_batch::batches(bytes).map_while(Result::ok);
    batches.map(|(position, ..)| position as u32).collect()
}

/// Up to 4.0.0, Kafka's followers noted one entry for all batches that they appended at once: the last offset of the last
/// one, where the first one starts.
#[test]
fn those_of_a_kafka_follower_serve_a_log_that_goes_on_and_one_that_is_truncated() {
    const APPENDED: i64 = 300;
    let large = || LogConfig { segment_bytes: 400_000, ..config() };
    let world = World::new(14);
    let machine = world.machine("node");
    let entry = |starts: &[u32]| [APPENDED as u32 - 1, starts[1]].map(u32::to_be_bytes).concat();
    live_on(&world, machine, move || async move {
        let (dir, store) = store_in(Path::new(DATA)).await;
        let (log, ear) = open(&store, large()).await;
        fill(&log, &ear, APPENDED).await;
        store.shutdown().await.unwrap();
        dir.close(-1).await.unwrap();
    });
    for (to, end) in [(1_000, APPENDED), (250, 250), (100, 100)] {
        let index = entry(&starts(&world, machine));
        live_on(&world, machine, move || {
            let index = index.clone();
            async move {
                fs::write_atomic(format!("{FIRST}.index").as_ref(), index).await.unwrap();
                let (dir, store) = store_in(Path::new(DATA)).await;
                let (log, ear) = open(&store, large()).await;
                log.truncate(Offset(to)).await.unwrap();
                assert_eq!(log.log_end(), Offset(end));
                ear.durable.set(end);
                fill(&log, &ear, 1_000).await;
                assert!(log.segment_count() > 1);
                let all = numbers(&read_all(&log, 5_000).await);
                assert!(all.into_iter().eq(0..1_000));
                store.shutdown().await.unwrap();
                dir.close(-1).await.unwrap();
            }
        });
    }
}
