//! The free space of a log directory: records get nearly all of it, and whatever deletes records works without any.

use std::path::Path;
use std::rc::Rc;
use std::time::Duration;

use crate::common::*;
use flowstone_runtime::sim::{Control, DiskOperation, MachineId};
use flowstone_runtime::{fs, sleep, wall_clock};
use flowstone_store::{Log, LogConfig, LogDir, LogState, Store, StoreConfig};
use flowstone_types::Uuid;

const DATA: &str = "/data";
const MIB: u64 = 1 << 20;

type Opened = (Log, Rc<Ear>);

/// Appends one batch of `bytes` to each log. Returns whether all were stored.
async fn write_all(logs: &[Opened], bytes: usize) -> bool {
    let batch = batch(0, bytes);
    for (log, _) in logs {
        append(log, batch.clone());
    }
    for (log, ear) in logs {
        ear.until(|ear| ear.durable.get() == log.log_end().0 || ear.stalled.get()).await;
    }
    logs.iter().all(|(_, ear)| !ear.stalled.get())
}

/// Opens `count` logs, evenly spread over the stores.
async fn open_all(stores: &[&Store], count: i32) -> Vec<Opened> {
    let mut logs = Vec::new();
    for (index, store) in (0..count).zip(stores.iter().cycle()) {
        let config = LogConfig { file_delete_delay_ms: 0, ..LogConfig::default() };
        logs.push(open_at(store, "topic", index, config).await);
    }
    logs
}

fn record_bytes(logs: &[Opened]) -> u64 {
    logs.iter().map(|(log, _)| log.size()).sum()
}

async fn ahead_bytes(logs: &[Opened]) -> u64 {
    let mut bytes = 0;
    for (log, _) in logs {
        bytes += file_bytes(&log.path(), ".log").await;
    }
    bytes - record_bytes(logs)
}

async fn tick(store: &Store, seconds: u32) {
    for _ in 0..seconds {
        store.tick(wall_clock()).await;
        sleep(Duration::from_secs(1)).await;
    }
}

/// Another program takes all free space.
fn fill(control: &Control, machine: MachineId) {
    control.set_capacity(machine, Some(control.disk_used(machine)));
}

#[test]
fn evenly_loaded_partitions_fill_the_volume_before_a_write_is_refused() {
    const VOLUME: u64 = 32 * MIB;
    live_in(1, |control, machine| async move {
        control.set_capacity(machine, Some(VOLUME));
        let (dir, store) = store_in(Path::new(DATA)).await;
        let other = Store::new(StoreConfig::new(vec![dir]));
        let logs = open_all(&[&store, &other], 104).await;
        let mut stored = 0;
        while write_all(&logs, 7_000).await {
            stored = record_bytes(&logs);
            tick(&store, 1).await;
        }
        assert!(stored > VOLUME / 100 * 94, "{stored} of {VOLUME} bytes");
        assert!(store.usage().commits.journaled > 0, "the journal has had its part");
    });
}

/// Both directories are on one simulated volume. Each keeps the free space that it has measured when it was opened.
#[test]
fn new_partitions_avoid_a_full_directory() {
    live_in(1, |control, machine| async move {
        control.set_capacity(machine, Some(8 * MIB));
        let full = LogDir::open("/full", Uuid(1)).await.unwrap();
        control.set_capacity(machine, None);
        let free = LogDir::open("/free", Uuid(2)).await.unwrap();
        let store = Store::new(StoreConfig::new(vec![full, free]));
        for (log, _) in open_all(&[&store], 2).await {
            assert_eq!(log.directory_id(), Uuid(2));
        }
    });
}

#[test]
fn a_batch_that_waits_for_space_does_not_keep_its_request() {
    live_in(1, |control, machine| async move {
        let (_dir, store) = store_in(Path::new(DATA)).await;
        let logs = open_all(&[&store], 1).await;
        fill(&control, machine);
        let small = batch(0, 100).bytes;
        let (log, ear) = &logs[0];
        let request = bytes::Bytes::from([&small[..], &vec![0; MIB as usize]].concat());
        append(log, checked(request.slice(..small.len())));
        ear.until(|ear| ear.stalled.get()).await;
        assert!(request.is_unique());
        control.set_capacity(machine, None);
        tick(&store, 2).await;
        ear.until_durable(1).await;
        assert_eq!(numbers(&read_all(log, 1 << 20).await), [0]);
    });
}

#[test]
fn a_full_disk_keeps_only_a_few_batches_in_memory_however_many_logs_it_has() {
    live_in(1, |control, machine| async move {
        let (dir, _) = store_in(Path::new(DATA)).await;
        let config = StoreConfig { waiting_bytes_max: 150_000, ..StoreConfig::new(vec![dir]) };
        let store = Store::new(config);
        let logs = open_all(&[&store], 10).await;
        fill(&control, machine);
        for (log, ear) in &logs {
            if log.takes().is_ok() {
                append(log, batch(0, 100_000));
                ear.until(|ear| ear.stalled.get()).await;
            }
            assert!(matches!(log.state(), LogState::Full));
        }
        assert_eq!(logs.iter().filter(|(log, _)| log.size() > 0).count(), 3);
        control.set_capacity(machine, None);
        tick(&store, 2).await;
        assert!(logs[..3].iter().all(|(_, ear)| ear.durable.get() == 1));
        assert!(write_all(&logs[3..], 100_000).await);
    });
}

