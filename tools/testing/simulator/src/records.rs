//! Records as clients make them, and as others must be given them: with a time, a key and headers.
//!
//! Separate because every scenario sends and reads them. What a record holds follows from its
//! [`RecordId`]; its time follows from the [`Times`] of its partition.

use bytes::Bytes;
use flowstone_batch::{BatchBuilder, Codec, Limits, Record, batches, crc_ok, records};
use flowstone_history::{Given, Made, PartitionHistory, RecordId};
use flowstone_runtime::{random_u64, wall_clock};
use flowstone_types::{Offset, ProducerId, Timestamp};

/// How the producers of a partition stamp their records.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Times {
    /// With the time at which they are made.
    Now,
    /// Up to two seconds late, so in no order.
    Late,
    /// Two days ago: they were copied from elsewhere.
    Old,
    /// Up to a minute ahead, in no order.
    Ahead,
    /// Not at all.
    Missing,
}

impl Times {
    /// One of them by a drawn number; mostly those that come most often.
    pub fn drawn(number: u64) -> Self {
        [Self::Now, Self::Now, Self::Late, Self::Late, Self::Old, Self::Ahead, Self::Missing]
            [number as usize % 7]
    }

    fn stamp(self, now: Timestamp) -> Timestamp {
        match self {
            Self::Now => now,
            Self::Late => Timestamp(now.0 - (random_u64() % 2_000) as i64),
            Self::Old => Timestamp(now.0 - 2 * 24 * 3_600_000),
            Self::Ahead => Timestamp(now.0 + (random_u64() % 60_000) as i64),
            Self::Missing => Timestamp::NONE,
        }
    }

    /// A time to ask for, near those of the newest records.
    pub fn wanted(self) -> Timestamp {
        let now = Timestamp(wall_clock().0 - (random_u64() % 3_000) as i64);
        self.stamp(now).max(Timestamp(0))
    }
}

/// How the batches of a partition are made.
#[derive(Clone, Copy, Debug)]
pub struct Style {
    /// The records' times.
    pub times: Times,
    /// How their producers compress.
    pub codec: Codec,
    /// Bytes of a record's value, at most (and a head of 8).
    pub value_bytes_max: usize,
}

/// A batch, ready to be sent as often as it takes.
pub struct Batch {
    /// The batch.
    pub bytes: Bytes,
    ids: Vec<RecordId>,
    made: Vec<Made>,
    is_idempotent: bool,
}

impl Style {
    /// A batch of these records, which follow each other; of an idempotent producer, where one is given
    /// with its epoch.
    pub fn batch(self, ids: Vec<RecordId>, producer: Option<(i64, i16)>) -> Batch {
        let mut builder = BatchBuilder::new(Offset::ZERO).compressed(self.codec, None);
        if let Some((id, epoch)) = producer {
            builder = builder.producer(ProducerId(id), epoch, ids[0].number as i32);
        }
        let now = wall_clock();
        let times: Vec<Timestamp> = ids.iter().map(|_| self.times.stamp(now)).collect();
        for (id, time) in ids.iter().zip(&times) {
            let key = id.key();
            let value = id.value(self.value_bytes_max);
            let headers = id.headers();
            let headers: Vec<_> =
                headers.iter().map(|(name, value)| (name.as_str(), value.as_deref())).collect();
            builder.push(*time, key.as_deref(), Some(&value), &headers);
        }
        let bytes = builder.build();
        let made = |time: &Timestamp| {
            let made = Made::of_batch(time.0, bytes.len(), ids.len());
            if *time == Timestamp::NONE { made.without_time(now.0) } else { made }
        };
        let made = times.iter().map(made).collect();
        Batch { bytes, ids, made, is_idempotent: producer.is_some() }
    }
}

impl Batch {
    /// Its first record.
    pub fn first(&self) -> RecordId {
        self.ids[0]
    }

    /// Tells a history that it is sent (again).
    pub fn sending(&self, history: &mut PartitionHistory) {
        for (id, made) in self.ids.iter().zip(&self.made) {
            history.sending(*id, self.is_idempotent, *made);
        }
    }

    /// Its records and where they are, if the first one is at `base`.
    pub fn placed(&self, base: i64) -> impl Iterator<Item = (RecordId, i64)> {
        self.ids.iter().copied().zip(base..)
    }
}

/// The records of one batch, which must be valid.
pub fn records_of(batch: &Bytes) -> Vec<Record> {
    records(batch, &Limits::default()).and_then(Iterator::collect).expect("the batch is valid")
}

/// The records of `bytes` from offset `position` on, which must follow each other without a gap.
/// What `judge` is given is whole by its checksum.
pub fn read_all(
    bytes: &Bytes,
    position: i64,
    mut judge: impl FnMut(i64, &Given<'_>) -> RecordId,
) -> Vec<(i64, RecordId)> {
    let mut read = Vec::new();
    for batch in batches(bytes) {
        let (_, header, batch) = batch.expect("whole batches are served");
        assert!(crc_ok(batch), "a torn batch was served at offset {}", header.base_offset);
        for record in records_of(&bytes.slice_ref(batch)) {
            let offset = record.offset.0;
            let expected = position + read.len() as i64;
            if offset < position {
                continue; // The batch begins before what was asked for.
            }
            assert_eq!(offset, expected, "an offset was skipped");
            let given = Given {
                time: record.timestamp.0,
                key: record.key.as_deref(),
                value: record.value.as_deref().unwrap_or_default(),
                headers: record.headers.iter().collect(),
            };
            read.push((offset, judge(offset, &given)));
        }
    }
    read
}
