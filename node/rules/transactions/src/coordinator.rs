//! Carries out what `rules` decides: writes records, holds requests, and handles deadlines.

use alloc::collections::{BTreeMap, VecDeque};
use alloc::vec::Vec;
use core::ops::Bound;
use core::time::Duration;
use flowstone_state_memory::Sender;
use flowstone_types::{Instant, Now, Offset, ProducerId, Timestamp};

use crate::records::{self, Record};
use crate::request::{Answer, Error, Operation, Reply, Request, RequestId, Version};
use crate::rules::{Decision, Rules};
use crate::table::Table;
use crate::transaction::{Partitions, Producer, State, Text, Transaction};

/// Requests wait for the markers of the previous transaction until this long after its end was decided. From then on they
/// get CONCURRENT_TRANSACTIONS at once, because a broker sends the requests of many producers together.
pub const HOLD_MAX: Duration = Duration::from_millis(500);
/// The pause before the coordinator tries again to write a record that no client asked for.
pub const RETRY: Duration = Duration::from_millis(200);
/// Requests that wait in one coordinator. Above it, they get CONCURRENT_TRANSACTIONS.
const HELD_MAX: usize = 10_000;
/// Deadlines that one tick handles. That is about a millisecond of work.
const DUE_AT_ONCE: usize = 256;
/// A record's key cannot hold a longer transactional id.
const ID_BYTES_MAX: usize = i16::MAX as usize;
/// Kafka stores this timeout for a two-phase commit (KIP-939), which only its producer may end.
const NO_TIMEOUT: i32 = i32::MAX;

/// What the broker and the cluster set.
#[derive(Clone, Copy, Debug)]
pub struct Config {
    /// `transaction.max.timeout.ms`.
    pub timeout_ms_max: i32,
    /// `transactional.id.expiration.ms`.
    pub expiration_ms: i32,
    /// The finalized level of `transaction.version`.
    pub level: i16,
}

/// The coordinator's partition of `__transaction_state`.
pub trait Log {
    /// Appends all of these records, and returns the offset after them. After an error, either none of them is in the
    /// log, or the shell unloads the coordinator.
    fn append(&mut self, records: &[Record]) -> Result<Offset, Error>;
}

/// The inputs of a decision, and the list for its effects.
pub struct Turn<'a> {
    /// The time.
    pub now: Now,
    /// The configuration.
    pub config: Config,
    /// The log.
    pub log: &'a mut dyn Log,
    /// The shell performs them in order.
    pub effects: &'a mut Vec<Effect>,
}

/// An action for the shell.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Effect {
    /// Answer a request.
    Answer {
        /// The request.
        id: RequestId,
        /// The answer.
        answer: Answer,
        /// The high watermark must reach this offset first.
        after: Offset,
        /// Whether the in-sync replicas must first confirm that this coordinator was not replaced. The commit of a record
        /// shows the same, so only an answer from memory can need that.
        needs_confirmation: bool,
    },
    /// Write markers, then call [`Transactions::markers_written`].
    WriteMarkers {
        /// The markers.
        markers: Markers,
        /// The high watermark must reach this offset first.
        after: Offset,
    },
    /// Get an unused producer id, then call [`Transactions::producer_id`].
    GetProducerId,
    /// Log that the transaction of this id was aborted, because its timeout has passed.
    TimedOut(Text),
}

/// The markers that end one transaction.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Markers {
    /// The transaction's id.
    pub transactional_id: Text,
    /// The id and epoch in the markers.
    pub producer: Producer,
    /// Whether they commit or abort.
    pub is_commit: bool,
    /// The transaction's protocol.
    pub version: Version,
    /// The partitions that get one.
    pub partitions: Partitions,
}

