//! Gives the assignor the members of a consumer group, with their topics and previous partitions.

use super::group::{Draft, Resolved};
use super::member::{Member, Partitions};
use crate::assignors::{Assignor, Subscriber};
use crate::cluster::Topic;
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
        let existing = |name: &Text| Some((name.clone(), self.cluster.topic(name)?));
        let topics: Vec<_> = group.counts.subscriptions.topics().filter_map(existing).collect();
        let size =
            topics.iter().map(|(_, topic)| topic.partitions as usize + group.members().len()).sum();
        let assignor = group.assignor(self.config);
        let regexes = Arc::clone(&group.values.regexes);
        self.run_assignor(size, move |members| assign(members, assignor, &topics, &regexes));
    }
}

/// `topics` are the subscribed topics that exist, sorted by name.
fn assign(
    members: &[(Text, Member)],
    assignor: Assignor,
    topics: &[(Text, Topic)],
    regexes: &BTreeMap<Text, Resolved>,
) -> Vec<Partitions> {
    let positions: BTreeMap<Uuid, usize> =
        topics.iter().map(|(_, topic)| topic.id).zip(0..).collect();
    let subscriber = |(_, member): &(Text, Member)| {
        let matched = regexes.get(&member.metadata.regex).map(|resolved| &*resolved.topics);
        let names = member.metadata.topics.iter().chain(matched.into_iter().flatten());
        let mut topics: Vec<_> =
            names.filter_map(|name| topics.binary_search_by(|(it, _)| it.cmp(name)).ok()).collect();
        topics.sort_unstable();
        topics.dedup();
        let previous =
            member.target().filter_map(|it| Some((*positions.get(&it.topic)?, it.index)));
        Subscriber { topics, previous: previous.collect() }
    };
    let subscribers: Vec<_> = members.iter().map(subscriber).collect();
    let counts: Vec<_> = topics.iter().map(|(_, topic)| topic.partitions).collect();
    let partition = |(topic, index): (usize, i32)| PartitionId { topic: topics[topic].1.id, index };
    let assigned = assignor.assign(&counts, &subscribers).into_iter();
    assigned.map(|all| all.into_iter().map(partition).collect()).collect()
}
