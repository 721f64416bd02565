//! Computes the target assignment of a consumer group. The shell computes a large one beside the shard, as Kafka does.

use super::group::{Draft, Resolved};
use super::member::{Member, Partitions};
use crate::assignors::{Assignor, Subscriber};
use crate::cluster::Topic;
use crate::groups::Effect;
use crate::request::Text;
use alloc::collections::BTreeMap;
use alloc::sync::Arc;
use alloc::vec::Vec;
use flowstone_types::{PartitionId, Uuid};

/// Partitions, and pairs of a member and a topic, up to which a heartbeat computes the assignment. That takes a few milliseconds.
const INLINE_SIZE_MAX: usize = 5_000;

/// A group and its topics in one group epoch.
#[derive(Debug)]
pub(super) struct Snapshot {
    group: Text,
    epoch: i32,
    assignor: Assignor,
    /// The subscribed topics that exist, sorted by name.
    topics: Vec<(Text, Topic)>,
    members: Vec<(Text, Member)>,
    regexes: Arc<BTreeMap<Text, Resolved>>,
}

/// An assignment that any thread can compute.
#[derive(Clone, Debug)]
pub struct AssignmentJob(Arc<Snapshot>);

/// The result of an [`AssignmentJob`].
#[derive(Debug)]
pub struct Assignment {
    snapshot: Arc<Snapshot>,
    /// One for each member of the snapshot.
    targets: Vec<Partitions>,
}

impl PartialEq for AssignmentJob {
    fn eq(&self, other: &Self) -> bool {
        Arc::ptr_eq(&self.0, &other.0)
    }
}

impl Eq for AssignmentJob {}

impl AssignmentJob {
    /// Runs the assignor.
    pub fn compute(self) -> Assignment {
        let Snapshot { assignor, topics, members, regexes, .. } = &*self.0;
        let positions: BTreeMap<Uuid, usize> =
            topics.iter().map(|(_, topic)| topic.id).zip(0..).collect();
        let subscriber = |(_, member): &(Text, Member)| {
            let matched = regexes.get(&member.metadata.regex).map(|resolved| &*resolved.topics);
            let names = member.metadata.topics.iter().chain(matched.into_iter().flatten());
            let mut topics: Vec<_> = names
                .filter_map(|name| topics.binary_search_by(|(it, _)| it.cmp(name)).ok())
                .collect();
            topics.sort_unstable();
            topics.dedup();
            let previous =
                member.target().filter_map(|it| Some((*positions.get(&it.topic)?, it.index)));
            Subscriber { topics, previous: previous.collect() }
        };
        let subscribers: Vec<_> = members.iter().map(subscriber).collect();
        let counts: Vec<_> = topics.iter().map(|(_, topic)| topic.partitions).collect();
        let partition =
            |(topic, index): (usize, i32)| PartitionId { topic: topics[topic].1.id, index };
        let assigned = assignor.assign(&counts, &subscribers).into_iter();
        let targets = assigned.map(|all| all.into_iter().map(partition).collect()).collect();
        Assignment { snapshot: self.0, targets }
    }
}

impl Assignment {
    pub(crate) fn group(&self) -> &Text {
        &self.snapshot.group
    }
}

impl Draft<'_> {
    /// Computes the target assignment of the group epoch if it is due, or asks the shell to.
    pub(super) fn update_target(&mut self) {
        if !self.is_target_due() || self.group.values.assigning.strong_count() > 0 {
            return;
        }
        let group = &*self.group;
        let existing = |name: &Text| Some((name.clone(), self.cluster.topic(name)?));
        let topics: Vec<_> = group.counts.subscriptions.topics().filter_map(existing).collect();
        // As in Kafka, static members come first, by instance id. So they keep their ranges across restarts.
        let mut members: Vec<_> = group.members().clone().into_iter().collect();
        members.sort_by_key(|(_, member)| {
            let instance = member.metadata.instance.clone();
            (instance.is_none(), instance)
        });
        let size: usize =
            topics.iter().map(|(_, topic)| topic.partitions as usize + members.len()).sum();
        let job = AssignmentJob(Arc::new(Snapshot {
            group: group.id.clone(),
            epoch: group.epochs.group,
            assignor: group.assignor(self.config),
            topics,
            members,
            regexes: Arc::clone(&group.values.regexes),
        }));
        self.group.values.assigning = Arc::downgrade(&job.0);
        // A classic group may be upgraded in generation 0. No member can wait in that epoch.
        if size > INLINE_SIZE_MAX && self.group.epochs.assignment > 0 {
            self.effects.push(Effect::Assign(job));
        } else {
            self.assigned(job.compute());
        }
    }

    /// Stores an assignment, unless its epoch was undone. It counts even if a later epoch has begun, or a group that changes
    /// all the time would never get one.
    pub fn assigned(&mut self, Assignment { snapshot, targets }: Assignment) {
        if !self.group.values.assigning.ptr_eq(&Arc::downgrade(&snapshot)) {
            return;
        }
        // A static member may have returned with another id.
        let present = |((id, member), target): (&(Text, Member), Partitions)| {
            let successor = || self.group.static_id(member.metadata.instance.as_ref()?);
            let id = self.group.members().contains_key(id).then_some(id).or_else(successor)?;
            Some((id.clone(), target))
        };
        let targets = snapshot.members.iter().zip(targets).filter_map(present).collect();
        self.set_targets(snapshot.epoch, targets);
    }
}
