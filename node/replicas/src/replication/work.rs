//! The work that a shard's partitions need from other nodes, and the partitions' deadlines.
//!
//! This module is separate because a partition knows neither its shard nor the network. The
//! partition notes here what its replica has decided, and the tasks of this folder do that work.

use crate::stalls::Stalls;
use crate::wakes::WaitingFetches;
use flowstone_base::peer_log::PeerLog;
use flowstone_base::throttles::Throttles;
use flowstone_partition::AlterPartition;
use flowstone_remote::{Answers, Peers, Question};
use flowstone_runtime::local::{Notify, Receiver, Sender, oneshot};
use flowstone_runtime::now;
use flowstone_types::{Instant, LeaderEpoch, NodeId, PartitionId};
use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::rc::Rc;
use std::sync::Arc;

/// The replicas that are fetched in the same requests: one class of one leader.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct Source {
    /// The leader.
    pub leader: NodeId,
    /// The class of the replicas.
    pub class: Class,
}

/// Replicas of different classes do not wait for each other.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Class {
    /// Replicas that are in neither of the other classes.
    Current,
    /// Replicas of committed offsets. Commits do not wait behind the records of other topics.
    Offsets,
    /// Replicas that lack committed records. Their responses are large, and wait for the leader's disk.
    Behind,
}

/// The work of one shard's replicas. No list has more entries than the shard has replicas, apart from a few that new
/// leader epochs add.
#[derive(Default)]
pub struct Work {
    /// Each source that a replica has ever fetched from.
    fetches: RefCell<BTreeMap<Source, Fetches>>,
    /// Replicas that must know where the leader's log starts and ends.
    ranges: RefCell<Vec<(PartitionId, LeaderEpoch)>>,
    /// The questions of tiered storage to other replicas.
    questions: RefCell<BTreeMap<(PartitionId, Peers, Question), Sender<Answers>>>,
    /// Notified when there is a new source, or something to ask.
    pub fetches_wait: Notify,
    isr_changes: RefCell<BTreeMap<PartitionId, AlterPartition>>,
    /// Notified when there is an ISR to change.
    pub isr_changes_wait: Notify,
    deadlines: RefCell<BTreeSet<(Instant, PartitionId)>>,
    /// Notified when there is an earlier deadline than before, or a leadership has changed.
    pub earlier: Notify,
    leaderships: RefCell<Vec<PartitionId>>,
    /// Replicas whose log directory the controller may not know, or whose logs take no records.
    /// Each has the time since which that is so.
    pub to_place: RefCell<BTreeMap<PartitionId, Instant>>,
    /// How many of those replicas the last request has asked the controller to count as lost.
    pub lost: Cell<usize>,
    /// Whether the controller is being told of those replicas now.
    pub is_telling: Cell<bool>,
    /// The state for silent followers, slow disks, and a broker that is cut off.
    pub stalls: Stalls,
    /// Whether followers save the records that they truncate (`flowstone.repair.pending`).
    pub saves_truncated: Cell<bool>,
    /// The fetches that wait for partitions.
    pub waiting: WaitingFetches,
    /// Partitions that have got their first batch before a follower has fetched.
    first_writes: RefCell<Vec<PartitionId>>,
    /// Notified when a partition is added to `first_writes`.
    pub first_writes_wait: Notify,
    /// Replicas with a damaged segment whose repair is due, in the order in which they have asked.
    repairs: RefCell<VecDeque<PartitionId>>,
    /// Notified when a replica is added to `repairs`.
    pub repairs_wait: Notify,
    /// Changes of ISRs, for metrics.
    pub isrs: IsrCounts,
    /// The throttles of this broker.
    pub throttles: Arc<Throttles>,
    /// Limits the log lines about other brokers.
    pub lines: PeerLog,
}

/// What the fetcher of one source must look at.
#[derive(Default)]
struct Fetches {
    /// Replicas whose next fetch may be sent, or that no longer fetch from this source, in the order in which that happened.
    ids: Vec<PartitionId>,
    /// Wakes the fetcher.
    changed: Rc<Notify>,
}

/// What happened to the ISRs of the partitions that this shard leads.
#[derive(Default)]
pub struct IsrCounts {
    /// Replicas were removed.
    pub shrinks: Cell<u64>,
    /// Replicas were added.
    pub expands: Cell<u64>,
    /// The controller refused a change.
    pub refused: Cell<u64>,
}

impl Work {
    /// No work yet, on this shard of a broker with these throttles.
    pub fn new(shard: usize, throttles: Arc<Throttles>) -> Self {
        Self { throttles, waiting: WaitingFetches::new(shard), ..Self::default() }
    }

    /// The next fetch from `source` may include this replica, or must no longer include it.
    pub fn fetch(&self, source: Source, id: PartitionId) {
        let mut all = self.fetches.borrow_mut();
        let fetches = all.entry(source).or_insert_with(|| {
            self.fetches_wait.notify_all();
            Fetches::default()
        });
        fetches.ids.push(id);
        fetches.changed.notify_all();
    }

    /// This partition has got its first batch before a follower has fetched.
    pub fn first_write(&self, id: PartitionId) {
        self.first_writes.borrow_mut().push(id);
        self.first_writes_wait.notify_all();
    }

