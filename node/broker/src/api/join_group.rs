//! JoinGroup (key 11): joins a classic group. The answer comes once all members have joined.

use super::group_words::{code, host, optional, text, wire};
use super::handler::{Call, Changes, Handler, Questions, Refused, Respond};
use crate::coordinator::group_calls::ask_group_as;
use bytes::Bytes;
use flowstone_coordinators::{Answer, JoinGroup, JoinRefused, Joined, Protocol, Request, Text};
use flowstone_runtime::random_bytes;
use flowstone_shard::connections::client::Client;
use flowstone_types::{AclOperation, AclResource};
use flowstone_wire::StrBytes;
use flowstone_wire::messages::join_group_response::JoinGroupResponseMember;
use flowstone_wire::messages::{JoinGroupRequest, JoinGroupResponse};
use std::iter::once;

/// From this version on, the protocol may be null. Before, an empty name means none.
const NULL_PROTOCOL_SINCE: i16 = 7;

impl Respond for JoinGroupRequest {
    /// Answers when the group's next generation begins, or at once if the member cannot join.
    async fn respond(
        request: Self,
        Call { broker, client, permissions, .. }: Call<'_>,
    ) -> JoinGroupResponse {
        client.has_joined_group.set(true);
        let allowed = permissions.check(AclOperation::Read, AclResource::Group, &request.group_id);
        if let Err(refusal) = allowed {
            return failed(client.version, refusal.code as i16, &Text::from(""));
        }
        let join = join(client, &request, u128::from_le_bytes(random_bytes()));
        // The request would keep its frame in memory until all members have joined.
        drop(request);
        let group = Text::clone(&join.group);
        let answer = ask_group_as(broker, client.as_owner(), &group, Request::Join(join)).await;
        let Answer::Join(result) = answer else { unreachable!("a join's answer") };
        respond(client.version, result)
    }
}

impl Handler for JoinGroupRequest {
    const REFUSED: Option<Refused<Self>> = None;
    const CHANGES: Option<Changes<Self>> = None;

    fn questions<'a>(request: &'a Self, ask: &mut Questions<'a>) {
        ask.group(AclOperation::Read, &request.group_id);
    }

    fn errors(response: &JoinGroupResponse) -> impl Iterator<Item = i16> {
        once(response.error_code)
    }
}

fn join(client: &Client, request: &JoinGroupRequest, fresh: u128) -> JoinGroup {
    let protocols = request.protocols.iter().map(|protocol| Protocol {
        name: text(&protocol.name),
        // Copied, because it is kept as long as the member.
        metadata: Bytes::copy_from_slice(&protocol.metadata),
    });
    JoinGroup {
        version: client.version,
        group: text(&request.group_id),
        member: text(&request.member_id),
        instance: optional(request.group_instance_id.as_ref()),
        session_timeout_ms: request.session_timeout_ms,
        // In version 0, this is -1.
        rebalance_timeout_ms: request.rebalance_timeout_ms,
        protocol_type: text(&request.protocol_type),
        protocols: protocols.collect(),
        client_id: optional(client.id.as_ref()).unwrap_or_else(|| Text::from("")),
        client_host: host(client.address.ip()),
        fresh,
    }
}

/// The protocol of an answer that has none.
fn no_protocol(version: i16) -> Option<StrBytes> {
    (version < NULL_PROTOCOL_SINCE).then(StrBytes::default)
}

fn failed(version: i16, error_code: i16, member: &Text) -> JoinGroupResponse {
    JoinGroupResponse::default()
        .with_error_code(error_code)
        .with_protocol_name(no_protocol(version))
        .with_member_id(wire(member))
}

fn respond(version: i16, result: Result<Joined, JoinRefused>) -> JoinGroupResponse {
    let response = JoinGroupResponse::default();
    match result {
        Ok(joined) => {
            let members = joined.members.into_iter().map(|member| {
                JoinGroupResponseMember::default()
                    .with_member_id(wire(&member.member))
                    .with_group_instance_id(member.instance.as_ref().map(wire))
                    .with_metadata(member.metadata)
            });
            response
                .with_generation_id(joined.generation)
                .with_protocol_type(joined.protocol_type.as_ref().map(wire))
                .with_protocol_name(
                    joined.protocol.as_ref().map(wire).or_else(|| no_protocol(version)),
                )
                .with_leader(wire(&joined.leader))
                .with_skip_assignment(joined.skip_assignment)
                .with_member_id(wire(&joined.member))
                .with_members(members.collect())
        }
        Err(refused) => failed(version, code(Some(refused.error)), &refused.member),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use flowstone_coordinators::{Error, JoinedMember};
    use flowstone_wire::{Api, ReplyTo};

    fn encodes(version: i16, response: JoinGroupResponse) {
        let reply_to = ReplyTo { api: Api::JoinGroup, version, correlation_id: 1 };
        reply_to.encode(&response.into(), &mut Vec::new()).unwrap();
    }

    #[test]
    fn a_client_without_an_id_joins_under_an_empty_name() {
        let client = Client::new(([192, 0, 2, 7], 9).into(), "PLAINTEXT", false);
        let join = join(&client, &JoinGroupRequest::default(), 7);
        assert_eq!((&*join.client_id, &*join.client_host, join.fresh), ("", "/192.0.2.7", 7));
        assert_eq!(join.rebalance_timeout_ms, -1, "version 0 has none");
    }

    #[test]
    fn every_version_can_say_everything() {
        for version in 0..=9 {
            let member = Text::from("m");
            let joined = Joined {
                generation: 1,
                protocol_type: Some(Text::from("consumer")),
                protocol: None,
                leader: member.clone(),
                skip_assignment: version >= 9,
                member: member.clone(),
                members: vec![JoinedMember {
                    member: member.clone(),
                    instance: Some(Text::from("i")),
                    metadata: Bytes::new(),
                }],
            };
            encodes(version, respond(version, Ok(joined)));
            let refused =
                respond(version, Err(JoinRefused { error: Error::MemberIdRequired, member }));
            assert_eq!(refused.generation_id, -1);
            assert_eq!(refused.protocol_name.is_none(), version >= 7);
            assert_eq!(&*refused.member_id, "m", "to come back with");
            encodes(version, refused);
        }
    }
}
