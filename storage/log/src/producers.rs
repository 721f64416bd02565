//! What a partition remembers of its idempotent producers, so that a retry is stored once (KIP-98).
//!
//! This module is separate because appends, recovery and DescribeProducers all use it. Pure: time
//! arrives as a value. Invariant: the state is a function of the applied batches, in log order. A
//! batch that passes `check` is applied before the next batch is checked. The rules are those of
//! Kafka's ProducerAppendInfo.

mod last;
mod refusals;
mod snapshot;
mod verification;

use alloc::collections::{BTreeMap, BTreeSet, VecDeque};
use alloc::vec::Vec;

use bytes::Bytes;
use flowstone_batch::{
    BatchHeader, ControlType, EndTxnMarker, Limits, NO_PRODUCER_EPOCH, NO_SEQUENCE, Origin,
    sequence_plus,
};
use flowstone_types::{Offset, ProducerId, Timestamp};
use thiserror::Error;

use crate::transactions::AbortedTransaction;

pub use last::LastBatches;
pub use snapshot::SnapshotError;
pub use verification::{Ticket, TransactionalWrite};

/// The number of batches that are remembered for each producer. A client has at most this many in
/// flight (`max.in.flight.requests.per.connection` <= 5 with idempotence).
pub const CACHED_BATCHES: usize = 5;

/// About how much memory one remembered producer takes.
pub const PRODUCER_BYTES: usize = 300;

/// The most producers of one partition. This limit bounds the memory of a recovery, which reads a
/// whole segment at once. For an open log, the node's memory sets the limit, through
/// [`ProducerState::forget_through`].
pub const PRODUCERS_MAX: usize = 1_000_000;

/// The most open transactions of one partition, which take 3 MiB. At the limit, a new transaction
/// is refused until another one has ended.
pub const OPEN_TRANSACTIONS_MAX: usize = 10_000;

/// This many producers are forgotten at once, so that the search for the oldest ones runs rarely.
const FORGOTTEN_AT_ONCE: usize = PRODUCERS_MAX / 16;

/// When a producer last wrote, and its id. The producer with the smallest value is forgotten first.
pub type LastWrite = (Timestamp, ProducerId);

/// All producers of one partition.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct ProducerState {
    producers: BTreeMap<i64, Producer>,
    /// The first offset and the producer id of each open transaction.
    open: BTreeSet<(Offset, i64)>,
    /// By producer id and epoch.
    verifications: BTreeMap<(i64, i16), verification::Verification>,
    refusals: refusals::Refusals,
    loaded_at: Offset, // The offset of the loaded snapshot. Earlier states are unknown.
    /// The topic replaces a deleted one of the same name, and nobody has written to this log yet.
    follows_deleted_topic: bool,
}

/// One producer's last batches, in log order.
#[derive(Clone, PartialEq, Eq, Debug)]
struct Producer {
    epoch: i16,
    /// Greatest timestamp of the last batch, for the snapshot and DescribeProducers.
    last_timestamp: Timestamp,
    /// When a batch of this producer was last appended. Kafka expires producers by
    /// `last_timestamp`, so it forgets an active producer whose records have old timestamps.
    last_seen: Timestamp,
    batches: VecDeque<CachedBatch>, // At most CACHED_BATCHES, all of `epoch`.
    coordinator_epoch: i32,
    transaction: Option<Offset>, // The first offset of the open transaction.
    last_marker: Option<(Offset, Timestamp)>,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
struct CachedBatch {
    last_sequence: i32,
    last_offset: Offset,
    offset_delta: i32, // The last offset minus the first. Sequences have the same delta.
    timestamp: Timestamp,
}

impl CachedBatch {
    fn first_sequence(&self) -> i32 {
        sequence_plus(self.last_sequence, self.offset_delta.wrapping_neg())
    }
}

/// What to do with a batch.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Outcome {
    /// Append the batch, then call [`ProducerState::apply`].
    Append,
    /// The batch is already in the log. Respond with these values, and without an error.
    Duplicate {
        /// Offset of its first record.
        base_offset: Offset,
        /// Offset of its last record.
        last_offset: Offset,
        /// Its greatest timestamp, which on a LogAppendTime topic is when it was appended.
        timestamp: Timestamp,
    },
}

