//! When Apache Kafka would serve a partition. Where that is not certain, the answer is no.
//!
//! - Kafka replaces nodes that are silent, if a majority of the voters and a replica of its ISR are left.
//! - A leader takes `acks=1` whatever happens to the other nodes.
//! - Kafka does not notice a brief fault: the node stays the leader, or in the ISR.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use flowstone_runtime::now;
use flowstone_types::{Instant, NodeId};

use super::faults::Harm;
use super::ledger::{Acks, TopicPartition};
use super::run::{Run, TICK};
use crate::scenarios::cluster::stalls::ROOMS;

/// A replica catches up this soon after a brief fault.
const CAUGHT_UP_WITHIN: Duration = Duration::from_millis(1_500);
/// The voter that is in neither room.
const WITNESS: i32 = 3;

#[derive(Default)]
pub struct Kafka {
    partitions: BTreeMap<TopicPartition, Partition>,
    /// When each node last had a fault that Kafka notices.
    harmed_at: BTreeMap<i32, Instant>,
    /// The last time at which there was a fault other than a brief silence.
    troubled_at: Instant,
    /// When the rooms were last connected, and the active controller at that time.
    connected: (Instant, Option<i32>),
    /// When the witness last had a fault, even a brief one.
    witness_harmed_at: Option<Instant>,
    /// Whether the witness was the active controller at the last look.
    is_witness_active: bool,
}

#[derive(Default)]
struct Partition {
    /// The broker that would still lead.
    leader: Option<i32>,
    /// The ISR when the partition last had a leader.
    isr: BTreeSet<i32>,
    /// The replicas that were in sync, and had only brief faults since.
    unnoticed: BTreeSet<i32>,
    /// Those of them that have had the time to catch up.
    caught_up: BTreeSet<i32>,
    /// When a replica or the active controller last got a fault that Kafka notices.
    failover_began_at: Option<Instant>,
    /// Whether the witness has fenced its whole ISR during this cut, while those brokers looked for a voter that had failed.
    is_fenced_by_witness: bool,
}

impl Kafka {
    /// Follows the faults and the metadata.
    pub fn follow(&mut self, run: &Run) {
        let site = run.site();
        let faults = run.faults.all();
        for node in faults.iter().filter(|it| !it.is_brief).filter_map(|it| it.node) {
            self.harmed_at.insert(node, now());
        }
        if faults.iter().any(|it| !it.is_brief || !it.harm.is_silence()) {
            self.troubled_at = now();
        }
        if !are_rooms_cut(run) {
            self.connected = (now(), site.controller());
        }
        if !run.faults.spare(WITNESS) {
            self.witness_harmed_at = Some(now());
        }
        // The ISR may name a broker that has restarted, until the controller hears of that.
        let is_trusted = |node: &i32| {
            self.harmed_at.get(node).is_none_or(|at| now().since(*at) > run.history.session())
        };
        let is_cut = are_rooms_cut(run);
        let lags = run.faults.has(Harm::SlowFollowers);
        let was_witness_active =
            std::mem::replace(&mut self.is_witness_active, site.controller() == Some(WITNESS));
        let has_voter_failed = site.voters().any(|it| !is_trusted(&it.id));
        for partition in run.partitions() {
            let (it, Some(told)) =
                (self.partitions.entry(partition).or_default(), site.partition(partition))
            else {
                continue;
            };
            if told.leader != NodeId::NONE {
                it.isr = told.isr.iter().map(|id| id.0).collect();
            }
            if was_witness_active || !is_cut {
                it.is_fenced_by_witness = is_cut && has_voter_failed && told.leader == NodeId::NONE;
            }
            it.isr.retain(is_trusted);
            it.unnoticed.extend(&it.isr);
            it.unnoticed.retain(|id| {
                is_trusted(id) && !is_cut && !lags && told.replicas.contains(&NodeId(*id))
            });
            if run.moves_leaders.get() {
                it.unnoticed.clone_from(&it.isr);
            }
            if now().since(run.faults.last_at()) > CAUGHT_UP_WITHIN {
                it.caught_up.clone_from(&it.unnoticed);
            }
            it.caught_up.retain(|id| it.unnoticed.contains(id) && run.faults.spare(*id));
            let may_move = run.moves_leaders.get() || run.has("eager-balance") || is_cut;
            it.leader = it.leader.filter(|id| is_trusted(id) && !may_move);
        }
    }

    /// A broker has acknowledged a record as the leader.
    pub fn led_by(&mut self, partition: TopicPartition, broker: i32) {
        self.partitions.entry(partition).or_default().leader = Some(broker);
    }

