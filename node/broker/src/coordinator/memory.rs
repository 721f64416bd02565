//! The coordinators' parts of `flowstone.memory.bytes`. All shards count against the same two limits.

use flowstone_base::memory_plan::MemoryPlan;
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
    /// The parts that `plan` gives them.
    pub fn of_node(plan: &MemoryPlan) -> Self {
        Self {
            groups: StateMemory::with_reserve(
                plan.group_bytes as usize,
                plan.group_reserve_bytes as usize,
            ),
            transactions: StateMemory::new(plan.transaction_bytes as usize),
        }
    }

    /// The figures of each part, with its label in metrics.
    pub fn usage(&self) -> [(&'static str, Usage); 2] {
        [("groups", self.groups.usage()), ("transactions", self.transactions.usage())]
    }
}