/// Why a producer may not append a batch. Each variant names Kafka's error code.
#[derive(Clone, PartialEq, Eq, Debug, Error)]
pub enum ProducerError {
    /// INVALID_PRODUCER_EPOCH: a newer instance of this producer has written.
    #[error("producer {producer} has epoch {epoch}, epoch {current} has written already")]
    Fenced {
        /// The producer id.
        producer: i64,
        /// The batch's epoch.
        epoch: i16,
        /// The newest epoch that has written.
        current: i16,
    },
    /// OUT_OF_ORDER_SEQUENCE_NUMBER: batches before this one are missing, or this is an old batch
    /// that is no longer remembered.
    #[error("producer {producer} sends sequence {sequence}, its next is {expected}")]
    OutOfOrder {
        /// The producer id.
        producer: i64,
        /// The batch's base sequence.
        sequence: i32,
        /// The expected base sequence.
        expected: i32,
    },
    /// INVALID_TXN_STATE: the batch is part of no transaction that this partition knows.
    #[error("producer {producer} has no transaction open on this partition")]
    NoTransaction {
        /// The producer id.
        producer: i64,
    },
    /// INVALID_TXN_STATE: the batch is not transactional, but its producer has a transaction open.
    #[error(
        "producer {producer} has a transaction open on this partition, and the batch is not transactional"
    )]
    InTransaction {
        /// The producer id.
        producer: i64,
    },
    /// NOT_ENOUGH_REPLICAS, which makes the producer retry.
    #[error("this partition has {OPEN_TRANSACTIONS_MAX} open transactions, which is the limit")]
    TooManyTransactions,
    /// TRANSACTION_COORDINATOR_FENCED: a newer coordinator has written a marker for this producer.
    #[error(
        "the marker of producer {producer} has coordinator epoch {epoch}, epoch {current} has written already"
    )]
    CoordinatorFenced {
        /// The producer id.
        producer: i64,
        /// The marker's coordinator epoch.
        epoch: i32,
        /// The newest coordinator epoch that has written.
        current: i32,
    },
}

/// Ends a producer's transaction in a partition.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Marker {
    /// The producer's id.
    pub producer: ProducerId,
    /// The producer's epoch.
    pub epoch: i16,
    /// The leader epoch of the coordinator's partition.
    pub coordinator_epoch: i32,
    /// Whether it commits or aborts.
    pub is_commit: bool,
    /// Whether `epoch` is known to be above that of the transaction's records (transaction version 2).
    pub bumps_epoch: bool,
}

/// A transaction that has records in a partition, and no marker yet.
#[derive(Clone, Copy, Debug)]
pub(crate) struct OpenTransaction {
    producer: i64,
    epoch: i16,
    first: Offset,
}

/// One row of DescribeProducers.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct ActiveProducer {
    /// Its id.
    pub id: ProducerId,
    /// Its newest epoch.
    pub epoch: i16,
    /// Sequence of its last record; -1 if none is remembered.
    pub last_sequence: i32,
    /// Greatest timestamp of its last batch.
    pub last_timestamp: Timestamp,
    /// The epoch of the coordinator that last ended one of its transactions, or -1.
    pub coordinator_epoch: i32,
    /// First offset of its open transaction.
    pub transaction_start: Option<Offset>,
}

impl ProducerState {
    /// A state without producers.
    pub fn new() -> Self {
        Self::default()
    }

    /// Notes that the log is new, and that its topic replaces a deleted topic of the same name.
    /// Producers may then continue their sequence numbers. The producers of the deleted topic are
    /// unknown here if another broker led it.
    pub fn follow_deleted_topic(&mut self) {
        self.follows_deleted_topic = true;
    }

