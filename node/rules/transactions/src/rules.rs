//! Decides each request from the state of its transactional id. Nothing is changed here.

use flowstone_types::{ProducerId, Timestamp};

use crate::coordinator::Config;
use crate::request::{Error, Operation, Reply, Version};
use crate::table::Entry;
use crate::transaction::{Partitions, Producer, State, Transaction};

/// How a request goes on.
#[derive(Debug)]
pub(crate) enum Decision {
    /// Nothing changes.
    Reply(Reply),
    /// Write this record, and reply with its producer.
    Write(Transaction),
    /// Write this record, which aborts the transaction. Decide again when the abort is complete.
    Fence(Transaction),
    /// Decide again when the markers are written.
    AwaitMarkers,
    /// Decide again with an unused producer id.
    AwaitProducerId,
}

/// What the rules depend on beside the transactional id.
pub(crate) struct Rules {
    pub config: Config,
    pub now: Timestamp,
    /// A producer id that nobody has used.
    pub unused_id: Option<ProducerId>,
}

impl Rules {
    pub fn decide(&self, entry: Option<&Entry>, operation: &Operation) -> Result<Decision, Error> {
        let known = || entry.map(|entry| &entry.transaction).ok_or(Error::InvalidProducerIdMapping);
        match *operation {
            Operation::Init { timeout_ms, current, may_create, .. } => {
                if !(1..=self.config.timeout_ms_max).contains(&timeout_ms) {
                    return Err(Error::InvalidTransactionTimeout);
                }
                match entry {
                    Some(entry) => self.init(entry, timeout_ms, current),
                    None if may_create => Ok(self.create(timeout_ms)),
                    None => Err(Error::NotEnabled),
                }
            }
            Operation::Add { producer, ref partitions, version } => {
                self.add(known()?, producer, partitions, version)
            }
            Operation::Verify { producer, ref partitions } => {
                let known = known()?;
                check_producer(known, producer)?;
                if known.state.is_prepared() {
                    return Ok(Decision::AwaitMarkers);
                }
                Ok(Decision::Reply(Reply { producer, missing: missing(known, partitions) }))
            }
            Operation::End { producer, is_commit, version } => {
                self.end(known()?, producer, is_commit, version)
            }
        }
    }

    /// A producer of an expired transactional id may name any id and epoch. It gets a new id.
    fn create(&self, timeout_ms: i32) -> Decision {
        let Some(id) = self.unused_id else { return Decision::AwaitProducerId };
        Decision::Write(Transaction {
            producer: Producer { id, epoch: 0 },
            previous_id: id,
            next_id: None,
            timeout_ms,
            state: State::Empty,
            partitions: Partitions::new(),
            updated: self.now,
            started: Timestamp::NONE,
            version: Version::V1,
        })
    }

    fn init(
        &self,
        entry: &Entry,
        timeout_ms: i32,
        current: Option<Producer>,
    ) -> Result<Decision, Error> {
        let known = &entry.transaction;
        let is_retry = current.is_some() && current == entry.retry_of;
        // A fenced producer must not abort the transaction of its successor.
        if !is_retry && current.is_some_and(|current| current != known.next_producer()) {
            return Err(Error::ProducerFenced);
        }
        match known.state {
            State::PrepareCommit | State::PrepareAbort => return Ok(Decision::AwaitMarkers),
            State::Ongoing => {
                return Ok(self.fence(known).map_or(Decision::AwaitProducerId, Decision::Fence));
            }
            State::Empty | State::CompleteCommit | State::CompleteAbort => {}
        }
        let producer = if is_retry && known.producer.epoch <= Producer::EPOCH_MAX {
            known.producer
        } else if known.producer.is_exhausted() {
            let Some(id) = self.unused_id else { return Ok(Decision::AwaitProducerId) };
            Producer { id, epoch: 0 }
        } else {
            known.producer.bumped()
        };
        let next = known.next(State::Empty, self.now);
        Ok(Decision::Write(Transaction { producer, timeout_ms, started: Timestamp::NONE, ..next }))
    }

