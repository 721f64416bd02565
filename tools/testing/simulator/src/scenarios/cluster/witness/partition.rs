//! The rules for the replicas of a partition:
//!
//! - An epoch has one leader.
//! - A replica learns of a partition epoch only after it is committed.
//! - The high watermark of a replica never goes back, and never passes what the replica has on stable storage.
//! - The high watermark of a leader stands still below `min.insync.replicas` (KIP-966). That of a follower is a leader's.
//! - Logs are equal below the high watermark. Records of the same offset and leader epoch are from the same leader.
//! - Leader epochs grow along the committed records.
//! - A follower does not repeat a truncation that removes nothing, and waits for a later leader epoch only if there is one.
//! - The newest leader has all committed records.
//! - So has each member of its ISR, and each replica that the committed metadata calls in sync or eligible.
//!
//! A scenario may let unclean elections lose records. After the first one, the rules about committed records no longer apply.

use std::collections::BTreeMap;
use std::sync::Arc;

use flowstone_broker::{ProbedReplica, ReplicaState};
use flowstone_metadata::Partition as Told;
use flowstone_types::{LeaderEpoch, NodeId, Offset};

/// How often in a row a log may be truncated or opened without any change.
const REPEATS_MAX: u32 = 100;

/// What was seen of a partition.
#[derive(Default)]
pub struct Partition {
    /// Whether its log may have gaps from compaction.
    pub is_compacted: bool,
    /// Whether its records count as durable before they are flushed.
    pub is_unflushed: bool,
    /// Whether an unclean election may have lost committed records.
    pub has_lost: bool,
    /// Its newest committed metadata. `None` if its topic does not exist.
    told: Option<Arc<Told>>,
    /// The highest committed partition epoch. A repair of the metadata may lower the newest one.
    highest_partition_epoch: i32,
    /// The highest committed leader epoch.
    highest_leader_epoch: i32,
    leaders: BTreeMap<LeaderEpoch, NodeId>,
    /// The highest one of any replica.
    high_watermark: Offset,
    /// The leader epochs of some committed records, by offset. The last one is the last committed record.
    committed: BTreeMap<Offset, LeaderEpoch>,
    replicas: BTreeMap<NodeId, Replica>,
}

/// What was last seen of a replica.
#[derive(Clone, Copy, Debug)]
struct Replica {
    state: ReplicaState,
    /// The leader epoch of its last durable record. In a compacted log, that of the next batch if there is one.
    durable_epoch: LeaderEpoch,
    /// The leader epoch of its last record.
    last_epoch: LeaderEpoch,
    /// The highest log start offset that it has had.
    highest_start: Offset,
    /// How often in a row it has come back with this state, after a truncation or a start.
    repeats: u32,
}

impl Partition {
    /// The latest state of a replica.
    pub fn replica(&self, node: NodeId) -> Option<ReplicaState> {
        self.replicas.get(&node).map(|it| it.state)
    }

    /// The highest high watermark that a replica has had.
    pub const fn high_watermark(&self) -> Offset {
        self.high_watermark
    }

    /// Whether this broker has had a log whose records count before they are flushed.
    pub fn is_unflushed_on(&self, node: NodeId) -> bool {
        self.is_unflushed && self.replicas.contains_key(&node)
    }

    /// New metadata is committed.
    pub fn decided(&mut self, told: &Arc<Told>) {
        self.highest_partition_epoch = self.highest_partition_epoch.max(told.partition_epoch);
        self.highest_leader_epoch = self.highest_leader_epoch.max(told.leader_epoch.0);
        self.told = Some(Arc::clone(told));
        self.check_holders();
    }

    /// Its topic is deleted. Its last changes may have been committed together with that, so the witness has not seen them.
    pub fn deleted(&mut self, may_lose: bool) {
        self.told = None;
        self.has_lost |= may_lose;
    }

