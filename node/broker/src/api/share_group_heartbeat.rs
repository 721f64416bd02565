//! ShareGroupHeartbeat (key 76): a member of a share group joins, gets its partitions, or leaves (KIP-932).

use super::group_words::{host, optional, text, wire};
use super::handler::{Call, Changes, Handler, Questions, Refused, Respond};
use super::share_words::check_member;
use crate::share::{groups, state_calls};
use flowstone_base::refusal::Refusal;
use flowstone_coordinators::{Beat, JOIN_EPOCH, ShareAnswer, ShareHeartbeat, ShareOperation};
use flowstone_runtime::spawn;
use flowstone_types::{AclOperation, AclResource};
use flowstone_wire::messages::share_group_heartbeat_response::{Assignment, TopicPartitions};
use flowstone_wire::messages::{ShareGroupHeartbeatRequest, ShareGroupHeartbeatResponse};
use flowstone_wire::string;
use std::iter::once;
use std::rc::Rc;
use tracing::warn;

impl Respond for ShareGroupHeartbeatRequest {
    /// Answers once the log has the state of the group.
    async fn respond(request: Self, call: Call<'_>) -> ShareGroupHeartbeatResponse {
        let response = ShareGroupHeartbeatResponse::default();
        let beat = match heartbeat(&request, call).await {
            Ok(beat) => beat,
            Err(Refusal { code, message, .. }) => {
                return response
                    .with_error_code(code as i16)
                    .with_error_message(message.map(string));
            }
        };
        let topic = |(id, partitions)| {
            TopicPartitions::default().with_topic_id(id).with_partitions(partitions)
        };
        let assignment = beat.assignment.map(|topics| {
            Assignment::default().with_topic_partitions(topics.into_iter().map(topic).collect())
        });
        response
            .with_member_id(Some(wire(&beat.member)))
            .with_member_epoch(beat.epoch)
            .with_heartbeat_interval_ms(beat.interval_ms)
            .with_assignment(assignment)
    }
}

impl Handler for ShareGroupHeartbeatRequest {
    const REFUSED: Option<Refused<Self>> = None;
    const CHANGES: Option<Changes<Self>> = None;

    fn questions<'a>(request: &'a Self, ask: &mut Questions<'a>) {
        ask.group(AclOperation::Read, &request.group_id);
        for name in request.subscribed_topic_names.iter().flatten() {
            ask.topic(AclOperation::Describe, name);
        }
    }

    fn errors(response: &ShareGroupHeartbeatResponse) -> impl Iterator<Item = i16> {
        once(response.error_code)
    }
}

async fn heartbeat(
    request: &ShareGroupHeartbeatRequest,
    Call { broker, client, permissions, .. }: Call<'_>,
) -> Result<Beat, Refusal> {
    groups::check_enabled(&broker.view)?;
    permissions.check(AclOperation::Read, AclResource::Group, &request.group_id)?;
    check_member(Some(&request.member_id))?;
    let topics = request.subscribed_topic_names.as_ref();
    for name in topics.into_iter().flatten() {
        permissions.check(AclOperation::Describe, AclResource::Topic, name)?;
    }
    let group = text(&request.group_id);
    if request.member_epoch == JOIN_EPOCH {
        // Java clients retry without showing the message, or replace it by their own.
        Box::pin(state_calls::prepare(broker)).await.inspect_err(|why| {
            broker.peer_log.line(|left_out| {
                warn!(group = ?flowstone_audit::kept(&group), left_out, "refused a share consumer: {}", why.text());
            });
        })?;
    }
    let heartbeat = ShareHeartbeat {
        member: text(&request.member_id),
        epoch: request.member_epoch,
        rack: optional(request.rack_id.as_ref()),
        topics: topics.map(|names| names.iter().map(|name| text(name)).collect()),
        client_id: optional(client.id.as_ref()).unwrap_or_default(),
        client_host: host(client.address.ip()),
    };
    let answer =
        groups::ask_as(broker, client.as_owner(), &group, ShareOperation::Heartbeat(heartbeat))
            .await?;
    let ShareAnswer::Beat(beat, initialize) = answer else { unreachable!("a heartbeat's answer") };
    if let Some(initialize) = initialize {
        // After a failure, a later heartbeat begins again.
        let broker = Rc::clone(broker);
        spawn(async move { drop(groups::initialize(&broker, &group, initialize).await) });
    }
    Ok(beat)
}
