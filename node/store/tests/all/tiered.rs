//! The log start and the local start of a tiered log, on a simulated disk.

use std::path::Path;
use std::time::Duration;

use crate::common::{batch_from, batch_of, endings, live_in, live_on, open};
use flowstone_batch::Origin;
use flowstone_log::{Epochs, FileKind, ProducerState, RemotePart, names};
use flowstone_runtime::sim::{Rng, World};
use flowstone_runtime::{fs, sleep, wall_clock};
use flowstone_store::{Log, LogConfig, LogDir, ReadError, Store, StoreConfig};
use flowstone_types::{LeaderEpoch, Offset, Timestamp, Uuid};

const HOME: &str = "/a/topic-0";
const HOUR_MS: i64 = 3_600_000;

/// Two batches fill a segment.
fn config() -> LogConfig {
    LogConfig { is_tiered: true, segment_bytes: 170, retention_ms: HOUR_MS, ..LogConfig::default() }
}

async fn start() -> Store {
    let a = LogDir::open("/a", Uuid(101)).await;
    let b = LogDir::open("/b", Uuid(102)).await;
    Store::new(StoreConfig {
        journal_bytes: 1 << 20,
        ..StoreConfig::new(vec![a.unwrap(), b.unwrap()])
    })
}

/// A log of the offsets 0 to 8. Each has its own producer and its own epoch.
async fn filled(store: &Store) -> Log {
    let (log, _) = open(store, config()).await;
    for at in 0..9 {
        log.append(batch_from(at.into(), 0), Origin::Client, LeaderEpoch(at), wall_clock())
            .unwrap();
    }
    until_stored(&log, 8).await;
    log
}

async fn until_stored(log: &Log, end: i64) {
    while log.decided_end() < Offset(end) || log.durable_end() < log.log_end() {
        sleep(Duration::from_millis(10)).await;
    }
}

async fn offload(store: &Store, log: &Log, base: i64) {
    log.advance_local_start(Offset(base)).await.unwrap();
    store.tick(wall_clock()).await;
}

/// Returns both starts, after checking that the log has all that they promise.
async fn checked_starts(log: &Log) -> (i64, i64) {
    let start = log.log_start().0;
    let local = log.local_start().0;
    let end = log.log_end().0;
    for at in start..end {
        assert_eq!(i64::from(log.epoch_of(Offset(at)).0), at);
        assert!(log.find(&batch_from(at, 0), Origin::Client).is_some(), "producer {at}");
        match log.read(Offset(at), Offset(end), 1, true).await {
            Ok(read) => assert!(at >= local && read.next == Offset(at + 1), "{at}"),
            Err(error) => assert!(at < local && matches!(error, ReadError::NotLocal(_)), "{error}"),
        }
    }
    (start, local)
}

/// KAFKA-16146. The last step is that of a follower: it must never leave the new segment without the epochs and producers.
#[test]
fn both_starts_survive_a_power_cut_at_any_moment() {
    let world = World::new(1);
    let control = world.control();
    let machine = world.machine("node");
    world.record(machine);
    live_on(&world, machine, move || {
        let control = control.clone();
        async move {
            let store = start().await;
            let log = filled(&store).await;
            control.mark(machine, 1);
            offload(&store, &log, 4).await;
            control.mark(machine, 2);
            log.advance_log_start(Offset(1)).await.unwrap();
            let copy = log.segment_copy(Offset(6)).await.unwrap();
            control.mark(machine, 3);
            let producers = ProducerState::load(&copy.snapshot, copy.end, wall_clock()).unwrap();
            let part = RemotePart::new(Offset(1), copy.end, copy.epochs);
            log.start_behind(part, producers).await.unwrap();
            control.mark(machine, 4);
            assert_eq!(checked_starts(&log).await, (1, 8));
            store.shutdown().await.unwrap();
            fs::write_atomic(Path::new("/a/last"), Vec::new()).await.unwrap();
        }
    });
    let allowed: [&[(i64, i64)]; 4] =
        [&[(0, 0), (0, 4)], &[(0, 4), (1, 4)], &[(1, 4), (1, 1), (1, 8)], &[(1, 8)]];
    let moments = world.recorded(machine);
    let mut rng = Rng::new(1);
    drop(world);
    assert_eq!(moments.last().unwrap().mark, 4);
    for moment in moments.iter().filter(|moment| moment.mark > 0) {
        let allowed = allowed[moment.mark as usize - 1];
        for image in &endings(moment, &mut rng)[..3] {
            let world = World::new(1);
            let machine = world.machine("node");
            world.insert_disk(machine, image);
            live_on(&world, machine, move || async move {
                let starts = checked_starts(&open(&start().await, config()).await.0).await;
                assert!(allowed.contains(&starts), "{starts:?} is not among {allowed:?}");
            });
        }
    }
}

