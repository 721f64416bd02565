//! Work that must go on: a truncation beside a busy log, retention on a full disk, and large reads.

use std::path::Path;
use std::time::Duration;

use crate::common::*;
use flowstone_batch::{BatchBuilder, Checked};
use flowstone_runtime::sim::{DiskFaults, World};
use flowstone_runtime::{deadline, now, sleep, spawn, wall_clock};
use flowstone_store::{LogConfig, LogDir, LogState, Store};
use flowstone_types::{Offset, ProducerId};

const DATA: &str = "/data";

/// A batch of the other log arrives during each write to the journal, so the journal is never idle.
#[test]
fn a_truncation_does_not_wait_for_a_pause_of_other_logs() {
    live_in(1, |_, _| async {
        let (_dir, store) = store_in(Path::new(DATA)).await;
        let (log, ear) = open(&store, LogConfig::default()).await;
        let (busy, busy_ear) = open_at(&store, "busy", 0, LogConfig::default()).await;
        // Its segment gets space for all that follows: the journal would be idle while the segment grows.
        for (number, bytes) in [(0, 900_000), (1, 100_000)] {
            append(&busy, batch(number, bytes));
            busy_ear.until_durable(number as i64 + 1).await;
        }
        for number in 0..100 {
            append(&log, batch(number, 100));
            ear.until_durable(number as i64 + 1).await;
        }
        spawn(async move {
            for number in 0..=u64::MAX {
                append(&busy, batch(number, 10));
                sleep(Duration::from_micros(10)).await;
            }
        });
        sleep(Duration::from_millis(2)).await;
        let done =
            deadline(now().after(Duration::from_millis(100)), log.truncate(Offset(50))).await;
        assert!(done.is_some_and(|done| done.is_ok()));
    });
}

#[test]
fn a_read_from_disk_is_as_large_as_its_limit() {
    live_in(1, |_, _| async {
        let (_dir, store) = store_with(Path::new(DATA), |it| it.memory_bytes = 1 << 20).await;
        let (log, ear) = open(&store, LogConfig::default()).await;
        for number in 0..50 {
            append(&log, batch(number, 100_000));
            ear.until_durable(number as i64 + 1).await;
        }
        assert!(!log.is_at_hand(Offset(31)));
        let read = log.read(Offset(0), log.log_end(), 3 << 20, true).await.unwrap();
        assert_eq!(read.next, Offset(31));
        assert!(read.held_bytes >= read.bytes);
        assert_eq!(numbers(&read.joined()), (0..31).collect::<Vec<_>>());
    });
}

/// A consumer may leave its response unread until long after the tail has released the write.
#[test]
fn a_read_from_the_tail_tells_the_rest_of_its_write() {
    live_in(1, |_, _| async {
        let (_dir, store) = store_in(Path::new(DATA)).await;
        let (log, ear) = open(&store, LogConfig::default()).await;
        for number in 0..20 {
            append(&log, batch(number, 10_000));
        }
        ear.until_durable(20).await;
        let from =
            async |offset| log.read(Offset(offset), Offset(20), 1 << 20, true).await.unwrap();
        let all = from(0).await;
        let last = from(19).await;
        assert!(all.held_bytes >= all.bytes && last.bytes < 11_000);
        assert_eq!(last.held_bytes, all.held_bytes);
    });
}

/// A batch of 100 kB from an idempotent producer.
fn numbered(sequence: i32) -> Checked {
    let mut batch = BatchBuilder::new(Offset(0)).producer(ProducerId(7), 0, sequence);
    let key = u64::from(sequence.unsigned_abs()).to_be_bytes();
    batch.push(wall_clock(), Some(&key), Some(&vec![7; 100_000]), &[]);
    checked(batch.build())
}

async fn eager() -> (LogDir, Store) {
    store_with(Path::new(DATA), |it| (it.retention_check_ms, it.journal_bytes) = (1_000, 0)).await
}

