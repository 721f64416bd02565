//! `flowstone acls`: lists, adds and removes ACLs, as kafka-acls does.

mod select;

use std::collections::BTreeSet;
use std::fmt::Debug;

use clap::Subcommand;
use flowstone_types::{AclOperation, AclPattern, AclPermission, AclResource};
use flowstone_wire::messages::create_acls_request::AclCreation;
use flowstone_wire::messages::delete_acls_request::DeleteAclsFilter;
use flowstone_wire::messages::{CreateAclsRequest, DeleteAclsRequest, DescribeAclsRequest};
use flowstone_wire::string;
use serde_json::{Value, json};

use super::change::{Confirm, fail_with_last, report};
use crate::Common;
use crate::client::Cluster;
use crate::failure::{Failure, check};
use crate::output::Table;
use select::Selection;

const LIST_EXAMPLES: &str = "\
Examples:
  flowstone acls list
  flowstone acls list --principal User:billing
  flowstone acls list --topic orders

With a resource, the list also has the ACLs that apply to it by a prefix or by *.
With a principal, it also has those of User:*.";
const ADD_EXAMPLES: &str = "\
Examples:
  flowstone acls add --principal User:shop --role producer --topic orders
  flowstone acls add --principal User:billing --role consumer --topic orders --group billing
  flowstone acls add --principal User:team --operation All --topic team. --prefixed
  flowstone acls add --principal User:monitor --operation Describe,DescribeConfigs --cluster
  flowstone acls add --principal 'User:*' --deny --operation Read --topic salaries";
const REMOVE_EXAMPLES: &str = "\
Examples:
  flowstone acls remove --principal User:shop --role producer --topic orders
  flowstone acls remove --principal User:billing --dry-run
  flowstone acls remove --topic orders --yes

An option that is left out matches every ACL. ACLs that deny are removed only with --deny.";

/// In a filter of ACLs, this number matches every value.
const ANY: i8 = 1;

/// `flowstone acls`.
#[derive(Subcommand, Debug)]
pub enum Acls {
    /// List ACLs
    #[command(after_help = LIST_EXAMPLES)]
    List(Selection),
    /// Add ACLs
    #[command(after_help = ADD_EXAMPLES)]
    Add {
        #[command(flatten)]
        selection: Selection,
        /// Show what would change, and change nothing
        #[arg(long)]
        dry_run: bool,
    },
    /// Remove the ACLs that match
    #[command(after_help = REMOVE_EXAMPLES)]
    Remove {
        #[command(flatten)]
        selection: Selection,
        #[command(flatten)]
        confirm: Confirm,
    },
}

/// One ACL. It keeps Kafka's numbers, because a newer broker may have values that this tool does not know.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct Acl {
    /// The principal, such as `User:shop`.
    pub principal: String,
    /// The number of an [`AclResource`].
    pub resource: i8,
    /// The name or prefix of the resource.
    pub name: String,
    /// The number of an [`AclPattern`].
    pub pattern: i8,
    /// The number of an [`AclOperation`].
    pub operation: i8,
    /// The number of an [`AclPermission`].
    pub permission: i8,
    /// The address of the client; `*` for all.
    pub host: String,
}

impl Acl {
    /// Whether its pattern matches a resource with this name.
    pub fn covers(&self, name: &str) -> bool {
        if self.pattern == AclPattern::Prefixed.number() {
            name.starts_with(&self.name)
        } else {
            self.name == "*" || self.name == name
        }
    }
}

impl Acls {
    /// Does it.
    pub fn run(self, common: &Common) -> anyhow::Result<()> {
        match self {
            Self::List(selection) => {
                let all = all(&mut common.connect()?)?;
                Ok(table(all.iter().filter(|acl| selection.lists(acl))).print(common.json)?)
            }
            Self::Add { selection, dry_run } => {
                let wanted = selection.to_add().map_err(Failure::Usage)?;
                for warning in selection.warnings() {
                    eprintln!("flowstone: {warning}");
                }
                let mut cluster = common.connect()?;
                let mut new: Vec<Acl> = wanted.difference(&all(&mut cluster)?).cloned().collect();
                let failures = if dry_run { Vec::new() } else { create(&mut cluster, &mut new)? };
                report(common, dry_run, &table(&new), ("ACLs", "added"))?;
                fail_with_last(failures)
            }
            Self::Remove { selection, confirm } => {
                selection.check_removal().map_err(Failure::Usage)?;
                let mut cluster = common.connect()?;
                let all = all(&mut cluster)?.into_iter();
                let mut found: Vec<Acl> = all.filter(|acl| selection.removes(acl)).collect();
                let is_confirmed = confirm.ask(&table(&found), "These ACLs will be removed.")?;
                let failures =
                    if is_confirmed { delete(&mut cluster, &mut found)? } else { Vec::new() };
                report(common, confirm.dry_run, &table(&found), ("ACLs", "removed"))?;
                fail_with_last(failures)
            }
        }
    }
}

