//! A shard's state for ending stalls before Kafka's timeouts. The tasks are in node/broker's `cluster/stalls/`.

use flowstone_partition::stalls::Verdict;
use flowstone_runtime::local::Notify;
use flowstone_types::PartitionId;
use std::cell::{Cell, RefCell};

/// The partitions to check, and what was done.
#[derive(Default)]
pub struct Stalls {
    /// The partitions that have waited for a follower since the last check. A partition that has
    /// left the shard and returned may be here twice.
    listed: RefCell<Vec<PartitionId>>,
    has_listed: Notify,
    verdict: Cell<Verdict>,
    /// Notified when the broker has published a verdict, which it also does at the end of a pause.
    pub has_verdict: Notify,
    /// How many of the shard's leaders send their clients away.
    pub cut_off_leaders: Cell<u64>,
    /// Proposals to remove a silent follower from an ISR.
    pub silent_removals: Cell<u64>,
    /// Replicas that have left their ISR because their disk was slow.
    pub slow_removals: Cell<u64>,
}

impl Stalls {
    /// Whether this broker may still lead.
    #[inline]
    pub const fn verdict(&self) -> Verdict {
        self.verdict.get()
    }

    /// Takes a new verdict. Returns the previous one.
    pub(crate) fn replace_verdict(&self, verdict: Verdict) -> Verdict {
        self.has_verdict.notify_all();
        self.verdict.replace(verdict)
    }

    /// Notes that a partition has begun to wait for a follower.
    pub(crate) fn list(&self, id: PartitionId) {
        self.listed.borrow_mut().push(id);
        self.has_listed.notify_all();
    }

    /// Returns once a partition is listed.
    pub async fn any_listed(&self) {
        while self.listed.borrow().is_empty() {
            self.has_listed.notified().await;
        }
    }

    /// Takes the listed partitions. Call `Partition::list_again` on each.
    pub fn take_listed(&self) -> Vec<PartitionId> {
        let mut ids = self.listed.take();
        // A partition may have left this shard and come back.
        ids.sort_unstable();
        ids.dedup();
        ids
    }
}
