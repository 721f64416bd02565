//! Markers, which end transactions, and the last stable offset (KIP-98).
//!
//! Invariant: a transaction counts as undecided until the high watermark has passed its marker. A marker above the high
//! watermark may still be truncated, and the last stable offset would then go back.

use bytes::Bytes;
use flowstone_batch::{BatchBuilder, BatchHeader, ControlType, EndTxnMarker, NO_SEQUENCE};
use flowstone_types::{LeaderEpoch, Offset, Timestamp};

use super::{Log, Placed, Refused};
use crate::producers::Marker;

/// The oldest open transaction was ended by a marker.
#[derive(Clone, Copy, Debug)]
pub(super) struct Ended {
    first: Offset,
    pub marker: Offset,
}

impl Log {
    /// Gives a marker its place. Returns its batch, which the caller stamps and writes there.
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
        let oldest = self.producers.first_open();
        if let Some(aborted) = self.producers.end_transaction(&header, marker, now) {
            self.active.aborted.push(aborted);
        }
        self.note_ended(oldest, header.base_offset);
        Ok((batch, placed))
    }

    /// Notes what the batch at `at` did to the oldest open transaction, which began at `oldest`.
    pub(super) fn note_ended(&mut self, oldest: Option<Offset>, at: Offset) {
        if let Some(first) = oldest
            && self.producers.first_open() != oldest
        {
            self.ended.push_back(Ended { first, marker: at });
        }
    }

    /// Forgets the transactions whose markers are below the high watermark.
    pub fn committed(&mut self, high_watermark: Offset) {
        while self.ended.pop_front_if(|ended| ended.marker < high_watermark).is_some() {}
    }

    /// The first offset of the oldest transaction without a marker below the high watermark, and at least the log start.
    /// `None` if there is no such transaction.
    pub fn first_undecided(&self, high_watermark: Offset) -> Option<Offset> {
        let decided = self.ended.partition_point(|ended| ended.marker < high_watermark);
        let ended = self.ended.get(decided).map(|ended| ended.first);
        ended.or(self.producers.first_open()).map(|first| first.max(self.start))
    }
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
