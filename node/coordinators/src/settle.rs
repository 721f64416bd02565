//! Handles the outcome of a write: durable, or refused by the log.
//!
//! As in Kafka, a decision counts in memory at once, but clients are answered only after the log has the
//! record. If the log refuses the write, the decision is undone:
//!
//! - An offset has its previous value.
//! - A deleted group exists again.
//! - A new group is removed.
//! - A static member has its old id.
//! - Members without a stored assignment must join again.
//!
//! A group that has lost its last member stays empty. In the worst case, a restart loads the previous
//! generation, and its members time out.

use crate::error::{Error, Refusal};
use crate::group::{Group, Preparing, State};
use crate::groups::{Effect, Groups, Turn};
use crate::join::SKIP_ASSIGNMENT_SINCE;
use crate::member::Waiting;
use crate::offsets::OffsetKey;
use crate::request::{Answer, JoinRefused, Joined, Text};
use crate::writes::{Replacement, Then, WriteId};
use alloc::collections::BTreeMap;
use alloc::vec::Vec;
use bytes::Bytes;
use flowstone_types::{Instant, Now, ProducerId};

impl Groups {
    pub(crate) fn durable(&mut self, now: Now, through: WriteId, effects: &mut Vec<Effect>) {
        self.is_stalled = false;
        while let Some((write, then)) = self.writes.take_oldest(through) {
            match then {
                Then::Created { group } | Then::Emptied { group } => {
                    self.settle_record(&group, write, false);
                }
                Then::Assigned { group, generation, assignments } => {
                    self.settle_record(&group, write, false);
                    self.with_group(now, &group, effects, |group, turn| {
                        group.assigned(write, generation, &assignments, turn);
                    });
                }
                Then::Replaced { group, returned } => {
                    self.settle_record(&group, write, false);
                    self.with_group(now, &group, effects, |group, turn| {
                        for back in &returned {
                            group.replaced(back, turn);
                        }
                        group.store_returned(turn);
                    });
                }
                Then::Offsets { keys, deleted, answer } => {
                    self.settle_offsets(&keys, write, false);
                    for group in deleted {
                        self.delete_now(&group);
                    }
                    effects.extend(answer.map(|(id, answer)| Effect::Answer { id, answer }));
                }
                Then::Pending { producer, keys, answer: (id, answer) } => {
                    self.settle_pending(&keys, producer, write, false);
                    effects.push(Effect::Answer { id, answer });
                }
                Then::Marker { marker, keys } => {
                    for key in &keys {
                        if let Some(group) = self.by_id.get_mut(&key.group) {
                            group.offsets.end_transaction(key, marker);
                        }
                    }
                }
                Then::Loaded(keys) => self.settle_loaded(&keys, write, false),
                Then::Rewritten(keys) => self.rewritten(now, keys, write, false),
            }
        }
        self.release_fetches(effects);
    }

