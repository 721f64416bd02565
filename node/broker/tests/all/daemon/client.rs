//! A client of the daemon that says exactly what a test wants: no sessions, no retries.

use super::ask;
use bytes::{Buf, Bytes};
use flowstone_batch::BatchBuilder;
use flowstone_types::{Offset, Timestamp};
use std::net::TcpStream;
use std::time::{SystemTime, UNIX_EPOCH};

const PRODUCE: i16 = 0;
const FETCH: i16 = 1;
const CREATE_TOPICS: i16 = 19;

/// One batch with one record of `bytes`.
pub fn batch(bytes: usize) -> Bytes {
    let mut batch = BatchBuilder::new(Offset::ZERO);
    let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap().as_millis();
    batch.push(Timestamp(now as i64), None, Some(&vec![b'x'; bytes]), &[]);
    batch.build()
}

fn put_text(body: &mut Vec<u8>, text: &str) {
    body.extend((text.len() as u16).to_be_bytes());
    body.extend(text.as_bytes());
}

fn put_count(body: &mut Vec<u8>, count: usize) {
    body.extend((count as u32).to_be_bytes());
}

/// Creates a topic (version 2).
pub fn create_topic(stream: &mut TcpStream, topic: &str, partitions: i32) {
    let mut body = Vec::new();
    put_count(&mut body, 1);
    put_text(&mut body, topic);
    body.extend(partitions.to_be_bytes());
    body.extend(1_i16.to_be_bytes());
    put_count(&mut body, 0); // No assignments,
    put_count(&mut body, 0); // no configs.
    body.extend(10_000_i32.to_be_bytes());
    body.push(0);
    let mut answer = Bytes::from(ask(stream, CREATE_TOPICS, 2, &body).unwrap());
    answer.advance(4 + 4 + 2 + topic.len());
    assert_eq!(answer.get_i16(), 0, "created");
}

/// The body of a Produce request (version 3, acks=all) with one batch for each of these partitions.
pub fn produce_body(topic: &str, batches: &[(i32, Bytes)]) -> Vec<u8> {
    let mut body = (-1_i16).to_be_bytes().to_vec(); // No transaction.
    body.extend((-1_i16).to_be_bytes());
    body.extend(30_000_i32.to_be_bytes());
    put_count(&mut body, 1);
    put_text(&mut body, topic);
    put_count(&mut body, batches.len());
    for (partition, batch) in batches {
        body.extend(partition.to_be_bytes());
        put_count(&mut body, batch.len());
        body.extend(batch);
    }
    body
}

/// Appends one batch to each of these partitions; `None` where no answer came.
pub fn produce(stream: &mut TcpStream, topic: &str, batches: &[(i32, Bytes)]) -> Option<()> {
    let mut answer = Bytes::from(ask(stream, PRODUCE, 3, &produce_body(topic, batches))?);
    answer.advance(4 + 2 + topic.len() + 4);
    for _ in batches {
        answer.advance(4);
        assert_eq!(answer.get_i16(), 0, "appended");
        answer.advance(8 + 8);
    }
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
        let (max_bytes, partition_bytes) = (50 << 20, 1 << 20);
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
    /// The request's body (version 4).
    pub fn body(&self) -> Vec<u8> {
        let mut body = (-1_i32).to_be_bytes().to_vec(); // A consumer.
        for number in [self.max_wait_ms, self.min_bytes, self.max_bytes] {
            body.extend(number.to_be_bytes());
        }
        body.push(0);
        put_count(&mut body, self.from.len());
        for (topic, partition, offset) in self.from {
            put_text(&mut body, topic);
            put_count(&mut body, 1);
            body.extend(partition.to_be_bytes());
            body.extend(offset.to_be_bytes());
            body.extend(self.partition_bytes.to_be_bytes());
        }
        body
    }

    /// Asks, and waits for the response.
    pub fn ask(&self, stream: &mut TcpStream) -> Vec<Fetched> {
        let mut answer = Bytes::from(ask(stream, FETCH, 4, &self.body()).expect("an answer"));
        answer.advance(4);
        let mut fetched = Vec::new();
        for _ in 0..answer.get_i32() {
            let name = usize::from(answer.get_u16());
            answer.advance(name);
            for _ in 0..answer.get_i32() {
                let (partition, error) = (answer.get_i32(), answer.get_i16());
                answer.advance(8 + 8);
                assert!(answer.get_i32() <= 0, "nothing aborted");
                let bytes = answer.get_i32().max(0) as usize;
                answer.advance(bytes);
                fetched.push(Fetched { partition, error, bytes });
            }
        }
        fetched
    }

    /// Sends the request, and reads nothing.
    pub fn send(&self, stream: &mut TcpStream) {
        super::send(stream, FETCH, 4, &self.body()).expect("it is taken");
    }
}
