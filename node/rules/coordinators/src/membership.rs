//! Passes the requests of members to their group, by its type. A join may create the group or change its type.

use crate::changes::Step;
use crate::classic::{ClassicGroup, growth_of, problem_of};
use crate::consumer::{Beat, Consumer, ConsumerHeartbeat, JOIN_EPOCH, ResolvedRegex};
use crate::error::{Error, Failure};
use crate::group::{Group, Kind};
use crate::groups::{Effect, Groups, RequestId, turn};
use crate::modern::{Assignment, Draft, GroupType};
use crate::records;
use crate::request::{
    Answer, Heartbeat, JoinGroup, JoinRefused, LeaveGroup, Leaving, SyncGroup, Text,
};
use crate::share::Share;
use crate::streams::Streams;
use alloc::boxed::Box;
use alloc::format;

impl Groups {
    pub(crate) fn join(&mut self, id: RequestId, join: JoinGroup, step: &mut Step<'_>) {
        let key = join.group.clone();
        let kind = self.kind(&key);
        let is_in_use = match kind {
            Some(Kind::Classic(_) | Kind::Share(_)) => true,
            Some(Kind::Consumer(group)) => !group.members().is_empty(),
            Some(Kind::Streams(group)) => !group.members().is_empty(),
            None => false,
        };
        let is_foreign = is_in_use && matches!(kind, Some(Kind::Streams(_) | Kind::Share(_)));
        // A consumer group checks its own growth.
        let more = match kind {
            Some(Kind::Classic(group)) => growth_of(&join, Some(group)),
            _ if is_in_use => 0,
            _ => growth_of(&join, None),
        };
        let problem = problem_of(&join, &self.config)
            .or(is_foreign.then_some(Error::InconsistentGroupProtocol))
            .or((!is_in_use && !join.member.is_empty()).then_some(Error::UnknownMemberId))
            .or_else(|| {
                (!self.may_grow(&key, more, step.effects)).then_some(Error::CoordinatorNotAvailable)
            });
        if let Some(error) = problem {
            let answer = Answer::Join(Err(JoinRefused { error, member: join.member }));
            step.effects.push(Effect::Answer { id, answer });
        } else if !is_in_use {
            self.create_classic_group(id, join, step);
        } else if let Some(Kind::Consumer(_)) = kind {
            let joined =
                self.change::<Consumer, _, _>(&key, step, |draft| draft.classic_join(join));
            self.answer_when_durable(&key, id, Answer::Join(joined), step.effects);
        } else {
            self.with_classic(step.now, &key, step.effects, |group, turn| {
                group.join(id, join, turn);
            });
        }
    }

    /// Creates a classic group for its first member. It replaces a group of another type that has no members here.
    fn create_classic_group(&mut self, id: RequestId, join: JoinGroup, step: &mut Step<'_>) {
        let key = join.group.clone();
        let now = step.now;
        let mut group = Box::new(ClassicGroup::new(key.clone(), now.wall));
        let turn = &mut turn(&self.config, &mut self.writes, now, step.effects);
        group.join(id, join, turn);
        if group.is_vacant() {
            return; // The join was refused.
        }
        if self.by_id.contains_key(&key) {
            let records = [records::beginning(&key, now.wall)].into();
            self.replace_kind(&key, Kind::Classic(group), records, step);
        } else {
            group.write_beginning(turn);
            let kind = Kind::Classic(group);
            self.by_id.insert(key.clone(), Group { kind, ..Group::new(&key, now.wall) });
            self.reschedule(&key);
        }
    }

    pub(crate) fn sync(&mut self, id: RequestId, sync: SyncGroup, step: &mut Step<'_>) {
        let key = sync.group.clone();
        let synced = match self.kind(&key) {
            Some(Kind::Classic(group))
                if !self.may_grow(&key, group.growth_by(&sync), step.effects) =>
            {
                Err(Error::CoordinatorNotAvailable)
            }
            Some(Kind::Classic(_)) => {
                self.with_classic(step.now, &key, step.effects, |group, turn| {
                    group.sync(id, sync, turn);
                });
                return;
            }
            Some(Kind::Consumer(_)) => {
                self.change::<Consumer, _, _>(&key, step, |draft| draft.classic_sync(&sync))
            }
            Some(Kind::Streams(_) | Kind::Share(_)) | None => Err(Error::UnknownMemberId),
        };
        self.answer_when_durable(&key, id, Answer::Sync(synced), step.effects);
    }

