//! Passes requests and timeouts to a share group, and writes its changes.

use super::draft::Draft;
use super::group::ShareGroup;
use super::request::{ShareAnswer, ShareOperation, ShareRequest};
use crate::changes::{Step, Undo};
use crate::config::GROUP_ID_BYTES_MAX;
use crate::consumer::JOIN_EPOCH;
use crate::error::{Error, Failure, coordinator_full};
use crate::group::{Group, Kind};
use crate::groups::{Groups, RequestId};
use crate::request::{Answer, Text};
use alloc::boxed::Box;
use alloc::format;
use alloc::vec::Vec;
use core::convert::Infallible;

impl Groups {
    /// Answers once the log has the state of the group.
    pub(crate) fn share_request(
        &mut self,
        id: RequestId,
        request: ShareRequest,
        step: &mut Step<'_>,
    ) {
        let ShareRequest { group, operation } = request;
        let answer = Answer::Share(self.share_operation(&group, operation, step));
        self.answer_when_durable(&group, id, answer, step.effects);
    }

    fn share_operation(
        &mut self,
        id: &Text,
        operation: ShareOperation,
        step: &mut Step<'_>,
    ) -> Result<ShareAnswer, Failure> {
        // Whether the operation creates the group, and the bytes that it may add.
        let (creates, bytes) = match &operation {
            ShareOperation::Heartbeat(request) => {
                if let Some(message) = request.problem(id) {
                    return Err(Failure::new(Error::InvalidRequest, message));
                }
                (request.epoch == JOIN_EPOCH, request.topics.as_ref().map(|_| request.bytes()))
            }
            ShareOperation::BeginReset(offsets) => (true, Some(size_of_val(&**offsets))),
            _ => (false, None),
        };
        if id.is_empty() || id.len() > GROUP_ID_BYTES_MAX {
            return Err(Error::InvalidGroupId.into());
        }
        if bytes.is_some_and(|bytes| !self.has_room(id, bytes)) {
            return Err(coordinator_full());
        }
        let message = match self.kind(id) {
            Some(Kind::Share(_)) => {
                return self.change_share_group(id, step, |draft| draft.perform(operation));
            }
            None if creates => {
                let mut group = Box::new(ShareGroup::new(id.clone()));
                let mut draft = Draft::new(&mut group, step.cluster, step.now);
                let answer = draft.perform(operation)?;
                let (records, _) = draft.finish();
                self.replace_kind(id, Kind::Share(group), records, step);
                return Ok(answer);
            }
            None if matches!(operation, ShareOperation::ListPartitions) => {
                return Ok(ShareAnswer::Partitions(Vec::new()));
            }
            None => format!("Group {id} not found."),
            Some(kind) if kind.is_dead() => return Err(Error::CoordinatorNotAvailable.into()),
            Some(_) => format!("Group {id} is not a share group."),
        };
        Err(Failure::new(Error::GroupIdNotFound, message))
    }

    pub(crate) fn time_out_share_group(&mut self, id: &Text, step: &mut Step<'_>) {
        let Ok(()) = self.change_share_group(id, step, |draft| {
            draft.time_out();
            Ok::<_, Infallible>(())
        });
    }

    /// Lets `act` change the share group `id`, and writes the change. An error leaves the group as it was.
    fn change_share_group<T, E>(
        &mut self,
        id: &Text,
        step: &mut Step<'_>,
        act: impl FnOnce(&mut Draft<'_>) -> Result<T, E>,
    ) -> Result<T, E> {
        let Some(Group { kind: Kind::Share(group), .. }) = self.by_id.get_mut(id) else {
            unreachable!("the caller found a share group")
        };
        let mut draft = Draft::new(group, step.cluster, step.now);
        let result = act(&mut draft);
        let (records, previous) = draft.finish();
        if result.is_err() {
            group.restore(previous);
        } else if !records.is_empty() {
            self.write_change(id, records, Undo::Share(previous), step);
        }
        self.reschedule(id);
        result
    }
}

impl Draft<'_> {
    fn perform(&mut self, operation: ShareOperation) -> Result<ShareAnswer, Failure> {
        Ok(match operation {
            ShareOperation::Heartbeat(request) => {
                let (beat, initialize) = self.heartbeat(&request)?;
                ShareAnswer::Beat(beat, initialize)
            }
            ShareOperation::Describe => ShareAnswer::Described(self.group.describe(self.cluster)),
            ShareOperation::ListPartitions => ShareAnswer::Partitions(self.group.initialized()),
            ShareOperation::BeginReset(offsets) => {
                ShareAnswer::Initialize(self.begin_reset(offsets)?)
            }
            ShareOperation::BeginDelete(only) => {
                ShareAnswer::Partitions(self.begin_delete(only.as_ref())?)
            }
            ShareOperation::EndInitialize(done) => {
                self.end_initialize(&done);
                ShareAnswer::Done
            }
            ShareOperation::EndDelete(deleted) => {
                self.end_delete(&deleted);
                ShareAnswer::Done
            }
        })
    }
}
