//! Logs that move between log directories, on a simulated disk.

use std::cell::{Cell, RefCell};
use std::collections::BTreeSet;
use std::path::Path;
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use crate::common::{
    Ear, TOPIC, append, batch, checked, endings, live_in, live_on, numbers, read_all,
};
use flowstone_batch::{BatchBuilder, Checked, Origin};
use flowstone_runtime::sim::{Control, DiskOperation, Image, MachineId, Rng, World};
use flowstone_runtime::{fs, now, random_u64, sleep, wall_clock};
use flowstone_store::{
    Log, LogConfig, LogDir, LogSpec, LogState, MoveError, MoveThrottle, StorageError, Store,
    StoreConfig, Whereabouts,
};
use flowstone_types::{LeaderEpoch, Offset, PartitionId, ProducerId, Uuid};

const PATHS: [&str; 3] = ["/a", "/b", "/c"];
const A: Uuid = Uuid(101);
const B: Uuid = Uuid(102);
const C: Uuid = Uuid(103);

/// Lets moves copy, or not.
#[derive(Default)]
struct Gate(AtomicBool);

impl MoveThrottle for Gate {
    fn record(&self, _bytes: usize) {}

    fn is_exceeded(&self) -> bool {
        self.0.load(Ordering::Relaxed)
    }
}

struct Node {
    dirs: Vec<LogDir>,
    store: Store,
    gate: Arc<Gate>,
}

impl Node {
    async fn start() -> Self {
        Self::without("").await
    }

    /// The directory at `offline` cannot be opened.
    async fn without(offline: &str) -> Self {
        let mut dirs = Vec::new();
        for (path, id) in PATHS.into_iter().zip([A, B, C]) {
            dirs.push(if path == offline {
                LogDir::offline(path, id, StorageError::DiskFull(path.into()))
            } else {
                LogDir::open(path, id).await.unwrap()
            });
        }
        let gate = Arc::new(Gate::default());
        let store = Store::new(StoreConfig {
            journal_bytes: 1 << 20,
            retention_check_ms: 0,
            move_throttle: Some(gate.clone()),
            ..StoreConfig::new(dirs.clone())
        });
        Self { dirs, store, gate }
    }

    fn hold_moves(&self, are_held: bool) {
        self.gate.0.store(are_held, Ordering::Relaxed);
    }

    /// The metadata names the first directory, wherever the log is.
    async fn open(&self) -> Result<(Log, Rc<Ear>), StorageError> {
        let config =
            LogConfig { segment_bytes: 8 << 10, file_delete_delay_ms: 0, ..LogConfig::default() };
        let spec = LogSpec {
            topic: "topic".into(),
            id: PartitionId { topic: TOPIC, index: 0 },
            config: Arc::new(config),
            leader_epoch: LeaderEpoch::NONE,
            whereabouts: Whereabouts::In(A),
        };
        let ear = Rc::new(Ear::default());
        Ok((self.store.open(spec, ear.clone()).await?, ear))
    }

    /// A log with 30 records in the first directory.
    async fn filled(&self) -> (Log, Rc<Ear>) {
        let (log, ear) = self.open().await.unwrap();
        write(&log, &ear, 30).await;
        (log, ear)
    }

    async fn stop(&self) {
        self.store.shutdown().await.unwrap();
        for dir in &self.dirs {
            dir.close(1).await.unwrap();
        }
    }
}

async fn write(log: &Log, ear: &Ear, count: usize) {
    for _ in 0..count {
        let end = log.log_end().0;
        append(log, batch(end as u64, 700));
        ear.until_durable(end + 1).await;
    }
}

async fn assert_has(log: &Log, end: u64) {
    assert_eq!(numbers(&read_all(log, 1 << 20).await), (0..end).collect::<Vec<_>>());
}

async fn until_moved(log: &Log) {
    let end = now().after(Duration::from_mins(1));
    while log.future().is_some() {
        assert!(now() < end, "the move does not end");
        sleep(Duration::from_millis(1)).await;
    }
}

