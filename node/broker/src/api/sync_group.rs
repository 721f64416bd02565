//! SyncGroup (key 14): the leader sends the assignment, and every member receives its part.

use super::group_words::{code, optional, text, wire};
use super::handler::{Call, Changes, Handler, Questions, Refused, Respond};
use crate::coordinator::group_calls::ask_group_as;
use bytes::Bytes;
use flowstone_coordinators::{Answer, Error, Request, SyncGroup, Synced, Text};
use flowstone_types::{AclOperation, AclResource};
use flowstone_wire::messages::{SyncGroupRequest, SyncGroupResponse};
use std::iter::once;

/// From this version on, a member sends the protocol that it expects (KIP-559).
const PROTOCOL_SINCE: i16 = 5;

impl Respond for SyncGroupRequest {
    /// Answers once the leader's assignment is stored.
    async fn respond(
        request: Self,
        Call { broker, client, permissions, .. }: Call<'_>,
    ) -> SyncGroupResponse {
        if let Err(error) = check(client.version, &request) {
            return respond(Err(error));
        }
        let allowed = permissions.check(AclOperation::Read, AclResource::Group, &request.group_id);
        if let Err(refusal) = allowed {
            return SyncGroupResponse::default().with_error_code(refusal.code as i16);
        }
        let assignments = request.assignments.iter();
        let sync = SyncGroup {
            group: text(&request.group_id),
            generation: request.generation_id,
            member: text(&request.member_id),
            instance: optional(request.group_instance_id.as_ref()),
            protocol_type: optional(request.protocol_type.as_ref()),
            protocol: optional(request.protocol_name.as_ref()),
            assignments: assignments
                // Copied, because they are kept as long as the generation.
                .map(|one| (text(&one.member_id), Bytes::copy_from_slice(&one.assignment)))
                .collect(),
        };
        // The request would keep its frame in memory until the leader's assignment has come.
        drop(request);
        let group = Text::clone(&sync.group);
        let answer = ask_group_as(broker, client.as_owner(), &group, Request::Sync(sync)).await;
        let Answer::Sync(result) = answer else { unreachable!("a sync's answer") };
        respond(result)
    }
}

impl Handler for SyncGroupRequest {
    const REFUSED: Option<Refused<Self>> = None;
    const CHANGES: Option<Changes<Self>> = None;

    fn questions<'a>(request: &'a Self, ask: &mut Questions<'a>) {
        ask.group(AclOperation::Read, &request.group_id);
    }

    fn errors(response: &SyncGroupResponse) -> impl Iterator<Item = i16> {
        once(response.error_code)
    }
}

fn check(version: i16, request: &SyncGroupRequest) -> Result<(), Error> {
    let missing = request.protocol_type.is_none() || request.protocol_name.is_none();
    if version >= PROTOCOL_SINCE && missing {
        return Err(Error::InconsistentGroupProtocol);
    }
    Ok(())
}

fn respond(result: Result<Synced, Error>) -> SyncGroupResponse {
    match result {
        Ok(synced) => SyncGroupResponse::default()
            .with_protocol_type(synced.protocol_type.as_ref().map(wire))
            .with_protocol_name(synced.protocol.as_ref().map(wire))
            .with_assignment(synced.assignment),
        Err(error) => SyncGroupResponse::default().with_error_code(code(Some(error))),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use flowstone_wire::string;

    /// KIP-559: "the broker will return INCONSISTENT_GROUP_PROTOCOL" where either is missing.
    #[test]
    fn from_version_5_on_the_protocol_must_be_named() {
        let named = |kind: Option<&str>, name: Option<&str>| {
            SyncGroupRequest::default()
                .with_protocol_type(kind.map(string))
                .with_protocol_name(name.map(string))
        };
        assert_eq!(check(4, &named(None, None)), Ok(()));
        assert_eq!(check(5, &named(Some("consumer"), Some("range"))), Ok(()));
        for request in [named(None, Some("range")), named(Some("consumer"), None)] {
            assert_eq!(check(5, &request), Err(Error::InconsistentGroupProtocol));
        }
    }
}
