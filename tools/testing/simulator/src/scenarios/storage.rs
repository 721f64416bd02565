//! The logs of one node, without connections: `node/store` under crashes, power cuts and a bad disk.
//!
//! Writers and readers run inside the node's shards and die with it; what they know lives outside,
//! so that they go on where they were when the node is started again, as clients would.

use std::cell::{Cell, RefCell};
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use flowstone_batch::{Codec, Origin, Rules, check};
use flowstone_runtime::sim::{Control, MachineId, World};
use flowstone_runtime::{random_u64, shard_count, sleep, spawn, wall_clock};
use flowstone_store::{
    AppendError, Log, LogConfig, LogSpec, LogState, ReadError, StorageError, Store, Whereabouts,
};
use flowstone_types::{LeaderEpoch, Offset, PartitionId, Timestamp, Uuid};

use crate::nemesis::{Kinds, Victim};
use crate::records::{Batch, Style, Times, read_all};
use crate::routes::Commits;
use crate::seeds::Stats;
use crate::store_node::{Told, config, of_disk, open_dir, run_shard, serve, until};
use flowstone_history::{PartitionHistory, RecordId, Retention, Violation};

/// Rounds of faults.
const ROUNDS: u64 = 6;
/// Writers of each partition; the last one is without idempotence.
const WRITERS: u32 = 3;
/// How long a writer without idempotence tries.
const PLAIN_ATTEMPTS: u32 = 3;
/// Bytes of a value, at most, in batches that may be larger than the journal takes, and in those among them.
const LARGE_VALUE_BYTES: usize = 100_000;
const SMALL_VALUE_BYTES: usize = 1_000;
/// One in so many of these batches is large.
const LARGE_EVERY: u64 = 8;
/// Questions for the first record from a time on, when everything was read back.
const LOOKUPS: usize = 10;

