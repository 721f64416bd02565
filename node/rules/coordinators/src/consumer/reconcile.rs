//! Moves one member a step towards its target.

use super::group::Draft;
use super::member::Current;
use crate::members::Report;
use crate::request::Text;
use flowstone_types::PartitionId;

impl Draft<'_> {
    pub(super) fn reconcile(
        &mut self,
        id: &Text,
        report: Report<'_, PartitionId>,
        subscription_changed: bool,
    ) {
        let member = self.member(id);
        let target_epoch = self.group.epochs.assignment;
        let is_taken = |it: &PartitionId| self.is_owned_by_another(*it, &member.current);
        if !subscription_changed && member.is_at_rest(report, target_epoch, is_taken) {
            return;
        }
        // The target may be older than the subscription.
        let is_subscribed = |partition: &PartitionId| {
            let name = self.cluster.topic_name(partition.topic);
            name.is_some_and(|name| self.group.subscribes(&member.metadata, &name))
        };
        if let Some(next) =
            member.step(report, target_epoch, self.now.clock, is_subscribed, is_taken)
        {
            self.put(id, Some(next));
        }
    }

    pub(super) fn is_owned_by_another(&self, partition: PartitionId, member: &Current) -> bool {
        self.group.counts.owners.of(&partition)
            > usize::from(member.owned_since(&partition).is_some())
    }
}
