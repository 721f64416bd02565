//! Housekeeping on a simulated machine: what expired goes, however little is written, whatever the clock
//! does and whichever disk hangs.

use std::cell::Cell;
use std::path::Path;
use std::rc::Rc;
use std::time::Duration;

use crate::common::*;
use flowstone_runtime::sim::{Control, DiskFaults};
use flowstone_runtime::{fs, guarded_clock, now, random_u64, sleep, spawn, wall_clock};
use flowstone_store::{Durability, Log, LogConfig, LogDir, ReadError, Store, StoreConfig};
use flowstone_types::{Offset, Timestamp, Uuid};

const DATA: &str = "/data";
const HOUR_MS: i64 = 3_600_000;

/// A store that looks at retention with each tick.
async fn eager() -> (LogDir, Store) {
    store_with(Path::new(DATA), |config| {
        config.retention_check_ms = 0;
        config.checkpoint_ms = 0;
        config.journal_bytes = 16 << 20;
    })
    .await
}

/// Appends small batches, one after the other and each durable, of this age.
async fn trickle(log: &Log, ear: &Ear, count: i64, age_ms: i64) {
    for _ in 0..count {
        let end = log.log_end().0;
        append(log, batch_of(end as u64, 100, wall_clock().0 - age_ms));
        ear.until_durable(end + 1).await;
    }
}

/// Old records of a topic to which nobody writes any more go at the next look, though the journal
/// alone has them, or the page cache.
#[test]
fn expired_records_of_a_quiet_topic_go() {
    for durability in [Durability::Flushed, Durability::Written, Durability::Memory] {
        let by_time = LogConfig { durability, retention_ms: HOUR_MS, ..LogConfig::default() };
        let by_size = LogConfig { durability, retention_bytes: 0, ..LogConfig::default() };
        for config in [by_time, by_size] {
            live_in(1, move |_, _| {
                let config = config.clone();
                async move {
                    let (dir, store) = eager().await;
                    let (log, ear) = open(&store, config.clone()).await;
                    trickle(&log, &ear, 40, 2 * HOUR_MS).await;
                    let journaled = store.usage().commits.journaled;
                    assert!(durability != Durability::Flushed || journaled > 10, "{journaled}");
                    store.tick(guarded_clock()).await;
                    assert_eq!((log.log_start(), log.size()), (Offset(40), 0), "{config:?}");
                    // And it goes on from there, over a clean stop.
                    trickle(&log, &ear, 1, 0).await;
                    store.shutdown().await.unwrap();
                    dir.close(-1).await.unwrap();
                    let (_, store) = eager().await;
                    let (log, _) = open(&store, config.clone()).await;
                    assert_eq!((log.log_start(), log.log_end()), (Offset(40), Offset(41)));
                }
            });
        }
    }
}

/// The number of the first record that is to be removed.
const FIRST: u64 = 0x5ec2_e75e_c2e7_0000;

/// The journal's files that have records with such numbers.
async fn files_with_removed() -> usize {
    let mut found = 0;
    for entry in fs::read_dir(Path::new(DATA)).await.unwrap() {
        if entry.name.starts_with("flowstone-journal-") {
            let bytes = fs::read(&Path::new(DATA).join(entry.name)).await.unwrap();
            found += usize::from(bytes.windows(7).any(|key| key == &FIRST.to_be_bytes()[..7]));
        }
    }
    found
}

#[test]
fn the_journal_keeps_no_copy_of_truncated_records() {
    live_in(1, |_, _| async {
        let (_, store) = eager().await;
        let (log, ear) = open(&store, LogConfig::default()).await;
        for number in 0..40 {
            append(&log, batch(FIRST + number, 100));
            ear.until_durable(number as i64 + 1).await;
        }
        assert_eq!(files_with_removed().await, 1);
        log.truncate(Offset(1)).await.unwrap();
        for _ in 0..65 {
            store.tick(guarded_clock()).await;
            sleep(Duration::from_secs(1)).await;
        }
        assert_eq!(files_with_removed().await, 0);
    });
}

/// Retention is often a legal promise, and on a quiet node nothing else overwrites the journal.
#[test]
fn the_journal_keeps_no_copy_of_expired_records() {
    live_in(1, |_, _| async {
        let (_, store) = eager().await;
        let config = LogConfig { retention_ms: HOUR_MS, ..LogConfig::default() };
        let (log, ear) = open(&store, config.clone()).await;
        let (young, young_ear) = open_at(&store, "young", 1, config).await;
        for number in 0..40 {
            append(&log, batch_of(FIRST + number, 100, wall_clock().0 - 2 * HOUR_MS));
            ear.until_durable(number as i64 + 1).await;
            trickle(&young, &young_ear, 1, 0).await;
        }
        assert_eq!(files_with_removed().await, 1);
        for _ in 0..70 {
            store.tick(guarded_clock()).await;
            sleep(Duration::from_secs(1)).await;
        }
        assert_eq!(files_with_removed().await, 0);
        let journaled = store.usage().commits.journaled;
        trickle(&young, &young_ear, 10, 0).await;
        assert_eq!(store.usage().commits.journaled, journaled + 10, "the journal is in use again");
        assert_eq!(numbers(&read_all(&young, 1 << 20).await), (0..50).collect::<Vec<_>>());
    });
}

