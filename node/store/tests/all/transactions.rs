//! Transactions in segments that Apache Kafka wrote: which were aborted, and which are open, whatever became of the files
//! that say so.

use std::path::Path;
use std::time::Duration;

use crate::common::*;
use bytes::Bytes;
use flowstone_batch::{BatchBuilder, ControlType, EndTxnMarker};
use flowstone_log::Marker;
use flowstone_runtime::sim::DiskOperation;
use flowstone_runtime::{fs, sleep, wall_clock};
use flowstone_store::{Durability, Log, LogConfig, LogState, ReadError, StorageError};
use flowstone_types::{LeaderEpoch, Offset, ProducerId, Timestamp};

fn data(at: i64, producer: i64) -> Bytes {
    let builder = BatchBuilder::new(Offset(at)).producer(ProducerId(producer), 0, at as i32);
    let mut batch = builder.transactional();
    batch.push(Timestamp(at), None, Some(b"value"), &[]);
    batch.build()
}

fn marker(at: i64, producer: i64, kind: ControlType) -> Bytes {
    let builder = BatchBuilder::new(Offset(at)).producer(ProducerId(producer), 0, -1);
    let mut batch = builder.transactional();
    batch.push_control(Timestamp(at), kind, &EndTxnMarker { coordinator_epoch: 0 }.value());
    batch.build()
}

/// Three segments, from 0, 4 and 8 on, without any other file. 1's first transaction spans two of them; 3's is open.
fn write(folder: &Folder) {
    use ControlType::{Abort, Commit};
    let segments = [
        (0, [data(0, 1), data(1, 2), marker(2, 2, Abort), data(3, 2)]),
        (4, [marker(4, 1, Abort), marker(5, 2, Commit), data(6, 1), marker(7, 1, Abort)]),
        (8, [data(8, 1), marker(9, 1, Abort), data(10, 3), data(11, 3)]),
    ];
    std::fs::create_dir_all(folder.partition()).unwrap();
    for (base, batches) in segments {
        std::fs::write(folder.partition().join(format!("{base:020}.log")), batches.concat())
            .unwrap();
    }
}

/// Producer and first offset of the aborted transactions that reach into `range`.
async fn aborted(log: &Log, range: std::ops::Range<i64>) -> Vec<(i64, i64)> {
    let found = log.aborted(Offset(range.start)..Offset(range.end)).await.unwrap();
    found.iter().map(|aborted| (aborted.producer.0, aborted.first.0)).collect()
}

async fn check(log: &Log) {
    assert_eq!(log.first_undecided(), Some(Offset(10)));
    assert_eq!(aborted(log, 0..12).await, [(2, 1), (1, 0), (1, 6), (1, 8)]);
    assert_eq!(aborted(log, 0..1).await, [(1, 0)], "it ends in the next segment");
    assert_eq!(aborted(log, 3..6).await, [(1, 0)]);
    assert_eq!(aborted(log, 5..6).await, []);
    assert_eq!(aborted(log, 8..12).await, [(1, 8)]);
    // A marker is found by its time, as in Kafka.
    let found = log.offset_for_timestamp(Timestamp(9), Offset(12)).await.unwrap().unwrap();
    assert_eq!((found.0, found.1), (Offset(9), Timestamp(9)));
}

/// A start, and a clean stop or none.
fn start(folder: &Folder, is_stopped: bool) {
    live(folder, move |path| async move {
        let (dir, store) = store_in(&path).await;
        let (log, _) = open(&store, LogConfig { retention_ms: -1, ..LogConfig::default() }).await;
        check(&log).await;
        if is_stopped {
            store.shutdown().await.unwrap();
            dir.close(0).await.unwrap();
        }
    });
}

#[test]
fn they_are_the_same_whatever_the_last_end() {
    let folder = Folder::new("transactions");
    write(&folder);
    for is_stopped in [false, true, true, false, false, true] {
        start(&folder, is_stopped);
    }
    let indexes: Vec<usize> = folder
        .files()
        .iter()
        .filter(|(name, _)| name.ends_with(".txnindex"))
        .map(|(_, bytes)| bytes.len() / 34)
        .collect();
    assert_eq!(indexes, [1, 2, 1]);
}

#[test]
fn damaged_indexes_are_built_again() {
    let harms: [fn(&Path); 4] = [
        |index| std::fs::write(index, [0; 33]).unwrap(),
        |index| std::fs::write(index, [0; 34]).unwrap(),
        |index| std::fs::write(index, [7; 34]).unwrap(),
        |index| std::fs::write(index, vec![0; 34_000]).unwrap(),
    ];
    for (number, harm) in harms.iter().enumerate() {
        let folder = Folder::new("transactions-damaged");
        write(&folder);
        start(&folder, true);
        harm(&folder.partition().join(format!("{:020}.txnindex", number % 3 * 4)));
        start(&folder, true);
    }
}

