//! The producer ids that this broker may hand out. The active controller allocates them in blocks.
//!
//! As in Kafka, the next block is fetched before the current one is used up. So new producers get ids while the quorum is away.

use flowstone_runtime::local::Semaphore;
use flowstone_types::ProducerId;
use std::cell::RefCell;
use std::collections::VecDeque;
use std::ops::Range;

/// With fewer ids left, the next block is fetched. It is a tenth of a block.
const LOW: i64 = 100;

/// The producer ids that this broker may hand out.
pub struct ProducerIds {
    /// The current block, and perhaps the next one. None of them is empty.
    blocks: RefCell<VecDeque<Range<i64>>>,
    /// Held while a block is fetched.
    pub(super) fetching: Semaphore,
}

impl Default for ProducerIds {
    fn default() -> Self {
        Self { blocks: RefCell::default(), fetching: Semaphore::new(1) }
    }
}

impl ProducerIds {
    /// A producer id that was never handed out before. `None` if all are used up.
    pub fn next(&self) -> Option<ProducerId> {
        let mut blocks = self.blocks.borrow_mut();
        let id = blocks.front_mut()?.next();
        blocks.retain(|block| !block.is_empty());
        id.map(ProducerId)
    }

    /// Whether the next block should be fetched.
    pub fn is_low(&self) -> bool {
        self.blocks.borrow().iter().map(|block| block.end - block.start).sum::<i64>() < LOW
    }

    /// Adds a block. Ids that are left at the end of the process are lost.
    pub fn refill(&self, block: Range<i64>) {
        self.blocks.borrow_mut().extend(Some(block).filter(|block| !block.is_empty()));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_next_block_is_wanted_early_and_used_last() {
        let ids = ProducerIds::default();
        assert!(ids.is_low() && ids.next().is_none());
        ids.refill(0..1000);
        let early = std::iter::from_fn(|| if ids.is_low() { None } else { ids.next() });
        assert_eq!(early.count(), 901);
        ids.refill(5000..6000);
        assert!(!ids.is_low());
        assert!(std::iter::from_fn(|| ids.next()).map(|id| id.0).eq((901..1000).chain(5000..6000)));
    }
}
