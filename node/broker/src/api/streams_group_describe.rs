//! StreamsGroupDescribe (key 89): the state, the topology, the members and the tasks of streams groups (KIP-1071).

use super::group_words::{by_partition, check_protocol};
use super::handler::{Call, Changes, Handler, Questions, Refused, Respond};
use crate::coordinator::group_calls::ask_partitions;
use flowstone_access::Question;
use flowstone_base::refusal::Refusal;
use flowstone_coordinators::{Answer, Error, Request};
use flowstone_metadata::features::STREAMS_VERSION;
use flowstone_security::permissions::Permissions;
use flowstone_types::{AclOperation, AclResource};
use flowstone_wire::messages::streams::{DescribedStreamsGroup, DescribedTopology};
use flowstone_wire::messages::{
    GroupId, StreamsGroupDescribeRequest, StreamsGroupDescribeResponse,
};
use flowstone_wire::{ErrorCode, string};
use std::collections::BTreeSet;

/// The status of a topology description that the broker does not have. Kafka stores them only with a plugin (KIP-1331).
const DESCRIPTION_NOT_STORED: i8 = 1;

impl Respond for StreamsGroupDescribeRequest {
    /// Answers for every group. A group that is named twice gets one answer.
    async fn respond(
        request: Self,
        Call { broker, permissions, .. }: Call<'_>,
    ) -> StreamsGroupDescribeResponse {
        let enabled = check_protocol(&broker.view, "streams", STREAMS_VERSION);
        let mut allowed = Vec::new();
        let mut response = StreamsGroupDescribeResponse::default();
        for id in &request.group_ids {
            let may = || permissions.check(AclOperation::Describe, AclResource::Group, id);
            match enabled.clone().and_then(|()| may()) {
                Ok(()) => allowed.push(GroupId(string(id.clone()))),
                Err(refusal) => response.groups.push(failed(id.clone(), refusal)),
            }
        }
        let answers = match by_partition(&broker.view.image(), &allowed) {
            Ok(groups) => {
                let ask = |(partition, ids)| (partition, Request::DescribeStreams(ids));
                ask_partitions(broker, groups.into_iter().map(ask)).await
            }
            Err(ids) => vec![Request::DescribeStreams(ids).refused(Error::NotCoordinator)],
        };
        for answer in answers {
            let Answer::DescribeStreams(groups) = answer else {
                unreachable!("a description's answer")
            };
            for group in groups {
                response.groups.push(for_client(&request, permissions, group).await);
            }
        }
        response
    }
}

impl Handler for StreamsGroupDescribeRequest {
    const REFUSED: Option<Refused<Self>> = None;
    const CHANGES: Option<Changes<Self>> = None;

    fn questions<'a>(request: &'a Self, ask: &mut Questions<'a>) {
        let names = request.group_ids.iter().map(String::as_str);
        ask.describe_groups(names, request.include_authorized_operations);
    }

    fn errors(response: &StreamsGroupDescribeResponse) -> impl Iterator<Item = i16> {
        response.groups.iter().map(|group| group.error_code)
    }
}

/// As in Kafka, the client must be allowed to describe all topics of the topology.
async fn for_client(
    request: &StreamsGroupDescribeRequest,
    permissions: &Permissions<'_>,
    mut group: DescribedStreamsGroup,
) -> DescribedStreamsGroup {
    if group.error_code != 0 {
        return group;
    }
    let names: BTreeSet<_> = group.topology.iter().flat_map(DescribedTopology::topics).collect();
    let questions =
        names.iter().map(|name| Question::new(AclOperation::Describe, AclResource::Topic, name));
    permissions.foresee(questions).await;
    if !names
        .into_iter()
        .all(|name| permissions.may(AclOperation::Describe, AclResource::Topic, name))
    {
        let message = "The group uses a topic that the client is not authorized to describe.";
        return failed(group.group_id, Refusal::new(ErrorCode::TopicAuthorizationFailed, message));
    }
    if request.include_authorized_operations {
        group.authorized_operations = permissions.operations(AclResource::Group, &group.group_id);
    }
    if request.include_topology_description {
        group.topology_description_status = DESCRIPTION_NOT_STORED;
    }
    group
}

fn failed(group_id: String, refusal: Refusal) -> DescribedStreamsGroup {
    DescribedStreamsGroup {
        error_code: refusal.code as i16,
        error_message: refusal.message,
        group_id,
        ..DescribedStreamsGroup::default()
    }
}
