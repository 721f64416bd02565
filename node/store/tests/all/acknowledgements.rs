//! Other work of a log directory does not stand in front of an acknowledgement.

use std::cell::Cell;
use std::path::Path;
use std::rc::Rc;
use std::time::Duration;

use crate::common::*;
use flowstone_log::names;
use flowstone_runtime::local::oneshot;
use flowstone_runtime::sim::{DiskFaults, World};
use flowstone_runtime::{deadline, fs, now, sleep, spawn, wall_clock};
use flowstone_store::{Log, LogConfig, LogDir, Store, StoreConfig};
use flowstone_types::{Offset, Uuid};

const DATA: &str = "/data";
const PAUSE: Duration = Duration::from_millis(10);

async fn commit((log, ear): &(Log, Rc<Ear>), bytes: usize) {
    ear.until_durable(append(log, batch(0, bytes)).last_offset.0 + 1).await;
}

/// The stores of several shards in one log directory, with one log each.
async fn shards(count: i32) -> Vec<(Store, (Log, Rc<Ear>))> {
    let dir = LogDir::open(DATA, Uuid(77)).await.unwrap();
    let mut shards = Vec::new();
    for index in 0..count {
        let store = Store::new(StoreConfig::new(vec![dir.clone()]));
        let log = open_at(&store, "topic", index, LogConfig::default()).await;
        shards.push((store, log));
    }
    shards
}

#[test]
fn a_group_does_not_wait_for_the_first_segment_of_another_log() {
    for bytes in [100, 300_000] {
        live_in(1, move |control, machine| async move {
            let (_dir, store) = store_in(Path::new(DATA)).await;
            let old = open(&store, LogConfig::default()).await;
            let (new, _) = open_at(&store, "new", 0, LogConfig::default()).await;
            while store.usage().commits.journaled == 0 {
                commit(&old, 10).await;
            }
            control.hang(machine, "new-0/");
            append(&new, batch(0, bytes));
            assert!(deadline(now().after(100 * PAUSE), commit(&old, bytes)).await.is_some());
            sleep(PAUSE).await;
            assert_eq!(file_bytes(&new.path(), ".log").await, 0);
            assert!(store.usage().commit_running_nanos >= PAUSE.as_nanos() as u64);
        });
    }
}

#[test]
fn a_segment_has_its_space_before_the_next_batch_comes() {
    for (bytes, count) in [(1_000, 200), (100_000, 10)] {
        live_in(1, move |_, _| async move {
            let (_dir, store) = store_in(Path::new(DATA)).await;
            let log = open(&store, LogConfig::default()).await;
            commit(&log, bytes).await;
            for _ in 0..count {
                sleep(PAUSE).await;
                let allocated = file_bytes(&log.0.path(), ".log").await;
                commit(&log, bytes).await;
                assert!(log.0.size() <= allocated, "a batch has waited at {allocated} bytes");
            }
        });
    }
}

/// Each byte of a journal file is first written as a zero.
#[test]
fn a_light_load_reuses_a_small_journal() {
    live_in(1, |_, _| async {
        let (_dir, store) = store_in(Path::new(DATA)).await;
        let log = open(&store, LogConfig::default()).await;
        for _ in 0..2_000 {
            commit(&log, 10).await;
            sleep(PAUSE).await;
        }
        assert_eq!(file_bytes(Path::new(DATA), names::JOURNAL).await, 4 << 20);
        assert!(store.usage().commits.journaled >= 1_990);
    });
}

#[test]
fn a_flush_that_hangs_keeps_only_its_own_file_of_the_journal() {
    live_in(1, |control, machine| async move {
        let (_dir, store) = store_in(Path::new(DATA)).await;
        let stuck = open_at(&store, "stuck", 0, LogConfig::default()).await;
        let log = open(&store, LogConfig::default()).await;
        while store.usage().commits.journaled == 0 {
            commit(&stuck, 10).await;
        }
        control.hang(machine, "stuck-0/");
        for _ in 0..2_000 {
            commit(&log, 10).await;
            sleep(PAUSE).await;
        }
        // The whole journal takes 1,024 commits.
        assert!(store.usage().commits.journaled >= 1_900, "{:?}", store.usage().commits);
    });
}

#[test]
fn the_logs_of_a_journal_file_are_flushed_one_after_each_commit() {
    live_in(1, |control, machine| async move {
        let (_dir, store) = store_with(Path::new(DATA), |it| it.journal_bytes = 1 << 20).await;
        let latency = (PAUSE / 100, PAUSE / 100);
        control.set_disk_faults(machine, DiskFaults { latency, ..DiskFaults::default() });
        let busy = open(&store, LogConfig::default()).await;
        let mut segments = Vec::new();
        while store.usage().commits.journaled == 0 {
            commit(&busy, 10).await;
        }
        for index in 0..4 {
            let log = open_at(&store, "quiet", index, LogConfig::default()).await;
            commit(&log, 10).await;
            segments.push(log.0.path().join("00000000000000000000.log"));
        }
        sleep(5 * PAUSE).await; // The files are created.
        let mut counts = Vec::new();
        for _ in 0..300 {
            commit(&busy, 10).await;
            sleep(PAUSE / 5).await;
            let mut written = 0;
            for path in &segments {
                written += usize::from(fs::read(path).await.unwrap()[..64] != [0; 64]);
            }
            counts.push(written);
        }
        counts.dedup();
        assert_eq!(counts, [0, 1, 2, 3, 4]);
    });
}

