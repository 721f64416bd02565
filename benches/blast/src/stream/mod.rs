//! The keyed load: producers and consumers of one topic on all brokers of a cluster, and the latency from one to the other.
//!
//! A record's key is the time at which it was due, by the host's monotonic clock. So its latency includes every wait, also in a
//! full producer. The clocks of two hosts differ, so a consumer takes latencies only from the records of its own host. The partitions
//! are random, which makes those records a fair sample.
//!
//! The orders on standard input are `rate N` (records a second of all processes), `rate max`, `rate 0`, `latencies`,
//! `pause` and `resume`.

mod consumer;
mod producer;
mod schedule;

use std::thread::sleep;
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use bytes::Bytes;
use hdrhistogram::Histogram;
use rustix::time::{ClockId, clock_gettime};
use serde_json::{Map, Value, json};

use crate::counts::Counted;
use crate::drive::Work;
use crate::link::{Dialer, Link};
use crate::requests::{self, Topic};
use consumer::Consumer;
pub use producer::Batching;
use producer::Producer;
use schedule::Schedule;

/// A new cluster may need a minute to know a topic, or to have producer ids.
const ATTEMPTS_MAX: usize = 600;
const RETRY_BACKOFF: Duration = Duration::from_millis(100);

/// The clients of all processes, and those of this process.
pub struct Clients {
    /// The number of producers, and of consumers.
    pub count: usize,
    pub own: Vec<usize>,
    pub host: u8,
    pub batching: Batching,
}

/// The key of a record.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
struct Key {
    /// The producer's host.
    host: u8,
    due: Duration,
}

impl Key {
    fn encode(self) -> [u8; 8] {
        let mut bytes = (self.due.as_micros() as u64).to_be_bytes();
        bytes[0] = self.host;
        bytes
    }

    fn decode(mut bytes: [u8; 8]) -> Self {
        let host = std::mem::take(&mut bytes[0]);
        Self { host, due: Duration::from_micros(u64::from_be_bytes(bytes)) }
    }
}

/// What a connection does.
#[derive(Clone, Copy)]
enum Role {
    Produce { producer: usize, broker: usize },
    Fetch { consumer: usize },
}

/// The producers and consumers of this process.
pub struct Stream {
    clients: Clients,
    producers: Vec<Producer>,
    consumers: Vec<Consumer>,
    roles: Vec<Role>,
    consumed: u64,
    is_paused: bool,
    latency_us: Histogram<u64>,
    /// For each request, from the time at which its oldest record was due until its response.
    acknowledged_us: Histogram<u64>,
}

impl Stream {
    /// Connects each client to each leader of an empty topic.
    pub fn connect(dialer: &Dialer, name: &str, clients: Clients) -> Result<(Self, Vec<Link>)> {
        let mut bootstrap = dialer.connect()?;
        let topic = retried(|| led_topic(&mut bootstrap, name))?;
        let leaders = leaders_of(&topic)?;
        let led: Vec<_> = leaders.iter().map(|(_, partitions)| partitions.clone()).collect();
        let mut producers = Vec::new();
        let mut consumers = Vec::new();
        let mut roles = Vec::new();
        let mut links = Vec::new();
        for &client in &clients.own {
            for (broker, (address, partitions)) in leaders.iter().enumerate() {
                roles.push(Role::Produce { producer: producers.len(), broker });
                links.push(dialer.connect_to(address)?);
                // As Kafka's range assignor does it.
                let consumer_of = |it: i32| it as usize * clients.count / topic.leaders.len();
                let assigned: Vec<_> =
                    partitions.iter().copied().filter(|it| consumer_of(*it) == client).collect();
                if !assigned.is_empty() {
                    roles.push(Role::Fetch { consumer: consumers.len() });
                    links.push(dialer.connect_to(address)?);
                    consumers.push(Consumer::new(topic.id, &assigned));
                }
            }
            let id =
                retried(|| requests::producer_id(&bootstrap.ask(&requests::init_producer())?))?;
            producers.push(Producer::new(
                name,
                id,
                &led,
                client as u64,
                clients.host,
                clients.batching,
            ));
        }
        let latency_us = Histogram::new(2).expect("two digits are allowed");
        let acknowledged_us = latency_us.clone();
        let stream = Self {
            clients,
            producers,
            consumers,
            roles,
            consumed: 0,
            is_paused: false,
            latency_us,
            acknowledged_us,
        };
        Ok((stream, links))
    }

