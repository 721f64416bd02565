//! On a slow drive, a batch waits for the drive once: not for earlier writes, a roll, or the creation of a file.

use std::cell::RefCell;
use std::path::Path;
use std::rc::Rc;
use std::time::Duration;

use crate::common::*;
use flowstone_log::journal::{FRAME_ALIGN_BYTES, Frame};
use flowstone_log::names;
use flowstone_runtime::sim::{Control, DiskFaults, DiskOperation, MachineId, Rng, World};
use flowstone_runtime::{deadline, fs, now, sleep, spawn, wall_clock};
use flowstone_store::{Log, LogConfig, LogDir, StorageError, Store, gather};
use flowstone_types::{Offset, Uuid};

const DATA: &str = "/data";
/// The latency of each request to the drive. A write to a segment and its flush are two requests.
const L: Duration = Duration::from_millis(2);

type Opened = (Log, Rc<Ear>);

/// Requests take from `least` to `most`. If those differ, requests overtake each other.
fn drive(least: Duration, most: Duration) -> DiskFaults {
    DiskFaults { latency: (least, most), sync_latency: (least, most), ..DiskFaults::default() }
}

/// Appends the next batch of a log. Returns its wait in multiples of L.
async fn write((log, ear): &Opened, bytes: usize) -> f64 {
    let began = now();
    let end = log.log_end().0;
    append(log, batch(end as u64, bytes));
    ear.until_durable(end + 1).await;
    now().since(began).div_duration_f64(L)
}

/// A store whose journal is in use, and has measured the drive.
async fn warm_store(journal_bytes: u64) -> Store {
    let (_, store) = store_with(Path::new(DATA), |it| it.journal_bytes = journal_bytes).await;
    let log = open_at(&store, "warm", 0, LogConfig::default()).await;
    while store.usage().commits.journaled < 10 {
        write(&log, 10).await;
    }
    store
}

async fn open_all(store: &Store, count: i32, segment_bytes: u32) -> Vec<Opened> {
    let config = LogConfig { segment_bytes, ..LogConfig::default() };
    let open = |index| {
        let store = store.clone();
        let config = config.clone();
        async move { open_at(&store, "topic", index, config).await }
    };
    gather((0..count).collect(), open).await
}

fn percentile(mut waits: Vec<f64>, percent: usize) -> f64 {
    waits.sort_by(f64::total_cmp);
    waits[(waits.len() - 1) * percent / 100]
}

/// The waits of five producers that each send `count` batches, one at a time, to these logs in turn.
async fn five_in_flight(logs: &[Opened], bytes: usize, count: usize) -> Vec<f64> {
    let produce = |producer: usize| {
        let logs = logs.to_vec();
        async move {
            let mut waits = Vec::new();
            let mut rng = Rng::new(producer as u64);
            for log in logs.iter().cycle().skip(producer).take(count) {
                sleep(L / 100 * rng.below(20) as u32).await; // The network.
                waits.push(write(log, bytes).await);
            }
            waits
        }
    };
    gather((0..5).collect(), produce).await.concat()
}

#[test]
fn five_requests_in_flight_do_not_wait_for_each_other() {
    for (logs, bytes, count, budget) in
        [(1, 15_000, 60, 1.2), (3, 15_000, 60, 1.2), (3, 300_000, 12, 4.0), (1, 300_000, 12, 4.0)]
    {
        live_in(1, move |control, machine| async move {
            control.set_disk_faults(machine, drive(L, L));
            let store = warm_store(1 << 30).await;
            let logs = open_all(&store, logs, 1 << 30).await;
            five_in_flight(&logs, bytes, count).await;
            let median = percentile(five_in_flight(&logs, bytes, count).await, 50);
            println!("{} logs, {bytes} bytes: {median:.2} L", logs.len());
            assert!(median <= budget, "{} logs, {bytes} bytes: {median} L", logs.len());
        });
    }
}

