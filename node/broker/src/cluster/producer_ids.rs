//! The producer ids that a shard may hand out. The active controller allocates them in blocks.

use flowstone_types::ProducerId;
use std::cell::RefCell;
use std::ops::Range;

/// The producer ids that a shard may hand out.
#[derive(Default)]
pub struct ProducerIds(RefCell<Range<i64>>);

impl ProducerIds {
    /// A producer id that was never handed out before. `None` if the block is used up.
    pub fn next(&self) -> Option<ProducerId> {
        self.0.borrow_mut().next().map(ProducerId)
    }

    /// Sets a new block. The ids left in the old one are lost, as at every restart.
    pub fn refill(&self, block: Range<i64>) {
        *self.0.borrow_mut() = block;
    }
}