    /// Whether a batch may be appended to the log, which ends at `end`. The batch must have passed
    /// `flowstone_batch::check`. Its base offset is ignored.
    pub fn check(
        &self,
        header: &BatchHeader,
        origin: Origin,
        end: Offset,
    ) -> Result<Outcome, ProducerError> {
        if !header.has_producer() {
            return Ok(Outcome::Append);
        }
        let id = header.producer_id.0;
        let known = self.producers.get(&id);
        // A coordinator does not number its batches, so each of them would look like a retry.
        if origin == Origin::Client
            && let Some(batch) = known.and_then(|producer| producer.duplicate_of(header))
        {
            return Ok(Outcome::Duplicate {
                base_offset: batch.last_offset.plus(-i64::from(batch.offset_delta)),
                last_offset: batch.last_offset,
                timestamp: batch.timestamp,
            });
        }
        let epoch = header.producer_epoch;
        self.check_epoch(id, epoch)?;
        let first_sequence =
            if header.attributes.is_control() { None } else { self.check_transaction(header)? };
        if let (Origin::Client, None, Some(expected)) = (origin, known, first_sequence)
            && header.base_sequence > expected
        {
            let sequence = header.base_sequence;
            return Err(ProducerError::OutOfOrder { producer: id, sequence, expected });
        }
        match (origin, known) {
            // A coordinator uses no sequence numbers. An unknown producer may have been forgotten,
            // because it expired or its records were deleted. So it may continue at any sequence
            // (KAFKA-7190, KIP-360). But a log that never held a record has forgotten no producer.
            // There, a batch with a sequence other than 0 has overtaken the producer's first batch,
            // which would then be refused forever (KAFKA-15591).
            (Origin::Client, None)
                if end == Offset::ZERO
                    && header.base_sequence != 0
                    && !self.follows_deleted_topic =>
            {
                let sequence = header.base_sequence;
                Err(ProducerError::OutOfOrder { producer: id, sequence, expected: 0 })
            }
            (Origin::Coordinator, _) | (Origin::Client, None) => Ok(Outcome::Append),
            (Origin::Client, Some(producer)) => {
                let sequence = header.base_sequence;
                let expected = producer.next_sequence(epoch);
                if sequence == expected {
                    Ok(Outcome::Append)
                } else {
                    Err(ProducerError::OutOfOrder { producer: id, sequence, expected })
                }
            }
        }
    }

    fn check_epoch(&self, producer: i64, epoch: i16) -> Result<(), ProducerError> {
        let current = self.producers.get(&producer).map_or(NO_PRODUCER_EPOCH, |known| known.epoch);
        if epoch < current {
            return Err(ProducerError::Fenced { producer, epoch, current });
        }
        Ok(())
    }

    /// Whether the leader may append a marker.
    pub(crate) fn check_marker(&self, marker: &Marker) -> Result<(), ProducerError> {
        let producer = marker.producer.0;
        let epoch = marker.epoch;
        self.check_epoch(producer, epoch)?;
        let Some(known) = self.producers.get(&producer) else { return Ok(()) };
        // A marker that bumps the epoch is late if the producer already has that epoch: the open
        // transaction began after the marker was first written. The highest epoch is exempt,
        // because it cannot be bumped.
        let is_late = marker.bumps_epoch && epoch == known.epoch && epoch < i16::MAX;
        if is_late && known.transaction.is_some() {
            return Err(ProducerError::Fenced { producer, epoch, current: known.epoch });
        }
        let epoch = marker.coordinator_epoch;
        let current = known.coordinator_epoch;
        if epoch < current {
            return Err(ProducerError::CoordinatorFenced { producer, epoch, current });
        }
        Ok(())
    }