#[test]
fn a_fast_drive_has_one_write_of_the_journal_in_flight() {
    live_in(1, |control, machine| async move {
        control.set_disk_faults(machine, drive(L / 20, L / 20));
        let store = warm_store(1 << 30).await;
        let logs = open_all(&store, 1, 1 << 30).await;
        write(&logs[0], 100).await;
        sleep(10 * L).await;
        five_in_flight(&logs, 10, 20).await;
        assert_eq!(store.usage().commits.overlapped, 0);
    });
}

#[test]
fn the_first_write_of_a_partition_waits_for_the_drive_once() {
    live_in(1, |control, machine| async move {
        control.set_disk_faults(machine, drive(L, L));
        let store = warm_store(1 << 30).await;
        let mut waits = Vec::new();
        for log in open_all(&store, 9, 1 << 30).await {
            waits.push(write(&log, 1_000).await);
        }
        let median = percentile(waits, 50);
        println!("first write: {median:.2} L");
        assert!(median <= 1.1, "{median} L");
    });
}

/// Segments of this size have no jitter, so all roll for the same request.
#[test]
fn a_request_does_not_wait_while_100_segments_roll() {
    live_in(1, |control, machine| async move {
        control.set_disk_faults(machine, drive(L, L));
        let store = warm_store(1 << 30).await;
        // The journal grows to what the load needs.
        let burst = open_at(&store, "burst", 0, LogConfig::default()).await;
        while file_bytes(Path::new(DATA), names::JOURNAL).await < 8 << 20 {
            write(&burst, 100_000).await;
        }
        let logs = open_all(&store, 100, 12_000).await;
        let waits = Rc::new(RefCell::new(Vec::new()));
        for _ in 0..50 {
            let logs = logs.clone();
            let waits = waits.clone();
            spawn(async move {
                // As for a produce request, all batches are appended in one turn.
                let began = now();
                let next = |(log, _): &Opened| append(log, batch(log.log_end().0 as u64, 200));
                let all: Vec<_> = logs.iter().map(next).collect();
                for ((_, ear), appended) in logs.iter().zip(all) {
                    ear.until_durable(appended.last_offset.0 + 1).await;
                }
                waits.borrow_mut().push(now().since(began).div_duration_f64(L));
            });
            sleep(10 * L).await;
        }
        assert!(logs.iter().all(|(log, _)| log.segment_count() == 2));
        let longest = percentile(waits.take(), 100);
        println!("rolls: {longest:.2} L");
        assert!(longest <= 2.0, "{longest} L"); // The simulated disk does some writes in two steps.
    });
}

#[test]
fn evenly_loaded_partitions_do_not_roll_together() {
    const SEGMENT_BYTES: u32 = (1 << 20) + 1;
    live_in(1, |_, _| async {
        let (_, store) = store_in(Path::new(DATA)).await;
        let logs = open_all(&store, 8, SEGMENT_BYTES).await;
        let mut sizes = Vec::new();
        for log in &logs {
            write(log, 900_000).await;
            while log.0.segment_count() == 1 {
                sizes.push(log.0.size());
                append(&log.0, batch(0, 2_000));
            }
            sizes.push(0);
        }
        let mut ends: Vec<u64> = sizes.windows(2).filter(|it| it[1] == 0).map(|it| it[0]).collect();
        ends.sort_unstable();
        ends.dedup();
        let limit = u64::from(SEGMENT_BYTES);
        assert!(ends.len() >= 6 && ends[ends.len() - 1] <= limit, "{ends:?}");
        assert!(ends[0] > limit / 8 * 7 - 2_100, "{ends:?}");
    });
}

