//! Compares answers with the twin. An answer may show any state that its replica had between the request and the response.

use std::collections::BTreeSet;
use std::rc::Rc;

use flowstone_broker::ReplicaState;
use flowstone_types::{LeaderEpoch, Offset, Timestamp};
use flowstone_wire::ErrorCode;
use flowstone_wire::messages::fetch_response::PartitionData;
use flowstone_wire::messages::list_offsets_response::ListOffsetsPartitionResponse;

use super::store::Store;
use super::twin::{Batch, from};
use crate::workload::code;

/// What an untiered replica would answer from.
pub struct Expected {
    pub log: Vec<Rc<Batch>>,
    pub states: Vec<ReplicaState>,
    /// The highest log start that a leader has had. A replica that truncates fully refuses earlier offsets before its state shows
    /// that. After an unclean election, that is also the leader, which continues behind the store.
    pub leader_start: Offset,
    pub reads_committed: bool,
}

impl Expected {
    fn was(&self, holds: impl FnMut(&ReplicaState) -> bool) -> bool {
        self.states.iter().any(holds)
    }

    fn end(&self, state: &ReplicaState) -> Offset {
        if self.reads_committed { state.stable } else { state.high_watermark }
    }

    /// Returns the offset after the records.
    pub fn check_fetch(&self, offset: Offset, bytes_max: usize, answer: &PartitionData) -> Offset {
        let states = &self.states;
        let error = code(answer.error_code);
        if error == ErrorCode::OffsetOutOfRange {
            assert!(
                offset < self.leader_start || self.was(|it| !(it.start..=it.end).contains(&offset)),
                "a consumer is told to skip offset {offset}: {states:?}"
            );
        } else if error == ErrorCode::None {
            assert!(
                self.was(|it| it.start.0 == answer.log_start_offset && it.start <= offset),
                "a wrong log start: {answer:?}, {states:?}"
            );
        } else {
            assert!(error.is_retriable(), "a fetch gets {error:?}");
        }
        let all = answer.records.as_deref().unwrap_or_default();
        let mut next = offset;
        let mut rest = all;
        let mut listed = answer.aborted_transactions.clone().unwrap_or_default();
        let mut aborted = BTreeSet::new();
        for batch in from(&self.log, offset) {
            // The last batch may be cut off.
            if rest.len() < batch.bytes.len() && batch.bytes.starts_with(rest) {
                return next;
            }
            let Some(after) = rest.strip_prefix(&batch.bytes[..]) else { break };
            assert!(
                next == offset || all.len() <= bytes_max,
                "{} bytes exceed the limit of {bytes_max}",
                all.len()
            );
            assert!(
                self.was(|it| batch.end <= self.end(it)),
                "offset {next} is served too early: {states:?}"
            );
            // As Kafka's consumer does.
            let producer = batch.header.producer_id.0;
            aborted.extend(
                listed
                    .extract_if(.., |it| it.first_offset < batch.end.0)
                    .map(|it| it.producer_id.0),
            );
            if batch.is_abort {
                aborted.remove(&producer);
            } else if self.reads_committed && batch.is_in_transaction() {
                let marker = batch.marker(&self.log).map(|it| (it.is_abort, it.header.base_offset));
                assert!(
                    marker.is_some_and(|it| it.0 == aborted.contains(&producer)),
                    "the aborted transactions differ from the twin's: offset {next} of producer {producer} has the marker {marker:?}, \
                     and a fetch from {offset} gets {:?}, {states:?}",
                    answer.aborted_transactions
                );
            }
            rest = after;
            next = batch.end;
        }
        assert!(
            rest.is_empty(),
            "the records differ from the twin's at offset {next}: {:?}, {states:?}",
            flowstone_batch::BatchHeader::parse(rest)
        );
        next
    }

    pub fn check_offset(&self, asked: i64, answer: &ListOffsetsPartitionResponse, store: &Store) {
        let offset = Offset(answer.offset);
        let found = (answer.offset >= 0).then_some((offset, Timestamp(answer.timestamp)));
        let is_right = match asked {
            -1 => self.was(|it| self.end(it) == offset),
            -2 => self.was(|it| it.start == offset),
            -3 => self.is_largest(found),
            -4 => self.was(|it| it.local_start == offset),
            // As in Kafka, a leader may not know yet.
            -5 | -6 if answer.offset == -1 => true,
            -5 => self.is_tiered_end(offset.plus(1), store),
            -6 => self.is_tiered_end(offset, store),
            time => self.was(|state| {
                let first = self.records().find(|(at, it)| *at >= state.start && it.0 >= time);
                self.was(|state| first.filter(|(at, _)| *at < self.end(state)) == found)
            }),
        };
        let has_epoch = answer.timestamp < 0 || self.epoch_of(offset).0 == answer.leader_epoch;
        assert!(
            is_right && has_epoch,
            "ListOffsets for {asked} differs from the twin's: {answer:?}, {:?}",
            self.states
        );
    }

    /// As in Kafka, a deleted or uncommitted record with the largest timestamp may hide the others.
    fn is_largest(&self, found: Option<(Offset, Timestamp)>) -> bool {
        let is_shown = |at: Offset| !self.was(|it| at < it.start || at >= self.end(it));
        let Some((offset, time)) = found else {
            return self
                .records()
                .max_by_key(|(at, it)| (*it, is_shown(*at)))
                .is_none_or(|(at, _)| !is_shown(at));
        };
        self.records().any(|it| Some(it) == found)
            && self.was(|it| it.start <= offset)
            && self.was(|it| offset < self.end(it))
            && !self.records().any(|(at, it)| (it, offset) > (time, at) && is_shown(at))
    }

    fn is_tiered_end(&self, end: Offset, store: &Store) -> bool {
        let last = end.plus(-1);
        self.was(|it| end <= it.start && it.local_start == it.start)
            || self
                .was(|it| end >= it.local_start && store.has_had(it.id, last, self.epoch_of(last)))
    }

    fn records(&self) -> impl Iterator<Item = (Offset, Timestamp)> {
        self.log.iter().flat_map(|batch| &batch.records).copied()
    }

    fn epoch_of(&self, offset: Offset) -> LeaderEpoch {
        from(&self.log, offset).first().map_or(LeaderEpoch::NONE, |it| it.header.leader_epoch)
    }
}
