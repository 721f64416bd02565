//! A log that follows a leader: it copies batches as they are, loses them again, and begins anew.

use std::rc::Rc;
use std::sync::Arc;

use crate::common::*;
use bytes::Bytes;
use flowstone_batch::BatchBuilder;
use flowstone_runtime::wall_clock;
use flowstone_store::{
    AppendError, Copied, CopyError, Log, LogConfig, LogSpec, Store, Whereabouts,
};
use flowstone_types::{LeaderEpoch, Offset, PartitionId, ProducerId, Timestamp};

/// A batch of a leader: `count` records from `base` on, whose keys are their offsets.
fn led(base: i64, count: i64, epoch: i32) -> Bytes {
    let mut batch = BatchBuilder::new(Offset(base)).leader_epoch(LeaderEpoch(epoch));
    for offset in base..base + count {
        batch.push(Timestamp(1_000 + offset), Some(&offset.to_be_bytes()), Some(&[7; 90]), &[]);
    }
    batch.build()
}

fn copy(log: &Log, batches: Bytes, epoch: i32) -> Result<Copied, CopyError> {
    log.append_as_follower(batches, LeaderEpoch(epoch), wall_clock())
}

/// Copies batches of one record each.
fn fill(log: &Log, offsets: std::ops::Range<i64>, epoch: i32) {
    let batches: Vec<Bytes> = offsets.map(|base| led(base, 1, epoch)).collect();
    copy(log, batches.concat().into(), epoch).unwrap();
}

async fn offsets(log: &Log) -> Vec<i64> {
    numbers(&read_all(log, 1 << 20).await).into_iter().map(|number| number as i64).collect()
}

async fn stop(dir: &flowstone_store::LogDir, store: &Store) {
    store.shutdown().await.unwrap();
    dir.close(-1).await.unwrap();
}

fn small_segments() -> LogConfig {
    LogConfig { segment_bytes: 2_000, index_interval_bytes: 300, ..LogConfig::default() }
}

#[test]
fn batches_are_copied_as_they_are() {
    let folder = Folder::new("copied");
    live(&folder, async |path| {
        let (dir, store) = store_in(&path).await;
        let (log, ear) = open(&store, LogConfig::default()).await;
        let whole = [led(0, 3, 1), led(5, 2, 1), led(100, 1, 4)].concat();
        let copied = copy(&log, whole.clone().into(), 4).unwrap();
        assert_eq!(copied, Copied { end: Offset(101), last_epoch: LeaderEpoch(4) });
        ear.until_durable(101).await;
        assert_eq!(read_all(&log, 1 << 20).await, whole);
        stop(&dir, &store).await;
    });
    live(&folder, async |path| {
        let (_dir, store) = store_in(&path).await;
        let (log, _ear) = open(&store, LogConfig::default()).await;
        assert_eq!(offsets(&log).await, [0, 1, 2, 5, 6, 100]);
        assert_eq!(log.epoch_end_offset(LeaderEpoch(1)), (LeaderEpoch(1), Offset(100)));
    });
}

#[test]
fn later_epochs_cut_batches_and_wrong_ones_are_left_out() {
    let folder = Folder::new("left-out");
    live(&folder, async |path| {
        let (_dir, store) = store_in(&path).await;
        let (log, _ear) = open(&store, LogConfig::default()).await;
        let later = [led(0, 1, 1), led(1, 1, 3), led(2, 1, 2)].concat();
        let copied = copy(&log, later.into(), 2).unwrap();
        assert_eq!(copied, Copied { end: Offset(1), last_epoch: LeaderEpoch(1) });
        let cut = [led(1, 1, 2), led(2, 1, 2)].concat();
        let cut = Bytes::from(cut);
        assert_eq!(copy(&log, cut.slice(..cut.len() - 1), 2).unwrap().end, Offset(2));
        assert_eq!(copy(&log, Bytes::new(), 2).unwrap().end, Offset(2));
        let mut wrong = [led(2, 1, 2), led(3, 1, 2)].concat();
        *wrong.last_mut().unwrap() ^= 1;
        let wrong = Bytes::from(wrong);
        assert_eq!(copy(&log, wrong.clone(), 2).unwrap().end, Offset(3));
        let rest = copy(&log, wrong.slice(wrong.len() / 2..), 2);
        assert!(matches!(rest, Err(CopyError::Checksum(Offset(3)))), "{rest:?}");
        let known = copy(&log, led(2, 2, 2), 2);
        assert!(matches!(known, Err(CopyError::Place(_))), "{known:?}");
        assert_eq!(offsets(&log).await, [0, 1, 2]);
    });
}

