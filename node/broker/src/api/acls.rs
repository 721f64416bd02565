//! DescribeAcls (key 29), CreateAcls (30) and DeleteAcls (31).

use super::handler::{Call, Changes, Handler, Questions, Refused, Respond};
use crate::cluster::controller_calls::decide;
use flowstone_audit::{Change, constant};
use flowstone_base::refusal::Refusal;
use flowstone_controller::{AclFilter, Random, create_acls, delete_acls, describe_acls};
use flowstone_metadata::records::AccessControlEntryRecord;
use flowstone_runtime::random_u64;
use flowstone_security::audit::changes::change;
use flowstone_shard::shard::Shard;
use flowstone_types::{AclOperation, AclPattern, AclPermission, AclResource};
use flowstone_wire::messages::create_acls_request::AclCreation;
use flowstone_wire::messages::create_acls_response::AclCreationResult;
use flowstone_wire::messages::delete_acls_request::DeleteAclsFilter;
use flowstone_wire::messages::delete_acls_response::{
    DeleteAclsFilterResult, DeleteAclsMatchingAcl,
};
use flowstone_wire::messages::describe_acls_response::{AclDescription, DescribeAclsResource};
use flowstone_wire::messages::{
    CreateAclsRequest, CreateAclsResponse, DeleteAclsRequest, DeleteAclsResponse,
    DescribeAclsRequest, DescribeAclsResponse,
};
use flowstone_wire::{ErrorCode, StrBytes, string};
use std::collections::BTreeMap;
use std::iter::once;

impl Respond for DescribeAclsRequest {
    /// Lists ACLs.
    async fn respond(request: Self, Call { shard, .. }: Call<'_>) -> DescribeAclsResponse {
        let filter = AclFilter {
            resource_type: request.resource_type_filter,
            resource_name: text(request.resource_name_filter.as_ref()),
            pattern_type: request.pattern_type_filter,
            principal: text(request.principal_filter.as_ref()),
            host: text(request.host_filter.as_ref()),
            operation: request.operation,
            permission_type: request.permission_type,
        };
        let image = shard.view.image();
        let found = has_authorizer(shard)
            .and_then(|()| describe_acls(&image, &filter).map_err(Refusal::from));
        let found = match found {
            Ok(found) => found,
            Err(refusal) => {
                return DescribeAclsResponse::default()
                    .with_error_code(refusal.code as i16)
                    .with_error_message(Some(string(refusal.text())));
            }
        };
        let mut resources: BTreeMap<_, Vec<AclDescription>> = BTreeMap::new();
        for acl in found {
            let resource = (acl.resource_type, &acl.resource_name, acl.pattern_type);
            let description = AclDescription::default()
                .with_principal(string(&*acl.principal))
                .with_host(string(&*acl.host))
                .with_operation(acl.operation)
                .with_permission_type(acl.permission_type);
            resources.entry(resource).or_default().push(description);
        }
        let resources = resources.into_iter().map(|((kind, name, pattern), acls)| {
            DescribeAclsResource::default()
                .with_resource_type(kind)
                .with_resource_name(string(&**name))
                .with_pattern_type(pattern)
                .with_acls(acls)
        });
        DescribeAclsResponse::default().with_error_message(None).with_resources(resources.collect())
    }
}

impl Handler for DescribeAclsRequest {
    const REFUSED: Option<Refused<Self>> = Some(describe_refused);
    const CHANGES: Option<Changes<Self>> = None;

