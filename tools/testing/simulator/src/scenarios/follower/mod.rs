//! Logs that follow a leader, without connections: they copy, lose batches by order, begin anew, and keep what was
//! durable through every kind of end. In half of the runs, they change between `flushed` and `written`. A power cut must
//! then leave a prefix that has all flushed batches.

mod model;

use std::cell::{Cell, RefCell};
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use flowstone_batch::{BatchBuilder, ControlType, EndTxnMarker};
use flowstone_runtime::sim::{Control, MachineId, World};
use flowstone_runtime::{random_u64, sleep, spawn, wall_clock};
use flowstone_store::{
    CopyError, Durability, Log, LogConfig, LogDir, LogSpec, LogState, ReadError, StorageError,
    Store, Whereabouts,
};
use flowstone_types::{LeaderEpoch, Offset, PartitionId, ProducerId, Uuid};

use self::model::{Model, Order, Seen};
use crate::nemesis::{Kinds, Victim};
use crate::routes::Commits;
use crate::seeds::Stats;
use crate::store_node::{Told, config, of_disk, run_shard, serve, until};

/// Rounds of faults.
const ROUNDS: u64 = 6;
/// Producers of each log.
const PRODUCERS: u64 = 4;

/// What outlives the node.
struct Outside {
    control: Control,
    machine: MachineId,
    config: LogConfig,
    changes_mode: bool,
    direct_io: bool,
    value_bytes_max: u64,
    logs: Vec<Followed>,
    /// Everything is compared once more.
    is_over: Cell<bool>,
    copied: Cell<u64>,
    commits: Commits,
}

struct Followed {
    model: Rc<RefCell<Model>>,
    is_judged: Cell<bool>,
}

/// Plays it.
pub fn play(world: &World) -> Stats {
    let control = world.control();
    let draw = |bound: u64| control.random() % bound;
    let kinds = Kinds::draw(&control);
    let machine = world.machine("follower");
    let config = LogConfig {
        segment_bytes: 2_048 << draw(6),
        index_interval_bytes: 256 << draw(5),
        retention_ms: -1,
        file_delete_delay_ms: [0, 100][draw(2) as usize],
        ..LogConfig::default()
    };
    let followed = |_| Followed { model: Rc::default(), is_judged: Cell::new(false) };
    let outside = Rc::new(Outside {
        control: control.clone(),
        machine,
        config,
        direct_io: draw(4) > 0,
        value_bytes_max: 20 << draw(8),
        logs: (0..=draw(5)).map(followed).collect(),
        changes_mode: draw(2) == 0,
        is_over: Cell::new(false),
        copied: Cell::new(0),
        commits: Commits::default(),
    });
    control.note(format_args!("{kinds:?}, {} logs, {:?}", outside.logs.len(), outside.config));
    world.run(async move {
        let all = Rc::clone(&outside);
        let boot = move || start(&all);
        boot();
        let victim = Victim { control: &outside.control, machine, others: &[], boot: &boot };
        let mut stats = victim.torment(ROUNDS, kinds).await;
        outside.is_over.set(true);
        stats += victim.torment(0, kinds).await;
        until(&victim, "the logs open", || outside.logs.iter().all(|it| it.is_judged.get())).await;
        stats.sent = outside.copied.get();
        stats.commits = outside.commits.total();
        stats
    })
}

/// Starts the node.
fn start(outside: &Rc<Outside>) {
    let all = Rc::clone(outside);
    outside.control.boot(outside.machine, 1, move |_| {
        let outside = Rc::clone(&all);
        async move { run_shard(&outside.control, outside.machine, run(&outside)).await }
    });
}

async fn run(outside: &Rc<Outside>) -> Result<(), StorageError> {
    let dir = LogDir::open("/data", Uuid(7)).await?;
    let store = Store::new(config(&dir, outside.direct_io, (random_u64() % 3) << 19));
    let watched = store.clone();
    outside.commits.watch(move || Some(watched.usage().commits));
    for (index, followed) in outside.logs.iter().enumerate() {
        let model = Rc::clone(&followed.model);
        let told = Told::new(move |end| model.borrow_mut().durable(end));
        let spec = LogSpec {
            topic: "copy".into(),
            id: PartitionId { topic: Uuid(42), index: index as i32 },
            config: outside.config_of(&followed.model.borrow()),
            leader_epoch: LeaderEpoch::NONE,
            whereabouts: Whereabouts::Untold,
        };
        let log = store.open(spec, told.clone()).await?;
        log.set_high_watermark(log.stored_high_watermark());
        let seen = read(&log).await?.expect("nobody changes it yet");
        followed.model.borrow_mut().recovered(&seen, &log);
        if outside.is_over.get() {
            followed.is_judged.set(true);
            continue;
        }
        let outside = Rc::clone(outside);
        spawn(async move {
            if let Err(error) = outside.follow(index, &log, &told).await {
                outside.control.note(format_args!("copy-{index} ends: {error}"));
            }
        });
    }
    serve(store, dir, 100).await
}

/// Reads a log. The disk may fail; nothing else may be wrong.
async fn read(log: &Log) -> Result<Option<Seen>, StorageError> {
    let is_closed = |error: &ReadError| matches!(error, ReadError::Closed);
    Seen::of(log)
        .await
        .map_err(|it| if is_closed(&it) { StorageError::Closed } else { of_disk(it) })
}