#[test]
fn a_truncated_log_goes_on_where_it_was_cut() {
    let folder = Folder::new("truncated");
    live(&folder, async |path| {
        let (dir, store) = store_in(&path).await;
        let (log, ear) = open(&store, small_segments()).await;
        fill(&log, 0..100, 1);
        ear.until_durable(50).await;
        log.begin_epoch(LeaderEpoch(2));
        for to in [95, 94, 60, 59, 31, 30] {
            log.truncate(Offset(to)).await.unwrap();
            assert_eq!((log.log_end(), log.durable_end()), (Offset(to), Offset(to)));
            assert_eq!(log.latest_epoch(), Some(LeaderEpoch(1)));
            assert_eq!(offsets(&log).await, (0..to).collect::<Vec<_>>());
        }
        ear.durable.set(30);
        fill(&log, 30..80, 5);
        assert_eq!(offsets(&log).await, (0..80).collect::<Vec<_>>());
        let found = log.offset_for_timestamp(Timestamp(1_040), log.log_end()).await.unwrap();
        assert_eq!(found, Some((Offset(40), Timestamp(1_040), LeaderEpoch(5))));
        stop(&dir, &store).await;
    });
    live(&folder, async |path| {
        let (_dir, store) = store_in(&path).await;
        let (log, _ear) = open(&store, small_segments()).await;
        assert_eq!(offsets(&log).await, (0..80).collect::<Vec<_>>());
        assert_eq!(log.epoch_end_offset(LeaderEpoch(1)), (LeaderEpoch(1), Offset(30)));
    });
}

#[test]
fn a_batch_that_holds_the_new_end_goes_whole() {
    let folder = Folder::new("inside");
    live(&folder, async |path| {
        let (_dir, store) = store_in(&path).await;
        let (log, _ear) = open(&store, LogConfig::default()).await;
        copy(&log, [led(0, 5, 1), led(5, 5, 1)].concat().into(), 1).unwrap();
        log.truncate(Offset(7)).await.unwrap();
        assert_eq!((log.log_end(), log.durable_end()), (Offset(7), Offset(7)));
        // As by a kill.
    });
    live(&folder, async |path| {
        let (_dir, store) = store_in(&path).await;
        let (log, _ear) = open(&store, LogConfig::default()).await;
        assert_eq!(log.log_end(), Offset(7));
        log.truncate(Offset(3)).await.unwrap();
        assert_eq!(log.log_end(), Offset(3));
        copy(&log, led(3, 2, 2), 2).unwrap();
        assert_eq!(offsets(&log).await, [3, 4]);
    });
}

/// The run that was written holds the new end: what comes next must follow what is left of it.
#[test]
fn what_is_copied_behind_a_cut_write_leaves_no_hole() {
    let folder = Folder::new("hole");
    live(&folder, async |path| {
        let (_dir, store) = store_in(&path).await;
        let (log, ear) = open(&store, LogConfig::default()).await;
        fill(&log, 0..5, 1);
        ear.until_durable(5).await;
        fill(&log, 5..10, 1);
        ear.until_durable(10).await;
        log.truncate(Offset(7)).await.unwrap();
        fill(&log, 7..9, 2);
        assert_eq!(offsets(&log).await, (0..9).collect::<Vec<_>>());
    });
}

#[test]
fn an_epoch_goes_with_its_only_batch() {
    let folder = Folder::new("only-batch");
    live(&folder, async |path| {
        let (_dir, store) = store_in(&path).await;
        let (log, _ear) = open(&store, LogConfig::default()).await;
        copy(&log, [led(0, 3, 1), led(3, 4, 2)].concat().into(), 2).unwrap();
        log.truncate(Offset(5)).await.unwrap();
        assert_eq!((log.log_end(), log.latest_epoch()), (Offset(5), Some(LeaderEpoch(1))));
    });
}

