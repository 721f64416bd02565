//! Logs with `flowstone.durability=written`: they do not wait for the drive, and a power cut leaves a prefix of them.

use std::path::Path;
use std::rc::Rc;
use std::time::Duration;

use crate::common::*;
use flowstone_batch::{BatchBuilder, ControlType, EndTxnMarker};
use flowstone_log::{Marker, names};
use flowstone_runtime::sim::{Control, DiskFaults, DiskOperation, MachineId, World};
use flowstone_runtime::{deadline, now, sleep, wall_clock};
use flowstone_store::{Durability, Log, LogConfig};
use flowstone_types::{LeaderEpoch, Offset, ProducerId, Timestamp};

const DATA: &str = "/data";
const STALL: Duration = Duration::from_mins(1);
const SECOND: Duration = Duration::from_secs(1);

fn config(durability: Durability) -> LogConfig {
    LogConfig { durability, segment_bytes: 20_000, ..LogConfig::default() }
}

/// Appends batches of 3 KB, and waits for each acknowledgement.
async fn write((log, ear): &(Log, Rc<Ear>), count: usize) {
    for _ in 0..count {
        let last = append(log, batch(log.log_end().0 as u64, 3_000)).last_offset;
        ear.until_durable(last.0 + 1).await;
    }
}

fn stall_flushes(control: &Control, machine: MachineId) {
    let faults = DiskFaults { sync_latency: (STALL, STALL), ..DiskFaults::default() };
    control.set_disk_faults(machine, faults);
}

#[test]
fn no_acknowledgement_waits_for_a_roll_or_for_flushed_logs_on_a_stalled_drive() {
    for durability in [Durability::Written, Durability::Memory] {
        live_in(1, move |control, machine| async move {
            let (_, store) = store_with(Path::new(DATA), |it| it.waiting_bytes_max = 50_000).await;
            let weak = open_at(&store, "weak", 0, config(durability)).await;
            let (flushed, _) = open_at(&store, "flushed", 0, LogConfig::default()).await;
            write(&weak, 1).await;
            sleep(SECOND).await;
            stall_flushes(&control, machine);
            append(&flushed, batch(0, 300_000));
            assert!(!flushed.has_room() && weak.0.has_room());
            assert!(deadline(now().after(SECOND), write(&weak, 100)).await.is_some());
            sleep(SECOND).await;
            assert_eq!(store.usage().waiting_bytes as u64, flushed.size());
            assert_eq!((flushed.durable_end(), weak.0.segment_count()), (Offset(0), 17));
            assert_eq!(numbers(&read_all(&weak.0, 5_000).await), (0..101).collect::<Vec<_>>());
        });
    }
}

/// Five segments wait for their flush when the process ends. Returns the log's end after the next start.
fn end_after(seed: u64, end: fn(&Control, MachineId), next_mode: Durability) -> i64 {
    let world = World::new(seed);
    let machine = world.machine("node");
    let control = world.control();
    world.boot(machine, 1, move |_| {
        let control = control.clone();
        async move {
            let (_, store) = store_in(Path::new(DATA)).await;
            let opened = open(&store, config(Durability::Flushed)).await;
            write(&opened, 20).await;
            opened.0.reconfigure(config(Durability::Written).into());
            write(&opened, 1).await;
            sleep(SECOND).await;
            stall_flushes(&control, machine);
            write(&opened, 30).await;
            std::future::pending::<()>().await;
        }
    });
    world.run_for(10 * SECOND);
    end(&world, machine);
    world.set_disk_faults(machine, DiskFaults::default());
    let found = Rc::new(std::cell::Cell::new(0));
    let result = found.clone();
    live_on(&world, machine, move || {
        let found = found.clone();
        async move {
            let (_, store) = store_in(Path::new(DATA)).await;
            let (log, _) = open(&store, config(next_mode)).await;
            let end = log.log_end().0;
            let want: Vec<_> = (0..end as u64).collect();
            assert_eq!(numbers(&read_all(&log, 50_000).await), want, "seed {seed}");
            assert_eq!(file_bytes(&log.path(), names::UNFLUSHED).await, 0);
            found.set(end);
        }
    });
    result.get()
}

#[test]
fn a_kill_loses_nothing_of_segments_that_are_not_flushed() {
    assert_eq!(end_after(1, Control::crash, Durability::Written), 51);
}

#[test]
fn a_power_cut_leaves_a_prefix_with_all_flushed_batches() {
    for seed in 0..40 {
        let next_mode = [Durability::Written, Durability::Flushed][seed as usize % 2];
        assert!(end_after(seed, Control::power_loss, next_mode) >= 20);
    }
}

