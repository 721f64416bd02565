//! Clients of coordinators: transactional producers (KIP-890) and members of consumer groups (KIP-848).
//!
//! Each connection is one client, with one request in flight. The requests are FindCoordinator v3, InitProducerId v5, EndTxn v5,
//! ConsumerGroupHeartbeat v1 and OffsetCommit v9.

use std::thread::sleep;
use std::time::Duration;

use anyhow::{Result, bail};
use bytes::Bytes;

use crate::counts::Counted;
use crate::drive::Work;
use crate::link::Dialer;
use crate::requests::{
    BatchProducer, TopicKey, batch_of, body, produce_to, produced, record, request,
};
use crate::wire::{Reader, Writer};
use crate::work::Target;

/// The key types of FindCoordinator.
pub const GROUP: i8 = 0;
pub const TRANSACTION: i8 = 1;

/// The coordinator is loading, not available or elsewhere; NOT_ENOUGH_REPLICAS says the same to a producer;
/// CONCURRENT_TRANSACTIONS. The request is sent again at once, where Kafka's clients wait for 20 ms or more.
const RETRIED: [i16; 5] = [14, 15, 16, 19, 51];

/// Waits until the internal topic of this key type exists.
pub fn await_coordinator(dialer: &Dialer, key_type: i8) -> Result<()> {
    let mut link = dialer.connect()?;
    let mut error = 0;
    let find = request(10, 3, 1, |out| _ = out.string("blast").i8(key_type).tags());
    for _ in 0..600 {
        error = body(&link.ask(&find)?)?.i16()?;
        if error == 0 {
            return Ok(());
        }
        sleep(Duration::from_millis(100));
    }
    bail!("no coordinator after a minute: error code {error}")
}

/// Whether the request has succeeded. An error that no client would retry ends the run.
fn has_succeeded(error: i16) -> Result<bool> {
    if error != 0 && !RETRIED.contains(&error) {
        bail!("a coordinator or a partition refused a request: error code {error}");
    }
    Ok(error == 0)
}

/// Producers that write one record to one partition in each transaction.
pub struct Transactions {
    producers: Vec<Producer>,
    record: Writer,
    now_ms: i64,
}

struct Producer {
    name: String,
    target: Target,
    id: i64,
    epoch: i16,
    step: Step,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Step {
    Init,
    Produce,
    Commit,
}

impl Transactions {
    pub fn new(targets: &[Target], count: usize, now_ms: i64) -> Self {
        let producer = |(at, target): (usize, &Target)| {
            let name = format!("{}-{at}", target.topic);
            Producer { name, target: target.clone(), id: -1, epoch: -1, step: Step::Init }
        };
        let producers = (0..count).zip(targets.iter().cycle()).map(producer).collect();
        let mut one = Writer::default();
        record(&mut one, 0, None, &[b'v'; 1000]);
        Self { producers, record: one, now_ms }
    }
}

impl Work for Transactions {
    fn next(&mut self, lane: usize) -> Option<Bytes> {
        const TIMEOUT_MS: i32 = 60_000;
        let Producer { ref name, ref target, id, epoch, step } = self.producers[lane];
        Some(match step {
            Step::Init => request(22, 5, 1, |out| {
                out.string(name).i32(TIMEOUT_MS).i64(id).i16(epoch).tags();
            }),
            Step::Produce => {
                let batch =
                    batch_of(&self.record, 1, BatchProducer::transactional(id, epoch), self.now_ms);
                produce_to(Some(name), 1, -1, TopicKey::Id(target.id), &[(target.partition, batch)])
            }
            Step::Commit => request(26, 5, 1, |out| {
                out.string(name).i64(id).i16(epoch).i8(1).tags();
            }),
        })
    }