/// The metadata log's commits do not wait for those of the others.
#[test]
fn a_log_apart_works_as_any_other() {
    let folder = Folder::new("apart");
    live(&folder, async |path| {
        let (dir, store) = store_in(&path).await;
        let ear = Rc::new(Ear::default());
        let spec = LogSpec {
            topic: "topic".into(),
            id: PartitionId { topic: TOPIC, index: 0 },
            config: Arc::new(LogConfig::default()),
            leader_epoch: LeaderEpoch::NONE,
            whereabouts: Whereabouts::Untold,
        };
        let log = store.open_apart(spec, ear.clone()).await.unwrap();
        fill(&log, 0..20, 1);
        ear.until_durable(20).await;
        assert!(store.usage().commits.groups > 0);
        log.truncate(Offset(10)).await.unwrap();
        stop(&dir, &store).await;
    });
    live(&folder, async |path| {
        let (_dir, store) = store_in(&path).await;
        let (log, _ear) = open(&store, LogConfig::default()).await;
        assert_eq!(offsets(&log).await, (0..10).collect::<Vec<_>>());
    });
}

#[test]
fn a_log_begins_anew_anywhere() {
    let folder = Folder::new("anew");
    for (base, log_start) in [(5_000_000_000, 5_000_000_002), (40, 40), (7, 7)] {
        live(&folder, move |path| async move {
            let (_dir, store) = store_in(&path).await;
            let (log, ear) = open(&store, small_segments()).await;
            log.start_at(Offset(base), Offset(log_start)).await.unwrap();
            assert_eq!((log.log_start(), log.log_end()), (Offset(log_start), Offset(base)));
            ear.durable.set(base);
            let all: Vec<Bytes> = (0..30).map(|at| led(base + 3 * at, 3, 9)).collect();
            copy(&log, all.concat().into(), 9).unwrap();
            ear.until_durable(base + 90).await;
        });
        live(&folder, move |path| async move {
            let (_dir, store) = store_in(&path).await;
            let (log, _ear) = open(&store, small_segments()).await;
            assert_eq!(
                (log.log_end(), log.latest_epoch()),
                (Offset(base + 90), Some(LeaderEpoch(9)))
            );
            assert_eq!(offsets(&log).await, (base..base + 90).collect::<Vec<_>>());
        });
    }
}

#[test]
fn a_crash_before_the_new_start_is_stored_commits_no_later_record() {
    let folder = Folder::new("anew-crash");
    live(&folder, async |path| {
        let (_dir, store) = store_in(&path).await;
        let (log, _ear) = open(&store, LogConfig::default()).await;
        log.start_at(Offset(1_000), Offset(1_000)).await.unwrap();
        // The checkpoint of the high watermarks is written before these two.
        for later in ["log-start-offset-checkpoint", "topic-0/00000000000000001000.log"] {
            std::fs::remove_file(path.join(later)).unwrap();
        }
    });
    live(&folder, async |path| {
        let (_dir, store) = store_in(&path).await;
        let (log, ear) = open(&store, LogConfig::default()).await;
        log.set_high_watermark(Offset::ZERO);
        fill(&log, 0..5, 1);
        ear.until_durable(5).await;
    });
    live(&folder, async |path| {
        let (_dir, store) = store_in(&path).await;
        let (log, _ear) = open(&store, LogConfig::default()).await;
        assert_eq!((log.stored_high_watermark(), log.log_end()), (Offset::ZERO, Offset(5)));
    });
}

/// The leader's log starts at offset 2, and compaction has removed the records of epoch 2 up to offset 7.
#[test]
fn the_first_epoch_begins_at_the_log_start_after_a_crash() {
    let folder = Folder::new("first-epoch");
    live(&folder, async |path| {
        let (_dir, store) = store_in(&path).await;
        let (log, ear) = open(&store, LogConfig::default()).await;
        log.start_at(Offset(2), Offset(2)).await.unwrap();
        ear.durable.set(2);
        fill(&log, 7..8, 2);
        ear.until_durable(8).await;
    });
    live(&folder, async |path| {
        let (_dir, store) = store_in(&path).await;
        let (log, _ear) = open(&store, LogConfig::default()).await;
        assert_eq!(log.epoch_end_offset(LeaderEpoch(1)), (LeaderEpoch(1), Offset(2)));
    });
}