/// Retention on a full disk removes a segment's indexes first, and a crash can leave the segment with its snapshot.
#[test]
fn a_recovery_that_ends_before_the_index_is_stored_is_done_again() {
    live_in(1, |control, machine| async move {
        let config = LogConfig { retention_ms: -1, ..LogConfig::default() };
        let life = async || {
            let (dir, store) = store_in(Path::new("/data")).await;
            let opened = open(&store, config.clone()).await;
            (dir, store, opened)
        };
        let (dir, store, (log, ear)) = life().await;
        let batches = [data(0, 1), marker(1, 1, ControlType::Abort)];
        log.append_as_follower(batches.concat().into(), LeaderEpoch(0), wall_clock()).unwrap();
        ear.until_durable(2).await;
        log.reconfigure(LogConfig { segment_bytes: 1_000, ..config.clone() }.into());
        append(&log, batch(2, 900));
        ear.until_durable(3).await;
        store.shutdown().await.unwrap();
        dir.close(0).await.unwrap();
        for suffix in ["index", "timeindex", "txnindex"] {
            fs::remove_file(&log.path().join(format!("{:020}.{suffix}", 0))).await.unwrap();
        }

        control.fail_next(machine, DiskOperation::Space, ".txnindex", u32::MAX);
        let (_, _, (log, _)) = life().await;
        let mut stored = fs::read_dir(&log.path()).await.unwrap();
        stored.retain(|file| file.name.starts_with(&format!("{:020}", 0)));
        assert!(!stored.iter().any(|file| file.name.ends_with("index")), "{stored:?}");
    });
}

/// An index of transactions that the log lost in a crash.
#[test]
fn an_index_without_its_transactions_goes() {
    let folder = Folder::new("transactions-stale");
    write(&folder);
    start(&folder, true);
    let last = folder.partition().join("00000000000000000008.log");
    std::fs::write(last, data(8, 1)).unwrap();
    std::fs::remove_file(folder.0.join(".kafka_cleanshutdown")).unwrap();
    std::fs::remove_file(folder.0.join("recovery-point-offset-checkpoint")).unwrap();
    live(&folder, |path| async move {
        let (_, store) = store_in(&path).await;
        let (log, _) = open(&store, LogConfig::default()).await;
        assert_eq!(log.first_undecided(), Some(Offset(8)));
        assert_eq!(aborted(&log, 8..9).await, []);
    });
    assert!(folder.files().iter().all(|(name, _)| name != "00000000000000000008.txnindex"));
}

#[test]
fn damage_while_it_runs_is_no_empty_list() {
    let folder = Folder::new("transactions-error");
    write(&folder);
    start(&folder, true);
    live(&folder, |path| async move {
        let (_, store) = store_in(&path).await;
        let (log, _) = open(&store, LogConfig::default()).await;
        std::fs::write(path.join("topic-0/00000000000000000004.txnindex"), [7; 34]).unwrap();
        let error = log.aborted(Offset(4)..Offset(5)).await.unwrap_err();
        assert!(matches!(error, ReadError::Storage(StorageError::Damaged { .. })), "{error}");
        assert_eq!(aborted(&log, 8..12).await, [(1, 8)]);
    });
}

/// The first append to a directory that was taken over often does so: its last segment is old.
#[test]
fn a_segment_that_ends_during_a_look_is_not_left_out() {
    let folder = Folder::new("transactions-roll");
    write(&folder);
    start(&folder, true);
    live(&folder, |path| async move {
        let (_, store) = store_in(&path).await;
        let (log, _) = open(&store, LogConfig { retention_ms: -1, ..LogConfig::default() }).await;
        let mut look = std::pin::pin!(aborted(&log, 0..12));
        let ended = std::future::poll_fn(|context| {
            std::task::Poll::Ready(look.as_mut().poll(context).is_ready())
        });
        assert!(!ended.await, "it reads a file");
        append(&log, batch(12, 100));
        assert_eq!(look.await, [(2, 1), (1, 0), (1, 6), (1, 8)]);
    });
}

/// Retention takes the indexes with their segments; what began in them is still told.
#[test]
fn retention_keeps_the_rest() {
    let folder = Folder::new("transactions-retention");
    write(&folder);
    start(&folder, true);
    live(&folder, |path| async move {
        let (_, store) = store_in(&path).await;
        let (log, _) = open(&store, LogConfig { retention_ms: -1, ..LogConfig::default() }).await;
        log.advance_log_start(Offset(4)).await.unwrap();
        store.retain(Timestamp(0)).await;
        assert!(!path.join("topic-0/00000000000000000000.txnindex").exists());
        assert_eq!(aborted(&log, 4..12).await, [(1, 0), (1, 6), (1, 8)]);
        let gone = log.aborted(Offset(3)..Offset(4)).await;
        assert!(matches!(gone, Err(ReadError::OutOfRange { .. })));
        log.advance_log_start(Offset(11)).await.unwrap();
        assert_eq!(log.first_undecided(), Some(Offset(11)));
        log.advance_log_start(Offset(12)).await.unwrap();
        assert_eq!(log.first_undecided(), Some(Offset(12)), "it waits for its marker");
    });
}

