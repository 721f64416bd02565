//! The repair of sealed segments, on a simulated disk. The other replica is a copy of the batches.

use std::cell::Cell;
use std::path::Path;
use std::rc::Rc;
use std::time::Duration;

use crate::common::*;
use bytes::Bytes;
use flowstone_batch::{BatchBuilder, batches};
use flowstone_log::repair::Fetched;
use flowstone_runtime::sim::{DiskOperation, Image, Rng, World};
use flowstone_runtime::{File, OpenOptions, deadline, fs, now, sleep, spawn, wall_clock};
use flowstone_store::{Compaction, Log, LogConfig, LogDir, Sources, Store};
use flowstone_types::{NodeId, Offset, Timestamp};

pub const FIRST: &str = "/data/topic-0/00000000000000000000.log";
/// The first segment has 15 batches of this size, each with one record.
pub const BATCH_BYTES: usize = 1_078;
const COUNT: u64 = 20;
/// A segment takes several responses.
const RESPONSE_BYTES: usize = 5_000;

/// Another replica.
#[derive(Clone)]
pub struct Replica {
    pub batches: Vec<u8>,
    pub expired_below: Option<Offset>,
    pub delay: Duration,
}

impl Replica {
    pub const fn new(batches: Vec<u8>) -> Self {
        Self { batches, expired_below: Some(Offset::ZERO), delay: Duration::ZERO }
    }

    /// The same after compaction has removed the batch at `offset`.
    pub fn without(&self, offset: i64) -> Self {
        let kept = batches(&self.batches).flatten().filter(|it| it.1.base_offset.0 != offset);
        Self::new(kept.flat_map(|it| it.2.to_vec()).collect())
    }
}

impl Sources for Replica {
    fn brokers(&self) -> Vec<NodeId> {
        vec![NodeId(2)]
    }

    async fn fetch(&self, _: NodeId, from: Offset) -> Result<Fetched, String> {
        sleep(self.delay).await;
        let all = || batches(&self.batches).flatten();
        let first = all().find(|it| it.1.last_offset() >= from).ok_or("no records")?.0;
        let end = self.batches.len().min(first + RESPONSE_BYTES);
        let records = Bytes::copy_from_slice(&self.batches[first..end]);
        let high_watermark = all().last().unwrap().1.last_offset().plus(1);
        Ok(Fetched {
            records,
            high_watermark,
            expired_below: self.expired_below,
            tells_expiry: true,
        })
    }
}

/// Changes the bytes of a file from `at` on.
pub async fn spoil(path: &Path, at: usize, len: usize, change: fn(u8) -> u8) {
    let old = fs::read(path).await.unwrap();
    let new: Bytes = old[at..at + len].iter().copied().map(change).collect();
    let options = OpenOptions { write: true, ..OpenOptions::default() };
    let file = File::open(path, options).await.unwrap();
    file.write_at(vec![new], at as u64).await.unwrap();
    file.datasync().await.unwrap();
}

pub async fn flip(batch: usize, byte: usize) {
    spoil(Path::new(FIRST), batch * BATCH_BYTES + byte, 1, |byte| byte ^ 1).await;
}

pub struct Node {
    dir: LogDir,
    pub store: Store,
    pub log: Log,
    pub ear: Rc<Ear>,
}

impl Node {
    pub async fn start(is_compacted: bool) -> Self {
        let (dir, store) = store_in(Path::new("/data")).await;
        let compaction = Compaction { min_dirty_ratio: 0.0, ..Compaction::default() };
        let compaction = is_compacted.then_some(compaction);
        let config = LogConfig { segment_bytes: 16 << 10, compaction, ..LogConfig::default() };
        let (log, ear) = open(&store, config).await;
        log.set_high_watermark(log.log_end());
        Self { dir, store, log, ear }
    }

    /// A log that is only on disk, and an intact copy. Offset 12 replaces the key of offset 3.
    async fn filled(is_compacted: bool) -> (Self, Replica) {
        Self::filled_with(COUNT, is_compacted).await
    }

    /// The same with `count` batches, each later than the one before.
    pub async fn filled_with(count: u64, is_compacted: bool) -> (Self, Replica) {
        let node = Self::start(is_compacted).await;
        for number in 0..count {
            let mut builder = BatchBuilder::new(Offset(0));
            let key = if number == 12 { 3 } else { number };
            let time = Timestamp(wall_clock().0 + number as i64);
            builder.push(time, Some(&key.to_be_bytes()), Some(&[number as u8; 1_000]), &[]);
            append(&node.log, checked(builder.build()));
        }
        sleep(Duration::from_secs(1)).await;
        let copy = Replica::new(read_all(&node.log, 1 << 20).await);
        assert_eq!(copy.batches.len(), count as usize * BATCH_BYTES);
        // This stores that the log lacks no tombstone.
        node.log.store_tombstone_state(node.log.tombstone_state()).await.unwrap();
        (node.restart().await, copy)
    }