/// What outlives the node.
struct Outside {
    control: Control,
    machine: MachineId,
    shards: usize,
    config: Arc<LogConfig>,
    direct_io: bool,
    /// Some batches are larger than the journal takes, and small ones follow each of them closely.
    has_large: bool,
    partitions: Vec<Partition>,
    boots: Cell<i32>,
    phase: Cell<Phase>,
    commits: Commits,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Phase {
    Writing,
    /// Writers finish what they have begun.
    Stopping,
    /// Everything is read back.
    Judging,
}

struct Partition {
    index: i32,
    style: Style,
    history: RefCell<PartitionHistory>,
    writers: Vec<Writer>,
    judged: Cell<bool>,
}

struct Writer {
    producer: u32,
    idempotent: bool,
    next: Cell<u32>,
    /// What it has begun to send.
    under_way: RefCell<Option<Rc<Batch>>>,
}

/// A log and those who wait for it.
struct Open {
    store: Store,
    log: Log,
    told: Rc<Told>,
}

/// Plays it.
pub fn play(world: &World) -> Stats {
    play_with(world, Kinds::draw(world))
}

/// Plays it on a disk that answers flushes which it does not do: for the judge's own test.
pub fn play_on_a_lying_disk(world: &World) -> Stats {
    play_with(world, Kinds::draw(world).with_sync_lies())
}

fn play_with(world: &World, kinds: Kinds) -> Stats {
    let control = world.control();
    let draw = |bound: u64| control.random() % bound;
    let machine = world.machine("node");
    let has_large = draw(3) == 0;
    // Large batches have a segment each, or share one with small ones.
    let segment_bytes = if has_large && draw(4) > 0 { 2 << 20 } else { 4_096 << draw(5) };
    let config = LogConfig {
        segment_bytes,
        index_interval_bytes: 512 << draw(4),
        // Mostly for ever, else about as long as a life.
        retention_ms: [-1, -1, 300 + draw(3_000) as i64][draw(3) as usize],
        retention_bytes: [-1, -1, -1, 4 * i64::from(segment_bytes)][draw(4) as usize],
        file_delete_delay_ms: [0, 100][draw(2) as usize],
        ..LogConfig::default()
    };
    let retention = Retention {
        ms: Some(config.retention_ms).filter(|limit| *limit >= 0),
        bytes: u64::try_from(config.retention_bytes).ok(),
    };
    let value_bytes_max = if has_large { LARGE_VALUE_BYTES } else { 100 << draw(7) };
    let partition = |index: i32| Partition {
        index,
        style: Style { times: Times::drawn(draw(7)), codec: Codec::None, value_bytes_max },
        history: RefCell::new(PartitionHistory::new(retention)),
        writers: (0..WRITERS)
            .map(|number| Writer {
                producer: index as u32 * WRITERS + number,
                idempotent: number + 1 < WRITERS,
                next: Cell::new(0),
                under_way: RefCell::default(),
            })
            .collect(),
        judged: Cell::new(false),
    };
    let shards = 1 + draw(3) as usize;
    // One a shard where batches are large: others would fill the journal while it waits for space.
    let partitions = if has_large { shards as i32 } else { 1 + draw(4) as i32 };
    // Otherwise several a shard, so that their group commits overlap.
    let shards = if has_large { shards } else { shards.min((partitions as usize / 2).max(1)) };
    let outside = Rc::new(Outside {
        control: control.clone(),
        machine,
        shards,
        config: Arc::new(config),
        direct_io: draw(4) > 0,
        has_large,
        partitions: (0..partitions).map(partition).collect(),
        boots: Cell::new(0),
        phase: Cell::new(Phase::Writing),
        commits: Commits::default(),
    });
    control.note(format_args!(
        "{kinds:?}, {} shards, {:?}, {:?}, direct {}",
        outside.shards,
        outside.partitions.iter().map(|partition| partition.style).collect::<Vec<_>>(),
        outside.config,
        outside.direct_io
    ));
    world.run(async move {
        let all = Rc::clone(&outside);
        let boot = move || start(&all);
        boot();
        let victim = Victim { control: &outside.control, machine, others: &[], boot: &boot };
        let mut stats = victim.torment(ROUNDS, kinds).await;
        outside.phase.set(Phase::Stopping);
        until(&victim, "the writers are done", || outside.is_idle()).await;
        outside.phase.set(Phase::Judging);
        stats += victim.torment(0, kinds).await; // Once more from the disk.
        until(&victim, "everything was read", || {
            outside.partitions.iter().all(|it| it.judged.get())
        })
        .await;
        for partition in &outside.partitions {
            let (sent, acknowledged) = partition.history.borrow().counts();
            stats.sent += sent as u64;
            stats.acknowledged += acknowledged as u64;
        }
        stats.commits = outside.commits.total();
        stats
    })
}

/// Starts the node.
fn start(outside: &Rc<Outside>) {
    outside.boots.set(outside.boots.get() + 1);
    let all = Rc::clone(outside);
    outside.control.boot(outside.machine, outside.shards, move |shard| {
        let outside = Rc::clone(&all);
        async move { run_shard(&outside.control, outside.machine, run(&outside, shard)).await }
    });
}

async fn run(outside: &Rc<Outside>, shard: usize) -> Result<(), StorageError> {
    // A directory a shard: what several shards share of one is the broker's scenario.
    let dir = open_dir(format!("/data-{shard}").into(), Uuid(7 + shard as u128)).await?;
    // Small; where all batches are small, sometimes none.
    let journal = if outside.has_large { 1 + random_u64() % 2 } else { random_u64() % 3 };
    let mut config = config(&dir, outside.direct_io, journal << 19);
    config.waiting_bytes_max = if outside.has_large { 1 << 20 } else { 64 << 10 };
    let store = Store::new(config);
    let watched = store.clone();
    outside.commits.watch(move || Some(watched.usage().commits));
    for (index, partition) in outside.partitions.iter().enumerate() {
        if index % shard_count() != shard {
            continue;
        }
        let told = Told::new(drop);
        let spec = LogSpec {
            topic: "ledger".into(),
            id: PartitionId { topic: Uuid(42), index: partition.index },
            config: Arc::clone(&outside.config),
            leader_epoch: LeaderEpoch(outside.boots.get()),
            whereabouts: Whereabouts::Untold,
        };
        let log = store.open(spec, told.clone()).await?;
        partition.recovered(&log);
        let open = Rc::new(Open { log, store: store.clone(), told });
        if outside.phase.get() == Phase::Judging {
            partition.judge(&open).await?;
            continue;
        }
        for writer in 0..partition.writers.len() {
            let outside = Rc::clone(outside);
            let open = Rc::clone(&open);
            spawn(async move { outside.write(index, writer, &open).await });
        }
        let outside = Rc::clone(outside);
        let open = Rc::clone(&open);
        spawn(async move { outside.partitions[index].read(&open).await });
    }
    serve(store, dir, 100).await
}

impl Outside {
    fn is_idle(&self) -> bool {
        let mut writers = self.partitions.iter().flat_map(|partition| &partition.writers);
        writers.all(|writer| writer.under_way.borrow().is_none())
    }