/// KAFKA-16711. The config is lost too, as after a repair of the metadata.
#[test]
fn both_starts_survive_a_move_between_disks_and_an_undelete() {
    live_in(1, |_, _| async {
        let store = start().await;
        let log = filled(&store).await;
        offload(&store, &log, 6).await;
        assert_eq!(log.segment_count(), 2);
        log.move_to(Uuid(102)).await.unwrap();
        while log.directory_id() != Uuid(102) {
            sleep(Duration::from_millis(10)).await;
        }
        assert!(store.delete_or_keep(log, Some(0)).await.unwrap());
        let (log, _) = open(&store, LogConfig { is_tiered: false, ..config() }).await;
        assert_eq!(checked_starts(&log).await, (0, 6));
    });
}

/// A release without tiered storage stores the local start as the log start. DeleteRecords up to there does the same.
#[test]
fn an_upgrade_after_a_rollback_restores_the_log_start_but_no_deleted_record() {
    let part = RemotePart::new(Offset(1), Offset(6), Epochs::decode("0\n2\n0 0\n3 4\n").unwrap());
    assert_eq!(part.encode(), "0\n1 6\n0\n2\n0 1\n3 4\n");
    assert_eq!(
        [0, 3, 6, 7].map(|stored| part.log_start(Offset(stored), Offset(6)).0),
        [1, 3, 1, 7]
    );
    let mut left = Epochs::decode("0\n2\n3 6\n5 9\n").unwrap();
    left.prepend(&part.epochs);
    assert_eq!(left.encode(), "0\n3\n0 1\n3 4\n5 9\n");
    live_in(1, |_, _| async {
        let store = start().await;
        let log = filled(&store).await;
        offload(&store, &log, 6).await;
        log.advance_log_start(Offset(6)).await.unwrap();
        assert!(store.delete_or_keep(log, Some(0)).await.unwrap());
        assert_eq!(checked_starts(&open(&store, config()).await.0).await, (6, 6));
    });
}

/// KAFKA-19952: total retention needs no upload. But old timestamps in a new segment must not expire the remote records.
#[test]
fn total_retention_deletes_segments_without_a_copy() {
    live_in(1, |_, _| async {
        let store = start().await;
        let log = filled(&store).await;
        for _ in 0..3 {
            log.append(batch_of(0, 80, 5), Origin::Client, LeaderEpoch(9), wall_clock()).unwrap();
        }
        until_stored(&log, 11).await;
        offload(&store, &log, 9).await;
        store.retain(wall_clock()).await;
        assert_eq!((log.log_start(), log.local_start()), (Offset(0), Offset(9)));
        store.retain(Timestamp(wall_clock().0 + HOUR_MS + 1)).await;
        assert_eq!((log.log_start(), log.size()), (Offset(12), 0));
    });
}

/// KAFKA-16209.
#[test]
fn an_upload_rebuilds_a_missing_snapshot_and_stops_at_a_damaged_batch() {
    live_in(1, |_, _| async {
        let store = start().await;
        let log = filled(&store).await;
        let file = |base, kind| Path::new(HOME).join(names::segment_file(Offset(base), kind));
        fs::remove_file(&file(4, FileKind::Snapshot)).await.unwrap();
        let mut copy = log.segment_copy(Offset(2)).await.unwrap();
        let producers = ProducerState::load(&copy.snapshot, copy.end, wall_clock()).unwrap();
        assert_eq!(producers.active().count(), 4);
        let mut bytes = fs::read(&file(2, FileKind::Log)).await.unwrap();
        assert_eq!(copy.reader.read(&log).await.unwrap(), bytes);
        assert!(copy.reader.read(&log).await.unwrap().is_empty());

        let options = flowstone_runtime::OpenOptions { write: true, ..Default::default() };
        let segment =
            flowstone_runtime::File::open(&file(2, FileKind::Log), options).await.unwrap();
        *bytes.last_mut().unwrap() ^= 1;
        segment.write_at(vec![bytes.into()], 0).await.unwrap();
        let mut copy = log.segment_copy(Offset(2)).await.unwrap();
        assert!(matches!(copy.reader.read(&log).await, Err(ReadError::Corrupt { .. })));
    });
}

/// A replay of the journal that is interrupted leaves such a byte.
#[test]
fn an_upload_leaves_out_a_zero_behind_the_last_batch() {
    live_in(1, |_, _| async {
        let store = start().await;
        let log = filled(&store).await;
        let file = Path::new(HOME).join(names::segment_file(Offset(2), FileKind::Log));
        let batches = fs::read(&file).await.unwrap();
        fs::write_atomic(&file, [&batches[..], &[0]].concat()).await.unwrap();
        assert!(store.delete_or_keep(log, Some(0)).await.unwrap());
        let (log, _) = open(&store, config()).await;
        let mut copy = log.segment_copy(Offset(2)).await.unwrap();
        assert_eq!(copy.bytes, batches.len() as u64);
        assert_eq!(copy.reader.read(&log).await.unwrap(), batches);
    });
}
