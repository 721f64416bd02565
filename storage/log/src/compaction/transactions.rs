//! Follows transactions through a pass: which batches were aborted, and which markers still have batches before them.
//!
//! A pass reads below [`crate::Log::decided_below`] only. So a transactional batch that is in no
//! transaction index was committed. Markers are checked against the indexes, because a wrong index
//! would make aborted records replace committed ones.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::vec::Vec;

use bytes::Bytes;
use flowstone_batch::{BatchHeader, ControlType, Limits, records};
use flowstone_types::Offset;

use super::Uncleanable;
use crate::transactions::AbortedTransaction;

/// The transactions of a log, as far as a stage has read it.
#[derive(Clone, Default)]
pub(super) struct Transactions {
    log_start: Offset,
    /// The aborted transactions of the current segment, by producer id and the offset of the marker.
    aborted: BTreeMap<(i64, Offset), AbortedTransaction>,
    /// The producers with a batch since their last marker. If such a batch had readable records,
    /// the value is the transaction's outcome according to the index.
    open: BTreeMap<i64, Option<ControlType>>,
    /// If earlier segments were skipped: the producers with a marker since the skip. All other
    /// producers may have batches in the skipped segments.
    ended_since_skip: Option<BTreeSet<i64>>,
}

/// What a control batch is.
pub(super) enum Control {
    /// A marker that still has batches of its transaction before it. An abort marker comes with its
    /// entry in the transaction index.
    Needed(Option<AbortedTransaction>),
    /// A marker whose transaction has no batches left.
    Unneeded,
    /// A batch whose marker Apache Kafka has removed.
    Empty,
    /// Another kind of control record.
    Other,
}

impl Transactions {
    /// For a stage that has not read the segments before its next one.
    pub fn after_skip() -> Self {
        Self { ended_since_skip: Some(BTreeSet::new()), ..Self::default() }
    }

    pub fn begin_segment(&mut self, log_start: Offset, aborted: Vec<AbortedTransaction>) {
        if core::mem::replace(&mut self.log_start, log_start) < log_start {
            // The markers of the open transactions may have been deleted before they were read.
            self.open.values_mut().for_each(|outcome| *outcome = None);
        }
        self.aborted = aborted.into_iter().map(|it| ((it.producer.0, it.last), it)).collect();
    }

    /// Notes a data batch. Returns whether its records count: they are neither aborted nor all below the log start.
    pub fn data(&mut self, header: &BatchHeader) -> bool {
        let is_readable = header.last_offset() >= self.log_start;
        if !header.attributes.is_transactional() {
            return is_readable;
        }
        let is_aborted = self.aborted_at(header).is_some();
        let outcome = self.open.entry(header.producer_id.0).or_default();
        if is_readable && header.count > 0 {
            outcome.get_or_insert(if is_aborted {
                ControlType::Abort
            } else {
                ControlType::Commit
            });
        }
        is_readable && !is_aborted
    }

    /// Notes a control batch.
    pub fn control(&mut self, header: &BatchHeader, batch: &Bytes) -> Result<Control, Uncleanable> {
        let unreadable = Uncleanable::batch(header.base_offset);
        let first = records(batch, &Limits::default()).map_err(&unreadable)?.next();
        let Some(record) = first.transpose().map_err(&unreadable)? else {
            return Ok(Control::Empty);
        };
        let kind = ControlType::of(&record).map_err(&unreadable)?;
        if !matches!(kind, Some(ControlType::Abort | ControlType::Commit)) {
            return Ok(Control::Other);
        }
        if self.ended_since_skip.as_mut().is_some_and(|ended| ended.insert(header.producer_id.0)) {
            self.open.entry(header.producer_id.0).or_default();
        }
        match self.open.remove(&header.producer_id.0) {
            None => Ok(Control::Unneeded),
            Some(outcome) if outcome.is_none() || outcome == kind => {
                let entry = self.aborted.get(&(header.producer_id.0, header.base_offset));
                Ok(Control::Needed(entry.copied()))
            }
            Some(_) => Err(Uncleanable::Marker(header.base_offset)),
        }
    }

    fn aborted_at(&self, header: &BatchHeader) -> Option<&AbortedTransaction> {
        let (_, next) = self.aborted.range((header.producer_id.0, header.base_offset)..).next()?;
        (next.producer == header.producer_id && next.first <= header.last_offset()).then_some(next)
    }
}