    /// How the next batch of a partition is made.
    fn style(&self, partition: &Partition) -> Style {
        if self.has_large && !random_u64().is_multiple_of(LARGE_EVERY) {
            return Style { value_bytes_max: SMALL_VALUE_BYTES, ..partition.style };
        }
        partition.style
    }

    /// A writer: one batch at a time, again and again until it is durable.
    async fn write(&self, partition: usize, writer: usize, open: &Open) {
        let partition = &self.partitions[partition];
        let writer = &partition.writers[writer];
        let mut attempts = 0;
        loop {
            let begun = writer.under_way.borrow().clone();
            let batch = match begun {
                Some(batch) => batch,
                None if self.phase.get() != Phase::Writing => return,
                None => {
                    attempts = 0;
                    pause(if self.has_large { 4 } else { 20 }).await;
                    writer.begin(self.style(partition))
                }
            };
            attempts += 1;
            let done = partition.attempt(&batch, open).await;
            if done || (!writer.idempotent && attempts == PLAIN_ATTEMPTS) {
                writer.under_way.take();
            } else {
                pause(100).await;
            }
        }
    }
}

impl Writer {
    fn begin(&self, style: Style) -> Rc<Batch> {
        let first = self.next.get();
        let count = 1 + (random_u64() % 5) as u32;
        self.next.set(first + count);
        let id = |number| RecordId { producer: self.producer, number };
        let producer = self.idempotent.then_some((i64::from(self.producer), 0));
        let batch = Rc::new(style.batch((first..first + count).map(id).collect(), producer));
        *self.under_way.borrow_mut() = Some(batch.clone());
        batch
    }
}

impl Partition {
    /// Whether the batch is in the log for good.
    async fn attempt(&self, batch: &Batch, open: &Open) -> bool {
        let rules = Rules { segment_bytes: 1 << 30, ..Rules::default() };
        let checked = check(batch.bytes.clone(), &rules, wall_clock()).expect("a good batch");
        open.log.room().await;
        batch.sending(&mut self.history.borrow_mut());
        let epoch = open.log.latest_epoch().unwrap_or(LeaderEpoch(0));
        let appended = match open.log.append(checked, Origin::Client, epoch, wall_clock()) {
            Ok(appended) => appended,
            Err(AppendError::Refused(refused)) => {
                let record = batch.first();
                let answer = refused.to_string();
                self.check(Err(Violation::Forgotten { record, answer }))
            }
            Err(AppendError::DiskFull | AppendError::Offline(_) | AppendError::Closed) => {
                return false;
            }
        };
        let is_durable = || open.log.durable_end() > appended.last_offset;
        let has_ended = || matches!(open.log.state(), LogState::Failed(_) | LogState::Closed);
        open.told.until(|| is_durable() || has_ended()).await;
        if !is_durable() {
            return false;
        }
        for (id, offset) in batch.placed(appended.base_offset.0) {
            self.check(self.history.borrow_mut().acknowledged(id, offset));
        }
        true
    }

    /// A log was opened: all that anybody was told of is there.
    fn recovered(&self, log: &Log) {
        let mut history = self.history.borrow_mut();
        let floor = history.watermark();
        self.check(history.watermark_is(floor, log.durable_end().0));
        drop(history);
        self.look_at_start(log);
    }

