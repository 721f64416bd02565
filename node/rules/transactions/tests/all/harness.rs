//! A coordinator with a log in memory, a clock, and a controller that gives out producer ids.

use flowstone_state_memory::{Sender, StateMemory};
use flowstone_transactions::{
    Answer, Config, Effect, Error, Loading, Log, Markers, Operation, Partitions, Producer, Record,
    Request, RequestId, State, Transaction, Transactions, Turn, Version,
};
use flowstone_types::{Instant, Now, Offset, ProducerId, Timestamp};
use std::collections::BTreeMap;
use std::time::Duration;

pub const ID: &str = "tx";
pub const TIMEOUT: Duration = Duration::from_secs(10);
pub const EXPIRATION: Duration = Duration::from_secs(100);

#[derive(Default)]
pub struct Memory {
    pub records: Vec<Record>,
    pub refuses: bool,
}

impl Log for Memory {
    fn append(&mut self, records: &[Record]) -> Result<Offset, Error> {
        if self.refuses {
            return Err(Error::CoordinatorNotAvailable);
        }
        self.records.extend_from_slice(records);
        Ok(Offset(self.records.len() as i64))
    }
}

pub struct Harness {
    pub core: Transactions,
    pub log: Memory,
    pub memory: StateMemory,
    pub config: Config,
    pub now: Now,
    /// The answers so far, and the offsets that they wait for.
    pub answers: BTreeMap<RequestId, (Answer, Offset)>,
    /// The markers that are not written yet.
    pub markers: Vec<(Markers, Offset)>,
    /// `None` while the controller is away.
    pub next_id: Option<i64>,
    pub timeouts: usize,
    requests: u64,
}

impl Harness {
    pub fn new() -> Self {
        let expiration_ms = EXPIRATION.as_millis() as i32;
        Self {
            core: Transactions::default(),
            log: Memory::default(),
            memory: StateMemory::default(),
            config: Config { timeout_ms_max: 60_000, expiration_ms, level: 2 },
            now: Now { clock: Instant(1), wall: Timestamp(1_000) },
            answers: BTreeMap::new(),
            markers: Vec::new(),
            next_id: Some(7),
            timeouts: 0,
            requests: 0,
        }
    }

    /// A coordinator whose producer has this epoch.
    pub fn at_epoch(epoch: i16) -> (Self, Producer) {
        let mut harness = Self::new();
        let producer = harness.init(None).unwrap();
        let mut value = harness.log.records[0].value.as_ref().unwrap().to_vec();
        value[10..12].copy_from_slice(&epoch.to_be_bytes());
        harness.log.records[0].value = Some(value.into());
        harness.fail_over();
        (harness, Producer { epoch, ..producer })
    }

    fn turn(&mut self, act: impl FnOnce(&mut Transactions, &mut Turn<'_>)) {
        let mut effects = Vec::new();
        let now = self.now;
        let config = self.config;
        act(&mut self.core, &mut Turn { now, config, log: &mut self.log, effects: &mut effects });
        self.perform(effects);
    }

    fn perform(&mut self, effects: Vec<Effect>) {
        for effect in effects {
            match effect {
                Effect::Answer { id, answer, after, .. } => {
                    assert!(self.answers.insert(id, (answer, after)).is_none(), "answered twice");
                }
                Effect::WriteMarkers { markers, after } => self.markers.push((markers, after)),
                Effect::GetProducerId => {
                    let unused = self.next_id.map(ProducerId);
                    self.next_id = self.next_id.map(|id| id + 1);
                    self.turn(|core, turn| core.producer_id(unused, turn));
                }
                Effect::TimedOut(_) => self.timeouts += 1,
            }
        }
    }

    /// Replaces the coordinator by one that loads the log.
    pub fn fail_over(&mut self) {
        self.turn(|core, turn| std::mem::take(core).unload(turn.effects));
        self.markers.clear();
        let mut loading = Loading::default();
        for record in &self.log.records {
            loading.replay(&record.key, record.value.as_deref()).unwrap();
        }
        let end = self.end();
        let memory = self.memory.clone();
        self.turn(|core, turn| *core = loading.finish(end, memory, turn));
    }

    pub fn end(&self) -> Offset {
        Offset(self.log.records.len() as i64)
    }

    pub fn pass(&mut self, time: Duration) {
        self.now.clock = self.now.clock.after(time);
        self.now.wall.0 += time.as_millis() as i64;
        while self.core.next_deadline() <= self.now.clock {
            self.turn(Transactions::tick);
        }
    }

    /// Writes all markers, and returns them.
    pub fn write_markers(&mut self) -> Vec<Markers> {
        let written: Vec<_> = self.markers.drain(..).map(|(markers, _)| markers).collect();
        for markers in &written {
            self.turn(|core, turn| core.markers_written(&markers.transactional_id, turn));
        }
        written
    }

    pub fn send_for(&mut self, transactional_id: &str, operation: Operation) -> RequestId {
        self.requests += 1;
        let id = RequestId(self.requests);
        let request = Request { transactional_id: transactional_id.into(), operation };
        self.turn(|core, turn| core.request(id, request, turn));
        id
    }

    pub fn send(&mut self, operation: Operation) -> RequestId {
        self.send_for(ID, operation)
    }

    /// `None` while the request waits.
    pub fn answer(&self, id: RequestId) -> Option<Result<Producer, Error>> {
        self.answers.get(&id).map(|(answer, _)| answer.clone().map(|reply| reply.producer))
    }

    pub fn ask(&mut self, operation: Operation) -> Result<Producer, Error> {
        let id = self.send(operation);
        self.answer(id).expect("the request does not wait")
    }

    pub fn init(&mut self, current: Option<Producer>) -> Result<Producer, Error> {
        self.ask(init(current))
    }

    /// Runs a whole transaction. Returns the producer of the next one.
    pub fn commit(&mut self, producer: Producer, version: Version) -> Producer {
        self.ask(add(producer, &[0], version)).unwrap();
        let next = self.ask(end(producer, true, version)).unwrap();
        self.write_markers();
        next
    }

    pub fn transaction(&self) -> &Transaction {
        self.core.get(ID).unwrap()
    }

    pub fn state(&self) -> State {
        self.transaction().state
    }
}

pub fn partitions(indexes: &[i32]) -> Partitions {
    [("t".into(), indexes.iter().copied().collect())].into()
}

pub fn init(current: Option<Producer>) -> Operation {
    Operation::Init {
        timeout_ms: TIMEOUT.as_millis() as i32,
        current,
        may_create: true,
        sender: Sender::BROKER,
    }
}

pub fn add(producer: Producer, indexes: &[i32], version: Version) -> Operation {
    Operation::Add { producer, partitions: partitions(indexes), version }
}

pub fn end(producer: Producer, is_commit: bool, version: Version) -> Operation {
    Operation::End { producer, is_commit, version }
}

pub fn producer(id: i64, epoch: i16) -> Producer {
    Producer { id: ProducerId(id), epoch }
}
