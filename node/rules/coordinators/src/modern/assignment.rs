//! Runs the assignor of a modern group, and stores its result. The shell runs a large one beside the shard, as Kafka does.

use super::GroupType;
use super::draft::Draft;
use super::group::{MemberOf, ModernGroup};
use crate::groups::Effect;
use crate::members::{Member, Profile};
use crate::request::Text;
use alloc::boxed::Box;
use alloc::collections::{BTreeMap, BTreeSet};
use alloc::sync::Arc;
use alloc::vec::Vec;
use core::any::Any;
use core::fmt;

/// Partitions, and pairs of a member and a topic, up to which a heartbeat computes the assignment. That takes a few milliseconds.
const INLINE_SIZE_MAX: usize = 5_000;

type Target<T> = BTreeSet<<T as GroupType>::Item>;
/// A `Vec<Target<T>>`. The shell does not know the type of the group.
type AnyTargets = Box<dyn Any + Send>;

/// A group in one group epoch.
pub(super) struct Snapshot {
    group: Text,
    epoch: i32,
    /// The member ids and instance ids, in the order of the targets.
    members: Vec<(Text, Option<Text>)>,
    assignor: Box<dyn Fn() -> AnyTargets + Send + Sync>,
}

/// An assignment that any thread can compute.
#[derive(Clone, Debug)]
pub struct AssignmentJob(Arc<Snapshot>);

/// The result of an [`AssignmentJob`].
#[derive(Debug)]
pub struct Assignment {
    snapshot: Arc<Snapshot>,
    targets: AnyTargets,
}

impl fmt::Debug for Snapshot {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:?} in epoch {}", self.group, self.epoch)
    }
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
        Assignment { targets: (self.0.assignor)(), snapshot: self.0 }
    }
}

impl Assignment {
    pub(crate) fn group(&self) -> &Text {
        &self.snapshot.group
    }
}

impl<T: GroupType> Draft<'_, T> {
    /// Whether the group epoch lacks its target assignment, none is being computed, and the last one is older than the
    /// assignment interval.
    pub fn is_target_due(&self) -> bool {
        let epochs = &self.group.epochs;
        epochs.assignment != epochs.group
            && self.group.assigning.strong_count() == 0
            && !epochs.was_assigned_within(self.settings.assignment_interval_ms, self.now)
    }

    /// Computes the target assignment of the group epoch, or asks the shell to if its `size` is large. `assignor` returns a
    /// target for each member that it is given.
    pub fn run_assignor(
        &mut self,
        size: usize,
        assignor: impl Fn(&[(Text, MemberOf<T>)]) -> Vec<Target<T>> + Send + Sync + 'static,
    ) {
        // As in Kafka, static members come first, by instance id. So they keep their ranges across restarts.
        let mut members: Vec<_> = self.group.members().clone().into_iter().collect();
        members.sort_by(|(_, a), (_, b)| {
            let (a, b) = (a.metadata.instance(), b.metadata.instance());
            (a.is_none(), a).cmp(&(b.is_none(), b))
        });
        let ids =
            members.iter().map(|(id, it)| (id.clone(), it.metadata.instance().map(Text::from)));
        let job = AssignmentJob(Arc::new(Snapshot {
            group: self.group.id.clone(),
            epoch: self.group.epochs.group,
            members: ids.collect(),
            assignor: Box::new(move || -> AnyTargets { Box::new(assignor(&members)) }),
        }));
        self.group.assigning = Arc::downgrade(&job.0);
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
        if !self.group.assigning.ptr_eq(&Arc::downgrade(&snapshot)) {
            return;
        }
        let targets = targets.downcast::<Vec<Target<T>>>().expect("this group has made the job");
        // A static member may have returned with another id.
        let present = |((id, instance), target): (&(Text, Option<Text>), Target<T>)| {
            let successor = || self.group.statics.holder(instance.as_deref()?);
            let id = self.group.members().contains_key(id).then_some(id).or_else(successor)?;
            Some((id.clone(), target))
        };
        let mut targets: Vec<_> =
            snapshot.members.iter().zip(*targets).filter_map(present).collect();
        let partitions: usize = targets.iter().map(|(_, target)| target.len()).sum();
        let more = partitions.saturating_sub(self.group.partitions());
        if more > 0 && !self.has_memory_for(more * ModernGroup::<T>::PARTITION_BYTES) {
            self.leave_out_new_partitions(&mut targets);
            if targets.iter().all(|(id, target)| self.member(id).target().eq(target)) {
                return;
            }
            // The next epoch stays due until there is memory, also for another coordinator.
            let epochs = &mut self.group.epochs;
            epochs.raise(epochs.metadata_hash, self.now);
        }
        self.set_targets(snapshot.epoch, targets);
    }

    /// Keeps the partitions that the group has memory for: those of its last assignment, each for as many members as before.
    fn leave_out_new_partitions(&self, targets: &mut [(Text, Target<T>)]) {
        let mut seats = BTreeMap::<&T::Item, usize>::new();
        for member in self.group.members().values() {
            member.target().for_each(|item| *seats.entry(item).or_default() += 1);
        }
        for item in &self.group.orphaned {
            seats.entry(item).or_insert(1);
        }
        for (_, target) in targets {
            target.retain(|item| {
                let Some(free) = seats.get_mut(item).filter(|free| **free > 0) else {
                    return false;
                };
                *free -= 1;
                true
            });
        }
    }

    fn set_targets(&mut self, epoch: i32, targets: Vec<(Text, Target<T>)>) {
        for (id, target) in targets {
            let member = self.member(&id);
            if member.target.as_deref() != Some(&target) {
                let member = Member { target: Some(Arc::new(target)), ..member.clone() };
                self.put(&id, Some(member));
            }
        }
        self.group.reserved = 0;
        self.group.orphaned = BTreeSet::new();
        self.group.epochs.assignment = epoch;
        self.group.epochs.assigned_at = self.now.wall;
    }
}