impl Outside {
    fn config_of(&self, model: &Model) -> Arc<LogConfig> {
        let durability = if model.is_written { Durability::Written } else { Durability::Flushed };
        Arc::new(LogConfig { durability, ..self.config.clone() })
    }

    /// Gives a log orders for as long as it takes them.
    async fn follow(&self, index: usize, log: &Log, told: &Told) -> Result<(), StorageError> {
        let model = &*self.logs[index].model;
        while !self.is_over.get() {
            sleep(Duration::from_micros(random_u64() % 8_000)).await;
            let drawn = random_u64();
            match drawn % 32 {
                0..=2 => {
                    let to = model.borrow().place(drawn / 32);
                    self.order(index, log, Order::Truncate(to)).await?;
                }
                3 if drawn.is_multiple_of(5) => {
                    let (start, end) = (log.log_start().0, log.log_end().0);
                    let base =
                        [end + 1_000, start / 2, start, 5_000_000_000][drawn as usize / 32 % 4];
                    self.order(index, log, Order::StartAt(Offset(base))).await?;
                }
                4 => {
                    let mut model = model.borrow_mut();
                    model.epoch += 1;
                    log.begin_epoch(LeaderEpoch(model.epoch));
                    let epoch = model.epoch;
                    self.control
                        .note(format_args!("copy-{index} at {}: epoch {epoch}", log.log_end()));
                    model.begun(epoch);
                }
                5..=7 => {
                    log.set_high_watermark(model.borrow_mut().commit());
                }
                8 if drawn.is_multiple_of(3) => {
                    let to = Offset(i64::midpoint(log.log_start().0, log.durable_end().0));
                    model.borrow_mut().deleting = to;
                    let start = log.advance_log_start(to).await?;
                    model.borrow_mut().deleted(start);
                }
                9 | 10 => {
                    if let Some(seen) = read(log).await? {
                        model.borrow().check(&seen, log);
                    }
                }
                11..=14 => {
                    let end = log.log_end();
                    told.until(|| {
                        log.durable_end() >= end || !matches!(log.state(), LogState::Online)
                    })
                    .await;
                }
                15 if self.changes_mode => {
                    model.borrow_mut().change_mode();
                    let config = self.config_of(&model.borrow());
                    self.control.note(format_args!("copy-{index}: {:?}", config.durability));
                    log.reconfigure(config);
                }
                _ => self.copy(index, log, drawn / 32),
            }
            if let LogState::Failed(error) = log.state() {
                return Err(error);
            }
        }
        Ok(())
    }

    async fn order(&self, index: usize, log: &Log, order: Order) -> Result<(), StorageError> {
        let model = &*self.logs[index].model;
        self.control.note(format_args!(
            "copy-{index} of {} to {}: {order:?}",
            log.log_start(),
            log.log_end()
        ));
        model.borrow_mut().order = Some(order);
        match order {
            Order::Truncate(to) => log.truncate(to).await?,
            Order::StartAt(base) => log.start_at(base, base).await?,
        }
        model.borrow_mut().obeyed();
        Ok(())
    }

    /// Sends a few batches of a leader, as one answer.
    fn copy(&self, index: usize, log: &Log, drawn: u64) {
        let mut model = self.logs[index].model.borrow_mut();
        let mut at = log.log_end();
        let mut batches = Vec::new();
        if drawn.is_multiple_of(7) && !model.is_begun() {
            at = at.plus((drawn % 5) as i64);
        }
        if drawn.is_multiple_of(9) {
            model.epoch += 1;
        }
        for _ in 0..=drawn % 4 {
            let batch = self.batch(at, model.epoch);
            at =
                flowstone_batch::BatchHeader::parse(&batch).expect("a batch").last_offset().plus(1);
            batches.push(batch);
        }
        match log.append_as_follower(
            batches.concat().into(),
            LeaderEpoch(model.epoch),
            wall_clock(),
        ) {
            Ok(copied) => {
                assert_eq!(copied.end, at);
                self.control.note(format_args!("copy-{index} to {at} in epoch {}", model.epoch));
                self.copied.set(self.copied.get() + batches.len() as u64);
                for batch in batches {
                    model.copied(batch);
                }
            }
            Err(CopyError::Log(_)) => {}
            Err(error) => panic!("copy-{index}: {error}"),
        }
    }

    /// A batch as some leader may have it: of any producer, in or out of a transaction, or its marker.
    fn batch(&self, base: Offset, epoch: i32) -> Bytes {
        let drawn = random_u64();
        let mut batch = BatchBuilder::new(base).leader_epoch(LeaderEpoch(epoch));
        let producer = drawn % (PRODUCERS + 1);
        let is_marker = producer > 0 && (drawn / 8).is_multiple_of(8);
        if producer > 0 {
            // Even ones write transactions only.
            let sequence = if is_marker { -1 } else { (drawn / 64 % 1_000) as i32 };
            batch = batch.producer(ProducerId(producer as i64), 0, sequence);
            if is_marker || producer.is_multiple_of(2) {
                batch = batch.transactional();
            }
        }
        if is_marker {
            let control =
                if drawn & (1 << 40) == 0 { ControlType::Abort } else { ControlType::Commit };
            batch.push_control(
                wall_clock(),
                control,
                &EndTxnMarker { coordinator_epoch: 1 }.value(),
            );
            return batch.build();
        }
        for _ in 0..=drawn / 8 % 5 {
            let value = vec![drawn as u8; (random_u64() % self.value_bytes_max) as usize];
            batch.push(wall_clock(), None, Some(&value), &[]);
        }
        batch.build()
    }
}