    /// Notes a data batch that was appended at `base_offset`, or found there at recovery.
    /// `end_transaction` handles control batches.
    pub fn apply(&mut self, header: &BatchHeader, base_offset: Offset, now: Timestamp) {
        if !header.has_producer() || header.attributes.is_control() {
            return;
        }
        self.follows_deleted_topic = false; // The flag matters only for an empty log.
        let producer = self.producer(header, now);
        producer.last_timestamp = header.max_timestamp;
        if producer.batches.len() == CACHED_BATCHES {
            producer.batches.pop_front();
        }
        producer.batches.push_back(CachedBatch {
            last_sequence: header.last_sequence(),
            last_offset: base_offset.plus(i64::from(header.last_offset_delta)),
            offset_delta: header.last_offset_delta,
            timestamp: header.max_timestamp,
        });
        if header.attributes.is_transactional() && producer.transaction.is_none() {
            producer.transaction = Some(base_offset);
            self.open.insert((base_offset, header.producer_id.0));
            self.void_verifications(header.producer_id.0, header.producer_epoch);
        }
    }

    /// The state as it was before the batches from `end` on. `ended` lists the transactions that
    /// markers among those batches have ended. A producer is left out if it has no remembered batch
    /// before `end` and had no open transaction.
    #[must_use]
    pub(crate) fn before(&self, end: Offset, ended: impl Iterator<Item = OpenTransaction>) -> Self {
        let mut state = self.clone();
        for open in ended.filter(|open| open.first < end) {
            if let Some(producer) = state.producers.get_mut(&open.producer) {
                producer.epoch = open.epoch;
                producer.transaction = Some(open.first);
            }
        }
        state.producers.retain(|_, producer| {
            let had_batches = !producer.batches.is_empty();
            producer.batches.retain(|batch| batch.last_offset < end);
            producer.transaction = producer.transaction.filter(|first| *first < end);
            !had_batches || !producer.batches.is_empty() || producer.transaction.is_some()
        });
        state.find_open();
        state
    }

    /// Notes a whole batch that was found in a log. Returns the transaction that the batch aborts.
    /// The promotion of a mirror topic forgets all producers, because this cluster gives the same
    /// ids to other producers.
    pub fn replay(
        &mut self,
        header: &BatchHeader,
        batch: &Bytes,
        now: Timestamp,
    ) -> Option<AbortedTransaction> {
        if !header.attributes.is_control() {
            self.apply(header, header.base_offset, now);
            return None;
        }
        // The batch has no record if compaction has removed the whole transaction.
        let record = flowstone_batch::records(batch, &Limits::default()).ok()?.next()?.ok()?;
        let is_commit = match ControlType::of(&record).ok()?? {
            ControlType::Abort => false,
            ControlType::Commit => true,
            ControlType::Promotion => {
                // A truncation of this batch must load the state again.
                *self = Self { loaded_at: header.last_offset().plus(1), ..Self::new() };
                return None;
            }
            _ => return None,
        };
        let EndTxnMarker { coordinator_epoch } =
            EndTxnMarker::parse(record.value.as_deref()?).ok()?;
        let producer = header.producer_id;
        let epoch = header.producer_epoch;
        let marker = Marker { producer, epoch, coordinator_epoch, is_commit, bumps_epoch: false };
        self.end_transaction(header, &marker, now)
    }

    /// Notes a marker, whose batch has this header. Returns the transaction that the marker
    /// aborted, if that transaction has records in this partition.
    pub(crate) fn end_transaction(
        &mut self,
        header: &BatchHeader,
        marker: &Marker,
        now: Timestamp,
    ) -> Option<AbortedTransaction> {
        if !header.has_producer() {
            return None;
        }
        // A bumped epoch belongs to the next transaction, whose first batch may wait for this
        // marker.
        let ended_epoch = marker.epoch.saturating_sub(marker.bumps_epoch.into());
        self.void_verifications(marker.producer.0, ended_epoch);
        let base_offset = header.base_offset;
        let producer = self.producer(header, now);
        producer.last_timestamp = header.max_timestamp;
        producer.coordinator_epoch = marker.coordinator_epoch;
        producer.last_marker = Some((base_offset, header.max_timestamp));
        let first = producer.transaction.take()?;
        let was_listed = self.open.remove(&(first, header.producer_id.0));
        assert!(was_listed, "each open transaction is listed by its first offset");
        let last_stable = self.open.first().map_or(base_offset.plus(1), |(first, _)| *first);
        (!marker.is_commit).then_some(AbortedTransaction {
            producer: header.producer_id,
            first,
            last: base_offset,
            last_stable,
        })
    }

