//! Reassignments: moves partitions to other brokers.
//!
//! Separate because a reassignment needs many changes. It begins or is cancelled here. Each later
//! [change](crate::change) of the partition checks whether it is complete.
//!
//! Invariants:
//!
//! - During a reassignment, the list of replicas has first those that stay, then those that will be removed.
//! - Without the added replicas, it is the list from before the reassignment, even if the target has changed
//!   meanwhile. Cancelling restores that list.
//! - The reassignment is complete once all added replicas are in sync. It does not wait for replicas that it does
//!   not move, unless fewer are added than removed. A leader that it removes [hands over](crate::moves) first.

use crate::Decision;
use crate::active::Active;
use crate::batch::{check_batch, check_fits};
use crate::change::{Change, Mover};
use crate::error::{ApiError, ErrorKind};
use crate::moves::Reason;
use crate::partitions::check_replicas;
use crate::topic_rules::{check_rules, own_configs};
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;
use flowstone_config::TopicRules;
use flowstone_metadata::features::ELR_VERSION;
use flowstone_metadata::records::PartitionChangeRecord;
use flowstone_metadata::{MetadataRecord, Partition};
use flowstone_types::{NodeId, PartitionId};

/// The new replicas of a partition. `None` cancels a reassignment.
pub type Target = Option<Vec<NodeId>>;

/// The results, by topic and partition.
pub type Reassigned = Vec<(String, Vec<(i32, Result<(), ApiError>)>)>;

/// A reassignment in progress.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Reassignment {
    /// The partition.
    pub index: i32,
    /// All replicas, including those that will be removed.
    pub replicas: Vec<NodeId>,
    /// The replicas that are being added.
    pub adding: Vec<NodeId>,
    /// The replicas that will be removed.
    pub removing: Vec<NodeId>,
}

impl Active {
    /// Begins, changes and cancels reassignments. All valid ones take effect together. If `may_change_factor`
    /// is false (AllowReplicationFactorChange, KIP-860), the number of replicas must not change.
    pub fn alter_reassignments(
        &self,
        topics: &[(String, Vec<(i32, Target)>)],
        may_change_factor: bool,
        rules: &TopicRules,
    ) -> Result<Decision<Reassigned>, ApiError> {
        let mut records = Vec::new();
        let mut answers = Vec::with_capacity(topics.len());
        for (name, partitions) in topics {
            let reassign = |(index, target): &(i32, Target)| {
                let record =
                    self.reassign(name, *index, target.as_deref(), may_change_factor, rules);
                (*index, record.map(|record| records.extend(record.map(Into::into))))
            };
            answers.push((name.clone(), partitions.iter().map(reassign).collect()));
            check_fits(records.len())?;
        }
        check_batch(&self.image, &records)?;
        Ok(Decision::atomic(records, answers))
    }

    /// Plans the moves of the leaders that a cancellation for these partitions would remove, and returns their partitions. Wait for
    /// [`Active::is_moving_any`] before the cancellation.
    pub fn prepare_cancellations(
        &mut self,
        mut partitions: Vec<(String, Vec<i32>)>,
    ) -> Vec<(String, Vec<i32>)> {
        for (name, indexes) in &mut partitions {
            let Some(topic) = self.image.topics.named(name).map(|it| it.id) else { continue };
            indexes.retain(|index| {
                self.plan_move(PartitionId { topic, index: *index }, Reason::Cancellation)
            });
        }
        partitions
    }

    /// Plans the moves for which reassignments wait since these records, which are applied.
    pub(crate) fn complete_reassignments(&mut self, records: &[MetadataRecord]) {
        if self.members.reassigning.is_empty() {
            return;
        }
        for record in records {
            if let MetadataRecord::PartitionChangeRecord(change) = record {
                let id = PartitionId { topic: change.topic_id, index: change.partition_id };
                self.plan_move(id, Reason::Reassignment);
            }
        }
    }

