//! Writes records and transactions, and asks replicas about both tiers. No request is retried.
//!
//! For their coordinator, the producers have one endless transaction. They write their markers themselves, so a transaction whose
//! marker an unclean election has lost still ends.

use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::Duration;

use flowstone_batch::BatchBuilder;
use flowstone_runtime::{random_u64, sleep, wall_clock};
use flowstone_types::{LeaderEpoch, NodeId, Offset, ProducerId, Timestamp};
use flowstone_wire::ErrorCode;
use flowstone_wire::client::Request;

use super::answers::Expected;
use super::twin::Retention;
use super::{Run, TOPICS, between};
use crate::client::{
    Client, Transactor, add_error, fetch_request, find_coordinator_request, init_request,
    list_offsets_request, produce_request, transactional_id,
};
use crate::scenarios::cluster::addresses;
use crate::scenarios::cluster::races::{SAFE, one_in, one_of};
use crate::scenarios::transactions::brokers::Brokers;
use crate::workload::{code, pause};

const PATIENCE: Duration = Duration::from_millis(300);
/// How long a broker may wait for the store.
const WAIT_MS: i32 = 200;

#[derive(Clone, Copy)]
struct Producer {
    name: &'static str,
    id: ProducerId,
    epoch: i16,
    /// The usual length of its transactions.
    batches: u64,
}

/// The connections of one task.
pub struct Clients {
    run: Rc<Run>,
    producers: Vec<Producer>,
    connections: BTreeMap<NodeId, Client>,
}

impl Clients {
    pub async fn new(run: &Rc<Run>) -> Self {
        let mut brokers = Brokers::new(addresses(&run.cluster.control, &run.cluster.members));
        let find = find_coordinator_request("short").with_key_type(1);
        brokers.ask((3, 0), &find, |it| it.error_code).await.expect("it has a coordinator");
        let mut producers = Vec::new();
        for (name, batches) in [("short", 2), ("long", 4)] {
            let init = init_request(Some(name), 900_000);
            let told = brokers.ask((2, 0), &init, |it| it.error_code).await.expect("it gets an id");
            let id = ProducerId(told.producer_id.0);
            let epoch = told.producer_epoch;
            let add = Transactor(name, id.0, epoch).add(&TOPICS, 0);
            brokers.ask((3, 0), &add, add_error).await.expect("the topics exist");
            producers.push(Producer { name, id, epoch, batches });
        }
        Self { run: Rc::clone(run), producers, connections: BTreeMap::new() }
    }

    pub fn another(&self) -> Self {
        Self {
            run: Rc::clone(&self.run),
            producers: self.producers.clone(),
            connections: BTreeMap::new(),
        }
    }

    pub async fn keep_writing(mut self, topic: &'static str) {
        while self.run.cluster.is_running.get() {
            match self.producers.get(random_u64() as usize % 3).copied() {
                Some(producer) if one_in(producer.batches) => self.end(topic, producer).await,
                producer => _ = self.write(topic, producer).await,
            }
            pause(100).await;
        }
    }

    pub async fn keep_asking(mut self, topic: &'static str) {
        let mut offset = Offset::ZERO;
        while self.run.cluster.is_running.get() {
            if let Some(leader) = self.run.leader(topic) {
                // A follower may have the records of a lost history, until it is truncated.
                let (node, state) = if topic == SAFE && one_in(3) {
                    one_of(&self.run.replicas(topic))
                } else {
                    leader
                };
                if one_in(2) {
                    offset =
                        between(state.start.plus(-2).max(Offset::ZERO), state.local_start.plus(5));
                }
                offset = self
                    .fetch(topic, node, offset, one_of(&[1, 500, 100_000]))
                    .await
                    .unwrap_or(offset);
                self.list(
                    topic,
                    one_of(&[-1, -2, -3, -4, -5, -6, any_time(), any_time(), any_time()]),
                )
                .await;
            }
            pause(200).await;
        }
    }

    pub async fn end_transactions(&mut self, topic: &str) {
        for producer in self.producers.clone() {
            if self.run.leader(topic).is_some_and(|(_, it)| it.stable < it.high_watermark) {
                self.end(topic, producer).await;
            }
        }
    }

