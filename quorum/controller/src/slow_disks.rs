//! Replicas on slow disks leave their ISRs, by moving to Kafka's lost directory. So do leaders that must copy a damaged log again.
//!
//! The controller decides, because several brokers may ask together. If all disks are slow, nothing moves.
//!
//! Invariants:
//!
//! - The floor of the ISR is kept. A paused broker stays unfenced for a session, so only brokers that answer the asking one count.
//! - No timeout of Kafka removes a leader. So after `replica.lag.time.max.ms`, the floor for a leader is `min.insync.replicas`.
//! - A leader is replaced only in the leader epoch for which it has asked. That epoch ends even if the leader must stay, so that no
//!   late copy of its request replaces it when it acknowledges `acks=1` alone again.

use crate::Decision;
use crate::active::Active;
use crate::change::{Change, LOST_DIRECTORY, Mover, is_online};
use crate::directories::told_directory;
use crate::error::ApiError;
use crate::ids::check_epoch;
use crate::messages::{AssignReplicasToDirsRequest, SlowReplica};
use alloc::collections::{BTreeMap, BTreeSet};
use alloc::vec::Vec;
use core::time::Duration;
use flowstone_metadata::records::PartitionChangeRecord;
use flowstone_metadata::{Partition, features, floor};
use flowstone_types::{Instant, LeaderEpoch, NodeId, Uuid};

/// How long after the last report a directory that has lost its replicas gets no leaders by `auto.leader.rebalance.enable`.
const FIRST_HOLD: Duration = Duration::from_mins(1);
/// The same if it loses them again within this time after a hold.
const REPEATED_HOLD: Duration = Duration::from_mins(15);

/// The registered log directories that were slow lately. A new controller knows none.
#[derive(Default, Debug)]
pub(crate) struct SlowDisks {
    holds: BTreeMap<Uuid, Hold>,
}

#[derive(Debug)]
struct Hold {
    until: Instant,
    length: Duration,
}

/// What the controller grants a replica.
#[derive(PartialEq, Eq)]
enum Relief {
    /// It leaves the ISR.
    Leaves,
    /// The ISR needs it, but one of these members leads instead.
    HandsOver(Vec<NodeId>),
}

impl SlowDisks {
    /// Whether preferred replicas in this directory must wait for their election.
    pub fn holds_back(&self, directory: Uuid, now: Instant) -> bool {
        self.holds.get(&directory).is_some_and(|hold| now < hold.until)
    }

    /// When the next hold ends.
    pub fn next_release(&self, now: Instant) -> Instant {
        self.holds
            .values()
            .map(|hold| hold.until)
            .filter(|until| now < *until)
            .min()
            .unwrap_or(Instant::NEVER)
    }

    fn report(&mut self, directories: impl Iterator<Item = Uuid>, now: Instant) {
        self.holds.retain(|_, hold| now < hold.until.after(REPEATED_HOLD));
        for directory in directories {
            if let Some(hold) = self.holds.get_mut(&directory).filter(|hold| now < hold.until) {
                hold.until = now.after(hold.length);
            }
        }
    }

    fn hold(&mut self, directory: Uuid, now: Instant) {
        if !self.holds_back(directory, now) {
            let length =
                if self.holds.contains_key(&directory) { REPEATED_HOLD } else { FIRST_HOLD };
            self.holds.insert(directory, Hold { until: now.after(length), length });
        }
    }
}