    fn reassign(
        &self,
        name: &str,
        index: i32,
        target: Option<&[NodeId]>,
        may_change_factor: bool,
        rules: &TopicRules,
    ) -> Result<Option<PartitionChangeRecord>, ApiError> {
        let unknown = |what: String| ApiError::new(ErrorKind::UnknownTopicOrPartition, what);
        let topic = self.image.topics.named(name);
        let topic =
            topic.ok_or_else(|| unknown(format!("Unable to find a topic named {name}.")))?;
        let before = topic
            .partition(index)
            .ok_or_else(|| unknown(format!("Unable to find partition {name}:{index}.")))?;
        let id = PartitionId { topic: topic.id, index };
        let mut change = Change::new(self, id, before, self.rules(topic.id), Mover::Nobody);
        match target {
            None => {
                change.isr = self.called_off(name, id, before)?;
                change.replicas.retain(|node| !before.adding.contains(node));
                change.removing = Vec::new();
                change.adding = Vec::new();
            }
            Some(target) => {
                check_replicas(&self.image, target)?;
                let stays = |node: &&NodeId| !before.removing.contains(node);
                let factor = before.replicas.iter().filter(stays).count();
                if !may_change_factor && target.len() != factor {
                    let message = format!(
                        "The replication factor is changed from {factor} to {}",
                        target.len()
                    );
                    return Err(ApiError::new(ErrorKind::InvalidReplicationFactor, message));
                }
                // A reassignment that adds replicas may be replaced by one that returns to the old number.
                let old_factor = before.replicas.len() - before.adding.len();
                if target.len() < factor.min(old_factor) {
                    let configs = own_configs(&self.image, name);
                    check_rules(name, rules.broken_by_replicas(name, target.len(), configs))?;
                }
                let sorted = |mut nodes: Vec<NodeId>| {
                    nodes.sort_unstable();
                    nodes
                };
                let goes = |node: &&NodeId| !target.contains(node);
                change.removing = sorted(before.replicas.iter().filter(goes).copied().collect());
                change.replicas = [target, &change.removing].concat();
                // A replica of an earlier target that is not in the new one may already be in sync. It is
                // removed together with the others, when the reassignment is complete. Until then, it counts as
                // added, so that cancelling removes it. (Apache Kafka forgets this if the new target adds
                // another replica, and would keep it forever.)
                let is_new = |node: &&NodeId| {
                    !before.replicas.contains(node) || before.adding.contains(node)
                };
                change.adding = sorted(change.replicas.iter().filter(is_new).copied().collect());
            }
        }
        Ok(change.build())
    }

    /// The ISR without the added replicas, after a cancellation. If only added replicas have all committed
    /// records, cancelling may lose some. The topic must then allow unclean elections.
    fn called_off(
        &self,
        name: &str,
        id: PartitionId,
        before: &Partition,
    ) -> Result<Vec<NodeId>, ApiError> {
        if before.adding.is_empty() && before.removing.is_empty() {
            return Err(ErrorKind::NoReassignmentInProgress.into());
        }
        let old = |nodes: &[NodeId]| -> Vec<NodeId> {
            nodes.iter().copied().filter(|node| !before.adding.contains(node)).collect()
        };
        let isr = old(&before.isr);
        // The replicas that have all committed records (KIP-966).
        let holders = [&before.isr, &before.eligible, &before.last_known];
        let holders = holders.into_iter().find(|holders| !holders.is_empty());
        if holders.is_none_or(|holders| !old(holders).is_empty()) {
            return Ok(isr);
        }
        if !self.rules(id.topic).unclean {
            let message = format!(
                "Unable to revert partition assignment for {name}:{} because it would require an unclean leader election.",
                id.index
            );
            return Err(ApiError::new(ErrorKind::InvalidReplicaAssignment, message));
        }
        // Any other active replica is then elected uncleanly. Apache Kafka puts the first replica into the ISR
        // even if it is fenced, against KIP-841. Here, that is done only if an ISR must not be empty.
        let elr = self.image.feature(ELR_VERSION) > 0;
        Ok(old(&before.replicas).into_iter().take(usize::from(!elr)).collect())
    }

    /// The reassignments in progress, by topic. `told` selects partitions (`None` for all).
    pub fn reassignments(
        &self,
        told: Option<&[(String, Vec<i32>)]>,
    ) -> Vec<(String, Vec<Reassignment>)> {
        let mut found: Vec<(String, Vec<Reassignment>)> = Vec::new();
        let mut add = |name: &str, index, partition: &Partition| {
            if partition.adding.is_empty() && partition.removing.is_empty() {
                return;
            }
            let reassignment = Reassignment {
                index,
                replicas: partition.replicas.to_vec(),
                adding: partition.adding.to_vec(),
                removing: partition.removing.to_vec(),
            };
            match found.last_mut() {
                Some((last, of_topic)) if last == name => of_topic.push(reassignment),
                Some(_) | None => found.push((name.into(), [reassignment].into())),
            }
        };
        let topics = &self.image.topics;
        if let Some(told) = told {
            for (name, indexes) in told {
                let Some(topic) = topics.named(name) else { continue };
                for index in indexes {
                    if let Some(partition) = topic.partition(*index) {
                        add(name, *index, partition);
                    }
                }
            }
        } else {
            for id in self.members.reassigning.iter() {
                let topic = topics.with_id(id.topic).expect("a topic of the image");
                let partition = topic.partition(id.index).expect("a partition of the image");
                add(&topic.name, id.index, partition);
            }
        }
        found
    }
}
