//! The ACLs of the copies.
//!
//! Invariant: a copied ACL allows nothing that the source denies, and nobody gets the right to write. A topic that owns
//! its ACLs gets none: a reader of the protected copy must not read the original.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use flowstone_client::{Acl, Cluster, Error, Network, check};
use flowstone_types::AclOperation;
use flowstone_wire::messages::DeleteAclsRequest;
use flowstone_wire::messages::delete_acls_request::DeleteAclsFilter;
use flowstone_wire::string;

use crate::config::Mode;
use crate::flow::{Flow, STOPPED_FOR};
use crate::survey::Surveyed;
use crate::tasks::race;

/// Kafka's numbers in an ACL.
const TOPIC: i8 = 2;
const LITERAL: i8 = 3;
const DENY: i8 = 2;
const ALLOW: i8 = 3;
const EVERYBODY: &str = "User:*";

/// The names of topics in the source, by their names in the target.
type Copies = BTreeMap<String, String>;

impl<N: Network + Clone> Flow<N> {
    /// In `mode = exact`, it also removes the permissions that the source revokes while this process runs.
    pub(crate) async fn copy_acls(&self, every: Duration) {
        let (mut source, mut target) = self.clients();
        let (mut seen, mut copied) = (0, BTreeSet::<Acl>::new());
        loop {
            race(self.until(|state| state.partitions.len() > seen), self.sleep(every)).await;
            seen = self.state.borrow().partitions.len();
            let round = async {
                let (acls, copies) = (source.acls().await?, self.copies());
                let wanted = in_target(&acls, &copies);
                create(&mut target, &wanted, |line| self.log(line)).await?;
                let revoked = copied.difference(&wanted).filter(|acl| {
                    self.config.mode == Mode::Exact
                        && acl.permission == ALLOW
                        && copies.contains_key(&acl.resource_name)
                });
                for acl in revoked {
                    if !crate::groups::following(&mut target, [&acl.resource_name].into())
                        .await?
                        .is_empty()
                    {
                        delete(&mut target, acl).await?;
                        self.log(format_args!("removed the ACL {}", shown(acl)));
                    }
                }
                Ok::<_, Error>(wanted)
            };
            match round.await {
                Ok(wanted) => copied = wanted,
                Err(error) => {
                    self.warn(format_args!("ACLs are not copied: {error}"));
                    if error.may_pass() {
                        seen = 0;
                        self.sleep(STOPPED_FOR).await;
                    }
                }
            }
        }
    }

    fn copies(&self) -> Copies {
        let state = self.state.borrow();
        let routes = state.partitions.values().map(|it| it.borrow().route.clone());
        routes
            .filter(|it| !it.is_to_original)
            .map(|it| (it.target.clone(), it.source.clone()))
            .collect()
    }

    /// A sentence for each permission on these topics that only one cluster gives.
    pub(crate) async fn other_acls(&self, topics: &[Surveyed]) -> Result<Vec<String>, Error> {
        let (mut source, mut target) = self.clients();
        let (ours, theirs, mut lines) = (source.acls().await?, target.acls().await?, Vec::new());
        for topic in topics.iter().filter(|it| !it.is_to_original) {
            let allowed = |acls: &BTreeSet<Acl>, name: &str| -> BTreeSet<Acl> {
                let acls = acls.iter().filter(|acl| acl.permission == ALLOW && applies(acl, name));
                acls.map(|acl| on(&topic.name, acl)).collect()
            };
            let (ours, theirs) =
                (allowed(&ours, &topic.source.name), allowed(&theirs, &topic.name));
            for (cluster, has, lacks) in
                [(&self.config.source, &ours, &theirs), (&self.config.target, &theirs, &ours)]
            {
                let all = |acl: &Acl| Acl { operation: AclOperation::All.number(), ..acl.clone() };
                let only = has.difference(lacks).filter(|acl| !lacks.contains(&all(acl)));
                lines.extend(
                    only.map(|acl| format!("only {} has the ACL {}", cluster.alias, shown(acl))),
                );
            }
        }
        Ok(lines)
    }
}