/// Retention of a log that is written to without a pause comes to its end, whatever the age of what comes.
#[test]
fn retention_does_not_wait_for_a_pause_of_the_producers() {
    live_in(2, |_, _| async move {
        let (_, store) = eager().await;
        let config = LogConfig { retention_ms: HOUR_MS, ..LogConfig::default() };
        let (log, ear) = open(&store, config).await;
        let writing = log.clone();
        let heard = ear.clone();
        spawn(async move {
            loop {
                trickle(&writing, &heard, 1, 2 * HOUR_MS).await;
            }
        });
        for _ in 0..20 {
            sleep(Duration::from_millis(100)).await;
            let before = log.log_end();
            store.tick(guarded_clock()).await;
            assert!(log.log_start() >= before, "{} {before}", log.log_start());
        }
    });
}

/// A read or a look-up by time that retention overtakes is told that its offset is gone, not that the disk failed.
#[test]
fn what_retention_overtakes_is_out_of_range() {
    for seed in 0..30 {
        live_in(seed, move |control, machine| async move {
            let (_, store) = store_with(Path::new(DATA), |config| {
                config.retention_check_ms = 0;
                config.memory_bytes = 16 << 10;
                config.open_files_max = 1;
            })
            .await;
            let config =
                LogConfig { segment_bytes: 8_000, retention_bytes: 1, ..LogConfig::default() };
            let (log, ear) = open(&store, config).await;
            for number in 0..60 {
                append(&log, batch(number, 600));
                ear.until_durable(number as i64 + 1).await;
            }
            sleep(Duration::from_secs(1)).await;
            let slow_max = Duration::from_millis(50);
            let slow = DiskFaults { slow: 1.0, slow_max, ..DiskFaults::default() };
            control.set_disk_faults(machine, slow);
            let done = Rc::new(Cell::new(0));
            let mut readers = 0;
            for from in (0..60).step_by(7).map(Offset) {
                let log = log.clone();
                let done = done.clone();
                readers += 1;
                spawn(async move {
                    match log.read(from, Offset(60), 2_000, true).await {
                        Ok(read) => assert_eq!(numbers(&read.parts.concat())[0], from.0 as u64),
                        Err(ReadError::OutOfRange { start, .. }) => assert!(start > from),
                        Err(error) => panic!("seed {seed}: {error}"),
                    }
                    let found = log.offset_for_timestamp(Timestamp(0), Offset(60)).await;
                    assert!(found.unwrap().is_some(), "seed {seed}");
                    done.set(done.get() + 1);
                });
            }
            sleep(Duration::from_millis(1)).await; // They look into indexes now.
            control.set_disk_faults(machine, DiskFaults::default());
            store.tick(guarded_clock()).await;
            assert!(log.log_start() > Offset::ZERO);
            sleep(Duration::from_secs(10)).await;
            assert_eq!(done.get(), readers);
        });
    }
}

/// A topic is deleted and made again while retention renames the segment of the first, which takes the disk a second: the
/// file of the second, which has the same name, stays.
#[test]
fn retention_takes_nothing_of_the_next_topic_of_a_name() {
    for seed in 0..100 {
        live_in(seed, |control, machine| async move {
            let (_, store) = eager().await;
            let config = LogConfig { retention_ms: HOUR_MS, ..LogConfig::default() };
            let (old, ear) = open(&store, config.clone()).await;
            trickle(&old, &ear, 5, 2 * HOUR_MS).await;
            let ticking = store.clone();
            let watched = old.clone();
            spawn(async move { ticking.tick(guarded_clock()).await });
            while watched.log_start() == Offset(0) {
                sleep(Duration::from_micros(100)).await;
            }
            // One of the steps that follow is slow.
            sleep(Duration::from_micros(random_u64() % 10_000)).await;
            let slow_max = Duration::from_secs(2);
            control
                .set_disk_faults(machine, DiskFaults { slow: 1.0, slow_max, ..Default::default() });
            sleep(Duration::from_micros(200)).await;
            control.set_disk_faults(machine, DiskFaults::default());
            store.delete(old).await.unwrap();
            let (log, ear) = open(&store, config).await;
            trickle(&log, &ear, 5, 0).await;
            sleep(Duration::from_secs(5)).await;
            let path = log.path().join("00000000000000000000.log");
            assert!(fs::exists(&path).await.unwrap());
        });
    }
}