/// The directories of the partition, as `/a` or `/b-future`. Those that wait for their removal are left out.
async fn copies() -> Vec<String> {
    let mut copies = Vec::new();
    for path in PATHS {
        for entry in fs::read_dir(Path::new(path)).await.unwrap() {
            if entry.name.starts_with("topic-0") && !entry.name.ends_with("-delete") {
                let suffix = if entry.name == "topic-0" { "" } else { &entry.name[40..] };
                copies.push(format!("{path}{suffix}"));
            }
        }
    }
    copies
}

#[test]
fn a_move_is_redirected_cancelled_and_done() {
    live_in(1, |_, _| async {
        let node = Node::start().await;
        let (log, ear) = node.filled().await;
        node.hold_moves(true);
        log.move_to(B).await.unwrap();
        let future = log.future().unwrap();
        assert_eq!((future.directory_id, future.bytes, future.lag), (B, 0, 30));
        assert_eq!(copies().await, ["/a", "/b-future"]);
        log.move_to(C).await.unwrap();
        assert_eq!(copies().await, ["/a", "/c-future"]);
        log.move_to(A).await.unwrap();
        assert_eq!((copies().await, log.future()), (vec!["/a".to_owned()], None));
        node.hold_moves(false);
        log.move_to(B).await.unwrap();
        write(&log, &ear, 100).await;
        until_moved(&log).await;
        assert_eq!((copies().await, log.directory_id()), (vec!["/b".to_owned()], B));
        assert_has(&log, 130).await;
    });
}

#[test]
fn a_log_is_made_where_it_was_wished() {
    live_in(1, |_, _| async {
        let node = Node::start().await;
        node.store.wish("topic", 0, B).unwrap();
        node.store.wish("topic", 0, C).unwrap();
        let (log, _) = node.open().await.unwrap();
        assert_eq!((log.directory_id(), log.future()), (C, None));
    });
}

#[test]
fn a_move_goes_on_after_a_stop_and_ends_with_its_topic() {
    live_in(1, |_, _| async {
        let node = Node::start().await;
        let (log, _) = node.filled().await;
        node.hold_moves(true);
        log.move_to(B).await.unwrap();
        node.stop().await;
        let node = Node::start().await;
        let (log, _) = node.open().await.unwrap();
        until_moved(&log).await;
        assert_eq!(copies().await, ["/b"]);
        assert_has(&log, 30).await;
        node.hold_moves(true);
        log.move_to(C).await.unwrap();
        node.store.delete(log).await.unwrap();
        assert_eq!(copies().await, [""; 0]);
    });
}

#[test]
fn a_log_stays_where_the_other_disk_is_full_or_fails() {
    for operation in [DiskOperation::Space, DiskOperation::Write, DiskOperation::Sync] {
        live_in(1, move |control, machine| async move {
            let node = Node::start().await;
            let (log, ear) = node.filled().await;
            control.fail_next(machine, operation, "-future/0", 1);
            log.move_to(B).await.unwrap();
            until_moved(&log).await;
            write(&log, &ear, 5).await;
            assert_eq!(log.directory_id(), A);
            assert_has(&log, 35).await;
            if operation == DiskOperation::Space {
                assert_eq!(copies().await, ["/a"]);
                assert!(node.dirs[1].failure().is_none());
            } else {
                assert!(matches!(log.move_to(C).await, Err(MoveError::Offline(_))));
            }
        });
    }
}

#[test]
fn a_switch_that_fails_on_the_other_disk_leaves_this_one_trusted() {
    live_in(1, |control, machine| async move {
        let node = Node::start().await;
        let (log, _ear) = node.filled().await;
        log.move_to(B).await.unwrap();
        while control.image(machine).paths().iter().any(|path| path.starts_with("/a/topic-0")) {
            sleep(Duration::from_micros(10)).await;
        }
        control.fail_next(machine, DiskOperation::Sync, "/b", 1);
        until_moved(&log).await;
        assert!(matches!(log.state(), LogState::Failed(_)));
        node.store.shutdown().await.unwrap_err();
        assert!(node.dirs[0].failure().is_none() && node.dirs[1].failure().is_some());
    });
}

