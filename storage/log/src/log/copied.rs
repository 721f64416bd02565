//! Appends batches that were copied from a leader. They keep their offsets and epochs.
//!
//! This module is separate because the leader has already accepted these batches. They update the
//! producer state, but that state never refuses them. Offsets may be missing between two batches if
//! the leader's log was compacted.

use bytes::Bytes;
use flowstone_batch::BatchHeader;
use flowstone_types::{Offset, Timestamp};

use super::{Log, Sealed};
use crate::segment::Active;

/// Why a leader's batch cannot be appended to this log.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
pub enum NotCopied {
    /// The batch begins before the log's end.
    #[error("the batch begins at offset {base}, but the log ends at {end}")]
    Behind {
        /// Its base offset.
        base: Offset,
        /// The log's end.
        end: Offset,
    },
    /// The batch's last offset is below its first offset, or is `i64::MAX`.
    #[error("the batch at offset {base} has an invalid lastOffsetDelta ({delta})")]
    Offsets {
        /// Its base offset.
        base: Offset,
        /// Its last offset minus its base offset.
        delta: i32,
    },
}

/// What an append did to the segments.
#[derive(Debug)]
pub enum Segments {
    /// Nothing: the batch is in the active one.
    Same,
    /// A segment was rolled before the batch. The caller must store it.
    Ended(Sealed),
    /// The active segment had no batches, and its indexes could not hold the batch's offsets. So
    /// the segment now begins at this offset.
    Moved(Offset),
}

impl Log {
    /// Appends a leader's batch at the offsets in its header. The batch must be whole and have a
    /// correct checksum.
    pub fn copy(
        &mut self,
        header: &BatchHeader,
        batch: &Bytes,
        now: Timestamp,
    ) -> Result<Segments, NotCopied> {
        let base = header.base_offset;
        let last = header.last_offset();
        if base < self.end {
            return Err(NotCopied::Behind { base, end: self.end });
        }
        if header.last_offset_delta < 0 || last == Offset(i64::MAX) {
            return Err(NotCopied::Offsets { base, delta: header.last_offset_delta });
        }
        let segments = self.make_room(header, now);
        self.note_ended(header);
        if let Some(aborted) = self.producers.replay(header, batch, now) {
            self.active.aborted.push(aborted);
        }
        let is_first = self.epochs.is_empty();
        self.epochs.assign(header.leader_epoch, base);
        if is_first {
            self.epochs.extend_to_start(self.end);
        }
        self.push(header, now);
        Ok(segments)
    }