    fn add(
        &self,
        known: &Transaction,
        producer: Producer,
        partitions: &Partitions,
        version: Version,
    ) -> Result<Decision, Error> {
        check_producer(known, producer)?;
        if known.state.is_prepared() {
            return Ok(Decision::AwaitMarkers);
        }
        let mut next = Transaction { version, ..known.next(State::Ongoing, self.now) };
        let missing = missing(known, partitions);
        if known.state != State::Ongoing {
            next.started = self.now;
        } else if missing.is_empty() {
            return Ok(Decision::Reply(producer.into()));
        }
        next.partitions.clone_from(&known.partitions);
        for (topic, indexes) in missing {
            next.partitions.entry(topic).or_default().extend(indexes);
        }
        Ok(Decision::Write(next))
    }

    fn end(
        &self,
        known: &Transaction,
        producer: Producer,
        is_commit: bool,
        version: Version,
    ) -> Result<Decision, Error> {
        let is_retry = match version {
            Version::V1 => producer == known.producer && known.state.is_commit().is_some(),
            Version::V2 => Some(producer) == known.ended_producer(),
        };
        if is_retry {
            if known.state.is_commit() == Some(is_commit) {
                return Ok(Decision::Reply(known.next_producer().into()));
            }
            // The commit is no retry: a timeout or a successor has aborted the transaction, and bumped the epoch.
            let is_fenced = is_commit && version == Version::V2;
            return Err(if is_fenced { Error::ProducerFenced } else { Error::InvalidTxnState });
        }
        check_producer(known, producer)?;
        if known.state.is_prepared() {
            return Ok(Decision::AwaitMarkers);
        }
        // With version 2 a producer cannot know whether a leader has added a partition, so it may always abort.
        if known.state != State::Ongoing && (is_commit || version == Version::V1) {
            return Err(Error::InvalidTxnState);
        }
        let next = self.prepare(known, is_commit, version);
        Ok(next.map_or(Decision::AwaitProducerId, Decision::Write))
    }

    /// The record that aborts a transaction and fences its producer. `None` if it needs an unused producer id.
    pub fn fence(&self, known: &Transaction) -> Option<Transaction> {
        let version = if self.config.level >= 2 { Version::V2 } else { Version::V1 };
        let next = self.prepare(known, false, version)?;
        Some(Transaction { producer: known.producer.bumped(), ..next })
    }

    /// The record that decides a transaction. `None` if it needs an unused producer id.
    fn prepare(
        &self,
        known: &Transaction,
        is_commit: bool,
        version: Version,
    ) -> Option<Transaction> {
        let state = if is_commit { State::PrepareCommit } else { State::PrepareAbort };
        let partitions = known.partitions.clone();
        let mut next = Transaction { partitions, version, ..known.next(state, self.now) };
        if known.state != State::Ongoing {
            next.started = self.now;
        }
        if version == Version::V2 {
            next.producer = known.producer.bumped();
            if known.producer.is_exhausted() {
                next.next_id = Some(self.unused_id?);
            }
        }
        Some(next)
    }

    /// The record that follows the markers.
    pub fn complete(&self, known: &Transaction) -> Transaction {
        let is_commit = known.state == State::PrepareCommit;
        let state = if is_commit { State::CompleteCommit } else { State::CompleteAbort };
        Transaction { producer: known.next_producer(), ..known.next(state, self.now) }
    }
}

/// Checks that a request is from the producer of the open or the next transaction.
fn check_producer(known: &Transaction, producer: Producer) -> Result<(), Error> {
    if producer == known.next_producer() {
        Ok(())
    } else if producer.id == known.producer.id || producer.id == known.next_producer().id {
        Err(Error::ProducerFenced)
    } else {
        Err(Error::InvalidProducerIdMapping)
    }
}

/// Those of `partitions` that are not in the transaction.
fn missing(known: &Transaction, partitions: &Partitions) -> Partitions {
    let mut missing = partitions.clone();
    missing.retain(|topic, indexes| {
        indexes.retain(|index| !known.has(topic, *index));
        !indexes.is_empty()
    });
    missing
}
