//! The untiered twin of a partition: each batch that a leader has appended, kept for ever. After an unclean election, leaders
//! have different histories, so each leader epoch has a log.
//!
//! Rules:
//!
//! - A new leader knows the epoch of each record and the state of each producer, also of records that it never had.
//! - The log start rises only by DeleteRecords, by total retention, or because tiered storage was turned off.
//! - An empty replica that is elected uncleanly continues behind the store, with all segments that the store lists.

use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;

use bytes::Bytes;
use flowstone_batch::{BatchHeader, ControlType};
use flowstone_broker::ReplicaState;
use flowstone_runtime::{now, wall_clock};
use flowstone_segments::SegmentMetadata;
use flowstone_store::Log;
use flowstone_types::{Instant, LeaderEpoch, NodeId, Offset, PartitionId, Timestamp};

use super::store::Store;
use crate::records::records_of;
use crate::scenarios::cluster::races::RISKY;

/// The total retention of all topics of a run.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Retention {
    None,
    Bytes(usize),
    Ms(i64),
}

impl Retention {
    pub fn property(self) -> String {
        match self {
            Self::None => String::new(),
            Self::Bytes(bytes) => format!("log.retention.bytes={bytes}\n"),
            Self::Ms(ms) => format!("log.retention.ms={ms}\n"),
        }
    }
}

pub struct Batch {
    pub header: BatchHeader,
    pub end: Offset,
    pub bytes: Bytes,
    /// The offset and the timestamp of each record.
    pub records: Vec<(Offset, Timestamp)>,
    pub is_abort: bool,
    /// Whether all producers are forgotten here.
    is_promotion: bool,
    /// The epoch of the batch before it, unless its leader had deleted that.
    previous: Option<LeaderEpoch>,
}

impl Batch {
    fn new(base: Offset, epoch: LeaderEpoch, bytes: &[u8], previous: Option<LeaderEpoch>) -> Self {
        let bytes = Bytes::from(
            [&base.0.to_be_bytes()[..], &bytes[8..12], &epoch.0.to_be_bytes(), &bytes[16..]]
                .concat(),
        );
        let header = BatchHeader::parse(&bytes).expect("the leader has checked it");
        let all = records_of(&bytes);
        let is =
            |kind| header.attributes.is_control() && ControlType::of(&all[0]) == Ok(Some(kind));
        let is_abort = is(ControlType::Abort);
        let is_promotion = is(ControlType::Promotion);
        let records = all.iter().map(|it| (it.offset, it.timestamp)).collect();
        Self {
            end: header.last_offset().plus(1),
            header,
            bytes,
            records,
            is_abort,
            is_promotion,
            previous,
        }
    }

    /// Whether it has records of a transaction.
    pub fn is_in_transaction(&self) -> bool {
        self.header.attributes.is_transactional() && !self.header.attributes.is_control()
    }

    /// The marker that ends its transaction.
    pub fn marker<'a>(&self, log: &'a [Rc<Self>]) -> Option<&'a Rc<Self>> {
        from(log, self.end).iter().find(|it| {
            it.header.producer_id == self.header.producer_id && it.header.attributes.is_control()
        })
    }
}

/// The batch with this offset, and those after it.
pub fn from(log: &[Rc<Batch>], offset: Offset) -> &[Rc<Batch>] {
    &log[log.partition_point(|it| it.end <= offset)..]
}

#[derive(Default)]
pub struct Twin {
    /// The log of each epoch's leader.
    pub logs: BTreeMap<LeaderEpoch, Vec<Rc<Batch>>>,
    /// All states of each replica.
    pub states: BTreeMap<NodeId, Vec<ReplicaState>>,
    /// The highest log start of any replica.
    pub highest_start: Offset,
    highest_local_start: Offset,
    /// When the leader of each epoch was first seen.
    elected_at: BTreeMap<LeaderEpoch, Instant>,
    /// By their ends and epochs.
    batches: BTreeMap<(Offset, LeaderEpoch), Rc<Batch>>,
}