    /// Takes the partitions of [`Work::first_write`].
    pub fn take_first_writes(&self) -> Vec<PartitionId> {
        self.first_writes.take()
    }

    /// The repair of a damaged segment of this replica is due.
    pub fn repair(&self, id: PartitionId) {
        let mut repairs = self.repairs.borrow_mut();
        if !repairs.contains(&id) {
            repairs.push_back(id);
            self.repairs_wait.notify_all();
        }
    }

    /// Takes the replica that has waited longest for a repair.
    pub fn take_repair(&self) -> Option<PartitionId> {
        self.repairs.borrow_mut().pop_front()
    }

    /// All sources, each with the `Notify` that [`Work::fetch`] uses to wake its fetcher.
    pub fn sources(&self) -> Vec<(Source, Rc<Notify>)> {
        self.fetches.borrow().iter().map(|(source, it)| (*source, Rc::clone(&it.changed))).collect()
    }

    /// Takes all replicas that can fetch from `source`. `spare` becomes the new list, so that its
    /// memory is reused.
    pub fn take_fetches(&self, source: Source, mut spare: Vec<PartitionId>) -> Vec<PartitionId> {
        spare.clear();
        match self.fetches.borrow_mut().get_mut(&source) {
            Some(fetches) => std::mem::replace(&mut fetches.ids, spare),
            None => spare,
        }
    }

    /// This replica must know where the leader's log starts and ends.
    pub fn ask_range(&self, id: PartitionId, epoch: LeaderEpoch) {
        self.ranges.borrow_mut().push((id, epoch));
        self.fetches_wait.notify_all();
    }

    /// Takes the replicas that must know the range of their leader's log.
    pub fn take_ranges(&self) -> Vec<(PartitionId, LeaderEpoch)> {
        self.ranges.take()
    }

    /// This replica must know an offset of other replicas.
    pub fn ask_peers(
        &self,
        id: PartitionId,
        peers: Peers,
        question: Question,
    ) -> Receiver<Answers> {
        let (answer, answered) = oneshot();
        self.questions.borrow_mut().insert((id, peers, question), answer);
        self.fetches_wait.notify_all();
        answered
    }

    /// Takes the questions of [`Work::ask_peers`].
    pub fn take_questions(&self) -> BTreeMap<(PartitionId, Peers, Question), Sender<Answers>> {
        self.questions.take()
    }

    /// The controller must be asked for this ISR.
    pub fn change_isr(&self, id: PartitionId, change: AlterPartition) {
        self.isr_changes.borrow_mut().insert(id, change);
        self.isr_changes_wait.notify_all();
    }

    /// Takes all changes of ISRs.
    pub fn take_isr_changes(&self) -> BTreeMap<PartitionId, AlterPartition> {
        self.isr_changes.take()
    }

    /// Moves a replica's deadline from `before` to `at`.
    pub fn set_deadline(&self, id: PartitionId, before: Instant, at: Instant) {
        let mut deadlines = self.deadlines.borrow_mut();
        deadlines.remove(&(before, id));
        let is_first = deadlines.first().is_none_or(|(first, _)| at < *first);
        if at != Instant::NEVER {
            deadlines.insert((at, id));
        }
        if is_first {
            self.earlier.notify_all();
        }
    }

    /// The earliest deadline.
    pub fn next_deadline(&self) -> Instant {
        self.deadlines.borrow().first().map_or(Instant::NEVER, |(at, _)| *at)
    }

    /// Takes the replicas whose deadline has passed.
    pub fn take_due(&self, now: Instant) -> Vec<PartitionId> {
        let mut deadlines = self.deadlines.borrow_mut();
        let mut due = Vec::new();
        while let Some((at, id)) = deadlines.first().copied()
            && at <= now
        {
            deadlines.pop_first();
            due.push(id);
        }
        due
    }

    /// The controller may have to be told of this replica's directory or log.
    pub fn place(&self, id: PartitionId) {
        self.to_place.borrow_mut().entry(id).or_insert_with(now);
    }

    /// This shard has begun or ceased to lead a partition.
    pub fn leadership_changed(&self, id: PartitionId) {
        self.leaderships.borrow_mut().push(id);
        self.earlier.notify_all();
    }

    /// Takes the partitions whose leadership has begun or ended here.
    pub fn take_leaderships(&self) -> Vec<PartitionId> {
        self.leaderships.take()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use flowstone_types::Uuid;

    fn id(index: i32) -> PartitionId {
        PartitionId { topic: Uuid(7), index }
    }

    #[test]
    fn who_is_due_comes_once_and_in_time() {
        let work = Work::default();
        let never = Instant::NEVER;
        work.set_deadline(id(1), never, Instant(10));
        work.set_deadline(id(2), never, Instant(20));
        work.set_deadline(id(1), Instant(10), Instant(30));
        assert_eq!(work.next_deadline(), Instant(20));
        assert_eq!(work.take_due(Instant(19)), []);
        assert_eq!(work.take_due(Instant(30)), [id(2), id(1)]);
        work.set_deadline(id(1), never, never);
        assert_eq!(work.next_deadline(), never);
    }
}
