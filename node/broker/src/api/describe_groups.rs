//! DescribeGroups (key 15): the state and the members of classic groups.

use super::group_words::{by_partition, code, group_id, wire};
use super::handler::{Call, Changes, Handler, Questions, Refused, Respond};
use crate::broker::Broker;
use crate::coordinator::group_calls::ask_partitions;
use flowstone_coordinators::{
    Answer, DescribeGroups, DescribedGroup as Group, DescribedMember, Error, Request,
};
use flowstone_types::{AclOperation, AclResource};
use flowstone_wire::messages::describe_groups_response::{DescribedGroup, DescribedGroupMember};
use flowstone_wire::messages::{DescribeGroupsRequest, DescribeGroupsResponse, GroupId};
use flowstone_wire::{ErrorCode, string};
use std::rc::Rc;

/// From this version on, an error can have a message (KIP-1043).
const MESSAGE_SINCE: i16 = 6;

impl Respond for DescribeGroupsRequest {
    /// Answers for every group. A group that is named twice gets one answer.
    async fn respond(
        mut request: Self,
        Call { broker, client, permissions, .. }: Call<'_>,
    ) -> DescribeGroupsResponse {
        let version = client.version;
        let may = |group: &mut GroupId| {
            permissions.may(AclOperation::Describe, AclResource::Group, group)
        };
        let refused: Vec<GroupId> = request.groups.extract_if(.., |group| !may(group)).collect();
        let described = describe(broker, version, &request).await;
        // Versions before 3 do not have this field; it is then false.
        let asks_for_operations = request.include_authorized_operations;
        let groups = described.into_iter().map(|group| {
            let operations = || permissions.operations(AclResource::Group, &group.group);
            let operations = asks_for_operations.then(operations);
            respond(version, operations, group)
        });
        let refused = refused.into_iter().map(|group| {
            DescribedGroup::default()
                .with_error_code(ErrorCode::GroupAuthorizationFailed as i16)
                .with_group_id(group)
        });
        DescribeGroupsResponse::default().with_groups(groups.chain(refused).collect())
    }
}

impl Handler for DescribeGroupsRequest {
    const REFUSED: Option<Refused<Self>> = None;
    const CHANGES: Option<Changes<Self>> = None;

    fn questions<'a>(request: &'a Self, ask: &mut Questions<'a>) {
        let names = request.groups.iter().map(|name| name.as_str());
        ask.describe_groups(names, request.include_authorized_operations);
    }

    fn errors(response: &DescribeGroupsResponse) -> impl Iterator<Item = i16> {
        response.groups.iter().map(|group| group.error_code)
    }
}

async fn describe(
    broker: &Rc<Broker>,
    version: i16,
    request: &DescribeGroupsRequest,
) -> Vec<Group> {
    let ask = |groups| Request::Describe(DescribeGroups { version, groups });
    let answers = match by_partition(&broker.view.image(), &request.groups) {
        Ok(groups) => {
            ask_partitions(broker, groups.into_iter().map(|(id, groups)| (id, ask(groups)))).await
        }
        Err(groups) => vec![ask(groups).refused(Error::NotCoordinator)],
    };
    let groups = answers.into_iter().flat_map(|answer| {
        let Answer::Describe(groups) = answer else { unreachable!("a description's answer") };
        groups
    });
    groups.collect()
}

fn respond(version: i16, operations: Option<i32>, group: Group) -> DescribedGroup {
    let message = group.message.filter(|_| version >= MESSAGE_SINCE);
    let described = DescribedGroup::default()
        .with_error_code(code(group.error))
        .with_error_message(message.map(string))
        .with_group_id(group_id(&group.group))
        .with_group_state(string(group.state))
        .with_protocol_type(wire(&group.protocol_type))
        .with_protocol_data(wire(&group.protocol))
        .with_members(group.members.into_iter().map(member).collect());
    match operations {
        Some(operations) if group.error.is_none() => {
            described.with_authorized_operations(operations)
        }
        _ => described,
    }
}

fn member(member: DescribedMember) -> DescribedGroupMember {
    DescribedGroupMember::default()
        .with_member_id(wire(&member.member))
        .with_group_instance_id(member.instance.as_ref().map(wire))
        .with_client_id(wire(&member.client_id))
        .with_client_host(wire(&member.client_host))
        .with_member_metadata(member.metadata)
        .with_member_assignment(member.assignment)
}

#[cfg(test)]
mod tests {
    use super::*;
    use bytes::Bytes;
    use flowstone_coordinators::Text;
    use flowstone_wire::{Api, ReplyTo};

    #[test]
    fn every_version_can_say_everything() {
        for version in 0..=6 {
            let group = Group {
                group: Text::from("g"),
                error: Some(Error::GroupIdNotFound),
                message: Some("Group g not found.".to_owned()),
                state: "Dead",
                protocol_type: Text::from(""),
                protocol: Text::from(""),
                members: vec![DescribedMember {
                    member: Text::from("m"),
                    instance: Some(Text::from("i")),
                    client_id: Text::from("c"),
                    client_host: Text::from("/192.0.2.7"),
                    metadata: Bytes::new(),
                    assignment: Bytes::new(),
                }],
            };
            let known = Group { error: None, message: None, ..group.clone() };
            let operations = (version >= 3).then_some(8);
            let groups =
                vec![respond(version, operations, group), respond(version, operations, known)];
            assert_eq!(groups[0].authorized_operations, i32::MIN, "not of a group with an error");
            assert_eq!(groups[1].authorized_operations == 8, version >= 3);
            let response = DescribeGroupsResponse::default().with_groups(groups);
            let reply_to = ReplyTo { api: Api::DescribeGroups, version, correlation_id: 1 };
            reply_to.encode(&response.into(), &mut Vec::new()).unwrap();
        }
    }
}