pub struct Twins {
    pub of: BTreeMap<PartitionId, Twin>,
    pub retention: Retention,
    /// The offsets of DeleteRecords requests. A late request may meet another topic with the name.
    pub deletions: BTreeSet<(&'static str, Offset)>,
    /// The topics for which a request has turned tiered storage off.
    pub disabled: BTreeSet<&'static str>,
}

impl Twins {
    pub const fn new(retention: Retention) -> Self {
        Self {
            of: BTreeMap::new(),
            retention,
            deletions: BTreeSet::new(),
            disabled: BTreeSet::new(),
        }
    }

    /// A replica has a new state. Returns the one before.
    pub fn changed(
        &mut self,
        node: NodeId,
        state: ReplicaState,
        log: &Log,
        store: &Store,
    ) -> Option<ReplicaState> {
        let twin = self.of.entry(state.id).or_default();
        let topic = &**log.topic();
        let before = twin.states.get(&node).and_then(|it| it.last()).copied();
        if let Some(epoch) = state.leads_in {
            twin.elected_at.entry(epoch).or_insert_with(now);
            twin.follow(epoch, state, log);
        }
        if state.start > twin.highest_start {
            let is_asked = self.deletions.iter().any(|it| *it == (topic, state.start))
                || (self.disabled.contains(topic) && state.start <= twin.highest_local_start);
            // Only an unclean election makes an empty replica the leader of a partition with records.
            let continues_since = before
                .filter(|it| topic == RISKY && it.local_start == it.end && it.end < state.start)
                .and_then(|it| twin.elected_at.get(&it.leads_in?));
            let has_cause = |history: &Vec<Rc<Batch>>| {
                let kept = from(history, state.start);
                let mut gone =
                    from(&history[..history.len() - kept.len()], twin.highest_start).iter();
                let has_expired = match self.retention {
                    Retention::None => false,
                    // The size of a part of a segment is an estimate.
                    Retention::Bytes(most) => {
                        kept.iter().map(|it| it.bytes.len()).sum::<usize>() >= most - most / 10
                    }
                    Retention::Ms(most) => {
                        gone.clone().all(|it| wall_clock().0 - it.header.max_timestamp.0 >= most)
                    }
                };
                has_expired
                    || continues_since.is_some_and(|since| {
                        !gone.any(|it| store.has_listed(state.id, &it.header, *since))
                    })
            };
            assert!(
                is_asked || twin.possible_histories(state, log).iter().any(has_cause),
                "node {node} deletes records of {topic} without a cause: from {}, {state:?}",
                twin.highest_start
            );
            twin.highest_start = state.start;
        }
        twin.highest_local_start = twin.highest_local_start.max(state.local_start);
        twin.states.entry(node).or_default().push(state);
        before
    }
}

impl Twin {
    /// The highest log start that a leader has had.
    pub fn leader_start(&self) -> Offset {
        let of_leaders = self.states.values().flatten().filter(|it| it.leads_in.is_some());
        of_leaders.map(|it| it.start).max().unwrap_or(Offset::ZERO)
    }

    /// Copies what a leader has just appended.
    fn follow(&mut self, led: LeaderEpoch, state: ReplicaState, log: &Log) {
        // A leader that has continued behind the store's end has a longer history, and no earlier local record.
        let own_end = self.logs.get(&led).map(|own| own.last().map_or(Offset::ZERO, |it| it.end));
        if own_end.is_some_and(|end| end < state.local_start) {
            self.logs.remove(&led);
        }
        log.show_waiting(|base, epoch, bytes| {
            let own = self.logs.get_mut(&led);
            if epoch == led
                && own.as_ref().and_then(|it| it.last()).is_none_or(|last| last.end <= base)
            {
                let batch = Rc::new(Batch::new(base, epoch, bytes, epoch_before(log, base)));
                self.batches.insert((batch.end, epoch), Rc::clone(&batch));
                if let Some(own) = own {
                    own.push(batch);
                }
            }
        });
        if !self.logs.contains_key(&led) {
            let history = self.history(state, log, None);
            check_new_leader(from(&history, self.highest_start.max(state.start)), state, log);
            self.logs.insert(led, history);
        }
        assert!(
            self.logs[&led].last().is_none_or(|it| it.end >= state.end),
            "the twin has missed a batch: {state:?}"
        );
    }