impl Active {
    /// Decides the fields of a request that are about slow disks. The answer is the field `granted` of the response.
    pub fn relieve_slow_disks(
        &mut self,
        request: &AssignReplicasToDirsRequest,
    ) -> Result<Decision<Vec<bool>>, ApiError> {
        let broker = NodeId(request.broker_id);
        check_epoch(&self.image, broker, request.broker_epoch)?;
        self.report_slow_directories(broker, &request.slow_directories);
        let own = self.image.brokers[&broker].log_dirs.iter().copied();
        self.slow_disks.report(own.filter(|it| request.slow_directories.contains(it)), self.now);
        let mut records = Vec::new();
        let mut results = Vec::new();
        let mut seen = BTreeSet::new();
        for replica in &request.may_leave {
            let is_quick = |directory| !self.is_slow(directory);
            let partition = self.image.topics.partition(replica.id());
            results.push(
                partition.and_then(|it| self.relief(request, replica, it, is_quick)).is_some(),
            );
        }
        for replica in &request.leave {
            let id = replica.id();
            let Some(before) = self.image.topics.partition(id).filter(|_| seen.insert(id)) else {
                results.push(false);
                continue;
            };
            // Reports since the question do not count: a leader whose metadata log hangs could not follow a refusal.
            let relief = self.relief(request, replica, before, |_| true);
            let leaves = relief == Some(Relief::Leaves);
            let record = if leaves {
                if let Some(directory) = told_directory(before, broker)
                    && !replica.is_damaged
                {
                    self.slow_disks.hold(directory, self.now);
                }
                self.assign(broker, LOST_DIRECTORY, id)?
            } else if let Some(Relief::HandsOver(successors)) = relief {
                let mut change = Change::new(self, id, before, self.rules(id.topic), Mover::Nobody);
                change.candidates = Some(successors);
                change.build()
            } else {
                (before.leader == broker && before.leader_epoch.0 == replica.leader_epoch).then(
                    || PartitionChangeRecord {
                        topic_id: id.topic,
                        partition_id: id.index,
                        leader: broker.0,
                        ..PartitionChangeRecord::default()
                    },
                )
            };
            // The leader acknowledges records that its own disk lacks, so it must not be elected with that log.
            let has_left = !before.isr.contains(&broker) && !before.eligible.contains(&broker);
            results.push(leaves || has_left);
            records.extend(record.map(Into::into));
        }
        Ok(Decision::each(records, results))
    }

    fn relief(
        &self,
        request: &AssignReplicasToDirsRequest,
        replica: &SlowReplica,
        partition: &Partition,
        is_quick: impl Fn(Uuid) -> bool,
    ) -> Option<Relief> {
        let image = &self.image;
        let isr = &partition.isr;
        let broker = NodeId(request.broker_id);
        let answers = |node: &NodeId| request.answering_brokers.contains(&node.0);
        let leads_in =
            if partition.leader == broker { partition.leader_epoch } else { LeaderEpoch::NONE };
        // A leader of Apache Kafka would take the replica back at its next fetch.
        let is_flowstone = |node: &NodeId| {
            image.brokers.get(node).is_some_and(|it| features::is_flowstone(&it.features))
        };
        let is_healthy = |node: &&NodeId| {
            let works = |directory| is_online(image, **node, directory) && is_quick(directory);
            // The change may complete a reassignment.
            let stays = **node != broker && !partition.removing.contains(node);
            stays
                && answers(node)
                && image.is_active(**node)
                && self.has_current_metadata(**node)
                && told_directory(partition, **node).is_some_and(works)
        };
        let rack = |node: &NodeId| image.rack(*node);
        let min_isr = self.rules(replica.topic_id).min_isr;
        // Any member may be elected, and clients would wait for a silent one. The leader removes that member first.
        // A member without current metadata would neither lead nor follow.
        let follows = |node: &NodeId| answers(node) && self.has_current_metadata(*node);
        let may_elect_silent =
            partition.leader == broker && isr.iter().any(|it| *it != broker && !follows(it));
        // A replica whose log could not be created yet has no directory.
        let mut places = partition.replicas.iter().zip(&partition.directories);
        let is_lost = places.any(|place| place == (&broker, &LOST_DIRECTORY));
        let is_overdue = partition.leader == broker
            && told_directory(partition, broker).is_some_and(|it| self.stays_slow(it));
        let healthy = isr.iter().filter(is_healthy).map(rack);
        let keeps_floor = if is_overdue {
            healthy.count() >= min_isr.max(1)
        } else {
            floor::is_kept(isr.iter().map(rack), healthy, min_isr)
        };
        let is_possible = replica.leader_epoch == leads_in.0
            && !may_elect_silent
            && isr.contains(&broker)
            && image.metadata_version().has_directories()
            && !is_lost
            && isr.iter().all(is_flowstone);
        if !is_possible {
            return None;
        }
        if keeps_floor {
            return Some(Relief::Leaves);
        }
        let successors: Vec<NodeId> = isr.iter().filter(is_healthy).copied().collect();
        let hands_over = replica.is_damaged && partition.leader == broker && !successors.is_empty();
        hands_over.then_some(Relief::HandsOver(successors))
    }
}
