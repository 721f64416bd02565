//! Lets a fetch read remote records without awaiting them.
//!
//! A read that must wait goes on in a task, and keeps its result for the consumer's next fetch. A waiting fetch is woken when the
//! result is there, and at short intervals before. So a consumer that stops asking has gone, and its read is dropped.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::pin::Pin;
use std::rc::Rc;
use std::time::Duration;

use flowstone_base::budget::Budget;
use flowstone_base::remote_counters::RemoteWork;
use flowstone_log::windows::headers;
use flowstone_objects::ObjectError;
use flowstone_runtime::local::Notify;
use flowstone_runtime::{deadline, now, sleep, sleep_until, spawn};
use flowstone_store::ReadOut;
use flowstone_types::{Instant, LeaderEpoch, Offset};
use futures_lite::future::or;
use tracing::warn;

use super::aborts::{self, Aborts};
use super::batches::{Batches, Bookmark, slice};
use super::source::Source;
use super::{Consumer, ConsumerId, ReaderKey, at_once};
use crate::{RemoteError, RemoteLog};

/// How often waiting fetches ask again, and throttled reads look at the quota.
const TICK: Duration = Duration::from_millis(250);
/// How long a read waits for the consumer's next fetch. The time grows while the consumer comes too late for all its reads.
pub const PATIENCE_MIN: Duration = Duration::from_secs(1);
const PATIENCE_GROWTH: u32 = 4;
const PATIENCE_MAX: Duration = Duration::from_mins(1);
/// An error waits so long, because clients repeat a fetch at once.
const ERROR_PAUSE: Duration = Duration::from_millis(400);
/// The tasks of one consumer and of all consumers of a shard. Each consumer may have one in any case. A task takes about 2 kB.
const CONSUMER_TASKS_MAX: usize = 64;
const TASKS_MAX: usize = 1024;
/// A move to another shard drops a partition's reads. So they keep it on a shard for this long, however often it should move.
const STAY_MIN: Duration = Duration::from_secs(30);

/// What a fetch wants from a remote log.
#[derive(Clone, Copy)]
pub struct RemoteFetch {
    /// Who fetches.
    pub consumer: ConsumerId,
    /// The fetch offset.
    pub from: Offset,
    /// The end of what the consumer may read, and at most the local start offset.
    pub below: Offset,
    /// A first batch above this size is left out.
    pub bytes_max: usize,
    /// Whether the consumer reads committed records.
    pub needs_aborts: bool,
    /// The latest epoch of the log. A result from another epoch may be of a lost history.
    pub epoch: Option<LeaderEpoch>,
}

/// What it gets: records as from a local log, and the aborted transactions among them.
type Served = Result<(ReadOut, Aborts), RemoteError>;

/// The reads of a shard that have a task, and the fetches that wait.
#[derive(Default)]
pub struct Waiting {
    reads: RefCell<BTreeMap<ReaderKey, Rc<Read>>>,
    wakes: RefCell<BTreeMap<ReaderKey, Box<dyn FnOnce()>>>,
    is_ticking: Cell<bool>,
}

struct Read {
    fetch: RemoteFetch,
    /// When the consumer last asked, or when the result came.
    asked: Cell<Instant>,
    result: RefCell<Option<Result<Outcome, RemoteError>>>,
    is_ended: Cell<bool>,
    ended: Notify,
}

enum Outcome {
    /// The aborts are `None` if the consumer needs none.
    Records(Box<Batches>, Option<Aborts>),
    /// There is no batch up to this offset.
    Gap(Offset),
}

impl RemoteLog {
    /// The records, if they are in memory. Otherwise begins to read them.
    pub fn fetch(self: &Rc<Self>, fetch: RemoteFetch) -> Option<Served> {
        if self.is_reading(&fetch) {
            return None;
        }
        let reads = &self.tier.reads;
        let key = (fetch.consumer, self.number);
        let finished = reads.waiting.reads.borrow().get(&key).cloned();
        if let Some(read) = finished {
            let served = self.serve(&fetch, read.result.borrow().as_ref()?);
            // The consumer asks again once its response has room.
            if !served.as_ref().is_ok_and(|(records, _)| records.left_out > 0) {
                reads.waiting.end(key);
            }
            return Some(served);
        }
        let consumer = reads.consumer(fetch.consumer);
        let tasks_max =
            if reads.waiting.reads.borrow().len() < TASKS_MAX { CONSUMER_TASKS_MAX } else { 1 };
        if consumer.tasks.get() >= tasks_max {
            return None;
        }
        let is_late = consumer.patience.get() > PATIENCE_MIN * PATIENCE_GROWTH;
        let share = Rc::clone(if is_late { &reads.late_share } else { &consumer.memory });
        let mut reading = Box::pin(Rc::clone(self).read_in_turn(fetch, share));
        if let Some(result) = at_once(reading.as_mut()) {
            return Some(self.serve(&fetch, &result));
        }
        let (result, is_ended, ended) = Default::default();
        let read = Rc::new(Read { fetch, asked: Cell::new(now()), result, is_ended, ended });
        reads.waiting.reads.borrow_mut().insert(key, Rc::clone(&read));
        consumer.tasks.update(|tasks| tasks + 1);
        spawn(Rc::clone(self).attend(read, reading, consumer));
        None
    }

