//! Writes that change a modern group or the type of a group, and the answers that wait for them.
//!
//! A change counts in memory at once, and is one batch in the log. The shell reports a refusal before its next
//! input, and one input writes at most one change of a group. So a refused change is always the group's last, and
//! can be undone.
//!
//! Invariant: before a group of another type is written, the same batch ends the previous group.

use crate::classic::ClassicGroup;
use crate::cluster::Cluster;
use crate::error::{Error, Failure};
use crate::group::{Group, Kind};
use crate::groups::{Batching, Effect, Groups, RequestId, turn};
use crate::members::postpone;
use crate::modern::{Draft, Format, GroupType, ModernGroup, Previous};
use crate::records::{self, Record};
use crate::request::{Answer, Text};
use crate::writes::{Then, WriteId};
use alloc::boxed::Box;
use alloc::vec::Vec;
use flowstone_types::Now;

/// A change that is being written.
#[derive(Debug)]
pub(crate) struct Change {
    group: Text,
    /// The group's last write before this one.
    after: WriteId,
    undo: Undo,
}

#[derive(Debug)]
pub(crate) enum Undo {
    /// The previous values within a modern group.
    Values(Box<dyn PreviousValues>),
    /// The group of the previous type.
    Kind(Kind),
}

/// [`Previous`] for any type of group.
pub(crate) trait PreviousValues: core::fmt::Debug {
    fn undo(self: Box<Self>, kind: &mut Kind);
}

impl<T: GroupType> PreviousValues for Previous<T> {
    fn undo(self: Box<Self>, kind: &mut Kind) {
        self.restore(T::of(kind).expect("a refusal comes before the next change"));
    }
}

/// The time, the cluster, and the list for effects.
pub(crate) struct Step<'a> {
    pub now: Now,
    pub cluster: &'a dyn Cluster,
    pub effects: &'a mut Vec<Effect>,
}

