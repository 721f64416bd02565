//! One change of a streams group. As for consumer groups, the records are the difference to the previous values.

use super::group::{Member, StreamsGroup, Values};
use super::records::{self, Key};
use super::request::StreamsConfig;
use super::task::listed;
use crate::cluster::Cluster;
use crate::consumer::target_epoch_value;
use crate::records::Record;
use crate::request::Text;
use crate::tallies::Difference;
use alloc::boxed::Box;
use alloc::collections::BTreeMap;
use alloc::vec::Vec;
use flowstone_types::Now;

pub(super) struct Draft<'a> {
    pub group: &'a mut StreamsGroup,
    previous: Previous,
    pub config: StreamsConfig,
    pub cluster: &'a dyn Cluster,
    pub now: Now,
}

/// The values before a change. `None` stands for a member that did not exist.
#[derive(Debug)]
pub(crate) struct Previous {
    values: Box<Values>,
    members: BTreeMap<Text, Option<Member>>,
}

impl<'a> Draft<'a> {
    pub fn new(group: &'a mut StreamsGroup, cluster: &'a dyn Cluster, now: Now) -> Self {
        let previous =
            Previous { values: Box::new(group.values.clone()), members: BTreeMap::new() };
        let config = cluster.streams_config(&group.id);
        Self { group, previous, config, cluster, now }
    }

    /// A member that the caller has found or added.
    pub fn member(&self, id: &str) -> &Member {
        self.group.members().get(id).expect("the caller found or added this member")
    }

    pub fn put(&mut self, id: &Text, member: Option<Member>) {
        let previous = self.group.put(id, member);
        self.previous.members.entry(id.clone()).or_insert(previous);
    }

    /// Undoes the change.
    pub fn discard(self) {
        self.group.restore(self.previous);
    }

    /// The records of the change, in the order that Kafka's loader needs, and the values that undo it.
    pub fn finish(self) -> (Vec<Record>, Previous) {
        let (group, previous) = (&*self.group, self.previous);
        let (id, old, new) = (&*group.id, &*previous.values, &group.values);
        let changed = Difference::of(&previous.members, group.members());
        let mut records = Vec::new();
        for member in changed.removed {
            let keys = [Key::Current, Key::Target, Key::Member];
            records.extend(keys.map(|key| key(member.clone()).tombstone(id)));
        }
        for (member, metadata) in changed.metadata {
            records.push(Key::Member(member.clone()).with(id, metadata));
        }
        if let (None, Some(stored)) = (&old.stored, &new.stored) {
            records.push(Key::Topology.with(id, &stored.topology));
        }
        if old.epochs.group != new.epochs.group {
            records.push(Key::Group.with(id, &records::group(new)));
        }
        for (member, target) in changed.targets {
            records.push(Key::Target(member.clone()).with(id, &listed(target)));
        }
        if old.epochs.assignment != new.epochs.assignment {
            records.push(Key::TargetEpoch.with(id, &target_epoch_value(&new.epochs)));
        }
        for (member, current) in changed.currents {
            records.push(Key::Current(member.clone()).with(id, &records::current(current)));
        }
        (records, previous)
    }
}

impl StreamsGroup {
    /// Undoes the last change.
    pub fn restore(&mut self, previous: Previous) {
        self.values = *previous.values;
        for (id, member) in previous.members {
            self.put(&id, member);
        }
    }
}
