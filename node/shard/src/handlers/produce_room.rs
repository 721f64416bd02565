//! Holds a request until the disks of its partitions have *room*: the bytes that wait to be written
//! are below their limit.
//!
//! A waiting request holds nothing on the shard that owns the partitions, so that shard's writes
//! can finish and make room.

use crate::connections::shares::Share;
use crate::shard::Shard;
use flowstone_runtime::{deadline, now};
use flowstone_store::HANGS_AFTER;
use flowstone_types::PartitionId;
use std::rc::Rc;
use std::time::Duration;

/// How often a waiting request checks whether this broker still leads, and whether others wait for its memory.
const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// How long a disk may stall while other requests, perhaps for other log directories, wait for the
/// memory that its producers hold. After that, its producers are refused, and retry.
const CROWDED_STALL_MAX: Duration = Duration::from_secs(1);

/// The result of a wait for room.
#[derive(Default)]
pub struct Waited {
    /// The partitions whose disk hangs.
    pub hanging: Vec<PartitionId>,
    /// The last partition that had no room, and the index of its log directory.
    pub last: Option<(PartitionId, usize)>,
}

/// Whether all disks of shard `owner` have room for more batches. This needs no message to that
/// shard.
pub fn is_at(shard: &Shard, owner: usize) -> bool {
    if owner == shard.index { shard.store.has_room() } else { shard.replicas.room.is_at(owner) }
}

/// Waits until shard `owner` has room for more batches for these partitions. `share` is the pool in
/// which the request holds memory. It is `None` if the sender would not retry, and so must not be
/// refused early.
pub async fn wait(
    shard: &Rc<Shard>,
    owner: usize,
    ids: impl Iterator<Item = PartitionId>,
    share: Option<Share>,
) -> Waited {
    let mut waited = Waited::default();
    if is_at(shard, owner) {
        return waited;
    }
    let ids: Vec<PartitionId> = ids.collect();
    loop {
        let holds_up_others = shard.node.dirs.len() > 1
            && share.is_some_and(|it| shard.connections.memory.for_requests(it).is_awaited());
        let stall_max = if holds_up_others { CROWDED_STALL_MAX } else { HANGS_AFTER };
        let ids = ids.clone();
        let wait = move |owner: &Rc<Shard>| {
            let owner = Rc::clone(owner);
            async move {
                let found = wait_here(&owner, ids, stall_max).await;
                owner.replicas.room.tell(owner.index, owner.store.has_room());
                found
            }
        };
        let (Waited { hanging, last }, is_over) = shard.call(owner, wait).await;
        waited.last = last.or(waited.last);
        if is_over {
            return Waited { hanging, ..waited };
        }
        // Check again after a wait, because other waiting requests may have taken the room.
        if shard.replicas.room.is_at(owner) {
            return waited;
        }
    }
}

/// Finds the partitions among `ids` whose disk has stalled for `stall_max`. If a partition has
/// lacked room for a shorter time, waits briefly for it, and returns `false`, which means that the
/// caller must ask again.
async fn wait_here(shard: &Shard, ids: Vec<PartitionId>, stall_max: Duration) -> (Waited, bool) {
    let mut waited = Waited::default();
    for id in ids {
        let Ok(partition) = shard.replicas.get(id) else { continue };
        let stalled = partition.log.no_room_since().filter(|_| partition.is_led());
        let Some(since) = stalled else { continue };
        waited.last = Some((id, partition.log.dir_index()));
        if now().since(since) < stall_max {
            deadline(now().after(POLL_INTERVAL), partition.log.room()).await;
            return (waited, false);
        }
        waited.hanging.push(id);
    }
    (waited, true)
}