/// All ACLs of the cluster.
pub fn all(cluster: &mut Cluster) -> Result<BTreeSet<Acl>, Failure> {
    let response = cluster.call_any(|_| {
        DescribeAclsRequest::default()
            .with_resource_type_filter(ANY)
            .with_resource_name_filter(None)
            .with_pattern_type_filter(ANY)
            .with_principal_filter(None)
            .with_host_filter(None)
            .with_operation(ANY)
            .with_permission_type(ANY)
    })?;
    check(|| "cluster".to_owned(), response.error_code, response.error_message.as_deref())?;
    let acls = response.resources.iter().flat_map(|resource| {
        resource.acls.iter().map(|acl| Acl {
            principal: acl.principal.to_string(),
            resource: resource.resource_type,
            name: resource.resource_name.to_string(),
            pattern: resource.pattern_type,
            operation: acl.operation,
            permission: acl.permission_type,
            host: acl.host.to_string(),
        })
    });
    Ok(acls.collect())
}

/// Creates ACLs. Those that the cluster refuses are taken out of `acls`.
fn create(cluster: &mut Cluster, acls: &mut Vec<Acl>) -> Result<Vec<Failure>, Failure> {
    if acls.is_empty() {
        return Ok(Vec::new());
    }
    let creations = acls.iter().map(|acl| {
        AclCreation::default()
            .with_resource_type(acl.resource)
            .with_resource_name(string(&acl.name))
            .with_resource_pattern_type(acl.pattern)
            .with_principal(string(&acl.principal))
            .with_host(string(&acl.host))
            .with_operation(acl.operation)
            .with_permission_type(acl.permission)
    });
    let request = CreateAclsRequest::default().with_creations(creations.collect());
    let results = cluster.call_any(|_| request)?.results;
    Ok(keep_accepted(acls, results.iter().map(|it| (it.error_code, it.error_message.as_deref()))))
}

/// Deletes exactly these ACLs, and so none that was added after they were shown. Those that the cluster refuses to
/// delete are taken out of `acls`.
fn delete(cluster: &mut Cluster, acls: &mut Vec<Acl>) -> Result<Vec<Failure>, Failure> {
    let filters = acls.iter().map(|acl| {
        DeleteAclsFilter::default()
            .with_resource_type_filter(acl.resource)
            .with_resource_name_filter(Some(string(&acl.name)))
            .with_pattern_type_filter(acl.pattern)
            .with_principal_filter(Some(string(&acl.principal)))
            .with_host_filter(Some(string(&acl.host)))
            .with_operation(acl.operation)
            .with_permission_type(acl.permission)
    });
    let request = DeleteAclsRequest::default().with_filters(filters.collect());
    let results = cluster.call_any(|_| request)?.filter_results;
    let errors = results.iter().map(|filter| {
        match filter.matching_acls.iter().find(|acl| acl.error_code != 0) {
            Some(acl) => (acl.error_code, acl.error_message.as_deref()),
            None => (filter.error_code, filter.error_message.as_deref()),
        }
    });
    Ok(keep_accepted(acls, errors))
}

/// `errors` has the error code and message for each ACL, in their order.
fn keep_accepted<'a>(
    acls: &mut Vec<Acl>,
    mut errors: impl Iterator<Item = (i16, Option<&'a str>)>,
) -> Vec<Failure> {
    let mut failures = Vec::new();
    acls.retain(|acl| {
        let (code, message) = errors.next().unwrap_or((-1, Some("the response has no result")));
        let what = || format!("ACL of {} on {}", acl.principal, acl.name);
        check(what, code, message).map_err(|failure| failures.push(failure)).is_ok()
    });
    failures
}

/// ACLs as rows.
pub fn table<'a>(acls: impl IntoIterator<Item = &'a Acl>) -> Table {
    fn name<T: Debug>(number: i8, known: fn(i8) -> Option<T>) -> Value {
        json!(known(number).map_or_else(|| number.to_string(), |value| format!("{value:?}")))
    }
    let columns = &["principal", "permission", "operation", "resource", "name", "pattern", "host"];
    let mut table = Table::new(columns);
    for acl in acls {
        table.push([
            json!(acl.principal),
            name(acl.permission, AclPermission::from_number),
            name(acl.operation, AclOperation::from_number),
            name(acl.resource, AclResource::from_number),
            json!(acl.name),
            name(acl.pattern, AclPattern::from_number),
            json!(acl.host),
        ]);
    }
    table
}