    /// Judges where the log starts. What retention took may be back after a crash: its removal is not flushed at
    /// once, and nobody misses it.
    fn look_at_start(&self, log: &Log) {
        let mut history = self.history.borrow_mut();
        let start = log.log_start().0.max(history.start());
        self.check(history.starts_at(start, wall_clock().0));
    }

    /// A reader: from anywhere, as much as it likes, for ever; now and then by time.
    async fn read(&self, open: &Open) {
        let mut position = 0;
        loop {
            pause(20).await;
            self.look_at_start(&open.log);
            let start = self.history.borrow().start();
            position = position.max(start);
            let result = match random_u64() % 4 {
                0 => self.look_up(open, self.style.times.wanted()).await.map(|()| None),
                _ => self.read_at(open, position).await.map(Some),
            };
            match result {
                Ok(Some(0)) => {
                    position = start + (random_u64() % ((position - start) as u64 + 1)) as i64;
                }
                Ok(Some(count)) => position += count as i64,
                Ok(None) | Err(ReadError::Storage(_) | ReadError::Closed) => {}
                Err(ReadError::OutOfRange { start, .. }) if start.0 > position => {}
                Err(error) => panic!("ledger-{}: {error}", self.index),
            }
        }
    }

    /// Asks for the first record from a time on.
    async fn look_up(&self, open: &Open, time: Timestamp) -> Result<(), ReadError> {
        let floor = self.history.borrow().watermark();
        let found = open.log.offset_for_timestamp(time, open.log.durable_end()).await?;
        let found = found.map(|(offset, ..)| offset.0);
        self.check(self.history.borrow().first_since(floor, time.0, found, wall_clock().0));
        Ok(())
    }

    async fn read_at(&self, open: &Open, position: i64) -> Result<usize, ReadError> {
        let floor = self.history.borrow().watermark();
        let end = open.log.durable_end();
        self.check(self.history.borrow_mut().watermark_is(floor, end.0));
        let bytes_max = [1, 3_000, 100_000][(random_u64() % 3) as usize];
        let read = open.log.read(Offset(position), end, bytes_max, true).await?;
        let bytes: Bytes = read.parts.concat().into();
        let read = read_all(&bytes, position, |offset, given| {
            self.check(self.history.borrow_mut().given(offset, given))
        });
        let to = position + read.len() as i64;
        assert!(to <= end.0, "read from {position} to {to}, above {end}, which is durable");
        assert!(position >= end.0 || !read.is_empty(), "nothing read, and there is more");
        Ok(read.len())
    }

    /// Reads everything and judges it; then what retention makes of it.
    async fn judge(&self, open: &Open) -> Result<(), StorageError> {
        let mut log = Vec::new();
        let start = self.history.borrow().start();
        let mut times = Vec::new();
        while start + (log.len() as i64) < open.log.durable_end().0 {
            let position = start + log.len() as i64;
            let read = open.log.read(Offset(position), open.log.durable_end(), 1 << 20, true);
            let read = read.await.map_err(of_disk)?;
            let bytes: Bytes = read.parts.concat().into();
            log.extend(read_all(&bytes, position, |offset, given| {
                times.push(given.time);
                self.check(self.history.borrow_mut().given(offset, given))
            }));
        }
        self.check(self.history.borrow().is_all(&log));
        for _ in 0..LOOKUPS.min(times.len()) {
            let time = times[random_u64() as usize % times.len()] + (random_u64() % 2) as i64;
            self.look_up(open, Timestamp(time.max(0))).await.map_err(of_disk)?;
        }
        open.store.retain(wall_clock()).await;
        self.look_at_start(&open.log);
        self.judged.set(true);
        Ok(())
    }

    fn check<T>(&self, result: Result<T, Violation>) -> T {
        result.unwrap_or_else(|violation| panic!("ledger-{}: {violation}", self.index))
    }
}

async fn pause(ms_max: u64) {
    sleep(Duration::from_micros(random_u64() % (ms_max * 1_000))).await;
}
