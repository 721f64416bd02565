//! ConsumerGroupDescribe (key 69): the state, the members and the assignments of consumer groups (KIP-848).

use super::group_words::{by_partition, check_protocol, group_id, wire};
use super::handler::{Call, Changes, Handler, Questions, Refused, Respond};
use crate::broker::Broker;
use crate::coordinator::group_calls::ask_partitions;
use flowstone_access::Question;
use flowstone_base::refusal::Refusal;
use flowstone_coordinators::{
    Answer, DescribedConsumer, DescribedConsumerGroup, DescribedTopic, Error, Failure, Request,
    Text, wire_code,
};
use flowstone_metadata::features::GROUP_VERSION;
use flowstone_security::permissions::Permissions;
use flowstone_types::{AclOperation, AclResource};
use flowstone_wire::messages::consumer_group_describe_response::{
    Assignment, DescribedGroup, Member, TopicPartitions,
};
use flowstone_wire::messages::{
    ConsumerGroupDescribeRequest, ConsumerGroupDescribeResponse, GroupId,
};
use flowstone_wire::{ErrorCode, string, topic_name};
use std::collections::BTreeSet;
use std::rc::Rc;

/// From this version on, a member has a type (KIP-1099).
const MEMBER_TYPE_SINCE: i16 = 1;

impl Respond for ConsumerGroupDescribeRequest {
    /// Answers for every group. A group that is named twice gets one answer.
    async fn respond(
        request: Self,
        Call { broker, client, permissions, .. }: Call<'_>,
    ) -> ConsumerGroupDescribeResponse {
        let enabled = check_protocol(&broker.view, "consumer", GROUP_VERSION);
        let mut allowed = Vec::new();
        let mut groups = Vec::new();
        for id in request.group_ids {
            let may = || permissions.check(AclOperation::Describe, AclResource::Group, &id);
            match enabled.clone().and_then(|()| may()) {
                Ok(()) => allowed.push(id),
                Err(Refusal { code, message, .. }) => {
                    groups.push(failed(code as i16, message).with_group_id(id));
                }
            }
        }
        for (id, result) in describe(broker, &allowed).await {
            let mut group = match result {
                Ok(group) => respond(client.version, permissions, group).await,
                Err(Failure { error, message }) => failed(wire_code(error), message),
            };
            if request.include_authorized_operations && group.error_code == 0 {
                group.authorized_operations = permissions.operations(AclResource::Group, &id);
            }
            groups.push(group.with_group_id(group_id(&id)));
        }
        ConsumerGroupDescribeResponse::default().with_groups(groups)
    }
}

impl Handler for ConsumerGroupDescribeRequest {
    const REFUSED: Option<Refused<Self>> = None;
    const CHANGES: Option<Changes<Self>> = None;

    fn questions<'a>(request: &'a Self, ask: &mut Questions<'a>) {
        let names = request.group_ids.iter().map(|name| name.as_str());
        ask.describe_groups(names, request.include_authorized_operations);
    }

    fn errors(response: &ConsumerGroupDescribeResponse) -> impl Iterator<Item = i16> {
        response.groups.iter().map(|group| group.error_code)
    }
}

async fn describe(
    broker: &Rc<Broker>,
    groups: &[GroupId],
) -> Vec<(Text, Result<DescribedConsumerGroup, Failure>)> {
    let groups = match by_partition(&broker.view.image(), groups) {
        Ok(groups) => groups,
        Err(ids) => {
            return ids.into_iter().map(|id| (id, Err(Error::NotCoordinator.into()))).collect();
        }
    };
    let questions =
        groups.iter().map(|(partition, ids)| (*partition, Request::DescribeConsumers(ids.clone())));
    let results = ask_partitions(broker, questions).await.into_iter().flat_map(|answer| {
        let Answer::DescribeConsumers(results) = answer else {
            unreachable!("a description's answer")
        };
        results
    });
    groups.into_values().flatten().zip(results).collect()
}

/// As in Kafka, the client must be allowed to describe all assigned topics. Other subscribed topics are left out if
/// it may not describe them.
pub async fn hide_topics(
    permissions: &Permissions<'_>,
    group: &mut DescribedConsumerGroup,
) -> Result<(), Refusal> {
    let assigned =
        group.members.iter().flat_map(|member| member.assignment.iter().chain(&member.target));
    let assigned: BTreeSet<&Text> = assigned.map(|topic| &topic.name).collect();
    let subscribed = group.members.iter().flat_map(|member| &member.topics);
    let named: BTreeSet<&Text> = subscribed.chain(assigned.iter().copied()).collect();
    let questions = named
        .into_iter()
        .map(|name| Question::new(AclOperation::Describe, AclResource::Topic, name));
    permissions.foresee(questions).await;
    if !assigned
        .into_iter()
        .all(|name| permissions.may(AclOperation::Describe, AclResource::Topic, name))
    {
        let message =
            "The group has partitions of a topic that the client is not authorized to describe.";
        return Err(Refusal::new(ErrorCode::TopicAuthorizationFailed, message));
    }
    for member in &mut group.members {
        member
            .topics
            .retain(|name| permissions.allows(AclOperation::Describe, AclResource::Topic, name));
    }
    Ok(())
}

async fn respond(
    version: i16,
    permissions: &Permissions<'_>,
    mut group: DescribedConsumerGroup,
) -> DescribedGroup {
    if let Err(Refusal { code, message, .. }) = hide_topics(permissions, &mut group).await {
        return failed(code as i16, message);
    }
    DescribedGroup::default()
        .with_group_state(string(group.state))
        .with_group_epoch(group.epoch)
        .with_assignment_epoch(group.assignment_epoch)
        .with_assignor_name(string(group.assignor))
        .with_members(group.members.into_iter().map(|one| member(version, one)).collect())
}

fn failed(code: i16, message: Option<String>) -> DescribedGroup {
    DescribedGroup::default().with_error_code(code).with_error_message(message.map(string))
}

fn member(version: i16, member: DescribedConsumer) -> Member {
    let described = Member::default()
        .with_member_id(wire(&member.member))
        .with_instance_id(member.instance.as_ref().map(wire))
        .with_rack_id(member.rack.as_ref().map(wire))
        .with_member_epoch(member.epoch)
        .with_client_id(wire(&member.client_id))
        .with_client_host(wire(&member.client_host))
        .with_subscribed_topic_names(member.topics.iter().map(|name| topic_name(name)).collect())
        .with_subscribed_topic_regex(Some(wire(&member.regex)))
        .with_assignment(assignment(member.assignment))
        .with_target_assignment(assignment(member.target));
    if version >= MEMBER_TYPE_SINCE {
        described.with_member_type((!member.is_classic).into())
    } else {
        described
    }
}

fn assignment(topics: Vec<DescribedTopic>) -> Assignment {
    let topic = |topic: DescribedTopic| {
        TopicPartitions::default()
            .with_topic_id(topic.id)
            .with_topic_name(topic_name(&topic.name))
            .with_partitions(topic.partitions)
    };
    Assignment::default().with_topic_partitions(topics.into_iter().map(topic).collect())
}
