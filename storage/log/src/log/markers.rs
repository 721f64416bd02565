//! Markers, which end transactions, and the last stable offset (KIP-98).
//!
//! Invariant: a transaction counts as undecided until the high watermark has passed its marker. A
//! marker above the high watermark may still be truncated, and the last stable offset would then go
//! back. After a restart, the transaction indexes list only abort markers. That is enough for
//! consumers, but not for compaction: see [`Log::decided_below`].

use alloc::collections::VecDeque;
use alloc::vec::Vec;
use bytes::Bytes;
use flowstone_batch::{BatchBuilder, BatchHeader, ControlType, EndTxnMarker, NO_SEQUENCE};
use flowstone_types::{LeaderEpoch, Offset, Timestamp};

use super::{Log, Placed, Refused};
use crate::producers::{Marker, OpenTransaction};
use crate::transactions::AbortedTransaction;

/// The transactions that were open just before a marker.
#[derive(Clone, Copy, Debug)]
pub(super) struct Ended {
    pub marker: Offset,
    /// The first offset of the oldest transaction.
    oldest: Offset,
    /// The transaction of the marker's producer.
    pub transaction: Option<OpenTransaction>,
}

impl Log {
    /// Assigns an offset and a position to a marker. Returns its batch, which the caller stamps and
    /// writes there.
    pub fn append_marker(
        &mut self,
        marker: &Marker,
        epoch: LeaderEpoch,
        now: Timestamp,
    ) -> Result<(Bytes, Placed), Refused> {
        self.check_leader_epoch(epoch)?;
        self.producers.check_marker(marker)?;
        let batch = marker_batch(marker, self.end, epoch, now);
        let header = BatchHeader::parse(&batch).expect("the batch was just built");
        let placed = self.place(&header, now);
        self.note_ended(&header);
        if let Some(aborted) = self.producers.end_transaction(&header, marker, now) {
            self.active.aborted.push(aborted);
        }
        Ok((batch, placed))
    }

    /// Notes the open transactions, if this batch is a marker. Call this before the producer state
    /// gets the batch.
    pub(super) fn note_ended(&mut self, header: &BatchHeader) {
        if header.attributes.is_control()
            && let Some(oldest) = self.producers.first_open()
        {
            let transaction = self.producers.open_transaction(header.producer_id);
            self.ended.push_back(Ended { marker: header.base_offset, oldest, transaction });
        }
    }

    /// Forgets the transactions whose markers are below `end`. These markers are committed, and wait for no write.
    pub fn committed(&mut self, end: Offset) {
        while self.ended.pop_front_if(|ended| ended.marker < end).is_some() {}
    }

    /// The first offset of the oldest transaction without a marker below the high watermark, and at least the log start.
    /// `None` if there is no such transaction.
    pub fn first_undecided(&self, high_watermark: Offset) -> Option<Offset> {
        let decided = self.ended.partition_point(|ended| ended.marker < high_watermark);
        let ended = self.ended.get(decided).map(|ended| ended.oldest);
        ended
            .into_iter()
            .chain(self.producers.first_open())
            .min()
            .map(|first| first.max(self.start))
    }

    /// Notes the offsets of a leader whose log does not diverge from this one. A leader whose
    /// replica began at the log start offset does not know the transactions whose records were all
    /// deleted before. If such a transaction hangs, nobody can find and abort it.
    pub fn follow_stable(&mut self, start: Offset, stable: Offset, high_watermark: Offset) {
        // A leader that knew this transaction would hold its last stable offset at `start`, until a
        // marker is below the high watermark.
        if self.producers.first_open().is_some_and(|first| first < start)
            && stable > start
            && self.end >= high_watermark
        {
            self.lacked_below = start;
            self.forget_lacked();
        }
    }

    /// Forgets the transactions that the leader does not know, but only after this log has deleted
    /// their records too. Otherwise, if this replica became the leader, consumers would read those
    /// records as committed.
    pub(super) fn forget_lacked(&mut self) {
        self.producers.forget_transactions_below(self.lacked_below.min(self.start));
    }

    /// Each transactional record below this offset is known to have its marker below the high watermark.
    pub fn decided_below(&self, high_watermark: Offset) -> Offset {
        if high_watermark < self.unlisted_below {
            return self.start;
        }
        self.first_undecided(high_watermark).unwrap_or(self.end).min(high_watermark)
    }
}

/// The list of markers of a log that was opened, and ends at `end`.
pub(super) fn restore(mut aborted: Vec<AbortedTransaction>, end: Offset) -> VecDeque<Ended> {
    aborted.sort_unstable_by_key(|it| it.last);
    let mut ended = VecDeque::new();
    let mut oldest = end;
    for it in aborted.iter().rev().filter(|it| it.last < end) {
        oldest = oldest.min(it.first);
        ended.push_front(Ended { marker: it.last, oldest, transaction: None });
    }
    ended
}

/// The batch of a marker at `offset`.
pub(super) fn marker_batch(
    marker: &Marker,
    offset: Offset,
    epoch: LeaderEpoch,
    now: Timestamp,
) -> Bytes {
    let builder = BatchBuilder::new(offset).leader_epoch(epoch);
    let mut builder = builder.producer(marker.producer, marker.epoch, NO_SEQUENCE).transactional();
    let kind = if marker.is_commit { ControlType::Commit } else { ControlType::Abort };
    let coordinator_epoch = marker.coordinator_epoch;
    builder.push_control(now, kind, &EndTxnMarker { coordinator_epoch }.value());
    builder.build()
}

#[cfg(test)]
mod tests;