    pub(crate) fn refused(
        &mut self,
        now: Now,
        write: WriteId,
        refusal: Refusal,
        effects: &mut Vec<Effect>,
    ) {
        let error = Error::from(refusal);
        match self.writes.take(write) {
            None => {} // The outcome was already reported.
            Some(Then::Emptied { group }) => self.settle_record(&group, write, true),
            Some(Then::Created { group }) => {
                self.settle_record(&group, write, true);
                self.with_group(now, &group, effects, |group, turn| group.not_begun(error, turn));
                self.forget_if_vacant(&group);
            }
            Some(Then::Assigned { group, generation, .. }) => {
                self.settle_record(&group, write, true);
                self.with_group(now, &group, effects, |group, turn| {
                    group.not_assigned(write, generation, error, turn);
                });
            }
            Some(Then::Replaced { group, returned }) => {
                self.settle_record(&group, write, true);
                self.with_group(now, &group, effects, |group, turn| {
                    for back in returned {
                        group.not_replaced(back, error, turn);
                    }
                    group.store_returned(turn);
                });
            }
            Some(Then::Offsets { keys, deleted, answer }) => {
                self.settle_offsets(&keys, write, true);
                for group in &deleted {
                    if let Some(group) = self.by_id.get_mut(group) {
                        assert!(matches!(group.state, State::Dead), "it was to be deleted");
                        group.state = State::Empty;
                        group.record.settle(write, true);
                    }
                }
                if answer.is_none() {
                    // No client waits for it, so it is tried again later.
                    self.rest_from_cleanup(now);
                }
                for key in &keys {
                    self.forget_if_vacant(&key.group);
                }
                effects.extend(
                    answer.map(|(id, answer)| Effect::Answer { id, answer: answer.failed(error) }),
                );
            }
            Some(Then::Pending { producer, keys, answer: (id, answer) }) => {
                self.settle_pending(&keys, producer, write, true);
                for key in &keys {
                    self.forget_if_vacant(&key.group);
                }
                effects.push(Effect::Answer { id, answer: answer.failed(error) });
            }
            Some(Then::Marker { .. }) => unreachable!("a marker is reported after it was appended"),
            Some(Then::Loaded(keys)) => self.settle_loaded(&keys, write, true),
            Some(Then::Rewritten(keys)) => self.rewritten(now, keys, write, true),
        }
        self.release_fetches(effects);
    }

    pub(crate) fn settle_record(&mut self, group: &Text, write: WriteId, refused: bool) {
        if let Some(group) = self.by_id.get_mut(group) {
            group.record.settle(write, refused);
            if group.record.durable().is_some() {
                self.carried.forget(&group.id); // The name now belongs to a classic group.
            }
        }
    }

    pub(crate) fn settle_offsets(&mut self, keys: &[OffsetKey], write: WriteId, refused: bool) {
        for key in keys {
            if let Some(group) = self.by_id.get_mut(&key.group) {
                group.offsets.settle(&key.topic, key.partition, write, refused);
            }
        }
    }

    fn settle_pending(
        &mut self,
        keys: &[OffsetKey],
        producer: ProducerId,
        write: WriteId,
        refused: bool,
    ) {
        for key in keys {
            let Some(group) = self.by_id.get_mut(&key.group) else { continue };
            group.offsets.settle_pending(key, producer, write, refused);
            let pending = group.offsets.pending(&key.topic, key.partition);
            // No marker may follow a refused write, so the producer's keys are removed here.
            if !pending.iter().any(|entry| entry.producer == producer)
                && let Some(open) = self.transactions.get_mut(&producer)
                && open.remove(key)
                && open.is_empty()
            {
                self.transactions.remove(&producer);
            }
        }
    }

    fn settle_loaded(&mut self, keys: &[OffsetKey], write: WriteId, refused: bool) {
        self.settle_offsets(keys, write, refused);
        for key in keys {
            self.forget_if_vacant(&key.group); // Its tombstone was among those records.
        }
    }

    /// The log has the group's tombstone.
    fn delete_now(&mut self, id: &Text) {
        if let Some(group) = self.forget(id) {
            assert!(matches!(group.state, State::Dead), "it was to be deleted");
            assert!(group.offsets.is_empty(), "they were dropped with it, and none came since");
            self.carried.forget(id);
        }
    }

    /// Removes a group that exists only because of a refused write, or of offsets that are deleted now.
    fn forget_if_vacant(&mut self, id: &Text) {
        let unwritten = |group: &Group| {
            group.is_vacant() && group.generation == 0 && group.protocol_type.is_none()
        };
        if self.by_id.get(id).is_some_and(unwritten) {
            self.forget(id);
        }
    }
}

