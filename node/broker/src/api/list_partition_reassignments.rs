//! ListPartitionReassignments (key 46): partitions that are being moved.

use super::handler::{Call, Changes, Handler, Questions, Refused, Respond};
use crate::cluster::controller_calls::decide_as;
use flowstone_base::refusal::Refusal;
use flowstone_controller::{Active, Decision, Reassignment};
use flowstone_types::NodeId;
use flowstone_wire::messages::list_partition_reassignments_response::{
    OngoingPartitionReassignment, OngoingTopicReassignment,
};
use flowstone_wire::messages::{
    BrokerId, ListPartitionReassignmentsRequest, ListPartitionReassignmentsResponse,
};
use flowstone_wire::{string, topic_name};
use std::iter::once;

impl Respond for ListPartitionReassignmentsRequest {
    /// Lists the reassignments of some partitions, or of all.
    async fn respond(
        request: Self,
        Call { broker, .. }: Call<'_>,
    ) -> ListPartitionReassignmentsResponse {
        let told: Option<Vec<(String, Vec<i32>)>> = request.topics.map(|topics| {
            topics
                .into_iter()
                .map(|topic| (topic.name.to_string(), topic.partition_indexes))
                .collect()
        });
        let list = move |active: &mut Active| Decision::read(active.reassignments(told.as_deref()));
        let response = ListPartitionReassignmentsResponse::default().with_error_message(None);
        match decide_as(broker, list).await {
            Ok(topics) => {
                let topics = topics.into_iter().map(|(name, partitions)| {
                    OngoingTopicReassignment::default()
                        .with_name(topic_name(&name))
                        .with_partitions(partitions.into_iter().map(ongoing).collect())
                });
                response.with_topics(topics.collect())
            }
            Err(refusal) => response
                .with_error_code(refusal.code as i16)
                .with_error_message(Some(string(refusal.text()))),
        }
    }
}

impl Handler for ListPartitionReassignmentsRequest {
    const REFUSED: Option<Refused<Self>> = Some(refused);
    const CHANGES: Option<Changes<Self>> = None;

    fn questions(_: &Self, _: &mut Questions<'_>) {}

    fn errors(response: &ListPartitionReassignmentsResponse) -> impl Iterator<Item = i16> {
        once(response.error_code)
    }
}

fn ongoing(reassignment: Reassignment) -> OngoingPartitionReassignment {
    let ids = |nodes: Vec<NodeId>| nodes.into_iter().map(|node| BrokerId(node.0)).collect();
    OngoingPartitionReassignment::default()
        .with_partition_index(reassignment.index)
        .with_replicas(ids(reassignment.replicas))
        .with_adding_replicas(ids(reassignment.adding))
        .with_removing_replicas(ids(reassignment.removing))
}

fn refused(
    _: &ListPartitionReassignmentsRequest,
    _: i16,
    refusal: &Refusal,
) -> ListPartitionReassignmentsResponse {
    ListPartitionReassignmentsResponse::default()
        .with_error_code(refusal.code as i16)
        .with_error_message(Some(string(refusal.text())))
}
