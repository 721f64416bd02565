//! The first stage of a pass: finds the last offset of each key among the dirty records.
//!
//! Markers and aborted records never enter the map. When the map is full, the pass ends at that
//! record, even inside a batch. So each pass advances, however small the map is.

use alloc::vec::Vec;
use core::ops::ControlFlow;

use bytes::Bytes;
use flowstone_batch::BatchHeader;
use flowstone_types::Offset;

use super::transactions::Transactions;
use super::{KeyMap, Span, Stage, Uncleanable};
use crate::transactions::AbortedTransaction;

/// The keys of the dirty records that were read so far.
pub struct Mapping {
    pub(super) keys: KeyMap,
    pub(super) first_dirty: Offset,
    end: Offset,
    transactions: Transactions,
}

impl Mapping {
    /// A mapping of the records from `first_dirty` on, into an empty map.
    pub fn new(keys: KeyMap, first_dirty: Offset) -> Self {
        Self { keys, first_dirty, end: first_dirty, transactions: Transactions::default() }
    }

    /// The first offset that the map does not cover, once the reader has ended or was stopped.
    pub const fn end(&self) -> Offset {
        self.end
    }

    /// The number of keys.
    pub const fn keys(&self) -> usize {
        self.keys.len()
    }
}

impl Stage for Mapping {
    fn begin_segment(&mut self, span: &Span, log_start: Offset, aborted: Vec<AbortedTransaction>) {
        self.transactions.begin_segment(log_start, aborted);
        self.end = span.end;
    }

    fn batch(
        &mut self,
        header: &BatchHeader,
        batch: &Bytes,
        _is_last: bool,
    ) -> Result<ControlFlow<()>, Uncleanable> {
        if header.attributes.is_control() {
            self.transactions.control(header, batch)?;
            return Ok(ControlFlow::Continue(()));
        }
        if !self.transactions.data(header) || header.last_offset() < self.first_dirty {
            return Ok(ControlFlow::Continue(()));
        }
        let mut refused = None;
        let read = self.keys.each_record(batch, |keys, record| {
            if let Some(key) = record.key
                && refused.is_none()
                && record.offset >= self.first_dirty
                && !keys.put(key, record.offset)
            {
                refused = Some(record.offset);
            }
        });
        read.map_err(Uncleanable::batch(header.base_offset))?;
        let Some(refused) = refused else { return Ok(ControlFlow::Continue(())) };
        self.end = refused;
        Ok(ControlFlow::Break(()))
    }
}
