//! Writes that change a consumer group, a streams group or the type of a group, and the answers that wait for them.
//!
//! A change counts in memory at once, and is one batch in the log. The shell reports a refusal before its next
//! input, and one input writes at most one change of a group. So a refused change is always the group's last, and
//! can be undone.
//!
//! Invariant: before a group of another type is written, the same batch ends the previous group.

use crate::classic::ClassicGroup;
use crate::cluster::Cluster;
use crate::consumer::{ConsumerGroup, Draft, Previous};
use crate::error::{Error, Failure};
use crate::group::{Group, Kind};
use crate::groups::{Batching, Effect, Groups, RequestId, turn};
use crate::members::postpone;
use crate::records::{self, Record};
use crate::request::{Answer, Text};
use crate::writes::{Then, WriteId};
use crate::{share, streams};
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
    /// The previous values within a consumer group.
    Values(Previous),
    /// The previous values within a streams group.
    Streams(streams::Previous),
    /// The previous values within a share group.
    Share(share::Previous),
    /// The group of the previous type.
    Kind(Kind),
}

/// The time, the cluster, and the list for effects.
pub(crate) struct Step<'a> {
    pub now: Now,
    pub cluster: &'a dyn Cluster,
    pub effects: &'a mut Vec<Effect>,
}

impl Groups {
    /// Lets `act` change the consumer group `id`, and writes the change. An error leaves the group as it was. If
    /// only classic members remain, the group becomes a classic group.
    pub(crate) fn change_consumer_group<T, E>(
        &mut self,
        id: &Text,
        step: &mut Step<'_>,
        act: impl FnOnce(&mut Draft<'_>) -> Result<T, E>,
    ) -> Result<T, E> {
        let Some(Group { kind: Kind::Consumer(group), .. }) = self.by_id.get_mut(id) else {
            unreachable!("the caller found a consumer group")
        };
        let mut draft = Draft::new(group, &self.config.consumer, step.cluster, step.now);
        let result = act(&mut draft);
        if result.is_err() {
            draft.discard();
        } else if let Some((classic, must_rebalance)) = draft.downgraded(&self.config) {
            draft.discard();
            let record = records::group(&classic, |_, member| member.assignment.clone());
            self.replace_kind(id, Kind::Classic(Box::new(classic)), [record].into(), step);
            if must_rebalance {
                self.with_classic(step.now, id, step.effects, ClassicGroup::prepare_rebalance);
            }
        } else {
            let (records, previous) = draft.finish();
            if !records.is_empty() {
                self.write_change(id, records, Undo::Values(previous), step);
            }
        }
        self.reschedule(id);
        result
    }

    /// The same for a consumer group that does not exist yet. It takes over the members of a classic group.
    pub(crate) fn create_consumer_group<T>(
        &mut self,
        id: &Text,
        step: &mut Step<'_>,
        act: impl FnOnce(&mut Draft<'_>) -> Result<T, Failure>,
    ) -> Result<T, Failure> {
        let mut group = ConsumerGroup::new(id.clone());
        let mut draft = Draft::new(&mut group, &self.config.consumer, step.cluster, step.now);
        if let Some(Group { kind: Kind::Classic(classic), .. }) = self.by_id.get(id) {
            draft.upgrade(classic)?;
        }
        let result = act(&mut draft)?;
        let (records, _) = draft.finish();
        self.replace_kind(id, Kind::Consumer(Box::new(group)), records, step);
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

    pub(crate) fn write_change(
        &mut self,
        id: &Text,
        records: Vec<Record>,
        undo: Undo,
        step: &mut Step<'_>,
    ) {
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
            (Undo::Values(previous), Kind::Consumer(consumer)) => consumer.restore(previous),
            (Undo::Streams(previous), Kind::Streams(streams)) => streams.restore(previous),
            (Undo::Share(previous), Kind::Share(share)) => share.restore(previous),
            (Undo::Values(_) | Undo::Streams(_) | Undo::Share(_), _) => {
                unreachable!("a refusal comes before the next change")
            }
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
