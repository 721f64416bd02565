//! The logs of a shard that wait for their turn to be opened. Logs that a write waits for go first.

use flowstone_runtime::local::Notify;
use flowstone_types::PartitionId;
use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};

/// Neither list has more entries than the shard has replicas.
#[derive(Default)]
pub struct OpenQueue {
    /// The value says whether the replica was assigned to this broker since it started.
    waiting: RefCell<BTreeMap<PartitionId, bool>>,
    hurried: RefCell<BTreeSet<PartitionId>>,
    more_hurried: Notify,
}

impl OpenQueue {
    /// Adds a log, unless it waits already.
    pub fn add(&self, id: PartitionId, is_new: bool) {
        self.waiting.borrow_mut().entry(id).or_insert(is_new);
    }

    /// Whether a log waits.
    pub fn has(&self, id: PartitionId) -> bool {
        self.waiting.borrow().contains_key(&id)
    }

    /// All logs that wait.
    pub fn all(&self) -> BTreeSet<PartitionId> {
        self.waiting.borrow().keys().copied().collect()
    }

    /// Takes a log out, to open it. Returns the `is_new` of [`Self::add`], or `None` if the log was
    /// taken before.
    pub fn take(&self, id: PartitionId) -> Option<bool> {
        self.waiting.borrow_mut().remove(&id)
    }

    /// Notes that a write waits for this log.
    pub fn hurry(&self, id: PartitionId) {
        self.hurried.borrow_mut().insert(id);
        self.more_hurried.notify_all();
    }

    /// Waits for the next log that a write waits for.
    pub async fn next_hurried(&self) -> PartitionId {
        loop {
            if let Some(id) = self.hurried.borrow_mut().pop_first() {
                return id;
            }
            self.more_hurried.notified().await;
        }
    }
}
