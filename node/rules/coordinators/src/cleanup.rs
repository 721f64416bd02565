//! Removes offsets and groups: expired ones (KIP-211), those of deleted topics, and those that DeleteGroups
//! names.
//!
//! Expired offsets are found by passes over all offsets. A pass runs in steps, because a partition may have
//! millions of offsets, and heartbeats must not wait for all of them. If the log refuses the tombstones, the
//! pass starts again later.

use crate::classic::{ClassicGroup, State};
use crate::cluster::Cluster;
use crate::config::{CLEANUP_RECORDS_MAX, STEP_LOOKS_MAX};
use crate::error::Error;
use crate::group::{Group, Kind};
use crate::groups::{Batching, Effect, Groups, RequestId, turn};
use crate::offsets::{Committed, OffsetKey};
use crate::records::{self, Record};
use crate::request::{Answer, DeleteGroups, Text};
use crate::writes::{Then, WriteId};
use alloc::boxed::Box;
use alloc::collections::BTreeMap;
use alloc::vec::Vec;
use core::ops::Bound;
use core::time::Duration;
use flowstone_types::{Instant, Now, Timestamp};

/// When offsets are checked for removal, and how far the current pass is.
#[derive(Debug)]
pub(crate) struct Cleanup {
    /// When their age is checked next.
    due: Instant,
    /// Whether a topic was deleted since the last pass began.
    topic_deleted: bool,
    /// Offsets committed before this write belong to topics that this coordinator knows, or to deleted ones.
    /// The topic of a later offset may still be unknown here.
    topics_known: WriteId,
    pass: Option<Pass>,
    /// The missing tombstones of groups that a classic record has ended. Without them,
    /// such a group returns once compaction has removed the classic record.
    pub leftovers: BTreeMap<Text, Vec<Record>>,
}

#[derive(Debug)]
struct Pass {
    /// The time for judging ages. `None` if the pass only looks for deleted topics.
    ages_at: Option<Timestamp>,
    /// Where it continues. `None` at the beginning.
    at: Option<Place>,
}

/// A position in a pass over all offsets.
#[derive(Debug)]
struct Place {
    /// The current group. If it is gone, the pass continues with the next one.
    group: Text,
    /// The last offset of the group that was checked. `None` at its beginning.
    after: Option<(Text, i32)>,
}

impl Cleanup {
    /// A topic may have been deleted while no coordinator was loaded, so a pass is due at once. `next` is the first write of
    /// this coordinator.
    pub fn new(now: Now, interval: Duration, next: WriteId) -> Self {
        Self {
            due: now.clock.after(interval),
            topic_deleted: true,
            topics_known: next,
            pass: None,
            leftovers: BTreeMap::new(),
        }
    }

    /// When [`Groups::cleanup`] is due.
    pub fn next_deadline(&self) -> Instant {
        if self.is_under_way() { Instant::default() } else { self.due }
    }

    /// Whether a pass is in progress, or starts at once.
    fn is_under_way(&self) -> bool {
        self.pass.is_some() || self.topic_deleted
    }

    /// The pass in progress, or a new one if it is due.
    fn take_pass(&mut self, now: Now, cluster: &dyn Cluster, interval: Duration) -> Option<Pass> {
        if let Some(pass) = self.pass.take() {
            return Some(pass);
        }
        let topic_deleted = core::mem::take(&mut self.topic_deleted);
        let ages_at = (self.due <= now.clock).then(|| cluster.guarded_time().unwrap_or(now.wall));
        if self.due <= now.clock {
            self.due = now.clock.after(interval);
        }
        (topic_deleted || ages_at.is_some()).then_some(Pass { ages_at, at: None })
    }
}

/// What one write removes.
#[derive(Default)]
struct Drops {
    records: Vec<Record>,
    keys: Vec<OffsetKey>,
    /// The groups, each as it was.
    deleted: Vec<(Text, Kind)>,
}

impl Drops {
    fn offset(
        &mut self,
        id: &Text,
        group: &mut Group,
        topic: &Text,
        partition: i32,
        write: WriteId,
    ) {
        let key = OffsetKey { group: id.clone(), topic: topic.clone(), partition };
        self.records.push(records::offset_tombstone(&key));
        self.keys.push(key);
        group.offsets.begin(topic, partition, write, None);
    }

