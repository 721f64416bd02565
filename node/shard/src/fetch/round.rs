//! One round of a fetch reads the partitions that are *due*: those that the request names, and
//! those of its session that have changed. It performs the reads that `division.rs` allows.
//!
//! Partitions of this shard are read directly. The other shards that own a partition are asked at the same time.

use super::division::{Deferred, Division, Shortage};
use super::limits::FetchLimits;
use super::remote::{RemoteRead, RemoteReads};
use crate::shard::Shard;
use flowstone_base::budget::Held;
use flowstone_replicas::causes::{self, Cause};
use flowstone_replicas::fetch::memory::{Allowance, ResponseBudgets, ResponseMemory};
use flowstone_replicas::fetch::partition_read::{
    Again, Attempt, PartitionRead, ReadResult, read_partition,
};
use flowstone_replicas::fetch::places::{Found, Places};
use flowstone_replicas::fetch::reader::Reader;
use flowstone_replicas::fetch::session::PartitionKey;
use flowstone_replicas::fetch::tiered::wake_later;
use flowstone_replicas::partition::Partition;
use flowstone_runtime::turn_began;
use flowstone_types::PartitionId;
use flowstone_wire::ErrorCode;
use std::iter::once;
use std::rc::Rc;

/// One attempt to fill a fetch response: reads the requested and the changed partitions once.
pub struct Round<'a> {
    shard: &'a Shard,
    places: &'a Places<PartitionKey>,
    limits: &'a FetchLimits,
    budgets: &'a ResponseBudgets,
    division: Division,
    /// One result for each partition, in the order of the partitions.
    results: Vec<ReadResult>,
    memory: ResponseMemory,
    /// Whether the response must be sent after this round, however few bytes it has.
    is_due: bool,
    /// Whether records are on their way from tiered storage.
    awaits_store: bool,
    longest_wait: Option<(u64, Cause)>,
}

impl<'a> Round<'a> {
    /// A round that has read nothing yet. `is_due` says that the fetch may not wait after it.
    pub fn new(
        shard: &'a Shard,
        places: &'a Places<PartitionKey>,
        limits: &'a FetchLimits,
        budgets: &'a ResponseBudgets,
        is_due: bool,
    ) -> Self {
        Self {
            shard,
            places,
            limits,
            budgets,
            division: Division::new(limits.max_bytes),
            results: Vec::with_capacity(places.due().len()),
            memory: budgets.response(),
            is_due,
            awaits_store: false,
            longest_wait: None,
        }
    }

    /// Reads the partitions. With `fetch.min.bytes`, it first counts their bytes, and reads only if they are enough.
    pub async fn read(&mut self) {
        let limits = self.limits;
        let only_counts = limits.enough_bytes() > 1 && !self.is_due;
        let all = (0..self.places.due().len()).map(|index| (index, None));
        self.pass(&limits.reader, all, only_counts).await;
        if !self.division.is_complete()
            && (!only_counts || self.is_due || self.division.has_enough(limits.enough_bytes()))
        {
            Box::pin(self.read_rest(&limits.reader.seen())).await;
        }
        if let Some(first) = self.division.excess_from() {
            Box::pin(self.leave_out(first)).await;
        }
    }

    /// Whether the fetch is answered with the results of this round.
    pub fn is_last(&self) -> bool {
        self.is_due || self.division.found() > 0 || self.limits.enough_bytes() == 0
    }

    /// Whether the response has no records and no reason to end the wait, while records are on
    /// their way from tiered storage.
    pub fn only_awaits_store(&self) -> bool {
        self.awaits_store && self.division.found() == 0 && !self.results.iter().any(ends_the_wait)
    }

    /// The round's longest wait for memory or for another shard, in nanoseconds.
    pub const fn longest_wait(&self) -> Option<(u64, Cause)> {
        self.longest_wait
    }

    /// A result for each partition, and the memory of their records.
    pub fn into_results(self) -> (Vec<ReadResult>, Held) {
        (self.results, self.memory.held)
    }

    /// Reads the partitions that the first pass has left.
    async fn read_rest(&mut self, reader: &Reader) {
        self.read_deferred(reader).await;
        // A response always gets its first batch, however long it waits for the memory. Before that
        // wait, it drops the records that it has read, or fetches could deadlock on each other's
        // memory.
        while let Some(Shortage { index, bytes }) = self.division.take_shortage() {
            self.leave_out(0).await;
            self.is_due = true;
            self.memory = self.budgets.response();
            let began = turn_began();
            self.memory = self.budgets.response_with(bytes).await;
            self.longest_wait = self.longest_wait.max(causes::since(began, Cause::Memory));
            self.pass(reader, once((index, None)), false).await;
            for index in index + 1..self.results.len() {
                if self.results[index].as_ref().is_ok_and(PartitionRead::is_left_out) {
                    let limit = self.limit(index);
                    self.division.defer(Deferred { index, bytes: limit, limit });
                }
            }
            self.read_deferred(reader).await;
        }
    }

    /// Reads the deferred partitions, in further passes.
    async fn read_deferred(&mut self, reader: &Reader) {
        while let Some(deferred) = self.division.take_deferred() {
            let before = self.division.found();
            let partitions = deferred.into_iter().map(|it| (it.index, Some(it.bytes)));
            self.pass(reader, partitions, false).await;
            if before > 0 && self.division.found() == before {
                break; // No batch fits the rest of the limits.
            }
        }
    }

