//! Share partitions follow their partition to another shard, with their locks and their sessions.

use super::leader;
use flowstone_runtime::{now, sleep, spawn};
use flowstone_shard::shard::Shard;
use flowstone_shard::share::partitions::{DetachedShare, Led};
use flowstone_share::Key;
use flowstone_types::{Instant, PartitionId};
use std::collections::BTreeSet;
use std::rc::Rc;
use std::time::Duration;

/// How often a share partition is checked that is still in use.
const LOOK: Duration = Duration::from_millis(1);

/// Takes out the share partitions of held partitions, as far as their changes are stored by `until`. One that remains keeps its
/// partition on this shard.
pub async fn detach(
    shard: &Shard,
    ids: BTreeSet<PartitionId>,
    until: Instant,
) -> Vec<DetachedShare> {
    let all = &shard.shares.led;
    let mut left: Vec<Key> =
        all.borrow().keys().filter(|key| ids.contains(&key.partition)).cloned().collect();
    let mut detached = Vec::new();
    loop {
        left.retain(|key| {
            let Ok(Some(led)) = leader::find(shard, key) else { return false };
            let Some(share) = led.detach() else { return true };
            all.borrow_mut().remove(key);
            detached.push(share);
            false
        });
        if left.is_empty() || now() >= until {
            return detached;
        }
        sleep(LOOK).await;
    }
}

/// Has share partitions go on here, where their partitions are.
pub fn attach(shard: &Rc<Shard>, shares: Vec<DetachedShare>) {
    for share in shares {
        let partition = shard.replicas.find(share.key.partition);
        let led = Rc::new(Led::attach(share, partition.expect("no image closes a held partition")));
        shard.shares.led.borrow_mut().insert(led.key.clone(), Rc::clone(&led));
        spawn(leader::run(Rc::clone(shard), led));
    }
}