/// The files are those that Apache Kafka leaves: each ends with its last batch.
#[test]
fn the_first_write_after_a_start_takes_little_space() {
    live_in(1, |_, _| async move {
        let (dir, store) = store_in(Path::new(DATA)).await;
        assert!(write_all(&open_all(&[&store], 4).await, 900_000).await);
        store.shutdown().await.unwrap();
        dir.close(-1).await.unwrap();
        let (_, store) = store_in(Path::new(DATA)).await;
        let logs = open_all(&[&store], 4).await;
        assert!(write_all(&logs, 100).await);
        tick(&store, 2).await;
        let ahead = ahead_bytes(&logs).await;
        assert!(ahead <= 4 * (20 << 10), "{ahead} bytes");
    });
}

#[test]
fn an_idle_log_of_another_shard_gives_its_space_back_before_a_write_is_refused() {
    live_in(1, |control, machine| async move {
        let (dir, store) = store_in(Path::new(DATA)).await;
        let other = Store::new(StoreConfig::new(vec![dir]));
        let logs = open_all(&[&store, &other], 2).await;
        assert!(write_all(&logs[..1], 900_000).await);
        sleep(Duration::from_secs(1)).await;
        fill(&control, machine);
        assert!(write_all(&logs[1..], 800_000).await);
        assert_eq!(numbers(&read_all(&logs[0].0, 1 << 20).await), [0]);
    });
}

#[test]
fn the_space_ahead_shrinks_with_the_free_space() {
    live_in(1, |control, machine| async move {
        let (_, store) = store_in(Path::new(DATA)).await;
        let logs = open_all(&[&store], 4).await;
        assert!(write_all(&logs, 900_000).await);
        tick(&store, 2).await;
        assert!(ahead_bytes(&logs).await > 3 * MIB);
        control.set_capacity(machine, Some(control.disk_used(machine) + MIB));
        tick(&store, 3).await;
        let ahead = ahead_bytes(&logs).await;
        let free = fs::space(Path::new(DATA)).await.unwrap();
        assert!(ahead <= free.usable / 8, "{ahead} bytes, and {} are free", free.usable);
    });
}

/// An earlier deletion may have freed a little of a full disk. The next one must free the rest.
#[test]
fn deleting_all_records_frees_their_space_also_on_a_disk_that_is_not_full() {
    live_in(1, |_, _| async move {
        let (_, store) = store_in(Path::new(DATA)).await;
        let logs = open_all(&[&store], 1).await;
        assert!(write_all(&logs, 900_000).await);
        let log = &logs[0].0;
        log.advance_log_start(log.log_end()).await.unwrap();
        store.retain(wall_clock()).await;
        assert_eq!((log.size(), log.log_start().0, log.log_end().0), (0, 1, 1));
    });
}

/// Each partition has only its active segment, and no write of its own waits for space.
#[test]
fn deleting_all_records_of_an_idle_topic_frees_a_full_disk() {
    live_in(1, |control, machine| async move {
        let (dir, store) = store_in(Path::new(DATA)).await;
        dir.keep_reserve().await;
        let logs = open_all(&[&store], 4).await;
        assert!(write_all(&logs, 900_000).await);
        // Until nothing is left to give back.
        for _ in 0..2 {
            fill(&control, machine);
            tick(&store, 3).await;
        }
        for (log, _) in &logs {
            log.advance_log_start(log.log_end()).await.unwrap();
        }
        tick(&store, 4).await;
        assert_eq!(record_bytes(&logs), 0);
        assert!(fs::space(Path::new(DATA)).await.unwrap().usable > 3 * MIB);
    });
}

/// The name of a deleted partition is longer, so its rename may need space. It may need more than the reserve gives.
#[test]
fn a_partition_is_deleted_on_a_full_disk() {
    for refusals in [1, u32::MAX] {
        live_in(1, move |control, machine| async move {
            let (dir, store) = store_in(Path::new(DATA)).await;
            dir.keep_reserve().await;
            let logs = open_all(&[&store], 1).await;
            assert!(write_all(&logs, 100_000).await);
            control.fail_next(machine, DiskOperation::Rename, "-delete", refusals);
            store.delete(logs[0].0.clone()).await.unwrap();
            tick(&store, 2).await;
            let entries = fs::read_dir(Path::new(DATA)).await.unwrap();
            assert!(entries.iter().all(|entry| !entry.is_dir), "{entries:?}");
        });
    }
}
