//! Moves one member a step towards its target.

use super::draft::Draft;
use super::member::Current;
use crate::members::Report;
use crate::request::Text;
use alloc::collections::BTreeSet;
use flowstone_types::{PartitionId, Uuid};

impl Draft<'_> {
    pub(super) fn reconcile(
        &mut self,
        id: &Text,
        report: Report<'_, PartitionId>,
        subscription_changed: bool,
    ) {
        let (member, target_epoch) = (self.member(id), self.group.epochs.assignment);
        if !subscription_changed && member.is_at_rest(report, target_epoch) {
            return;
        }
        // The target may be older than the subscription.
        let names = self.group.topics_of(&member.metadata);
        let subscribed: BTreeSet<Uuid> =
            names.filter_map(|name| Some(self.cluster.topic(name)?.id)).collect();
        let is_subscribed = |partition: &PartitionId| subscribed.contains(&partition.topic);
        let is_taken = |it: &PartitionId| self.is_owned_by_another(*it, &member.current);
        if let Some(next) =
            member.step(report, target_epoch, self.now.clock, is_subscribed, is_taken)
        {
            self.put(id, Some(next));
        }
    }

    pub(super) fn is_owned_by_another(&self, partition: PartitionId, member: &Current) -> bool {
        self.group.owners.of(&partition) > usize::from(member.owned_since(&partition).is_some())
    }
}
