//! Delays a produce after this process was paused, until a follower or the controller has shown
//! that this broker still leads.
//!
//! Another broker may have become the leader meanwhile. Records that were acknowledged here with `acks=1` would then be lost.

use crate::shard::Shard;
use flowstone_runtime::now;
use flowstone_types::PartitionId;
use futures_lite::future::or;
use std::rc::Rc;
use std::time::Duration;

/// The longest wait. The broker stops suspecting a pause much sooner, unless the shard that watches
/// for pauses is stalled itself.
const WAIT_MAX: Duration = Duration::from_secs(10);

/// Waits until a follower has confirmed the leadership of each of these partitions, or the broker
/// no longer suspects a pause.
pub async fn wait(shard: &Rc<Shard>, ids: impl Iterator<Item = PartitionId>) {
    let until = now().after(WAIT_MAX);
    let wait = move |owner: &Rc<Shard>, id, ()| {
        let partition = owner.replicas.find(id);
        let owner = Rc::clone(owner);
        let asked = partition.as_ref().and_then(|it| it.ask_followers());
        async move {
            let Some((partition, asked)) = partition.zip(asked) else { return };
            let is_followed = partition.await_follower(asked, until);
            or(is_followed, end_of_pause(&owner)).await;
        }
    };
    shard.on_owners(ids.map(|id| (id, ())).collect(), wait).await;
}

async fn end_of_pause(shard: &Shard) {
    while shard.node.status.pause.is_suspected(now()) {
        shard.replicas.work.stalls.has_verdict.notified().await;
    }
}