    /// An inspection says that the log of a stopped broker ends at `end`. The broker may have ended between a write and its flush,
    /// so records count that it was seen to append. If the log then opens without them, [`Self::changed`] checks the replica again.
    pub fn inspected(&mut self, node: NodeId, end: Offset, last_epoch: LeaderEpoch) {
        let is_unflushed = |it: &&mut Replica| it.state.durable < end && end <= it.state.end;
        if let Some(replica) = self.replicas.get_mut(&node).filter(is_unflushed) {
            replica.state.durable = end;
            replica.durable_epoch = last_epoch.min(replica.last_epoch);
        }
    }

    /// A replica has a new state. `last` is its state after the step before, if it had one.
    pub fn changed(
        &mut self,
        node: NodeId,
        last: Option<&ReplicaState>,
        state: ReplicaState,
        probed: &ProbedReplica<'_>,
    ) {
        let before = self.replicas.get(&node).copied();
        // The gap before a batch is durable before the batch is, and a follower knows no epoch for it.
        let may_end_in_gap = self.is_compacted && state.durable < state.end;
        let replica = Replica {
            state,
            durable_epoch: probed.epoch_of(state.durable.plus(if may_end_in_gap { 0 } else { -1 })),
            last_epoch: probed.epoch_of(state.end.plus(-1)),
            highest_start: before.map_or(state.start, |it| it.highest_start.max(state.start)),
            repeats: before.filter(|it| it.state == state).map_or(0, |it| it.repeats + 1),
        };
        self.replicas.insert(node, replica);
        assert!(
            replica.repeats < REPEATS_MAX,
            "node {node} truncates its log again and again: {state:?}"
        );
        if self.told.is_some() {
            assert!(
                state.partition_epoch <= self.highest_partition_epoch,
                "a decision is answered before it is committed: node {node} has {state:?}"
            );
            assert!(
                state.fenced_in.is_none_or(|epoch| epoch.0 < self.highest_leader_epoch),
                "node {node} waits for a leader epoch that does not exist: {state:?}"
            );
        }
        if let Some(epoch) = state.leads_in {
            let first = *self.leaders.entry(epoch).or_insert(node);
            assert!(first == node, "nodes {first} and {node} lead in one epoch: {state:?}");
        }
        assert!(
            state.high_watermark <= state.durable.max(state.start),
            "the high watermark of node {node} is beyond its durable records: {state:?}"
        );
        if let Some(last) = last {
            self.check_move(node, last, &state, probed);
        }
        let has_grown = state.high_watermark > self.high_watermark;
        self.high_watermark = self.high_watermark.max(state.high_watermark);
        if self.has_lost {
            return;
        }
        let last_committed = state.high_watermark.plus(-1);
        if (state.start..state.end).contains(&last_committed) {
            self.commits(node, last_committed, &replica, probed);
        }
        self.check_leader(node, last, &state, probed);
        if has_grown
            || before.is_some_and(|it| it.state.durable > state.durable || it.state.end > state.end)
        {
            self.check_holders();
        }
    }

    /// Checks how the high watermark of a replica has moved in one step.
    fn check_move(
        &self,
        node: NodeId,
        last: &ReplicaState,
        state: &ReplicaState,
        probed: &ProbedReplica<'_>,
    ) {
        if state.high_watermark <= last.high_watermark {
            let may_go_back = self.has_lost && state.leads_in.is_none();
            assert!(
                state.high_watermark == last.high_watermark || may_go_back,
                "node {node}: the high watermark went back: {last:?}, then {state:?}"
            );
            return;
        }
        let is_new = state.high_watermark > self.high_watermark;
        if last.leads_in.is_none() && state.leads_in.is_none() {
            assert!(!is_new, "the high watermark of follower {node} is not committed: {state:?}");
        }
        // It may have taken over its leader's high watermark in the step in which it has become the leader.
        let has_followed = last.leads_in.is_none() && !is_new;
        assert!(
            has_followed || !probed.is_under_min_isr(),
            "the high watermark of leader {node} moves below min.insync.replicas: {last:?}, then {state:?}"
        );
    }

