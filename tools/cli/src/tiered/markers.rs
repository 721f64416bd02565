//! Compares the transaction index of a segment with its batches.

use std::collections::BTreeMap;

use flowstone_batch::BatchHeader;
use flowstone_log::AbortedTransaction;
use flowstone_types::{Offset, ProducerId};

/// The transactions of one segment, as its batches show them.
pub struct Markers<'a> {
    /// The entries whose markers have not come yet.
    index: &'a [AbortedTransaction],
    /// Transactions that began below this offset may have been deleted before the upload.
    log_start: Offset,
    producers: BTreeMap<ProducerId, Producer>,
}

#[derive(Default)]
struct Producer {
    last_marker: Option<Offset>,
    /// The first batch since then.
    first_batch: Option<Offset>,
}

impl<'a> Markers<'a> {
    pub const fn new(index: &'a [AbortedTransaction], log_start: Offset) -> Self {
        Self { index, log_start, producers: BTreeMap::new() }
    }

    /// Takes the next transactional batch. `is_abort` tells that it is an abort marker.
    pub fn take(&mut self, header: &BatchHeader, is_abort: bool) -> Result<(), String> {
        let offset = header.base_offset;
        let producer = self.producers.entry(header.producer_id).or_default();
        if !header.attributes.is_control() {
            let is_kept = header.count > 0 && offset >= self.log_start;
            producer.first_batch = producer.first_batch.or(is_kept.then_some(offset));
            return Ok(());
        }
        let Producer { last_marker, first_batch } =
            std::mem::replace(producer, Producer { last_marker: Some(offset), first_batch: None });
        let Some((entry, rest)) = self.index.split_first().filter(|it| it.0.last <= offset) else {
            if is_abort && first_batch.is_some() {
                return Err(format!("the transaction index lacks the abort at offset {offset}"));
            }
            return Ok(());
        };
        self.index = rest;
        let has_first =
            Some(entry.first) > last_marker && first_batch.is_none_or(|it| entry.first <= it);
        if is_abort && (entry.producer, entry.last) == (header.producer_id, offset) && has_first {
            return Ok(());
        }
        Err(mismatch(entry))
    }

    /// The segment has ended.
    pub fn finish(&self) -> Result<(), String> {
        self.index.first().map_or(Ok(()), |entry| Err(mismatch(entry)))
    }
}

fn mismatch(entry: &AbortedTransaction) -> String {
    format!(
        "the transaction index has an abort at offset {} that the batches do not show",
        entry.last
    )
}
