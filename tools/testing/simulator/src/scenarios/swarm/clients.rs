//! The producers of the active site. Each tells the ledger what it was told.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::Duration;

use bytes::Bytes;
use flowstone_batch::BatchBuilder;
use flowstone_client::{Error, Network, check};
use flowstone_history::RecordId;
use flowstone_mirror::join_all;
use flowstone_runtime::sim::MachineId;
use flowstone_runtime::{now, random_u64, sleep, wall_clock};
use flowstone_types::{Instant, Offset, ProducerId, Timestamp};
use flowstone_wire::messages::{
    MetadataRequest, MetadataResponse, ProduceRequest, TransactionalId,
};
use futures_lite::future::zip;

use super::commands::BULK;
use super::ledger::{Acks, Receipt, Sent, Service, TopicPartition};
use super::monitor::Claims;
use super::run::{Client, Run, TICK, TIMEOUT};
use super::table::Kind;
use super::trouble::Trouble;
use crate::client::{
    Transactor, add_error, init_request, metadata_request, one_record, produce_request,
    transactional_id,
};
use crate::network::Simulated;
use crate::workload::pause;

/// The pause between two records, at most. Most of a run's CPU time goes into records.
const PAUSE_MS_MAX: u64 = 800;
/// The same after an error.
const RETRY_MS_MAX: u64 = 400;
/// The same just after a step has begun, and how long that lasts.
const HURRY: (u64, Duration) = (20, Duration::from_millis(200));
/// A producer with `acks=0` asks for the leader this often.
const METADATA_AGE_MAX: Duration = Duration::from_secs(1);
/// The keys of each producer in a compacted topic.
const KEYS: u32 = 6;
const VALUE_BYTES_MAX: usize = 200;
/// The requests that a producer sends at once, with the row `pipelining`.
const IN_FLIGHT_MAX: u64 = 3;
pub const MONTH_MS: i64 = 30 * 24 * 3_600_000;

/// The kinds of producers.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Style {
    Acks0,
    Acks1,
    AcksAll,
    Idempotent,
    Transactional,
}

impl Style {
    const fn acks(self) -> Acks {
        match self {
            Self::Acks0 => Acks::Zero,
            Self::Acks1 => Acks::One,
            Self::AcksAll | Self::Idempotent | Self::Transactional => Acks::All,
        }
    }

    /// What the producer waits for, if only its partition decides about that.
    pub fn awaited_acks(self) -> Option<Acks> {
        (!matches!(self, Self::Acks0 | Self::Transactional)).then(|| self.acks())
    }
}

#[derive(Default)]
pub struct Clients {
    /// Whether the producers, the consumers and the groups rest.
    pub is_quiet: Cell<bool>,
    pub claims: Cell<Claims>,
    /// The next offset of each consumer, by its partition and its isolation level.
    pub positions: RefCell<BTreeMap<(TopicPartition, &'static str), i64>>,
    is_held: Cell<bool>,
    /// Clients start anew when it changes.
    generation: Cell<u32>,
    /// The clients that wait for a response.
    busy: Cell<u32>,
    hurried_until: Cell<Instant>,
}

impl Clients {
    /// Makes the producers quick for `time` and a moment, so that a step meets records on their way.
    pub fn hurry(&self, time: Duration) {
        self.hurried_until.update(|it| it.max(now().after(time + HURRY.1)));
    }

    pub fn is_held(&self) -> bool {
        self.is_held.get()
    }

    /// Stops all clients after their current requests.
    pub async fn hold(&self) {
        self.is_held.set(true);
        while self.busy.get() > 0 {
            sleep(TICK).await;
        }
    }

    /// Starts them again, with new connections and producer ids. Consumers read everything again.
    pub fn release(&self) {
        self.generation.update(|it| it + 1);
        self.positions.take();
        self.resume();
    }

    /// Lets them go on where they have stopped.
    pub fn resume(&self) {
        self.claims.take();
        self.is_held.set(false);
    }

    /// Does one piece of work, unless clients are held.
    pub async fn turn(&self, work: impl Future<Output = ()>) {
        if !self.is_held() {
            self.busy.update(|it| it + 1);
            Box::pin(work).await;
            self.busy.update(|it| it - 1);
        }
    }

