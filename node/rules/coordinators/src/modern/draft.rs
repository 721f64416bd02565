//! One change of a modern group. It changes the group at once, and remembers the previous values.
//!
//! The records are the difference between the two, so the log and the memory cannot disagree. The previous values
//! also undo a change that fails halfway, or that the log refuses.

use super::assignment::Snapshot;
use super::{GroupType, MemberOf, ModernGroup};
use crate::changes::Step;
use crate::cluster::Cluster;
use crate::config::{Config, GROUP_BYTES_MAX};
use crate::consumer::STATIC_LEAVE_EPOCH;
use crate::error::{Failure, coordinator_full, group_full, group_too_large};
use crate::groups::Effect;
use crate::members::{self, Epochs, Member};
use crate::memory::Footprint;
use crate::request::Text;
use crate::tallies::unreleased_instance;
use alloc::collections::{BTreeMap, BTreeSet};
use alloc::sync::{Arc, Weak};
use alloc::vec::Vec;
use flowstone_state_memory::StateMemory;
use flowstone_types::Now;

/// The configs that groups of all types have: the group's own, or else the server's.
#[derive(Clone, Copy)]
pub(crate) struct Settings {
    pub session_timeout_ms: i32,
    /// Members always get this interval. librdkafka takes it as the timeout of its next heartbeat.
    pub heartbeat_interval_ms: i32,
    pub assignment_interval_ms: i32,
    pub members_max: usize,
}

pub(crate) struct Draft<'a, T: GroupType> {
    pub group: &'a mut ModernGroup<T>,
    pub previous: Previous<T>,
    pub settings: Settings,
    pub config: T::Config<'a>,
    pub cluster: &'a dyn Cluster,
    pub now: Now,
    pub effects: &'a mut Vec<Effect>,
    memory: &'a StateMemory,
    footprint: Footprint,
}

/// The values before a change.
#[derive(Debug)]
pub(crate) struct Previous<T: GroupType> {
    pub epochs: Epochs,
    pub values: T::Values,
    assigning: Weak<Snapshot>,
    /// The members that were touched. `None` stands for one that did not exist.
    pub members: BTreeMap<Text, Option<MemberOf<T>>>,
}

impl<T: GroupType> Previous<T> {
    /// Undoes the last change of `group`.
    pub fn restore(self, group: &mut ModernGroup<T>) {
        group.counts.restore(&group.values, &self.values);
        group.epochs = self.epochs;
        group.values = self.values;
        group.assigning = self.assigning;
        for (id, member) in self.members {
            group.put(&id, member);
        }
    }
}

impl<'a, T: GroupType> Draft<'a, T> {
    pub fn new(
        group: &'a mut ModernGroup<T>,
        server: &'a Config,
        footprint: Footprint,
        step: &'a mut Step<'_>,
    ) -> Self {
        let previous = Previous {
            epochs: group.epochs,
            values: group.values.clone(),
            assigning: Weak::clone(&group.assigning),
            members: BTreeMap::new(),
        };
        let cluster = step.cluster;
        let now = step.now;
        let memory = &server.memory;
        let (settings, config) = T::config(&group.id, server, cluster);
        Self {
            group,
            previous,
            settings,
            config,
            cluster,
            now,
            effects: step.effects,
            memory,
            footprint,
        }
    }

    /// A member that the caller has found or added.
    pub fn member(&self, id: &str) -> &MemberOf<T> {
        self.group.members().get(id).expect("the caller found or added this member")
    }

    pub fn put(&mut self, id: &Text, member: Option<MemberOf<T>>) {
        let previous = self.group.put(id, member);
        self.previous.members.entry(id.clone()).or_insert(previous);
    }

    /// Undoes the change.
    pub fn discard(self) {
        self.previous.restore(self.group);
    }

    /// Refuses the change if it has enlarged the group beyond a limit.
    pub fn check_growth(&mut self) -> Result<(), Failure> {
        if self.group.bytes() > GROUP_BYTES_MAX.max(self.footprint.members) {
            Err(group_too_large())
        } else if self.has_memory_for(0) {
            Ok(())
        } else {
            Err(coordinator_full())
        }
    }

