//! Gives the assignor the members of a share group, one topic after the other.

use super::assignor;
use super::group::{Draft, Member, Partitions, TopicState};
use crate::request::Text;
use alloc::collections::BTreeMap;
use alloc::sync::Arc;
use alloc::vec::Vec;
use flowstone_types::{PartitionId, Uuid};

impl Draft<'_> {
    /// Begins the target assignment of the group epoch, if it is due.
    pub(super) fn update_target(&mut self) {
        if !self.is_target_due() {
            return;
        }
        let group = &*self.group;
        let states = Arc::clone(&self.group.values.topics);
        let existing = |name: &Text| Some((name.clone(), self.cluster.topic(name)?.id));
        let mut topics: Vec<_> = group.counts.subscriptions.topics().filter_map(existing).collect();
        topics.retain(|(_, id)| states.contains_key(id));
        let size =
            topics.iter().map(|(_, id)| states[id].initialized.len() + group.members().len()).sum();
        self.run_assignor(size, move |members| assign(members, &topics, &states));
    }
}

fn assign(
    members: &[(Text, Member)],
    topics: &[(Text, Uuid)],
    states: &BTreeMap<Uuid, TopicState>,
) -> Vec<Partitions> {
    let mut targets = alloc::vec![Partitions::new(); members.len()];
    for (name, topic) in topics {
        let partition = |index| PartitionId { topic: *topic, index };
        let mut positions = Vec::new();
        let mut subscribers = Vec::new();
        for (at, (_, member)) in members.iter().enumerate() {
            if member.metadata.topics.contains(name) {
                let had = member
                    .target
                    .iter()
                    .flat_map(|all| all.range(partition(0)..=partition(i32::MAX)));
                let previous = had.map(|it| it.index).collect();
                subscribers.push(assignor::Subscriber { previous, load: targets[at].len() });
                positions.push(at);
            }
        }
        let assigned = assignor::assign(&states[topic].initialized, &subscribers);
        for (at, indexes) in positions.into_iter().zip(assigned) {
            targets[at].extend(indexes.into_iter().map(partition));
        }
    }
    targets
}
