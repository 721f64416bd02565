//! An idempotent producer, and a consumer that waits for its records.
//!
//! Each record is a batch for another partition, as records with keys are under a light load.

use std::time::Duration;

use anyhow::{Result, ensure};
use flowstone_batch::BatchBuilder;
use flowstone_micro::{NOW, produce_request};
use flowstone_types::{Offset, ProducerId};
use flowstone_wire::Uuid;
use flowstone_wire::messages::fetch_request::{FetchPartition, FetchTopic};
use flowstone_wire::messages::produce_request::PartitionProduceData;
use flowstone_wire::messages::{FetchRequest, ProduceRequest};

use crate::broker::{Broker, FETCH_VERSION, until};
use crate::daemon::Daemon;

/// The usual number of partitions.
pub const PARTITIONS: usize = 100;
/// The requests of one count.
pub const COUNTED_REQUESTS: usize = 300;
/// Requests before the count. The journals and the fetch sessions are then in use.
const WARM_UP_REQUESTS: usize = 100;
/// The records of one measurement of time.
const TIMED_RECORDS: usize = 30_000;
/// A broker begins to touch its memory within a second of its registration. That must not be timed.
const QUIET: Duration = Duration::from_secs(2);
const FETCH_WAIT_MS: i32 = 500;

/// The topic and the requests of a load.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct Shape {
    pub partitions: usize,
    pub replicas: i32,
    /// The records in each request.
    pub records: usize,
    pub value_bytes: usize,
}

/// A producer and a consumer of a new topic.
pub struct Load {
    producer: Producer,
    consumer: Consumer,
    /// In each request.
    records: usize,
}

impl Load {
    /// Creates the topic, and warms the brokers up.
    pub fn new(daemon: &mut Daemon, shape: Shape) -> Result<Self> {
        let Shape { partitions, replicas, records, value_bytes } = shape;
        let mut broker = daemon.connect()?;
        let topic = broker.create_topic(partitions as i32, replicas)?;
        let value = vec![b'v'; value_bytes];
        let mut producer = Producer { broker, topic, partitions, value, sent: 0 };
        let first = producer.request(partitions);
        until("the topic has leaders", || {
            Ok((producer.broker.produce(&first)? == 0).then_some(()))
        })?;
        let consumer = Consumer::new(daemon.connect()?, topic, partitions)?;
        let mut load = Self { producer, consumer, records };
        load.repeat(WARM_UP_REQUESTS)?;
        Ok(load)
    }

    /// The id of the topic.
    pub const fn topic(&self) -> Uuid {
        self.producer.topic
    }

    /// The consumer's position in the first partition.
    pub fn first_offset(&self) -> i64 {
        self.consumer.offsets[0]
    }

    /// The records that were produced so far.
    pub const fn sent(&self) -> usize {
        self.producer.sent
    }

    /// The CPU time of all brokers for one record, with their time in the kernel. It shows whether a count predicts the time.
    pub fn nanos(&mut self, daemon: &Daemon) -> Result<u64> {
        let requests = TIMED_RECORDS / self.records;
        self.repeat(requests / 4)?;
        until("the brokers have touched their memory", || {
            let before = daemon.cpu()?;
            std::thread::sleep(QUIET);
            Ok((daemon.cpu()?.saturating_sub(before) < QUIET / 10).then_some(()))
        })?;
        let before = daemon.cpu()?;
        self.repeat(requests)?;
        let used = daemon.cpu()?.saturating_sub(before);
        Ok(used.as_nanos() as u64 / (requests * self.records) as u64)
    }

    /// Each request is sent once the consumer has the records of the one before.
    pub fn repeat(&mut self, requests: usize) -> Result<()> {
        (0..requests).try_for_each(|_| {
            let request = self.producer.request(self.records);
            let code = self.producer.broker.produce(&request)?;
            ensure!(code == 0, "a produce failed with error {code}");
            self.consumer.read_up_to(self.producer.sent)
        })
    }
}

struct Producer {
    broker: Broker,
    topic: Uuid,
    partitions: usize,
    value: Vec<u8>,
    /// Records so far. They go round the partitions.
    sent: usize,
}

impl Producer {
    fn request(&mut self, records: usize) -> ProduceRequest {
        let data = |number: usize| {
            let sequence = (number / self.partitions) as i32;
            let mut batch = BatchBuilder::new(Offset::ZERO).producer(ProducerId(1), 0, sequence);
            batch.push(NOW, Some(&number.to_be_bytes()), Some(&self.value), &[]);
            PartitionProduceData::default()
                .with_index((number % self.partitions) as i32)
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
    offsets: Vec<i64>,
}

impl Consumer {
    fn new(broker: Broker, topic: Uuid, partitions: usize) -> Result<Self> {
        let mut consumer = Self { broker, topic, session_epoch: 0, offsets: vec![0; partitions] };
        consumer.fetch(0, 0..partitions)?;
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