    fn set_rate(&mut self, rate: &str) -> Result<()> {
        let now = now();
        let records_s: f64 = if rate == "max" { f64::INFINITY } else { rate.parse()? };
        ensure!(records_s >= 0.0, "a rate must not be negative");
        for (producer, &client) in self.producers.iter_mut().zip(&self.clients.own) {
            if records_s > 0.0 {
                producer.schedule = Schedule::new(now, records_s, client, self.clients.count);
            } else {
                producer.schedule.end(now);
            }
        }
        Ok(())
    }
}

impl Work for Stream {
    fn next(&mut self, lane: usize) -> Option<Bytes> {
        match self.roles[lane] {
            Role::Produce { producer, broker } => {
                self.producers[producer].request(broker, now(), wall_clock_ms())
            }
            Role::Fetch { .. } if self.is_paused => None,
            Role::Fetch { consumer } => self.consumers[consumer].request(),
        }
    }

    fn reply(&mut self, lane: usize, reply: &[u8]) -> Result<Counted> {
        match self.roles[lane] {
            Role::Produce { producer, broker } => {
                let (counted, due) = self.producers[producer].reply(broker, reply)?;
                record(&mut self.acknowledged_us, now().saturating_sub(due));
                Ok(counted)
            }
            Role::Fetch { consumer } => {
                let now = now();
                let error = self.consumers[consumer].reply(reply, |key| {
                    if key.host == self.clients.host {
                        record(&mut self.latency_us, now.saturating_sub(key.due));
                    }
                    self.consumed += 1;
                })?;
                Ok(Counted { error, ..Counted::default() })
            }
        }
    }

    fn due_in(&self) -> Option<Duration> {
        let next = self.producers.iter().filter_map(Producer::ready_at).min()?;
        Some(next.saturating_sub(now()))
    }

    fn obey(&mut self, order: &str) -> Result<Map<String, Value>> {
        let mut told = Map::new();
        match order.split_once(' ') {
            Some(("rate", rate)) => self.set_rate(rate).with_context(|| order.to_owned())?,
            None if order == "latencies" => {
                told.insert("end_to_end_us".into(), take_buckets(&mut self.latency_us));
                told.insert("acknowledged_us".into(), take_buckets(&mut self.acknowledged_us));
            }
            None if order == "pause" => self.is_paused = true,
            None if order == "resume" => self.is_paused = false,
            None if order.is_empty() => {}
            _ => bail!("{order:?} is no order: see `flowstone-blast stream --help`"),
        }
        let now = now();
        let due: u64 = self.producers.iter().map(|producer| producer.due(now)).sum();
        told.insert("due".into(), due.into());
        told.insert("consumed".into(), self.consumed.into());
        Ok(told)
    }
}

fn record(histogram: &mut Histogram<u64>, time: Duration) {
    histogram.record(time.as_micros() as u64).expect("the histogram grows");
}

fn take_buckets(histogram: &mut Histogram<u64>) -> Value {
    let buckets = histogram.iter_recorded();
    let buckets = buckets.map(|it| json!([it.value_iterated_to(), it.count_at_value()])).collect();
    histogram.reset();
    buckets
}

fn retried<T>(mut attempt: impl FnMut() -> Result<T>) -> Result<T> {
    for _ in 1..ATTEMPTS_MAX {
        if let Ok(found) = attempt() {
            return Ok(found);
        }
        sleep(RETRY_BACKOFF);
    }
    attempt()
}

fn led_topic(link: &mut Link, name: &str) -> Result<Topic> {
    let topic = requests::topic(&link.ask(&requests::metadata(name))?)?;
    ensure!(topic.error == 0 && topic.partitions > 0, "topic {name}: error code {}", topic.error);
    Ok(topic)
}

/// The address of each broker that leads a partition, with its partitions in order.
fn leaders_of(topic: &Topic) -> Result<Vec<(String, Vec<i32>)>> {
    let mut leaders = Vec::new();
    for (broker, address) in &topic.brokers {
        let led = topic.leaders.iter().filter(|(_, leader)| leader == broker);
        let partitions: Vec<_> = led.map(|(partition, _)| *partition).collect();
        if !partitions.is_empty() {
            leaders.push((address.clone(), partitions));
        }
    }
    let led: usize = leaders.iter().map(|(_, partitions)| partitions.len()).sum();
    ensure!(led == topic.leaders.len(), "the leader of a partition is not among the brokers");
    Ok(leaders)
}

/// The time since the host has started. Unlike an `Instant`, it means the same in another process.
fn now() -> Duration {
    clock_gettime(ClockId::Monotonic).try_into().expect("the monotonic clock is not negative")
}

fn wall_clock_ms() -> i64 {
    let now = clock_gettime(ClockId::Realtime);
    now.tv_sec * 1000 + now.tv_nsec / 1_000_000
}
