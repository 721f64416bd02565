//! The coordinators' parts of `flowstone.memory.bytes`. All shards count against the same two limits.

use flowstone_state_memory::{StateMemory, Usage};

/// The memory of all coordinators of a node.
#[derive(Clone)]
pub struct CoordinatorMemory {
    /// For groups, their offsets, and the stored state of share partitions.
    pub groups: StateMemory,
    /// For transactional ids and their open transactions.
    pub transactions: StateMemory,
}

impl CoordinatorMemory {
    /// The parts of a node with so much memory.
    pub fn of_node(memory_bytes: u64) -> Self {
        let part = |divisor| StateMemory::new((memory_bytes / divisor) as usize);
        Self { groups: part(8_u64), transactions: part(16) }
    }

    /// The figures of each part, with its label in metrics.
    pub fn usage(&self) -> [(&'static str, Usage); 2] {
        [("groups", self.groups.usage()), ("transactions", self.transactions.usage())]
    }
}
