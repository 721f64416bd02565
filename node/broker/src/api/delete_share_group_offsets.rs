//! DeleteShareGroupOffsets (key 92): deletes the state that an empty share group has in some topics (KIP-932).

use super::group_words::text;
use super::handler::{Call, Changes, Handler, Questions, Refused, Respond};
use crate::share::groups;
use crate::share::state_messages::error_of;
use flowstone_audit::Change;
use flowstone_base::refusal::Refusal;
use flowstone_security::audit::changes::change;
use flowstone_types::{AclOperation, AclResource, Uuid};
use flowstone_wire::messages::delete_share_group_offsets_response::DeleteShareGroupOffsetsResponseTopic as TopicResult;
use flowstone_wire::messages::{DeleteShareGroupOffsetsRequest, DeleteShareGroupOffsetsResponse};
use flowstone_wire::{ErrorCode, string};
use std::iter::once;

impl Respond for DeleteShareGroupOffsetsRequest {
    /// Answers for every topic.
    async fn respond(request: Self, call: Call<'_>) -> DeleteShareGroupOffsetsResponse {
        let response = DeleteShareGroupOffsetsResponse::default();
        match delete(&request, call).await {
            Ok(topics) => response.with_responses(topics),
            Err(why) => response
                .with_error_code(why.code as i16)
                .with_error_message(Some(string(why.text()))),
        }
    }
}

impl Handler for DeleteShareGroupOffsetsRequest {
    const REFUSED: Option<Refused<Self>> = None;
    const CHANGES: Option<Changes<Self>> = Some(changes);

    fn questions<'a>(request: &'a Self, ask: &mut Questions<'a>) {
        ask.group(AclOperation::Delete, &request.group_id);
        for topic in &request.topics {
            ask.topic(AclOperation::Read, &topic.topic_name);
        }
    }

    fn errors(response: &DeleteShareGroupOffsetsResponse) -> impl Iterator<Item = i16> {
        once(response.error_code).chain(response.responses.iter().map(|topic| topic.error_code))
    }
}

async fn delete(
    request: &DeleteShareGroupOffsetsRequest,
    Call { broker, permissions, .. }: Call<'_>,
) -> Result<Vec<TopicResult>, Refusal> {
    groups::check_enabled(&broker.view)?;
    permissions.check(AclOperation::Delete, AclResource::Group, &request.group_id)?;
    let find = |name: &str| {
        permissions.check(AclOperation::Read, AclResource::Topic, name)?;
        Ok(broker.view.resolve(name, Uuid::ZERO, 0)?.topic)
    };
    let ids: Vec<Result<Uuid, Refusal>> =
        request.topics.iter().map(|it| find(&it.topic_name)).collect();
    let only = ids.iter().flatten().copied().collect();
    let results = groups::delete(broker, &text(&request.group_id), Some(only)).await?;
    let no_state = || {
        Err(Refusal::new(
            ErrorCode::UnknownTopicOrPartition,
            "There is no offset information to delete.",
        ))
    };
    let topics = request.topics.iter().zip(ids).map(|(topic, id)| {
        let result = id.clone().and_then(|id| results.get(&id).cloned().unwrap_or_else(no_state));
        let (code, message) = error_of(&result);
        TopicResult::default()
            .with_topic_name(topic.topic_name.clone())
            .with_topic_id(id.unwrap_or(Uuid::ZERO))
            .with_error_code(code)
            .with_error_message(message.map(string))
    });
    Ok(topics.collect())
}

fn changes(
    request: &DeleteShareGroupOffsetsRequest,
    response: &DeleteShareGroupOffsetsResponse,
) -> Vec<Change> {
    if response.error_code != 0 {
        return vec![change("GROUP", &request.group_id, None, response.error_code)];
    }
    let topics = response.responses.iter().map(|topic| {
        let details = format!("offsets of {}", &*topic.topic_name.0);
        change("GROUP", &request.group_id, Some(&details), topic.error_code)
    });
    topics.collect()
}