    /// A broker is fenced, or gets a fault that Kafka notices. Kafka might have chosen it as the leader too.
    pub fn lose_leader(&mut self, partition: TopicPartition) {
        self.partitions.entry(partition).or_default().leader = None;
    }

    /// Kafka waits for the session of a replica that fails, and a new controller gives each broker a new session.
    pub fn restart_failover(&mut self, partition: TopicPartition) {
        self.partitions.entry(partition).or_default().failover_began_at = Some(now());
    }

    /// Whether it would acknowledge a record now, or after a failover.
    pub fn serves(&self, run: &Run, partition: TopicPartition, acks: Acks) -> bool {
        let Some(it) = self.partitions.get(&partition) else { return false };
        if acks < Acks::All && it.leader.is_some_and(|id| run.faults.spare(id)) {
            return true;
        }
        if it.failover_began_at.is_some_and(|at| now().since(at) < 2 * TICK)
            || run.faults.has(Harm::SlowFollowers)
        {
            return false;
        }
        let spared = it.isr.union(&it.caught_up).filter(|id| run.faults.spare(**id)).count();
        let is_cut = are_rooms_cut(run);
        let needs_two = acks == Acks::All && run.site().members.len() > 1 && !run.has("min-isr-1");
        let is_stopped_by_cut = is_cut && (acks == Acks::All || self.is_out_of_reach(run, it));
        Self::has_quorum(run) && spared > usize::from(needs_two) && !is_stopped_by_cut
    }

    /// Whether the active controller is in a room without a working in-sync replica, as Kafka's could be during a cut. That
    /// does not count if a witness without a fault has let it happen, unless the replicas have found that witness too late.
    fn is_out_of_reach(&self, run: &Run, partition: &Partition) -> bool {
        let Some(controller) = run.site().controller() else { return false };
        let Some(room) = ROOMS.iter().find(|it| it.contains(&controller)) else { return false };
        let (connected_at, former) = self.connected;
        let has_witness_failed =
            self.witness_harmed_at.is_some_and(|at| at.after(run.history.session()) > connected_at);
        let is_unavoidable = has_witness_failed || partition.is_fenced_by_witness;
        (is_unavoidable || former.is_none_or(|id| id == controller))
            && !partition.isr.iter().any(|id| room.contains(id) && run.faults.spare(*id))
    }

    /// The leader of a partition, if it has no fault, but hears neither the quorum nor an in-sync follower. With racks, only the
    /// followers of the other rack count.
    pub fn lone_leader(run: &Run, partition: TopicPartition) -> Option<i32> {
        let told = run.site().partition(partition)?;
        let image = run.site().image();
        let leader = run.site().leader(partition).filter(|id| run.faults.spare(*id))?;
        let is_heard = |id: &NodeId| {
            let is_beside = image.rack(*id).is_some() && image.rack(*id) == image.rack(told.leader);
            // A broker that has started without the quorum has no replicas yet.
            let fetches = run.faults.spare(id.0) && run.site().replica(partition, id.0).is_some();
            *id != told.leader && fetches && !is_beside && !run.faults.has(Harm::SlowFollowers)
        };
        let is_alone = told.isr.len() > 1 && !told.isr.iter().any(is_heard);
        (is_alone && !has_majority(run)).then_some(leader)
    }

    /// The replicas that it would have in the ISR, and that are not there. All faults since the cluster was calm have been brief.
    pub fn missed_in_isr(&self, run: &Run, partition: TopicPartition) -> Vec<i32> {
        let is_certain = self.troubled_at < run.calm_at.get()
            && run.faults.all().is_empty()
            && run.site().controller().is_some();
        let known = self.partitions.get(&partition).filter(|_| is_certain);
        known.iter().flat_map(|it| it.caught_up.difference(&it.isr)).copied().collect()
    }

    /// Whether a majority of the voters works, and no node is half dead.
    pub fn has_quorum(run: &Run) -> bool {
        has_majority(run)
            && run.faults.all().iter().all(|it| it.node.is_none() || it.harm.is_silence())
    }
}

fn has_majority(run: &Run) -> bool {
    let spared = run.site().voters().filter(|it| run.faults.spare(it.id)).count();
    // The voters of two rooms that are cut off from each other make no majority.
    2 * spared > run.site().voters().count() && (!are_rooms_cut(run) || run.faults.spare(WITNESS))
}

fn are_rooms_cut(run: &Run) -> bool {
    run.faults.has(Harm::RoomsCut)
}
