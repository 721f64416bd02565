//! A transactional producer. It commits, aborts, or leaves a transaction to its timeout.

use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::Duration;

use bytes::Bytes;
use flowstone_batch::BatchBuilder;
use flowstone_runtime::sim::Control;
use flowstone_runtime::{sleep, wall_clock};
use flowstone_types::{Offset, Timestamp};
use flowstone_wire::messages::{AddOffsetsToTxnRequest, GroupId, ProducerId};
use flowstone_wire::{ErrorCode, string};

use super::Run;
use super::brokers::{Brokers, PARTITIONS, TOPIC};
use super::table::TABLE;
use crate::client::{Transactor, add_error, init_request, transactional_id};

const TIMEOUT_MS: u16 = 3_000;

/// What a producer knows of its transaction.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Outcome {
    /// It has not asked for a commit.
    Aborted,
    /// It has asked for a commit, and was not told that it succeeded.
    Unknown,
    Committed,
}

#[derive(Debug)]
pub struct Transaction {
    /// The number of its producer.
    pub producer: usize,
    /// Each gets one record. They are sorted.
    pub partitions: Vec<i32>,
    pub outcome: Outcome,
}

/// A record before it has an offset.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Written {
    pub timestamp: Timestamp,
    pub key: Option<Bytes>,
    pub value: Option<Bytes>,
}

/// The group whose offset a producer commits.
pub fn group(producer: usize) -> String {
    format!("group-{producer}")
}

pub struct Producer {
    brokers: Brokers,
    control: Control,
    run: Rc<Run>,
    number: usize,
    name: &'static str,
    is_version_2: bool,
    id: ProducerId,
    epoch: i16,
    sequences: BTreeMap<(&'static str, i32), i32>,
}

impl Producer {
    pub fn new(
        brokers: Brokers,
        control: Control,
        run: Rc<Run>,
        number: usize,
        name: &'static str,
    ) -> Self {
        Self {
            brokers,
            control,
            run,
            number,
            name,
            is_version_2: number % 2 == 1,
            id: ProducerId(-1),
            epoch: -1,
            sequences: BTreeMap::new(),
        }
    }

    pub async fn run(mut self) {
        while !self.run.is_over.get() {
            self.init().await;
            // With version 1, a request that arrives late looks like one of the next transaction. A new epoch fences it.
            while !self.run.is_over.get() && (self.is_version_2 || !self.brokers.has_lost_request) {
                match self.transaction().await {
                    Ok(()) => sleep(Duration::from_millis(self.draw(2) * self.draw(200))).await,
                    Err(
                        ErrorCode::ProducerFenced
                        | ErrorCode::InvalidProducerEpoch
                        | ErrorCode::InvalidProducerIdMapping
                        | ErrorCode::InvalidTxnState
                        | ErrorCode::TransactionAbortable,
                    ) => break,
                    Err(other) => panic!("producer {} got {other:?}", self.number),
                }
            }
            sleep(Duration::from_millis(self.draw(1_000))).await;
        }
    }

    fn draw(&self, bound: u64) -> u64 {
        self.control.random() % bound
    }

    const fn transactor(&self) -> Transactor<'static> {
        Transactor(self.name, self.id.0, self.epoch)
    }

    async fn init(&mut self) {
        let request = init_request(Some(self.name), TIMEOUT_MS.into());
        let response = self.brokers.ask((4, 0), &request, |it| it.error_code).await;
        let response = response.expect("a new producer gets an epoch");
        self.id = response.producer_id;
        self.epoch = response.producer_epoch;
        (self.sequences, self.brokers.has_lost_request) = Default::default();
    }

    async fn transaction(&mut self) -> Result<(), ErrorCode> {
        let chosen = 1 + self.draw((1 << PARTITIONS) - 1);
        let partitions: Vec<i32> = (0..PARTITIONS).filter(|at| (chosen >> at) & 1 == 1).collect();
        let number = self.run.transactions.borrow().len();
        self.run.transactions.borrow_mut().push(Transaction {
            producer: self.number,
            partitions: partitions.clone(),
            outcome: Outcome::Aborted,
        });
        for partition in partitions {
            let value = Some(Bytes::copy_from_slice(&(number as u64).to_be_bytes()));
            let record = Written { timestamp: wall_clock(), key: None, value };
            self.write((TOPIC, partition), &[record]).await?;
        }
        let run = Rc::clone(&self.run);
        if let Some(table) = &run.table {
            for _ in 0..self.draw(3) {
                let records = table.draw(number);
                table.note(number, self.write((TABLE, 0), &records).await?, &records);
            }
        }
        self.send_offset(number).await?;
        if self.draw(30) == 0 {
            sleep(Duration::from_millis(u64::from(TIMEOUT_MS) - 100 + self.draw(200))).await;
        }
        let is_commit = self.draw(3) > 0;
        let note = |outcome| {
            if is_commit {
                run.transactions.borrow_mut()[number].outcome = outcome;
            }
        };
        note(Outcome::Unknown);
        self.end(is_commit).await?;
        note(Outcome::Committed);
        Ok(())
    }

    /// Writes one batch. Returns its offset.
    async fn write(
        &mut self,
        (topic, partition): (&'static str, i32),
        records: &[Written],
    ) -> Result<i64, ErrorCode> {
        if !self.is_version_2 {
            let request = self.transactor().add(&[topic], partition);
            self.brokers.ask((3, 0), &request, add_error).await?;
        }
        let sequence = self.sequences.entry((topic, partition)).or_default();
        let mut batch = BatchBuilder::new(Offset::ZERO)
            .producer(flowstone_types::ProducerId(self.id.0), self.epoch, *sequence)
            .transactional();
        for record in records {
            batch.push(record.timestamp, record.key.as_deref(), record.value.as_deref(), &[]);
        }
        let version = if self.is_version_2 { 12 } else { 11 };
        let id = transactional_id(self.name);
        let offset =
            self.brokers.produce(version, Some(id), (topic, partition), batch.build()).await?;
        *sequence += records.len() as i32;
        Ok(offset)
    }

    async fn send_offset(&mut self, number: usize) -> Result<(), ErrorCode> {
        let group = group(self.number);
        if !self.is_version_2 {
            let request = AddOffsetsToTxnRequest::default()
                .with_transactional_id(transactional_id(self.name))
                .with_producer_id(self.id)
                .with_producer_epoch(self.epoch)
                .with_group_id(GroupId(string(&group)));
            self.brokers.ask((3, 0), &request, |it| it.error_code).await?;
        }
        let request = self.transactor().commit_offset(&group, TOPIC, number as i64);
        let version = if self.is_version_2 { 5 } else { 4 };
        let sent =
            self.brokers.ask((version, 0), &request, |it| it.topics[0].partitions[0].error_code);
        sent.await.map(drop)
    }

    async fn end(&mut self, is_commit: bool) -> Result<(), ErrorCode> {
        let request = self.transactor().end(is_commit);
        let version = if self.is_version_2 { 5 } else { 4 };
        let response = self.brokers.ask((version, 0), &request, |it| it.error_code).await?;
        if self.is_version_2 {
            self.id = response.producer_id;
            self.epoch = response.producer_epoch;
            self.sequences.clear();
        }
        Ok(())
    }
}
