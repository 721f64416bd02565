//! Fills one partition for compaction: each key once, then random keys.

use anyhow::{Result, bail};
use bytes::Bytes;

use crate::counts::Counted;
use crate::drive::Work;
use crate::requests::{
    BatchProducer, BatchShape, TopicId, batch_of, next_noise, produce, produced, record,
};
use crate::wire::Writer;

/// The `batch.size` of Kafka's producer.
const BATCH_BYTES: usize = 16 << 10;
const KEY_BYTES: usize = size_of::<u64>();

/// The records of one connection.
pub struct Keyed {
    topic: TopicId,
    keys: u64,
    records: u64,
    sent: u64,
    noise: u64,
    value: Vec<u8>,
    now_ms: i64,
}

impl Keyed {
    pub fn new(topic: TopicId, keys: u64, records: u64, value_bytes: usize, now_ms: i64) -> Self {
        Self { topic, keys, records, sent: 0, noise: 1, value: vec![b'v'; value_bytes], now_ms }
    }
}

impl Work for Keyed {
    fn next(&mut self, _lane: usize) -> Option<Bytes> {
        let fit = BatchShape::filling(BATCH_BYTES, KEY_BYTES + self.value.len()).records;
        let count = (self.records - self.sent).min(fit as u64) as i32;
        let mut records = Writer::default();
        for at in 0..count {
            let random = (next_noise(&mut self.noise) >> 24) % self.keys;
            let key = if self.sent < self.keys { self.sent } else { random };
            record(&mut records, at, Some(&key.to_be_bytes()), &self.value);
            self.sent += 1;
        }
        // The correlation id brings the number of records back.
        let batch = || batch_of(&records, count, BatchProducer::NONE, self.now_ms);
        (count > 0).then(|| produce(count, -1, self.topic, 0, &batch()))
    }

    fn reply(&mut self, _lane: usize, reply: &[u8]) -> Result<Counted> {
        match produced(reply)? {
            (count, 0) => Ok(Counted { records: count as u64, ..Counted::default() }),
            (_, error) => bail!("a batch was refused: error code {error}"),
        }
    }

    fn is_done(&self) -> bool {
        self.sent == self.records
    }
}
