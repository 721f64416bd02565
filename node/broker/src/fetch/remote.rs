//! Reads partitions of other shards. Each shard is asked once a round, for all of its partitions.

use crate::shard::Shard;
use flowstone_partition::WaitKey;
use flowstone_replicas::fetch::memory::Allowance;
use flowstone_replicas::fetch::partition_read::{Attempt, Room, read_partition};
use flowstone_replicas::fetch::reader::Reader;
use flowstone_replicas::fetch::session::Wanted;
use flowstone_replicas::wakes::{FetchWait, Wake, WakeUp};
use flowstone_types::PartitionId;
use std::rc::Rc;

/// One partition to read.
pub struct RemoteRead {
    /// Its place in the request.
    pub place: usize,
    /// The partition.
    pub id: PartitionId,
    /// What the fetch wants from it.
    pub wanted: Wanted<()>,
    /// The room that the response has for it.
    pub room: Room,
}

/// The results from one other shard.
pub struct RemoteResults {
    /// Each attempt, with the place of its partition in the request.
    pub attempts: Vec<(usize, Attempt)>,
    /// Memory that the records hold.
    pub held_bytes: usize,
    /// The wake-ups that were left there.
    waits: Vec<(PartitionId, WaitKey)>,
}

/// The reads of one fetch on other shards.
pub struct RemoteReads<'a> {
    shard: &'a Rc<Shard>,
    /// The key of this fetch among the waiting fetches of its shard. It is set when it is first needed.
    key: Option<u64>,
    /// The wake-ups that were left on other shards, by owner.
    waits: Vec<(usize, Vec<(PartitionId, WaitKey)>)>,
}

impl Drop for RemoteReads<'_> {
    fn drop(&mut self) {
        if let Some(key) = self.key {
            self.shard.replicas.fetches.leave(key);
        }
    }
}

impl<'a> RemoteReads<'a> {
    /// No reads yet, for a fetch on `shard`.
    pub fn new(shard: &'a Rc<Shard>) -> Self {
        Self { shard, key: None, waits: Vec::new() }
    }

    /// Reads partitions of shard `owner`. Leaves wake-ups there if the fetch may wait.
    pub async fn read(
        &mut self,
        waiting: &Rc<FetchWait>,
        owner: usize,
        reader: &Reader,
        reads: Vec<RemoteRead>,
        memory: Allowance,
        may_wait: bool,
    ) -> RemoteResults {
        let reader = reader.clone();
        let (home, shard) = (self.shard.index, self.shard);
        let key = may_wait
            .then(|| *self.key.get_or_insert_with(|| shard.replicas.fetches.enter(waiting)));
        let work = move |owner: &Rc<Shard>| {
            let owner = Rc::clone(owner);
            let wake =
                key.map(|key| Rc::new(WakeUpAt { shard: Rc::clone(&owner), home, key }) as Wake);
            async move { read_here(&owner, &reader, reads, memory, wake).await }
        };
        let mut results = self.shard.call(owner, work).await;
        if !results.waits.is_empty() {
            self.waits.push((owner, std::mem::take(&mut results.waits)));
        }
        results
    }

    /// Removes the wake-ups from the other shards.
    pub async fn forget_waits(&mut self) {
        for (owner, waits) in self.waits.drain(..) {
            let forget = move |owner: &Rc<Shard>| {
                for (id, key) in waits {
                    if let Ok(partition) = owner.replicas.get(id) {
                        partition.forget(key);
                    }
                }
            };
            self.shard.mail.send(owner, Box::new(forget)).await;
        }
    }
}

/// Wakes a fetch that waits on shard `home`.
struct WakeUpAt {
    shard: Rc<Shard>,
    home: usize,
    key: u64,
}

impl WakeUp for WakeUpAt {
    fn wake(self: Rc<Self>) {
        let key = self.key;
        self.shard
            .dispatch(self.home, Box::new(move |home: &Rc<Shard>| home.replicas.fetches.wake(key)));
    }
}

async fn read_here(
    shard: &Shard,
    reader: &Reader,
    reads: Vec<RemoteRead>,
    mut memory: Allowance,
    wake: Option<Wake>,
) -> RemoteResults {
    let (mut attempts, mut waits) = (Vec::with_capacity(reads.len()), Vec::new());
    for RemoteRead { place, id, wanted, room } in reads {
        let attempt = match shard.replicas.get(id) {
            Ok(partition) => {
                if let Some(wake) = &wake {
                    // The wake-up is left before the read, so that no change during the read is missed.
                    let keys = reader
                        .waits_for(&wanted)
                        .filter_map(|on| partition.await_change(on, Rc::clone(wake)));
                    waits.extend(keys.map(|key| (id, key)));
                }
                read_partition(&partition, &wanted, reader, room, &mut memory).await
            }
            Err(refusal) => Attempt::last(Err(refusal)),
        };
        attempts.push((place, attempt));
    }
    RemoteResults { attempts, waits, held_bytes: memory.held }
}