    /// Reads these partitions, in order. Each comes with the number of bytes that it has to return,
    /// if that is known.
    async fn pass(
        &mut self,
        reader: &Reader,
        partitions: impl Iterator<Item = (usize, Option<usize>)>,
        only_counts: bool,
    ) {
        let shard = self.shard;
        let mut elsewhere = RemoteReads::default();
        self.division.begin_pass(only_counts);
        for (index, has) in partitions {
            let partition = match self.places.at(index).found() {
                Err(refusal) => Err(refusal.clone()),
                Ok(Found { id, owner }) if owner == shard.index && shard.owners.is_here(id) => {
                    shard.replicas.for_reading(id)
                }
                Ok(Found { id, owner }) => {
                    elsewhere.add(owner, self.remote_read(index, id, has));
                    continue;
                }
            };
            match partition {
                Ok(partition) => self.read_here(index, &partition, reader).await,
                Err(refusal) => self.take(index, Attempt::last(Err(refusal))),
            }
        }
        if !elsewhere.is_empty() {
            let reads = Box::pin(elsewhere.read(shard, reader, &mut self.memory));
            let (attempts, longest_wait) = reads.await;
            self.longest_wait = self.longest_wait.max(longest_wait);
            for (index, attempt) in attempts {
                self.take(index, attempt);
            }
        }
    }

    /// Reads a partition of this shard. If the fetch may wait for new records, registers a watch,
    /// which tells it of the partition's next change.
    async fn read_here(&mut self, index: usize, partition: &Rc<Partition>, reader: &Reader) {
        let place = self.places.at(index);
        let needs_watch = self.needs_watch();
        if needs_watch {
            reader.watch(partition, &place.wanted, place.watch());
        }
        let room = self.division.room(index);
        let mut allowance = Allowance::default();
        if reader.has_more(partition, &place.wanted) {
            let bytes = self.limit(index).min(room.bytes);
            allowance = self.memory.allow(self.division.memory(bytes, self.memory.left()));
        }
        let attempt = read_partition(partition, &place.wanted, reader, room, &mut allowance).await;
        self.memory.give_back(allowance);
        if needs_watch && attempt.awaits_store() {
            wake_later(partition, reader, partition.waker_of(place.watch()));
        }
        self.take(index, attempt);
    }

    /// Prepares the read of a partition of another shard, and reserves its bytes, so that later
    /// partitions do not take them.
    fn remote_read(&mut self, index: usize, id: PartitionId, has: Option<usize>) -> RemoteRead {
        let place = self.places.at(index);
        let watch = self.needs_watch().then(|| place.watch().clone());
        let room = self.division.room(index);
        let limit = self.limit(index);
        self.division.claim(has.map_or(limit, |has| has.min(limit)));
        if self.results.len() == index {
            // A placeholder until the result comes.
            self.results.push(Err(ErrorCode::UnknownServerError.into()));
        }
        RemoteRead { index, id, wanted: place.wanted.without_key(), room, has, watch }
    }

    fn take(&mut self, index: usize, attempt: Attempt) {
        match attempt.again {
            Again::InTurn(bytes) => {
                self.division.defer(Deferred { index, bytes, limit: self.limit(index) });
            }
            Again::WithMemory(bytes) => self.division.lack(Shortage { index, bytes }),
            Again::No => {
                self.division.add(index, attempt.result.as_ref().map_or(0, |read| read.bytes));
                self.awaits_store |= attempt.awaits_store();
                self.is_due |= ends_the_wait(&attempt.result);
            }
        }
        if index == self.results.len() {
            self.results.push(attempt.result);
        } else {
            self.results[index] = attempt.result;
        }
    }

    /// Drops the records of the partitions from the index `first` on.
    async fn leave_out(&mut self, first: usize) {
        if !self.limits.reader.is_follower() {
            take_back(self.shard, self.places, &self.results, first).await;
        }
        for read in self.results[first..].iter_mut().flatten().filter(|read| read.bytes > 0) {
            read.bytes = 0;
            read.borrowed_bytes = 0;
            read.parts = Vec::new();
            read.aborted = Vec::new();
            read.has_more = true;
            read.is_at_rest = false;
        }
    }

    fn needs_watch(&self) -> bool {
        self.limits.is_session || !self.is_last()
    }

    /// The `partition_max_bytes` of a partition.
    fn limit(&self, index: usize) -> usize {
        usize::try_from(self.places.at(index).wanted.max_bytes).unwrap_or(0)
    }
}

/// Corrects the metrics of the partitions from the index `first` on: their records were read and
/// counted, but are not sent.
pub async fn take_back(
    shard: &Shard,
    places: &Places<PartitionKey>,
    reads: &[ReadResult],
    first: usize,
) {
    for (place, read) in places.due().zip(reads).skip(first) {
        if let &Ok(PartitionRead { bytes: bytes @ 1.., offsets, .. }) = read
            && let Ok(Found { id, owner }) = place.found()
        {
            let note = move |owner: &Rc<Shard>| {
                if let Some(partition) = owner.replicas.find(id) {
                    partition.traffic.take_back(bytes as u64, offsets);
                }
            };
            shard.mail.send(owner, Box::new(note)).await;
        }
    }
}

/// Whether the response is due at once, however few bytes it has.
fn ends_the_wait(result: &ReadResult) -> bool {
    result.as_ref().map_or_else(|refusal| !refusal.is_unknown_partition(), PartitionRead::is_urgent)
}
