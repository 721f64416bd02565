//! CreateTopics (key 19): creates topics with configs and replica assignments, or only validates the request.

use super::handler::{Call, Changes, Handler, Questions, Refused, Respond};
use super::{config_changes, restore_topic, topic_rules, undelete_topic};
use crate::cluster::auto_create::topic_defaults;
use crate::cluster::mutation_quota::decide_within;
use flowstone_audit::{Change, packed};
use flowstone_base::refusal::Refusal;
use flowstone_config::Config;
use flowstone_controller::{CreatedTopic, NewTopic, Random, create_topics_within, repeated};
use flowstone_metadata::ResourceKind;
use flowstone_runtime::random_u64;
use flowstone_security::audit::changes::in_parts;
use flowstone_types::{AclOperation, AclResource, NodeId};
use flowstone_wire::messages::create_topics_request::CreatableTopic;
use flowstone_wire::messages::create_topics_response::{
    CreatableTopicConfigs, CreatableTopicResult,
};
use flowstone_wire::messages::{CreateTopicsRequest, CreateTopicsResponse};
use flowstone_wire::tiered::RestoreTopic;
use flowstone_wire::undelete::Undelete;
use flowstone_wire::{ErrorCode, string, topic_name};
use std::collections::BTreeMap;

/// From this version on, the answer has the topic's configs and counts (KIP-525).
const TELLS_CONFIGS_SINCE: i16 = 5;
/// From this version on, clients know THROTTLING_QUOTA_EXCEEDED (KIP-599).
const QUOTA_IS_STRICT_SINCE: i16 = 6;

impl Respond for CreateTopicsRequest {
    /// Answers once the topics can be written to.
    async fn respond(mut request: Self, call: Call<'_>) -> CreateTopicsResponse {
        let Call { broker, client, permissions, .. } = call;
        let mut refused = Vec::new();
        if !permissions.allows_cluster(AclOperation::Create) {
            // Who asks does not matter for a name that is given twice: no such topic is created.
            let twice = repeated(request.topics.iter().map(|topic| topic.name.clone()));
            request.topics.retain(|topic| {
                if twice.contains(&topic.name) {
                    return true;
                }
                match permissions.check(AclOperation::Create, AclResource::Topic, &topic.name) {
                    Ok(()) => true,
                    Err(refusal) => {
                        refused.push(failed(&topic.name, &refusal));
                        false
                    }
                }
            });
        }
        if let Some((name, field)) = undelete_topic::asked(&request) {
            let asked = (name, field);
            let who = (client, permissions);
            let validate_only = request.validate_only;
            refused.push(match undelete_topic::undelete(broker, who, asked, validate_only).await {
                Ok(created) => succeeded(name, &created),
                Err(refusal) => failed(name, &refusal),
            });
            return CreateTopicsResponse::default().with_topics(refused);
        }
        if let [topic] = &request.topics[..]
            && let Some(field) = RestoreTopic::of(topic)
        {
            let asked = (new_topic(topic), field);
            refused.push(
                match restore_topic::restore(broker, permissions, asked, request.validate_only)
                    .await
                {
                    Ok(created) => succeeded(&topic.name, &created),
                    Err(refusal) => failed(&topic.name, &refusal),
                },
            );
            return CreateTopicsResponse::default().with_topics(refused);
        }
        let topics: Vec<NewTopic> = request.topics.iter().map(new_topic).collect();
        let config = broker.view.config();
        let defaults = topic_defaults(&broker.node);
        let validate_only = request.validate_only;
        let is_spared = topic_rules::is_for_broker(call);
        let rules = if is_spared { config.without_topic_rules() } else { (*config).clone() };
        let decided =
            decide_within(broker, client, QUOTA_IS_STRICT_SINCE, move |placer, allowance| {
                let mut draw = random_u64;
                let random = &mut Random(&mut draw);
                create_topics_within(
                    placer,
                    &topics,
                    defaults,
                    validate_only,
                    &rules,
                    random,
                    allowance,
                )
            })
            .await;
        let answers = match decided {
            Ok(answers) => answers,
            Err(refusal) => {
                let unanswered = |topic: CreatableTopic| failed(&topic.name, &refusal);
                return CreateTopicsResponse::default().with_topics(
                    request.topics.into_iter().map(unanswered).chain(refused).collect(),
                );
            }
        };
        let tells_configs = client.version >= TELLS_CONFIGS_SINCE;
        let answers = answers.into_iter().map(|(name, answer)| match answer {
            Ok(created) if !tells_configs => succeeded(&name, &created),
            Ok(created)
                if permissions.allows(AclOperation::DescribeConfigs, AclResource::Topic, &name) =>
            {
                with_configs(&config, succeeded(&name, &created), &created)
            }
            Ok(created) => succeeded(&name, &created)
                .with_topic_config_error_code(ErrorCode::TopicAuthorizationFailed as i16),
            Err(error) => failed(&name, &error.into()),
        });
        CreateTopicsResponse::default().with_topics(answers.chain(refused).collect())
    }
}

