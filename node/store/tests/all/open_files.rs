//! Too few file descriptors: writes wait for them, and nothing is taken for a broken disk.

use std::path::Path;
use std::time::Duration;

use crate::common::*;
use flowstone_runtime::{sleep, spawn, wall_clock};
use flowstone_store::{LogConfig, LogState, segment_files};

const LOGS: i32 = 60;

/// One group commit for more logs than files may be open.
#[test]
fn more_logs_than_files_take_writes_at_once() {
    live_in(1, |control, machine| async move {
        control.set_open_files_max(machine, Some(20));
        let (dir, store) = store_with(Path::new("/data"), |config| {
            config.open_files_max = 4;
        })
        .await;
        let mut logs = Vec::new();
        for index in 0..LOGS {
            logs.push(open_at(&store, "topic", index, LogConfig::default()).await);
        }
        for round in 1..4 {
            for (log, _) in &logs {
                append(log, batch(round, 100));
            }
            for (_, ear) in &logs {
                ear.until_durable(round as i64).await;
                assert!(!ear.stalled.get(), "there are enough, one after the other");
            }
        }
        store.shutdown().await.unwrap();
        dir.close(-1).await.unwrap();
    });
}

/// The process has no file descriptor left for some seconds, under load, at any step: afterwards every log takes
/// writes, and no directory or log is offline.
#[test]
fn every_log_goes_on_once_there_are_files_again() {
    for seed in 0..10 {
        live_in(seed, |control, machine| async move {
            let (dir, store) = store_with(Path::new("/data"), |config| {
                config.open_files_max = 16;
                config.memory_bytes = 256 << 10;
                config.checkpoint_ms = 100;
                config.retention_check_ms = 100;
                config.journal_bytes = (control.random() % 3) << 20;
            })
            .await;
            let config = LogConfig { segment_bytes: 20_000, ..LogConfig::default() };
            let mut logs = Vec::new();
            for index in 0..LOGS / 4 {
                let (log, ear) = open_at(&store, "topic", index, config.clone()).await;
                let writing = log.clone();
                let chance = control.clone();
                spawn(async move {
                    loop {
                        let bytes = (chance.random() % 5_000) as usize;
                        if writing.takes().is_ok() {
                            append(&writing, batch(0, bytes));
                        }
                        sleep(Duration::from_micros(chance.random() % 300_000)).await;
                    }
                });
                logs.push((log, ear));
            }
            for _ in 0..3 {
                sleep(Duration::from_millis(control.random() % 300)).await;
                control.set_open_files_max(machine, Some(control.random() % 8));
                for _ in 0..30 {
                    sleep(Duration::from_millis(100)).await;
                    store.tick(wall_clock()).await;
                }
                control.set_open_files_max(machine, None);
                sleep(Duration::from_secs(3)).await;
                assert!(dir.failure().is_none(), "{:?}", dir.failure());
                for (log, ear) in &logs {
                    assert!(matches!(log.state(), LogState::Online), "{:?}", log.state());
                    let end = append(log, batch(0, 100)).last_offset.0 + 1;
                    ear.until_durable(end).await;
                }
                store.tick(wall_clock()).await;
            }
            assert!(dir.failure().is_none());
        });
    }
}

#[test]
fn the_files_of_all_shards_are_a_share_of_the_limit() {
    assert_eq!(segment_files(None, 16), 1024);
    assert_eq!(segment_files(Some(1 << 20), 16), 1024);
    assert_eq!(segment_files(Some(1024), 2), 32);
    assert_eq!(segment_files(Some(1024), 64), 4, "a few, whatever the limit");
}
