//! CreatePartitions (key 37): adds partitions to a topic.

use crate::network::client::Client;
use crate::permissions::Permissions;
use crate::quotas::mutations::decide_within;
use crate::refusal::Refusal;
use crate::shard::Shard;
use flowstone_controller::{NewPartitions, Random, create_partitions_within, repeated};
use flowstone_runtime::random_u64;
use flowstone_types::{AclOperation, AclResource, NodeId};
use flowstone_wire::messages::create_partitions_request::CreatePartitionsTopic;
use flowstone_wire::messages::create_partitions_response::CreatePartitionsTopicResult;
use flowstone_wire::messages::{CreatePartitionsRequest, CreatePartitionsResponse};
use flowstone_wire::{string, topic_name};
use std::rc::Rc;

/// From this version on, clients know THROTTLING_QUOTA_EXCEEDED (KIP-599).
const QUOTA_IS_STRICT_SINCE: i16 = 3;

/// Answers once the new partitions can be written to.
pub async fn handle(
    shard: &Rc<Shard>,
    client: &Client,
    permissions: &Permissions<'_>,
    mut request: CreatePartitionsRequest,
) -> CreatePartitionsResponse {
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
    let decided = decide_within(shard, client, QUOTA_IS_STRICT_SINCE, move |image, allowance| {
        let mut draw = random_u64;
        let random = &mut Random(&mut draw);
        create_partitions_within(image, &topics, validate_only, random, allowance)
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
