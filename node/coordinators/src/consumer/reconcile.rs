//! Moves one member a step towards its target.

use super::draft::Draft;
use super::member::{Current, Member, PartitionEpochs, Progress, each_of};
use super::request::TopicPartitions;
use crate::config::millis;
use crate::request::Text;
use alloc::collections::BTreeSet;
use alloc::sync::Arc;
use flowstone_types::{Instant, PartitionId, Uuid};

/// What a request says about the member's state.
#[derive(Clone, Copy)]
pub(super) struct Report<'a> {
    /// The epoch that the member has. `None` if it joins.
    pub epoch: Option<i32>,
    /// The partitions that the member has. `None` if it does not tell.
    pub owned: Option<&'a TopicPartitions>,
    /// Whether the member may be about to take partitions that `owned` lacks. librdkafka repeats its full request,
    /// with no partitions, until it has the metadata for its first assignment.
    pub may_lag: bool,
    pub subscription_changed: bool,
}

impl Report<'_> {
    fn may_own_one_of(&self, partitions: &PartitionEpochs) -> bool {
        !partitions.is_empty()
            && self.owned.is_none_or(|owned| each_of(owned).any(|it| partitions.contains_key(&it)))
    }
}

impl Draft<'_> {
    pub(super) fn reconcile(&mut self, id: &Text, report: Report<'_>) {
        let member = self.member(id);
        let Some(mut next) = self.next_step(member, report) else { return };
        if next == *member.current {
            return;
        }
        // If answers were lost, the member still has an older epoch. That epoch must stay valid.
        next.previous_epoch = report.epoch.unwrap_or(member.current.epoch);
        let step_ends = match next.progress {
            _ if member.is_classic() => member.step_ends,
            Progress::Unrevoked => {
                self.now.clock.after(millis(member.metadata.rebalance_timeout_ms))
            }
            Progress::Stable | Progress::Unreleased => Instant::NEVER,
        };
        let member = Member { current: Arc::new(next), step_ends, ..member.clone() };
        self.put(id, Some(member));
    }

    fn next_step(&self, member: &Member, report: Report<'_>) -> Option<Current> {
        let current = &*member.current;
        let target_epoch = self.group.epochs.assignment;
        let is_revoking = report.may_own_one_of(&current.revoking);
        if !report.subscription_changed && (is_revoking || member.is_reconciled_to(target_epoch)) {
            return None;
        }
        // The target may be older than the subscription.
        let names = self.group.topics_of(&member.metadata);
        let subscribed: BTreeSet<Uuid> =
            names.filter_map(|name| Some(self.cluster.topic(name)?.id)).collect();
        let is_subscribed = |partition: &PartitionId| subscribed.contains(&partition.topic);
        let is_target = |partition: &PartitionId| {
            member.target.as_ref().is_some_and(|all| all.contains(partition))
        };
        let (mut assigned, mut revoking): (PartitionEpochs, PartitionEpochs) =
            (current.assigned.iter())
                .map(|(partition, epoch)| (*partition, *epoch))
                .partition(|(partition, _)| is_subscribed(partition) && is_target(partition));
        let must_be_told = report.may_lag && !revoking.is_empty();
        if is_revoking {
            revoking.extend(&current.revoking);
        }
        if must_be_told || report.may_own_one_of(&revoking) {
            return Some(Current { progress: Progress::Unrevoked, assigned, revoking, ..*current });
        }
        let mut progress = Progress::Stable;
        for partition in member.target().filter(|partition| is_subscribed(partition)) {
            if self.is_owned_by_another(*partition, current) && !assigned.contains_key(partition) {
                progress = Progress::Unreleased;
            } else {
                assigned.entry(*partition).or_insert(target_epoch);
            }
        }
        Some(Current {
            epoch: target_epoch,
            progress,
            assigned,
            revoking: PartitionEpochs::new(),
            ..*current
        })
    }

    pub(super) fn is_owned_by_another(&self, partition: PartitionId, member: &Current) -> bool {
        self.group.owners.of(&partition) > usize::from(member.owned_since(partition).is_some())
    }
}