    /// Whether the latest leader has none of a segment's records.
    pub fn has_lost(&self, segment: &SegmentMetadata) -> bool {
        let epoch_at = |offset| segment.epochs.iter().rfind(|it| it.1 <= offset).map(|it| it.0);
        let Some((_, log)) = self.logs.last_key_value() else { return false };
        let mut common = from(log, segment.segment.start.max(self.highest_start))
            .iter()
            .take_while(|it| it.end <= segment.end);
        common.all(|it| epoch_at(it.end.plus(-1)) != Some(it.header.leader_epoch))
    }

    /// A replica that has deleted all its records does not know their epochs. So each history with its end may be its own.
    fn possible_histories(&self, state: ReplicaState, log: &Log) -> Vec<Vec<Rc<Batch>>> {
        let mut all = vec![self.history(state, log, None)];
        if state.start >= state.end {
            let ends = (state.end, LeaderEpoch::NONE)..(state.end.plus(1), LeaderEpoch::NONE);
            let epochs = self.batches.range(ends).map(|(key, _)| key.1);
            all.extend(epochs.map(|epoch| self.history(state, log, Some(epoch))));
        }
        all
    }

    /// The batches that lead to the end of a replica. The last one has this `epoch`, or else the one that the log knows.
    fn history(
        &self,
        state: ReplicaState,
        log: &Log,
        mut epoch: Option<LeaderEpoch>,
    ) -> Vec<Rc<Batch>> {
        let mut history = Vec::new();
        let mut end = state.end;
        // If nobody knows the epoch of a deleted batch, it is most likely the latest one.
        let latest = |end: Offset| {
            self.batches.range(..(end.plus(1), LeaderEpoch::NONE)).next_back().map(|(key, _)| key.1)
        };
        while let Some(batch) = epoch
            .or_else(|| epoch_before(log, end))
            .or_else(|| latest(end))
            .and_then(|it| self.batches.get(&(end, it)))
        {
            end = batch.header.base_offset;
            epoch = batch.previous;
            history.push(Rc::clone(batch));
        }
        assert!(
            end <= state.start.max(self.highest_start),
            "a replica has wrong leader epochs: below offset {end}, {state:?}"
        );
        history.reverse();
        history
    }
}

fn epoch_before(log: &Log, offset: Offset) -> Option<LeaderEpoch> {
    (offset > log.log_start())
        .then(|| log.epoch_of(offset.plus(-1)))
        .filter(|it| *it != LeaderEpoch::NONE)
}

fn check_new_leader(batches: &[Rc<Batch>], state: ReplicaState, log: &Log) {
    let producers = log.producers();
    let mut seen = BTreeSet::new();
    let mut is_forgotten = false;
    for batch in batches.iter().rev() {
        let header = &batch.header;
        assert!(
            epoch_before(log, batch.end) == Some(header.leader_epoch),
            "a replica has wrong leader epochs: {header:?}, {state:?}"
        );
        is_forgotten |= batch.is_promotion;
        if !is_forgotten && batch.is_in_transaction() && seen.insert(header.producer_id) {
            let known = producers
                .iter()
                .find(|it| it.id == header.producer_id)
                .map(|it| (it.last_sequence, it.transaction_start.is_some()));
            let expected =
                (header.base_sequence + header.last_offset_delta, batch.marker(batches).is_none());
            assert!(
                known == Some(expected),
                "a new leader has the wrong state of a producer: {known:?}, not {expected:?}, after {header:?}, {state:?}"
            );
        }
    }
}