impl Groups {
    /// Lets `act` change the modern group `id`, and writes the change. An error leaves the group as it was. If
    /// only classic members remain, the group becomes a classic group.
    pub(crate) fn change<T: Format, R, E>(
        &mut self,
        id: &Text,
        step: &mut Step<'_>,
        act: impl FnOnce(&mut Draft<'_, T>) -> Result<R, E>,
    ) -> Result<R, E> {
        let footprint = self.footprint(id);
        let group = self.by_id.get_mut(id).and_then(|group| T::of(&mut group.kind));
        let group = group.expect("the caller found a group of this type");
        let mut draft = Draft::new(group, &self.config, footprint, step);
        let result = act(&mut draft);
        if result.is_err() {
            draft.discard();
        } else if let Some((classic, must_rebalance)) = T::downgraded(&draft, &self.config) {
            draft.discard();
            let record = records::group(&classic, |_, member| member.assignment.clone());
            self.replace_kind(id, Kind::Classic(Box::new(classic)), [record].into(), step);
            if must_rebalance {
                self.with_classic(step.now, id, step.effects, ClassicGroup::prepare_rebalance);
            }
        } else {
            let (records, previous) = draft.finish();
            if !records.is_empty() {
                self.write_change(id, records, Undo::Values(Box::new(previous)), step);
            }
        }
        self.reschedule(id);
        result
    }

    /// The same for a change that cannot fail.
    pub(crate) fn update<T: Format>(
        &mut self,
        id: &Text,
        step: &mut Step<'_>,
        act: impl FnOnce(&mut Draft<'_, T>),
    ) {
        let Ok(()) = self.change(id, step, |draft| {
            act(draft);
            Ok::<_, core::convert::Infallible>(())
        });
    }

    /// The same for a group that does not exist yet. `act` also gets the group of another type that it replaces.
    pub(crate) fn create<T: Format, R>(
        &mut self,
        id: &Text,
        step: &mut Step<'_>,
        act: impl FnOnce(&mut Draft<'_, T>, Option<&Kind>) -> Result<R, Failure>,
    ) -> Result<R, Failure> {
        let mut group = Box::new(ModernGroup::new(id.clone()));
        let mut draft = Draft::new(&mut group, &self.config, self.footprint(id), step);
        let result = act(&mut draft, self.kind(id))?;
        let (records, _) = draft.finish();
        self.replace_kind(id, T::into_kind(group), records, step);
        Ok(result)
    }

    /// Ends the group `id`, if there is one, and writes the `records` of its successor. The offsets stay.
    pub(crate) fn replace_kind(
        &mut self,
        id: &Text,
        kind: Kind,
        records: Vec<Record>,
        step: &mut Step<'_>,
    ) {
        let mut all = self.by_id.get(id).map_or_else(Vec::new, |group| group.kind.tombstones(id));
        all.extend(records);
        let group = self.by_id.entry(id.clone()).or_insert_with(|| Group::new(id, step.now.wall));
        let previous = core::mem::replace(&mut group.kind, kind);
        self.write_change(id, all, Undo::Kind(previous), step);
        self.reschedule(id);
    }

    fn write_change(&mut self, id: &Text, records: Vec<Record>, undo: Undo, step: &mut Step<'_>) {
        let group = self.by_id.get_mut(id).expect("the caller changed it");
        let change = Change { group: id.clone(), after: group.last_write, undo };
        let turn = &mut turn(&self.config, &mut self.writes, step.now, step.effects);
        group.last_write = turn.append_as(Batching::One, records, Then::Changed(change));
    }

    /// Answers a member once the log has the state of its group.
    pub(crate) fn answer_when_durable(
        &mut self,
        group: &str,
        id: RequestId,
        answer: Answer,
        effects: &mut Vec<Effect>,
    ) {
        let last_write = self.by_id.get(group).map(|group| group.last_write);
        match last_write.filter(|write| self.writes.is_in_progress(*write)) {
            Some(write) => _ = self.held.insert((write, id), answer),
            None => effects.push(Effect::Answer { id, answer }),
        }
    }

    /// Sends the answers that wait for `write`. They get the `error`, if there is one.
    pub(crate) fn release_answers(
        &mut self,
        write: WriteId,
        error: Option<Error>,
        effects: &mut Vec<Effect>,
    ) {
        while let Some((key, _)) = self.held.range((write, RequestId(0))..).next()
            && key.0 == write
        {
            let key = *key;
            let answer = self.held.remove(&key).expect("just found");
            let answer = match error {
                Some(error) => answer.failed(error),
                None => answer,
            };
            effects.push(Effect::Answer { id: key.1, answer });
        }
    }

    /// Ends the wait of an answer. Its client asks again, so answers would pile up while the write takes long.
    pub(crate) fn give_up_answer(&mut self, id: RequestId, effects: &mut Vec<Effect>) {
        if let Some(key) = self.held.keys().find(|(_, other)| *other == id).copied() {
            let answer = self.held.remove(&key).expect("just found");
            effects
                .push(Effect::Answer { id, answer: answer.failed(Error::CoordinatorNotAvailable) });
        }
    }

    /// The log refused a change.
    pub(crate) fn undo(
        &mut self,
        now: Now,
        change: Change,
        error: Error,
        effects: &mut Vec<Effect>,
    ) {
        let Some(group) = self.by_id.get_mut(&change.group) else { return };
        group.last_write = change.after;
        match (change.undo, &mut group.kind) {
            (Undo::Values(previous), kind) => previous.undo(kind),
            (Undo::Kind(previous), kind) => {
                if let Kind::Classic(mut undone) = core::mem::replace(kind, previous) {
                    undone.answer_all_waiting(error, effects);
                }
            }
        }
        match &mut group.kind {
            Kind::Consumer(group) => postpone(&mut group.wake, now.clock),
            Kind::Streams(group) => postpone(&mut group.wake, now.clock),
            Kind::Share(group) => postpone(&mut group.wake, now.clock),
            Kind::Classic(_) => {}
        }
        self.reschedule(&change.group);
        self.forget_if_unused(&change.group);
    }
}

impl Change {
    /// The change will not be undone. Members that wait in the replaced classic group get `error`.
    pub fn complete(self, error: Error, effects: &mut Vec<Effect>) {
        if let Undo::Kind(Kind::Classic(mut previous)) = self.undo {
            previous.answer_all_waiting(error, effects);
        }
    }
}
