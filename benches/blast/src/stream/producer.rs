//! An idempotent producer of keyed records, which batches as Kafka's Java producer does. Pure.
//!
//! A broker gets a request once a batch for it is full or has lingered. The request has the first batch of each of its partitions.
//! Nothing is retried: an error code is counted, and the caller ends the run.

use std::collections::VecDeque;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use bytes::Bytes;

use super::schedule::Schedule;
use crate::counts::Counted;
use crate::requests::{self, BatchProducer, TopicKey, batch_of, next_noise, produce_to, record};
use crate::wire::Writer;

/// `max.in.flight.requests.per.connection`.
pub const IN_FLIGHT_MAX: usize = 5;
/// `linger.ms`.
const LINGER: Duration = Duration::from_millis(1);
const VALUE_BYTES: usize = 1024;
/// So many records fit into the default `batch.size` of 16 KiB.
const BATCH_RECORDS_MAX: usize = 15;
/// So many records fit into the default `max.request.size` of 1 MiB.
const REQUEST_RECORDS_MAX: usize = 990;
/// So many records fit into the default `buffer.memory` of 32 MiB.
const BUFFERED_RECORDS_MAX: usize = 2048 * BATCH_RECORDS_MAX;
const ACKS_ALL: i16 = -1;

pub struct Producer {
    pub schedule: Schedule,
    topic: String,
    id: i64,
    epoch: i16,
    brokers: Vec<Broker>,
    /// For each partition, the index of its leader, and its index among that broker's queues.
    positions: Vec<(usize, usize)>,
    /// Records that were ever queued.
    queued: u64,
    /// Records that are queued or in flight.
    buffered: usize,
    noise: u64,
    value: Vec<u8>,
    scratch: Writer,
}

struct Broker {
    queues: Vec<Queue>,
    /// The earliest time at which one of the queues has a batch to send.
    ready_at: Option<Duration>,
    /// The queue with which the next request begins.
    first: usize,
    /// The number of the next request.
    correlation: i32,
    /// The correlation id of each request without a response, and what it holds.
    in_flight: VecDeque<(i32, Counted)>,
}

struct Queue {
    partition: i32,
    sequence: i32,
    /// When each record was due.
    records: VecDeque<Duration>,
}

impl Queue {
    fn ready_at(&self) -> Option<Duration> {
        let is_full = self.records.len() >= BATCH_RECORDS_MAX;
        self.records.front().map(|oldest| if is_full { *oldest } else { *oldest + LINGER })
    }
}

impl Producer {
    /// `led` has the partitions of each broker.
    pub fn new(topic: &str, (id, epoch): (i64, i16), led: &[Vec<i32>], seed: u64) -> Self {
        let queue = |&partition: &i32| Queue { partition, sequence: 0, records: VecDeque::new() };
        let broker = |partitions: &Vec<i32>| Broker {
            queues: partitions.iter().map(queue).collect(),
            ready_at: None,
            first: 0,
            correlation: 0,
            in_flight: VecDeque::new(),
        };
        let positions = led.iter().enumerate().flat_map(|(broker, partitions)| {
            (0..partitions.len()).map(move |queue| (broker, queue))
        });
        let mut noise = seed.wrapping_mul(0x9e37_79b9_7f4a_7c15);
        let value = (0..VALUE_BYTES).map(|_| (next_noise(&mut noise) >> 56) as u8).collect();
        Self {
            schedule: Schedule::default(),
            topic: topic.to_owned(),
            id,
            epoch,
            brokers: led.iter().map(broker).collect(),
            positions: positions.collect(),
            queued: 0,
            buffered: 0,
            noise,
            value,
            scratch: Writer::default(),
        }
    }

    /// The number of records that have become due since the start.
    pub fn due(&self, now: Duration) -> u64 {
        self.queued + self.schedule.overdue(now)
    }

    /// When [`Self::request`] must be called next, unless a response comes first.
    pub fn ready_at(&self) -> Option<Duration> {
        let next = self.schedule.next_at().filter(|_| self.buffered < BUFFERED_RECORDS_MAX);
        let next = next.map(|at| at + LINGER);
        let open = self.brokers.iter().filter(|broker| broker.in_flight.len() < IN_FLIGHT_MAX);
        open.flat_map(|broker| [broker.ready_at, next]).flatten().min()
    }

    /// The next request for this broker, if one is ready.
    pub fn request(&mut self, broker: usize, now: Duration, timestamp_ms: i64) -> Option<Bytes> {
        self.queue_due(now);
        let broker = &mut self.brokers[broker];
        if broker.in_flight.len() == IN_FLIGHT_MAX || broker.ready_at? > now {
            return None;
        }
        let mut batches = Vec::new();
        let mut counted = Counted::default();
        for _ in 0..broker.queues.len() {
            let queue = &mut broker.queues[broker.first];
            let count = queue.records.len().min(BATCH_RECORDS_MAX);
            if counted.records as usize + count > REQUEST_RECORDS_MAX {
                break;
            }
            if count > 0 {
                self.scratch.0.clear();
                for (delta, due) in queue.records.drain(..count).enumerate() {
                    let key = (due.as_nanos() as u64).to_be_bytes();
                    record(&mut self.scratch, delta as i32, Some(&key), &self.value);
                }
                let origin = BatchProducer::idempotent(self.id, self.epoch, queue.sequence);
                let batch = batch_of(&self.scratch, count as i32, origin, timestamp_ms);
                queue.sequence = queue.sequence.wrapping_add(count as i32) & i32::MAX;
                counted.records += count as u64;
                counted.bytes += batch.len() as u64;
                batches.push((queue.partition, batch));
            }
            broker.first = (broker.first + 1) % broker.queues.len();
        }
        broker.ready_at = broker.queues.iter().filter_map(Queue::ready_at).min();
        let correlation = broker.correlation;
        broker.correlation = correlation.wrapping_add(1);
        broker.in_flight.push_back((correlation, counted));
        Some(produce_to(None, correlation, ACKS_ALL, TopicKey::Name(&self.topic), &batches))
    }

