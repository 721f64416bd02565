//! Holds a request with `acks=0` while the leaders of its partitions compare their logs with tiered storage. Other producers
//! are refused meanwhile, and retry.

use crate::shard::Shard;
use flowstone_runtime::{deadline, now};
use flowstone_types::PartitionId;
use std::rc::Rc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

/// The longest wait. A comparison takes longer only if the object store is responding, and has very
/// many segments to compare.
const WAIT_MAX: Duration = Duration::from_secs(30);

/// Whether any leader on this broker is comparing its log with tiered storage. This needs no
/// message to another shard.
#[inline]
pub fn is_needed(shard: &Shard) -> bool {
    shard.node.status.comparing_leaders.load(Relaxed) > 0
}

/// Waits until these partitions of shard `owner` have finished their comparisons.
pub async fn wait(shard: &Rc<Shard>, owner: usize, ids: Vec<PartitionId>) {
    let wait = move |owner: &Rc<Shard>| {
        let mut remotes: Vec<_> =
            ids.into_iter().filter_map(|id| owner.replicas.find(id)?.remote()).collect();
        async move {
            let until = now().after(WAIT_MAX);
            // The first check starts a partition's timeout for a hanging store. So they all run at
            // the same time.
            remotes.retain(|remote| remote.is_comparing());
            for remote in remotes {
                deadline(until, remote.compared()).await;
            }
        }
    };
    shard.call(owner, wait).await;
}
