//! A log that cannot get its exact bytes back copies its records again, on a simulated disk. It has segments from the offsets 0, 15
//! and 30. The other replicas are copies of the batches.

use std::cell::Cell;
use std::path::{Path, PathBuf};
use std::rc::Rc;
use std::time::Duration;

use crate::common::*;
use crate::repair::{BATCH_BYTES, FIRST, Node, Replica, first_segments, flip, spoil, start_on};
use flowstone_batch::{BatchBuilder, ControlType, EndTxnMarker, batches};
use flowstone_log::repair::Fetched;
use flowstone_runtime::sim::{Rng, World};
use flowstone_runtime::{fs, sleep, spawn, wall_clock};
use flowstone_store::{LogConfig, Sources};
use flowstone_types::{LeaderEpoch, NodeId, Offset, ProducerId};

const COUNT: u64 = 35;

/// Several replicas, on the brokers 0, 1 and so on.
struct Replicas(Vec<Replica>);

impl Sources for Replicas {
    fn brokers(&self) -> Vec<NodeId> {
        (0..self.0.len() as i32).map(NodeId).collect()
    }

    async fn fetch(&self, broker: NodeId, from: Offset) -> Result<Fetched, String> {
        self.0[broker.0 as usize].fetch(broker, from).await
    }
}

fn second(suffix: &str) -> PathBuf {
    Path::new(&FIRST.replace("00.log", "15.log")).with_extension(suffix)
}

/// The replica after it has removed a value at offset 1, its tombstone at offset 20, and the replaced value at offset 3.
fn compacted(copy: &Replica) -> Replica {
    Replica { expired_below: Some(Offset(21)), ..copy.without(1).without(3).without(20) }
}

/// The replica with a wrong checksum in its batch at this index.
fn damaged(copy: &Replica, index: usize) -> Replica {
    let mut copy = copy.clone();
    copy.batches[index * BATCH_BYTES + 500] ^= 1;
    copy
}

/// A compacted log that is damaged at the offsets 3 and 20, and a replica that has compacted both away.
async fn needs_copy() -> (Node, Replica) {
    let (node, copy) = Node::filled_with(COUNT, true).await;
    flip(3, 500).await;
    spoil(&second("log"), 5 * BATCH_BYTES + 500, 1, |byte| byte ^ 1).await;
    assert!(!node.can_read(3).await);
    (node, compacted(&copy))
}

async fn repair_later(node: &Node, from: &impl Sources) {
    sleep(Duration::from_secs(10)).await;
    node.repair(from).await;
}

#[test]
fn a_value_goes_with_the_tombstone_that_the_other_replica_has_removed() {
    live_in(1, |_, _| async {
        let (node, other) = needs_copy().await;
        node.repair(&other).await;
        assert_eq!((node.damaged_offsets(), node.log.awaits_copy()), (vec![], false));
        let node = node.restart().await;
        assert!(read_all(&node.log, 1).await == other.batches);
        assert_eq!(node.log.tombstone_state().expired_below, Some(Offset(21)));
        node.store.clean(wall_clock()).await;
        assert_eq!(node.log.first_dirty(), Offset(35), "compaction continues");
    });
}

/// Otherwise the value would stay, and outlast a tombstone in the part that counts as compacted.
#[test]
fn a_value_that_a_replica_brings_back_is_compacted_again() {
    live_in(1, |_, _| async {
        let (node, copy) = Node::filled_with(COUNT, true).await;
        node.store.clean(wall_clock()).await;
        let remove = async { fs::remove_file(Path::new(FIRST)).await.unwrap() };
        let node = node.restart_after(remove).await;
        node.repair(&copy).await;
        assert!(read_all(&node.log, 1 << 20).await == copy.batches);
        let node = node.restart().await;
        node.store.clean(wall_clock()).await;
        assert!(read_all(&node.log, 1 << 20).await == copy.without(3).batches);
    });
}

#[test]
fn replicas_that_are_damaged_at_different_places_give_one_whole_copy() {
    live_in(1, |_, _| async {
        let (node, other) = needs_copy().await;
        node.repair(&Replicas(vec![damaged(&other, 8), damaged(&other, 12)])).await;
        assert!(read_all(&node.log, 1).await == other.batches);
    });
    // Behind the last removed tombstone, the damaged log itself may give a batch.
    live_in(1, |_, _| async {
        let (node, other) = needs_copy().await;
        node.repair(&damaged(&other, 25)).await;
        assert!(read_all(&node.log, 1).await == other.batches);
    });
}

