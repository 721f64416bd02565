//! ShareGroupDescribe (key 77): the state, the members and the assignments of share groups (KIP-932).

use super::consumer_group_describe::hide_topics;
use super::group_words::{text, wire};
use super::handler::{Call, Changes, Handler, Questions, Refused, Respond};
use crate::share::groups;
use flowstone_base::refusal::Refusal;
use flowstone_coordinators::{DescribedConsumer, DescribedTopic, ShareAnswer, ShareOperation};
use flowstone_types::{AclOperation, AclResource};
use flowstone_wire::messages::share_group_describe_response::{
    Assignment, DescribedGroup, Member, TopicPartitions,
};
use flowstone_wire::messages::{GroupId, ShareGroupDescribeRequest, ShareGroupDescribeResponse};
use flowstone_wire::{string, topic_name};
use std::collections::BTreeSet;

impl Respond for ShareGroupDescribeRequest {
    /// Answers for every group. A group that is named twice gets one answer.
    async fn respond(request: Self, call: Call<'_>) -> ShareGroupDescribeResponse {
        let mut seen = BTreeSet::new();
        let mut groups = Vec::new();
        for id in request.group_ids.into_iter().filter(|id| seen.insert(id.clone())) {
            let group = match describe(&id, call).await {
                Ok(group) if request.include_authorized_operations => group
                    .with_authorized_operations(
                        call.permissions.operations(AclResource::Group, &id),
                    ),
                Ok(group) => group,
                Err(Refusal { code, message, .. }) => DescribedGroup::default()
                    .with_error_code(code as i16)
                    .with_error_message(message.map(string)),
            };
            groups.push(group.with_group_id(id));
        }
        ShareGroupDescribeResponse::default().with_groups(groups)
    }
}

impl Handler for ShareGroupDescribeRequest {
    const REFUSED: Option<Refused<Self>> = None;
    const CHANGES: Option<Changes<Self>> = None;

    fn questions<'a>(request: &'a Self, ask: &mut Questions<'a>) {
        let names = request.group_ids.iter().map(|name| name.as_str());
        ask.describe_groups(names, request.include_authorized_operations);
    }

    fn errors(response: &ShareGroupDescribeResponse) -> impl Iterator<Item = i16> {
        response.groups.iter().map(|group| group.error_code)
    }
}

async fn describe(
    id: &GroupId,
    Call { broker, permissions, .. }: Call<'_>,
) -> Result<DescribedGroup, Refusal> {
    groups::check_enabled(&broker.view)?;
    permissions.check(AclOperation::Describe, AclResource::Group, id)?;
    let ShareAnswer::Described(mut group) =
        groups::ask(broker, &text(id), ShareOperation::Describe).await?
    else {
        unreachable!("a description's answer")
    };
    hide_topics(permissions, &mut group).await?;
    Ok(DescribedGroup::default()
        .with_group_state(string(group.state))
        .with_group_epoch(group.epoch)
        .with_assignment_epoch(group.assignment_epoch)
        .with_assignor_name(string(group.assignor))
        .with_members(group.members.into_iter().map(member).collect()))
}

fn member(member: DescribedConsumer) -> Member {
    let topic = |topic: DescribedTopic| {
        TopicPartitions::default()
            .with_topic_id(topic.id)
            .with_topic_name(topic_name(&topic.name))
            .with_partitions(topic.partitions)
    };
    let assigned = member.assignment.into_iter().map(topic).collect();
    Member::default()
        .with_member_id(wire(&member.member))
        .with_rack_id(member.rack.as_ref().map(wire))
        .with_member_epoch(member.epoch)
        .with_client_id(wire(&member.client_id))
        .with_client_host(wire(&member.client_host))
        .with_subscribed_topic_names(member.topics.iter().map(|name| topic_name(name)).collect())
        .with_assignment(Assignment::default().with_topic_partitions(assigned))
}
