//! CreatePartitions (key 37): adds partitions to a topic.

use super::handler::{Call, Changes, Handler, Questions, Refused, Respond};
use super::topic_rules;
use crate::cluster::mutation_quota::decide_within;
use flowstone_audit::Change;
use flowstone_base::refusal::Refusal;
use flowstone_config::TopicRules;
use flowstone_controller::{NewPartitions, Random, create_partitions_within, repeated};
use flowstone_runtime::random_u64;
use flowstone_security::audit::changes::change;
use flowstone_types::{AclOperation, AclResource, NodeId};
use flowstone_wire::messages::create_partitions_request::CreatePartitionsTopic;
use flowstone_wire::messages::create_partitions_response::CreatePartitionsTopicResult;
use flowstone_wire::messages::{CreatePartitionsRequest, CreatePartitionsResponse};
use flowstone_wire::{string, topic_name};
use std::collections::BTreeMap;

/// From this version on, clients know THROTTLING_QUOTA_EXCEEDED (KIP-599).
const QUOTA_IS_STRICT_SINCE: i16 = 3;

impl Respond for CreatePartitionsRequest {
    /// Answers once the new partitions can be written to.
    async fn respond(mut request: Self, call: Call<'_>) -> CreatePartitionsResponse {
        let Call { broker, client, permissions, .. } = call;
        let mut refused = Vec::new();
        // Who asks does not matter for a name that is given twice: no such topic is changed.
        let twice = repeated(request.topics.iter().map(|topic| topic.name.clone()));
        request.topics.retain(|topic| {
            if twice.contains(&topic.name) {
                return true;
            }
            match permissions.check(AclOperation::Alter, AclResource::Topic, &topic.name) {
                Ok(()) => true,
                Err(refusal) => {
                    refused.push(result(&topic.name, Some(&refusal)));
                    false
                }
            }
        });
        let topics: Vec<NewPartitions> = request.topics.iter().map(wanted).collect();
        let validate_only = request.validate_only;
        let rules = if topic_rules::is_for_restore(&request.unknown_tags, call) {
            TopicRules::default()
        } else {
            broker.view.config().topic_rules()
        };
        let decided =
            decide_within(broker, client, QUOTA_IS_STRICT_SINCE, move |placer, allowance| {
                let mut draw = random_u64;
                let random = &mut Random(&mut draw);
                create_partitions_within(placer, &topics, validate_only, &rules, random, allowance)
            })
            .await;
        let mut results: Vec<_> = match decided {
            Ok(answers) => answers
                .into_iter()
                .map(|(name, answer)| result(&name, answer.err().map(Refusal::from).as_ref()))
                .collect(),
            Err(refusal) => {
                request.topics.iter().map(|topic| result(&topic.name, Some(&refusal))).collect()
            }
        };
        results.append(&mut refused);
        CreatePartitionsResponse::default().with_results(results)
    }
}

impl Handler for CreatePartitionsRequest {
    const REFUSED: Option<Refused<Self>> = Some(refuse_all);
    const CHANGES: Option<Changes<Self>> = Some(changes);

    fn questions<'a>(request: &'a Self, ask: &mut Questions<'a>) {
        topic_rules::ask_for_restore(&request.unknown_tags, ask);
        for topic in &request.topics {
            ask.topic(AclOperation::Alter, &topic.name);
        }
    }

    fn errors(response: &CreatePartitionsResponse) -> impl Iterator<Item = i16> {
        response.results.iter().map(|topic| topic.error_code)
    }
}

fn wanted(topic: &CreatePartitionsTopic) -> NewPartitions {
    let assignments = topic.assignments.as_ref().map(|assignments| {
        let nodes = assignments
            .iter()
            .map(|assignment| assignment.broker_ids.iter().map(|id| NodeId(id.0)).collect());
        nodes.collect()
    });
    NewPartitions { name: topic.name.to_string(), count: topic.count, assignments }
}

fn result(name: &str, refusal: Option<&Refusal>) -> CreatePartitionsTopicResult {
    let result = CreatePartitionsTopicResult::default().with_name(topic_name(name));
    match refusal {
        None => result.with_error_message(None),
        Some(refusal) => result
            .with_error_code(refusal.code as i16)
            .with_error_message(Some(string(refusal.text()))),
    }
}

fn refuse_all(
    request: &CreatePartitionsRequest,
    _: i16,
    refusal: &Refusal,
) -> CreatePartitionsResponse {
    let results = request.topics.iter().map(|topic| result(&topic.name, Some(refusal)));

    CreatePartitionsResponse::default().with_results(results.collect())
}

fn changes(request: &CreatePartitionsRequest, response: &CreatePartitionsResponse) -> Vec<Change> {
    if request.validate_only {
        return Vec::new();
    }
    let details = request.topics.iter();
    let details = details.map(|it| (&**it.name, format!("partitions={}", it.count)));
    let topics = response.results.iter().map(|topic| (&**topic.name, topic.error_code));
    let details: BTreeMap<&str, String> = details.collect();
    topics.map(|(name, code)| change("TOPIC", name, details.get(name), code)).collect()
}