    fn questions(_: &Self, _: &mut Questions<'_>) {}

    fn response_bytes(request: &Self, Call { shard, .. }: Call<'_>) -> usize {
        const ACL_BYTES: usize = 64;
        let is_of_all = request.resource_name_filter.is_none();
        if is_of_all { shard.view.image().acls.len() * ACL_BYTES } else { 0 }
    }

    fn errors(response: &DescribeAclsResponse) -> impl Iterator<Item = i16> {
        once(response.error_code)
    }
}

fn describe_refused(_: &DescribeAclsRequest, _: i16, refusal: &Refusal) -> DescribeAclsResponse {
    DescribeAclsResponse::default()
        .with_error_code(refusal.code as i16)
        .with_error_message(Some(string(refusal.text())))
}

impl Respond for CreateAclsRequest {
    /// Adds ACLs. Answers for each, once they are enforced on this node.
    async fn respond(request: Self, Call { broker, .. }: Call<'_>) -> CreateAclsResponse {
        let count = request.creations.len();
        let acls: Vec<_> = request.creations.iter().map(record).collect();
        let create = move |image: &_, _| {
            let mut draw = random_u64;
            create_acls(image, &acls, &mut Random(&mut draw))
        };
        let created = match has_authorizer(broker) {
            Ok(()) => decide(broker, create).await,
            Err(refusal) => Err(refusal),
        };
        let results: Vec<Result<(), Refusal>> = match created {
            Ok(answers) => {
                answers.into_iter().map(|answer| answer.map_err(Refusal::from)).collect()
            }
            Err(refusal) => vec![Err(refusal); count],
        };
        let result = |answer: Result<(), Refusal>| match answer {
            Ok(()) => AclCreationResult::default().with_error_message(None),
            Err(refusal) => AclCreationResult::default()
                .with_error_code(refusal.code as i16)
                .with_error_message(Some(string(refusal.text()))),
        };
        CreateAclsResponse::default().with_results(results.into_iter().map(result).collect())
    }
}

impl Handler for CreateAclsRequest {
    const REFUSED: Option<Refused<Self>> = Some(create_refused);
    const CHANGES: Option<Changes<Self>> = Some(create_changes);

    fn questions(_: &Self, _: &mut Questions<'_>) {}

    fn errors(response: &CreateAclsResponse) -> impl Iterator<Item = i16> {
        response.results.iter().map(|acl| acl.error_code)
    }
}

fn create_refused(request: &CreateAclsRequest, _: i16, refusal: &Refusal) -> CreateAclsResponse {
    let result = AclCreationResult::default()
        .with_error_code(refusal.code as i16)
        .with_error_message(Some(string(refusal.text())));
    let results = vec![result; request.creations.len()];
    CreateAclsResponse::default().with_results(results)
}

fn create_changes(request: &CreateAclsRequest, response: &CreateAclsResponse) -> Vec<Change> {
    let acls = request.creations.iter().zip(&response.results).map(|(acl, result)| {
        let pattern = (acl.resource_type, acl.resource_pattern_type, &acl.resource_name);
        let entry = (acl.permission_type, acl.operation, &acl.principal, &acl.host);
        of_acl("add", pattern, entry, result.error_code)
    });
    acls.collect()
}

impl Respond for DeleteAclsRequest {
    /// Removes ACLs. Answers for each filter with what it has removed, once that is enforced on this node.
    async fn respond(request: Self, Call { broker, .. }: Call<'_>) -> DeleteAclsResponse {
        let count = request.filters.len();
        let filters: Vec<_> = request.filters.iter().map(filter).collect();
        let deleted = match has_authorizer(broker) {
            Ok(()) => decide(broker, move |image, _| delete_acls(image, &filters)).await,
            Err(refusal) => Err(refusal),
        };
        let results: Vec<Result<Vec<AccessControlEntryRecord>, Refusal>> = match deleted {
            Ok(answers) => {
                answers.into_iter().map(|answer| answer.map_err(Refusal::from)).collect()
            }
            Err(refusal) => vec![Err(refusal); count],
        };
        let result = |answer: Result<Vec<AccessControlEntryRecord>, Refusal>| match answer {
            Ok(acls) => DeleteAclsFilterResult::default()
                .with_error_message(None)
                .with_matching_acls(acls.into_iter().map(deleted_acl).collect()),
            Err(refusal) => DeleteAclsFilterResult::default()
                .with_error_code(refusal.code as i16)
                .with_error_message(Some(string(refusal.text()))),
        };
        DeleteAclsResponse::default().with_filter_results(results.into_iter().map(result).collect())
    }
}

impl Handler for DeleteAclsRequest {
    const REFUSED: Option<Refused<Self>> = Some(delete_refused);
    const CHANGES: Option<Changes<Self>> = Some(delete_changes);