    /// Lets a client work and pause, for ever. After each release, `new` makes another one.
    pub async fn keep_working<C>(
        &self,
        new: impl Fn() -> C,
        work: impl AsyncFn(&mut C) -> Result<(), Error>,
        pause_ms_max: u64,
    ) {
        loop {
            let generation = self.generation.get();
            let mut client = new();
            while generation == self.generation.get() {
                let mut has_failed = false;
                if !self.is_quiet.get() {
                    self.turn(async { has_failed = work(&mut client).await.is_err() }).await;
                }
                self.pause(if has_failed { RETRY_MS_MAX } else { pause_ms_max }).await;
            }
        }
    }

    async fn pause(&self, ms_max: u64) {
        let until = now().after(Duration::from_millis(random_u64() % ms_max));
        loop {
            pause(HURRY.0).await;
            if now() >= until || now() < self.hurried_until.get() {
                return;
            }
            sleep(Duration::from_millis(30)).await;
        }
    }
}

/// Starts each kind of producer that the run has.
pub fn start_producers(run: &Rc<Run>, partition: TopicPartition) {
    for row in &run.history.rows {
        let (Kind::Producer(style), name, own) = (row.kind, row.name, Rc::clone(run)) else {
            continue;
        };
        run.control.spawn_on(run.desk, async move {
            let new = || Producer::new(&own, partition, name, style);
            own.clients.keep_working(new, async |it| it.write().await, PAUSE_MS_MAX).await;
        });
    }
}

/// Writes batches of one record. Only with idempotence does it send a record twice.
pub struct Producer<'a> {
    run: &'a Run,
    partition: TopicPartition,
    name: &'static str,
    style: Style,
    client: Client,
    /// The leader, and when a broker named it.
    leader: Option<(i32, Instant)>,
    /// The producer id, its epoch, and the next sequence number.
    identity: Option<(i64, i16, i32)>,
    /// Its number in the ids of its records. It changes when the producer gives up records, which may then arrive late.
    number: u32,
    unanswered: Vec<(RecordId, Bytes)>,
    /// When the first attempt after its last success began.
    waiting_since: Option<Instant>,
}

impl<'a> Producer<'a> {
    pub fn new(run: &'a Run, partition: TopicPartition, name: &'static str, style: Style) -> Self {
        let client = run.client();
        let number = random_u64() as u32;
        let unanswered = Vec::new();
        Self {
            run,
            partition,
            name,
            style,
            client,
            leader: None,
            identity: None,
            number,
            unanswered,
            waiting_since: None,
        }
    }

    /// One attempt.
    pub async fn write(&mut self) -> Result<(), Error> {
        let since = *self.waiting_since.get_or_insert(now());
        let result = self.attempt().await;
        self.waiting_since.take_if(|_| result.is_ok());
        let waited = now().since(since.max(self.run.calm_at.get()));
        assert!(
            self.wait_max().is_none_or(|max| waited <= max),
            "Live: a producer waits too long for a planned move: {} to {} for {waited:?}",
            self.name,
            self.partition
        );
        if let Err(error) = &result {
            self.run.control.note(format_args!("{} to {}: {error}", self.name, self.partition));
            self.leader = None;
            if self.style == Style::Acks0 || error.ends_connection() {
                self.client = self.run.client();
            }
            if self.style != Style::Idempotent || !error.may_pass() {
                self.identity = None;
                self.number = random_u64() as u32;
                self.unanswered = Vec::new();
            }
        }
        result
    }

    fn wait_max(&self) -> Option<Duration> {
        self.run.wait_max(self.style.awaited_acks()?)
    }

    async fn attempt(&mut self) -> Result<(), Error> {
        let broker = self.find_leader().await?;
        if self.style == Style::Transactional {
            return self.transact(broker).await;
        }
        if self.style == Style::Idempotent {
            self.identify(broker, None).await?;
        }
        let mut receipts = Vec::new();
        let result = self.send(broker, None, &mut receipts).await;
        self.acknowledge(receipts);
        result
    }

