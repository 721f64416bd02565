//! Which ACLs a command line means.

use std::collections::BTreeSet;

use clap::{Args, ValueEnum};
use flowstone_types::{AclOperation, AclPattern, AclPermission, AclResource};

use super::Acl;

/// The operations that a kind of client needs.
#[derive(Clone, Copy, PartialEq, Eq, Debug, ValueEnum)]
enum Role {
    /// Write, Describe and Create on topics; Write and Describe on transactional ids
    Producer,
    /// Read and Describe on topics; Read on groups
    Consumer,
}

impl Role {
    const fn operations(self, resource: AclResource) -> &'static [AclOperation] {
        use AclOperation::{Create, Describe, Read, Write};
        match (self, resource) {
            (Self::Producer, AclResource::Topic) => &[Write, Describe, Create],
            (Self::Producer, AclResource::TransactionalId) => &[Write, Describe],
            (Self::Consumer, AclResource::Topic) => &[Read, Describe],
            (Self::Consumer, AclResource::Group) => &[Read],
            _ => &[],
        }
    }
}

/// The options that describe ACLs. Each may be given several times.
#[derive(Args, Debug)]
pub struct Selection {
    /// A principal, such as User:billing, or User:* for all users
    #[arg(long, value_name = "TYPE:NAME", value_parser = principal)]
    principal: Vec<String>,
    /// The IP address of a client. Default: all
    #[arg(long, value_name = "ADDRESS")]
    host: Vec<String>,
    /// ACLs that deny
    #[arg(long)]
    deny: bool,
    /// Operations, such as Read, Write, Describe, AlterConfigs or All
    #[arg(long, value_name = "NAME", value_delimiter = ',', value_parser = operation)]
    operation: Vec<AclOperation>,
    /// The operations that this kind of client needs
    #[arg(long, value_delimiter = ',')]
    role: Vec<Role>,
    /// A topic, or * for all topics
    #[arg(long, value_name = "NAME")]
    topic: Vec<String>,
    /// A group, or * for all groups
    #[arg(long, value_name = "NAME")]
    group: Vec<String>,
    /// The cluster
    #[arg(long)]
    cluster: bool,
    /// A transactional id, or * for all
    #[arg(long, value_name = "ID")]
    transactional_id: Vec<String>,
    /// A delegation token, or * for all
    #[arg(long, value_name = "ID")]
    delegation_token: Vec<String>,
    /// A principal as the owner of delegation tokens
    #[arg(long, value_name = "TYPE:NAME")]
    token_owner: Vec<String>,
    /// The names of the resources are prefixes
    #[arg(long)]
    prefixed: bool,
}

impl Selection {
    /// The ACLs of `acls add`. An error says what is missing.
    pub fn to_add(&self) -> Result<BTreeSet<Acl>, String> {
        let resources = self.resources();
        let is_consumer = self.role.contains(&Role::Consumer);
        let missing = [
            (self.principal.is_empty(), "--principal is missing"),
            (self.operation.is_empty() && self.role.is_empty(), "--operation or --role is missing"),
            (!self.role.is_empty() && self.topic.is_empty(), "--role needs --topic"),
            (is_consumer && self.group.is_empty(), "--role consumer needs --group"),
            (resources.is_empty(), NO_RESOURCE),
        ];
        if let Some((_, text)) = missing.into_iter().find(|(is_missing, _)| *is_missing) {
            return Err(text.to_owned());
        }
        let all_hosts = ["*".to_owned()];
        let hosts = if self.host.is_empty() { &all_hosts[..] } else { &self.host };
        let mut acls = BTreeSet::new();
        for (resource, name) in resources {
            let wanted = self.operations(resource);
            let known = resource.operations();
            let exists = |it: &AclOperation| *it == AclOperation::All || known.contains(it);
            if wanted.is_empty() || !wanted.iter().all(exists) {
                return Err(format!("{resource:?} {name} needs --operation with All or {known:?}"));
            }
            for principal in &self.principal {
                for host in hosts {
                    acls.extend(wanted.iter().map(|operation| Acl {
                        principal: principal.clone(),
                        resource: resource.number(),
                        name: name.to_owned(),
                        pattern: self.pattern(resource).number(),
                        operation: operation.number(),
                        permission: self.permission().number(),
                        host: host.clone(),
                    }));
                }
            }
        }
        Ok(acls)
    }

