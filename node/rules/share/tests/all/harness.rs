//! A share coordinator on a log in memory, and short forms for share partitions.

use bytes::Bytes;
use flowstone_share::{
    Config, Error, Key, Limits, Log, Operation, ShareStates, StateBatch, StoredState, Turn, Update,
};
use flowstone_types::{Instant, LeaderEpoch, Now, Offset, PartitionId, Timestamp, Uuid};
use std::time::Duration;

pub const LIMITS: Limits = Limits {
    lock: Duration::from_secs(30),
    deliveries_max: 5,
    in_flight_max: 100,
    may_renew: true,
    has_dead_letter_topic: false,
};

pub fn at(seconds: u64) -> Instant {
    Instant::default().after(Duration::from_secs(seconds))
}

pub fn key(index: i32) -> Key {
    Key { group: "g".into(), partition: PartitionId { topic: Uuid(7), index } }
}

pub fn batch(first: i64, last: i64, delivery_state: i8, delivery_count: i16) -> StateBatch {
    StateBatch {
        first_offset: first,
        last_offset: last,
        delivery_state,
        delivery_count,
        ..StateBatch::default()
    }
}

pub fn write(state_epoch: i32, leader_epoch: i32, start: i64, batches: &[StateBatch]) -> Operation {
    let update = Update { start_offset: start, complete_count: 3, batches: batches.to_vec() };
    Operation::Write { state_epoch, leader_epoch, update }
}

#[derive(Default)]
pub struct MemoryLog {
    pub records: Vec<(Bytes, Option<Bytes>)>,
    pub start: usize,
    pub refuses: bool,
}

impl Log for MemoryLog {
    fn append(&mut self, key: Bytes, value: Option<Bytes>) -> Result<(), Error> {
        if self.refuses {
            return Err(Error::Unavailable);
        }
        self.records.push((key, value));
        Ok(())
    }

    fn end(&self) -> Offset {
        Offset(self.records.len() as i64)
    }
}

#[derive(Default)]
pub struct Coordinator {
    pub core: ShareStates,
    pub log: MemoryLog,
    pub is_topic_deleted: bool,
    /// The present leader epoch, which began with a recovered log, and the end of that log.
    pub recovered: Option<(LeaderEpoch, Offset)>,
}

impl Coordinator {
    fn turn<T>(&mut self, act: impl FnOnce(&mut ShareStates, &mut Turn<'_>) -> T) -> T {
        let config = Config { updates_per_snapshot: 2, prune_interval: Duration::from_mins(5) };
        let now = Now { clock: at(0), wall: Timestamp(1_000) };
        let exists = !self.is_topic_deleted;
        let recovered = self.recovered;
        let mut turn = Turn {
            now,
            config,
            log: &mut self.log,
            exists: &|_| exists,
            unflushed_epoch: &|_| recovered.map(|(epoch, _)| epoch),
            recovered_end_after: &|_, after| recovered.filter(|it| it.0 > after).map(|it| it.1),
        };
        act(&mut self.core, &mut turn)
    }

    pub fn ask(&mut self, index: i32, operation: Operation) -> Result<StoredState, Error> {
        self.turn(|core, turn| core.request(&key(index), operation, turn))
    }

    /// Initializes the state, and reads it as a leader does before its first write.
    pub fn initialize(&mut self, index: i32, state_epoch: i32, start_offset: i64) {
        self.ask(index, Operation::Initialize { state_epoch, start_offset }).unwrap();
        self.peek(index).unwrap();
    }

    /// The state, without a write.
    pub fn peek(&mut self, index: i32) -> Result<StoredState, Error> {
        self.ask(index, Operation::Read { leader_epoch: -1 })
    }

    /// Runs a step of a pass, and prunes the log if the pass has ended.
    pub fn tick(&mut self) {
        if let Some(prune) = self.turn(ShareStates::tick) {
            self.log.start = prune.before.0 as usize;
        }
    }

    pub fn reload(&mut self) {
        self.core = ShareStates::default();
        for (key, value) in &self.log.records[self.log.start..] {
            self.core.replay(key, value.as_deref()).unwrap();
        }
    }
}
