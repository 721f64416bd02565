//! The leader's log of a mirror topic: which batches of the source it takes, and the batches that promote it.
//!
//! Invariant: an offset is missing here only if it was missing in the source. A write names the
//! offset from which its batches were read, so a write that has overtaken a lost one is refused.

use alloc::vec::Vec;
use bytes::Bytes;
use flowstone_batch::{BatchBuilder, BatchHeader, ControlType};
use flowstone_types::{LeaderEpoch, Offset, Timestamp};

use super::Log;
use super::markers::marker_batch;
use crate::producers::{Marker, OPEN_TRANSACTIONS_MAX};

/// Why a batch of the source is not appended.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
pub enum NotMirrored {
    /// An earlier write is missing.
    #[error("the batches were read from offset {from} on, but the log ends at {end}")]
    Missing {
        /// The offset from which the batches were read.
        from: Offset,
        /// The log's end.
        end: Offset,
    },
    /// The log ends within the batch, so the log has other records than the source.
    #[error("the log ends at {end}, within the source's batch at offset {base}: the logs differ")]
    Diverged {
        /// The batch's base offset.
        base: Offset,
        /// The log's end.
        end: Offset,
    },
    /// The batch would open a transaction above the limit.
    #[error("this partition has {OPEN_TRANSACTIONS_MAX} open transactions, which is the limit")]
    TooManyTransactions,
}

impl Log {
    /// Whether a batch of the source must be copied. It is a duplicate if it is below the log's end. The batches of its
    /// write were read from offset `from` on.
    pub fn lacks(&self, header: &BatchHeader, from: Offset) -> Result<bool, NotMirrored> {
        let base = header.base_offset;
        let end = self.end;
        if from > end {
            Err(NotMirrored::Missing { from, end })
        } else if header.last_offset() < end {
            Ok(false)
        } else if base < end {
            Err(NotMirrored::Diverged { base, end })
        } else if self.producers.opens_one_too_many(header) {
            Err(NotMirrored::TooManyTransactions)
        } else {
            Ok(true)
        }
    }

    /// The batches that promote this log, from its end on: an abort marker for each open transaction, and the control
    /// record after which the source's producers are forgotten. A log that never had a batch needs none.
    pub fn promotion(&self, epoch: LeaderEpoch, now: Timestamp) -> Vec<Bytes> {
        if self.end == Offset::ZERO {
            return Vec::new();
        }
        let open = self.producers.active().filter(|producer| producer.transaction_start.is_some());
        let abort = open.zip(0..).map(|(producer, index)| {
            let marker = Marker {
                producer: producer.id,
                epoch: producer.epoch,
                coordinator_epoch: producer.coordinator_epoch.max(0),
                is_commit: false,
                bumps_epoch: false,
            };
            marker_batch(&marker, self.end.plus(index), epoch, now)
        });
        let mut batches: Vec<Bytes> = abort.collect();
        let mut last = BatchBuilder::new(self.end.plus(batches.len() as i64)).leader_epoch(epoch);
        let version = 0_i16;
        last.push_control(now, ControlType::Promotion, &version.to_be_bytes());
        batches.push(last.build());
        batches
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{LogConfig, Opened, Outcome};
    use alloc::sync::Arc;
    use flowstone_batch::Origin;
    use flowstone_types::ProducerId;

    const NOW: Timestamp = Timestamp(1_000);

    fn header(batch: &Bytes) -> BatchHeader {
        BatchHeader::parse(batch).unwrap()
    }

    fn two_records(mut batch: BatchBuilder) -> Bytes {
        batch.push(NOW, None, Some(b"a"), &[]);
        batch.push(NOW, None, Some(b"b"), &[]);
        batch.build()
    }

    fn log_of(batches: &[Bytes]) -> Log {
        let mut log = Log::new(Arc::new(LogConfig::default()), 0, Opened::empty(NOW));
        for batch in batches {
            log.copy(&header(batch), batch, NOW).unwrap();
        }
        log
    }

    #[test]
    fn a_gap_of_the_source_is_taken_and_a_lost_write_is_not() {
        let at = |base| two_records(BatchBuilder::new(Offset(base)));
        let log = log_of(&[at(4)]);
        let lacks = |base, from| log.lacks(&header(&at(base)), Offset(from));
        assert_eq!(
            [lacks(4, 0), lacks(6, 6), lacks(50, 6), lacks(50, 0)],
            [false, true, true, true].map(Ok)
        );
        assert_eq!(lacks(50, 7), Err(NotMirrored::Missing { from: Offset(7), end: Offset(6) }));
        assert_eq!(lacks(5, 5), Err(NotMirrored::Diverged { base: Offset(5), end: Offset(6) }));
    }

    #[test]
    fn promotion_aborts_transactions_and_frees_the_producer_ids() {
        let of = |base, id| BatchBuilder::new(Offset(base)).producer(ProducerId(id), 0, 0);
        let first = two_records(of(0, 7));
        let mut log = log_of(&[first.clone(), two_records(of(2, 8).transactional())]);
        let check = |log: &Log| log.producers.check(&header(&first), Origin::Client, log.end());
        assert!(
            matches!(check(&log), Ok(Outcome::Duplicate { .. })),
            "a local producer 7 would lose this batch"
        );
        for batch in log.promotion(LeaderEpoch(0), NOW) {
            log.copy(&header(&batch), &batch, NOW).unwrap();
        }
        assert_eq!((log.end(), log.first_undecided(Offset(6))), (Offset(6), None));
        assert_eq!(log.active().aborted.entries()[0].producer, ProducerId(8));
        assert_eq!(check(&log), Ok(Outcome::Append));
        assert!(!log.producers.truncate(Offset(5)), "the source's producers are loaded again");
    }
}