    fn reply(&mut self, lane: usize, reply: &[u8]) -> Result<Counted> {
        let producer = &mut self.producers[lane];
        let mut counted = Counted::default();
        if producer.step == Step::Produce {
            if has_succeeded(produced(reply)?.1)? {
                producer.step = Step::Commit;
            }
            return Ok(counted);
        }
        let mut reader = body(reply)?;
        if has_succeeded(reader.i16()?)? {
            counted.records = u64::from(producer.step == Step::Commit);
            (producer.id, producer.epoch) = (reader.i64()?, reader.i16()?);
            producer.step = Step::Produce;
        }
        Ok(counted)
    }
}

/// Members of groups that subscribe to one topic. A member with partitions sends heartbeats and offset commits in turn.
pub struct Members {
    topic: Target,
    group_size: usize,
    all: Vec<Member>,
}

#[derive(Clone, Default)]
struct Member {
    epoch: i32,
    owned: Vec<i32>,
    /// The next heartbeat must report `owned`.
    has_news: bool,
    /// The request in flight, or the next one, is a commit.
    commits: bool,
    offset: i64,
}

impl Members {
    pub fn new(targets: &[Target], count: usize) -> Self {
        let all = vec![Member::default(); count];
        Self { topic: targets[0].clone(), group_size: targets.len(), all }
    }
}

impl Work for Members {
    fn next(&mut self, lane: usize) -> Option<Bytes> {
        const REBALANCE_TIMEOUT_MS: i32 = 300_000;
        const NULL: u64 = 0;
        let Target { topic, id: topic_id, .. } = &self.topic;
        let member = &self.all[lane];
        let group = format!("{topic}-{}", lane / self.group_size);
        let id = format!("{lane:022}");
        let owned = member.owned.len() as u64 + 1;
        if member.commits {
            return Some(request(8, 9, 1, |out| {
                out.string(&group).i32(member.epoch).string(&id).uvarint(NULL);
                out.uvarint(2).string(topic).uvarint(owned);
                for partition in &member.owned {
                    out.i32(*partition).i64(member.offset).i32(-1).string("").tags();
                }
                out.tags().tags();
            }));
        }
        Some(request(68, 1, 1, |out| {
            out.string(&group).string(&id).i32(member.epoch).uvarint(NULL).uvarint(NULL);
            match member.epoch {
                0 => out.i32(REBALANCE_TIMEOUT_MS).uvarint(2).string(topic),
                _ => out.i32(-1).uvarint(NULL),
            };
            out.uvarint(NULL).uvarint(NULL);
            if member.has_news {
                out.uvarint(2).raw(topic_id).uvarint(owned);
                member.owned.iter().fold(&mut *out, |out, partition| out.i32(*partition)).tags();
            } else {
                out.uvarint(u64::from(member.epoch == 0)); // Empty at the join, and null later.
            }
            out.tags();
        }))
    }

    fn reply(&mut self, lane: usize, reply: &[u8]) -> Result<Counted> {
        let member = &mut self.all[lane];
        let mut reader = body(reply)?;
        if !member.commits {
            if has_succeeded(reader.i16()?)? {
                member.hear(reader)?;
            }
            return Ok(Counted::default());
        }
        // The topic, and its first partition.
        _ = (reader.length()?, reader.bytes()?, reader.length()?, reader.i32()?);
        member.commits = false;
        member.offset += 1;
        Ok(Counted { records: has_succeeded(reader.i16()?)?.into(), ..Counted::default() })
    }
}

impl Member {
    /// Reads the response to a heartbeat, after its error code.
    fn hear(&mut self, mut reader: Reader<'_>) -> Result<()> {
        _ = (reader.bytes()?, reader.bytes()?); // The error message and the member id.
        self.epoch = reader.i32()?;
        reader.i32()?; // The interval. The rate of the run takes its place.
        self.has_news = reader.raw(1)? == [1];
        if self.has_news {
            self.owned.clear();
            if reader.length()? == Some(1) {
                reader.raw(16)?;
                for _ in 0..reader.length()?.unwrap_or(0) {
                    self.owned.push(reader.i32()?);
                }
            }
        }
        self.commits = !self.has_news && !self.owned.is_empty();
        Ok(())
    }
}
