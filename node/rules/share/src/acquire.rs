//! Decides which records of a read a consumer gets, and locks them.

use crate::partition::{Holder, Limits, SharePartition};
use crate::spans::{Span, State};
use alloc::vec::Vec;
use core::ops::Range;
use flowstone_types::Instant;

/// Records by which one batch may exceed `share.partition.max.record.locks`. The rest of a larger batch follows later. This
/// limits the memory of a share partition, and the size of its stored state.
pub const BATCH_OVERSHOOT_MAX: i64 = 20_000;

/// A batch of the log.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct LogBatch {
    /// Its offsets.
    pub offsets: Range<i64>,
    /// False for a transaction marker, an empty batch, and an aborted batch under `read_committed`.
    pub is_deliverable: bool,
}

/// What a consumer asks for.
#[derive(Clone, Copy, Debug)]
pub struct Ask {
    /// Its session.
    pub holder: Holder,
    /// The number of records.
    pub records_max: i64,
    /// Whether that number holds within a batch too (`share.acquire.mode=record_limit`, KIP-1206).
    pub is_strict: bool,
}

/// Adjacent records that a consumer has got.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Acquired {
    /// Their offsets.
    pub offsets: Range<i64>,
    /// How often they were delivered, including now.
    pub deliveries: i16,
}

/// The progress of one acquisition.
struct Taking {
    ask: Ask,
    until: Instant,
    acquired: Vec<Acquired>,
    count: i64,
    /// No record from here on is taken.
    stop: i64,
}

impl SharePartition {
    /// Where to read for the next consumer. `None` while too many records are in flight.
    pub fn next_offset(&self, limits: &Limits) -> Option<i64> {
        let available = self.spans.iter().find(|span| span.state == State::Available);
        let has_room = self.in_flight() < limits.in_flight_max;
        available.map(|span| span.first).or(has_room.then(|| self.spans.end()))
    }

    /// Locks available records. `batches` are all that the log has from the offset `from` on, up to some batch. Offsets
    /// without a deliverable record are archived.
    pub fn acquire(
        &mut self,
        from: i64,
        batches: &[LogBatch],
        ask: Ask,
        limits: &Limits,
        now: Instant,
    ) -> Vec<Acquired> {
        let until = now.after(limits.lock);
        let mut taking = Taking { ask, until, acquired: Vec::new(), count: 0, stop: i64::MAX };
        let mut at = from;
        let mut has_archived = false;
        for LogBatch { offsets, is_deliverable } in batches {
            if taking.count >= ask.records_max || at >= taking.stop {
                break;
            }
            let gap_end = if *is_deliverable { offsets.start } else { offsets.end };
            has_archived |= self.archive(at..gap_end);
            at = at.max(gap_end);
            if self.in_flight() < limits.in_flight_max {
                let most = limits.in_flight_max + BATCH_OVERSHOOT_MAX;
                self.spans.extend_to(offsets.end.min(self.spans.start().saturating_add(most)));
            }
            self.take(at..offsets.end, &mut taking, limits);
            if self.spans.end() < offsets.end {
                break;
            }
            at = at.max(offsets.end);
        }
        if has_archived {
            self.changed();
        } else {
            self.spans.tidy();
        }
        taking.acquired
    }

    /// Archives the available offsets of `range`. Returns whether there were any.
    pub(crate) fn archive(&mut self, range: Range<i64>) -> bool {
        if range.is_empty() {
            return false;
        }
        self.spans.extend_to(range.end);
        let mut has_archived = false;
        for span in self.spans.cut(range).filter(|span| span.state == State::Available) {
            span.set(State::Archived);
            has_archived = true;
        }
        self.spans.advance();
        has_archived
    }

    /// Takes available records of one batch.
    fn take(&mut self, mut batch: Range<i64>, taking: &mut Taking, limits: &Limits) {
        loop {
            let is_available = |span: &&Span| span.state == State::Available;
            let rest = batch.start..batch.end.min(taking.stop);
            let Some(span) = self.spans.overlapping(rest).find(is_available).copied() else {
                return;
            };
            let first = span.first.max(batch.start);
            if taking.stop == i64::MAX
                && let Some(most) = throttled(&span, limits)
            {
                taking.stop = if taking.count == 0 { span.end.min(first + most) } else { first };
            }
            let mut end = span.end.min(batch.end).min(taking.stop);
            if taking.ask.is_strict {
                end = end.min(first.saturating_add(taking.ask.records_max - taking.count));
            }
            if end <= first {
                return;
            }
            let deliveries = span.deliveries.saturating_add(1);
            for span in self.spans.cut(first..end) {
                span.state = State::Acquired { holder: taking.ask.holder, until: taking.until };
                span.deliveries = deliveries;
            }
            match taking.acquired.last_mut() {
                Some(last) if (last.offsets.end, last.deliveries) == (first, deliveries) => {
                    last.offsets.end = end;
                }
                Some(_) | None => {
                    taking.acquired.push(Acquired { offsets: first..end, deliveries });
                }
            }
            taking.count += end - first;
            batch.start = end;
        }
    }
}

/// How many records of `span` may go into one response, which then has no others. `None` if there is no such limit.
///
/// One record that crashes its consumer would use up the deliveries of all records beside it. So, as in Kafka, ranges are halved
/// once half of the deliveries have failed, and the last delivery is of one record.
fn throttled(span: &Span, limits: &Limits) -> Option<i64> {
    let threshold = ((limits.deliveries_max + 1) / 2).max(2);
    if span.deliveries < threshold {
        None
    } else if span.deliveries >= limits.deliveries_max - 1 {
        Some(1)
    } else {
        Some((span.len() >> (span.deliveries - threshold + 1).min(62)).max(1))
    }
}
