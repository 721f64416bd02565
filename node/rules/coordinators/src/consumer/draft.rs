//! One change of a consumer group. It changes the group at once, and remembers the previous values.
//!
//! The records are the difference between the two, so the log and the memory cannot disagree. The previous values
//! also undo a change that fails halfway, or that the log refuses.

use super::group::{ConsumerGroup, Resolved};
use super::member::Member;
use super::records::{self, Key};
use crate::cluster::{Cluster, GroupConfig};
use crate::config::ConsumerConfig;
use crate::members::Epochs;
use crate::records::Record;
use crate::request::Text;
use crate::tallies::Difference;
use alloc::collections::BTreeMap;
use alloc::vec::Vec;
use flowstone_types::Now;

pub(crate) struct Draft<'a> {
    pub(super) group: &'a mut ConsumerGroup,
    pub(super) previous: Previous,
    pub(super) config: &'a ConsumerConfig,
    pub(super) group_config: GroupConfig,
    pub(super) cluster: &'a dyn Cluster,
    pub(super) now: Now,
}

/// The values before a change. `None` stands for an entry that did not exist.
#[derive(Debug)]
pub(crate) struct Previous {
    pub(super) epochs: Epochs,
    pub(super) members: BTreeMap<Text, Option<Member>>,
    regexes: BTreeMap<Text, Option<Resolved>>,
}

impl<'a> Draft<'a> {
    pub fn new(
        group: &'a mut ConsumerGroup,
        config: &'a ConsumerConfig,
        cluster: &'a dyn Cluster,
        now: Now,
    ) -> Self {
        let previous =
            Previous { epochs: group.epochs, members: BTreeMap::new(), regexes: BTreeMap::new() };
        let group_config = cluster.group_config(&group.id);
        Self { group, previous, config, group_config, cluster, now }
    }

    /// The configured heartbeat interval of this group.
    pub(super) fn heartbeat_interval_ms(&self) -> i32 {
        self.group_config.heartbeat_interval_ms.unwrap_or(self.config.heartbeat_interval_ms)
    }

    /// A member that the caller has found or added.
    pub(super) fn member(&self, id: &str) -> &Member {
        self.group.members().get(id).expect("the caller found or added this member")
    }

    pub(super) fn put(&mut self, id: &Text, member: Option<Member>) {
        let previous = self.group.put(id, member);
        self.previous.members.entry(id.clone()).or_insert(previous);
    }

    pub(super) fn put_regex(&mut self, regex: &Text, resolved: Option<Resolved>) {
        let previous = self.group.put_regex(regex, resolved);
        self.previous.regexes.entry(regex.clone()).or_insert(previous);
    }

    /// Undoes the change.
    pub fn discard(self) {
        self.group.restore(self.previous);
    }

    /// The records of the change, in the order that Kafka's loader needs, and the values that undo it.
    pub fn finish(self) -> (Vec<Record>, Previous) {
        let (group, previous) = (&*self.group, self.previous);
        let id = &*group.id;
        let mut records = Vec::new();
        let changed = Difference::of(&previous.members, group.members());
        for member in changed.removed {
            let keys = [Key::Current, Key::Target, Key::Member];
            records.extend(keys.map(|key| key(member.clone()).tombstone(id)));
        }
        records.extend(changed.metadata.iter().map(|(member, it)| records::member(id, member, it)));
        for (regex, old) in &previous.regexes {
            match (old, group.regexes().get(regex)) {
                (Some(old), Some(new)) if old.topics == new.topics => {}
                (_, Some(new)) => records.push(records::regex(id, regex, new)),
                (Some(_), None) => records.push(Key::Regex(regex.clone()).tombstone(id)),
                (None, None) => {}
            }
        }
        let (old, new) = (&previous.epochs, &group.epochs);
        if (old.group, old.metadata_hash) != (new.group, new.metadata_hash) {
            records.push(records::group_epoch(id, new));
        }
        if old.has_partition_metadata && !new.has_partition_metadata {
            records.push(Key::PartitionMetadata.tombstone(id));
        }
        records.extend(changed.targets.iter().map(|(member, it)| records::target(id, member, it)));
        if (old.assignment, old.assigned_at) != (new.assignment, new.assigned_at) {
            records.push(records::target_epoch(id, new));
        }
        records
            .extend(changed.currents.iter().map(|(member, it)| records::current(id, member, it)));
        (records, previous)
    }
}

impl ConsumerGroup {
    /// Undoes the last change.
    pub fn restore(&mut self, previous: Previous) {
        self.epochs = previous.epochs;
        for (id, member) in previous.members {
            self.put(&id, member);
        }
        for (regex, resolved) in previous.regexes {
            self.put_regex(&regex, resolved);
        }
    }
}