/// The log has one segment, and its last batch waits for the space that the other batches take.
#[test]
fn a_full_disk_is_freed_while_all_records_are_in_the_active_segment() {
    for by_retention in [true, false] {
        let world = World::new(1);
        let control = world.control();
        let machine = world.machine("node");
        let retention_ms = if by_retention { 1_000 } else { -1 };
        let config =
            move || LogConfig { retention_ms, file_delete_delay_ms: 0, ..LogConfig::default() };
        live_on(&world, machine, move || {
            let control = control.clone();
            async move {
                let (dir, store) = eager().await;
                dir.keep_reserve().await;
                let (log, ear) = open(&store, config()).await;
                append(&log, numbered(0));
                ear.until_durable(1).await;
                control.set_capacity(machine, Some(control.disk_used(machine) + (2 << 20)));
                while !ear.stalled.get() {
                    let end = log.log_end().0;
                    append(&log, numbered(end as i32));
                    ear.until(|ear| ear.durable.get() > end || ear.stalled.get()).await;
                }
                control.set_capacity(machine, Some(control.disk_used(machine)));
                let stored = log.durable_end();
                if !by_retention {
                    log.advance_log_start(stored).await.unwrap();
                }
                let until = now().after(Duration::from_secs(10));
                while log.durable_end() == stored {
                    assert!(now() < until, "nothing was freed; by retention: {by_retention}");
                    store.tick(wall_clock()).await;
                    sleep(Duration::from_millis(600)).await;
                }
                assert!(matches!(log.state(), LogState::Online));
                assert!(append(&log, numbered(stored.0 as i32)).duplicate);
            }
        });
        world.control().power_loss(machine);
        live_on(&world, machine, move || async move {
            let (_dir, store) = eager().await;
            let (log, _ear) = open(&store, config()).await;
            let last = log.log_end().0 - 1;
            assert_eq!(numbers(&read_all(&log, 1 << 20).await), [last as u64]);
            assert!(append(&log, numbered(last as i32)).duplicate);
            assert!(!append(&log, numbered(last as i32 + 1)).duplicate);
        });
    }
}

#[test]
fn the_memory_mode_does_not_wait_for_the_disk() {
    live_in(1, |control, machine| async move {
        let (_dir, store) = eager().await;
        let durability = flowstone_store::Durability::Memory;
        let (log, ear) = open(&store, LogConfig { durability, ..LogConfig::default() }).await;
        control.hang(machine, ".log");
        for end in 1..=3 {
            append(&log, batch(0, 100));
            sleep(Duration::from_secs(1)).await;
            assert_eq!(ear.durable.get(), end);
        }
    });
}

/// A fetch holds memory that fetches from healthy disks need.
#[test]
fn fetches_give_up_a_disk_that_hangs_and_return_to_it() {
    live_in(1, |control, machine| async move {
        let mut logs = Vec::new();
        let mut dirs = Vec::new();
        // The first batch of each log is on disk only, and the second in memory.
        for end in 1..=2 {
            let (dir, store) = eager().await;
            dirs = vec![dir];
            logs.clear();
            for index in 0..6 {
                let (log, ear) = open_at(&store, "topic", index, LogConfig::default()).await;
                append(&log, batch(0, 100));
                ear.until_durable(end).await;
                logs.push(log);
            }
        }
        let fetch = async |at: usize, from| {
            let began = now();
            let read = logs[at].read_for_fetch(Offset(from), Offset(2), 1 << 20).await;
            (read.is_ok_and(|read| read.bytes > 0), now().since(began).as_secs())
        };
        let faults = DiskFaults::default();
        control.set_disk_faults(machine, DiskFaults { stuck: 1.0, ..faults });
        for (at, seconds) in [5, 5, 5, 5, 0, 0].into_iter().enumerate() {
            assert_eq!(fetch(at, 0).await, (false, seconds));
            assert_eq!([fetch(at, 0).await, fetch(at, 1).await], [(false, 0), (true, 0)]);
        }
        assert!(dirs[0].has_hanging_reads());
        control.set_disk_faults(machine, DiskFaults::default());
        sleep(faults.stuck_for).await;
        assert!(!dirs[0].has_hanging_reads());
        for at in 0..logs.len() {
            assert_eq!(fetch(at, 0).await, (true, 0));
        }
    });
}

/// Beside commits, one large read is all that a drive gets.
#[test]
fn a_read_that_hangs_does_not_stop_the_reads_of_other_logs() {
    live_in(1, |control, machine| async move {
        let mut logs = Vec::new();
        // The first batch of each log is on disk only.
        for end in 1..=2 {
            let (_dir, store) = eager().await;
            logs.clear();
            for topic in ["bad", "good"] {
                let (log, ear) = open_at(&store, topic, 0, LogConfig::default()).await;
                append(&log, batch(0, 900_000));
                ear.until_durable(end).await;
                logs.push(log);
            }
        }
        control.hang(machine, "bad-0");
        let bad = logs[0].clone();
        spawn(async move { drop(bad.read(Offset(0), Offset(1), 1 << 20, false).await) });
        sleep(Duration::from_millis(10)).await;
        let began = now();
        let read = logs[1].read_for_fetch(Offset(0), Offset(1), 1 << 20).await;
        assert!(read.unwrap().bytes > 0);
        let waited = now().since(began).as_millis();
        assert!((400..1000).contains(&waited), "it waits for one turn, not for {waited} ms");
    });
}
