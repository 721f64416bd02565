//! The rules for the committed metadata, from one offset to the next. Each offset is checked once.
//!
//! - The active controller has the same image as the nodes that replay its records.
//! - A delta tells all that has changed.
//! - Each change of a partition raises its partition epoch, and each new leader its leader epoch.
//! - Replicas are on brokers that have registered.
//! - A reassignment knows which replicas it has added, so a partition keeps its replication factor.
//! - After an unclean election, only the leader is in sync, and no replica is eligible (KIP-966).
//! - A broker that may have lost records is neither in sync nor eligible when it registers again (KIP-966).

use std::collections::{BTreeMap, BTreeSet};

use flowstone_metadata::{Delta, Image, Partition};
use flowstone_types::{NodeId, Offset, PartitionId, Uuid};

use super::image::{check_configs, check_fenced, check_lists, check_snapshot};

/// One in so many changed images goes through a snapshot.
const SNAPSHOT_EVERY: u64 = 16;

/// The newest committed image, and what is remembered of earlier ones.
#[derive(Default)]
pub struct Metadata {
    image: Image,
    offset: Offset,
    /// The highest offset at which a node has published an image.
    published: Offset,
    /// How many images have differed from the one before.
    changes: u64,
    /// The brokers that were ever registered, or had replicas in a snapshot.
    brokers: BTreeSet<NodeId>,
    /// The replication factor of each topic, if no reassignment changes it.
    factors: Option<BTreeMap<Uuid, usize>>,
    /// The broker epochs of killed processes, with their partitions that are not flushed.
    killed: BTreeMap<(NodeId, i64), Vec<PartitionId>>,
}

impl Metadata {
    /// The metadata log is committed below this offset.
    pub const fn offset(&self) -> Offset {
        self.offset
    }

    /// No reassignment asks for another number of replicas.
    pub fn expect_constant_replication_factors(&mut self) {
        self.factors.get_or_insert_default();
    }

    /// The process with this broker epoch may lose records of these partitions.
    pub fn note_kill(&mut self, node: NodeId, epoch: i64, unflushed: Vec<PartitionId>) {
        if self.image.brokers.get(&node).is_some_and(|it| it.broker_epoch == epoch) {
            self.killed.insert((node, epoch), unflushed);
        }
    }

    /// A node has replayed the log up to `offset`. `change` has its last image, and the delta from there.
    pub fn published(&mut self, image: &Image, offset: Offset, change: Option<(&Image, &Delta)>) {
        if offset <= self.published {
            return;
        }
        self.published = offset;
        assert!(
            offset != self.offset || *image == self.image,
            "the active controller has another image at offset {offset}"
        );
        if let Some((before, told)) = change {
            check_delta(&Delta::between(before, image), told);
        }
    }

    /// Checks a newer image, and returns what has changed. `follows` tells whether records have led to it.
    pub fn commit(&mut self, image: &Image, offset: Offset, follows: bool) -> Delta {
        let before = std::mem::replace(&mut self.image, image.clone());
        self.offset = offset;
        let delta = Delta::between(&before, image);
        if delta.is_empty() {
            return delta;
        }
        self.brokers.extend(&delta.brokers);
        for &(topic, index) in &delta.partitions {
            let id = PartitionId { topic, index };
            let partition = image.topics.partition(id).expect("it is of this image");
            check_lists(partition);
            check_fenced(image, partition);
            if !follows {
                self.brokers.extend(&partition.replicas);
            } else if let Some(earlier) = before.topics.partition(id) {
                check_change(earlier, partition);
            }
            self.check_replicas(topic, partition);
        }
        if !delta.brokers.is_empty() {
            for (_, partition) in image.topics.iter().flat_map(|topic| topic.partitions()) {
                check_fenced(image, partition);
            }
            self.check_killed();
        }
        if !delta.configs.is_empty() || !delta.topics_deleted.is_empty() {
            check_configs(image);
        }
        self.changes += 1;
        if self.changes.is_multiple_of(SNAPSHOT_EVERY) {
            check_snapshot(image);
        }
        delta
    }

    fn check_replicas(&mut self, topic: Uuid, partition: &Partition) {
        assert!(
            partition.replicas.iter().all(|node| self.brokers.contains(node)),
            "a replica is on a broker that has never registered: {partition:?}"
        );
        let Some(factors) = &mut self.factors else { return };
        let original = partition.replicas.len() - partition.adding.len();
        let factor = *factors.entry(topic).or_insert(original);
        assert!(original == factor, "the replication factor is no longer {factor}: {partition:?}");
    }

    /// Checks the brokers that have registered again after a kill.
    fn check_killed(&mut self) {
        let image = &self.image;
        self.killed.retain(|(node, epoch), unflushed| {
            if image.brokers.get(node).is_some_and(|it| it.broker_epoch == *epoch) {
                return true;
            }
            for partition in unflushed.iter().filter_map(|id| image.topics.partition(*id)) {
                assert!(
                    !partition.isr.contains(node) && !partition.eligible.contains(node),
                    "broker {node} is in sync or eligible after an unclean shutdown: {partition:?}"
                );
            }
            false
        });
    }
}

/// Checks the delta that a node was `told` against the one that is `found` by comparing its images.
fn check_delta(found: &Delta, told: &Delta) {
    let flags = |it: &Delta| {
        let Delta { controllers, features, client_quotas, scram, acls, .. } = *it;
        [controllers, features, client_quotas, scram, acls, it.delegation_tokens, it.producer_ids]
    };
    let tells_all = found.partitions.is_subset(&told.partitions)
        && found.brokers.is_subset(&told.brokers)
        && found.configs.is_subset(&told.configs)
        && found.topics_created == told.topics_created
        && found.topics_deleted.keys().eq(told.topics_deleted.keys())
        && flags(found).into_iter().zip(flags(told)).all(|(found, told)| told || !found);
    assert!(tells_all, "a delta does not tell all that has changed: {told:?}, not {found:?}");
}

/// Checks a partition that has changed once or several times.
fn check_change(before: &Partition, after: &Partition) {
    assert!(
        after.partition_epoch > before.partition_epoch,
        "a change does not raise the partition epoch: {before:?}, then {after:?}"
    );
    let new_leaders = i32::from(after.leader != before.leader);
    assert!(
        after.leader_epoch.0 >= before.leader_epoch.0 + new_leaders,
        "a leader does not get a new leader epoch: {before:?}, then {after:?}"
    );
    // A second change may have fenced the new leader, which is then eligible.
    let is_unclean = after.recovering && !before.recovering && after.leader != NodeId::NONE;
    assert!(
        !is_unclean || (*after.isr == [after.leader] && after.eligible.is_empty()),
        "another replica counts after an unclean election: {before:?}, then {after:?}"
    );
}
