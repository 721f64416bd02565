//! What a classic group does once its record is durable, or was refused.

use super::group::{ClassicGroup, Preparing, State};
use super::join::SKIP_ASSIGNMENT_SINCE;
use super::member::Waiting;
use crate::error::Error;
use crate::groups::Turn;
use crate::request::{Answer, JoinRefused, Joined, Text};
use crate::writes::{Replacement, WriteId};
use alloc::collections::BTreeMap;
use alloc::vec::Vec;
use bytes::Bytes;
use flowstone_types::Instant;

impl ClassicGroup {
    /// The group's first record was refused. Members that wait to join get an error, and ids that were given
    /// out become invalid. If the group already has a generation, nothing has to be done: its next record has
    /// the same information.
    pub fn not_begun(&mut self, error: Error, turn: &mut Turn<'_>) {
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
    pub fn assigned(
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

    pub fn not_assigned(
        &mut self,
        write: WriteId,
        generation: i32,
        error: Error,
        turn: &mut Turn<'_>,
    ) {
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
    pub fn replaced(&mut self, replacement: &Replacement, turn: &mut Turn<'_>) {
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

    pub fn not_replaced(&mut self, replacement: Replacement, error: Error, turn: &mut Turn<'_>) {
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