/// The clock was ahead at the start, and is put right: the next looks at retention, the checkpoints and the
/// removal of old files come as if nothing had been.
#[test]
fn a_clock_that_is_set_back_stops_no_housekeeping() {
    live_in(3, |control, machine| async move {
        control.set_wall_clock_skew(machine, 24 * HOUR_MS);
        let (_, store) = store_with(Path::new(DATA), |config| {
            config.retention_check_ms = 300_000;
            config.checkpoint_ms = 60_000;
        })
        .await;
        let config = LogConfig { retention_ms: HOUR_MS, ..LogConfig::default() };
        let (log, ear) = open(&store, config).await;
        store.tick(guarded_clock()).await;
        control.set_wall_clock_skew(machine, 0);
        trickle(&log, &ear, 40, 2 * HOUR_MS).await;
        sleep(Duration::from_mins(5)).await;
        store.tick(guarded_clock()).await;
        assert_eq!(log.log_start(), Offset(40));
        let files = |control: &Control| {
            let files = control.files(machine).into_keys();
            files.filter(|path| path.to_string_lossy().ends_with(".deleted")).count()
        };
        assert!(files(&control) > 0);
        sleep(Duration::from_mins(1)).await;
        store.tick(guarded_clock()).await;
        assert_eq!(files(&control), 0, "file.delete.delay.ms has passed");
    });
}

/// `flush.ms` counts from the write, whatever the wall clock does meanwhile.
#[test]
fn a_clock_that_is_set_back_delays_no_flush() {
    live_in(4, |control, machine| async move {
        let (_, store) = eager().await;
        let durability = Durability::Written;
        let config = LogConfig { durability, flush_ms: 5_000, ..LogConfig::default() };
        let (log, ear) = open(&store, config).await;
        trickle(&log, &ear, 1, 0).await;
        control.set_wall_clock_skew(machine, -HOUR_MS);
        let flushes = store.usage().commits.flushes;
        sleep(Duration::from_secs(5)).await;
        store.tick(guarded_clock()).await;
        sleep(Duration::from_secs(1)).await;
        assert_eq!(store.usage().commits.flushes, flushes + 1);
    });
}

/// The clock jumps a day ahead for some minutes: records that are minutes old stay.
#[test]
fn a_clock_that_jumps_ahead_deletes_no_young_records() {
    live_in(5, |control, machine| async move {
        let (_, store) = eager().await;
        let config = LogConfig { retention_ms: HOUR_MS, ..LogConfig::default() };
        let (log, ear) = open(&store, config).await;
        trickle(&log, &ear, 1, HOUR_MS - 600_000).await;
        for minute in 0..10 {
            let is_ahead = (3..7).contains(&minute);
            control.set_wall_clock_skew(machine, if is_ahead { 24 * HOUR_MS } else { 0 });
            store.tick(guarded_clock()).await;
            assert_eq!(log.log_start(), Offset(0), "minute {minute}");
            sleep(Duration::from_mins(1)).await;
        }
        sleep(Duration::from_secs(1)).await;
        store.tick(guarded_clock()).await;
        assert_eq!(log.log_start(), Offset(1), "an hour old");
    });
}

/// S20: one of two disks stops answering, and does not fail. Producers, consumers of cold segments and retention of
/// the other do not notice, and who waits for the one that hangs is told.
#[test]
fn a_disk_that_hangs_holds_up_no_other() {
    live_in(6, |control, machine| async move {
        let mut dirs = Vec::new();
        for (number, path) in ["/one", "/two"].into_iter().enumerate() {
            dirs.push(LogDir::open(path, Uuid(70 + number as u128)).await.unwrap());
        }
        let mut config = StoreConfig::new(dirs);
        config.retention_check_ms = 0;
        config.checkpoint_ms = 0;
        config.memory_bytes = 64 << 10;
        config.waiting_bytes_max = 50_000;
        let store = Store::new(config);
        let config = LogConfig {
            segment_bytes: 20_000,
            retention_bytes: 100_000,
            file_delete_delay_ms: 0,
            ..LogConfig::default()
        };
        let mut hanging = Vec::new();
        let mut healthy = Vec::new();
        for index in 0..8 {
            let (log, ear) = open_at(&store, "topic", index, config.clone()).await;
            for number in 0..30 {
                append(&log, batch(number, 3_000));
            }
            ear.until_durable(30).await;
            let is_one = log.path().starts_with("/one");
            if is_one { &mut hanging } else { &mut healthy }.push((log, ear));
        }
        assert_eq!((hanging.len(), healthy.len()), (4, 4));
        control.hang(machine, "/one/");
        for (log, _) in &hanging {
            let reading = log.clone();
            let writing = log.clone();
            spawn(async move { drop(reading.read(Offset(0), Offset(30), 1, true).await) });
            spawn(async move {
                while writing.room().await {
                    append(&writing, batch(0, 3_000));
                }
            });
        }
        for round in 1..5 {
            let began = now();
            for (log, ear) in &healthy {
                for number in 0..30 {
                    assert!(log.room().await);
                    append(log, batch(number, 3_000));
                }
                ear.until_durable((round + 1) * 30).await;
                let start = log.log_start();
                let read = log.read(start, start.plus(1), 1, true).await.unwrap();
                assert!(read.bytes > 3_000);
            }
            assert!(now().since(began) < Duration::from_secs(1));
            store.tick(guarded_clock()).await;
            for (log, _) in &healthy {
                assert!(log.size() < 130_000, "{} bytes, round {round}", log.size());
            }
        }
        sleep(Duration::from_secs(10)).await;
        assert!(!hanging[0].0.room().await, "it has taken nothing for ten seconds");
    });
}