    /// A sentence for each principal whose type is `User` in another case. Its ACLs apply to no user.
    pub fn warnings(&self) -> impl Iterator<Item = String> {
        self.principal.iter().filter_map(|principal| {
            let (kind, name) = principal.split_once(':')?;
            let is_misspelt = kind != "User" && kind.eq_ignore_ascii_case("User");
            is_misspelt.then(|| {
                format!("principals are case-sensitive, so the ACLs of {principal} do not apply to User:{name}")
            })
        })
    }

    /// Refuses an `acls remove` that matches the ACLs of all principals on all resources.
    pub fn check_removal(&self) -> Result<(), String> {
        if self.principal.is_empty() && self.resources().is_empty() {
            return Err(
                "name a principal with --principal, or a resource such as --topic".to_owned()
            );
        }
        Ok(())
    }

    /// Whether `acls remove` removes this ACL.
    pub fn removes(&self, acl: &Acl) -> bool {
        let is_named = |resource, name: &str| self.names(acl, resource, name);
        acl.permission == self.permission().number()
            && has(&self.principal, &acl.principal)
            && self.matches(acl, is_named)
    }

    /// Whether `acls list` shows this ACL.
    pub fn lists(&self, acl: &Acl) -> bool {
        let is_prefix = acl.pattern == AclPattern::Prefixed.number();
        let applies = |resource, name: &str| {
            let covers = if is_prefix { name.starts_with(&acl.name) } else { acl.name == "*" };
            self.names(acl, resource, name) || covers
        };
        (!self.deny || acl.permission == AclPermission::Deny.number())
            && (has(&self.principal, &acl.principal) || acl.principal == EVERYONE)
            && self.matches(acl, applies)
    }

    fn matches(&self, acl: &Acl, is_for: impl Fn(AclResource, &str) -> bool) -> bool {
        let resources = self.resources();
        let has_resource = if resources.is_empty() {
            !self.prefixed || acl.pattern == AclPattern::Prefixed.number()
        } else {
            resources.iter().any(|(it, name)| it.number() == acl.resource && is_for(*it, name))
        };
        let has_operation = (self.operation.is_empty() && self.role.is_empty())
            || AclResource::from_number(acl.resource).is_some_and(|resource| {
                self.operations(resource).iter().any(|it| it.number() == acl.operation)
            });
        has(&self.host, &acl.host) && has_resource && has_operation
    }

    /// Whether the ACL has exactly this name and the pattern of the command line.
    fn names(&self, acl: &Acl, resource: AclResource, name: &str) -> bool {
        acl.name == name && acl.pattern == self.pattern(resource).number()
    }

    fn resources(&self) -> Vec<(AclResource, &str)> {
        let named = [
            (AclResource::Topic, &self.topic),
            (AclResource::Group, &self.group),
            (AclResource::TransactionalId, &self.transactional_id),
            (AclResource::DelegationToken, &self.delegation_token),
            (AclResource::User, &self.token_owner),
        ];
        let named = named.into_iter().flat_map(|(it, names)| names.iter().map(move |n| (it, &**n)));
        let cluster = self.cluster.then_some((AclResource::Cluster, AclResource::CLUSTER_NAME));
        named.chain(cluster).collect()
    }

    fn operations(&self, resource: AclResource) -> Vec<AclOperation> {
        let of_roles = self.role.iter().flat_map(|role| role.operations(resource));
        self.operation.iter().chain(of_roles).copied().collect()
    }

    fn pattern(&self, resource: AclResource) -> AclPattern {
        let is_prefix = self.prefixed && resource != AclResource::Cluster;
        if is_prefix { AclPattern::Prefixed } else { AclPattern::Literal }
    }

    const fn permission(&self) -> AclPermission {
        if self.deny { AclPermission::Deny } else { AclPermission::Allow }
    }
}

/// Whether the values of an option have this one. An option that is left out has all.
fn has(all: &[String], one: &String) -> bool {
    all.is_empty() || all.contains(one)
}

/// The ACLs of this principal apply to all principals.
const EVERYONE: &str = "User:*";
const NO_RESOURCE: &str = "a resource is missing: --topic, --group, --cluster, --transactional-id, --delegation-token or --token-owner";