impl Handler for CreateTopicsRequest {
    const REFUSED: Option<Refused<Self>> = Some(refuse_all);
    const CHANGES: Option<Changes<Self>> = Some(changes);

    fn questions<'a>(request: &'a Self, ask: &mut Questions<'a>) {
        ask.cluster(AclOperation::Create);
        for topic in &request.topics {
            ask.topic(AclOperation::Create, &topic.name);
            ask.topic(AclOperation::DescribeConfigs, &topic.name);
            if RestoreTopic::of(topic).is_some() {
                ask.cluster(AclOperation::Alter);
            }
            if Undelete::of(topic).is_some() {
                ask.cluster(AclOperation::Delete);
                ask.topic(AclOperation::Delete, &topic.name);
            }
        }
    }

    fn errors(response: &CreateTopicsResponse) -> impl Iterator<Item = i16> {
        response.topics.iter().map(|topic| topic.error_code)
    }
}

fn new_topic(topic: &CreatableTopic) -> NewTopic {
    let nodes =
        |ids: &[flowstone_wire::messages::BrokerId]| ids.iter().map(|id| NodeId(id.0)).collect();
    NewTopic {
        name: topic.name.to_string(),
        partitions: topic.num_partitions,
        replication_factor: topic.replication_factor,
        assignments: topic
            .assignments
            .iter()
            .map(|assignment| (assignment.partition_index, nodes(&assignment.broker_ids)))
            .collect(),
        configs: topic
            .configs
            .iter()
            .map(|config| (config.name.to_string(), config.value.as_ref().map(ToString::to_string)))
            .collect(),
    }
}

fn succeeded(name: &str, created: &CreatedTopic) -> CreatableTopicResult {
    CreatableTopicResult::default()
        .with_name(topic_name(name))
        .with_topic_id(created.id)
        .with_error_message(None)
}

fn with_configs(
    config: &Config,
    result: CreatableTopicResult,
    created: &CreatedTopic,
) -> CreatableTopicResult {
    let configs = config.describe_topic(Some(&created.configs)).into_iter().map(|described| {
        CreatableTopicConfigs::default()
            .with_name(string(described.name))
            .with_value(described.value.map(string))
            .with_read_only(described.read_only)
            .with_config_source(described.source as i8)
            .with_is_sensitive(described.sensitive)
    });
    result
        .with_num_partitions(created.partitions)
        .with_replication_factor(created.replication_factor)
        .with_configs(Some(configs.collect()))
}

fn failed(name: &str, refusal: &Refusal) -> CreatableTopicResult {
    CreatableTopicResult::default()
        .with_name(topic_name(name))
        .with_error_code(refusal.code as i16)
        .with_error_message(Some(string(refusal.text())))
}

fn refuse_all(request: &CreateTopicsRequest, _: i16, refusal: &Refusal) -> CreateTopicsResponse {
    let topics = request.topics.iter().map(|topic| failed(&topic.name, refusal));

    CreateTopicsResponse::default().with_topics(topics.collect())
}

fn changes(request: &CreateTopicsRequest, response: &CreateTopicsResponse) -> Vec<Change> {
    if request.validate_only {
        return Vec::new();
    }
    let details = request.topics.iter().map(|topic| (&**topic.name, details(topic)));
    let mut details: BTreeMap<&str, Vec<String>> = details.collect();
    let topics = response.topics.iter().map(|topic| (&**topic.name, topic.error_code));
    topics.flat_map(|(name, code)| in_parts("TOPIC", name, details.remove(name), code)).collect()
}

fn details(topic: &CreatableTopic) -> Vec<String> {
    if let Some(field) = Undelete::of(topic) {
        return vec![format!("undelete={}", field.topic_id)];
    }
    let kind = ResourceKind::Topic.number();
    let configs = topic.configs.iter();
    let configs = configs.map(|it| config_changes::shown(kind, &it.name, "=", it.value.as_ref()));
    let restore = RestoreTopic::of(topic);
    let counts = [
        format!("partitions={}", restore.as_ref().map_or(topic.num_partitions, |it| it.partitions)),
        format!("replication factor={}", topic.replication_factor),
    ];
    packed(
        counts
            .into_iter()
            .chain(restore.map(|it| format!("restore={}", it.topic_id)))
            .chain(configs),
    )
}