    fn questions(_: &Self, _: &mut Questions<'_>) {}

    fn errors(response: &DeleteAclsResponse) -> impl Iterator<Item = i16> {
        response.filter_results.iter().map(|filter| filter.error_code)
    }
}

fn delete_refused(request: &DeleteAclsRequest, _: i16, refusal: &Refusal) -> DeleteAclsResponse {
    let result = DeleteAclsFilterResult::default()
        .with_error_code(refusal.code as i16)
        .with_error_message(Some(string(refusal.text())));
    let results = vec![result; request.filters.len()];
    DeleteAclsResponse::default().with_filter_results(results)
}

fn delete_changes(_: &DeleteAclsRequest, response: &DeleteAclsResponse) -> Vec<Change> {
    let refused = response.filter_results.iter().filter(|filter| filter.error_code != 0);
    let refused = refused.map(|filter| change("CLUSTER", "", None, filter.error_code));
    let acls = response.filter_results.iter().flat_map(|filter| &filter.matching_acls);
    let removed = acls.map(|acl| {
        let pattern = (acl.resource_type, acl.pattern_type, &acl.resource_name);
        let entry = (acl.permission_type, acl.operation, &acl.principal, &acl.host);
        of_acl("remove", pattern, entry, acl.error_code)
    });
    refused.chain(removed).collect()
}

/// As in Kafka, a node without an authorizer has no ACLs to speak of.
fn has_authorizer(shard: &Shard) -> Result<(), Refusal> {
    match shard.security.acls_state() {
        Some(_) if shard.security.policy.get().is_some() => Err(Refusal::new(
            ErrorCode::SecurityDisabled,
            "ACLs have no effect: a policy of OPA decides (authorizer.class.name)",
        )),
        Some(_) => Ok(()),
        None => Err(Refusal::new(
            ErrorCode::SecurityDisabled,
            "No Authorizer is configured: authorizer.class.name is not set on this node",
        )),
    }
}

fn text(text: Option<&StrBytes>) -> Option<String> {
    text.map(ToString::to_string)
}

fn record(acl: &AclCreation) -> AccessControlEntryRecord {
    AccessControlEntryRecord {
        resource_type: acl.resource_type,
        resource_name: acl.resource_name.to_string(),
        pattern_type: acl.resource_pattern_type,
        principal: acl.principal.to_string(),
        host: acl.host.to_string(),
        operation: acl.operation,
        permission_type: acl.permission_type,
        ..AccessControlEntryRecord::default()
    }
}

fn filter(filter: &DeleteAclsFilter) -> AclFilter {
    AclFilter {
        resource_type: filter.resource_type_filter,
        resource_name: text(filter.resource_name_filter.as_ref()),
        pattern_type: filter.pattern_type_filter,
        principal: text(filter.principal_filter.as_ref()),
        host: text(filter.host_filter.as_ref()),
        operation: filter.operation,
        permission_type: filter.permission_type,
    }
}

fn deleted_acl(acl: AccessControlEntryRecord) -> DeleteAclsMatchingAcl {
    DeleteAclsMatchingAcl::default()
        .with_error_message(None)
        .with_resource_type(acl.resource_type)
        .with_resource_name(string(acl.resource_name))
        .with_pattern_type(acl.pattern_type)
        .with_principal(string(acl.principal))
        .with_host(string(acl.host))
        .with_operation(acl.operation)
        .with_permission_type(acl.permission_type)
}

fn of_acl(
    verb: &str,
    (resource, pattern, name): (i8, i8, &StrBytes),
    (permission, operation, principal, host): (i8, i8, &StrBytes, &StrBytes),
    code: i16,
) -> Change {
    let named = |name: Option<String>| name.unwrap_or_default();
    let details = format!(
        "{verb}: {} {:?} {} from host {:?}, {}",
        named(AclPermission::from_number(permission).map(constant)),
        &**principal,
        named(AclOperation::from_number(operation).map(constant)),
        &**host,
        named(AclPattern::from_number(pattern).map(constant)),
    );
    let resource = match AclResource::from_number(resource) {
        Some(AclResource::Topic) => "TOPIC",
        Some(AclResource::Group) => "GROUP",
        Some(AclResource::Cluster) | None => "CLUSTER",
        Some(AclResource::TransactionalId) => "TRANSACTIONAL_ID",
        Some(AclResource::DelegationToken) => "DELEGATION_TOKEN",
        Some(AclResource::User) => "USER",
    };
    change(resource, name, Some(&details), code)
}