    /// Commits two of three transactions, and aborts the others.
    async fn transact(&mut self, broker: i32) -> Result<(), Error> {
        let TopicPartition { topic, index } = self.partition;
        let name = self.partition.to_string();
        let coordinator = self.client.transaction_coordinator(&name).await?;
        let (producer, epoch) = self.identify(coordinator, Some(&name)).await?;
        let transactor = Transactor(&name, producer, epoch);
        let it = self.client.call_in(coordinator, 3, &transactor.add(&[topic], index)).await?;
        check(|| "transaction".to_owned(), add_error(&it), None)?;
        let mut receipts = Vec::new();
        self.send(broker, Some(transactional_id(&name)), &mut receipts).await?;
        let commits = !random_u64().is_multiple_of(3);
        receipts.retain(|_| commits);
        for (id, _) in &receipts {
            self.run.ledger.borrow_mut().committing(*id);
        }
        let it = self.client.call_in(coordinator, 3, &transactor.end(commits)).await?;
        check(|| "end of a transaction".to_owned(), it.error_code, None)?;
        self.acknowledge(
            receipts.into_iter().map(|(id, it)| (id, Receipt { at: now(), ..it })).collect(),
        );
        Ok(())
    }

    /// Its producer id and epoch. It asks a broker if it has none.
    async fn identify(
        &mut self,
        broker: i32,
        transaction: Option<&str>,
    ) -> Result<(i64, i16), Error> {
        if let Some((producer, epoch, _)) = self.identity {
            return Ok((producer, epoch));
        }
        let it = self.client.call_in(broker, 1, &init_request(transaction, 3_000)).await?;
        check(|| "producer id".to_owned(), it.error_code, None)?;
        self.identity = Some((it.producer_id.0, it.producer_epoch, 0));
        Ok((it.producer_id.0, it.producer_epoch))
    }

    /// Sends the unanswered records or new ones, all at once. Returns the first error.
    async fn send(
        &mut self,
        broker: i32,
        transaction: Option<TransactionalId>,
        receipts: &mut Vec<(RecordId, Receipt)>,
    ) -> Result<(), Error> {
        let TopicPartition { topic, index } = self.partition;
        let acks = self.style.acks();
        if self.unanswered.is_empty() {
            let count =
                if self.run.has("pipelining") { 1 + random_u64() % IN_FLIGHT_MAX } else { 1 };
            self.unanswered = (0..count).map(|_| self.next_batch()).collect();
        }
        let request = |batch: &Bytes| {
            produce_request(topic, index, batch.clone())
                .with_transactional_id(transaction.clone())
                .with_timeout_ms(30_000)
                .with_acks([0, 1, -1][acks as usize])
        };
        if acks == Acks::Zero {
            for (id, batch) in std::mem::take(&mut self.unanswered) {
                self.send_without_acks(broker, &request(&batch)).await?;
                receipts.push((id, Receipt { at: now(), acks, broker, offset: None }));
            }
            return Ok(());
        }
        let connection = self.client.node(broker).await?;
        let request = &request;
        let calls = self.unanswered.iter().map(|(id, batch)| async move {
            let it = connection.call_in(9, &request(batch)).await?;
            let it = &it.responses[0].partition_responses[0];
            check(|| "produce".to_owned(), it.error_code, None)?;
            Ok((*id, Receipt { at: now(), acks, broker, offset: Some(it.base_offset) }))
        });
        let began = now();
        let results: Vec<Result<_, Error>> = join_all(calls, usize::MAX).await;
        receipts.extend(results.iter().flatten());
        self.unanswered.retain(|(id, _)| receipts.iter().all(|it| it.0 != *id));
        let is_planned =
            self.wait_max().is_some() && self.run.trouble.get() != Trouble::SlowFollowers;
        if is_planned && self.identity.is_none() && now().since(began) < TIMEOUT {
            let mut ledger = self.run.ledger.borrow_mut();
            self.unanswered.iter().for_each(|(id, _)| ledger.turned_down(*id, now()));
        }
        results.into_iter().try_for_each(|it| it.map(drop))
    }

    fn acknowledge(&mut self, receipts: Vec<(RecordId, Receipt)>) {
        let run = self.run;
        let partition = self.partition;
        for (id, receipt) in receipts {
            run.ledger.borrow_mut().acknowledged(id, receipt);
            // A broker that has been replaced does not serve the partition, whatever it answers.
            if run.site().leader(partition) != Some(receipt.broker) {
                self.leader = None;
            } else if receipt.offset.is_some() {
                run.ledger.borrow_mut().served(Service::Write(partition, self.name));
                run.kafka.borrow_mut().led_by(partition, receipt.broker);
            }
        }
    }