/// The coordinator of one `__transaction_state` partition. [`Loading`](crate::Loading) creates it.
#[derive(Debug, Default)]
pub struct Transactions {
    table: Table,
    /// Requests that wait for the markers of their transactional id.
    await_markers: BTreeMap<Text, Vec<(RequestId, Request)>>,
    /// The number of those requests.
    held: usize,
    /// Requests that wait for a producer id.
    await_id: VecDeque<(RequestId, Request)>,
    unused_id: Option<ProducerId>,
    /// Whether [`Effect::GetProducerId`] is under way.
    is_getting_id: bool,
}

impl Transactions {
    pub(crate) fn loaded(table: Table, end: Offset, turn: &mut Turn<'_>) -> Self {
        let ids: Vec<Text> = table.by_id.keys().cloned().collect();
        let mut transactions = Self { table, ..Self::default() };
        for id in &ids {
            transactions.applied(id, end, turn);
            transactions.table.count(id, Sender::BROKER);
        }
        transactions.table.memory.keep_headroom();
        transactions
    }

    /// The number of transactional ids.
    pub fn len(&self) -> usize {
        self.table.by_id.len()
    }

    /// Whether there is no transactional id.
    pub fn is_empty(&self) -> bool {
        self.table.by_id.is_empty()
    }

    /// The state of a transactional id.
    pub fn get(&self, id: &str) -> Option<&Transaction> {
        self.table.by_id.get(id).map(|entry| &entry.transaction)
    }

    /// The transactional ids in order: all of them, or those after `id`.
    pub fn after(&self, id: Option<&str>) -> impl Iterator<Item = (&Text, &Transaction)> {
        let range = (id.map_or(Bound::Unbounded, Bound::Excluded), Bound::Unbounded);
        self.table.by_id.range::<str, _>(range).map(|(id, entry)| (id, &entry.transaction))
    }

    /// When [`Transactions::tick`] is due.
    pub fn next_deadline(&self) -> Instant {
        self.table.next_deadline()
    }

    /// Handles a request. It is answered now or in a later turn.
    pub fn request(&mut self, id: RequestId, request: Request, turn: &mut Turn<'_>) {
        let key = request.transactional_id.clone();
        let written = |table: &Table| table.by_id.get(&key).map_or(Offset::ZERO, |it| it.written);
        let before = written(&self.table);
        let is_verification = matches!(request.operation, Operation::Verify { .. });
        let Some(answer) = self.carry_out(id, request, turn).transpose() else { return };
        // A refusal waits too: the record that causes it may still be lost.
        let after = written(&self.table);
        let needs_confirmation = after == before && is_final(&answer, is_verification);
        turn.effects.push(Effect::Answer { id, answer, after, needs_confirmation });
    }

    /// Returns `None` if the request waits.
    fn carry_out(
        &mut self,
        id: RequestId,
        request: Request,
        turn: &mut Turn<'_>,
    ) -> Result<Option<Reply>, Error> {
        let key = &request.transactional_id;
        if !is_valid_id(key) {
            return Err(Error::InvalidRequest);
        }
        let rules = self.rules(turn);
        let next = match rules.decide(self.table.by_id.get(key), &request.operation)? {
            Decision::Reply(reply) => return Ok(Some(reply)),
            Decision::Write(next) => {
                let producer = next.next_producer();
                self.write_for(&request, next, turn)?;
                return Ok(Some(producer.into()));
            }
            Decision::AwaitProducerId if self.await_id.len() >= HELD_MAX => {
                return Err(Error::CoordinatorLoadInProgress);
            }
            Decision::AwaitProducerId => {
                self.await_id.push_back((id, request));
                self.get_producer_id(turn);
                return Ok(None);
            }
            Decision::Fence(next) => Some(next),
            Decision::AwaitMarkers => None,
        };
        if let Some(next) = next {
            self.write_for(&request, next, turn)?;
        }
        if !self.table.entry(key).holds || self.held >= HELD_MAX {
            return Err(Error::ConcurrentTransactions);
        }
        self.held += 1;
        self.await_markers.entry(key.clone()).or_default().push((id, request));
        Ok(None)
    }