    /// The first offset of the oldest open transaction.
    pub fn first_open(&self) -> Option<Offset> {
        self.open.first().map(|(first, _)| *first)
    }

    /// Forgets the open transactions that have no record from `start` on. A log that began there does not know them either.
    pub(crate) fn forget_transactions_below(&mut self, start: Offset) {
        let is_deleted = |(_, id): &(Offset, i64)| {
            let producer = self.producers.get_mut(id).expect("an open transaction has a producer");
            let is_deleted = producer.batches.back().is_some_and(|last| last.last_offset < start);
            producer.transaction.take_if(|_| is_deleted).is_some()
        };
        self.open.extract_if(..(start, i64::MIN), is_deleted).for_each(drop);
    }

    /// The open transaction of a producer.
    pub(crate) fn open_transaction(&self, ProducerId(id): ProducerId) -> Option<OpenTransaction> {
        let known = self.producers.get(&id)?;
        Some(OpenTransaction { producer: id, epoch: known.epoch, first: known.transaction? })
    }

    /// When the producer of the oldest open transaction last wrote, or when the log was opened.
    pub fn first_open_seen(&self) -> Option<Timestamp> {
        self.open.first().and_then(|(_, id)| self.producers.get(id)).map(|known| known.last_seen)
    }

    /// Whether [`OPEN_TRANSACTIONS_MAX`] refuses this batch.
    pub(crate) fn opens_one_too_many(&self, header: &BatchHeader) -> bool {
        let known = self.producers.get(&header.producer_id.0);
        self.open.len() >= OPEN_TRANSACTIONS_MAX
            && header.attributes.is_transactional()
            && !header.attributes.is_control()
            && known.is_none_or(|producer| producer.transaction.is_none())
    }

    /// Rebuilds the set of open transactions, after a change to several producers.
    fn find_open(&mut self) {
        let open = |(id, producer): (&i64, &Producer)| Some((producer.transaction?, *id));
        self.open = self.producers.iter().filter_map(open).collect();
    }

    /// The producer of a batch, in that batch's epoch.
    fn producer(&mut self, header: &BatchHeader, now: Timestamp) -> &mut Producer {
        let id = header.producer_id.0;
        if self.may_go() >= PRODUCERS_MAX && !self.producers.contains_key(&id) {
            self.forget_oldest();
        }
        let producer = self.producers.entry(id).or_insert_with(|| Producer {
            epoch: header.producer_epoch,
            last_timestamp: Timestamp::NONE,
            last_seen: now,
            batches: VecDeque::new(),
            coordinator_epoch: -1,
            transaction: None,
            last_marker: None,
        });
        if producer.epoch != header.producer_epoch {
            producer.epoch = header.producer_epoch;
            producer.batches.clear(); // Sequences begin anew.
        }
        producer.last_seen = now;
        producer
    }

    /// The number of producers that may be forgotten, which are those without an open transaction.
    fn may_go(&self) -> usize {
        self.producers.len() - self.open.len()
    }

    /// Forgets the producers that have been idle for the longest time.
    fn forget_oldest(&mut self) {
        let mut by_age: Vec<LastWrite> = self.last_writes().collect();
        let forgotten = by_age.len() - PRODUCERS_MAX + FORGOTTEN_AT_ONCE;
        let (_, last, _) = by_age.select_nth_unstable(forgotten - 1);
        self.forget_through(*last);
    }

    /// The last writes of the producers that may be forgotten.
    pub fn last_writes(&self) -> impl Iterator<Item = LastWrite> {
        let may_go = self.producers.iter().filter(|(_, producer)| producer.transaction.is_none());
        may_go.map(|(id, producer)| (producer.last_seen, ProducerId(*id)))
    }

