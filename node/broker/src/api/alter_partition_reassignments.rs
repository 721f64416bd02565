//! AlterPartitionReassignments (key 45): moves partitions to other brokers (KIP-455).

use super::handler::{Call, Changes, Handler, Questions, Refused, Respond};
use crate::broker::Broker;
use crate::cluster::controller_calls::{MOVES_MAX, await_moves, decide_as};
use flowstone_audit::Change;
use flowstone_base::refusal::Refusal;
use flowstone_controller::{Active, ApiError, Decision, Reassigned, Target};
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
use std::rc::Rc;
use std::time::Duration;

/// In Kafka, a reassignment that copies nothing is complete with its response. So the response waits so long for a hand-over.
const COMPLETION_MAX: Duration = Duration::from_secs(1);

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
        let altered = alter(broker, topics, may_change_factor).await;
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

async fn alter(
    broker: &Rc<Broker>,
    topics: Vec<(String, Vec<(i32, Target)>)>,
    may_change_factor: bool,
) -> Result<Reassigned, Refusal> {
    let select = |is_cancelled: bool| -> Vec<(String, Vec<i32>)> {
        let selected = topics.iter().map(|(name, partitions)| {
            let selected = partitions.iter().filter(|(_, it)| it.is_none() == is_cancelled);
            (name.clone(), selected.map(|(index, _)| *index).collect::<Vec<_>>())
        });
        selected.filter(|(_, indexes)| !indexes.is_empty()).collect()
    };
    let cancelled = select(true);
    let assigned = select(false);
    if !cancelled.is_empty() {
        let prepare =
            move |active: &mut Active| Decision::read(active.prepare_cancellations(cancelled));
        let moving = decide_as(broker, prepare).await?;
        await_moves(broker, moving, MOVES_MAX).await?;
    }
    let rules = broker.view.config().topic_rules();
    let alter = move |active: &mut Active| {
        Decision::of(active.alter_reassignments(&topics, may_change_factor, &rules))
    };
    let altered = decide_as(broker, alter).await??;
    // The reassignments have begun, whatever happens to this controller now.
    let _ = await_moves(broker, assigned, COMPLETION_MAX).await;
    Ok(altered)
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
