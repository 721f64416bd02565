//! Planned moves of leaders: for balance, a drain, an election, a reassignment or a controlled shutdown.
//!
//! The leader still works, so it can prevent the loss of records. The controller asks it to [hand over](hand_over), and names the
//! possible successors. The leader stops taking records once one of them is a moment behind, and waits for that one. Its
//! AlterPartition request then names the followers that have all records. A leader on a [slow disk](crate::slow_disks) hands over
//! without being asked.
//!
//! Invariants:
//!
//! - The successor is one that the leader has named, unless the leader cannot take part or does not answer.
//! - A leader that has not read the request stays. It would not learn of its successor either, and go on acknowledging records.
//! - Each answer ends the partition epoch, also if the leader stays. So a late copy of an answer elects nobody.
//! - The successor has current metadata, and if possible a disk that is not slow. Only a broker that shuts down takes any other.
//! - Nothing here is in the log. A new controller finds drains and reassignments in its image, and shutdowns in heartbeats.

use crate::active::Active;
use crate::change::{Change, Election, Mover, hands_over};
use crate::elections::ELECTIONS_MAX;
use alloc::collections::BTreeMap;
use alloc::string::String;
use alloc::vec::Vec;
use core::time::Duration;
use flowstone_metadata::records::{NO_LEADER_CHANGE, PartitionChangeRecord};
use flowstone_metadata::{MetadataRecord, Partition, hand_over};
use flowstone_types::{Instant, NodeId, Offset, PartitionId};

/// How often a leader is asked again, and a move without a successor is checked.
const REPEAT: Duration = Duration::from_secs(1);
/// A leader that has not answered so many requests is replaced without a hand-over. A leader answers within 7 s. Requests are
/// counted and not seconds, because a controller whose disk hangs reaches nobody.
const UNANSWERED_MAX: u32 = 10;
/// How long an unhealthy leader waits for a successor whose disk is not slow. Under overload, all disks may be slow for good.
const QUICK_DISK_WAIT: Duration = Duration::from_secs(6);
/// How long a move is tried before a reassignment is cancelled. The `flowstone` command waits for 10 s.
const CANCELLATION_MAX: Duration = Duration::from_secs(8);
/// How long a broker may hand over before its controlled shutdown begins. Docker kills a container after 10 s.
const SHUTDOWN_MAX: Duration = Duration::from_secs(8);

/// The number of values of [`Active::rank`].
const RANKS: usize = 4;

/// Why a leader moves. A later reason replaces an earlier one.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(crate) enum Reason {
    /// `auto.leader.rebalance.enable`.
    Balance,
    /// Its broker is drained.
    Drain,
    /// An ElectLeaders request.
    Election,
    /// A reassignment is complete, but for the removal of the leader's replica.
    Reassignment,
    /// The reassignment that has added the leader's replica is to be cancelled.
    Cancellation,
    /// Its broker wants to shut down.
    Shutdown,
}

/// A leader's answer.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct HandOver {
    /// The in-sync followers that have all its records.
    pub successors: Vec<NodeId>,
    /// Whether producers still wait for acknowledgements. After a move, they would send their records again.
    pub has_waiting: bool,
}

/// The moves that are planned. There is at most one for each partition.
#[derive(Debug)]
pub(crate) struct Moves {
    planned: BTreeMap<PartitionId, Move>,
    /// The active brokers that want to shut down and since when, the earliest first.
    stopping: Vec<(NodeId, Instant)>,
    /// When [`Active::advance_moves`] is due.
    pub next_check: Instant,
}

#[derive(Debug)]
struct Move {
    reason: Reason,
    since: Instant,
    /// When the request that waits for it gives up.
    until: Instant,
    /// The leader that was asked and has not answered, and how often.
    unanswered: Option<(NodeId, u32)>,
    next_request: Instant,
    /// The first request to that leader is below this offset.
    first_request_end: Offset,
    /// The last request is committed once everything below this offset is.
    request_end: Offset,
}

impl Move {
    /// Drops the reason of a request that has given up.
    fn end_request(&mut self, now: Instant) {
        if matches!(self.reason, Reason::Election | Reason::Cancellation) && now >= self.until {
            self.reason = Reason::Drain; // The request may have replaced that reason.
        }
    }
}

impl Moves {
    pub const fn new() -> Self {
        Self { planned: BTreeMap::new(), stopping: Vec::new(), next_check: Instant::NEVER }
    }

    /// Whether the broker hands over its partitions, because it wants to shut down.
    pub fn is_stopping(&self, broker: NodeId) -> bool {
        self.stopping.iter().any(|(id, _)| *id == broker)
    }

    /// Whether the partition's leader was asked to hand over, and has not answered.
    pub fn awaits_leader(&self, id: PartitionId) -> bool {
        self.planned.get(&id).is_some_and(|it| it.unanswered.is_some())
    }

    /// The broker is no longer active.
    pub fn stopped(&mut self, broker: NodeId) {
        self.stopping.retain(|(id, _)| *id != broker);
    }