    /// Forgets the producers whose last write is not after `last`, as if they had expired. Returns those writes.
    /// A producer with an open transaction stays.
    pub fn forget_through(&mut self, last: LastWrite) -> Vec<LastWrite> {
        let forgotten: Vec<_> = self.last_writes().filter(|write| *write <= last).collect();
        for (_, id) in &forgotten {
            self.producers.remove(&id.0);
        }
        forgotten
    }

    /// Forgets the producers that have been idle for `producer.id.expiration.ms`, and returns their
    /// number. A producer with an open transaction stays.
    pub fn expire(&mut self, now: Timestamp, expiration_ms: i64) -> usize {
        self.verifications.retain(|_, found| now.0.saturating_sub(found.since.0) < expiration_ms);
        let before = self.producers.len();
        self.producers.retain(|_, producer| {
            producer.transaction.is_some()
                || now.0.saturating_sub(producer.last_seen.0) < expiration_ms
        });
        before - self.producers.len()
    }

    /// Undoes the batches at and above `end`. Returns false if that needs batches that are no
    /// longer remembered. The state is then empty. The caller must rebuild it from a snapshot at or
    /// below `end`, and the batches after that snapshot.
    #[must_use]
    pub fn truncate(&mut self, end: Offset) -> bool {
        let known = end >= self.loaded_at
            && self.producers.values_mut().all(|producer| producer.truncate(end));
        if known {
            self.find_open();
        } else {
            *self = Self::new();
        }
        known
    }

    /// All remembered producers, by id.
    pub fn active(&self) -> impl Iterator<Item = ActiveProducer> {
        self.producers.iter().map(|(id, producer)| ActiveProducer {
            id: ProducerId(*id),
            epoch: producer.epoch,
            last_sequence: producer.last_sequence(),
            last_timestamp: producer.last_timestamp,
            coordinator_epoch: producer.coordinator_epoch,
            transaction_start: producer.transaction,
        })
    }

    /// The number of remembered producers.
    pub fn len(&self) -> usize {
        self.producers.len()
    }

    /// Whether no producer is remembered.
    pub fn is_empty(&self) -> bool {
        self.producers.is_empty()
    }
}

impl Producer {
    fn duplicate_of(&self, header: &BatchHeader) -> Option<&CachedBatch> {
        if header.producer_epoch != self.epoch {
            return None;
        }
        let range = (header.base_sequence, header.last_sequence());
        self.batches.iter().find(|batch| (batch.first_sequence(), batch.last_sequence) == range)
    }

    fn last_sequence(&self) -> i32 {
        self.batches.back().map_or(NO_SEQUENCE, |batch| batch.last_sequence)
    }

    /// The sequence of the next batch. It is 0 in a new epoch (KIP-360), and wraps to 0 after
    /// `i32::MAX`.
    fn next_sequence(&self, epoch: i16) -> i32 {
        match self.last_sequence() {
            _ if epoch != self.epoch => 0,
            NO_SEQUENCE => 0,
            last => sequence_plus(last, 1),
        }
    }

    /// Undoes the batches at and above `end`. Returns false if that needs older batches than the
    /// remembered ones.
    fn truncate(&mut self, end: Offset) -> bool {
        let before = self.batches.len();
        self.batches.retain(|batch| batch.last_offset < end);
        let untouched = self.batches.len() == before;
        if self.last_marker.is_some_and(|(marker, _)| marker >= end) {
            return false; // The marker ended a transaction, and may have set the epoch.
        }
        if self.transaction.is_some_and(|first| first >= end) {
            self.transaction = None;
        }
        match self.batches.back() {
            _ if untouched => true,
            None => false,
            Some(last) => {
                let marker = self.last_marker.filter(|(marker, _)| *marker > last.last_offset);
                self.last_timestamp = marker.map_or(last.timestamp, |(_, timestamp)| timestamp);
                true
            }
        }
    }
}

#[cfg(test)]
mod tests;
