//! AlterPartitionReassignments (key 45): moves partitions to other brokers (KIP-455).

use crate::cluster::controller_calls::decide_as;
use crate::refusal::Refusal;
use crate::shard::Shard;
use flowstone_controller::{Active, ApiError, Decision, Target};
use flowstone_types::NodeId;
use flowstone_wire::messages::alter_partition_reassignments_request::ReassignablePartition;
use flowstone_wire::messages::alter_partition_reassignments_response::{
    ReassignablePartitionResponse, ReassignableTopicResponse,
};
use flowstone_wire::messages::{
    AlterPartitionReassignmentsRequest, AlterPartitionReassignmentsResponse,
};
use flowstone_wire::{string, topic_name};
use std::rc::Rc;

/// Begins, changes or cancels reassignments. They go on after the answer.
pub async fn handle(
    shard: &Rc<Shard>,
    request: AlterPartitionReassignmentsRequest,
) -> AlterPartitionReassignmentsResponse {
    // Version 0 has no such field: it is true then.
    let may_change_factor = request.allow_replication_factor_change;
    let topics: Vec<(String, Vec<(i32, Target)>)> = request
        .topics
        .into_iter()
        .map(|topic| (topic.name.to_string(), topic.partitions.into_iter().map(target).collect()))
        .collect();
    let alter = move |active: &mut Active| {
        Decision::of(active.alter_reassignments(&topics, may_change_factor))
    };
    let altered = match decide_as(shard, alter).await {
        Ok(altered) => altered.map_err(Refusal::from),
        Err(refusal) => Err(refusal),
    };
    let response = AlterPartitionReassignmentsResponse::default()
        .with_allow_replication_factor_change(may_change_factor)
        .with_error_message(None);
    match altered {
        Ok(topics) => {
            let topics = topics.into_iter().map(|(name, partitions)| {
                let partitions = partitions.into_iter().map(|(index, done)| answer(index, done));
                ReassignableTopicResponse::default()
                    .with_name(topic_name(&name))
                    .with_partitions(partitions.collect())
            });
            response.with_responses(topics.collect())
        }
        Err(refusal) => response
            .with_error_code(refusal.code as i16)
            .with_error_message(Some(string(refusal.text()))),
    }
}

fn target(partition: ReassignablePartition) -> (i32, Target) {
    let nodes = |replicas: Vec<flowstone_wire::messages::BrokerId>| {
        replicas.into_iter().map(|id| NodeId(id.0)).collect()
    };
    (partition.partition_index, partition.replicas.map(nodes))
}

fn answer(index: i32, done: Result<(), ApiError>) -> ReassignablePartitionResponse {
    let answer = ReassignablePartitionResponse::default().with_partition_index(index);
    match done.map_err(Refusal::from) {
        Ok(()) => answer.with_error_message(None),
        Err(refusal) => answer
            .with_error_code(refusal.code as i16)
            .with_error_message(Some(string(refusal.text()))),
    }
}