    /// Every partition of [`Effect::WriteMarkers`] has committed its marker, or was deleted.
    pub fn markers_written(&mut self, id: &Text, turn: &mut Turn<'_>) {
        let entry = self.table.entry(id);
        assert!(entry.transaction.state.is_prepared(), "only its markers end this state");
        entry.has_markers = true;
        let retry_of = entry.retry_of;
        let next = self.rules(turn).complete(&self.table.by_id[id].transaction);
        if self.write(id, next, Sender::BROKER, turn).is_ok() {
            self.table.entry(id).retry_of = retry_of;
        } else {
            self.table.entry(id).holds = false;
            self.table.set_deadline(id, turn.now.clock.after(RETRY));
        }
        self.resume(id, turn);
    }

    /// The result of [`Effect::GetProducerId`]. `None` if the controller gave none.
    pub fn producer_id(&mut self, unused: Option<ProducerId>, turn: &mut Turn<'_>) {
        self.is_getting_id = false;
        self.unused_id = unused;
        while unused.is_none() || self.unused_id.is_some() {
            let Some((id, request)) = self.await_id.pop_front() else { return };
            match unused {
                Some(_) => self.request(id, request, turn),
                None => turn.effects.push(refusal(id, Error::CoordinatorLoadInProgress)),
            }
        }
        if !self.await_id.is_empty() {
            self.get_producer_id(turn);
        }
    }

    /// Handles deadlines. Call it at [`Transactions::next_deadline`] or later.
    pub fn tick(&mut self, turn: &mut Turn<'_>) {
        let due: Vec<Text> = self.table.due(turn.now.clock).take(DUE_AT_ONCE).cloned().collect();
        let mut expired = Vec::new();
        for id in due {
            // This deadline stays if the log refuses the record.
            self.table.set_deadline(&id, turn.now.clock.after(RETRY));
            let entry = self.table.entry(&id);
            match entry.transaction.state {
                State::Ongoing => self.time_out(id, turn),
                State::PrepareCommit | State::PrepareAbort if entry.has_markers => {
                    self.markers_written(&id, turn);
                }
                State::PrepareCommit | State::PrepareAbort => {
                    entry.holds = false;
                    self.table.set_deadline(&id, Instant::NEVER);
                    self.resume(&id, turn);
                }
                State::Empty | State::CompleteCommit | State::CompleteAbort => expired.push(id),
            }
        }
        let tombstone = |id: &Text| records::encode(id, None, turn.config.level);
        let tombstones: Vec<Record> = expired.iter().map(tombstone).collect();
        if !tombstones.is_empty() && turn.log.append(&tombstones).is_ok() {
            for id in &expired {
                self.table.apply(id, None);
            }
        }
    }

    /// Ends the coordinator. The requests that wait are told to find the coordinator again.
    pub fn unload(self, effects: &mut Vec<Effect>) {
        let waiting = self.await_markers.into_values().flatten().chain(self.await_id);
        effects.extend(waiting.map(|(id, _)| refusal(id, Error::NotCoordinator)));
    }

    fn rules(&self, turn: &Turn<'_>) -> Rules {
        Rules { config: turn.config, now: turn.now.wall, unused_id: self.unused_id }
    }

    fn time_out(&mut self, id: Text, turn: &mut Turn<'_>) {
        let Some(next) = self.rules(turn).fence(&self.table.by_id[&id].transaction) else {
            return self.get_producer_id(turn);
        };
        if self.write(&id, next, Sender::BROKER, turn).is_ok() {
            turn.effects.push(Effect::TimedOut(id));
        }
    }

    fn get_producer_id(&mut self, turn: &mut Turn<'_>) {
        if !core::mem::replace(&mut self.is_getting_id, true) {
            turn.effects.push(Effect::GetProducerId);
        }
    }

