//! AlterShareGroupOffsets (key 91): sets the start offsets of an empty share group, and forgets its deliveries (KIP-932).

use super::group_words::text;
use super::handler::{Call, Changes, Handler, Questions, Refused, Respond};
use crate::broker::Broker;
use crate::share::state_messages::error_of;
use crate::share::{groups, state_calls};
use flowstone_audit::Change;
use flowstone_base::refusal::Refusal;
use flowstone_coordinators::{ShareAnswer, ShareOperation, Text};
use flowstone_security::audit::changes::{change, moved_offset, offset_changes};
use flowstone_share::{NO_OFFSET, Operation};
use flowstone_types::{AclOperation, AclResource, PartitionId, Uuid};
use flowstone_wire::messages::alter_share_group_offsets_response::{
    AlterShareGroupOffsetsResponsePartition as PartitionResult,
    AlterShareGroupOffsetsResponseTopic as TopicResult,
};
use flowstone_wire::messages::{AlterShareGroupOffsetsRequest, AlterShareGroupOffsetsResponse};
use flowstone_wire::{Api, ErrorCode, string};
use std::collections::BTreeMap;
use std::iter::once;
use std::rc::Rc;

impl Respond for AlterShareGroupOffsetsRequest {
    /// Answers for every partition, in the order of the request.
    async fn respond(request: Self, call: Call<'_>) -> AlterShareGroupOffsetsResponse {
        let response = AlterShareGroupOffsetsResponse::default();
        match alter(&request, call).await {
            Ok(topics) => response.with_responses(topics),
            Err(why) => response
                .with_error_code(why.code as i16)
                .with_error_message(Some(string(why.text()))),
        }
    }
}

impl Handler for AlterShareGroupOffsetsRequest {
    const REFUSED: Option<Refused<Self>> = None;
    const CHANGES: Option<Changes<Self>> = Some(changes);

    fn questions<'a>(request: &'a Self, ask: &mut Questions<'a>) {
        ask.group(AclOperation::Read, &request.group_id);
        for topic in &request.topics {
            ask.topic(AclOperation::Read, &topic.topic_name);
        }
    }

    fn errors(response: &AlterShareGroupOffsetsResponse) -> impl Iterator<Item = i16> {
        let partitions = response.responses.iter().flat_map(|topic| &topic.partitions);
        once(response.error_code).chain(partitions.map(|partition| partition.error_code))
    }
}

async fn alter(
    request: &AlterShareGroupOffsetsRequest,
    Call { broker, client, permissions, .. }: Call<'_>,
) -> Result<Vec<TopicResult>, Refusal> {
    groups::check_enabled(&broker.view)?;
    permissions.check(AclOperation::Read, AclResource::Group, &request.group_id)?;
    state_calls::prepare(broker).await?;
    let mut offsets = BTreeMap::new();
    let mut found = Vec::new();
    for topic in &request.topics {
        let allowed = permissions.check(AclOperation::Read, AclResource::Topic, &topic.topic_name);
        for partition in &topic.partitions {
            let id = allowed.clone().and_then(|()| {
                if partition.start_offset < NO_OFFSET {
                    return Err(Refusal::new(
                        ErrorCode::InvalidRequest,
                        "The start offset is negative.",
                    ));
                }
                broker.view.resolve(&topic.topic_name, Uuid::ZERO, partition.partition_index)
            });
            offsets.extend(id.iter().map(|id| (*id, partition.start_offset)));
            found.push(id);
        }
    }
    let group = text(&request.group_id);
    let old = old_offsets(broker, &group, &offsets).await;
    let reset = ShareOperation::BeginReset(offsets.clone().into_iter().collect());
    let ShareAnswer::Initialize(initialize) =
        groups::ask_as(broker, client.as_owner(), &group, reset).await?
    else {
        unreachable!("a reset's answer")
    };
    let outcomes = groups::initialize(broker, &group, initialize).await?;
    if let Some(old) = old {
        let stored = offsets.iter().filter(|(id, _)| outcomes[id].is_ok());
        let moves = stored.filter_map(|(id, new)| {
            let topic = broker.view.topic_name(id.topic)?;
            Some(moved_offset(&topic, id.index, old.get(id).copied(), *new))
        });
        let changes = offset_changes(&group, moves.collect());
        broker.security.audit.changed(client, Api::AlterShareGroupOffsets, changes).await;
    }

    let mut found = found.into_iter();
    let mut topics = Vec::new();
    for topic in &request.topics {
        let mut result = TopicResult::default().with_topic_name(topic.topic_name.clone());
        for (partition, id) in topic.partitions.iter().zip(found.by_ref()) {
            let (code, message) = error_of(&id.and_then(|id| {
                result.topic_id = id.topic;
                outcomes[&id].clone()
            }));
            result.partitions.push(
                PartitionResult::default()
                    .with_partition_index(partition.partition_index)
                    .with_error_code(code)
                    .with_error_message(message.map(string)),
            );
        }
        topics.push(result);
    }
    Ok(topics)
}

/// The start offsets that the share coordinators tell, for the audit log. `None` if that is off.
async fn old_offsets(
    broker: &Rc<Broker>,
    group: &Text,
    new: &BTreeMap<PartitionId, i64>,
) -> Option<BTreeMap<PartitionId, i64>> {
    if !broker.security.audit.keeps_changes() {
        return None;
    }
    let operations = new.keys().map(|id| (*id, Operation::Summary));
    let states = state_calls::ask_all(broker, group, operations).await.into_iter();
    Some(states.filter_map(|(id, state)| Some((id, state.ok()?.start_offset))).collect())
}

/// The changes that have failed. [`alter`] logs the others, with their old offsets.
fn changes(
    request: &AlterShareGroupOffsetsRequest,
    response: &AlterShareGroupOffsetsResponse,
) -> Vec<Change> {
    if response.error_code != 0 {
        return vec![change("GROUP", &request.group_id, None, response.error_code)];
    }
    let topics = request.topics.iter().zip(&response.responses).filter_map(|(topic, result)| {
        let offsets =
            topic.partitions.iter().map(|it| format!("{}:{}", it.partition_index, it.start_offset));
        let details = format!(
            "start offsets of {}: {}",
            &*topic.topic_name.0,
            offsets.collect::<Vec<_>>().join(", ")
        );
        let code = result.partitions.iter().map(|it| it.error_code).find(|code| *code != 0)?;
        Some(change("GROUP", &request.group_id, Some(&details), code))
    });
    topics.collect()
}