    pub async fn restart(self) -> Self {
        self.restart_after(async {}).await
    }

    /// Runs `meanwhile` while the node is down.
    pub async fn restart_after(self, meanwhile: impl Future<Output = ()>) -> Self {
        let is_compacted = self.log.config().compaction.is_some();
        self.stop().await;
        meanwhile.await;
        Self::start(is_compacted).await
    }

    pub async fn stop(self) {
        self.store.shutdown().await.unwrap();
        self.dir.close(-1).await.unwrap();
    }

    pub async fn can_read(&self, offset: i64) -> bool {
        self.log.read(Offset(offset), self.log.log_end(), 1, true).await.is_ok()
    }

    pub async fn repair(&self, from: &impl Sources) {
        self.log.repair(from, 1 << 20).await;
    }

    pub fn damaged_offsets(&self) -> Vec<i64> {
        self.log.damage().iter().map(|it| it.offset.0).collect()
    }
}

#[test]
fn all_damage_of_a_segment_is_restored_on_a_full_disk() {
    live_in(1, |control, machine| async move {
        let (node, copy) = Node::filled(false).await;
        // A base offset, a length, a leader epoch, and a page with parts of five batches.
        for (batch, byte) in [(0, 7), (2, 9), (13, 15)] {
            flip(batch, byte).await;
        }
        spoil(Path::new(FIRST), 8_192, 4_096, |_| 0).await;
        assert!(node.can_read(5).await && !node.can_read(0).await);
        control.set_capacity(machine, Some(control.disk_used(machine)));
        node.repair(&copy).await;
        assert_eq!((node.damaged_offsets(), node.store.usage().repairs), (vec![], 4));
        assert!(node.store.damaged_logs().is_empty());
        assert!(read_all(&node.log, 1 << 20).await == copy.batches);
    });
}

#[test]
fn a_hole_without_a_copy_stays_reported_and_the_others_are_restored() {
    live_in(1, |_, _| async {
        let (node, copy) = Node::filled(false).await;
        flip(1, 500).await;
        flip(9, 500).await;
        assert!(!node.can_read(1).await);
        let mut damaged = copy.clone();
        damaged.batches[9 * BATCH_BYTES + 600] ^= 1;
        node.repair(&damaged).await;
        assert!(node.can_read(1).await);
        assert_eq!(node.damaged_offsets(), [9]);
        node.repair(&copy).await;
        assert_eq!(node.damaged_offsets(), [9], "the next attempt waits");
        sleep(Duration::from_secs(2)).await;
        node.repair(&copy).await;
        assert!(read_all(&node.log, 1 << 20).await == copy.batches);
    });
}

#[test]
fn damage_in_the_active_segment_ends_that_segment_and_is_restored() {
    live_in(1, |_, _| async {
        let (node, copy) = Node::filled(false).await;
        let active = FIRST.replace("00.log", "15.log");
        spoil(Path::new(&active), 500, 1, |byte| byte ^ 1).await;
        assert!(!node.can_read(15).await);
        for _ in 0..2 {
            node.repair(&copy).await;
            sleep(Duration::from_secs(1)).await;
        }
        assert!(read_all(&node.log, 1 << 20).await == copy.batches);
    });
}

#[test]
fn a_removed_segment_is_reported_and_does_not_stop_retention() {
    live_in(1, |_, _| async {
        let (node, _) = Node::filled(false).await;
        fs::remove_file(Path::new(FIRST)).await.unwrap();
        assert!(!node.can_read(0).await);
        assert_eq!(node.damaged_offsets(), [0]);
        node.store.retain(Timestamp(wall_clock().0 + 8 * 86_400_000)).await;
        assert_eq!((node.log.log_start(), node.damaged_offsets()), (node.log.log_end(), vec![]));
    });
}

/// The index leads to the batch itself, so the batch before it is not read by the way.
#[test]
fn a_read_does_not_pass_over_an_indexed_batch_whose_offset_is_too_low() {
    live_in(1, |_, _| async {
        let (node, copy) = Node::filled(false).await;
        spoil(Path::new(FIRST), 4 * BATCH_BYTES + 7, 1, |byte| byte ^ 4).await;
        assert!(!node.can_read(4).await);
        node.repair(&copy).await;
        assert!(read_all(&node.log, 1).await == copy.batches);
    });
}

