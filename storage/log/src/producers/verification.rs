//! The transaction coordinator must verify the first batch of a transaction (KIP-890).
//!
//! Without verification, a late batch could open a transaction that no marker ever ends. The
//! coordinator's answer takes some time, so a marker that arrives meanwhile voids the answer.
//! Verifications are not stored: a new leader verifies again.

use alloc::vec::Vec;
use flowstone_batch::BatchHeader;
use flowstone_types::{Offset, ProducerId, Timestamp};

use super::{OPEN_TRANSACTIONS_MAX, ProducerError, ProducerState};

/// The most verifications that a partition remembers. At the limit, the older half is forgotten,
/// and those producers are verified again.
const VERIFICATIONS_MAX: usize = 2 * OPEN_TRANSACTIONS_MAX;

/// A producer that wants to write to a partition in a transaction.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct TransactionalWrite {
    /// Its id.
    pub producer: ProducerId,
    /// Its epoch.
    pub epoch: i16,
    /// The base sequence of its batch.
    pub sequence: i32,
    /// Whether it uses transaction version 2, in which each transaction has its own epoch.
    pub bumps_epoch: bool,
}

/// Identifies a verification that has begun. See [`ProducerState::confirm`].
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Ticket {
    producer: i64,
    epoch: i16,
    began: Offset,
    /// The coordinator epoch of the producer's last marker, or -1. An older coordinator does not know of that marker.
    pub coordinator_epoch: i32,
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) struct Verification {
    /// The log end offset when the verification began. A verification that begins after a marker
    /// has a higher offset.
    began: Offset,
    pub since: Timestamp,
    /// The first batch of an unknown producer must have this sequence, so that no later batch overtakes it.
    lowest_sequence: i32,
    is_confirmed: bool,
}

impl ProducerState {
    /// Begins to verify a write to the log, which ends at `end`. `None` if the write needs no verification.
    pub fn begin_verification(
        &mut self,
        write: &TransactionalWrite,
        end: Offset,
        now: Timestamp,
    ) -> Result<Option<Ticket>, ProducerError> {
        let producer = write.producer.0;
        let epoch = write.epoch;
        self.check_epoch(producer, epoch)?;
        if self.is_in_transaction(producer, epoch) {
            return Ok(None);
        }
        if self.verifications.len() >= VERIFICATIONS_MAX {
            self.forget_older_verifications();
        }
        let sequence = if write.bumps_epoch { 0 } else { write.sequence };
        let verification = self.verifications.entry((producer, epoch)).or_insert(Verification {
            began: end,
            since: now,
            lowest_sequence: sequence,
            is_confirmed: false,
        });
        verification.lowest_sequence = verification.lowest_sequence.min(sequence);
        let coordinator_epoch = self.producers.get(&producer).map_or(-1, |it| it.coordinator_epoch);
        Ok(Some(Ticket { producer, epoch, began: verification.began, coordinator_epoch }))
    }

    /// Notes that the coordinator has this partition in the producer's transaction. Returns false if that answer is void:
    /// the write must then be verified again.
    #[must_use]
    pub fn confirm(&mut self, ticket: Ticket) -> bool {
        match self.verifications.get_mut(&(ticket.producer, ticket.epoch)) {
            Some(verification) if verification.began == ticket.began => {
                verification.is_confirmed = true;
                true
            }
            Some(_) | None => false,
        }
    }

    /// Forgets a verification that the coordinator has refused. Otherwise a client could leave a
    /// verification in each partition for each producer id that it makes up.
    pub fn abandon(&mut self, ticket: Ticket) {
        let key = (ticket.producer, ticket.epoch);
        if self
            .verifications
            .get(&key)
            .is_some_and(|it| it.began == ticket.began && !it.is_confirmed)
        {
            self.verifications.remove(&key);
        }
    }

    /// Checks a data batch against its producer's transaction. Returns the sequence at which a new transaction must begin
    /// if its producer is unknown.
    pub(super) fn check_transaction(
        &self,
        header: &BatchHeader,
    ) -> Result<Option<i32>, ProducerError> {
        let producer = header.producer_id.0;
        let epoch = header.producer_epoch;
        let is_open = self.producers.get(&producer).is_some_and(|p| p.transaction.is_some());
        if !header.attributes.is_transactional() {
            return if is_open { Err(ProducerError::InTransaction { producer }) } else { Ok(None) };
        }
        if self.is_in_transaction(producer, epoch) {
            return Ok(None);
        }
        let verification = self.verifications.get(&(producer, epoch));
        let Some(verification) = verification.filter(|found| found.is_confirmed) else {
            return Err(ProducerError::NoTransaction { producer });
        };
        if !is_open && self.open.len() >= OPEN_TRANSACTIONS_MAX {
            return Err(ProducerError::TooManyTransactions);
        }
        Ok(Some(verification.lowest_sequence))
    }

    /// Forgets the verifications of a producer up to an epoch.
    pub(super) fn void_verifications(&mut self, producer: i64, through: i16) {
        let range = (producer, i16::MIN)..=(producer, through);
        self.verifications.extract_if(range, |_, _| true).for_each(drop);
    }

    fn is_in_transaction(&self, producer: i64, epoch: i16) -> bool {
        let known = self.producers.get(&producer);
        known.is_some_and(|known| known.epoch == epoch && known.transaction.is_some())
    }

    fn forget_older_verifications(&mut self) {
        let ages = self.verifications.iter().map(|(key, found)| (found.since, *key));
        let mut by_age: Vec<_> = ages.collect();
        let half = by_age.len() / 2;
        by_age.select_nth_unstable(half);
        for (_, key) in &by_age[..half] {
            self.verifications.remove(key);
        }
    }
}