/// The literal ACLs, as in MirrorMaker 2, and each DENY of a prefix or of `*` that limits one of them.
fn in_target(acls: &BTreeSet<Acl>, copies: &Copies) -> BTreeSet<Acl> {
    let is = |acl: &Acl, operation: AclOperation| acl.operation == operation.number();
    let (mut literal, mut broad) = (BTreeMap::<&str, Vec<&Acl>>::new(), Vec::new());
    for acl in acls.iter().filter(|acl| acl.resource_type == TOPIC) {
        if acl.pattern_type == LITERAL && acl.resource_name != "*" {
            literal.entry(&acl.resource_name).or_default().push(acl);
        } else if acl.permission == DENY {
            broad.push(acl);
        }
    }
    let mut wanted = BTreeSet::new();
    for (copy, topic) in copies {
        for mut acl in literal.get(&**topic).into_iter().flatten().map(|acl| on(copy, acl)) {
            if acl.permission == ALLOW {
                if is(&acl, AclOperation::Write) {
                    continue;
                }
                if is(&acl, AclOperation::All) {
                    acl.operation = AclOperation::Read.number();
                }
                let limits = broad.iter().filter(|deny| {
                    let principals = [&*deny.principal, &*acl.principal];
                    let implied =
                        [AclOperation::All, AclOperation::Describe, AclOperation::DescribeConfigs];
                    applies(deny, topic)
                        && (principals[0] == principals[1] || principals.contains(&EVERYBODY))
                        && (deny.operation == acl.operation
                            || implied.iter().any(|it| is(deny, *it)))
                });
                wanted.extend(limits.map(|deny| on(copy, deny)));
            }
            wanted.insert(acl);
        }
    }
    wanted
}

fn applies(acl: &Acl, topic: &str) -> bool {
    let name = &*acl.resource_name;
    acl.resource_type == TOPIC
        && if acl.pattern_type == LITERAL {
            [topic, "*"].contains(&name)
        } else {
            topic.starts_with(name)
        }
}

/// The same ACL for this topic alone.
fn on(topic: &str, acl: &Acl) -> Acl {
    Acl { resource_name: topic.to_owned(), pattern_type: LITERAL, ..acl.clone() }
}

fn shown(acl: &Acl) -> String {
    let operation = AclOperation::from_number(acl.operation)
        .map_or_else(|| acl.operation.to_string(), |it| format!("{it:?}"));
    let permission = if acl.permission == ALLOW { "ALLOW" } else { "DENY" };
    format!(
        "{permission} {} {operation} on {} from host {}",
        acl.principal, acl.resource_name, acl.host
    )
}

/// Creates those that are missing. No ALLOW is in force before each DENY is.
async fn create(
    target: &mut Cluster<impl Network>,
    wanted: &BTreeSet<Acl>,
    log: impl Fn(String),
) -> Result<(), Error> {
    if wanted.is_empty() {
        return Ok(());
    }
    let missing = wanted - &target.acls().await?;
    let (denying, allowing): (Vec<_>, Vec<_>) =
        missing.into_iter().partition(|acl| acl.permission == DENY);
    for acls in [denying, allowing].iter().filter(|acls| !acls.is_empty()) {
        target.create_acls(acls).await?;
        for acl in acls {
            log(format!("created the ACL {}", shown(acl)));
        }
    }
    Ok(())
}

async fn delete(target: &mut Cluster<impl Network>, acl: &Acl) -> Result<(), Error> {
    let filter = DeleteAclsFilter::default()
        .with_resource_type_filter(acl.resource_type)
        .with_resource_name_filter(Some(string(&acl.resource_name)))
        .with_pattern_type_filter(acl.pattern_type)
        .with_principal_filter(Some(string(&acl.principal)))
        .with_host_filter(Some(string(&acl.host)))
        .with_operation(acl.operation)
        .with_permission_type(acl.permission);
    let response =
        target.call_any(|_| DeleteAclsRequest::default().with_filters(vec![filter])).await?;
    let mut codes = response
        .filter_results
        .iter()
        .flat_map(|it| it.matching_acls.iter().map(|acl| acl.error_code).chain([it.error_code]));
    codes.try_for_each(|code| check(|| format!("removal of the ACL {}", shown(acl)), code, None))
}
