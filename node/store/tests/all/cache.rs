//! What a store keeps in memory, and what it gives up.

use std::path::Path;
use std::time::Duration;

use crate::common::*;
use flowstone_runtime::sleep;
use flowstone_store::LogConfig;
use flowstone_types::Offset;

const DATA: &str = "/data";
const MIB: usize = 1 << 20;

#[test]
fn a_batch_that_waits_for_a_hanging_disk_does_not_keep_its_request() {
    live_in(1, |control, machine| async move {
        let (_dir, store) = store_in(Path::new(DATA)).await;
        let (log, _ear) = open(&store, LogConfig::default()).await;
        control.hang(machine, DATA);
        append(&log, batch(0, 100));
        sleep(Duration::from_millis(20)).await;
        let small = batch(1, 100).bytes;
        let request = bytes::Bytes::from([&small[..], &vec![0; MIB]].concat());
        append(&log, checked(request.slice(..small.len())));
        assert!(request.is_unique());
        let read = log.read(Offset(1), Offset(2), MIB, true).await.unwrap();
        assert_eq!((read.held_bytes, numbers(&read.joined())), (small.len(), vec![1]));
    });
}

#[test]
fn small_batches_are_cached_once_and_counted_exactly() {
    live_in(1, |_, _| async {
        let (_dir, store) = store_in(Path::new(DATA)).await;
        let (log, ear) = open(&store, LogConfig::default()).await;
        for number in 0..700 {
            append(&log, batch(number, 1000));
            ear.until_durable(number as i64 + 1).await;
        }
        assert!(log.is_at_hand(Offset(0)));
        assert!(store.usage().tail_bytes as u64 <= log.size() * 6 / 5, "{:?}", store.usage());
        assert_eq!(numbers(&read_all(&log, 5000).await), (0..700).collect::<Vec<_>>());
        for from in 0..=697 {
            assert_eq!(
                log.bytes_between(Offset(from), Offset(from + 3)) as u64,
                log.size() / 700 * 3
            );
        }
    });
}

/// As with three replicas: two thirds of a broker's records are those of followers.
#[test]
fn the_cache_prefers_logs_that_are_read_and_gives_way_to_other_uses() {
    live_in(1, |_, _| async {
        let (_dir, store) = store_with(Path::new(DATA), |it| it.memory_bytes = 4 * MIB).await;
        let mut logs = Vec::new();
        for index in 0..3 {
            logs.push(open_at(&store, "topic", index, LogConfig::default()).await);
        }
        for offset in 0..50 {
            for (log, ear) in &logs {
                append(log, batch(0, 50_000));
                ear.until_durable(offset + 1).await;
            }
            logs[0].0.read(Offset(offset), Offset(offset + 1), MIB, true).await.unwrap();
        }
        assert!(logs[0].0.is_at_hand(Offset(20)) && !logs[1].0.is_at_hand(Offset(35)));
        store.leave_memory(2 * MIB);
        sleep(Duration::from_secs(1)).await;
        assert!(store.usage().tail_bytes <= MIB);
    });
}

/// The disk answers only the first reader. Each has another limit.
#[test]
fn readers_share_what_was_read_from_disk() {
    live_in(1, |control, machine| async move {
        let (_dir, store) = store_with(Path::new(DATA), |it| it.memory_bytes = 32 * MIB).await;
        let (log, ear) = open(&store, LogConfig::default()).await;
        store.leave_memory(32 * MIB);
        for number in 0..200 {
            append(&log, batch(number, 30_000));
            ear.until_durable(number as i64 + 1).await;
        }
        sleep(Duration::from_secs(1)).await;
        store.leave_memory(0);
        assert!(!log.is_at_hand(Offset(99)));
        for bytes_max in [MIB, 100_000, 700_000] {
            let mut from = Offset(0);
            let mut all = Vec::new();
            while from < Offset(100) {
                let read = log.read(from, Offset(100), bytes_max, true).await.unwrap();
                from = read.next;
                all.extend(numbers(&read.joined()));
            }
            assert_eq!(all, (0..100).collect::<Vec<_>>());
            control.hang(machine, DATA);
        }
    });
}