    /// Whether the node has memory for the change so far, and for `more` bytes.
    pub fn has_memory_for(&mut self, more: usize) -> bool {
        self.footprint.admits(self.memory, &self.group.id, self.group.bytes() + more, self.effects)
    }

    /// Adds the member `id`, unless it exists. A static member takes the place of its predecessor. Returns whether the
    /// group has one more member.
    pub fn admit(
        &mut self,
        id: &Text,
        instance: Option<&str>,
        is_classic: bool,
    ) -> Result<bool, Failure> {
        let exists = self.group.members().contains_key(id);
        let holder = instance.and_then(|instance| self.group.statics.holder(instance)).cloned();
        let Some((instance, holder)) = instance.zip(holder) else {
            if exists {
                return Ok(false);
            } else if self.group.members().len() >= self.settings.members_max {
                return Err(group_full(T::NAME, self.settings.members_max));
            }
            self.put(id, Some(Member::default()));
            return Ok(true);
        };
        let old = self.member(&holder).clone();
        let has_left = old.current.epoch == STATIC_LEAVE_EPOCH;
        if holder == *id && !has_left {
            return Ok(false); // The answer to its first join was lost.
        }
        // A classic static member never says that it leaves.
        let is_free = has_left || is_classic || old.is_classic();
        if !is_free || (exists && holder != *id) {
            return Err(unreleased_instance(id, instance, &holder));
        }
        self.put(&holder, None);
        self.put(id, Some(old.successor()));
        Ok(false)
    }

    /// Whether the response to a member that was `before` must have its assignment. Any response may be lost, so all have
    /// the assignment until the member reports it as `owned`.
    pub fn must_tell(&mut self, id: &str, before: &MemberOf<T>, owned: Option<&[T::Item]>) -> bool {
        let current = &self.member(id).current;
        let assigned = &current.assigned;
        let is_same = Arc::ptr_eq(&before.current, current)
            || before.current.assigned.keys().eq(assigned.keys());
        let has_all = |owned: &[T::Item]| {
            owned.len() == assigned.len() && owned.iter().all(|it| assigned.contains_key(it))
        };
        let has_acknowledged = is_same && owned.map_or(before.has_acknowledged, has_all);
        self.group.set_unlogged(id, |member| member.has_acknowledged = has_acknowledged);
        !has_acknowledged
    }

    /// Handles a heartbeat with a negative epoch. A static member that will return keeps its partitions.
    pub fn leave(&mut self, id: &Text, epoch: i32) {
        if epoch == STATIC_LEAVE_EPOCH {
            self.put(id, Some(self.member(id).away()));
        } else {
            self.remove(core::slice::from_ref(id));
        }
    }

    /// Removes members. Their partitions are free at once.
    pub fn remove(&mut self, ids: &[Text]) {
        let partitions = self.group.partitions();
        let mut removed = Vec::new();
        for id in ids {
            removed.extend(self.group.members().get(id).cloned());
            self.put(id, None);
        }
        if !removed.is_empty() {
            if self.group.members().is_empty() {
                self.group.reserved = 0;
                self.group.orphaned = BTreeSet::new();
            } else {
                self.group.reserved = partitions;
                self.group.orphaned.extend(removed.iter().flat_map(Member::target).cloned());
            }
            T::removed(self, &removed);
        }
    }

    /// Removes the members whose deadline has come, and starts the timers of members that were loaded.
    pub fn time_out(&mut self) {
        for id in members::without_timers(self.group.members()) {
            self.hear_from(&id);
        }
        self.remove(&members::timed_out(&self.group.id, self.group.members(), self.now.clock));
        self.group.wake = members::earliest_deadline(self.group.members());
    }

    /// Restarts the session timeout of a member.
    pub fn hear_from(&mut self, id: &str) {
        let timeout_ms = self.settings.session_timeout_ms;
        let now = self.now.clock;
        self.group.set_unlogged(id, |member| member.hear(timeout_ms, now));
    }
}