#[test]
fn without_room_or_an_intact_replica_nothing_is_dropped() {
    live_in(1, |control, machine| async move {
        let (node, other) = needs_copy().await;
        let segments = first_segments().await;
        let why = || node.log.why_unrepaired().unwrap();
        node.repair(&damaged(&other, 2)).await;
        assert!(why().contains("no other replica has") && !node.log.awaits_copy(), "{}", why());
        control.set_capacity(machine, Some(control.disk_used(machine) + 50_000));
        repair_later(&node, &other).await;
        assert!(why().contains("free bytes") && node.log.awaits_copy(), "{}", why());
        control.set_capacity(machine, None);
        // Both are damaged at offset 31, so the copy fails in its last segment.
        spoil(&second("log").with_file_name(format!("{:020}.log", 30)), 1_500, 1, |it| it ^ 1)
            .await;
        repair_later(&node, &damaged(&other, 28)).await;
        assert!(!node.log.awaits_copy() && node.damaged_offsets().contains(&3), "{}", why());
        assert_eq!(first_segments().await, segments);
        assert_eq!(file_bytes(Path::new("/data/topic-0"), ".cleaned").await, 0);
    });
}

#[test]
fn a_loss_that_one_replica_has_skipped_does_not_spread() {
    live_in(1, |_, _| async {
        let (node, copy) = Node::filled_with(COUNT, false).await;
        let node =
            node.restart_after(async { fs::remove_file(&second("log")).await.unwrap() }).await;
        node.repair(&Replicas(vec![copy.without(17), copy.without(25)])).await;
        assert!(read_all(&node.log, 1).await == copy.batches);
    });
}

#[test]
fn a_copy_outlasts_the_retention_of_its_first_segment() {
    live_in(1, |_, _| async {
        let (node, copy) = Node::filled_with(COUNT, true).await;
        let node =
            node.restart_after(async { fs::remove_file(&second("log")).await.unwrap() }).await;
        let (log, store) = (node.log.clone(), node.store.clone());
        spawn(async move {
            sleep(Duration::from_millis(2_500)).await;
            log.advance_log_start(Offset(17)).await.unwrap();
            store.retain(wall_clock()).await;
        });
        node.repair(&Replica { delay: Duration::from_secs(1), ..copy.clone() }).await;
        let node = node.restart().await;
        assert!(read_all(&node.log, 1).await == copy.batches[17 * BATCH_BYTES..]);
        assert!(!fs::exists(Path::new(FIRST)).await.unwrap());
    });
}

#[test]
fn a_power_cut_at_any_step_leaves_all_old_segments_or_all_new_ones() {
    let world = World::new(3);
    let control = world.control();
    let machine = world.machine("node");
    let told = Rc::new(Cell::new(None));
    let tell = told.clone();
    live_on(&world, machine, move || {
        let control = control.clone();
        let tell = tell.clone();
        async move {
            let (node, copy) = Node::filled_with(COUNT, true).await;
            node.log.end_active_segment().await;
            let node = node.restart_after(flip(3, 500)).await;
            spoil(&second("log"), 500, 1, |byte| byte ^ 1).await;
            assert!(!node.can_read(3).await);
            let old = first_segments().await;
            // The copy of the second segment is empty.
            let other = (15..30).fold(compacted(&copy), |it, offset| it.without(offset));
            let other = Replica { expired_below: Some(Offset(21)), ..other };
            control.record(machine);
            node.repair(&other).await;
            tell.set(Some((other, old, first_segments().await)));
        }
    });
    let (source, old, new) = told.take().unwrap();
    assert!(new[1].is_empty());
    let mut rng = Rng::new(3);
    let mut seen = [0; 2];
    let moments = world.recorded(machine);
    drop(world);
    for image in moments.iter().flat_map(|moment| endings(moment, &mut rng)).step_by(5) {
        let found = start_on(&image, &source);
        assert!(found == old || found == new);
        seen[usize::from(found == new)] += 1;
    }
    assert!(seen[0] > 0 && seen[1] > 0, "{seen:?}");
}

/// Producer 1 writes offset 14, and aborts at offset 15. Producer 2 does the same at 16 and 17.
async fn with_aborted() -> (Node, Replica) {
    let node = Node::start(false).await;
    for offset in 0..COUNT as i64 {
        let mut batch = BatchBuilder::new(Offset(offset));
        if (14..18).contains(&offset) {
            batch = batch.producer(ProducerId(offset / 2 - 6), 0, 0).transactional();
        }
        if offset == 15 || offset == 17 {
            let marker = EndTxnMarker { coordinator_epoch: 0 }.value();
            batch.push_control(wall_clock(), ControlType::Abort, &marker);
        } else {
            batch.push(wall_clock(), Some(&[0; 8]), Some(&[0; 1_000]), &[]);
        }
        node.log.append_as_follower(batch.build(), LeaderEpoch(0), wall_clock()).unwrap();
        if offset == 14 {
            node.log.end_active_segment().await;
        }
    }
    sleep(Duration::from_secs(1)).await;
    let copy = Replica::new(read_all(&node.log, 1 << 20).await);
    (node, copy)
}

