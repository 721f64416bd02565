//! DeleteTopics (key 20): by name, or by id since version 6.

use super::handler::{Call, Changes, Handler, Questions, Refused, Respond};
use crate::broker::Broker;
use crate::cluster::mutation_quota::decide_within;
use flowstone_audit::Change;
use flowstone_base::refusal::Refusal;
use flowstone_controller::{DeletedTopic, TopicChoice, delete_topics_within, keep_deleted};
use flowstone_metadata::Image;
use flowstone_runtime::wall_clock;
use flowstone_security::audit::changes::change;
use flowstone_security::permissions::Permissions;
use flowstone_shard::connections::client::Client;
use flowstone_types::{AclOperation, AclResource, Uuid};
use flowstone_wire::messages::delete_topics_response::DeletableTopicResult;
use flowstone_wire::messages::{DeleteTopicsRequest, DeleteTopicsResponse};
use flowstone_wire::{ErrorCode, string, topic_name};
use std::rc::Rc;

/// From this version on, each topic is named by its name or its id.
const IDS_SINCE: i16 = 6;
/// From this version on, clients know THROTTLING_QUOTA_EXCEEDED (KIP-599).
const QUOTA_IS_STRICT_SINCE: i16 = 5;
/// From this version on, an error has a message.
const MESSAGES_SINCE: i16 = 5;
/// From this version on, clients know TOPIC_DELETION_DISABLED.
const DISABLED_SINCE: i16 = 3;

impl Respond for DeleteTopicsRequest {
    /// Answers once no shard has the topics any more. Their files are deleted a little later, or kept for `flowstone.undelete.ms`.
    async fn respond(
        request: Self,
        Call { broker, client, permissions, .. }: Call<'_>,
    ) -> DeleteTopicsResponse {
        if !broker.node.config.settings.delete_topics {
            let code = match client.version {
                ..DISABLED_SINCE => ErrorCode::InvalidRequest,
                _ => ErrorCode::TopicDeletionDisabled,
            };
            return refuse_all(&request, client.version, &code.into());
        }
        let mut choices = choices(client.version, &request);
        let mut refusals = Vec::new();
        if !permissions.allows_cluster(AclOperation::Delete) {
            let image = broker.view.image();
            choices.retain(|choice| match check(&image, permissions, choice) {
                Ok(()) => true,
                Err((told, refusal)) => {
                    refusals.push(refused(client.version, &told, &refusal));
                    false
                }
            });
        }
        let mut results: Vec<DeletableTopicResult> = match delete(broker, client, &choices).await {
            Ok(deleted) => deleted.into_iter().map(|one| result(client.version, one)).collect(),
            Err(refusal) => {
                choices.iter().map(|choice| refused(client.version, choice, &refusal)).collect()
            }
        };
        results.append(&mut refusals);
        DeleteTopicsResponse::default().with_responses(results)
    }
}

impl Handler for DeleteTopicsRequest {
    const REFUSED: Option<Refused<Self>> = Some(refuse_all);
    const CHANGES: Option<Changes<Self>> = Some(changes);

    fn questions<'a>(request: &'a Self, ask: &mut Questions<'a>) {
        ask.cluster(AclOperation::Delete);
        let mut names: Vec<&str> = request.topic_names.iter().map(|name| &***name).collect();
        for topic in &request.topics {
            names.extend(topic.name.as_ref().map(|name| &***name));
            names.extend(ask.topic_name(None, topic.topic_id));
        }
        for name in names {
            ask.topic(AclOperation::Delete, name);
            ask.topic(AclOperation::Describe, name);
        }
    }

    fn errors(response: &DeleteTopicsResponse) -> impl Iterator<Item = i16> {
        response.responses.iter().map(|topic| topic.error_code)
    }
}

