//! Holds a request with `acks=0` while the leaders of its partitions compare their logs with tiered storage. Other producers
//! are refused meanwhile, and retry.

use crate::shard::Shard;
use flowstone_runtime::{now, sleep};
use flowstone_types::PartitionId;
use std::rc::Rc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

const POLL_INTERVAL: Duration = Duration::from_millis(20);
/// A comparison takes longer only if the store answers, and has very many segments.
const WAIT_MAX: Duration = Duration::from_secs(30);

/// Whether any leader of this broker compares. It costs no hop.
#[inline]
pub fn is_needed(shard: &Shard) -> bool {
    shard.node.status.comparing_leaders.load(Relaxed) > 0
}

/// Waits until none of these partitions of shard `owner` compares.
pub async fn wait(shard: &Rc<Shard>, owner: usize, ids: Vec<PartitionId>) {
    let wait = move |owner: &Rc<Shard>| {
        let mut remotes: Vec<_> =
            ids.into_iter().filter_map(|id| owner.replicas.find(id)?.remote()).collect();
        async move {
            let until = now().after(WAIT_MAX);
            loop {
                // All are asked each time, so that their waits for a store that hangs run together.
                remotes.retain(|remote| remote.is_comparing());
                if remotes.is_empty() || now() >= until {
                    return;
                }
                sleep(POLL_INTERVAL).await;
            }
        }
    };
    shard.call(owner, wait).await;
}