/// Three new logs roll often, and the journal changes its file. A mark holds how many batches of each log are acknowledged.
#[test]
fn no_power_cut_takes_an_acknowledged_batch_from_overlapping_writes_or_new_segments() {
    for seed in 0..2 {
        let moments = {
            let world = World::new(seed);
            let control = world.control();
            let machine = world.machine("node");
            live_on(&world, machine, move || {
                let control = control.clone();
                async move {
                    control.set_disk_faults(machine, drive(L / 4, 2 * L));
                    let store = warm_store(1 << 20).await;
                    let logs = open_all(&store, 3, 4_000).await;
                    let ears: Vec<_> = logs.iter().map(|(_, ear)| ear.clone()).collect();
                    let marker = control.clone();
                    control.after_each_step(move || {
                        let ends = ears.iter().map(|ear| ear.durable.get() as u8).chain([0; 5]);
                        let ends = ends.collect::<Vec<_>>().try_into().unwrap();
                        marker.mark(machine, u64::from_le_bytes(ends));
                    });
                    control.record_some(machine, 60);
                    five_in_flight(&logs, 500, if seed == 0 { 6 } else { 24 }).await;
                    assert!(store.usage().commits.overlapped > 5);
                }
            });
            world.recorded(machine)
        };
        let mut rng = Rng::new(seed);
        for moment in moments {
            for image in endings(&moment, &mut rng).into_iter().step_by(2) {
                let world = World::new(seed);
                let machine = world.machine("node");
                world.insert_disk(machine, &image);
                let acknowledged = moment.mark.to_le_bytes();
                live_on(&world, machine, move || async move {
                    let (_, store) = store_in(Path::new(DATA)).await;
                    for ((log, _), end) in open_all(&store, 3, 4_000).await.iter().zip(acknowledged)
                    {
                        let found = numbers(&read_all(log, 1 << 20).await);
                        assert!(found.len() >= end.into(), "{end} were acknowledged: {found:?}");
                        assert!(found.iter().copied().eq(0..found.len() as u64), "{found:?}");
                    }
                });
            }
        }
    }
}

/// Runs `life`, cuts the power so that all is lost that was not flushed, and runs `check`.
fn after_a_power_cut(
    life: impl AsyncFn(Control, MachineId) + Copy + 'static,
    check: impl AsyncFn() + Copy + 'static,
) {
    let image = {
        let world = World::new(1);
        let control = world.control();
        let machine = world.machine("node");
        live_on(&world, machine, move || {
            let control = control.clone();
            async move { life(control, machine).await }
        });
        let image = world.image(machine);
        image.answered(&vec![0; image.questions().len()], None)
    };
    let world = World::new(1);
    let machine = world.machine("node");
    world.insert_disk(machine, &image);
    live_on(&world, machine, move || async move { check().await });
}

#[test]
fn a_replay_creates_a_new_partition_but_not_a_deleted_one() {
    after_a_power_cut(
        async |control, machine| {
            let store = warm_store(1 << 30).await;
            let deleted = open_at(&store, "deleted", 5, LogConfig::default()).await;
            write(&deleted, 100).await;
            store.delete(deleted.0).await.unwrap();
            let new = open(&store, LogConfig::default()).await;
            control.hang(machine, "topic-0/");
            for _ in 0..3 {
                write(&new, 100).await;
            }
            assert_eq!(numbers(&read_all(&new.0, 1 << 20).await), [0, 1, 2]);
        },
        async || {
            let (_, store) = store_in(Path::new(DATA)).await;
            assert!(!fs::exists(&Path::new(DATA).join("deleted-5")).await.unwrap());
            let (log, _) = open(&store, LogConfig::default()).await;
            assert_eq!(numbers(&read_all(&log, 1 << 20).await), [0, 1, 2]);
        },
    );
}

