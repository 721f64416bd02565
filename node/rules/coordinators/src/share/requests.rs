//! Passes requests to a share group.

use super::group::{Draft, Share};
use super::request::{ShareAnswer, ShareOperation, ShareRequest};
use crate::changes::Step;
use crate::config::GROUP_ID_BYTES_MAX;
use crate::consumer::JOIN_EPOCH;
use crate::error::{Error, Failure};
use crate::group::Kind;
use crate::groups::{Groups, RequestId};
use crate::request::{Answer, Text};
use alloc::format;
use alloc::vec::Vec;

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
        let creates = match &operation {
            ShareOperation::Heartbeat(request) => {
                if let Some(message) = request.problem(id) {
                    return Err(Failure::new(Error::InvalidRequest, message));
                }
                request.epoch == JOIN_EPOCH
            }
            ShareOperation::BeginReset(_) => true,
            _ => false,
        };
        if id.is_empty() || id.len() > GROUP_ID_BYTES_MAX {
            return Err(Error::InvalidGroupId.into());
        }
        let message = match self.kind(id) {
            Some(Kind::Share(_)) => {
                return self.change::<Share, _, _>(id, step, |draft| draft.perform(operation));
            }
            None if creates => {
                return self.create::<Share, _>(id, step, |draft, _| draft.perform(operation));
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