/// The first offsets of the aborted transactions that a consumer of the first segment, and then of all, is told.
async fn aborted(node: &Node) -> Option<Vec<i64>> {
    let first = node.log.aborted(Offset(0)..Offset(15)).await.ok()?;
    assert_eq!(first.len(), 1, "aborted records are served as committed");
    let all = node.log.aborted(Offset(0)..Offset(35)).await.ok()?;
    Some(all.iter().map(|it| it.first.0).collect())
}

/// Changes files of the second segment. `None` removes one.
async fn cut(files: &[(&str, Option<usize>)]) {
    for (suffix, bytes) in files {
        let path = second(suffix);
        match bytes {
            Some(bytes) => {
                let kept = fs::read(&path).await.unwrap()[..*bytes].to_vec();
                fs::write_atomic(&path, kept).await.unwrap();
            }
            None => fs::remove_file(&path).await.unwrap(),
        }
    }
}

#[test]
fn aborted_records_stay_aborted_before_and_after_a_repair() {
    for files in [
        &[("log", None), ("txnindex", None)][..],
        &[("log", Some(0)), ("txnindex", Some(0))],
        &[("log", Some(100))],
    ] {
        live_in(1, move |_, _| async move {
            let (node, copy) = with_aborted().await;
            let node = node.restart_after(cut(files)).await;
            assert_eq!(aborted(&node).await, None);
            node.repair(&copy).await;
            assert_eq!(aborted(&node).await, Some(vec![14, 16]));
            assert_eq!(aborted(&node.restart().await).await, Some(vec![14, 16]));
        });
    }
}

#[test]
fn a_transaction_index_that_is_lost_under_a_running_node_is_repaired() {
    live_in(1, |_, _| async {
        let (node, copy) = with_aborted().await;
        let node = node.restart().await;
        cut(&[("txnindex", None)]).await;
        assert_eq!(aborted(&node).await, None);
        node.repair(&copy).await;
        assert_eq!(aborted(&node).await, Some(vec![14, 16]));
    });
}

#[test]
fn aborted_records_stay_aborted_if_the_operator_skips_their_marker() {
    for log in [None, Some(0)] {
        live_in(1, move |_, _| async move {
            let (node, _) = with_aborted().await;
            let skip = async { cut(&[("log", log), ("index", None), ("timeindex", None)]).await };
            let node = node.restart_after(skip).await;
            assert_eq!(
                (aborted(&node).await, node.log.first_undecided()),
                (Some(vec![14, 16]), None)
            );
            assert!(node.can_read(15).await);
        });
    }
}

#[test]
fn a_long_copy_delays_only_the_next_copy() {
    live_in(1, |_, _| async {
        let (node, copy) = Node::filled_with(COUNT, false).await;
        let config = LogConfig::clone(&node.log.config());
        for index in [1, 2] {
            let (log, _) = open_at(&node.store, "topic", index, config.clone()).await;
            for (.., batch) in batches(&copy.batches).flatten() {
                let from_zero = [&0_i64.to_be_bytes(), &batch[8..]].concat();
                append(&log, checked(from_zero.into()));
            }
        }
        sleep(Duration::from_secs(1)).await;
        let first_of = |index: i32| PathBuf::from(FIRST.replace("-0", &format!("-{index}")));
        let damage = async {
            fs::remove_file(&first_of(0)).await.unwrap();
            fs::remove_file(&first_of(1)).await.unwrap();
            spoil(&first_of(2), 500, 1, |byte| byte ^ 1).await;
        };
        let node = node.restart_after(damage).await;
        let mut logs = vec![node.log.clone()];
        for index in [1, 2] {
            let (log, _) = open_at(&node.store, "topic", index, config.clone()).await;
            log.set_high_watermark(log.log_end());
            assert!(log.read(Offset(0), log.log_end(), 1, true).await.is_err());
            logs.push(log);
        }
        for (log, seconds) in logs.iter().cloned().zip([10, 0, 0]) {
            let other = Replica { delay: Duration::from_secs(seconds), ..copy.clone() };
            spawn(async move { log.repair(&other, 1 << 20).await });
            sleep(Duration::from_secs(seconds + 1)).await;
        }
        let states = || logs.iter().map(|it| (it.damage().len(), it.awaits_copy()));
        assert_eq!(states().collect::<Vec<_>>(), [(1, true), (1, true), (0, false)]);
        sleep(Duration::from_mins(2)).await;
        assert_eq!(states().collect::<Vec<_>>(), [(0, false); 3]);
    });
}