    /// Whether an earlier fetch has begun this read, and it has no result yet. Drops the consumer's read of other records.
    pub fn is_reading(&self, fetch: &RemoteFetch) -> bool {
        let waiting = &self.tier.reads.waiting;
        let key = (fetch.consumer, self.number);
        let Some(read) = waiting.reads.borrow().get(&key).cloned() else { return false };
        let question = |it: &RemoteFetch| (it.from, it.needs_aborts, it.epoch);
        if question(&read.fetch) != question(fetch) || read.fetch.below > fetch.below {
            waiting.end(key);
            return false;
        }
        let is_reading = read.result.borrow().is_none();
        if is_reading {
            read.asked.set(now());
        }
        is_reading
    }

    /// Calls `wake` when the consumer should ask again.
    pub fn wake_for(&self, consumer: ConsumerId, wake: impl FnOnce() + 'static) {
        let tier = Rc::clone(&self.tier);
        tier.reads.waiting.wakes.borrow_mut().insert((consumer, self.number), Box::new(wake));
        if !tier.reads.waiting.is_ticking.replace(true) {
            spawn(async move {
                next_tick().await;
                tier.reads.waiting.is_ticking.set(false);
                tier.reads.waiting.wakes.take().into_values().for_each(|wake| wake());
            });
        }
    }

    /// Whether its reads allow the partition to move to another shard.
    pub fn may_change_shard(&self) -> bool {
        let reads = self.tier.reads.waiting.reads.borrow();
        now().since(self.started) >= STAY_MIN || reads.keys().all(|key| key.1 != self.number)
    }

    /// Continues a read, and keeps its result as long as the consumer asks for it.
    async fn attend(
        self: Rc<Self>,
        read: Rc<Read>,
        reading: Pin<Box<impl Future<Output = Result<Outcome, RemoteError>>>>,
        consumer: Rc<Consumer>,
    ) {
        let waiting = &self.tier.reads.waiting;
        let key = (read.fetch.consumer, self.number);
        let began = now();
        let patience = consumer.patience.get();
        let finish = async {
            read.result.replace(Some(reading.await));
            read.asked.set(now());
            let wake = waiting.wakes.borrow_mut().remove(&key);
            if let Some(wake) = wake {
                wake();
            }
            std::future::pending::<()>().await;
        };
        let expire = async {
            while !read.is_ended.get() && now() < read.asked.get().after(patience) {
                deadline(read.asked.get().after(patience), read.ended.notified()).await;
            }
        };
        or(expire, finish).await;
        if !read.is_ended.get() {
            waiting.end(key);
            if consumer.served.get() < began {
                consumer.patience.set(PATIENCE_MAX.min(patience * PATIENCE_GROWTH));
            }
        }
        consumer.tasks.update(|tasks| tasks - 1);
    }

    /// Reads within the fetch quota.
    async fn read_in_turn(
        self: Rc<Self>,
        fetch: RemoteFetch,
        share: Rc<Budget>,
    ) -> Result<Outcome, RemoteError> {
        while self.tier.base.node.status.throttles.remote_fetch.is_exceeded() {
            next_tick().await;
        }
        let mut result = self.read_next(fetch, &share).await;
        let is_missing = matches!(result, Err(RemoteError::Store(ObjectError::NotFound(_))));
        if is_missing || result.as_ref().is_err_and(RemoteError::is_verdict) {
            // There may be another copy.
            result = self.read_next(fetch, &share).await;
        }
        if let Err(error) = &result {
            self.report_read(fetch.from, error);
            sleep(ERROR_PAUSE).await;
        }
        result
    }