    /// Also reads the first record, so that the leader waits for the store.
    pub async fn write_and_read(&mut self, topic: &str) -> Result<(), String> {
        let Some((node, state)) = self.run.leader(topic) else { return Ok(()) };
        self.fetch(topic, node, state.start, 1).await;
        self.end_transactions(topic).await;
        let offset = self.write(topic, None).await.ok_or_else(|| format!("a write to {topic}"))?;
        self.fetch(topic, node, offset, 1)
            .await
            .map(drop)
            .ok_or_else(|| format!("a read of {topic}"))
    }

    /// Reads on from `at`, to the end of a replica.
    pub async fn read_all(
        &mut self,
        topic: &str,
        node: NodeId,
        at: &mut Offset,
    ) -> Result<(), String> {
        while let Some((_, state)) = self
            .run
            .replicas(topic)
            .into_iter()
            .find(|it| it.0 == node && it.1.start.max(*at) < it.1.stable)
        {
            let offset = state.start.max(*at);
            let next = self.fetch(topic, node, offset, 100_000).await;
            *at = next
                .ok_or_else(|| format!("offset {offset} of {topic} on node {node}: {state:?}"))?;
        }
        Ok(())
    }

    pub async fn list_all(&mut self, topic: &str) -> Result<(), String> {
        for asked in (-6..=0).chain([any_time(), any_time()]) {
            if self.list(topic, asked).await.is_none() && self.run.leader(topic).is_some() {
                return Err(format!("{asked} in {topic}"));
            }
        }
        Ok(())
    }

    /// Writes a batch. One of a transaction leaves that open.
    pub async fn write_one(&mut self, topic: &str, is_in_transaction: bool) -> Result<(), String> {
        let written = self.write(topic, is_in_transaction.then(|| self.producers[0])).await;
        written.map(drop).ok_or_else(|| format!("a write to {topic}"))
    }

    async fn write(&mut self, topic: &str, producer: Option<Producer>) -> Option<Offset> {
        let (node, state) = self.run.leader(topic)?;
        let mut batch = BatchBuilder::new(Offset::ZERO);
        if let Some(Producer { id, epoch, .. }) = producer {
            let twins = self.run.twins.borrow();
            let last = twins.of[&state.id].logs[&state.leads_in?]
                .iter()
                .rfind(|it| it.header.producer_id == id && it.is_in_transaction());
            batch = batch
                .producer(id, epoch, last.map_or(0, |it| it.header.base_sequence + it.header.count))
                .transactional();
        }
        let count = 1 + random_u64() % 3;
        let is_kept = self.run.twins.borrow().retention == Retention::None;
        for _ in 0..count {
            // The largest timestamp is often in the store, and some segments have several chunks.
            let is_ahead = is_kept && one_in(100);
            let value =
                random_u64().to_be_bytes().repeat(if is_kept && one_in(15) { 900 } else { 1 });
            let ahead_ms = if is_ahead { random_u64() % 60_000 } else { 0 } as i64
                - (random_u64() % 200) as i64;
            batch.push(Timestamp(wall_clock().0 + ahead_ms), None, Some(&value), &[]);
        }
        let request = produce_request(topic, 0, batch.build())
            .with_transactional_id(producer.map(|it| transactional_id(it.name)))
            .with_timeout_ms(50);
        self.run.cluster.count(|stats| stats.sent += count);
        let answer = self
            .send(node, 11, &request)
            .await?
            .responses
            .pop()?
            .partition_responses
            .pop_if(|it| it.error_code == 0)?;
        self.run.cluster.count(|stats| stats.acknowledged += count);
        Some(Offset(answer.base_offset))
    }

    async fn end(&mut self, topic: &str, producer: Producer) {
        let Some((node, _)) = self.run.leader(topic) else { return };
        let transactor = Transactor(producer.name, producer.id.0, producer.epoch);
        self.send(node, 1, &transactor.marker(topic, 0, one_in(2))).await;
    }