#[test]
fn a_deleted_epoch_checkpoint_gives_no_batch_a_later_epoch() {
    let folder = Folder::new("deleted-epochs");
    live(&folder, async |path| {
        let (dir, store) = store_in(&path).await;
        let (log, _ear) = open(&store, LogConfig::default()).await;
        log.start_at(Offset(1), Offset(1)).await.unwrap();
        fill(&log, 1..3, 0);
        stop(&dir, &store).await;
        std::fs::remove_file(path.join("topic-0/leader-epoch-checkpoint")).unwrap();
    });
    for is_last_start in [false, true] {
        live(&folder, move |path| async move {
            let (dir, store) = store_in(&path).await;
            let (log, _ear) = open(&store, LogConfig::default()).await;
            if is_last_start {
                assert_eq!(log.epoch_end_offset(LeaderEpoch(0)), (LeaderEpoch(0), Offset(3)));
            } else {
                fill(&log, 3..4, 8);
            }
            stop(&dir, &store).await;
        });
    }
}

#[test]
fn producers_are_those_of_the_batches_that_stay() {
    let folder = Folder::new("producers");
    live(&folder, async |path| {
        let (_dir, store) = store_in(&path).await;
        let (log, _ear) = open(&store, small_segments()).await;
        for base in 0..40 {
            let id = ProducerId(if base < 20 { 1 } else { 2 });
            let mut batch = BatchBuilder::new(Offset(base)).producer(id, 0, (base % 20) as i32);
            batch.push(wall_clock(), Some(&base.to_be_bytes()), Some(&[1; 90]), &[]);
            copy(&log, batch.build(), 0).unwrap();
        }
        log.truncate(Offset(10)).await.unwrap();
        let producers = log.producers();
        let known: Vec<_> = producers.iter().map(|one| (one.id.0, one.last_sequence)).collect();
        assert_eq!(known, [(1, 9)]);
    });
}

#[test]
fn nothing_is_appended_or_told_while_a_log_is_cut() {
    let folder = Folder::new("meanwhile");
    live(&folder, async |path| {
        let (_dir, store) = store_in(&path).await;
        let (log, ear) = open(&store, LogConfig::default()).await;
        fill(&log, 0..10, 1);
        let cut = log.truncate(Offset(4));
        assert_eq!(log.log_end(), Offset(4), "from the call on");
        let refused = copy(&log, led(10, 1, 1), 1);
        assert!(matches!(refused, Err(CopyError::Log(AppendError::DiskFull))), "{refused:?}");
        log.begin_epoch(LeaderEpoch(3));
        cut.await.unwrap();
        assert_eq!(log.epoch_end_offset(LeaderEpoch(1)), (LeaderEpoch(1), Offset(4)));
        assert_eq!(log.latest_epoch(), Some(LeaderEpoch(3)));
        ear.until_durable(4).await;
        assert_eq!(ear.durable.get(), 4);
    });
}

#[test]
fn nothing_above_the_high_watermark_is_deleted_and_the_next_start_knows_it() {
    let folder = Folder::new("watermark");
    live(&folder, async |path| {
        let (dir, store) = store_in(&path).await;
        let config = LogConfig { retention_bytes: 0, ..small_segments() };
        let (log, ear) = open(&store, config).await;
        assert_eq!(log.stored_high_watermark(), Offset(0));
        fill(&log, 0..100, 1);
        ear.until_durable(100).await;
        log.set_high_watermark(Offset(50));
        store.retain(wall_clock()).await;
        assert!((1..=50).contains(&log.log_start().0), "{}", log.log_start());
        assert_eq!(log.advance_log_start(Offset(70)).await.unwrap(), Offset(50));
        stop(&dir, &store).await;
    });
    live(&folder, async |path| {
        let (_dir, store) = store_in(&path).await;
        let (log, _ear) = open(&store, small_segments()).await;
        assert_eq!((log.stored_high_watermark(), log.log_end()), (Offset(50), Offset(100)));
    });
}
