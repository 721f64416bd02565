//! DescribeAcls (key 29), CreateAcls (30) and DeleteAcls (31).

use crate::cluster::controller_calls::decide;
use crate::refusal::Refusal;
use crate::shard::Shard;
use flowstone_controller::{AclFilter, Random, create_acls, delete_acls, describe_acls};
use flowstone_metadata::records::AccessControlEntryRecord;
use flowstone_runtime::random_u64;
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
use std::rc::Rc;

/// Lists ACLs.
pub fn describe(shard: &Shard, request: &DescribeAclsRequest) -> DescribeAclsResponse {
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
    let found =
        has_authorizer(shard).and_then(|()| describe_acls(&image, &filter).map_err(Refusal::from));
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

/// Adds ACLs. Answers for each, once they are enforced on this node.
pub async fn create(shard: &Rc<Shard>, request: CreateAclsRequest) -> CreateAclsResponse {
    let count = request.creations.len();
    let acls: Vec<_> = request.creations.iter().map(record).collect();
    let create = move |image: &_, _| {
        let mut draw = random_u64;
        create_acls(image, &acls, &mut Random(&mut draw))
    };
    let created = match has_authorizer(shard) {
        Ok(()) => decide(shard, create).await,
        Err(refusal) => Err(refusal),
    };
    let results: Vec<Result<(), Refusal>> = match created {
        Ok(answers) => answers.into_iter().map(|answer| answer.map_err(Refusal::from)).collect(),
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

/// Removes ACLs. Answers for each filter with what it has removed, once that is enforced on this node.
pub async fn delete(shard: &Rc<Shard>, request: DeleteAclsRequest) -> DeleteAclsResponse {
    let count = request.filters.len();
    let filters: Vec<_> = request.filters.iter().map(filter).collect();
    let deleted = match has_authorizer(shard) {
        Ok(()) => decide(shard, move |image, _| delete_acls(image, &filters)).await,
        Err(refusal) => Err(refusal),
    };
    let results: Vec<Result<Vec<AccessControlEntryRecord>, Refusal>> = match deleted {
        Ok(answers) => answers.into_iter().map(|answer| answer.map_err(Refusal::from)).collect(),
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

/// As in Kafka, a node without an authorizer has no ACLs to speak of.
fn has_authorizer(shard: &Shard) -> Result<(), Refusal> {
    match shard.view.acls_state() {
        Some(_) if shard.view.policy.get().is_some() => Err(Refusal::new(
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
