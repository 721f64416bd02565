//! The whole way of records with three replicas: from an idempotent producer through the followers to a consumer that waits.
//!
//! Each record is a batch for another of 100 partitions, as records with keys are under a light load.

use std::time::Instant;

use anyhow::{Result, ensure};
use flowstone_batch::BatchBuilder;
use flowstone_micro::{NOW, produce_request};
use flowstone_types::{Offset, ProducerId};
use flowstone_wire::messages::fetch_request::{FetchPartition, FetchTopic};
use flowstone_wire::messages::offset_commit_request::{
    OffsetCommitRequestPartition, OffsetCommitRequestTopic,
};
use flowstone_wire::messages::produce_request::PartitionProduceData;
use flowstone_wire::messages::{FetchRequest, GroupId, OffsetCommitRequest, ProduceRequest};
use flowstone_wire::{Uuid, string};

use crate::broker::{Broker, FETCH_VERSION, OFFSET_COMMIT_VERSION, until};
use crate::daemon::Daemon;

const PARTITIONS: usize = 100;
/// Requests before the count. The journals and the fetch sessions are then in use.
const WARM_UP_REQUESTS: usize = 100;
const COUNTED_REQUESTS: usize = 300;
/// The same for nodes that run at their own speed.
const NATIVE_REQUESTS: usize = 3_000;
const FETCH_WAIT_MS: i32 = 500;
const GROUP: &str = "micro";
/// The consumer reads the answer to a commit once it has sent so many more.
const COMMITS_IN_FLIGHT: usize = 60;

const PARTITION_READS: [&str; 2] =
    ["brokertopicmetrics_totalfetchrequests_total", "{topic=\"counted-"];
const FOLLOWER_FETCHES: [&str; 2] = ["requestmetrics_requests_total", "\"FetchFollower\""];

/// What all brokers do for one record.
#[derive(Clone, Copy)]
pub struct Counts {
    pub instructions: u64,
    pub allocations: u64,
    /// How often a fetch looks at a partition, with or without records to read.
    pub reads: u64,
}

/// Counts under callgrind, if each request has `records` of `value_bytes`.
pub fn count(daemon: &mut Daemon, records: usize, value_bytes: usize) -> Result<Counts> {
    let mut load = Load::new(daemon, records, value_bytes)?;
    let reads = daemon.metric(&PARTITION_READS)?;
    let fetches = daemon.metric(&FOLLOWER_FETCHES)?;
    let instructions = daemon.count(|| load.repeat(COUNTED_REQUESTS))?;
    let reads = daemon.metric(&PARTITION_READS)? - reads;
    let fetches = (daemon.metric(&FOLLOWER_FETCHES)? - fetches) / COUNTED_REQUESTS as f64;
    // A follower whose flush takes more than 5 ms fetches twice. That raises all counts.
    println!("# {fetches:.1} fetches of followers and voters for a request; at least 2 are needed");
    let all = (COUNTED_REQUESTS * records) as u64;
    Ok(Counts {
        instructions: instructions / all,
        allocations: daemon.allocations()? / all,
        reads: (reads / all as f64).round() as u64,
    })
}

/// The followers' fetches with an offset commit after each fetch of the consumer, in percent of those without commits.
pub fn fetches_with_commits(
    daemon: &mut Daemon,
    records: usize,
    value_bytes: usize,
) -> Result<u64> {
    let mut load = Load::new(daemon, records, value_bytes)?;
    let mut committer = Committer::new(daemon.connect()?.coordinator(GROUP)?, load.producer.topic)?;
    let first = daemon.metric(&FOLLOWER_FETCHES)?;
    load.repeat(NATIVE_REQUESTS)?;
    let second = daemon.metric(&FOLLOWER_FETCHES)?;
    let began = Instant::now();
    for _ in 0..NATIVE_REQUESTS {
        load.repeat(1)?;
        committer.commit(load.consumer.offsets[0])?;
    }
    let rate = NATIVE_REQUESTS as f64 / began.elapsed().as_secs_f64();
    let third = daemon.metric(&FOLLOWER_FETCHES)?;
    println!("# {rate:.0} requests a second; commits share a round every 10 ms");
    Ok(((third - second) * 100.0 / (second - first)).round() as u64)
}

/// A producer and a consumer of a new topic.
struct Load {
    producer: Producer,
    consumer: Consumer,
    /// In each request.
    records: usize,
}

impl Load {
    fn new(daemon: &mut Daemon, records: usize, value_bytes: usize) -> Result<Self> {
        let mut broker = daemon.connect()?;
        let topic = broker.create_topic(PARTITIONS as i32, 3)?;
        let mut producer = Producer { broker, topic, value: vec![b'v'; value_bytes], sent: 0 };
        let first = producer.request(PARTITIONS);
        until("the topic has leaders", || {
            Ok((producer.broker.produce(&first)? == 0).then_some(()))
        })?;
        let consumer = Consumer::new(daemon.connect()?, topic)?;
        let mut load = Self { producer, consumer, records };
        load.repeat(WARM_UP_REQUESTS)?;
        Ok(load)
    }