#[test]
fn a_leader_epoch_in_doubt_is_served_and_restored() {
    live_in(1, |_, _| async {
        let (node, copy) = Node::filled(false).await;
        flip(6, 13).await;
        assert!(node.can_read(6).await && node.damaged_offsets().is_empty());
        node.repair(&copy).await;
        assert!(read_all(&node.log, 1 << 20).await == copy.batches);
    });
}

#[test]
fn a_disk_that_cannot_read_a_page_gets_the_page_again() {
    live_in(1, |control, machine| async move {
        let (node, copy) = Node::filled(false).await;
        // The read, the repair's window, and the first page of that window.
        control.fail_next(machine, DiskOperation::Read, FIRST, 4);
        assert!(!node.can_read(0).await);
        node.repair(&copy).await;
        assert_eq!((node.damaged_offsets(), node.store.usage().repairs), (vec![], 1));
        assert!(read_all(&node.log, 1 << 20).await == copy.batches);
    });
}

#[test]
fn a_repair_that_waits_for_a_replica_gives_up_for_a_truncation_and_a_shutdown() {
    for is_truncated in [true, false] {
        live_in(1, move |control, machine| async move {
            let (node, copy) = Node::filled(false).await;
            flip(3, 500).await;
            assert!(!node.can_read(3).await);
            let log = node.log.clone();
            let has_ended = Rc::new(Cell::new(false));
            let ended = has_ended.clone();
            spawn(async move {
                log.repair(&Replica { delay: Duration::from_mins(1), ..copy }, 1 << 20).await;
                ended.set(true);
            });
            sleep(Duration::from_secs(1)).await;
            let before = control.files(machine).remove(Path::new(FIRST));
            let other = async {
                if is_truncated {
                    node.log.truncate(Offset(18)).await
                } else {
                    node.store.shutdown().await
                }
            };
            deadline(now().after(Duration::from_secs(5)), other).await.unwrap().unwrap();
            sleep(Duration::from_secs(1)).await;
            assert!(has_ended.get() && control.files(machine).remove(Path::new(FIRST)) == before);
        });
    }
}

#[test]
fn a_power_cut_during_a_restore_leaves_each_sector_old_or_mended() {
    let world = World::new(3);
    let control = world.control();
    let machine = world.machine("node");
    let told = Rc::new(Cell::new(None));
    let tell = told.clone();
    live_on(&world, machine, move || {
        let control = control.clone();
        let tell = tell.clone();
        async move {
            let (node, copy) = Node::filled(true).await;
            spoil(Path::new(FIRST), 3_500, 2_000, |_| 0xff).await;
            assert!(!node.can_read(3).await);
            let old = fs::read(Path::new(FIRST)).await.unwrap();
            control.record(machine);
            node.repair(&copy).await;
            tell.set(Some((copy, old, fs::read(Path::new(FIRST)).await.unwrap())));
        }
    });
    let (source, old, mended) = told.take().unwrap();
    let mut rng = Rng::new(3);
    let mut seen = [0; 2];
    let moments = world.recorded(machine);
    drop(world);
    for image in moments.iter().flat_map(|moment| endings(moment, &mut rng)) {
        let found = start_on(&image, &source).swap_remove(0);
        seen[usize::from(found == mended)] += 1;
        for (it, (old, mended)) in found.chunks(512).zip(old.chunks(512).zip(mended.chunks(512))) {
            // The simulator may stop a write at any byte.
            let written = it.iter().zip(mended).take_while(|(a, b)| a == b).count();
            assert!(it[written..] == old[written..]);
        }
    }
    assert!(seen[0] > 0 && seen[1] > 0, "{seen:?}");
}

/// The first two segments.
pub async fn first_segments() -> Vec<Vec<u8>> {
    let second = FIRST.replace("00.log", "15.log");
    vec![fs::read(Path::new(FIRST)).await.unwrap(), fs::read(Path::new(&second)).await.unwrap()]
}

/// Starts on a disk, repairs what is left to repair, and returns the first two segments as they were found.
pub fn start_on(image: &Image, source: &Replica) -> Vec<Vec<u8>> {
    let world = World::new(1);
    let machine = world.machine("node");
    let source = source.clone();
    world.insert_disk(machine, image);
    let found = Rc::new(Cell::new(Vec::new()));
    let told = found.clone();
    live_on(&world, machine, move || {
        let source = source.clone();
        let told = told.clone();
        async move {
            let node = Node::start(true).await;
            told.set(first_segments().await);
            for offset in 0..15 {
                node.can_read(offset).await;
            }
            node.repair(&source).await;
            assert!(read_all(&node.log, 1 << 20).await == source.batches);
        }
    });
    found.take()
}
