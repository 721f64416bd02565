//! The fetch session of one consumer with one broker. Pure.
//!
//! It reads from offset 0, and checks that no offset is missing or repeated. It belongs to no group, and commits no offsets.

use anyhow::{Context, Result, ensure};
use bytes::Bytes;

use super::Key;
use crate::requests::{FetchShape, Position, Session, TopicId, batches, fetch, fetched};

/// The defaults of `fetch.max.wait.ms` and `max.partition.fetch.bytes`.
const SHAPE: FetchShape = FetchShape { max_wait_ms: 500, partition_bytes: 1 << 20 };

pub struct Consumer {
    topic: TopicId,
    /// In the order of the partitions.
    positions: Vec<Position>,
    /// The positions that the broker's session does not have yet.
    changed: Vec<Position>,
    session: Session,
    is_waiting: bool,
}

impl Consumer {
    pub fn new(topic: TopicId, partitions: &[i32]) -> Self {
        assert!(partitions.is_sorted());
        let start = |&partition: &i32| Position { partition, offset: 0 };
        let positions = partitions.iter().map(start).collect();
        Self { topic, positions, changed: Vec::new(), session: Session::NEW, is_waiting: false }
    }

    /// The next fetch, unless one is in flight.
    pub fn request(&mut self) -> Option<Bytes> {
        if std::mem::replace(&mut self.is_waiting, true) {
            return None;
        }
        let asked = if self.session == Session::NEW { &self.positions } else { &self.changed };
        Some(fetch(0, self.session, self.topic, asked, SHAPE))
    }

    /// Reads a response, and passes on the key of each record. Returns the error code of a partition, or 0.
    pub fn reply(&mut self, reply: &[u8], mut each: impl FnMut(Key)) -> Result<i16> {
        let mut error = 0;
        self.changed.clear();
        let session_id = fetched(reply, |part| {
            let partition = part.partition;
            let index = self.positions.binary_search_by_key(&partition, |it| it.partition).ok();
            let index =
                index.with_context(|| format!("partition {partition} was not asked for"))?;
            let position = &mut self.positions[index];
            let before = position.offset;
            if part.error != 0 {
                error = part.error;
            }
            for batch in batches(part.records) {
                ensure!(
                    batch.base_offset == position.offset,
                    "partition {partition}: offset {} came instead of {}",
                    batch.base_offset,
                    position.offset
                );
                batch.each_record(|key, _| {
                    let key = key.try_into().context("a record of another producer")?;
                    each(Key::decode(key));
                    Ok(())
                })?;
                position.offset = batch.next_offset();
            }
            if position.offset != before {
                self.changed.push(*position);
            }
            Ok(())
        })?;
        self.session = self.session.next(session_id);
        self.is_waiting = false;
        Ok(error)
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;
    use crate::requests::{BatchProducer, batch_of, record};
    use crate::wire::Writer;

    const TOPIC: TopicId = [1; 16];

    const KEY: Key = Key { host: 3, due: Duration::from_hours(100_000) };

    /// A response with one record of partition 4.
    fn response(session_id: i32, offset: i64) -> Vec<u8> {
        let mut records = Writer::default();
        record(&mut records, 0, Some(&KEY.encode()), b"value");
        let mut batch = batch_of(&records, 1, BatchProducer::NONE, 0);
        batch[..8].copy_from_slice(&offset.to_be_bytes());
        let mut reply = Writer::default();
        reply.i32(0).tags().i32(0).i16(0).i32(session_id).uvarint(2).raw(&TOPIC).uvarint(2);
        reply.i32(4).i16(0).i64(9).i64(9).i64(0).uvarint(0).i32(-1);
        reply.uvarint(batch.len() as u64 + 1).raw(&batch).tags().tags().tags();
        reply.0
    }

    fn request(session: Session, positions: &[(i32, i64)]) -> Bytes {
        let position = |&(partition, offset): &(i32, i64)| Position { partition, offset };
        fetch(0, session, TOPIC, &positions.iter().map(position).collect::<Vec<_>>(), SHAPE)
    }

    #[test]
    fn a_session_gets_only_the_positions_that_have_changed() {
        let mut consumer = Consumer::new(TOPIC, &[2, 4]);
        assert_eq!(consumer.request(), Some(request(Session::NEW, &[(2, 0), (4, 0)])));
        assert_eq!(consumer.request(), None);
        let mut times = Vec::new();
        for epoch in 1..3 {
            consumer.reply(&response(77, i64::from(epoch) - 1), |due| times.push(due)).unwrap();
            let expected = request(Session { id: 77, epoch }, &[(4, epoch.into())]);
            assert_eq!(consumer.request(), Some(expected));
        }
        assert_eq!(times, [KEY; 2]);
    }

    #[test]
    fn a_broker_that_gives_no_session_gets_all_positions() {
        let mut consumer = Consumer::new(TOPIC, &[2, 4]);
        consumer.reply(&response(0, 0), |_| ()).unwrap();
        assert_eq!(consumer.request(), Some(request(Session::NEW, &[(2, 0), (4, 1)])));
    }

    #[test]
    fn a_missing_repeated_or_damaged_record_ends_the_run() {
        let mut damaged = response(0, 1);
        let last_of_value = damaged.len() - 5;
        damaged[last_of_value] ^= 1;
        for second in [response(0, 0), response(0, 2), damaged] {
            let mut consumer = Consumer::new(TOPIC, &[4]);
            consumer.reply(&response(0, 0), |_| ()).unwrap();
            assert!(consumer.reply(&second, |_| ()).is_err());
        }
    }
}