    /// Each request is sent once the consumer has the records of the one before.
    fn repeat(&mut self, requests: usize) -> Result<()> {
        (0..requests).try_for_each(|_| {
            let request = self.producer.request(self.records);
            let code = self.producer.broker.produce(&request)?;
            ensure!(code == 0, "a produce failed with error {code}");
            self.consumer.read_up_to(self.producer.sent)
        })
    }
}

/// Commits the offset of one partition, and does not wait for the answers.
struct Committer {
    broker: Broker,
    topic: Uuid,
    unanswered: usize,
}

impl Committer {
    fn new(broker: Broker, topic: Uuid) -> Result<Self> {
        let mut committer = Self { broker, topic, unanswered: 0 };
        until("the coordinator has loaded", || {
            committer.send(0)?;
            Ok((committer.receive()? == 0).then_some(()))
        })?;
        Ok(committer)
    }

    fn commit(&mut self, offset: i64) -> Result<()> {
        self.send(offset)?;
        if self.unanswered > COMMITS_IN_FLIGHT {
            let code = self.receive()?;
            ensure!(code == 0, "a commit failed with error {code}");
        }
        Ok(())
    }

    fn send(&mut self, offset: i64) -> Result<()> {
        let partition = OffsetCommitRequestPartition::default().with_committed_offset(offset);
        let topic = OffsetCommitRequestTopic::default().with_topic_id(self.topic);
        let request = OffsetCommitRequest::default()
            .with_group_id(GroupId(string(GROUP)))
            .with_generation_id_or_member_epoch(-1)
            .with_topics(vec![topic.with_partitions(vec![partition])]);
        self.unanswered += 1;
        self.broker.send(&request, OFFSET_COMMIT_VERSION)
    }

    /// Returns the error code of the oldest commit.
    fn receive(&mut self) -> Result<i16> {
        self.unanswered -= 1;
        let response = self.broker.receive::<OffsetCommitRequest>(OFFSET_COMMIT_VERSION)?;
        Ok(response.topics[0].partitions[0].error_code)
    }
}

struct Producer {
    broker: Broker,
    topic: Uuid,
    value: Vec<u8>,
    /// Records so far. They go round the partitions.
    sent: usize,
}

impl Producer {
    fn request(&mut self, records: usize) -> ProduceRequest {
        let data = |number: usize| {
            let sequence = (number / PARTITIONS) as i32;
            let mut batch = BatchBuilder::new(Offset::ZERO).producer(ProducerId(1), 0, sequence);
            batch.push(NOW, Some(&number.to_be_bytes()), Some(&self.value), &[]);
            PartitionProduceData::default()
                .with_index((number % PARTITIONS) as i32)
                .with_records(Some(batch.build()))
        };
        let mut request = produce_request(self.topic, &bytes::Bytes::new());
        request.topic_data[0].partition_data = (self.sent..self.sent + records).map(data).collect();
        self.sent += records;
        request
    }
}

/// It has a fetch session, and always a fetch at the broker.
struct Consumer {
    broker: Broker,
    topic: Uuid,
    session_epoch: i32,
    offsets: [i64; PARTITIONS],
}

impl Consumer {
    fn new(broker: Broker, topic: Uuid) -> Result<Self> {
        let mut consumer = Self { broker, topic, session_epoch: 0, offsets: [0; PARTITIONS] };
        consumer.fetch(0, 0..PARTITIONS)?;
        Ok(consumer)
    }

    /// Reads until it has so many records.
    fn read_up_to(&mut self, records: usize) -> Result<()> {
        while self.offsets.iter().sum::<i64>() < records as i64 {
            let response = self.broker.receive::<FetchRequest>(FETCH_VERSION)?;
            ensure!(response.error_code == 0, "a fetch failed with error {}", response.error_code);
            let mut moved = Vec::new();
            for read in response.responses.iter().flat_map(|topic| &topic.partitions) {
                ensure!(read.error_code == 0, "a partition has error {}", read.error_code);
                if read.records.as_ref().is_some_and(|records| !records.is_empty()) {
                    self.offsets[read.partition_index as usize] = read.high_watermark;
                    moved.push(read.partition_index as usize);
                }
            }
            self.fetch(response.session_id, moved.into_iter())?;
        }
        Ok(())
    }

    fn fetch(&mut self, session_id: i32, named: impl Iterator<Item = usize>) -> Result<()> {
        let partition = |index: usize| {
            FetchPartition::default()
                .with_partition(index as i32)
                .with_fetch_offset(self.offsets[index])
                .with_partition_max_bytes(1 << 20)
        };
        let partitions = named.map(partition).collect();
        let topic = FetchTopic::default().with_topic_id(self.topic).with_partitions(partitions);
        let request = FetchRequest::default()
            .with_max_wait_ms(FETCH_WAIT_MS)
            .with_min_bytes(1)
            .with_session_id(session_id)
            .with_session_epoch(self.session_epoch)
            .with_topics(vec![topic]);
        self.session_epoch += 1;
        self.broker.send(&request, FETCH_VERSION)
    }
}