/// `producer.id.expiration.ms` can change while the broker runs.
#[test]
fn producers_are_forgotten_after_the_time_that_is_set_now() {
    live_in(3, |_, _| async move {
        let (_, store) = eager().await;
        let (log, ear) = open(&store, LogConfig::default()).await;
        append(&log, batch_from(7, 0));
        ear.until_durable(1).await;
        sleep(Duration::from_millis(100)).await;
        store.tick(guarded_clock()).await;
        assert_eq!(log.producers().len(), 1);
        store.expire_producers_after(1);
        store.tick(guarded_clock()).await;
        assert_eq!(log.producers().len(), 0);
    });
}

/// A broker that returns truncates its logs while its first retention runs.
#[test]
fn segments_that_expire_just_before_a_truncation_go_after_it() {
    live_in(7, |control, machine| async move {
        let (_, store) = eager().await;
        let config =
            LogConfig { segment_bytes: 1_000, retention_bytes: 2_000, ..LogConfig::default() };
        let (log, ear) = open(&store, config).await;
        trickle(&log, &ear, 40, 0).await;
        sleep(Duration::from_secs(1)).await; // Its segments are stored.
        let retaining = store.clone();
        spawn(async move { retaining.retain(wall_clock()).await });
        while log.log_start() == Offset::ZERO {
            sleep(Duration::from_micros(10)).await;
        }
        log.truncate(Offset(39)).await.unwrap();
        sleep(Duration::from_secs(1)).await;
        store.retain(wall_clock()).await;
        let files = control.files(machine);
        let segments = files.keys().filter(|path| path.extension().is_some_and(|end| end == "log"));
        assert_eq!(segments.count(), log.segment_count());
    });
}

/// A follower raises its log start whenever its leader does, however long its own disk takes for a checkpoint.
#[test]
fn log_starts_that_rise_faster_than_checkpoints_are_written_do_not_pile_up() {
    live_in(8, |control, machine| async move {
        let (_, store) = eager().await;
        let (log, ear) = open(&store, LogConfig::default()).await;
        trickle(&log, &ear, 300, 0).await;
        let flush = Duration::from_millis(10);
        let slow = DiskFaults { sync_latency: (flush, flush), ..DiskFaults::default() };
        control.set_disk_faults(machine, slow);
        let done = Rc::new(Cell::new(0));
        for start in 1..=300 {
            let log = log.clone();
            let counted = Rc::clone(&done);
            let control = control.clone();
            spawn(async move {
                log.advance_log_start(Offset(start)).await.unwrap();
                let file = Path::new(DATA).join("log-start-offset-checkpoint");
                let text = String::from_utf8(control.image(machine).read(&file)).unwrap();
                let stored: i64 = text.split_whitespace().last().unwrap().parse().unwrap();
                assert!(stored >= start, "{start} is not in the checkpoint: {text}");
                counted.set(counted.get() + 1);
            });
            sleep(flush).await;
            assert!(start - done.get() < 30, "{} of {start} are done", done.get());
        }
    });
}

/// Each partition may wait there, on a shard that serves other disks too.
#[test]
fn who_waits_for_the_checkpoint_of_a_hanging_disk_keeps_no_shard_busy() {
    live_in(9, |control, machine| async move {
        let (_, store) = eager().await;
        let (log, ear) = open(&store, LogConfig::default()).await;
        trickle(&log, &ear, 2, 0).await;
        control.hang(machine, DATA);
        for start in 1..=2 {
            let log = log.clone();
            spawn(async move { drop(log.advance_log_start(Offset(start)).await) });
        }
        sleep(Duration::from_secs(10)).await;
        let before = control.events();
        sleep(Duration::from_secs(10)).await;
        let events = control.events() - before;
        assert!(events < 1_000, "{events} events in ten seconds");
    });
}