    /// Removes the group itself. Nobody may use it until the log has its tombstone.
    fn group(&mut self, id: &Text, group: &mut Group, now: Timestamp) {
        assert!(group.kind.is_empty(), "only an empty group is deleted");
        self.records.extend(group.kind.tombstones(id));
        let dead = Kind::Classic(Box::new(ClassicGroup::dead(id.clone(), now)));
        self.deleted.push((id.clone(), core::mem::replace(&mut group.kind, dead)));
    }
}

impl Groups {
    /// Runs one step of the clean-up, if one is due.
    pub(crate) fn cleanup(&mut self, now: Now, cluster: &dyn Cluster, effects: &mut Vec<Effect>) {
        let interval = self.config.cleanup_interval();
        let Some(mut pass) = self.cleanup.take_pass(now, cluster, interval) else { return };
        if pass.at.is_none() {
            self.write_leftovers(now, effects);
        }
        let rules = Rules {
            retention_ms: self.config.offsets_retention_ms,
            now: pass.ages_at,
            topics_known: self.cleanup.topics_known,
            cluster,
        };
        let write = self.writes.next();
        let mut drops = Drops::default();
        let mut looks = 0;
        let place = pass.at.take();
        let first = place.as_ref().map_or(Bound::Unbounded, |place| Bound::Included(&place.group));
        for (id, group) in self.by_id.range_mut::<Text, _>((first, Bound::Unbounded)) {
            if looks >= STEP_LOOKS_MAX || drops.records.len() >= CLEANUP_RECORDS_MAX {
                pass.at = Some(Place { group: id.clone(), after: None });
                break;
            }
            looks += 1;
            if group.kind.is_dead() {
                continue;
            }
            let place = place.as_ref().filter(|place| place.group == *id);
            let after = place.and_then(|place| place.after.as_ref());
            let room = CLEANUP_RECORDS_MAX - drops.records.len();
            let (ended, rest) = group.ended(id, &rules, after, room, &mut looks);
            for (topic, partition) in ended {
                drops.offset(id, group, &topic, partition, write);
            }
            if rest.is_some() {
                pass.at = rest;
                break;
            }
            // Kafka removes an empty group without offsets in its next round, however new it is. Here, a group
            // stays if a member was just asked to join it, or if its last change may still be undone.
            let is_empty = match &group.kind {
                Kind::Classic(group) => matches!(group.state, State::Empty) && group.is_vacant(),
                Kind::Consumer(group) => group.members().is_empty(),
                Kind::Streams(group) => group.members().is_empty(),
                Kind::Share(_) => false,
            };
            if pass.ages_at.is_some()
                && is_empty
                && !self.writes.is_in_progress(group.last_write)
                && group.offsets.partitions().next().is_none()
            {
                drops.group(id, group, now.wall);
            }
        }
        if pass.at.is_some() {
            self.cleanup.pass = Some(pass);
        }
        self.drop_all(now, drops, None, effects);
    }

    /// Writes the missing tombstones. Kafka cannot read them while a classic group has the name. So they stand between
    /// that group's tombstone and its record, and wait for the end of a rebalance.
    fn write_leftovers(&mut self, now: Now, effects: &mut Vec<Effect>) {
        let turn = &mut turn(&self.config, &mut self.writes, now, effects);
        self.cleanup.leftovers.retain(|id, tombstones| {
            let mut records = tombstones.clone();
            match self.by_id.get(id).map(|group| &group.kind) {
                None => {}
                Some(Kind::Classic(group))
                    if matches!(group.state, State::Empty | State::Stable { .. }) =>
                {
                    records.insert(0, records::group_tombstone(id));
                    records.push(records::group(group, |_, member| member.assignment.clone()));
                }
                Some(Kind::Classic(_)) => return true,
                // The tombstones would hit the group that has the name now.
                Some(Kind::Consumer(_) | Kind::Streams(_) | Kind::Share(_)) => return false,
            }
            turn.append_as(Batching::One, records, Then::Leftovers { group: id.clone() });
            true
        });
    }

    /// The log accepts no writes now. The next pass starts from the beginning.
    pub(crate) fn rest_from_cleanup(&mut self, now: Now) {
        self.cleanup.pass = None;
        self.cleanup.topic_deleted = false;
        self.cleanup.due = now.clock.after(self.config.cleanup_interval());
    }

    pub(crate) fn topic_deleted(&mut self) {
        self.cleanup.topic_deleted = true;
        self.cleanup.topics_known = self.writes.next();
    }