    /// Whether `one` has wanted to shut down before `other`.
    fn stops_before(&self, one: NodeId, other: NodeId) -> bool {
        self.stopping.iter().take_while(|(id, _)| *id != other).any(|(id, _)| *id == one)
    }
}

impl Active {
    /// Whether the leader of any of these partitions is still to move, and not only for the balance or a drain.
    pub fn is_moving_any(&self, partitions: &[(String, Vec<i32>)]) -> bool {
        partitions.iter().any(|(name, indexes)| {
            let Some(topic) = self.image.topics.named(name) else { return false };
            let id = |index: &i32| PartitionId { topic: topic.id, index: *index };
            let mut planned = indexes.iter().filter_map(|index| self.moves.planned.get(&id(index)));
            planned.any(|it| it.reason > Reason::Drain)
        })
    }

    /// Plans a move, if `reason` would give the partition another leader. Returns whether it would.
    pub(crate) fn plan_move(&mut self, id: PartitionId, reason: Reason) -> bool {
        let time = if reason == Reason::Cancellation { CANCELLATION_MAX } else { Duration::ZERO };
        self.plan_move_for(id, reason, time)
    }

    /// The same for a request that waits for `time`.
    pub(crate) fn plan_move_for(
        &mut self,
        id: PartitionId,
        reason: Reason,
        time: Duration,
    ) -> bool {
        if self.moved(id, reason, |_| true).is_none() {
            return false;
        }
        let now = self.now;
        let new = Move {
            reason,
            since: now,
            until: now,
            unanswered: None,
            next_request: now,
            first_request_end: Offset::ZERO,
            request_end: Offset::ZERO,
        };
        let planned = self.moves.planned.entry(id).or_insert_with(|| {
            self.moves.next_check = now;
            new
        });
        planned.until = planned.until.max(now.after(time));
        if planned.reason < reason {
            planned.reason = reason;
            planned.since = now;
            self.moves.next_check = now;
        }
        true
    }

    /// A broker wants to shut down. Returns whether it must first hand over partitions.
    ///
    /// It may get partitions from brokers that have wanted to shut down before it, so it also waits for those brokers.
    pub(crate) fn hands_over_first(&mut self, broker: NodeId) -> bool {
        if !hands_over(&self.image, broker) {
            return false;
        }
        if !self.moves.is_stopping(broker) {
            self.moves.stopping.push((broker, self.now));
        }
        let mut waits = self.moves.stopping[0].0 != broker;
        for id in self.members.led(broker).collect::<Vec<_>>() {
            waits |= self.plan_move(id, Reason::Shutdown);
        }
        let is_in_time = |since: &Instant| self.now.since(*since) < SHUTDOWN_MAX;
        waits && self.moves.stopping.iter().any(|(id, since)| *id == broker && is_in_time(since))
    }

    /// Asks the leaders, and replaces those that cannot take part or do not answer. It is one round of elections.
    pub(crate) fn advance_moves(&mut self) -> Vec<MetadataRecord> {
        let now = self.now;
        let mut records = Vec::new();
        let mut asked = Vec::new();
        let mut planned = core::mem::take(&mut self.moves.planned);
        planned.retain(|id, it| {
            if records.len() == ELECTIONS_MAX {
                return true;
            }
            if it.unanswered.is_none() {
                it.end_request(now);
            }
            let Some(record) = self.moved_to_best(*id, it, |_| true) else {
                it.unanswered = None;
                return self.goes_on(*id, it);
            };
            let before = self.image.topics.partition(*id).expect("it has a change");
            if hands_over(&self.image, before.leader) && !self.has_current_metadata(before.leader) {
                it.unanswered = None;
                return self.goes_on(*id, it);
            }
            it.unanswered.take_if(|(leader, _)| *leader != before.leader);
            let (_, count) = it.unanswered.get_or_insert((before.leader, 0));
            let is_due = now >= it.next_request && self.committed_end >= it.request_end;
            if !hands_over(&self.image, before.leader) || (is_due && *count >= UNANSWERED_MAX) {
                records.push(record.into());
                return false;
            }
            if is_due {
                it.next_request = now.after(REPEAT);
                it.request_end = self.end.plus(1); // The records of a round are committed together.
                if *count == 0 {
                    it.first_request_end = it.request_end;
                }
                if *count == 0 || self.has_applied(before.leader, it.first_request_end.plus(-1)) {
                    *count += 1;
                }
                let successors = self.successors(*id, it, before, NodeId(record.leader));
                let leader_epoch = before.leader_epoch;
                asked.push((*id, hand_over::Request { leader_epoch, successors }));
            }
            true
        });
        self.moves.next_check = match (planned.is_empty(), records.len() == ELECTIONS_MAX) {
            (true, _) => Instant::NEVER,
            (false, true) => now,
            (false, false) => now.after(REPEAT),
        };
        self.moves.planned = planned;
        records.extend(hand_over::records(&asked));
        records
    }