    /// Reads the response to the oldest request of this broker.
    pub fn reply(&mut self, broker: usize, reply: &[u8]) -> Result<Counted> {
        let oldest = self.brokers[broker].in_flight.pop_front();
        let (expected, counted) = oldest.context("a response without a request")?;
        let (correlation, error) = requests::produced_to(TopicKey::Name(&self.topic), reply)?;
        ensure!(correlation == expected, "response {correlation} came instead of {expected}");
        self.buffered -= counted.records as usize;
        Ok(Counted { error, ..counted })
    }

    /// Queues the records that are due, each for a random partition, until the buffer is full.
    fn queue_due(&mut self, now: Duration) {
        while self.buffered < BUFFERED_RECORDS_MAX
            && let Some(due) = self.schedule.take(now)
        {
            let random = (next_noise(&mut self.noise) >> 32) as usize;
            let (broker, queue) = self.positions[random % self.positions.len()];
            let broker = &mut self.brokers[broker];
            let queue = &mut broker.queues[queue];
            queue.records.push_back(due);
            broker.ready_at = broker.ready_at.into_iter().chain(queue.ready_at()).min();
            self.queued += 1;
            self.buffered += 1;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::wire::Reader;

    const START: Duration = Duration::from_secs(100);

    fn producer(records_s: f64, partitions: i32) -> Producer {
        let mut producer = Producer::new("t", (7, 0), &[(0..partitions).collect()], 1);
        producer.schedule = Schedule::new(START, records_s, 0, 1);
        producer
    }

    /// The base sequence of each batch in a request, and the times in its keys.
    fn batches_of(request: &[u8]) -> Vec<(i32, Vec<Duration>)> {
        let mut reader = Reader(request);
        reader.raw(20 + 8).unwrap(); // The header; the transactional id, acks, timeout and topics.
        assert_eq!(reader.bytes().unwrap(), b"t");
        let mut found = Vec::new();
        for _ in 0..reader.length().unwrap().unwrap() {
            reader.i32().unwrap();
            let batch = requests::batches(reader.bytes().unwrap()).next().unwrap();
            reader.tags().unwrap();
            assert!(batch.bytes.len() <= 16 << 10);
            let mut times = Vec::new();
            let read = batch.each_record(|key, _| {
                times.push(Duration::from_nanos(u64::from_be_bytes(key.try_into()?)));
                Ok(())
            });
            read.unwrap();
            found.push((Reader(&batch.bytes[53..]).i32().unwrap(), times));
        }
        found
    }

    fn acknowledge(producer: &mut Producer, correlation: i32) -> Result<Counted> {
        let mut reply = Writer::default();
        reply.i32(correlation).tags().uvarint(2).string("t").uvarint(2);
        reply.i32(0).i16(0).raw(&[0; 24]).uvarint(1).uvarint(0).tags();
        producer.reply(0, &reply.0)
    }

    #[test]
    fn a_record_lingers_and_takes_later_ones_along() {
        let mut producer = producer(2500.0, 1);
        assert_eq!(producer.ready_at(), Some(START + LINGER));
        assert!(producer.request(0, START + LINGER / 2, 0).is_none());
        let batches = batches_of(&producer.request(0, START + LINGER, 0).unwrap());
        assert_eq!((batches.len(), batches[0].1.len()), (1, 3));
        assert!(producer.request(0, START + LINGER, 0).is_none());
        assert!(producer.ready_at() > Some(START + LINGER));
    }

    #[test]
    fn records_behind_a_silent_broker_keep_the_time_at_which_they_were_due() {
        let mut producer = producer(1.0, 1);
        for second in 0..IN_FLIGHT_MAX as u64 {
            assert!(producer.request(0, START + Duration::from_secs(second) + LINGER, 0).is_some());
        }
        let late = START + Duration::from_secs(8);
        assert!(producer.request(0, late, 0).is_none());
        assert_eq!((producer.ready_at(), producer.due(late)), (None, 9));
        assert_eq!(acknowledge(&mut producer, 0).unwrap().records, 1);
        let due = (5..9).map(|second| START + Duration::from_secs(second)).collect();
        assert_eq!(batches_of(&producer.request(0, late, 0).unwrap()), [(5, due)]);
        assert!(acknowledge(&mut producer, 2).is_err(), "response 1 is missing");
    }

    #[test]
    fn without_a_limit_the_batches_are_full_and_the_buffer_is_bounded() {
        let mut producer = producer(f64::INFINITY, 100);
        let request = producer.request(0, START, 0).unwrap();
        assert!(request.len() <= 1 << 20);
        assert!(batches_of(&request).iter().all(|(_, times)| times.len() == BATCH_RECORDS_MAX));
        assert_eq!(producer.due(START), BUFFERED_RECORDS_MAX as u64);
        let next = batches_of(&producer.request(0, START, 0).unwrap());
        assert_eq!(next[0].0, 0, "a partition that did not fit comes first");
        assert_eq!(next.last().unwrap().0, BATCH_RECORDS_MAX as i32);
    }
}