    async fn read_next(
        self: &Rc<Self>,
        fetch: RemoteFetch,
        share: &Rc<Budget>,
    ) -> Result<Outcome, RemoteError> {
        let mut bookmark = self.tier.reads.cursors.bookmark((fetch.consumer, self.number));
        let mut wanted = fetch.from..fetch.below;
        let mut aborts = None;
        while !wanted.is_empty() {
            let source = Source::open(self, Box::pin(self.segment_at(wanted.start)).await?).await?;
            let Some(batches) =
                source.batches(wanted.clone(), fetch.bytes_max, bookmark, share).await?
            else {
                wanted.start = source.segment.end;
                continue;
            };
            // Consumers need an empty batch only at the end, as in a local log.
            if batches.end.next < wanted.end && headers(&batches.parts).all(|(_, it)| it.count == 0)
            {
                wanted.start = batches.end.next;
                bookmark = Some(batches.end);
                continue;
            }
            let has_transaction =
                || headers(&batches.parts).any(|(_, it)| it.attributes.is_transactional());
            if aborts.is_none() && fetch.needs_aborts && has_transaction() {
                wanted.end = batches.end.next;
                let mut search = Box::pin(aborts::find(source, wanted.clone(), share));
                aborts = at_once(search.as_mut()).transpose()?;
                if aborts.is_none() {
                    drop(batches); // The search may wait for memory.
                    aborts = Some(search.await?);
                    continue;
                }
            }
            return Ok(Outcome::Records(Box::new(batches), aborts));
        }
        Ok(Outcome::Gap(wanted.end))
    }

    /// Cuts a result to the room of this fetch.
    fn serve(&self, fetch: &RemoteFetch, result: &Result<Outcome, RemoteError>) -> Served {
        let (batches, found) = match result.as_ref().map_err(RemoteError::clone)? {
            Outcome::Records(batches, aborts) => (&**batches, aborts),
            Outcome::Gap(end) => return Ok((ReadOut::nothing(*end), Aborts::default())),
        };
        let mut records = ReadOut::nothing(fetch.from);
        for (batch, header) in headers(&batches.parts) {
            if batch.end > fetch.bytes_max {
                records.left_out = if batch.start == 0 { batch.end } else { 0 };
                break;
            }
            records.bytes = batch.end;
            records.next = header.last_offset().plus(1);
            records.has_empty_batch |= header.count == 0;
        }
        let mut aborts = Aborts::default();
        if records.bytes > 0 {
            let tier = &self.tier;
            let Batches { source, position, .. } = batches;
            records.parts = slice(&batches.parts, 0..records.bytes);
            records.held_bytes = records.parts.len() * source.block_bytes as usize;
            aborts = found.clone().unwrap_or_default();
            aborts.remote.retain(|aborted| aborted.first < records.next);

            tier.base.node.status.throttles.remote_fetch.record(records.bytes);
            tier.counters.succeeded(&self.topic, RemoteWork::Fetch, records.bytes as u64);
            let consumer = tier.reads.consumer(fetch.consumer);
            consumer.served.set(now());
            consumer.patience.set(PATIENCE_MIN);
            let end = Bookmark {
                position: position + records.bytes as u64,
                next: records.next,
                ..batches.end
            };
            let key = (fetch.consumer, self.number);
            let wanted = fetch.from..fetch.below;
            tier.reads.cursors.served(key, source, wanted, (*position, end), found.is_some());
        }
        Ok((records, aborts))
    }

    /// Counts and logs a failed read, unless the records were deleted meanwhile.
    pub(super) fn report_read(&self, offset: Offset, error: &RemoteError) {
        if self.log().is_ok_and(|log| offset >= log.log_start()) {
            self.tier.counters.failed(&self.topic, RemoteWork::Fetch);
            self.tier.reads.lines.line(|left_out| {
                let (topic, partition) = (&*self.topic, self.id.index);
                warn!(topic, partition, %offset, left_out, "cannot read from tiered storage, and consumers stop there: {error}");
            });
        }
    }
}

impl Waiting {
    fn end(&self, key: ReaderKey) {
        if let Some(read) = self.reads.borrow_mut().remove(&key) {
            read.is_ended.set(true);
            read.ended.notify_all();
        }
    }
}

/// All shards tick at the same times. So a fetch asks once for all its partitions, and throttled reads get equal turns.
async fn next_tick() {
    sleep_until(Instant((now().0 + 1).next_multiple_of(TICK.as_nanos() as u64))).await;
}
