//! Random ACLs: the index gives the same answers as a walk over all ACLs, which states the rules of Kafka's
//! `StandardAuthorizerData` and `Authorizer.authorizeByResourceType` one by one.
//! `PROPTEST_CASES` and `PROPTEST_RNG_SEED` repeat and extend a run.

use flowstone_access::{Authorizer, SuperUsers};
use flowstone_metadata::Image;
use flowstone_metadata::records::AccessControlEntryRecord;
use flowstone_types::{AclOperation as O, AclPattern, AclPermission, AclResource as R, Uuid};
use proptest::collection::vec;
use proptest::prelude::*;
use proptest::sample::select;
use std::sync::Arc;

/// No ACL is for the last one.
const RESOURCES: [R; 3] = [R::Topic, R::Group, R::Cluster];
const PRINCIPALS: [&str; 3] = ["User:a", "User:b", "Group:a"];
const ADDRESSES: [&str; 2] = ["10.0.0.1", "0:0:0:0:0:0:0:1"];

#[derive(Clone, Debug)]
struct Acl {
    resource: R,
    name: String,
    pattern: AclPattern,
    principal: &'static str,
    host: &'static str,
    operation: O,
    permission: AclPermission,
}

/// Few letters, so that names are often equal or prefixes of each other.
const NAMES: &str = "[ab]{1,5}|\\*|\\*a";

fn any_operation() -> impl Strategy<Value = O> {
    (2..16_i8).prop_map(|number| O::from_number(number).unwrap())
}

prop_compose! {
    fn any_acl()(
        resource in select(&RESOURCES[..2]),
        name in NAMES,
        pattern in select(vec![AclPattern::Literal, AclPattern::Prefixed]),
        principal in select(vec!["User:a", "User:b", "Group:a", "User:*", "Group:*"]),
        host in select(vec!["*", "*", ADDRESSES[0], ADDRESSES[1], "localhost"]),
        operation in any_operation(),
        permission in select(vec![AclPermission::Allow, AclPermission::Allow, AclPermission::Deny]),
    ) -> Acl {
        Acl { resource, name, pattern, principal, host, operation, permission }
    }
}

impl Acl {
    fn is_for(&self, resource: R, name: &str) -> bool {
        self.resource == resource
            && match self.pattern {
                AclPattern::Literal => self.name == name || self.name == "*",
                AclPattern::Prefixed => name.starts_with(&self.name),
            }
    }

    fn is_about(&self, principal: &str, address: &str) -> bool {
        [principal, "User:*"].contains(&self.principal) && [address, "*"].contains(&self.host)
    }

    fn names(&self, operation: O) -> bool {
        self.operation == operation || self.operation == O::All
    }

    fn allows(&self, operation: O) -> bool {
        let implied = match operation {
            O::Describe => [O::Read, O::Write, O::Delete, O::Alter].contains(&self.operation),
            O::DescribeConfigs => self.operation == O::AlterConfigs,
            _ => false,
        };
        self.permission == AclPermission::Allow && (implied || self.names(operation))
    }

    fn denies(&self, operation: O) -> bool {
        self.permission == AclPermission::Deny && self.names(operation)
    }
}

/// `mine` are the ACLs about the client.
fn may(acls: &[Acl], mine: &[&Acl], open: bool, operation: O, resource: R, name: &str) -> bool {
    if !acls.iter().any(|acl| acl.is_for(resource, name)) {
        return open;
    }
    let mut mine = mine.iter().filter(|acl| acl.is_for(resource, name));
    !mine.clone().any(|acl| acl.denies(operation)) && mine.any(|acl| acl.allows(operation))
}

fn may_on_any(acls: &[Acl], mine: &[&Acl], open: bool, operation: O, resource: R) -> bool {
    if may(acls, mine, open, operation, resource, "hardcode") {
        return true;
    }
    let mine = mine.iter().filter(|acl| acl.resource == resource && acl.names(operation));
    let (allow, deny): (Vec<&Acl>, Vec<&Acl>) =
        mine.partition(|acl| acl.permission == AclPermission::Allow);
    let is_every = |acl: &&Acl| acl.pattern == AclPattern::Literal && acl.name == "*";
    if deny.iter().any(is_every) {
        return false;
    }
    let is_denied = |allowed: &Acl| {
        deny.iter().any(|acl| match acl.pattern {
            AclPattern::Literal => allowed.pattern == acl.pattern && allowed.name == acl.name,
            AclPattern::Prefixed => allowed.name.starts_with(&acl.name),
        })
    };
    allow.iter().any(|acl| is_every(acl) || !is_denied(acl))
}

fn image(acls: &[Acl]) -> Image {
    let mut image = Image::default();
    for (id, acl) in (1..).zip(acls) {
        let record = AccessControlEntryRecord {
            id: Uuid(id),
            resource_type: acl.resource.number(),
            resource_name: acl.name.as_str().into(),
            pattern_type: acl.pattern.number(),
            principal: acl.principal.into(),
            host: acl.host.into(),
            operation: acl.operation.number(),
            permission_type: acl.permission.number(),
            ..Default::default()
        };
        image.acls.insert(record.id, Arc::new(record));
    }
    image
}

proptest! {
    #[test]
    fn the_index_answers_as_a_walk_over_all_acls(
        before in vec(any_acl(), 0..25),
        acls in vec(any_acl(), 0..25),
        open in any::<bool>(),
        names in vec(NAMES, 10),
        operations in vec(any_operation(), 5),
    ) {
        let (before, after) = (image(&before), image(&acls));
        let authorizer = Authorizer::new(SuperUsers::default(), open, &before);
        let authorizer = authorizer.updated(&before, &after);
        for (principal, address) in PRINCIPALS.iter().flat_map(|one| ADDRESSES.map(|at| (*one, at))) {
            let client = authorizer.client(principal, address.parse().unwrap());
            let mine: Vec<&Acl> = acls.iter().filter(|acl| acl.is_about(principal, address)).collect();
            for resource in &RESOURCES {
                for operation in &operations {
                    let asked = format!("{principal} from {address}: {operation:?} {resource:?}");
                    for name in &names {
                        let wanted = may(&acls, &mine, open, *operation, *resource, name);
                        let verdict = client.may(*operation, *resource, name);
                        prop_assert_eq!(verdict.allows(), wanted, "{} {}: {:?}", asked, name, verdict);
                    }
                    let wanted = may_on_any(&acls, &mine, open, *operation, *resource);
                    let any = client.may_on_any(*operation, *resource);
                    prop_assert_eq!(any, wanted, "{}, any", asked);
                }
            }
        }
    }
}