/// What waits for space is written in the new directory.
#[test]
fn a_log_leaves_a_full_disk() {
    live_in(1, |control, machine| async move {
        control.set_capacity(machine, Some(48 << 20)); // So each batch has its space before it is acknowledged.
        let node = Node::start().await;
        let (log, ear) = node.filled().await;
        control.set_capacity(machine, Some(control.disk_used(machine)));
        let mut end = 30;
        while matches!(log.state(), LogState::Online) {
            append(&log, batch(end, 700));
            end += 1;
            ear.until(|ear| ear.stalled.get() || ear.durable.get() == end as i64).await;
        }
        // The simulated machine has one disk. The log tries its own directory again after half a second.
        let stalled = now();
        control.set_capacity(machine, None);
        log.move_to(B).await.unwrap();
        ear.until_durable(end as i64).await;
        assert!(log.directory_id() == B && now().since(stalled) < Duration::from_millis(500));
        write(&log, &ear, 5).await;
        assert_has(&log, end + 5).await;
    });
}

#[test]
fn a_disk_that_hangs_at_the_switch_holds_writes_for_two_seconds() {
    live_in(1, |control, machine| async move {
        let node = Node::start().await;
        let (log, ear) = node.filled().await;
        control.hang(machine, "/b/replication-offset-checkpoint");
        log.move_to(B).await.unwrap();
        let mut longest = Duration::ZERO;
        for _ in 0..300 {
            let began = now();
            write(&log, &ear, 1).await;
            longest = longest.max(now().since(began));
        }
        assert!((1_900..2_100).contains(&longest.as_millis()), "{longest:?}");
        assert_eq!(log.directory_id(), A);
    });
}

/// Neither an empty log nor a part of the copy takes the place of a log on a disk that is offline.
#[test]
fn a_log_on_a_disk_that_is_offline_stays_offline() {
    live_in(1, |_, _| async {
        let node = Node::start().await;
        let (log, _) = node.filled().await;
        log.move_to(B).await.unwrap();
        until_moved(&log).await;
        node.stop().await;
        let opened = Node::without("/b").await.open().await;
        assert!(matches!(opened, Err(StorageError::Missing { .. })));
        let node = Node::start().await;
        let (log, _) = node.open().await.unwrap();
        node.hold_moves(true);
        log.move_to(C).await.unwrap();
        node.stop().await;
        let opened = Node::without("/b").await.open().await;
        assert!(matches!(opened, Err(StorageError::Missing { .. })));
        assert_has(&Node::start().await.open().await.unwrap().0, 30).await;
    });
}

/// What a log must be after a crash.
#[derive(Clone, Default, Debug)]
struct Promised {
    /// The lowest and the highest start.
    starts: (i64, i64),
    /// The number and the leader epoch of each record that is durable, from offset 0.
    records: Vec<(u64, i32)>,
    /// The numbers of those that truncations have removed.
    removed: BTreeSet<u64>,
}

/// A record of the only producer. Its sequence number is its offset.
fn record(number: u64, offset: i64) -> Checked {
    let mut batch = BatchBuilder::new(Offset(0)).producer(ProducerId(7), 0, offset as i32);
    batch.push(wall_clock(), Some(&number.to_be_bytes()), Some(&[number as u8; 900]), &[]);
    checked(batch.build())
}