    pub(crate) fn heartbeat(
        &mut self,
        heartbeat: &Heartbeat,
        step: &mut Step<'_>,
    ) -> Result<(), Error> {
        let key = &heartbeat.group;
        if let Some(Kind::Consumer(_)) = self.kind(key) {
            return self
                .change::<Consumer, _, _>(key, step, |draft| draft.classic_heartbeat(heartbeat));
        }
        self.with_classic(step.now, key, step.effects, |group, turn| {
            group.heartbeat(heartbeat, turn.now)
        })
        .unwrap_or(Err(Error::UnknownMemberId))
    }

    pub(crate) fn leave(&mut self, id: RequestId, leave: &LeaveGroup, step: &mut Step<'_>) {
        let key = &leave.group;
        if let Some(Kind::Consumer(_)) = self.kind(key) {
            let left = self.change::<Consumer, _, _>(key, step, |draft| {
                Ok(draft.classic_leave(&leave.members))
            });
            return self.answer_when_durable(key, id, Answer::Leave(left), step.effects);
        }
        let left = self.with_classic(step.now, key, step.effects, |group, turn| {
            group.leave(&leave.members, turn)
        });
        // For an unknown group, each member gets its own error.
        let unknown = |leaving: &Leaving| leaving.left(Some(Error::UnknownMemberId));
        let left = left.unwrap_or_else(|| Ok(leave.members.iter().map(unknown).collect()));
        step.effects.push(Effect::Answer { id, answer: Answer::Leave(left) });
    }

    pub(crate) fn consumer_heartbeat(
        &mut self,
        request: &ConsumerHeartbeat,
        step: &mut Step<'_>,
    ) -> Result<Beat, Failure> {
        request.check(&self.config.consumer)?;
        let key = &request.group;
        let joins = request.epoch == JOIN_EPOCH;
        match self.kind(key) {
            Some(Kind::Consumer(_)) => {
                self.change::<Consumer, _, _>(key, step, |draft| draft.heartbeat(request))
            }
            kind if !joins => Err(no_consumer_group(key, kind)),
            kind @ Some(Kind::Streams(_) | Kind::Share(_)) => Err(no_consumer_group(key, kind)),
            Some(kind) if kind.is_dead() => Err(Error::CoordinatorNotAvailable.into()),
            Some(Kind::Classic(_)) | None => {
                if let Some(broker) = step.cluster.outdated_broker() {
                    let message = format!(
                        "Broker {broker} does not support group.protocol=consumer. Upgrade or unregister that broker, or use group.protocol=classic."
                    );
                    return Err(Failure::new(Error::UnsupportedVersion, message));
                }
                self.create::<Consumer, _>(key, step, |draft, replaced| {
                    if let Some(Kind::Classic(classic)) = replaced {
                        draft.upgrade(classic)?;
                    }
                    draft.heartbeat(request)
                })
            }
        }
    }

    pub(crate) fn resolve_regex(
        &mut self,
        resolved: ResolvedRegex,
        step: &mut Step<'_>,
    ) -> Result<(), Failure> {
        let key = resolved.group.clone();
        let Some(Kind::Consumer(_)) = self.kind(&key) else { return Ok(()) };
        self.change::<Consumer, _, _>(&key, step, |draft| draft.resolve(resolved))
    }

    pub(crate) fn assigned(&mut self, assignment: Assignment, step: &mut Step<'_>) {
        let key = assignment.group().clone();
        match self.kind(&key) {
            Some(Kind::Consumer(_)) => {
                self.update::<Consumer>(&key, step, |draft| draft.assigned(assignment));
            }
            Some(Kind::Streams(_)) => {
                self.update::<Streams>(&key, step, |draft| draft.assigned(assignment));
            }
            Some(Kind::Share(_)) => {
                self.update::<Share>(&key, step, |draft| draft.assigned(assignment));
            }
            Some(Kind::Classic(_)) | None => {}
        }
    }

    /// Handles the timeouts of a group that have come.
    pub(crate) fn time_out(&mut self, key: &Text, step: &mut Step<'_>) {
        fn time_out<T: GroupType>(draft: &mut Draft<'_, T>) {
            draft.time_out();
        }
        match self.kind(key) {
            Some(Kind::Consumer(_)) => self.update(key, step, time_out::<Consumer>),
            Some(Kind::Streams(_)) => self.update(key, step, time_out::<Streams>),
            Some(Kind::Share(_)) => self.update(key, step, time_out::<Share>),
            Some(Kind::Classic(_)) | None => {
                self.with_classic(step.now, key, step.effects, ClassicGroup::time_out);
            }
        }
    }
}

/// Kafka's error for a request that needs a consumer group, if `kind` is not one.
pub(crate) fn no_consumer_group(id: &str, kind: Option<&Kind>) -> Failure {
    let message = match kind {
        Some(_) => format!("Group {id} is not a consumer group."),
        None => format!("Group {id} not found."),
    };
    Failure::new(Error::GroupIdNotFound, message)
}
