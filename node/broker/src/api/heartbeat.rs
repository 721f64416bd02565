//! Heartbeat (key 12): keeps a member of a classic group alive, and tells it about a rebalance.

use super::group_words::{code, optional, text};
use super::handler::{Call, Changes, Handler, Questions, Refused, Respond};
use crate::coordinator::group_calls::ask_group;
use flowstone_coordinators::{Answer, Heartbeat, Request};
use flowstone_types::{AclOperation, AclResource};
use flowstone_wire::messages::{HeartbeatRequest, HeartbeatResponse};
use std::iter::once;

impl Respond for HeartbeatRequest {
    /// Answers at once.
    async fn respond(
        request: Self,
        Call { broker, permissions, .. }: Call<'_>,
    ) -> HeartbeatResponse {
        let allowed = permissions.check(AclOperation::Read, AclResource::Group, &request.group_id);
        if let Err(refusal) = allowed {
            return HeartbeatResponse::default().with_error_code(refusal.code as i16);
        }
        let heartbeat = Heartbeat {
            group: text(&request.group_id),
            generation: request.generation_id,
            member: text(&request.member_id),
            instance: optional(request.group_instance_id.as_ref()),
        };
        let answer = ask_group(broker, &request.group_id, Request::Heartbeat(heartbeat)).await;
        let Answer::Heartbeat(result) = answer else { unreachable!("a heartbeat's answer") };
        HeartbeatResponse::default().with_error_code(code(result.err()))
    }
}

impl Handler for HeartbeatRequest {
    const REFUSED: Option<Refused<Self>> = None;
    const CHANGES: Option<Changes<Self>> = None;

    fn questions<'a>(request: &'a Self, ask: &mut Questions<'a>) {
        ask.group(AclOperation::Read, &request.group_id);
    }

    fn errors(response: &HeartbeatResponse) -> impl Iterator<Item = i16> {
        once(response.error_code)
    }
}
