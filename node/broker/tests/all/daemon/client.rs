//! A client of the daemon that says exactly what a test wants: no sessions, no retries.

use super::{PATIENCE_MS, ask};
use bytes::Bytes;
use flowstone_batch::BatchBuilder;
use flowstone_types::{Offset, Timestamp};
use flowstone_wire::client::{Request, decode, encode};
use flowstone_wire::messages::create_topics_request::CreatableTopic;
use flowstone_wire::messages::fetch_request::{FetchPartition, FetchTopic};
use flowstone_wire::messages::produce_request::{PartitionProduceData, TopicProduceData};
use flowstone_wire::messages::{CreateTopicsRequest, FetchRequest, ProduceRequest};
use flowstone_wire::topic_name;
use std::net::TcpStream;
use std::time::{SystemTime, UNIX_EPOCH};

/// The length prefix, and a request header without a client id.
const HEADER_BYTES: usize = 14;
const PRODUCE_VERSION: i16 = 3;
const FETCH_VERSION: i16 = 4;

/// One batch with one record of `bytes`.
pub fn batch(bytes: usize) -> Bytes {
    let mut batch = BatchBuilder::new(Offset::ZERO);
    let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap().as_millis();
    batch.push(Timestamp(now as i64), None, Some(&vec![b'x'; bytes]), &[]);
    batch.build()
}

fn body<R: Request>(version: i16, request: &R) -> Vec<u8> {
    encode(request, version, 0, None).unwrap()[HEADER_BYTES..].to_vec()
}

/// `None` if the connection ends before the response.
pub fn call<R: Request>(stream: &mut TcpStream, version: i16, request: &R) -> Option<R::Response> {
    let answer = ask(stream, R::KEY, version, &body(version, request))?;
    Some(decode::<R>(version, [vec![0; 4], answer].concat().into()).unwrap())
}

/// Creates a topic (version 2).
pub fn create_topic(stream: &mut TcpStream, topic: &str, partitions: i32) {
    let topic = CreatableTopic::default().with_name(topic_name(topic));
    let topic = topic.with_num_partitions(partitions).with_replication_factor(1);
    let request =
        CreateTopicsRequest::default().with_topics(vec![topic]).with_timeout_ms(PATIENCE_MS);
    assert_eq!(call(stream, 2, &request).unwrap().topics[0].error_code, 0, "created");
}

fn produce_request(topic: &str, batches: &[(i32, Bytes)]) -> ProduceRequest {
    let data = batches.iter().map(|(partition, batch)| {
        PartitionProduceData::default().with_index(*partition).with_records(Some(batch.clone()))
    });
    let topic = TopicProduceData::default().with_name(topic_name(topic));
    ProduceRequest::default()
        .with_transactional_id(None)
        .with_acks(-1)
        .with_timeout_ms(PATIENCE_MS)
        .with_topic_data(vec![topic.with_partition_data(data.collect())])
}

/// The body of a Produce request (version 3, acks=all) with one batch for each of these partitions.
pub fn produce_body(topic: &str, batches: &[(i32, Bytes)]) -> Vec<u8> {
    body(PRODUCE_VERSION, &produce_request(topic, batches))
}

/// Appends one batch to each of these partitions; `None` where no answer came.
pub fn produce(stream: &mut TcpStream, topic: &str, batches: &[(i32, Bytes)]) -> Option<()> {
    let response = call(stream, PRODUCE_VERSION, &produce_request(topic, batches))?;
    let partitions = response.responses[0].partition_responses.iter();
    let errors: Vec<i16> = partitions.map(|partition| partition.error_code).collect();
    assert_eq!(errors, vec![0; batches.len()], "appended");
    Some(())
}

/// What a Fetch request asks for.
#[derive(Clone, Copy)]
pub struct Fetch<'a> {
    /// How long to wait.
    pub max_wait_ms: i32,
    /// Until there are so many bytes.
    pub min_bytes: i32,
    /// The most bytes of the response.
    pub max_bytes: i32,
    /// The most bytes of each partition.
    pub partition_bytes: i32,
    /// Topics, partitions, and offsets.
    pub from: &'a [(&'a str, i32, i64)],
}

impl Default for Fetch<'_> {
    fn default() -> Self {
        let max_bytes = 50 << 20;
        let partition_bytes = 1 << 20;
        Self { max_wait_ms: 5000, min_bytes: 1, max_bytes, partition_bytes, from: &[] }
    }
}

/// One partition in a Fetch response.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Fetched {
    /// Its number.
    pub partition: i32,
    /// Kafka's error code.
    pub error: i16,
    /// Bytes of records.
    pub bytes: usize,
}

impl Fetch<'_> {
    /// The request, without a session.
    pub fn request(&self) -> FetchRequest {
        let topics = self.from.iter().map(|(topic, partition, offset)| {
            let partition = FetchPartition::default()
                .with_partition(*partition)
                .with_fetch_offset(*offset)
                .with_partition_max_bytes(self.partition_bytes);
            FetchTopic::default().with_topic(topic_name(topic)).with_partitions(vec![partition])
        });
        FetchRequest::default()
            .with_max_wait_ms(self.max_wait_ms)
            .with_min_bytes(self.min_bytes)
            .with_max_bytes(self.max_bytes)
            .with_topics(topics.collect())
    }

    /// The request's body (version 4).
    pub fn body(&self) -> Vec<u8> {
        body(FETCH_VERSION, &self.request())
    }

    /// Asks, and waits for the response.
    pub fn ask(&self, stream: &mut TcpStream) -> Vec<Fetched> {
        let response = call(stream, FETCH_VERSION, &self.request()).expect("an answer");
        let partitions = response.responses.into_iter().flat_map(|topic| topic.partitions);
        let fetched = partitions.map(|it| {
            assert!(it.aborted_transactions.is_none_or(|all| all.is_empty()), "nothing aborted");
            let bytes = it.records.map_or(0, |records| records.len());
            Fetched { partition: it.partition_index, error: it.error_code, bytes }
        });
        fetched.collect()
    }

    /// Sends the request, and reads nothing.
    pub fn send(&self, stream: &mut TcpStream) {
        super::send(stream, flowstone_wire::Api::Fetch as i16, FETCH_VERSION, &self.body())
            .expect("it is taken");
    }
}