/// Writes, truncates and deletes records while the log moves from one directory to the next. Returns how often it has arrived.
async fn story(promise: impl Fn(&Promised)) -> u32 {
    let node = Node::start().await;
    let (log, ear) = node.open().await.unwrap();
    let mut is = Promised::default();
    let mut epoch = 0;
    let mut arrivals = 0;
    let mut at = A;
    for number in 0..160 {
        let end = log.log_end().0;
        match random_u64() % 24 {
            0 if end > is.starts.1 + 1 => {
                let to = (end - 1 - (random_u64() % 12) as i64).max(is.starts.1 + 1);
                let removed = is.records.split_off(to as usize);
                promise(&is);
                ear.durable.set(to);
                log.truncate(Offset(to)).await.unwrap();
                is.removed.extend(removed.iter().map(|(number, _)| number));
                epoch += 1;
            }
            1 if end > is.starts.1 + 12 => {
                is.starts.1 += 10;
                promise(&is);
                log.advance_log_start(Offset(is.starts.1)).await.unwrap();
                is.starts.0 = is.starts.1;
                node.store.tick(wall_clock()).await;
            }
            2 => epoch += 1,
            drawn => {
                if log.future().is_none() && drawn < 8 {
                    drop(log.move_to([A, B, C][random_u64() as usize % 3]));
                }
                let batch = record(number, end);
                log.append(batch, Origin::Client, LeaderEpoch(epoch), wall_clock()).unwrap();
                ear.until_durable(end + 1).await;
                is.records.push((number, epoch));
            }
        }
        promise(&is);
        arrivals += u32::from(std::mem::replace(&mut at, log.directory_id()) != at);
    }
    arrivals
}

/// Starts on this disk, and compares the log with the promise.
fn judge(image: &Image, promised: Promised) {
    let world = World::new(1);
    let machine = world.machine("node");
    world.insert_disk(machine, image);
    let promised = Rc::new(promised);
    live_on(&world, machine, move || {
        let promised = promised.clone();
        async move {
            let node = Node::start().await;
            let (log, _) = node.open().await.unwrap();
            until_moved(&log).await;
            assert_eq!(copies().await.len(), 1);
            let (start, end) = (log.log_start().0, log.log_end().0);
            assert!((promised.starts.0..=promised.starts.1).contains(&start), "{start}");
            let found = numbers(&read_all(&log, 1 << 20).await);
            assert!(found.iter().all(|number| !promised.removed.contains(number)));
            for (offset, record) in (start..).zip(&promised.records[start as usize..]) {
                let number = found[(offset - start) as usize];
                assert_eq!((number, log.epoch_of(Offset(offset)).0), *record, "at {offset}");
            }
            let is_known = end == 0 || log.find(&record(0, end - 1), Origin::Client).is_some();
            assert!(is_known, "its producer is known");
        }
    });
}

#[test]
fn a_kill_or_power_cut_at_any_moment_leaves_one_log_with_all_records() {
    let seeds = std::env::var("SEEDS").map_or(2, |seeds| seeds.parse().unwrap());
    let arrivals = Rc::new(Cell::new(0));
    let mut interrupted = 0;
    for seed in 0..seeds {
        let promises = Rc::new(RefCell::new(vec![Promised::default()]));
        let moments = {
            let world = World::new(seed);
            let control: Control = world.control();
            let machine: MachineId = world.machine("node");
            world.record(machine);
            let promises = promises.clone();
            let arrivals = arrivals.clone();
            live_on(&world, machine, move || {
                let control = control.clone();
                let promises = promises.clone();
                let promise = move |promised: &Promised| {
                    control.mark(machine, promises.borrow().len() as u64);
                    promises.borrow_mut().push(promised.clone());
                };
                let arrivals = arrivals.clone();
                async move {
                    let count = story(promise).await;
                    arrivals.set(arrivals.get() + count);
                }
            });
            world.recorded(machine)
        };
        let mut rng = Rng::new(seed);
        let has_own = |moment: &flowstone_runtime::sim::Moment| {
            moment.image().paths().iter().any(|path| path.iter().any(|part| part == "topic-0"))
        };
        let switching: Vec<bool> = moments.iter().map(|it| it.mark > 1 && !has_own(it)).collect();
        for (at, moment) in moments.iter().enumerate() {
            // All moments around a switch, and some of the others.
            let near = &switching[at.saturating_sub(3)..moments.len().min(at + 4)];
            if !near.contains(&true) && !rng.chance(0.02) {
                continue;
            }
            interrupted += u32::from(switching[at]);
            for image in endings(moment, &mut rng).into_iter().chain([moment.image()]) {
                judge(&image, promises.borrow()[moment.mark as usize].clone());
            }
        }
    }
    assert!(arrivals.get() >= 4 && interrupted >= 4, "{arrivals:?} {interrupted}");
}