    /// Decides the requests that wait for this id's markers.
    fn resume(&mut self, id: &Text, turn: &mut Turn<'_>) {
        let waiting = self.await_markers.remove(id).unwrap_or_default();
        self.held -= waiting.len();
        for (id, request) in waiting {
            self.request(id, request, turn);
        }
    }

    fn write_for(
        &mut self,
        request: &Request,
        next: Transaction,
        turn: &mut Turn<'_>,
    ) -> Result<(), Error> {
        let id = &request.transactional_id;
        let sender = match request.operation {
            Operation::Init { sender, .. } => sender,
            _ => Sender::BROKER,
        };
        self.write(id, next, sender, turn)?;
        // No record tells who asked for an epoch. After a failover, a retry of this request is fenced, as in Kafka.
        if let Operation::Init { current, .. } = request.operation {
            self.table.entry(id).retry_of = current;
        }
        Ok(())
    }

    fn write(
        &mut self,
        id: &Text,
        next: Transaction,
        sender: Sender,
        turn: &mut Turn<'_>,
    ) -> Result<(), Error> {
        let next = records::as_stored(next, turn.config.level);
        self.table.admit(id, &next, sender)?;
        let end = turn.log.append(&[records::encode(id, Some(&next), turn.config.level)])?;
        self.unused_id.take_if(|unused| *unused == next.next_producer().id);
        self.table.apply(id, Some(next));
        self.table.count(id, sender);
        self.applied(id, end, turn);
        Ok(())
    }

    /// Starts what the newest record of an id demands. That record is below `end`.
    fn applied(&mut self, id: &Text, end: Offset, turn: &mut Turn<'_>) {
        let entry = self.table.entry(id);
        entry.written = end;
        let known = &entry.transaction;
        let deadline = match known.state {
            State::Ongoing if known.timeout_ms == NO_TIMEOUT => Instant::NEVER,
            State::Ongoing => deadline(known.started, known.timeout_ms, turn.now),
            State::PrepareCommit | State::PrepareAbort => {
                let markers = Markers {
                    transactional_id: id.clone(),
                    producer: known.producer,
                    is_commit: known.state == State::PrepareCommit,
                    version: known.version,
                    partitions: known.partitions.clone(),
                };
                turn.effects.push(Effect::WriteMarkers { markers, after: end });
                turn.now.clock.after(HOLD_MAX)
            }
            State::Empty | State::CompleteCommit | State::CompleteAbort => {
                deadline(known.updated, turn.config.expiration_ms, turn.now)
            }
        };
        self.table.set_deadline(id, deadline);
    }
}

/// Whether a coordinator accepts this transactional id. Any other id gets [`Error::InvalidRequest`].
pub const fn is_valid_id(id: &str) -> bool {
    !id.is_empty() && id.len() <= ID_BYTES_MAX
}

/// Whether a producer relies on this answer, and does not ask another coordinator. With version 1, a request for a
/// successor's transaction looks like a retry. A successful verification only repeats what the producer was told before, and a
/// partition's leader asks no coordinator that is older than the producer's last marker.
fn is_final(answer: &Answer, is_verification: bool) -> bool {
    match answer {
        Ok(reply) => !is_verification || !reply.missing.is_empty(),
        Err(error) => matches!(
            error,
            Error::InvalidTxnState | Error::InvalidProducerIdMapping | Error::ProducerFenced
        ),
    }
}

/// When `limit_ms` have passed since `since`. A time in the future, from another broker's clock, counts as now.
fn deadline(since: Timestamp, limit_ms: i32, now: Now) -> Instant {
    let passed = now.wall.0.saturating_sub(since.0).max(0);
    let left = i64::from(limit_ms).saturating_sub(passed).max(0);
    now.clock.after(Duration::from_millis(left.unsigned_abs()))
}

const fn refusal(id: RequestId, error: Error) -> Effect {
    Effect::Answer { id, answer: Err(error), after: Offset::ZERO, needs_confirmation: false }
}
