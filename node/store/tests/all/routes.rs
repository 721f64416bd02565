//! The routes of a group commit with the daemon's own limits: the journal at low rates, the segments under load.

use std::path::Path;
use std::rc::Rc;
use std::time::Duration;

use crate::common::*;
use flowstone_runtime::sim::DiskFaults;
use flowstone_runtime::{Buffer, File, OpenOptions, PAGE_BYTES, now, sleep};
use flowstone_store::{Log, LogConfig, Store};

const DATA: &str = "/data";
const LOGS: i32 = 8;
const MEDIUM_BYTES: usize = 32 << 10;
const PAUSE: Duration = Duration::from_millis(100);

/// A store whose journal is in use, and its logs.
async fn warm_store() -> (Store, Vec<(Log, Rc<Ear>)>) {
    let (_dir, store) = store_with(Path::new(DATA), |it| it.memory_bytes = 64 << 20).await;
    let mut logs = Vec::new();
    for index in 0..LOGS {
        logs.push(open_at(&store, "topic", index, LogConfig::default()).await);
    }
    while store.usage().commits.journaled == 0 {
        round(&logs, 10).await;
    }
    (store, logs)
}

/// Gives the store an empty journal that takes all batches of a test, so that it neither grows nor is reused meanwhile.
async fn grow_journal(store: &Store) {
    let (log, ear) = open_at(store, "burst", 0, LogConfig::default()).await;
    let batch = batch(0, 250_000);
    while file_bytes(Path::new(DATA), flowstone_log::names::JOURNAL).await < 64 << 20 {
        ear.until_durable(append(&log, batch.clone()).last_offset.0 + 1).await;
    }
    log.truncate(log.log_start()).await.unwrap();
    sleep(100 * PAUSE).await;
}

/// Appends a batch to each log, and waits until all are durable.
async fn round(logs: &[(Log, Rc<Ear>)], bytes: usize) {
    for (log, _) in logs {
        append(log, batch(log.log_end().0 as u64, bytes));
    }
    for (log, ear) in logs {
        ear.until_durable(log.log_end().0).await;
    }
}

/// How many logs have bytes in their segment at `position`.
async fn written_at(logs: &[(Log, Rc<Ear>)], position: u64) -> usize {
    let mut count = 0;
    for (log, _) in logs {
        let path = log.path().join("00000000000000000000.log");
        let file = File::open(&path, OpenOptions::default()).await.unwrap();
        let (_, page) = file.read_at(Buffer::with_capacity(PAGE_BYTES), position).await;
        count += usize::from(page.iter().any(|byte| *byte != 0));
    }
    count
}

#[test]
fn medium_batches_are_written_once_under_load_and_journaled_without() {
    live_in(1, |control, machine| async move {
        let (store, logs) = warm_store().await;
        grow_journal(&store).await;
        let latency = (Duration::from_millis(10), Duration::from_millis(12));
        control.set_disk_faults(machine, DiskFaults { latency, ..DiskFaults::default() });
        // The share of the bytes that the journal takes. The load ends before the router's first trial.
        let journaled_percent = async |lasts, pause| {
            let before = store.usage().commits;
            let until = now().after(lasts);
            while now() < until {
                round(&logs, 3 * MEDIUM_BYTES).await;
                sleep(pause).await;
            }
            let after = store.usage().commits;
            100 * (after.journaled_bytes - before.journaled_bytes) / (after.bytes - before.bytes)
        };
        journaled_percent(5 * PAUSE, Duration::ZERO).await;
        assert_eq!(journaled_percent(PAUSE, Duration::ZERO).await, 0);
        journaled_percent(5 * PAUSE, PAUSE).await;
        assert_eq!(journaled_percent(5 * PAUSE, PAUSE).await, 100);
        assert_eq!(store.usage().commits.switches, 2);
    });
}

#[test]
fn a_segment_that_takes_no_write_holds_up_no_other_log() {
    live_in(1, |control, machine| async move {
        let (store, logs) = warm_store().await;
        let (stuck, others) = logs.split_first().unwrap();
        control.hang(machine, "topic-0/");
        let end = append(&stuck.0, batch(0, 300_000)).base_offset;
        sleep(PAUSE).await;
        round(others, 10).await;
        round(others, 300_000).await;
        assert_eq!(stuck.0.durable_end(), end);
        assert!(store.usage().commit_running_nanos >= PAUSE.as_nanos() as u64);
    });
}

/// On a thin disk, a write fails although its space was allocated. A flush of earlier batches then succeeds before the retry.
#[test]
fn a_write_that_found_no_space_is_repeated_after_a_flush_for_the_journal() {
    live_in(1, |control, machine| async move {
        control.set_thin(machine, true);
        let (store, logs) = warm_store().await;
        let (log, ear) = &logs[0];
        let (other, _) = &logs[1];
        // Until the last batch is journaled and written back, which does not flush it.
        loop {
            let journaled = store.usage().commits.journaled;
            round(&logs[..1], 200_000).await;
            sleep(PAUSE).await;
            let last_page = (log.size() - 100) / PAGE_BYTES as u64 * PAGE_BYTES as u64;
            let is_written = written_at(&logs[..1], last_page).await == 1;
            if is_written && store.usage().commits.journaled > journaled {
                break;
            }
        }
        round(&logs[1..2], 10).await;
        control.set_capacity(machine, Some(control.disk_used(machine)));
        let end = append(log, batch(0, 300_000)).last_offset.plus(1);
        ear.until(|ear| ear.stalled.get()).await;
        control.set_capacity(machine, None);
        other.truncate(other.log_end().plus(-1)).await.unwrap(); // It empties the journal.
        sleep(20 * PAUSE).await;
        assert_eq!(log.durable_end(), end);
    });
}

/// On the real executor, which polls a task within `spawn`. The simulated one does not.
#[test]
fn journaled_batches_of_an_offline_log_are_evicted_without_a_write() {
    live(&Folder::new("offline-tail"), |path| async move {
        let (_dir, store) =
            store_with(&path, |it| (it.memory_bytes, it.open_files_max) = (1 << 20, 1)).await;
        let failing = [open_at(&store, "topic", 0, LogConfig::default()).await];
        let healthy = [open_at(&store, "topic", 1, LogConfig::default()).await];
        while store.usage().commits.journaled == 0 {
            round(&failing, 10).await;
        }
        round(&healthy, 300_000).await; // It takes the place of the only open file.
        let (log, ear) = &failing[0];
        std::fs::remove_dir_all(log.path()).unwrap();
        append(log, batch(0, 300_000));
        ear.until(|ear| ear.failed.borrow().is_some()).await;
        for _ in 0..4 {
            round(&healthy, 300_000).await;
        }
        assert_eq!(numbers(&read_all(&healthy[0].0, 1 << 20).await), [0, 1, 2, 3, 4]);
    });
}

#[test]
fn logs_that_fill_at_the_same_time_are_written_back_one_after_the_other() {
    live_in(1, |_, _| async {
        let (store, logs) = warm_store().await;
        grow_journal(&store).await;
        let mut written = 0;
        for _ in 0..(2 << 20) / MEDIUM_BYTES {
            round(&logs, MEDIUM_BYTES).await;
            sleep(PAUSE).await;
            let before = std::mem::replace(&mut written, written_at(&logs, 900 << 10).await);
            assert!(written <= before + 1, "from {before} logs to {written} with one group");
        }
        assert_eq!(written, logs.len());
    });
}
