//! Waits for room in a shard's store before the batches of a request go there.
//!
//! A waiting request holds nothing of that shard, so the shard's writes can finish and make room.

use crate::shard::Shard;
use flowstone_runtime::sleep;
use flowstone_types::PartitionId;
use futures_lite::future::or;
use std::rc::Rc;
use std::time::Duration;

/// How often a waiting request checks whether this broker still leads. A leader on a slow disk steps down.
const LEADER_LOOK: Duration = Duration::from_millis(100);

/// Whether all disks of shard `owner` have room for more batches. It costs no hop.
pub fn is_at(shard: &Shard, owner: usize) -> bool {
    if owner == shard.index { shard.store.has_room() } else { shard.replicas.room.is_at(owner) }
}

/// Waits until shard `owner` has room for more batches for these partitions. Returns the partitions whose disk
/// hangs.
pub async fn wait(
    shard: &Rc<Shard>,
    owner: usize,
    ids: impl Iterator<Item = PartitionId>,
) -> Vec<PartitionId> {
    if is_at(shard, owner) {
        return Vec::new();
    }
    let ids: Vec<PartitionId> = ids.collect();
    loop {
        let ids = ids.clone();
        let wait = move |owner: &Rc<Shard>| {
            let owner = Rc::clone(owner);
            async move {
                let found = wait_here(&owner, ids).await;
                owner.replicas.room.tell(owner.index, owner.store.has_room());
                found
            }
        };
        let (waited, hanging) = shard.call(owner, wait).await;
        // Check again after a wait: other requests waited too.
        if !waited || shard.replicas.room.is_at(owner) {
            return hanging;
        }
    }
}

/// Waits for room for each of these partitions of this shard. Returns whether it had to wait, and the
/// partitions whose disk hangs.
async fn wait_here(shard: &Shard, ids: Vec<PartitionId>) -> (bool, Vec<PartitionId>) {
    let (mut waited, mut hanging) = (false, Vec::new());
    for id in ids {
        let Ok(partition) = shard.replicas.get(id) else { continue };
        if partition.log.has_room() || !partition.is_led() {
            continue;
        }
        let has_moved = async {
            while partition.is_led() {
                sleep(LEADER_LOOK).await;
            }
            true
        };
        if or(partition.log.room(), has_moved).await {
            waited = true;
        } else {
            hanging.push(id);
        }
    }
    (waited, hanging)
}
