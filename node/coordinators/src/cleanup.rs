//! Removes offsets and groups: expired ones (KIP-211), those of deleted topics, and those that DeleteGroups
//! names.
//!
//! Expired offsets are found by passes over all offsets. A pass runs in steps, because a partition may have
//! millions of offsets, and heartbeats must not wait for all of them. If the log refuses the tombstones, the
//! pass starts again later.

use crate::config::{CLEANUP_RECORDS_MAX, STEP_LOOKS_MAX};
use crate::error::Error;
use crate::group::{Group, State};
use crate::groups::{Effect, Groups, RequestId, TopicExists, turn};
use crate::offsets::{Committed, OffsetKey};
use crate::records::{self, Record};
use crate::request::{Answer, DeleteGroups, Text};
use crate::writes::{Then, WriteId};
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
    /// The time of the last check of ages.
    clocks: Now,
    pass: Option<Pass>,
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
pub(crate) struct Place {
    /// The current group. If it is gone, the pass continues with the next one.
    pub group: Text,
    /// The last offset of the group that was checked. `None` at its beginning.
    pub after: Option<(Text, i32)>,
}

impl Cleanup {
    /// A topic may have been deleted while no coordinator was loaded, so a pass is due at once. `next` is the first write of
    /// this coordinator.
    pub fn new(now: Now, interval: Duration, next: WriteId) -> Self {
        Self {
            due: now.clock.after(interval),
            topic_deleted: true,
            topics_known: next,
            clocks: now,
            pass: None,
        }
    }

    /// When [`Groups::cleanup`] is due.
    pub fn next_deadline(&self) -> Instant {
        if self.is_under_way() { Instant::default() } else { self.due }
    }

    /// Whether a pass is in progress, or starts at once.
    pub fn is_under_way(&self) -> bool {
        self.pass.is_some() || self.topic_deleted
    }

    /// The pass in progress, or a new one if it is due.
    fn take_pass(&mut self, now: Now, interval: Duration) -> Option<Pass> {
        if let Some(pass) = self.pass.take() {
            return Some(pass);
        }
        let topic_deleted = core::mem::take(&mut self.topic_deleted);
        let ages_at = (self.due <= now.clock && !self.wall_clock_jumped(now)).then_some(now.wall);
        if self.due <= now.clock {
            self.due = now.clock.after(interval);
        }
        (topic_deleted || ages_at.is_some()).then_some(Pass { ages_at, at: None })
    }

    /// Whether the wall clock has advanced much more than the monotonic clock since the last check. Somebody
    /// may have set it wrongly, and offsets removed now would be lost. So ages are only judged at the next
    /// check.
    fn wall_clock_jumped(&mut self, now: Now) -> bool {
        let before = core::mem::replace(&mut self.clocks, now);
        let passed = i64::try_from(now.clock.since(before.clock).as_millis()).unwrap_or(i64::MAX);
        now.wall.0.saturating_sub(before.wall.0).saturating_sub(passed) > CLOCK_JUMP_MS_MAX
    }
}

/// No clock drifts or is corrected by more than this between two checks.
const CLOCK_JUMP_MS_MAX: i64 = 60_000;

/// What one write removes.
#[derive(Default)]
struct Drops {
    records: Vec<Record>,
    keys: Vec<OffsetKey>,
    deleted: Vec<Text>,
}

impl Drops {
    fn offset(&mut self, group: &mut Group, topic: &Text, partition: i32, write: WriteId) {
        let key = OffsetKey { group: group.id.clone(), topic: topic.clone(), partition };
        self.records.push(records::offset_tombstone(&key));
        self.keys.push(key);
        group.offsets.begin(topic, partition, write, None);
    }

    /// Removes the group itself. Nobody may use it until the log has its tombstone.
    fn group(&mut self, group: &mut Group, write: WriteId) {
        assert!(matches!(group.state, State::Empty), "only an empty group is deleted");
        self.records.push(records::group_tombstone(&group.id));
        self.deleted.push(group.id.clone());
        group.record.begin(write, None);
        group.state = State::Dead;
    }
}