#[test]
fn a_marker_ends_what_kafka_left_open_and_survives_a_restart() {
    let folder = Folder::new("transactions-marker");
    write(&folder);
    let config = || LogConfig { retention_ms: -1, ..LogConfig::default() };
    live(&folder, move |path| async move {
        let (dir, store) = store_in(&path).await;
        let (log, _) = open(&store, config()).await;
        log.set_high_watermark(Offset(12));
        let producer = ProducerId(3);
        let abort = Marker {
            producer,
            epoch: 1,
            coordinator_epoch: 0,
            is_commit: false,
            bumps_epoch: true,
        };
        let epoch = log.latest_epoch().unwrap_or(LeaderEpoch(0));
        assert_eq!(log.append_marker(&abort, epoch, Timestamp(12)).unwrap(), Offset(12));
        assert_eq!(log.first_undecided(), Some(Offset(10)), "the marker is not committed");
        log.set_high_watermark(Offset(13));
        assert_eq!(log.first_undecided(), None);
        store.shutdown().await.unwrap();
        dir.close(0).await.unwrap();
    });
    live(&folder, move |path| async move {
        let (_, store) = store_in(&path).await;
        let (log, _) = open(&store, config()).await;
        assert_eq!(log.first_undecided(), None);
        assert_eq!(aborted(&log, 10..13).await, [(3, 10)]);
    });
}

/// With the default `segment.bytes`, all records are in the active segment. Only their deletion makes space for the marker.
#[test]
fn retention_frees_a_full_disk_on_which_a_marker_waits() {
    for durability in [Durability::Flushed, Durability::Memory] {
        live_in(1, move |control, machine| async move {
            let (_, store) = store_with(Path::new("/data"), |it| it.retention_check_ms = 0).await;
            let config = LogConfig { durability, file_delete_delay_ms: 0, ..LogConfig::default() };
            let (log, ear) = open(&store, config.clone()).await;
            let copy = |batches: &[Bytes]| {
                log.append_as_follower(batches.concat().into(), LeaderEpoch(0), wall_clock())
            };
            copy(&[data(0, 1)]).unwrap();
            for number in 1..9 {
                append(&log, batch(number, 900_000));
            }
            sleep(Duration::from_secs(5)).await;
            control.set_capacity(machine, Some(control.disk_used(machine)));
            let mut large = BatchBuilder::new(Offset(9)).leader_epoch(LeaderEpoch(0));
            large.push(wall_clock(), None, Some(&vec![0; 8 << 20]), &[]);
            copy(&[large.build(), marker(10, 1, ControlType::Abort)]).unwrap();
            ear.until(|ear| ear.stalled.get()).await;
            log.set_high_watermark(log.durable_end());
            log.reconfigure(LogConfig { retention_bytes: 0, ..config }.into());
            for _ in 0..10 {
                store.tick(wall_clock()).await;
                sleep(Duration::from_secs(1)).await;
            }
            assert!(matches!(log.state(), LogState::Online), "{durability:?}");
            assert_eq!(log.durable_end(), Offset(11));
        });
    }
}

#[test]
fn the_index_of_a_sealed_segment_is_read_once() {
    let folder = Folder::new("transactions-cached");
    write(&folder);
    start(&folder, true);
    live(&folder, |path| async move {
        let (_, store) = store_in(&path).await;
        let (log, ear) = open(&store, LogConfig::default()).await;
        assert_eq!(aborted(&log, 3..7).await, [(1, 0), (1, 6)]);
        let file = path.join("topic-0/00000000000000000004.txnindex");
        let away = path.join("away");
        std::fs::rename(&file, &away).unwrap();
        assert_eq!(aborted(&log, 3..7).await, [(1, 0), (1, 6)]);
        std::fs::rename(&away, &file).unwrap();
        // The segment at 4 loses its second abort marker, and is sealed again.
        log.truncate(Offset(7)).await.unwrap();
        ear.durable.set(7);
        for batch in [marker(7, 1, ControlType::Commit), data(i64::from(i32::MAX) + 8, 3)] {
            log.append_as_follower(batch, LeaderEpoch(0), wall_clock()).unwrap();
        }
        ear.until_durable(log.log_end().0).await;
        assert_eq!(aborted(&log, 3..7).await, [(1, 0)]);
    });
}