    /// Begins another segment if this batch cannot go into the active one.
    fn make_room(&mut self, header: &BatchHeader, now: Timestamp) -> Segments {
        if !self.must_roll(header, now) {
            return Segments::Same;
        }
        // The new segment begins at the log's end, so that no offset is missing between two
        // segments. If the batch is too far past that end, the segment begins at the batch.
        let next = Active::new(self.end, now);
        let base = if next.fits(header.last_offset()) { self.end } else { header.base_offset };
        if self.active.bytes == 0 {
            self.active = Active::new(base, now);
            return Segments::Moved(base);
        }
        Segments::Ended(self.roll_to(base, now))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{LogConfig, Opened};
    use alloc::sync::Arc;
    use alloc::vec::Vec;
    use flowstone_batch::{BatchBuilder, ControlType, EndTxnMarker};
    use flowstone_types::{LeaderEpoch, ProducerId};

    const NOW: Timestamp = Timestamp(1_000);

    fn empty_log(segment_bytes: u32) -> Log {
        let config = LogConfig { segment_bytes, ..LogConfig::default() };
        Log::new(Arc::new(config), 0, Opened::empty(NOW))
    }

    /// A batch of two records.
    fn batch(base: i64, epoch: i32) -> BatchBuilder {
        let mut batch = BatchBuilder::new(Offset(base)).leader_epoch(LeaderEpoch(epoch));
        for _ in 0..2 {
            batch.push(NOW, None, Some(b"value"), &[]);
        }
        batch
    }

    fn copy(log: &mut Log, batch: BatchBuilder) -> Result<Segments, NotCopied> {
        let bytes = batch.build();
        let header = BatchHeader::parse(&bytes).unwrap();
        log.copy(&header, &bytes, NOW)
    }

    #[test]
    fn offsets_and_epochs_stay_and_gaps_are_fine() {
        let mut log = empty_log(1 << 20);
        for (base, epoch) in [(5, 1), (7, 1), (100, 4)] {
            assert!(matches!(copy(&mut log, batch(base, epoch)), Ok(Segments::Same)));
        }
        assert_eq!((log.start(), log.end()), (Offset(0), Offset(102)));
        let epochs: Vec<i32> = [4, 5, 99, 100].map(|at| log.epochs.of(Offset(at)).0).into();
        assert_eq!(epochs, [-1, 1, 1, 4]);
    }

    /// The leader's log starts at offset 2, and compaction has removed the records of epoch 2 up to offset 7.
    #[test]
    fn the_first_epoch_begins_where_the_log_starts() {
        let mut log = empty_log(1 << 20);
        log.start_at(Offset(2), Offset(2), NOW);
        copy(&mut log, batch(7, 2)).unwrap();
        assert_eq!(log.epochs.end_of(LeaderEpoch(1), log.end()), (LeaderEpoch(1), Offset(2)));
    }

    #[test]
    fn what_does_not_go_on_changes_nothing() {
        let mut log = empty_log(1 << 20);
        copy(&mut log, batch(5, 1)).unwrap();
        let refused = copy(&mut log, batch(6, 2)).unwrap_err();
        assert_eq!(refused, NotCopied::Behind { base: Offset(6), end: Offset(7) });
        let refused = copy(&mut log, batch(i64::MAX - 1, 2)).unwrap_err();
        assert_eq!(refused, NotCopied::Offsets { base: Offset(i64::MAX - 1), delta: 1 });
        assert_eq!((log.end(), log.epochs.latest()), (Offset(7), Some(LeaderEpoch(1))));
    }

    #[test]
    fn segments_end_at_the_logs_end_unless_a_gap_is_too_wide() {
        let mut log = empty_log(100);
        copy(&mut log, batch(0, 0)).unwrap();
        let Ok(Segments::Ended(sealed)) = copy(&mut log, batch(50, 0)) else { panic!("full") };
        assert_eq!((sealed.segment.base, sealed.next), (Offset(0), Offset(2)));
        let far = 52 + i64::from(i32::MAX);
        let Ok(Segments::Ended(sealed)) = copy(&mut log, batch(far, 0)) else { panic!("far") };
        assert_eq!((sealed.segment.base, sealed.next), (Offset(2), Offset(far)));

        let mut empty = empty_log(100);
        let moved = copy(&mut empty, batch(far, 0));
        assert!(matches!(moved, Ok(Segments::Moved(base)) if base == Offset(far)));
        assert_eq!((empty.sealed().len(), empty.active().base), (0, Offset(far)));
    }

    #[test]
    fn producers_are_followed_and_never_refused() {
        let mut log = empty_log(1 << 20);
        let from = |base, sequence| batch(base, 0).producer(ProducerId(9), 3, sequence);
        copy(&mut log, from(0, 700)).unwrap(); // What was before it expired at the leader.
        copy(&mut log, from(2, 30)).unwrap();
        copy(&mut log, batch(4, 0).producer(ProducerId(9), 2, 5)).unwrap();
        let producer = log.producers.active().next().unwrap();
        assert_eq!((producer.epoch, producer.last_sequence), (2, 6));
    }

    #[test]
    fn markers_end_transactions() {
        let mut log = empty_log(1 << 20);
        let data = batch(0, 0).producer(ProducerId(9), 0, 0).transactional();
        copy(&mut log, data).unwrap();
        assert_eq!(log.first_undecided(Offset(2)), Some(Offset(0)));
        let marker = BatchBuilder::new(Offset(2)).producer(ProducerId(9), 0, -1);
        let mut marker = marker.transactional();
        marker.push_control(
            NOW,
            ControlType::Abort,
            &EndTxnMarker { coordinator_epoch: 1 }.value(),
        );
        copy(&mut log, marker).unwrap();
        assert_eq!(log.first_undecided(Offset(2)), Some(Offset(0)));
        assert_eq!(log.first_undecided(Offset(3)), None);
        let aborted = log.active().aborted.entries();
        assert_eq!((aborted.len(), aborted[0].last), (1, Offset(2)));
    }
}