    pub(crate) fn delete_groups(
        &mut self,
        now: Now,
        id: RequestId,
        delete: &DeleteGroups,
        effects: &mut Vec<Effect>,
    ) {
        let write = self.writes.next();
        let mut drops = Drops::default();
        let mut results = Vec::with_capacity(delete.groups.len());
        for group_id in &delete.groups {
            let group = self.by_id.get_mut(group_id);
            let error = match group.filter(|group| !group.kind.is_dead()) {
                None => Some(Error::GroupIdNotFound),
                Some(group) if !group.kind.is_empty() => Some(Error::NonEmptyGroup),
                Some(Group { kind: Kind::Share(group), .. }) if group.has_partition_state() => {
                    Some(Error::HasShareState)
                }
                Some(group) => {
                    let all = group.offsets.partitions();
                    let all: Vec<_> =
                        all.map(|(topic, partition)| (topic.clone(), partition)).collect();
                    for (topic, partition) in all {
                        drops.offset(group_id, group, &topic, partition, write);
                    }
                    drops.group(group_id, group, now.wall);
                    None
                }
            };
            results.push((group_id.clone(), error));
        }
        self.drop_all(now, drops, Some((id, Answer::DeleteGroups(results))), effects);
    }

    fn drop_all(
        &mut self,
        now: Now,
        drops: Drops,
        answer: Option<(RequestId, Answer)>,
        effects: &mut Vec<Effect>,
    ) {
        let Drops { records, keys, deleted } = drops;
        if records.is_empty() {
            effects.extend(answer.map(|(id, answer)| Effect::Answer { id, answer }));
            return;
        }
        for (id, _) in &deleted {
            self.reschedule(id);
        }
        let then = Then::Offsets { keys, deleted, answer };
        turn(&self.config, &mut self.writes, now, effects).append(records, then);
    }
}

/// The rules for removing an offset.
struct Rules<'a> {
    retention_ms: i64,
    /// `None` if ages are not checked.
    now: Option<Timestamp>,
    topics_known: WriteId,
    cluster: &'a dyn Cluster,
}

impl Group {
    /// Checks the offsets after `after`. Returns up to `room` offsets to remove, and where to continue if there
    /// are more.
    fn ended(
        &self,
        id: &Text,
        rules: &Rules<'_>,
        after: Option<&(Text, i32)>,
        room: usize,
        looks: &mut usize,
    ) -> (Vec<(Text, i32)>, Option<Place>) {
        let since = rules.now.and_then(|now| Some((now, self.kind.retained_since()?)));
        let expired = |value: &Committed| {
            since.is_some_and(|(now, since)| match value.expires_at {
                Some(at) => at <= now,
                None => now.0.saturating_sub(value.at.max(since).0) >= rules.retention_ms,
            })
        };
        let mut ended = Vec::new();
        // The offsets of a topic are adjacent, and most have the same topic id. So the topic is looked up only
        // once.
        let mut known = None;
        let mut last = after.map(|(topic, partition)| (topic, *partition));
        for (topic, partition, slot) in self.offsets.slots_after(after) {
            if *looks >= STEP_LOOKS_MAX || ended.len() >= room {
                let after = last.map(|(topic, partition)| (Text::clone(topic), partition));
                return (ended, Some(Place { group: id.clone(), after }));
            }
            *looks += 1;
            last = Some((topic, partition));
            // An open transaction keeps the offset from expiring. Its own offset goes with a deleted topic.
            let pending = self.offsets.pending(topic, partition).last();
            let newest = pending.and_then(|entry| Some((entry.value.as_ref()?, entry.write)));
            let newest = newest.or_else(|| Some((slot.newest()?, slot.written())));
            let Some((value, written)) = newest else { continue };
            let asked = (topic, value.topic_id);
            let exists = match known {
                Some((same, exists)) if same == asked => exists,
                _ => {
                    let cluster = rules.cluster;
                    let id = value.topic_id;
                    cluster.has_topic(topic, id)
                        || (cluster.kept_topic(id).is_some() && cluster.topic(topic).is_none())
                }
            };
            known = Some((asked, exists));
            let deleted = !exists && written.max(slot.written()) < rules.topics_known;
            if deleted
                || (expired(value) && pending.is_none() && !self.kind.is_subscribed_to(topic))
            {
                ended.push((topic.clone(), partition));
            }
        }
        (ended, None)
    }
}