#[test]
fn the_only_busy_shard_of_64_flushes_no_segment_for_its_journal() {
    let world = World::new(1);
    let control = world.control();
    let machine = world.machine("node");
    world.boot(machine, 64, move |shard| async move {
        if shard > 0 {
            return;
        }
        let (_dir, store) = store_in(Path::new(DATA)).await;
        let mut logs = Vec::new();
        for index in 0..50 {
            logs.push(open_at(&store, "topic", index, LogConfig::default()).await);
        }
        for log in logs.iter().cycle().take(2_000) {
            commit(log, 10).await;
            sleep(PAUSE).await;
        }
        let segment = fs::read(&logs[49].0.path().join("00000000000000000000.log")).await;
        assert!(segment.unwrap().iter().all(|byte| *byte == 0), "the segment was written");
    });
    world.run(async move { control.ended(machine).await });
}

#[test]
fn the_shards_of_a_directory_share_its_checkpoints() {
    live_in(1, |control, _| async move {
        let shards = shards(8).await;
        control.keep_trace(usize::MAX);
        for second in 0..30 {
            for (index, (store, log)) in shards.iter().enumerate() {
                commit(log, 10).await;
                log.0.store_high_watermark_soon();
                store.tick(wall_clock()).await;
                sleep(Duration::from_millis(125)).await;
                let text = fs::read(&Path::new(DATA).join(names::HIGH_WATERMARKS)).await.unwrap();
                let stored = flowstone_log::decode_offsets(&String::from_utf8_lossy(&text));
                let stored = stored.unwrap()[&("topic".to_owned(), index as i32)];
                assert!(stored.0 >= second - 5, "shard {index} has {stored} in second {second}");
            }
        }
        let trace = control.trace();
        let written = |name| trace.matches(&format!("-> {DATA}/{name}")).count();
        // One in five seconds. The last one is due just when the loop ends.
        let counts = [names::HIGH_WATERMARKS, names::LOG_STARTS].map(written);
        assert!(matches!(counts, [6 | 7, 1]), "{counts:?}");
    });
}

/// The disk is ten times as slow beside the reader as it was before.
#[test]
fn a_replay_that_delays_commits_pauses() {
    const STALL: Duration = Duration::from_millis(20);
    live_in(1, |control, machine| async move {
        for (store, log) in shards(1).await {
            for _ in 0..32 {
                commit(&log, 500_000).await;
            }
            store.shutdown().await.unwrap();
        }
        let set_latency = |time| {
            let faults = DiskFaults { latency: (time, time), ..DiskFaults::default() };
            control.set_disk_faults(machine, faults);
        };
        let mut took = Vec::new();
        for usual in [STALL, STALL / 10] {
            set_latency(usual);
            let shards = shards(2).await;
            for _ in 0..100 {
                commit(&shards[1].1, 10).await;
            }
            set_latency(STALL);
            let began = now();
            let log = shards[0].1.0.clone();
            let is_read = Rc::new(Cell::new(false));
            let done = is_read.clone();
            spawn(async move { done.set(!read_all(&log, 1 << 20).await.is_empty()) });
            while !is_read.get() {
                commit(&shards[1].1, 10).await;
            }
            took.push(now().since(began));
            for (store, _) in shards {
                store.shutdown().await.unwrap();
            }
        }
        assert!(took[1] > took[0] * 3 / 2 && took[1] < took[0] * 4, "{took:?}");
    });
}

/// Each operation takes the same time, so the time of all reads tells how many ran at once.
#[test]
fn the_reads_of_all_shards_take_turns_while_one_shard_commits() {
    live_in(1, |control, machine| async move {
        for (store, log) in shards(16).await {
            commit(&log, 500_000).await;
            store.shutdown().await.unwrap();
        }
        let latency = (PAUSE, PAUSE);
        control.set_disk_faults(machine, DiskFaults { latency, ..DiskFaults::default() });
        for (has_commits, at_once) in [(false, 16), (true, 2)] {
            let shards = shards(17).await;
            if has_commits {
                commit(&shards[16].1, 10).await;
            }
            let began = now();
            let mut reads = Vec::new();
            for (_, (log, _)) in &shards[..16] {
                let log = log.clone();
                let (done, read) = oneshot();
                spawn(async move {
                    let read = log.read(Offset(0), Offset(1), 1 << 20, true).await;
                    done.send(read.unwrap().next).unwrap();
                });
                reads.push(read);
            }
            for read in reads {
                assert_eq!(read.await, Some(Offset(1)));
            }
            // Opening the files is the first operation.
            assert_eq!(now().since(began).as_millis() / PAUSE.as_millis(), 1 + 16 / at_once);
        }
    });
}