/// Refuses a topic that the client may not delete, with what it is told of the topic. An id that this node does not know
/// cannot be checked, so the controller is not asked to delete it.
fn check(
    image: &Image,
    permissions: &Permissions<'_>,
    choice: &TopicChoice,
) -> Result<(), (TopicChoice, Refusal)> {
    let by_id = match (&choice.name, choice.id) {
        (None, id) if !id.is_zero() => Some(image.topics.with_id(id)),
        _ => None,
    };
    let name = match &by_id {
        Some(None) => return Err((choice.clone(), ErrorCode::UnknownTopicId.into())),
        Some(Some(topic)) => &*topic.name,
        None => match &choice.name {
            Some(name) => name.as_str(),
            None => return Ok(()), // The controller refuses it: it names nothing.
        },
    };
    if by_id.is_none() {
        // By name, a denial of Describe protects a topic from those who may delete it, too.
        let described = permissions.check(AclOperation::Describe, AclResource::Topic, name);
        described.map_err(|refusal| (choice.clone(), refusal))?;
    }
    if permissions.allows(AclOperation::Delete, AclResource::Topic, name) {
        return Ok(());
    }
    if by_id.is_none() && image.topics.named(name).is_none() {
        return Err((choice.clone(), ErrorCode::UnknownTopicOrPartition.into()));
    }
    let refusal = permissions.check(AclOperation::Delete, AclResource::Topic, name);
    // The name of a topic with this id is told only to clients that may describe it.
    let may_describe = permissions.allows(AclOperation::Describe, AclResource::Topic, name);
    let name = if may_describe { Some(name.to_owned()) } else { choice.name.clone() };
    refusal.map_err(|refusal| (TopicChoice { name, id: choice.id }, refusal))
}

/// The response if the whole request is refused.
fn refuse_all(
    request: &DeleteTopicsRequest,
    version: i16,
    refusal: &Refusal,
) -> DeleteTopicsResponse {
    let choices = choices(version, request);
    let results = choices.iter().map(|choice| refused(version, choice, refusal));
    DeleteTopicsResponse::default().with_responses(results.collect())
}

fn choices(version: i16, request: &DeleteTopicsRequest) -> Vec<TopicChoice> {
    if version >= IDS_SINCE {
        let topics = request.topics.iter().map(|topic| TopicChoice {
            name: topic.name.as_ref().map(|name| name.to_string()),
            id: topic.topic_id,
        });
        return topics.collect();
    }
    let names = request.topic_names.iter();
    names.map(|name| TopicChoice { name: Some(name.to_string()), id: Uuid::ZERO }).collect()
}

async fn delete(
    broker: &Rc<Broker>,
    client: &Client,
    choices: &[TopicChoice],
) -> Result<Vec<DeletedTopic>, Refusal> {
    let choices = choices.to_vec();
    let keep_ms = broker.view.config().settings.undelete_ms;
    decide_within(broker, client, QUOTA_IS_STRICT_SINCE, move |placer, allowance| {
        let image = placer.image;
        keep_deleted(image, delete_topics_within(image, &choices, allowance), wall_clock(), keep_ms)
    })
    .await
}

fn result(version: i16, deleted: DeletedTopic) -> DeletableTopicResult {
    let DeletedTopic { name, id, result } = deleted;
    match result {
        Ok(()) => named(name.as_deref(), id),
        Err(error) => refused(version, &TopicChoice { name, id }, &error.into()),
    }
}

fn refused(version: i16, choice: &TopicChoice, refusal: &Refusal) -> DeletableTopicResult {
    let message = (version >= MESSAGES_SINCE).then(|| string(refusal.text()));
    named(choice.name.as_deref(), choice.id)
        .with_error_code(refusal.code as i16)
        .with_error_message(message)
}

fn named(name: Option<&str>, id: Uuid) -> DeletableTopicResult {
    DeletableTopicResult::default()
        .with_name(name.map(topic_name))
        .with_topic_id(id)
        .with_error_message(None)
}

fn changes(_: &DeleteTopicsRequest, response: &DeleteTopicsResponse) -> Vec<Change> {
    let topics = response.responses.iter().map(|topic| {
        let id = || topic.topic_id.to_string();
        let name = topic.name.as_ref().map_or_else(id, |name| name.to_string());
        change("TOPIC", &name, None, topic.error_code)
    });
    topics.collect()
}
