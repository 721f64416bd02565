//! Share partitions follow their partition to another shard, with their locks and their sessions.

use super::leader;
use super::partitions::{DetachedShare, Led};
use crate::broker::Broker;
use flowstone_runtime::{deadline, spawn};
use flowstone_share::Key;
use flowstone_types::{Instant, PartitionId};
use std::collections::BTreeSet;
use std::rc::Rc;

/// Takes out the share partitions of held partitions, as far as their changes are stored by `until`. One that remains keeps its
/// partition on this shard.
pub async fn detach(
    broker: &Broker,
    ids: BTreeSet<PartitionId>,
    until: Instant,
) -> Vec<DetachedShare> {
    let all = &broker.shares().led;
    let keys: Vec<Key> =
        all.borrow().keys().filter(|key| ids.contains(&key.partition)).cloned().collect();
    let mut detached = Vec::new();
    for key in keys {
        while let Ok(Some(led)) = leader::find(broker, &key) {
            if let Some(share) = led.detach() {
                all.borrow_mut().remove(&key);
                detached.push(share);
                break;
            }
            if deadline(until, led.progress()).await.is_none() {
                break;
            }
        }
    }
    detached
}

/// Has share partitions go on here, where their partitions are.
pub fn attach(broker: &Rc<Broker>, shares: Vec<DetachedShare>) {
    for share in shares {
        let partition = broker.replicas.find(share.key.partition);
        let led = Rc::new(Led::attach(share, partition.expect("no image closes a held partition")));
        broker.shares().led.borrow_mut().insert(led.key.clone(), Rc::clone(&led));
        spawn(leader::run(Rc::clone(broker), led));
    }
}
