//! Which shard owns which partition. Each shard has the same table.
//!
//! Before a partition moves to another shard, all shards *hold* it: they send no new work for it
//! until it is released. Mailboxes keep their order, so the old owner has begun all earlier work
//! when it gives the partition away. That keeps a producer's batches in order.
//!
//! Invariant: between [`Owners::settled`] and sending its work, a task waits only for space in a
//! mailbox. Otherwise a move could begin in between. Reads may overtake each other, so a read does
//! not wait, and checks [`Owners::is_here`] when it arrives on the owner.

use flowstone_placement::home_of;
use flowstone_runtime::local::Notify;
use flowstone_types::PartitionId;
use foldhash::fast::FixedState;
use std::cell::{Cell, RefCell};
use std::collections::{BTreeSet, HashMap};
use std::ops::Range;
use std::rc::Rc;
use std::sync::Arc;

/// The owners of the partitions that have left their *home shard*, which a hash of the partition's
/// id selects.
pub type Table = HashMap<PartitionId, usize, FixedState>;

/// One shard's view of the owners.
pub struct Owners {
    here: usize,
    data_shards: Range<usize>,
    table: RefCell<Arc<Table>>,
    held: RefCell<BTreeSet<PartitionId>>,
    released: Notify,
    generation: Cell<u64>,
    pins: Rc<()>,
}

impl Owners {
    /// Creates the view of shard `here`, with each partition on its home shard.
    pub fn new(here: usize, data_shards: Range<usize>) -> Self {
        let (table, held, released, generation) = Default::default();
        Self { here, data_shards, table, held, released, generation, pins: Rc::default() }
    }

    /// The shard that owns a partition. Partitions of internal topics never move.
    #[inline]
    pub fn of(&self, id: PartitionId) -> usize {
        let moved = self.table.borrow().get(&id).copied();
        moved.unwrap_or_else(|| home_of(id, &self.data_shards))
    }

    /// Whether a partition is held, because it is about to move or is moving.
    #[inline]
    pub fn is_held(&self, id: PartitionId) -> bool {
        self.holds_any() && self.held.borrow().contains(&id)
    }

    /// Whether any partition is held.
    #[inline]
    pub fn holds_any(&self) -> bool {
        !self.held.borrow().is_empty()
    }

    /// Whether this shard owns a partition, and may begin work on it.
    #[inline]
    pub fn is_here(&self, id: PartitionId) -> bool {
        self.of(id) == self.here && !self.is_held(id)
    }

    /// A counter that grows whenever partitions are held or released. A caller that sees a change
    /// looks its owners up again.
    #[inline]
    pub fn generation(&self) -> u64 {
        self.generation.get()
    }

    /// Waits until none of these partitions is held.
    pub async fn settled(&self, ids: impl Iterator<Item = PartitionId> + Clone) {
        while self.holds_any() && ids.clone().any(|id| self.is_held(id)) {
            self.released.notified().await;
        }
    }

    /// Waits until no partition is held.
    pub async fn all_settled(&self) {
        while self.holds_any() {
            self.released.notified().await;
        }
    }

    /// Prevents new moves until the returned guard is dropped.
    pub fn pin(&self) -> Rc<()> {
        Rc::clone(&self.pins)
    }

    /// Whether a task of this shard has a guard from `pin`.
    pub fn is_pinned(&self) -> bool {
        Rc::strong_count(&self.pins) > 1
    }

    /// The current table.
    pub fn table(&self) -> Arc<Table> {
        Arc::clone(&self.table.borrow())
    }

    /// Makes new work for these partitions wait.
    pub fn hold(&self, ids: BTreeSet<PartitionId>) {
        assert!(self.held.replace(ids).is_empty(), "one task moves partitions");
        self.generation.set(self.generation.get() + 1);
    }

    /// Releases the held partitions, and makes `table` the current table.
    pub fn release(&self, table: Arc<Table>) {
        self.table.replace(table);
        self.held.borrow_mut().clear();
        self.generation.set(self.generation.get() + 1);
        self.released.notify_all();
    }
}
