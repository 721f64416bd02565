//! One change of a share group. As for consumer groups, the records are the difference to the previous values, and those
//! values undo a change that fails.

use super::group::{Member, ShareGroup, Whole};
use super::records::{self, Key};
use super::request::ShareConfig;
use crate::cluster::Cluster;
use crate::records::Record;
use crate::request::Text;
use alloc::collections::BTreeMap;
use alloc::sync::Arc;
use alloc::vec::Vec;
use flowstone_types::Now;

pub(super) struct Draft<'a> {
    pub group: &'a mut ShareGroup,
    pub previous: Previous,
    pub config: ShareConfig,
    pub cluster: &'a dyn Cluster,
    pub now: Now,
}

/// The values before a change. `None` stands for a member that did not exist.
#[derive(Debug)]
pub(crate) struct Previous {
    whole: Whole,
    members: BTreeMap<Text, Option<Member>>,
}

impl<'a> Draft<'a> {
    pub fn new(group: &'a mut ShareGroup, cluster: &'a dyn Cluster, now: Now) -> Self {
        let previous = Previous { whole: group.whole.clone(), members: BTreeMap::new() };
        Self { config: cluster.share_config(&group.id), group, previous, cluster, now }
    }

    pub fn put(&mut self, id: &Text, member: Option<Member>) {
        let previous = self.group.put(id, member);
        self.previous.members.entry(id.clone()).or_insert(previous);
    }

    /// Raises the group epoch, at most once in a change.
    pub fn raise_epoch(&mut self) {
        let epochs = &mut self.group.whole.epochs;
        epochs.group = self.previous.whole.epochs.group;
        epochs.raise(epochs.metadata_hash, self.now);
    }

    /// The records of the change, in the order that Kafka's loader needs, and the values that undo it.
    pub fn finish(self) -> (Vec<Record>, Previous) {
        let (group, previous) = (&*self.group, self.previous);
        let (id, old, new) = (&*group.id, &previous.whole, &group.whole);
        let (mut records, mut targets, mut currents) = (Vec::new(), Vec::new(), Vec::new());
        for (member, old) in &previous.members {
            let old = old.as_ref();
            let Some(new) = group.members().get(member) else {
                let keys = [Key::Current, Key::Target, Key::Member];
                records.extend(keys.map(|key| key(member.clone()).tombstone(id)));
                continue;
            };
            if old.is_none_or(|old| old.metadata != new.metadata) {
                records.push(records::member(id, member, &new.metadata));
            }
            if let Some(target) = &new.target
                && old.is_none_or(|old| old.target != new.target)
            {
                targets.push(records::target(id, member, target));
            }
            if old.is_none_or(|old| old.current != new.current) {
                currents.push(records::current(id, member, &new.current));
            }
        }
        if old.epochs.group != new.epochs.group {
            records.push(records::group_epoch(id, &new.epochs));
        }
        records.append(&mut targets);
        if old.epochs.assignment != new.epochs.assignment {
            records.push(records::target_epoch(id, &new.epochs));
        }
        records.append(&mut currents);
        if !Arc::ptr_eq(&old.topics, &new.topics) && old.topics != new.topics {
            records.push(records::topics(id, &new.topics));
        }
        (records, previous)
    }
}

impl ShareGroup {
    /// Undoes the last change.
    pub fn restore(&mut self, previous: Previous) {
        self.whole = previous.whole;
        for (id, member) in previous.members {
            self.put(&id, member);
        }
    }
}