impl Group {
    /// The group's first record was refused. Members that wait to join get an error, and ids that were given
    /// out become invalid. If the group already has a generation, nothing has to be done: its next record has
    /// the same information.
    fn not_begun(&mut self, error: Error, turn: &mut Turn<'_>) {
        match self.state {
            State::Empty | State::Preparing(Preparing::Initial { .. }) if self.generation == 0 => {}
            State::Empty
            | State::Preparing(_)
            | State::Completing { .. }
            | State::Stable { .. }
            | State::Dead => return,
        }
        for id in self.roster.ids_where(|_| true) {
            if let Some(request) = self.roster.take_join(&id) {
                let refused = JoinRefused { error, member: id.clone() };
                turn.answer(request, Answer::Join(Err(refused)));
            }
            self.remove(&id);
        }
        for id in self.roster.invited().keys().cloned().collect::<Vec<_>>() {
            self.roster.uninvite(&id);
        }
        self.state = State::Empty;
        self.protocol_type = None;
        self.wake = Instant::NEVER;
    }

    /// The assignment is stored. It is discarded if the group has moved on.
    fn assigned(
        &mut self,
        write: WriteId,
        generation: i32,
        assignments: &BTreeMap<Text, Bytes>,
        turn: &mut Turn<'_>,
    ) {
        if !self.is_storing(write, generation) {
            return;
        }
        for (id, member) in self.roster.iter_mut() {
            member.assignment = assignments.get(id).cloned().unwrap_or_default();
        }
        let State::Completing { sync_by, .. } = self.state else { unreachable!("it is storing") };
        self.enter(State::Stable { sync_by }, turn.now.wall);
        for id in self.roster.ids_where(|member| matches!(member.waiting, Waiting::Sync(_))) {
            // The member could not send heartbeats while it waited, so its session timeout starts again.
            self.hear_from(&id, turn.now.clock);
            if let Some(request) = self.roster.take_sync(&id) {
                turn.answer(request, Answer::Sync(Ok(self.synced(&id))));
            }
        }
    }

    fn not_assigned(&mut self, write: WriteId, generation: i32, error: Error, turn: &mut Turn<'_>) {
        if self.is_storing(write, generation) {
            self.fail_syncs(error, turn);
            self.prepare_rebalance(turn);
        }
    }

    fn is_storing(&self, write: WriteId, generation: i32) -> bool {
        let storing = match self.state {
            State::Completing { storing, .. } => storing,
            State::Empty | State::Preparing(_) | State::Stable { .. } | State::Dead => None,
        };
        storing == Some(write) && self.generation == generation
    }

    /// The new id of the static member is stored. The member has its place back without a rebalance.
    fn replaced(&mut self, replacement: &Replacement, turn: &mut Turn<'_>) {
        if !self.stands_as_replaced(replacement) {
            return; // The member waits for the next generation, or another one has replaced it.
        }
        let new_id = &replacement.new_id;
        let Some(request) = self.roster.take_join(new_id) else { return };
        let joined = self.joined(new_id);
        let joined = if replacement.version >= SKIP_ASSIGNMENT_SINCE {
            Joined { skip_assignment: self.is_leader(new_id), ..joined }
        } else {
            // If the answer named this member as the leader, it would make an assignment. With the old leader's
            // id, it acts as a follower.
            Joined { leader: replacement.old_leader.clone(), members: Vec::new(), ..joined }
        };
        self.hear_from(new_id, turn.now.clock);
        turn.answer(request, Answer::Join(Ok(joined)));
    }

    fn not_replaced(&mut self, replacement: Replacement, error: Error, turn: &mut Turn<'_>) {
        if !self.stands_as_replaced(&replacement) {
            return;
        }
        let Replacement { new_id, old_id, old, .. } = replacement;
        if let Some(request) = self.roster.take_join(&new_id) {
            let refused = JoinRefused { error, member: Text::from("") };
            turn.answer(request, Answer::Join(Err(refused)));
        }
        self.roster.remove(&new_id);
        self.roster.add(old_id.clone(), old);
        if self.is_leader(&new_id) {
            self.leader = Some(old_id.clone());
        }
        self.hear_from(&old_id, turn.now.clock);
    }

    pub fn stands_as_replaced(&self, replacement: &Replacement) -> bool {
        matches!(self.state, State::Stable { .. })
            && self.generation == replacement.generation
            && self.roster.static_id(&replacement.instance) == Some(&replacement.new_id)
    }
}