fn principal(text: &str) -> Result<String, String> {
    match text.split_once(':') {
        Some((kind, name)) if !kind.is_empty() && !name.is_empty() => Ok(text.to_owned()),
        _ => Err("expected a type and a name, such as User:billing".to_owned()),
    }
}

/// Takes `AlterConfigs`, `alter-configs` and `ALTER_CONFIGS`.
fn operation(text: &str) -> Result<AclOperation, String> {
    let all: Vec<_> = (0..i8::MAX).filter_map(AclOperation::from_number).collect();
    let name = text.replace(['-', '_'], "");
    let found = all.iter().find(|it| format!("{it:?}").eq_ignore_ascii_case(&name));
    found.copied().ok_or_else(|| format!("expected one of {all:?}"))
}

#[cfg(test)]
mod tests {
    use super::*;
    use clap::Parser;

    #[derive(Parser)]
    struct Line {
        #[command(flatten)]
        selection: Selection,
    }

    fn selection(line: &str) -> Selection {
        Line::parse_from(std::iter::once("acls").chain(line.split_whitespace())).selection
    }

    fn added(line: &str) -> BTreeSet<Acl> {
        selection(&format!("--principal User:a {line}")).to_add().unwrap()
    }

    #[test]
    fn roles_have_the_operations_of_kafkas_tool() {
        let producer = &added("--operation write,DESCRIBE,Create --topic t")
            | &added("--operation write,describe --transactional-id x");
        assert_eq!(added("--role producer --topic t --transactional-id x"), producer);
        let consumer =
            &added("--operation read,describe --topic t") | &added("--operation read --group g");
        assert_eq!(added("--role consumer --topic t --group g"), consumer);
        assert_eq!(added("--operation all --topic t --topic u --host ::1 --host ::2").len(), 4);
    }

    #[test]
    fn an_acl_that_is_incomplete_or_has_no_effect_is_refused() {
        for (line, want) in [
            ("--operation read --topic t", "--principal is missing"),
            ("--principal User:a --topic t", "--operation or --role"),
            ("--principal User:a --operation read", "a resource is missing"),
            ("--principal User:a --role consumer --topic t", "needs --group"),
            ("--principal User:a --operation write --group g", "Group g needs --operation"),
            ("--principal User:a --role producer --topic t --cluster", "Cluster kafka-cluster"),
        ] {
            let error = selection(line).to_add().unwrap_err();
            assert!(error.contains(want), "{line}: {error}");
        }
        assert!(principal("billing").is_err() && operation("publish").is_err());
        assert_eq!(operation("alter-configs"), Ok(AclOperation::AlterConfigs));
        assert!(selection("--operation read").check_removal().is_err());
    }

    #[test]
    fn the_acls_of_everyone_are_listed_for_a_principal_but_not_removed() {
        let all = selection("--principal User:* --operation read --topic t").to_add().unwrap();
        let of_one = selection("--principal User:a");
        assert!(all.iter().all(|acl| of_one.lists(acl) && !of_one.removes(acl)));
    }

    #[test]
    fn a_list_has_all_that_applies_and_a_removal_only_what_is_named() {
        let acls = ["orders", "*", "ord --prefixed", "orders --deny", "other", "orders --prefixed"]
            .map(|topic| added(&format!("--operation read --topic {topic}")).pop_first().unwrap());
        let check = |line: &str, listed: &[usize], removed: &[usize]| {
            let selection = selection(line);
            let found = |is_found: fn(&Selection, &Acl) -> bool| -> Vec<usize> {
                (0..acls.len()).filter(|at| is_found(&selection, &acls[*at])).collect()
            };
            assert_eq!(found(Selection::lists), listed, "{line}");
            assert_eq!(found(Selection::removes), removed, "{line}");
        };
        check("--topic orders", &[0, 1, 2, 3, 5], &[0]);
        check("--topic orders --deny", &[3], &[3]);
        check("--topic ord --prefixed", &[1, 2], &[2]);
        check("--topic *", &[1], &[1]);
        check("--principal User:a", &[0, 1, 2, 3, 4, 5], &[0, 1, 2, 4, 5]);
        check("--principal User:a --prefixed", &[2, 5], &[2, 5]);
        check("--principal User:a --role producer", &[], &[]);
        check("--principal User:b", &[], &[]);
        check("--group orders", &[], &[]);
    }
}