    /// Returns the offset after the records, if there are any.
    async fn fetch(
        &mut self,
        topic: &str,
        node: NodeId,
        offset: Offset,
        bytes_max: usize,
    ) -> Option<Offset> {
        let request = |epoch: LeaderEpoch, isolation| {
            let mut request = fetch_request(topic, 0, offset.0)
                .with_isolation_level(isolation)
                .with_min_bytes(1)
                .with_max_wait_ms(WAIT_MS);
            let wanted = &mut request.topics[0].partitions[0];
            wanted.current_leader_epoch = epoch.0;
            wanted.partition_max_bytes = bytes_max as i32;
            request
        };
        let (response, mut expected) = self.ask(topic, node, request).await?;
        let answer = &response.responses[0].partitions[0];
        let last = *expected.states.last().expect("the state at the request");
        if code(answer.error_code) == ErrorCode::OffsetOutOfRange
            && last.leads_in.is_some()
            && last.local_start == last.end
        {
            // An empty leader that continues behind the store is the first to have that start, and shows it after its truncation.
            sleep(PATIENCE).await;
            expected.leader_start =
                expected.leader_start.max(self.run.twins.borrow().of[&last.id].leader_start());
        }
        let next = expected.check_fetch(offset, bytes_max, answer);
        let error = code(answer.error_code);
        let tier = if offset < expected.states[0].local_start { "remote" } else { "local" };
        self.run.cluster.control.note(format_args!(
            "node {node} serves {topic} from {offset} to {next}: {tier}, {error:?}"
        ));
        Some(next).filter(|next| *next > offset)
    }

    async fn list(&mut self, topic: &str, asked: i64) -> Option<()> {
        let request = |epoch: LeaderEpoch, isolation| {
            let mut request = list_offsets_request(topic, 0, asked);
            request.topics[0].partitions[0].current_leader_epoch = epoch.0;
            request.with_isolation_level(isolation).with_timeout_ms(WAIT_MS)
        };
        let (node, state) = self.run.leader(topic)?;
        let (response, expected) = self.ask(topic, node, request).await?;
        let answer = &response.topics[0].partitions[0];
        assert!(
            answer.error_code == 0 || code(answer.error_code).is_retriable(),
            "ListOffsets gets {answer:?}"
        );
        (answer.error_code == 0).then(|| expected.check_offset(asked, answer, &self.run.store))?;
        let is_unknown = asked <= -5 && answer.offset == -1 && state.start < state.local_start;
        (!is_unknown).then_some(())
    }

    /// Sends a request of version 11 with the leader epoch and any isolation level.
    async fn ask<R: Request>(
        &mut self,
        topic: &str,
        node: NodeId,
        request: impl FnOnce(LeaderEpoch, i8) -> R,
    ) -> Option<(R::Response, Expected)> {
        let (_, leader) = self.run.leader(topic)?;
        let id = leader.id;
        let epoch = leader.leads_in?;
        let reads_committed = !one_in(3);
        let first = self.run.twins.borrow().of[&id].states.get(&node)?.len() - 1;
        let response = self.send(node, 11, &request(epoch, reads_committed.into())).await?;
        // Otherwise, the answer may be of a new topic with this name.
        self.run.cluster.partition(topic).filter(|(current, _)| *current == id)?;
        let twin = &self.run.twins.borrow().of[&id];
        let leader_start = twin.leader_start().max(leader.start);
        Some((
            response,
            Expected {
                log: twin.logs[&epoch].clone(),
                states: twin.states[&node][first..].to_vec(),
                leader_start,
                reads_committed,
            },
        ))
    }

    async fn send<R: Request>(
        &mut self,
        node: NodeId,
        version: i16,
        request: &R,
    ) -> Option<R::Response> {
        let address = self.run.cluster.member(node).address(&self.run.cluster.control);
        let mut client = match self.connections.remove(&node) {
            Some(client) => client,
            None => Client::connect(address, PATIENCE).await.ok()?,
        };
        let response = client.ask(version, request).await.ok()?;
        self.connections.insert(node, client);
        Some(response)
    }
}

fn any_time() -> i64 {
    wall_clock().0 - (random_u64() % 10_000) as i64
}
