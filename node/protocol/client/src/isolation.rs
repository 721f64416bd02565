//! Which records of transactions a reader gets (KIP-98).
//!
//! A broker ends a `read_committed` fetch at the last stable offset, but it sends aborted batches too, with a list of
//! their transactions. The client must leave them out.

use std::cmp::Reverse;
use std::collections::BTreeSet;

use bytes::Bytes;
use flowstone_batch::{BatchError, BatchHeader, ControlType};
use flowstone_wire::messages::fetch_response::AbortedTransaction;

/// Kafka's `isolation.level`, with its number on the wire.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum IsolationLevel {
    /// All records, also those of aborted and open transactions.
    ReadUncommitted = 0,
    /// No aborted records, and none from the first open transaction on.
    ReadCommitted = 1,
}

/// The aborted transactions in one partition of a fetch response. It must see the batches in order.
#[derive(Default)]
pub struct AbortedTransactions {
    /// First offset and producer of those that have not begun. The next one is last.
    ahead: Vec<(i64, i64)>,
    /// Producers that are within one.
    producers: BTreeSet<i64>,
}

impl AbortedTransactions {
    /// `listed` is the list of the response.
    pub fn new(listed: &[AbortedTransaction]) -> Self {
        let mut ahead: Vec<_> =
            listed.iter().map(|aborted| (aborted.first_offset, aborted.producer_id.0)).collect();
        ahead.sort_unstable_by_key(|begin| Reverse(*begin));
        Self { ahead, producers: BTreeSet::new() }
    }

    /// Whether a reader gets the records of the next batch: not those of an aborted batch or a control batch.
    pub fn is_visible(&mut self, header: &BatchHeader, batch: &Bytes) -> Result<bool, BatchError> {
        let last = header.last_offset().0;
        while let Some((_, producer)) = self.ahead.pop_if(|(first, _)| *first <= last) {
            self.producers.insert(producer);
        }
        let producer = header.producer_id.0;
        let is_aborted = header.attributes.is_transactional() && self.producers.contains(&producer);
        match (header.attributes.is_control(), is_aborted) {
            (false, false) => return Ok(true),
            (true, true) => {
                if ControlType::of_batch(batch)? == Some(ControlType::Abort) {
                    self.producers.remove(&producer);
                }
            }
            (false, true) | (true, false) => {}
        }
        Ok(false)
    }
}