    /// As real clients do, it asks for metadata on the connection that it has, and does not wait with the next record.
    async fn send_without_acks(
        &mut self,
        broker: i32,
        request: &ProduceRequest,
    ) -> Result<(), Error> {
        let connection = self.client.node(broker).await?;
        if self.leader.is_some_and(|(_, at)| now().since(at) < METADATA_AGE_MAX) {
            return connection.send(9, request).await;
        }
        let question = metadata(self.partition.topic);
        let (told, sent) = zip(connection.call_in(9, &question), connection.send(9, request)).await;
        self.leader = (leader_of(&told?, self.partition.index) == broker).then(|| (broker, now()));
        sent
    }

    async fn find_leader(&mut self) -> Result<i32, Error> {
        if let Some((leader, _)) = self.leader {
            return Ok(leader);
        }
        let response =
            self.client.call_in(self.run.any_broker(), 9, &metadata(self.partition.topic)).await?;
        let leader = leader_of(&response, self.partition.index);
        if leader < 0 {
            return Err(Error::Unreachable { address: "the leader".into(), cause: "none".into() });
        }
        if !self.client.brokers.contains_key(&leader) {
            self.client = self.run.client();
        }
        self.leader = Some((leader, now()));
        Ok(leader)
    }

    fn next_batch(&mut self) -> (RecordId, Bytes) {
        let partition = self.partition;
        let mut ledger = self.run.ledger.borrow_mut();
        let id = ledger.next_id(self.number);
        let key = (partition.topic == "compacted")
            .then(|| self.style as u32 * KEYS + random_u64() as u32 % KEYS);
        let is_tombstone = key.is_some() && random_u64().is_multiple_of(3);
        let age = if self.run.has("old-records") && key.is_none() { MONTH_MS } else { 0 };
        let sent = Sent {
            partition,
            is_idempotent: self.identity.is_some(),
            is_transactional: self.style == Style::Transactional,
            time: Timestamp(wall_clock().0 - age),
            key: key.map(|it| it.to_be_bytes().to_vec().into()),
            value: (!is_tombstone).then(|| id.value(VALUE_BYTES_MAX).into()),
        };
        let mut batch = BatchBuilder::new(Offset::ZERO);
        if let Some((producer, epoch, sequence)) = &mut self.identity {
            batch = batch.producer(ProducerId(*producer), *epoch, *sequence);
            *sequence += 1;
        }
        if sent.is_transactional {
            batch = batch.transactional();
        }
        batch.push(
            sent.time,
            sent.key.as_deref(),
            sent.value.as_deref(),
            &[("id", Some(&id.value(0)))],
        );
        ledger.sending(id, sent, now());
        (id, batch.build())
    }
}

fn metadata(topic: &str) -> MetadataRequest {
    metadata_request(topic).with_allow_auto_topic_creation(false)
}

fn leader_of(response: &MetadataResponse, index: i32) -> i32 {
    response.topics[0]
        .partitions
        .iter()
        .find(|it| it.partition_index == index)
        .map_or(-1, |it| it.leader_id.0)
}

/// Sends many small records and some large ones to each leader of [`BULK`], all at once. The ledger does not hear of them.
pub fn flood(run: &Run, machine: MachineId) {
    /// The connections to each broker, the requests on each, and the bytes of a request.
    const LOADS: [(usize, usize, usize); 2] = [(2, 250, 10), (8, 1, 140_000)];
    let image = run.site().image();
    let Some(topic) = image.topics.named(BULK) else { return };
    for broker in run.site().brokers() {
        let led = topic.partitions().filter(|(_, it)| it.leader.0 == broker.id);
        let led: Rc<[i32]> = led.map(|(index, _)| index).collect();
        for (connections, requests, bytes) in LOADS.into_iter().filter(|_| !led.is_empty()) {
            for _ in 0..connections {
                let address = broker.address(&run.control).to_string();
                let led = Rc::clone(&led);
                run.control.spawn_on(machine, async move {
                    sleep(Duration::from_micros(bytes as u64)).await;
                    let timeout = Duration::from_secs(30);
                    let Ok(connection) = Simulated.connect(&address, timeout).await else { return };
                    let batch = one_record(&vec![0; bytes]);
                    let requests = led.iter().cycle().take(requests).map(|index| {
                        let request = produce_request(BULK, *index, batch.clone());
                        let connection = &connection;
                        async move { connection.call_in(9, &request.with_timeout_ms(30_000)).await }
                    });
                    join_all(requests, usize::MAX).await;
                });
            }
        }
    }
}