/// Each batch is the first one of its segment.
#[test]
fn a_replay_does_not_create_a_segment_that_retention_has_deleted() {
    after_a_power_cut(
        async |_, _| {
            let store = warm_store(1 << 30).await;
            let log = open_all(&store, 1, 1_000).await.remove(0);
            for _ in 0..3 {
                write(&log, 700).await;
                sleep(100 * L).await;
            }
            log.0.advance_log_start(Offset(2)).await.unwrap();
            store.retain(wall_clock()).await;
            fs::sync_dir(&log.0.path()).await.unwrap();
        },
        async || {
            let (_, store) = store_in(Path::new(DATA)).await;
            let (log, _) = open(&store, LogConfig::default()).await;
            assert_eq!(log.segment_count(), 1);
            assert_eq!(numbers(&read_all(&log, 1 << 20).await), [2]);
        },
    );
}

#[test]
fn on_a_volume_that_is_nearly_full_a_first_batch_waits_for_its_space() {
    live_in(1, |control, machine| async move {
        control.set_capacity(machine, Some(48 << 20));
        let store = warm_store(1 << 30).await;
        let log = open(&store, LogConfig::default()).await;
        control.hang(machine, "topic-0/");
        assert!(deadline(now().after(500 * L), write(&log, 100)).await.is_none());
    });
}

/// Another program has taken the space since the last measurement.
#[test]
fn an_acknowledged_batch_reaches_its_segment_once_a_full_disk_has_space() {
    live_in(1, |control, machine| async move {
        let store = warm_store(1 << 30).await;
        let log = open(&store, LogConfig::default()).await;
        control.fail_next(machine, DiskOperation::Space, "topic-0/", 30);
        write(&log, 100).await;
        log.1.until(|ear| ear.stalled.get()).await;
        assert_eq!(numbers(&read_all(&log.0, 1 << 20).await), [0]);
        while log.0.takes().is_err() {
            sleep(100 * L).await;
        }
        write(&log, 100).await;
        store.shutdown().await.unwrap();
        assert_eq!(file_bytes(Path::new(DATA), names::JOURNAL).await, 0);
        let (_, store) = store_in(Path::new(DATA)).await;
        let (log, _) = open(&store, LogConfig::default()).await;
        assert_eq!(numbers(&read_all(&log, 1 << 20).await), [0, 1]);
    });
}

/// The later writes succeed, but a replay would end before them.
#[test]
fn writes_behind_one_that_found_no_space_are_repeated_in_their_segments() {
    after_a_power_cut(
        async |control, machine| {
            control.set_disk_faults(machine, drive(L, L));
            let store = warm_store(1 << 30).await;
            let logs = open_all(&store, 3, 1 << 30).await;
            five_in_flight(&logs, 10, 15).await;
            control.fail_next(machine, DiskOperation::Space, names::JOURNAL, 1);
            five_in_flight(&logs, 10, 3).await;
        },
        async || {
            let (_, store) = store_in(Path::new(DATA)).await;
            for (log, _) in open_all(&store, 3, 1 << 30).await {
                assert_eq!(numbers(&read_all(&log, 1 << 20).await), (0..30).collect::<Vec<_>>());
            }
        },
    );
}

#[test]
fn damage_to_the_last_overlapping_writes_is_not_taken_for_a_torn_write() {
    live_in(1, |control, machine| async move {
        control.set_disk_faults(machine, drive(L, L));
        let store = warm_store(1 << 30).await;
        let (log, _) = open(&store, LogConfig::default()).await;
        for number in 0..3 {
            append(&log, batch(number, 10));
            sleep(L / 3).await;
        }
        sleep(50 * L).await;
        let of_log = |(path, bytes): (_, Vec<u8>)| {
            let is_of_log = |frame: Frame| frame.entries.iter().any(|it| it.topic == "topic");
            let mut places = (0..bytes.len()).step_by(FRAME_ALIGN_BYTES);
            Some((path, places.find(|at| Frame::parse(&bytes[*at..]).is_some_and(is_of_log))?))
        };
        let (path, at) = control.files(machine).into_iter().find_map(of_log).unwrap();
        control.corrupt(machine, &path, at as u64, b"damage");
        let opened = LogDir::open(DATA, Uuid(77)).await;
        assert!(matches!(opened, Err(StorageError::DamagedJournal { .. })));
    });
}
