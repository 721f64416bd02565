//! Reads partitions of other shards. All shards are asked at the same time, and each gets one
//! message for all its partitions.

use crate::shard::Shard;
use crate::shard_mail::Answer;
use flowstone_replicas::causes::{self, Cause};
use flowstone_replicas::fetch::memory::{Allowance, ResponseMemory, memory_for};
use flowstone_replicas::fetch::partition_read::{Attempt, Room, read_partition};
use flowstone_replicas::fetch::reader::Reader;
use flowstone_replicas::fetch::session::Wanted;
use flowstone_replicas::fetch::tiered::wake_later;
use flowstone_replicas::fetch::watch::WatchRef;
use flowstone_runtime::turn_began;
use flowstone_types::PartitionId;
use std::pin::Pin;
use std::rc::Rc;

/// One partition to read.
pub struct RemoteRead {
    /// Its index in the response.
    pub index: usize,
    /// The partition.
    pub id: PartitionId,
    /// What the fetch wants from it.
    pub wanted: Wanted<()>,
    /// The room that the response has for it.
    pub room: Room,
    /// The bytes that the partition has within its limit, if an earlier pass has counted them.
    pub has: Option<usize>,
    /// The watch to leave at the partition, if the fetch waits or has a session.
    pub watch: Option<WatchRef>,
}

/// The reads of one pass on other shards.
#[derive(Default)]
pub struct RemoteReads {
    /// In the order of each shard's first partition.
    by_owner: Vec<(usize, Vec<RemoteRead>)>,
    /// Where each shard is in `by_owner`.
    positions: Vec<Option<usize>>,
}

/// The attempts of one shard, each with the index of its partition, and the memory that the reads
/// have not used.
type Results = (Vec<(usize, Attempt)>, Allowance);

impl RemoteRead {
    /// The memory that this read may need.
    fn need(&self) -> usize {
        memory_for(self.has.unwrap_or(self.wanted.max_bytes.max(0) as usize).min(self.room.bytes))
    }
}

impl RemoteReads {
    /// Adds a partition of shard `owner`.
    pub fn add(&mut self, owner: usize, read: RemoteRead) {
        self.positions.resize(self.positions.len().max(owner + 1), None);
        let at = *self.positions[owner].get_or_insert_with(|| {
            self.by_owner.push((owner, Vec::new()));
            self.by_owner.len() - 1
        });
        self.by_owner[at].1.push(read);
    }

    /// Whether no other shard must be asked.
    pub const fn is_empty(&self) -> bool {
        self.by_owner.is_empty()
    }

    /// Reads all partitions. Also returns the longest wait for a shard.
    ///
    /// The memory is divided before any shard is asked. It is divided evenly while it is unknown
    /// which partitions have records, and in the order of the response after that. A partition that
    /// needs more memory than its shard has got waits for its turn.
    pub async fn read(
        self,
        shard: &Shard,
        reader: &Reader,
        memory: &mut ResponseMemory,
    ) -> (Vec<(usize, Attempt)>, Option<(u64, Cause)>) {
        let count = self.by_owner.len();
        let mut coming: Vec<(Cause, Answer<Results>)> = Vec::with_capacity(count);
        let mut longest_wait = None;
        for (owner, reads) in self.by_owner {
            let first = &reads[0];
            let mut need = reads.iter().map(RemoteRead::need).sum::<usize>();
            if first.has.is_none() {
                let of_first = if first.room.is_its_turn { first.need() } else { 0 };
                need = need.min(of_first.max(memory.left() / (count - coming.len())));
            }
            let allowed = memory.allow(need);
            let reader = reader.clone();
            let work = move |owner: &Rc<Shard>| read_here(Rc::clone(owner), reader, reads, allowed);
            let cause = Cause::Shard(owner as u16);
            let began = turn_began();
            coming.push((cause, shard.post(owner, work).await));
            longest_wait = longest_wait.max(causes::since(began, cause));
        }
        let mut all = Vec::new();
        for (cause, answer) in coming {
            let began = turn_began();
            let (attempts, rest) = answer.get().await;
            longest_wait = longest_wait.max(causes::since(began, cause));
            memory.give_back(rest);
            all.extend(attempts);
        }
        (all, longest_wait)
    }
}

async fn read_here(
    shard: Rc<Shard>,
    reader: Reader,
    reads: Vec<RemoteRead>,
    mut memory: Allowance,
) -> Results {
    let mut attempts = Vec::with_capacity(reads.len());
    for read in reads {
        if !shard.owners.is_here(read.id) {
            let of_owner;
            (of_owner, memory) = pass_on(Rc::clone(&shard), reader.clone(), read, memory).await;
            attempts.extend(of_owner);
            continue;
        }
        let RemoteRead { index, id, wanted, room, watch, .. } = read;
        let attempt = match shard.replicas.for_reading(id) {
            Ok(partition) => {
                if let Some(watch) = &watch {
                    reader.watch(&partition, &wanted, watch);
                }
                let attempt = read_partition(&partition, &wanted, &reader, room, &mut memory).await;
                if let Some(watch) = watch.as_ref().filter(|_| attempt.awaits_store()) {
                    wake_later(&partition, &reader, partition.waker_of(watch));
                }
                attempt
            }
            Err(refusal) => Attempt::last(Err(refusal)),
        };
        attempts.push((index, attempt));
    }
    (attempts, memory)
}

/// Reads a partition that moves to another shard, or has moved since the fetch looked it up.
#[cold]
fn pass_on(
    shard: Rc<Shard>,
    reader: Reader,
    read: RemoteRead,
    memory: Allowance,
) -> Pin<Box<dyn Future<Output = Results>>> {
    Box::pin(async move {
        let began = turn_began();
        shard.owners.settled(std::iter::once(read.id)).await;
        let wait = causes::since(began, Cause::Move);
        let owner = shard.owners.of(read.id);
        let work = move |owner: &Rc<Shard>| read_here(Rc::clone(owner), reader, vec![read], memory);
        let (mut attempts, memory) = shard.call(owner, work).await;
        for read in attempts.iter_mut().flat_map(|(_, attempt)| &mut attempt.result) {
            read.wait = read.wait.max(wait);
        }
        (attempts, memory)
    })
}