    /// The change that follows from a leader's answer.
    pub(crate) fn leader_answered(
        &mut self,
        id: PartitionId,
        answer: &HandOver,
    ) -> PartitionChangeRecord {
        let stays = PartitionChangeRecord {
            topic_id: id.topic,
            partition_id: id.index,
            ..PartitionChangeRecord::default()
        };
        let Some(mut planned) = self.moves.planned.remove(&id) else { return stays };
        // Nobody has asked for balance, so it must cost nothing. The next check of the balance tries again.
        let is_optional = planned.reason == Reason::Balance;
        let record = self.moved_to_best(id, &planned, |it| answer.successors.contains(&it));
        if let Some(record) = record.filter(|_| !(is_optional && answer.has_waiting)) {
            return record;
        }
        if !is_optional && self.goes_on(id, &mut planned) {
            self.moves.planned.insert(id, Move { unanswered: None, ..planned });
        }
        stays
    }

    /// Whether a move that has found no successor is tried again.
    fn goes_on(&self, id: PartitionId, planned: &mut Move) -> bool {
        planned.end_request(self.now);
        self.moved(id, planned.reason, |_| true).is_some()
    }

    /// The move to the best replica that passes `has_records`.
    fn moved_to_best(
        &self,
        id: PartitionId,
        planned: &Move,
        has_records: impl Fn(NodeId) -> bool,
    ) -> Option<PartitionChangeRecord> {
        let before = self.image.topics.partition(id)?;
        let is_optional = planned.reason == Reason::Balance;
        // A member that does not learn of the new leader would hold up its producers.
        if is_optional && !before.isr.iter().all(|it| self.has_current_metadata(*it)) {
            return None;
        }
        (0..RANKS).find_map(|rank| {
            let is_of_rank = |it| self.rank(it, planned, before) == Some(rank);
            self.moved(id, planned.reason, |it| has_records(it) && is_of_rank(it))
        })
    }

    /// `best`, and the other followers that would be as good a successor.
    fn successors(
        &self,
        id: PartitionId,
        planned: &Move,
        before: &Partition,
        best: NodeId,
    ) -> Vec<NodeId> {
        let standing = |it| (self.rank(it, planned, before), self.image.is_drained(it));
        let is_as_good = |node: &NodeId| {
            *node != best
                && standing(*node) == standing(best)
                && self.moved(id, planned.reason, |it| it == *node).is_some()
        };
        [best].into_iter().chain(before.replicas.iter().copied().filter(is_as_good)).collect()
    }

    /// How good a successor a replica would be, from 0 for the best. `None` if the move rather waits.
    fn rank(&self, replica: NodeId, planned: &Move, before: &Partition) -> Option<usize> {
        // A slow disk may hang. It replaces no leader that works.
        let takes_slow = self.now.since(planned.since) >= QUICK_DISK_WAIT
            && !self.can_lead(before.leader, before);
        let takes_any = planned.reason == Reason::Shutdown || before.leader == NodeId::NONE;
        let stays = !self.moves.is_stopping(replica);
        let is_current = self.has_current_metadata(replica);
        let ranks: [bool; RANKS] = [
            stays && self.can_lead(replica, before),
            takes_slow && stays && is_current,
            takes_any && is_current,
            takes_any,
        ];
        ranks.iter().position(|is_of_rank| *is_of_rank)
    }

    /// The change that gives the partition another leader, which passes `accepts`. `None` if `reason` does not call for one.
    fn moved(
        &self,
        id: PartitionId,
        reason: Reason,
        accepts: impl Fn(NodeId) -> bool,
    ) -> Option<PartitionChangeRecord> {
        let before = self.image.topics.partition(id)?;
        let leader = before.leader;
        let is_held_back = |directory: &_| self.slow_disks.holds_back(*directory, self.now);
        let is_due = match reason {
            Reason::Balance => !before.directories.first().is_some_and(is_held_back),
            Reason::Drain => before.isr.len() > 1 && self.image.is_drained(leader),
            Reason::Election => true,
            Reason::Reassignment => before.removing.contains(&leader),
            Reason::Cancellation => before.adding.contains(&leader),
            Reason::Shutdown => before.isr.len() > 1 && self.moves.is_stopping(leader),
        };
        if !is_due {
            return None;
        }
        let is_candidate = |node: &NodeId| match reason {
            Reason::Balance | Reason::Drain | Reason::Election | Reason::Reassignment => {
                *node == leader || accepts(*node)
            }
            Reason::Cancellation => !before.adding.contains(node) && accepts(*node),
            Reason::Shutdown => {
                *node != leader && !self.moves.stops_before(*node, leader) && accepts(*node)
            }
        };
        let mut change = Change::new(self, id, before, self.rules(id.topic), Mover::Nobody);
        change.election =
            if reason <= Reason::Election { Election::Preferred } else { Election::Online };
        change.candidates = Some(before.replicas.iter().copied().filter(is_candidate).collect());
        let no_successor = [NO_LEADER_CHANGE, NodeId::NONE.0, leader.0];
        change.build().filter(|record| !no_successor.contains(&record.leader))
    }
}
