//! Gives a partition to another shard, with its log, its replica, and the produces and fetches that wait for it.
//!
//! Invariant: no task of the old shard refers to the partition. A partition that is still in use
//! stays on its shard.

use super::Partition;
use super::shell::{Ack, Shell};
use crate::fetch::watch::Watches;
use crate::replication::work::Work;
use crate::traffic::Traffic;
use flowstone_base::throttles::Throttled;
use flowstone_partition::Replica;
use flowstone_store::{DetachedLog, Store, Watcher};
use flowstone_types::{NodeId, PartitionId};
use std::cell::Cell;
use std::rc::Rc;
use std::sync::Arc;

/// A partition between two shards. A number stands for each produce that waits on the old shard.
pub struct DetachedPartition {
    id: PartitionId,
    log: DetachedLog,
    replica: Replica<u64, ()>,
    watches: Watches,
    traffic: Traffic,
    throttled: Cell<Throttled>,
}

impl Partition {
    /// Whether the partition's log is paused, and only `self` refers to the partition.
    pub(crate) fn may_detach(self: &Rc<Self>) -> bool {
        Rc::strong_count(self) == 1
            && Rc::strong_count(&self.log) == 1
            && self.log.may_detach()
            && self.replica().may_change_shard()
            && self.shell.remote.get().is_none_or(|remote| !remote.is_in_doubt())
    }

    /// Removes the partition from this shard. [`Partition::may_detach`] must allow that.
    pub(crate) fn detach(self: Rc<Self>, number: impl FnMut(Ack) -> u64) -> DetachedPartition {
        // The pattern has no `..`. So a new field does not compile until it is either moved, or
        // listed here as reset.
        let Self { id, log, traffic, shell, throttled, topic: _, refused: _ } =
            Rc::into_inner(self).expect("nothing else refers to it");
        let watches = shell.watches.take();
        let mut replica = None;
        shell.end(|it, _| replica = Some(it.take().map_acks(number)));
        let replica = replica.expect("an end does not wait");
        let log = Rc::into_inner(log).expect("nothing else refers to it").detach();
        DetachedPartition { id, log, replica, watches, traffic, throttled }
    }
}

impl DetachedPartition {
    /// Resumes the partition with this store, on broker `me`.
    pub(crate) fn attach(
        self,
        me: NodeId,
        store: &Store,
        work: &Rc<Work>,
        ack: impl FnMut(u64) -> Ack,
    ) -> Partition {
        let Self { id, log, replica, watches, traffic, throttled } = self;
        let shell = Shell::new(me, id, *replica.rules(), Rc::clone(work));
        let log = Rc::new(store.attach(log, Rc::clone(&shell) as Rc<dyn Watcher>));
        let epoch = replica.leader_epoch();
        shell.watches.replace(watches);
        shell.continues(&log, replica.map_acks(ack));
        log.store_high_watermark_soon();
        log.stay();
        shell.set_alarm();
        shell.fetch_again(epoch);
        work.place(id);
        Partition { traffic, throttled, ..Partition::of(id, Arc::clone(log.topic()), log, shell) }
    }
}