/// Appends a transaction marker at offset 5, as a leader or as a follower does.
fn append_marker(log: &Log, is_leader: bool) {
    let producer = ProducerId(7);
    let epoch = log.latest_epoch().unwrap();
    if is_leader {
        let marker = Marker {
            producer,
            epoch: 1,
            coordinator_epoch: 0,
            is_commit: false,
            bumps_epoch: true,
        };
        log.append_marker(&marker, epoch, wall_clock()).unwrap();
        return;
    }
    let mut batch = BatchBuilder::new(Offset(5)).producer(producer, 1, -1).transactional();
    let value = EndTxnMarker { coordinator_epoch: 0 }.value();
    batch.push_control(Timestamp(5), ControlType::Abort, &value);
    let mut bytes = batch.build().to_vec();
    flowstone_batch::stamp(&mut bytes, Offset(5), epoch);
    log.append_as_follower(bytes.into(), LeaderEpoch(i32::MAX), wall_clock()).unwrap();
}

#[test]
fn a_transaction_marker_is_acknowledged_only_when_a_power_cut_keeps_it() {
    for seed in 0..16 {
        let durability = [Durability::Written, Durability::Memory][seed as usize % 2];
        let world = World::new(seed);
        let machine = world.machine("node");
        let control = world.control();
        live_on(&world, machine, move || {
            let control = control.clone();
            async move {
                let (_, store) = store_in(Path::new(DATA)).await;
                let opened = open(&store, config(durability)).await;
                write(&opened, 5).await;
                sleep(SECOND).await;
                stall_flushes(&control, machine);
                append_marker(&opened.0, seed < 8);
                sleep(SECOND).await;
                assert_eq!(opened.0.durable_end(), Offset(5), "seed {seed}");
                opened.1.until_durable(6).await;
            }
        });
        world.power_loss(machine);
        world.set_disk_faults(machine, DiskFaults::default());
        live_on(&world, machine, move || async move {
            let (_, store) = store_in(Path::new(DATA)).await;
            let (log, _) = open(&store, config(durability)).await;
            assert_eq!(log.log_end(), Offset(6), "seed {seed}");
        });
    }
}

#[test]
fn a_restart_after_a_failed_writeback_opens_the_log_and_makes_its_batches_durable() {
    for seed in 0..10 {
        let world = World::new(seed);
        let machine = world.machine("node");
        let control = world.control();
        live_on(&world, machine, move || {
            let control = control.clone();
            async move {
                let (_, store) = store_in(Path::new(DATA)).await;
                let opened = open(&store, config(Durability::Written)).await;
                write(&opened, 5).await;
                sleep(SECOND).await;
                control.fail_next(machine, DiskOperation::Write, names::DISTRUSTED, 1);
                control.fail_next(machine, DiskOperation::Sync, ".log", 1);
                assert!(store.shutdown().await.is_err());
            }
        });
        for _ in 0..2 {
            live_on(&world, machine, || async {
                let (_, store) = store_in(Path::new(DATA)).await;
                let (log, _) = open(&store, config(Durability::Written)).await;
                assert_eq!(numbers(&read_all(&log, 50_000).await), [0, 1, 2, 3, 4]);
            });
            world.power_loss(machine);
        }
    }
}

#[test]
fn records_leave_the_cache_once_the_page_cache_has_them() {
    live_in(1, |_, _| async {
        let (_, store) = store_in(Path::new(DATA)).await;
        let config = LogConfig { durability: Durability::Written, ..LogConfig::default() };
        let opened = open(&store, config).await;
        write(&opened, 200).await;
        assert!(store.usage().tail_bytes <= 32 << 10, "{:?}", store.usage());
        opened.0.read(Offset(199), Offset(200), 1, true).await.unwrap();
        write(&opened, 200).await;
        assert!(opened.0.is_at_hand(Offset(200)), "a reader at the end is served from memory");
        sleep(SECOND).await;
        store.tick(wall_clock()).await;
        assert_eq!(store.usage().tail_bytes, 0);
    });
}

/// Each change happens inside a page, and after the log's last page has left its memory.
#[test]
fn a_log_changes_its_mode_on_real_files() {
    let folder = Folder::new("modes");
    live(&folder, |path| async move {
        let (dir, store) = store_in(&path).await;
        let opened = open(&store, config(Durability::Written)).await;
        for durability in [Durability::Flushed, Durability::Memory, Durability::Flushed] {
            write(&opened, 5).await;
            store.tick(wall_clock()).await;
            write(&opened, 5).await;
            opened.0.reconfigure(config(durability).into());
        }
        write(&opened, 1).await;
        store.shutdown().await.unwrap();
        dir.close(-1).await.unwrap();
    });
    let files = folder.files();
    assert!(files.iter().all(|(name, _)| name != names::UNFLUSHED));
    let is_log = |name: &str| Path::new(name).extension().is_some_and(|it| it == "log");
    let logs = files.into_iter().filter(|(name, _)| is_log(name));
    let bytes: Vec<u8> = logs.flat_map(|(_, bytes)| bytes).collect();
    assert_eq!(numbers(&bytes), (0..31).collect::<Vec<_>>());
}
