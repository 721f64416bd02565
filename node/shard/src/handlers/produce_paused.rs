//! Delays a produce after this process was paused, until a follower or the controller has shown
//! that this broker still leads.
//!
//! Another broker may have become the leader meanwhile. Records that were acknowledged here with `acks=1` would then be lost.

use crate::shard::Shard;
use flowstone_runtime::now;
use flowstone_types::PartitionId;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

/// How often a waiting request checks whether the controller has answered.
const POLL_INTERVAL: Duration = Duration::from_millis(20);
/// The longest wait. The broker stops suspecting a pause much sooner, unless the shard that watches
/// for pauses is stalled itself.
const WAIT_MAX: Duration = Duration::from_secs(10);

/// Waits until a follower has confirmed the leadership of each of these partitions, or the broker
/// no longer suspects a pause.
pub async fn wait(shard: &Rc<Shard>, ids: impl Iterator<Item = PartitionId>) {
    let until = now().after(WAIT_MAX);
    let wait = move |owner: &Rc<Shard>, id, ()| {
        let partition = owner.replicas.find(id);
        let node = Arc::clone(&owner.node);
        let asked = partition.as_ref().and_then(|it| it.ask_followers());
        async move {
            let Some((partition, asked)) = partition.zip(asked) else { return };
            while node.status.pause.is_suspected(now()) && now() < until {
                if partition.await_follower(asked, now().after(POLL_INTERVAL)).await {
                    return;
                }
            }
        }
    };
    shard.on_owners(ids.map(|id| (id, ())).collect(), wait).await;
}
