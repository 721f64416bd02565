//! Keeps the later batches of an unknown producer from overtaking a batch that the leader has
//! temporarily refused.
//!
//! An unknown producer may begin at any sequence. If its second batch were stored, each retry of
//! the first would be out of order. The refusals are not stored. They hold only in one leader
//! epoch, because another leader may have taken the batch.

use alloc::collections::BTreeMap;
use flowstone_batch::BatchHeader;
use flowstone_types::LeaderEpoch;

use super::{ProducerError, ProducerState};

/// The most refused producers of one partition. They take about 300 KB.
const REFUSED_MAX: usize = 10_000;

/// The sequences with which unknown producers must begin.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub(super) struct Refusals {
    leader_epoch: Option<LeaderEpoch>,
    /// By producer id and epoch. Above [`REFUSED_MAX`], the lowest id is forgotten.
    first_sequences: BTreeMap<(i64, i16), i32>,
}

impl ProducerState {
    /// Notes that the leader has not taken a batch, and that its producer will send it again.
    pub(crate) fn note_refusal(&mut self, header: &BatchHeader, leader_epoch: LeaderEpoch) {
        if !header.has_producer() || self.producers.contains_key(&header.producer_id.0) {
            return;
        }
        let sequences = &mut self.refusals.first_sequences;
        if self.refusals.leader_epoch.replace(leader_epoch) != Some(leader_epoch) {
            sequences.clear();
        }
        let first = sequences.entry(key(header)).or_insert(header.base_sequence);
        *first = header.base_sequence.min(*first);
        if sequences.len() > REFUSED_MAX {
            sequences.pop_first();
        }
    }

    /// Fails if the batch would overtake a refused one. Otherwise the batch must be appended.
    pub(crate) fn pass_refusals(
        &mut self,
        header: &BatchHeader,
        leader_epoch: LeaderEpoch,
    ) -> Result<(), ProducerError> {
        let sequences = &mut self.refusals.first_sequences;
        let Some(&expected) = sequences.get(&key(header)) else { return Ok(()) };
        let producer = header.producer_id.0;
        let sequence = header.base_sequence;
        if sequence > expected
            && self.refusals.leader_epoch == Some(leader_epoch)
            && !self.producers.contains_key(&producer)
        {
            return Err(ProducerError::OutOfOrder { producer, sequence, expected });
        }
        sequences.remove(&key(header));
        Ok(())
    }
}

const fn key(header: &BatchHeader) -> (i64, i16) {
    (header.producer_id.0, header.producer_epoch)
}

#[cfg(test)]
mod tests {
    use crate::{Log, LogConfig, Opened};
    use alloc::sync::Arc;
    use flowstone_batch::{BatchBuilder, BatchHeader, Origin};
    use flowstone_types::{LeaderEpoch, Offset, ProducerId, Timestamp};

    const NOW: Timestamp = Timestamp(1_000);

    fn header(producer: i64, epoch: i16, sequence: i32) -> BatchHeader {
        let mut batch =
            BatchBuilder::new(Offset::ZERO).producer(ProducerId(producer), epoch, sequence);
        batch.push(NOW, None, Some(b"value"), &[]);
        BatchHeader::parse(&batch.build()).unwrap()
    }

    fn takes(log: &mut Log, header: &BatchHeader, leader_epoch: i32) -> bool {
        log.append(header, Origin::Client, LeaderEpoch(leader_epoch), NOW).is_ok()
    }

    /// A log with a record, which has refused the sequences 7 and 8 of producer 1.
    fn log() -> Log {
        let mut log = Log::new(Arc::new(LogConfig::default()), 0, Opened::empty(NOW));
        assert!(takes(&mut log, &header(9, 0, 0), 0));
        for sequence in [7, 8] {
            log.note_refusal(&header(1, 0, sequence), LeaderEpoch(0));
        }
        log
    }

    #[test]
    fn no_batch_overtakes_a_refused_one() {
        let mut log = log();
        let taken = [9, 8, 7, 8, 9].map(|sequence| takes(&mut log, &header(1, 0, sequence), 0));
        assert_eq!(taken, [false, false, true, true, true]);
    }

    #[test]
    fn a_refusal_holds_for_one_producer_epoch_and_one_leader_epoch() {
        assert!(!takes(&mut log(), &header(1, 0, 9), 0));
        assert!(takes(&mut log(), &header(2, 0, 9), 0));
        assert!(takes(&mut log(), &header(1, 1, 9), 0));
        assert!(takes(&mut log(), &header(1, 0, 9), 1));
    }
}