impl Groups {
    /// Runs one step of the clean-up, if one is due.
    pub(crate) fn cleanup(
        &mut self,
        now: Now,
        exists: &TopicExists<'_>,
        effects: &mut Vec<Effect>,
    ) {
        let interval = self.config.cleanup_interval();
        let Some(mut pass) = self.cleanup.take_pass(now, interval) else { return };
        let rules = Rules {
            retention_ms: self.config.offsets_retention_ms,
            now: pass.ages_at,
            topics_known: self.cleanup.topics_known,
            exists,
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
            if matches!(group.state, State::Dead) {
                continue;
            }
            let place = place.as_ref().filter(|place| place.group == *id);
            let after = place.and_then(|place| place.after.as_ref());
            let room = CLEANUP_RECORDS_MAX - drops.records.len();
            let (ended, rest) = group.ended(&rules, after, room, &mut looks);
            for (topic, partition) in ended {
                drops.offset(group, &topic, partition, write);
            }
            if rest.is_some() {
                pass.at = rest;
                break;
            }
            // Kafka removes an empty group without offsets in its next round, however new it is. Here, a group
            // stays if a member was just asked to join it.
            let gone = || group.offsets.partitions().next().is_none();
            let is_empty = matches!(group.state, State::Empty) && group.roster.invited().is_empty();
            if pass.ages_at.is_some() && is_empty && gone() {
                drops.group(group, write);
            }
        }
        if pass.at.is_some() {
            self.cleanup.pass = Some(pass);
        }
        self.drop_all(now, drops, None, effects);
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
            let error = match self.by_id.get_mut(group_id) {
                None => Some(Error::GroupIdNotFound),
                Some(group) => match group.state {
                    State::Dead => Some(Error::GroupIdNotFound),
                    State::Preparing(_) | State::Completing { .. } | State::Stable { .. } => {
                        Some(Error::NonEmptyGroup)
                    }
                    State::Empty => {
                        let all: Vec<(Text, i32)> = (group.offsets.partitions())
                            .map(|(topic, partition)| (topic.clone(), partition))
                            .collect();
                        for (topic, partition) in all {
                            drops.offset(group, &topic, partition, write);
                        }
                        drops.group(group, write);
                        None
                    }
                },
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
    exists: &'a TopicExists<'a>,
}

impl Group {
    /// Checks the offsets after `after`. Returns up to `room` offsets to remove, and where to continue if there
    /// are more.
    fn ended(
        &self,
        rules: &Rules<'_>,
        after: Option<&(Text, i32)>,
        room: usize,
        looks: &mut usize,
    ) -> (Vec<(Text, i32)>, Option<Place>) {
        let since = rules.now.and_then(|now| Some((now, self.retained_since()?)));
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
                return (ended, Some(Place { group: self.id.clone(), after }));
            }
            *looks += 1;
            last = Some((topic, partition));
            // An open transaction keeps the offset from expiring. Its own offset goes with a deleted topic.
            let pending = self.offsets.pending(topic, partition).last();
            let newest = pending.and_then(|entry| Some((entry.value.as_ref()?, entry.write)));
            let newest = newest.or_else(|| Some((slot.newest()?, slot.first_written())));
            let Some((value, written)) = newest else { continue };
            let asked = (topic, value.topic_id);
            let exists = match known {
                Some((same, exists)) if same == asked => exists,
                _ => (rules.exists)(topic, value.topic_id),
            };
            known = Some((asked, exists));
            let deleted = !exists && written.max(slot.first_written()) < rules.topics_known;
            if deleted || (expired(value) && pending.is_none() && !self.is_subscribed_to(topic)) {
                ended.push((topic.clone(), partition));
            }
        }
        (ended, None)
    }

    /// The retention time counts from here, or from the commit if that is later. `None` if no offset may expire
    /// now.
    ///
    /// Kafka always counts from the time at which the group became empty. So in Kafka, an offset that a tool
    /// sets days later is removed within minutes.
    fn retained_since(&self) -> Option<Timestamp> {
        match self.state {
            State::Empty => Some(self.state_since.unwrap_or(Timestamp::NONE)),
            // The offset may belong to a topic that the members no longer read.
            State::Stable { .. } if self.uses_consumer_protocol() && self.subscribed.is_some() => {
                Some(Timestamp::NONE)
            }
            State::Stable { .. } | State::Preparing(_) | State::Completing { .. } | State::Dead => {
                None
            }
        }
    }
}
