//! The disk space that a log directory holds back.

use std::path::Path;
use std::time::Duration;

use crate::common::*;
use flowstone_runtime::sim::World;
use flowstone_runtime::{File, OpenOptions, deadline, fs, now, sleep};
use flowstone_store::LogConfig;
use flowstone_types::Offset;

/// Another log waits for space meanwhile, and must not take the reserve.
#[test]
fn a_log_is_truncated_on_a_full_disk() {
    for has_reserve in [false, true] {
        live_in(1, move |control, machine| async move {
            let (dir, store) = store_in(Path::new("/data")).await;
            if has_reserve {
                dir.keep_reserve().await;
            }
            let (log, ear) = open(&store, LogConfig::default()).await;
            let (other, other_ear) = open_at(&store, "other", 0, LogConfig::default()).await;
            for number in 0..5 {
                append(&log, batch(number, 100));
            }
            ear.until_durable(5).await;
            control.set_capacity(machine, Some(control.disk_used(machine)));
            append(&other, batch(0, 500_000));
            other_ear.until(|ear| ear.stalled.get()).await;
            // Other files take what the first log has given back.
            control.set_capacity(machine, Some(control.disk_used(machine)));
            let done = deadline(now().after(Duration::from_secs(5)), log.truncate(Offset(3))).await;
            assert_eq!(done.is_some_and(|done| done.is_ok()), has_reserve);
            if has_reserve {
                assert_eq!(numbers(&read_all(&log, 1 << 20).await), [0, 1, 2]);
                assert_eq!(other_ear.durable.get(), 0);
                let entries = fs::read_dir(Path::new("/data")).await.unwrap();
                let reserve = entries.iter().find(|entry| entry.name == "flowstone-reserve");
                assert!(reserve.unwrap().len > 3 << 20, "the reserve is filled again");
            }
        });
    }
}

/// Leaders change on a full disk, so many logs are truncated while many others ask for space again and again.
#[test]
fn truncations_beside_logs_that_wait_for_space_leave_the_reserve_whole() {
    live_in(1, |control, machine| async move {
        let (dir, store) = store_in(Path::new("/data")).await;
        dir.keep_reserve().await;
        let mut logs = Vec::new();
        for index in 0..60 {
            let (log, ear) = open_at(&store, "topic", index, LogConfig::default()).await;
            append(&log, batch(0, 100));
            ear.until_durable(1).await;
            logs.push((log, ear));
        }
        for (log, ear) in &logs {
            while !ear.stalled.get() {
                control.set_capacity(machine, Some(control.disk_used(machine)));
                append(log, batch(1, 50_000));
                ear.until(|ear| ear.stalled.get() || ear.durable.get() == log.log_end().0).await;
            }
        }
        control.set_capacity(machine, Some(control.disk_used(machine)));
        for (log, _) in &logs[..40] {
            log.truncate(log.durable_end()).await.unwrap();
            sleep(Duration::from_millis(33)).await;
        }
        // The first truncation has created the checkpoint files of the directory.
        let kept = file_bytes(Path::new("/data"), "flowstone-reserve").await
            + fs::space(Path::new("/data")).await.unwrap().usable;
        assert!(kept >= (4 << 20) - 3 * 4096, "{kept} bytes");
    });
}

/// Records that are about to be dropped could take the space that their own truncation needs.
#[test]
fn a_commit_that_a_truncation_waits_for_does_not_use_the_reserve() {
    live_in(1, |control, machine| async move {
        let (dir, store) = store_in(Path::new("/data")).await;
        let (log, ear) = open(&store, LogConfig::default()).await;
        // The reserve grows in steps of 256 KiB, so it lacks space, and leaves enough for the batch.
        control.set_capacity(machine, Some(control.disk_used(machine) + 200_000));
        dir.keep_reserve().await;
        append(&log, batch(0, 100_000));
        sleep(Duration::from_micros(1)).await; // The commit has begun, and creates the segment.
        log.truncate(Offset::ZERO).await.unwrap();
        assert!(ear.stalled.get(), "the batch has got space");
    });
}

/// A power failure has undone the allocation of a segment whose records are in the journal. There is no reserve file.
#[test]
fn a_start_on_a_full_disk_frees_the_space_that_recovery_needs() {
    const DELETED: &str = "/data/topic-0/00000000000000000000.log.deleted";
    // The unused part of the journal is enough, or a deleted segment is needed too.
    for deleted_bytes in [0, 4 << 20] {
        let world = World::new(1);
        let control = world.control();
        let machine = world.machine("node");
        live_on(&world, machine, move || async move {
            let (_, store) = store_in(Path::new("/data")).await;
            let (log, ear) = open(&store, LogConfig::default()).await;
            for number in 0..40 {
                append(&log, batch(number, if number < 30 { 10 } else { 5_000 }));
                ear.until_durable(number as i64 + 1).await;
                sleep(Duration::from_millis(100)).await;
            }
            let options = OpenOptions { write: true, ..OpenOptions::default() };
            let segment = File::open(&Path::new(DELETED).with_extension(""), options).await;
            segment.unwrap().set_len(4_096).await.unwrap();
            fs::write_atomic(Path::new(DELETED), vec![7; deleted_bytes]).await.unwrap();
        });
        control.set_capacity(machine, Some(control.disk_used(machine) - deleted_bytes as u64));
        live_on(&world, machine, || async {
            let (_, store) = store_in(Path::new("/data")).await;
            let (log, _) = open(&store, LogConfig::default()).await;
            assert_eq!(numbers(&read_all(&log, 1 << 20).await), (0..40).collect::<Vec<_>>());
        });
    }
}