    /// Checks the last record below a replica's high watermark.
    fn commits(
        &mut self,
        node: NodeId,
        offset: Offset,
        replica: &Replica,
        probed: &ProbedReplica<'_>,
    ) {
        let epoch = probed.epoch_of(offset);
        let state = &replica.state;
        // A crash can undo a new log start offset after the epochs before it were dropped.
        if epoch == LeaderEpoch::NONE && offset < replica.highest_start {
            return;
        }
        let differs = |offset: Offset, epoch: LeaderEpoch, first: LeaderEpoch| -> ! {
            panic!(
                "node {node}: the committed record {offset} is of epoch {epoch} here, and of {first} elsewhere: {state:?}"
            )
        };
        // A replica that copies a compacted log learns of an epoch only at its first batch that is left.
        let may_be_removed = self.is_compacted
            && self.committed.last_key_value().is_some_and(|(last, _)| offset < *last);
        let next = offset.plus(1);
        let may_be_gap_of =
            |first| self.is_compacted && next < state.end && probed.epoch_of(next) >= first;
        match self.committed.get(&offset) {
            Some(&first) if epoch == first => return,
            Some(&first) if epoch < first && (may_be_removed || may_be_gap_of(first)) => return,
            Some(&first) => differs(offset, epoch, first),
            None if may_be_removed => return,
            None => {}
        }
        let earlier = self.committed.range(..offset).next_back();
        let later = self.committed.range(offset..).next();
        assert!(
            earlier.is_none_or(|(_, it)| *it <= epoch) && later.is_none_or(|(_, it)| epoch <= *it),
            "node {node}: the committed record {offset} of epoch {epoch} lies between {earlier:?} and {later:?}"
        );
        if let Some((&earlier, &first)) = earlier
            && !self.is_compacted
            && earlier >= replica.highest_start
            && probed.epoch_of(earlier) != first
        {
            differs(earlier, probed.epoch_of(earlier), first);
        }
        self.committed.insert(offset, epoch);
    }

    /// Checks a leader, and the ISR that it knows.
    fn check_leader(
        &self,
        node: NodeId,
        last: Option<&ReplicaState>,
        state: &ReplicaState,
        probed: &ProbedReplica<'_>,
    ) {
        let Some(epoch) = state.leads_in else { return };
        if self.leaders.last_key_value().is_some_and(|(newest, _)| *newest > epoch) {
            return; // It does not know of its successor yet.
        }
        if let Some((&offset, &epoch)) = self.committed.last_key_value() {
            let is_there =
                offset < state.start || offset < state.end && probed.epoch_of(offset) == epoch;
            assert!(is_there, "leader {node} lacks the committed record {offset}: {state:?}");
        }
        // A member that has lost unflushed records leaves the ISR when it registers, and its leader learns that later.
        let decided = |it: &ReplicaState| (it.high_watermark, it.partition_epoch, it.leads_in);
        if !self.is_unflushed && last.is_some_and(|last| decided(last) != decided(state)) {
            for member in probed.isr() {
                let of_member = self.replica(member);
                assert!(
                    of_member.map_or(Offset::ZERO, |it| it.durable) >= state.high_watermark,
                    "a member of the ISR lacks committed records: node {member} has {of_member:?}, and leader {node} {state:?}"
                );
            }
        }
    }

    /// Checks the replicas that the controller may elect cleanly.
    fn check_holders(&self) {
        let Some(told) = self.told.as_ref().filter(|_| !self.has_lost) else { return };
        let Some((&offset, &epoch)) = self.committed.last_key_value() else { return };
        // A leader cannot compare the records that it has deleted. A follower may join the ISR before it drops its own.
        let is_deleted = self.replicas.values().any(|it| offset < it.highest_start);
        for node in told.isr.iter().chain(&told.eligible) {
            // Records of a later epoch are from a leader that has all committed ones.
            let has_it = |it: &Replica| {
                offset < it.state.durable && (it.durable_epoch >= epoch || is_deleted)
            };
            let replica = self.replicas.get(node);
            assert!(
                replica.is_some_and(has_it),
                "a member of the ISR lacks committed records: node {node} lacks record {offset} of epoch {epoch} with {replica:?}, and is in sync or eligible in {told:?}"
            );
        }
    }
}
