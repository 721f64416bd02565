//! AlterPartitionReassignments (key 45): moves partitions to other brokers (KIP-455).

use super::handler::{Call, Changes, Handler, Questions, Refused, Respond};
use crate::cluster::controller_calls::decide_as;
use flowstone_audit::Change;
use flowstone_base::refusal::Refusal;
use flowstone_controller::{Active, ApiError, Decision, Target};
use flowstone_security::audit::changes::{change, listed};
use flowstone_types::NodeId;
use flowstone_wire::messages::alter_partition_reassignments_request::ReassignablePartition;
use flowstone_wire::messages::alter_partition_reassignments_response::{
    ReassignablePartitionResponse, ReassignableTopicResponse,
};
use flowstone_wire::messages::{
    AlterPartitionReassignmentsRequest, AlterPartitionReassignmentsResponse,
};
use flowstone_wire::{string, topic_name};
use std::iter::once;

impl Respond for AlterPartitionReassignmentsRequest {
    /// Begins, changes or cancels reassignments. They go on after the answer.
    async fn respond(
        request: Self,
        Call { broker, .. }: Call<'_>,
    ) -> AlterPartitionReassignmentsResponse {
        // Version 0 has no such field: it is true then.
        let may_change_factor = request.allow_replication_factor_change;
        let topics: Vec<(String, Vec<(i32, Target)>)> = request
            .topics
            .into_iter()
            .map(|topic| {
                (topic.name.to_string(), topic.partitions.into_iter().map(target).collect())
            })
            .collect();
        let alter = move |active: &mut Active| {
            Decision::of(active.alter_reassignments(&topics, may_change_factor))
        };
        let altered = match decide_as(broker, alter).await {
            Ok(altered) => altered.map_err(Refusal::from),
            Err(refusal) => Err(refusal),
        };
        let response = AlterPartitionReassignmentsResponse::default()
            .with_allow_replication_factor_change(may_change_factor)
            .with_error_message(None);
        match altered {
            Ok(topics) => {
                let topics = topics.into_iter().map(|(name, partitions)| {
                    let partitions =
                        partitions.into_iter().map(|(index, done)| answer(index, done));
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
}

impl Handler for AlterPartitionReassignmentsRequest {
    const REFUSED: Option<Refused<Self>> = Some(refused);
    const CHANGES: Option<Changes<Self>> = Some(changes);

    fn questions(_: &Self, _: &mut Questions<'_>) {}

    fn errors(response: &AlterPartitionReassignmentsResponse) -> impl Iterator<Item = i16> {
        let partitions = response.responses.iter().flat_map(|topic| &topic.partitions);
        once(response.error_code).chain(partitions.map(|partition| partition.error_code))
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

fn refused(
    request: &AlterPartitionReassignmentsRequest,
    _: i16,
    refusal: &Refusal,
) -> AlterPartitionReassignmentsResponse {
    let topics = request.topics.iter().map(|topic| {
        let partitions = topic.partitions.iter().map(|partition| {
            ReassignablePartitionResponse::default()
                .with_partition_index(partition.partition_index)
                .with_error_code(refusal.code as i16)
                .with_error_message(Some(string(refusal.text())))
        });
        ReassignableTopicResponse::default()
            .with_name(topic.name.clone())
            .with_partitions(partitions.collect())
    });
    AlterPartitionReassignmentsResponse::default()
        .with_error_code(refusal.code as i16)
        .with_error_message(Some(string(refusal.text())))
        .with_responses(topics.collect())
}

fn changes(
    request: &AlterPartitionReassignmentsRequest,
    response: &AlterPartitionReassignmentsResponse,
) -> Vec<Change> {
    // In the order of the request, which may name a partition twice.
    let mut answers = response.responses.iter().flat_map(|topic| &topic.partitions);
    let partitions = request.topics.iter().flat_map(|topic| {
        let name = &**topic.name;
        topic.partitions.iter().map(move |partition| (name, partition))
    });
    let partitions = partitions.map(|(name, partition)| {
        let index = partition.partition_index;
        let to = partition.replicas.iter().flatten().map(|id| id.0.to_string());
        let details = match &partition.replicas {
            Some(_) => format!("partition {index} to {}", listed(to)),
            None => format!("partition {index} stays where it is"),
        };
        let code = answers.next().map_or(response.error_code, |it| it.error_code);
        change("TOPIC", name, Some(&details), code)
    });
    partitions.collect()
}
