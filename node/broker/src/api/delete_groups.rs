//! DeleteGroups (key 42): deletes empty groups with their offsets.

use super::group_words::{by_partition, code, group_id};
use super::handler::{Call, Changes, Handler, Questions, Refused, Respond};
use crate::broker::Broker;
use crate::coordinator::group_calls::{ask_group, ask_partitions};
use crate::share::groups;
use flowstone_audit::Change;
use flowstone_coordinators::{Answer, DeleteGroups, Error, Request, Text};
use flowstone_security::audit::changes::change;
use flowstone_types::{AclOperation, AclResource};
use flowstone_wire::ErrorCode;
use flowstone_wire::messages::delete_groups_response::DeletableGroupResult;
use flowstone_wire::messages::{DeleteGroupsRequest, DeleteGroupsResponse, GroupId};
use std::collections::BTreeSet;
use std::rc::Rc;

impl Respond for DeleteGroupsRequest {
    /// Answers for every group. A group that is named twice gets one answer.
    async fn respond(
        request: Self,
        Call { broker, permissions, .. }: Call<'_>,
    ) -> DeleteGroupsResponse {
        let mut names = request.groups_names;
        let mut seen = BTreeSet::new();
        names.retain(|group| seen.insert(group.clone()));
        let may =
            |group: &mut GroupId| permissions.may(AclOperation::Delete, AclResource::Group, group);
        let refused: Vec<GroupId> = names.extract_if(.., |group| !may(group)).collect();
        let ask = |groups| Request::DeleteGroups(DeleteGroups { groups });
        let answers = match by_partition(&broker.view.image(), &names) {
            Ok(groups) => {
                ask_partitions(broker, groups.into_iter().map(|(id, groups)| (id, ask(groups))))
                    .await
            }
            Err(groups) => vec![ask(groups).refused(Error::NotCoordinator)],
        };
        let results = answers.into_iter().flat_map(|answer| {
            let Answer::DeleteGroups(results) = answer else { unreachable!("a deletion's answer") };
            results
        });
        let mut results: Vec<_> = results.collect();
        for (group, error) in &mut results {
            if *error == Some(Error::HasShareState) {
                *error = Box::pin(delete_share_group(broker, group)).await;
            }
        }
        let results = results.into_iter().map(|(group, error)| {
            DeletableGroupResult::default()
                .with_group_id(group_id(&group))
                .with_error_code(code(error))
        });
        let refused = refused.into_iter().map(|group| {
            DeletableGroupResult::default()
                .with_group_id(group)
                .with_error_code(ErrorCode::GroupAuthorizationFailed as i16)
        });
        DeleteGroupsResponse::default().with_results(results.chain(refused).collect())
    }
}

impl Handler for DeleteGroupsRequest {
    const REFUSED: Option<Refused<Self>> = None;
    const CHANGES: Option<Changes<Self>> = Some(changes);

    fn questions<'a>(request: &'a Self, ask: &mut Questions<'a>) {
        for name in &request.groups_names {
            ask.group(AclOperation::Delete, name);
        }
    }

    fn errors(response: &DeleteGroupsResponse) -> impl Iterator<Item = i16> {
        response.results.iter().map(|group| group.error_code)
    }
}

/// Deletes the state of a share group's partitions, and then the group.
async fn delete_share_group(broker: &Rc<Broker>, group: &Text) -> Option<Error> {
    // If that fails, the group still has state or has got a member, and the second request tells which.
    drop(groups::delete(broker, group, None).await);
    let request = Request::DeleteGroups(DeleteGroups { groups: vec![Text::clone(group)] });
    let Answer::DeleteGroups(results) = ask_group(broker, group, request).await else {
        unreachable!("a deletion's answer")
    };
    results[0].1
}

fn changes(_: &DeleteGroupsRequest, response: &DeleteGroupsResponse) -> Vec<Change> {
    let groups = response.results.iter();
    groups.map(|group| change("GROUP", &group.group_id, None, group.error_code)).collect()
}
