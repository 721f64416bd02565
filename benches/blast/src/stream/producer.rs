//! An idempotent producer of keyed records, which batches as Kafka's Java producer does. Pure.
//!
//! A broker gets a request once a batch for it is full or has lingered. The request has the first batch of each of its partitions.
//! Nothing is retried: an error code is counted, and the caller ends the run.

use std::collections::VecDeque;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use bytes::Bytes;
use clap::{Args, value_parser};

use super::Key;
use super::schedule::Schedule;
use crate::counts::Counted;
use crate::requests::{self, BatchProducer, TopicKey, batch_of, next_noise, produce_to, record};
use crate::wire::Writer;

const VALUE_BYTES: usize = 1024;
/// With its key and its fields, and a part of the batch's header.
const RECORD_BYTES: u32 = 1048;
/// So many records fit into the default `max.request.size` of 1 MiB.
const REQUEST_RECORDS_MAX: usize = 990;
/// So many records fit into the default `buffer.memory` of 32 MiB.
const BUFFERED_RECORDS_MAX: usize = 2048 * 15;
/// Records are queued at least so often, because one of them may fill a batch.
const LOOK_INTERVAL: Duration = Duration::from_millis(1);
const ACKS_ALL: i16 = -1;

/// The producer's settings.
#[derive(Args, Clone, Copy)]
pub struct Batching {
    /// `linger.ms`.
    #[arg(long, default_value_t = 1)]
    pub linger_ms: u16,
    /// `batch.size`.
    #[arg(long, default_value_t = 16 << 10, value_parser = value_parser!(u32).range(..=1_000_000))]
    pub batch_bytes: u32,
    /// `max.in.flight.requests.per.connection`.
    #[arg(long, default_value_t = 5, value_parser = value_parser!(u8).range(1..=5))]
    pub in_flight: u8,
}

impl Batching {
    fn linger(self) -> Duration {
        Duration::from_millis(self.linger_ms.into())
    }

    fn records_max(self) -> usize {
        (self.batch_bytes / RECORD_BYTES).max(1) as usize
    }
}

pub struct Producer {
    pub schedule: Schedule,
    batching: Batching,
    host: u8,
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
    in_flight: VecDeque<Sent>,
}

/// A request without a response.
struct Sent {
    correlation: i32,
    counted: Counted,
    /// When its oldest record was due.
    due: Duration,
}

struct Queue {
    partition: i32,
    sequence: i32,
    /// When each record was due.
    records: VecDeque<Duration>,
}

impl Queue {
    fn ready_at(&self, batching: Batching) -> Option<Duration> {
        let is_full = self.records.len() >= batching.records_max();
        let wait = if is_full { Duration::ZERO } else { batching.linger() };
        self.records.front().map(|oldest| *oldest + wait)
    }
}

impl Producer {
    /// `led` has the partitions of each broker.
    pub fn new(
        topic: &str,
        (id, epoch): (i64, i16),
        led: &[Vec<i32>],
        seed: u64,
        host: u8,
        batching: Batching,
    ) -> Self {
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
            batching,
            host,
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
        let next = next.map(|at| at + self.batching.linger().min(LOOK_INTERVAL));
        let in_flight_max = usize::from(self.batching.in_flight);
        let open = self.brokers.iter().filter(|broker| broker.in_flight.len() < in_flight_max);
        open.flat_map(|broker| [broker.ready_at, next]).flatten().min()
    }

    /// The next request for this broker, if one is ready.
    pub fn request(&mut self, broker: usize, now: Duration, timestamp_ms: i64) -> Option<Bytes> {
        self.queue_due(now);
        let broker = &mut self.brokers[broker];
        if broker.in_flight.len() == usize::from(self.batching.in_flight) || broker.ready_at? > now
        {
            return None;
        }
        let mut batches = Vec::new();
        let mut counted = Counted::default();
        let mut oldest = now;
        for _ in 0..broker.queues.len() {
            let queue = &mut broker.queues[broker.first];
            let count = queue.records.len().min(self.batching.records_max());
            if counted.records as usize + count > REQUEST_RECORDS_MAX {
                break;
            }
            if count > 0 {
                self.scratch.0.clear();
                for (delta, due) in queue.records.drain(..count).enumerate() {
                    oldest = oldest.min(due);
                    let key = Key { host: self.host, due }.encode();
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
        broker.ready_at = broker.queues.iter().filter_map(|it| it.ready_at(self.batching)).min();
        let correlation = broker.correlation;
        broker.correlation = correlation.wrapping_add(1);
        broker.in_flight.push_back(Sent { correlation, counted, due: oldest });
        Some(produce_to(None, correlation, ACKS_ALL, TopicKey::Name(&self.topic), &batches))
    }

    /// Reads the response to the oldest request of this broker. Also returns when its oldest record was due.
    pub fn reply(&mut self, broker: usize, reply: &[u8]) -> Result<(Counted, Duration)> {
        let oldest = self.brokers[broker].in_flight.pop_front();
        let Sent { correlation: expected, counted, due } =
            oldest.context("a response without a request")?;
        let (correlation, error) = requests::produced_to(TopicKey::Name(&self.topic), reply)?;
        ensure!(correlation == expected, "response {correlation} came instead of {expected}");
        self.buffered -= counted.records as usize;
        Ok((Counted { error, ..counted }, due))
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
            let ready_at = queue.ready_at(self.batching);
            broker.ready_at = broker.ready_at.into_iter().chain(ready_at).min();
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
    const USUAL: Batching = Batching { linger_ms: 1, batch_bytes: 16 << 10, in_flight: 5 };
    const LINGER: Duration = Duration::from_millis(1);
    const BATCH_RECORDS_MAX: usize = 15;

    fn producer(records_s: f64, partitions: i32) -> Producer {
        let mut producer = Producer::new("t", (7, 0), &[(0..partitions).collect()], 1, 0, USUAL);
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
                times.push(Key::decode(key.try_into()?).due);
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
        producer.reply(0, &reply.0).map(|(counted, _)| counted)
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
    fn a_full_batch_ends_a_long_linger() {
        let sizes_at = |records_s: f64, millis: u64| {
            let mut producer = producer(records_s, 1);
            producer.batching = Batching { linger_ms: 20, batch_bytes: 8 << 10, in_flight: 1 };
            assert_eq!(producer.ready_at(), Some(START + LOOK_INTERVAL));
            let request = producer.request(0, START + Duration::from_millis(millis), 0)?;
            assert_eq!(producer.ready_at(), None, "only one request may be in flight");
            Some(batches_of(&request)[0].1.len())
        };
        assert_eq!([sizes_at(80.0, 19), sizes_at(80.0, 20)], [None, Some(2)]);
        assert_eq!([sizes_at(800.0, 7), sizes_at(800.0, 8)], [None, Some(7)]);
    }

    #[test]
    fn records_behind_a_silent_broker_keep_the_time_at_which_they_were_due() {
        let mut producer = producer(1.0, 1);
        for second in 0..u64::from(USUAL.in_flight) {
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
