//! The ACLs of the cluster, indexed by principal.

use crate::client::Client;
use crate::names::{EVERY_NAME, Names};
use crate::super_users::SuperUsers;
use flowstone_metadata::records::AccessControlEntryRecord;
use flowstone_metadata::{AddressRange, Image, OrdMap, changed_acls};
use flowstone_types::{AclOperation, AclPattern, AclPermission, AclResource};
use std::collections::BTreeSet;
use std::net::IpAddr;
use std::sync::Arc;

/// An ACL for this principal applies to every client.
const EVERYONE: &str = "User:*";
/// An ACL for this host applies to every address.
const EVERY_HOST: &str = "*";

/// Kafka's `StandardAuthorizer` at one state of the ACLs. It is immutable and can be shared between threads.
#[derive(Clone, Debug)]
pub struct Authorizer {
    super_users: SuperUsers,
    allow_if_no_acl: bool,
    /// By principal, as `User:name`.
    grants: OrdMap<Arc<str>, Arc<ByResource<Grants>>>,
    /// The patterns of all ACLs, whoever they are for. Empty if `allow_if_no_acl` is off.
    protected: ByResource<()>,
}

/// One value for each resource type.
pub type ByResource<T> = [Names<T>; 6];

/// What ACLs say about one principal and one pattern.
pub type Grants = Arc<[Grant]>;

/// What ACLs say about one principal, one pattern and one host.
#[derive(Debug)]
pub struct Grant {
    host: Host,
    allowed: Operations,
    denied: Operations,
}

/// The addresses that an ACL is for.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Host {
    Every,
    One(IpAddr),
    Range(AddressRange),
    /// Kafka compares with addresses only, so an ACL for a host name applies to no client. It does protect the
    /// resource from `allow.everyone.if.no.acl.found`.
    None,
}

impl Host {
    fn of(acl: &AccessControlEntryRecord) -> Self {
        match acl.host.as_str() {
            EVERY_HOST => Self::Every,
            host if host.contains('/') => AddressRange::parse(host).map_or(Self::None, Self::Range),
            host => {
                host.parse().map_or(Self::None, |address: IpAddr| Self::One(address.to_canonical()))
            }
        }
    }
}

impl Host {
    fn has(self, address: IpAddr) -> bool {
        match self {
            Self::Every => true,
            Self::One(one) => one == address,
            Self::Range(range) => range.contains(address),
            Self::None => false,
        }
    }
}

impl Grant {
    /// The operations that are allowed and denied to a client at this address.
    pub fn for_address(&self, address: IpAddr) -> (Operations, Operations) {
        if self.host.has(address) { (self.allowed, self.denied) } else { Default::default() }
    }
}

/// A set of operations. An ACL for ALL sets every bit.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Operations(u16);

impl Operations {
    /// The operations that an ACL for `operation` names.
    const fn named_by(operation: AclOperation) -> Self {
        match operation {
            AclOperation::All => Self(u16::MAX),
            one => Self::only(one),
        }
    }

    /// This operation. Only an ACL for ALL has ALL itself.
    pub const fn only(operation: AclOperation) -> Self {
        Self(1 << operation.number())
    }

    /// The operations of which each allows `operation`. This does not apply to denials.
    pub const fn implying(operation: AclOperation) -> Self {
        use AclOperation as O;
        let own = Self::only(operation);
        match operation {
            O::Describe => own
                .and(Self::only(O::Read))
                .and(Self::only(O::Write))
                .and(Self::only(O::Delete))
                .and(Self::only(O::Alter)),
            O::DescribeConfigs => own.and(Self::only(O::AlterConfigs)),
            _ => own,
        }
    }

    /// The operations in either set.
    #[must_use]
    pub const fn and(self, other: Self) -> Self {
        Self(self.0 | other.0)
    }

    /// Whether an operation is in both sets.
    pub const fn meets(self, other: Self) -> bool {
        self.0 & other.0 != 0
    }
}

impl Authorizer {
    /// Indexes the ACLs of an image. `allow_if_no_acl` is `allow.everyone.if.no.acl.found`.
    ///
    /// Takes a few microseconds for each ACL, so build it once for all shards.
    pub fn new(super_users: SuperUsers, allow_if_no_acl: bool, image: &Image) -> Self {
        let protected = ByResource::default();
        let empty = Self { super_users, allow_if_no_acl, grants: OrdMap::new(), protected };
        empty.updated(&Image::default(), image)
    }

    /// The same settings with the ACLs of `after`. This one has those of `before`. Only the patterns whose ACLs have changed
    /// are indexed again.
    #[must_use]
    pub fn updated(&self, before: &Image, after: &Image) -> Self {
        let mut updated = self.clone();
        let mut indexed = BTreeSet::new();
        for acl in changed_acls(before, after) {
            if let Some(entry) = Entry::of(acl)
                && indexed.insert((acl.resources(), &acl.principal))
            {
                updated.index_pattern(acl, &entry, after);
            }
        }
        updated
    }

    /// Takes what `image` says about the pattern and the principal of one ACL.
    fn index_pattern(&mut self, acl: &AccessControlEntryRecord, entry: &Entry<'_>, image: &Image) {
        let Entry { resource, pattern, name, .. } = *entry;
        let principal = acl.principal.as_str();
        let entries = |of| image.acls.with_pattern(acl.resources(), of).filter_map(Entry::of);
        let mut grants = Vec::new();
        entries(Some(principal)).for_each(|entry| note(&mut grants, &entry));
        let grants = (!grants.is_empty()).then(|| Grants::from(grants));
        let patterns = Arc::make_mut(self.grants.entry(principal.into()).or_default());
        patterns[index(resource)].set(pattern, name, grants);
        if patterns.iter().all(Names::is_empty) {
            self.grants.remove(principal);
        }
        if self.allow_if_no_acl {
            self.protected[index(resource)].set(pattern, name, entries(None).next().map(drop));
        }
    }

    /// The client with this principal, written as `User:name`, at this address.
    pub fn client(&self, principal: &str, address: IpAddr) -> Client<'_> {
        Client {
            authorizer: self,
            super_user: self.is_super_user(principal),
            grants: [principal, EVERYONE].map(|of| self.grants_of(of)),
            further: &[],
            address: address.to_canonical(),
        }
    }

    pub(crate) fn is_super_user(&self, principal: &str) -> bool {
        self.super_users.contains(principal)
    }

    pub(crate) fn grants_of(&self, principal: &str) -> Option<&ByResource<Grants>> {
        self.grants.get(principal).map(|grants| &**grants)
    }

    /// Whether a resource is open to everyone, because no ACL is for it and the settings allow that.
    pub(crate) fn is_open(&self, resource: AclResource, name: &str) -> bool {
        let protected = &self.protected[index(resource)];
        self.allow_if_no_acl && protected.matching(name).next().is_none()
    }
}

/// The ACL of an image that denies this, for the log. It reads all ACLs.
pub fn denying_acl<'a>(
    image: &'a Image,
    (principal, address): (&str, IpAddr),
    (operation, resource, name): (AclOperation, AclResource, &str),
) -> Option<&'a AccessControlEntryRecord> {
    let denies = |acl: &&AccessControlEntryRecord| {
        let Some(entry) = Entry::of(acl) else { return false };
        let is_meant = match entry.pattern {
            AclPattern::Literal => entry.name == name || entry.name == EVERY_NAME,
            AclPattern::Prefixed => name.starts_with(entry.name),
        };
        let is_of_client = acl.principal == principal || acl.principal == EVERYONE;
        (entry.permission, entry.resource) == (AclPermission::Deny, resource)
            && entry.operations.meets(Operations::only(operation))
            && is_meant
            && is_of_client
            && entry.host.has(address.to_canonical())
    };
    image.acls.values().map(|acl| &**acl).find(denies)
}

fn note(grants: &mut Vec<Grant>, entry: &Entry<'_>) {
    let host = entry.host;
    let at = grants.iter().position(|grant| grant.host == host).unwrap_or_else(|| {
        grants.push(Grant { host, allowed: Operations::default(), denied: Operations::default() });
        grants.len() - 1
    });
    let set = match entry.permission {
        AclPermission::Allow => &mut grants[at].allowed,
        AclPermission::Deny => &mut grants[at].denied,
    };
    *set = set.and(entry.operations);
}

/// The place of a resource type in [`ByResource`].
pub const fn index(resource: AclResource) -> usize {
    match resource {
        AclResource::Topic => 0,
        AclResource::Group => 1,
        AclResource::Cluster => 2,
        AclResource::TransactionalId => 3,
        AclResource::DelegationToken => 4,
        AclResource::User => 5,
    }
}

/// The fields of an ACL.
struct Entry<'a> {
    resource: AclResource,
    pattern: AclPattern,
    name: &'a str,
    host: Host,
    permission: AclPermission,
    operations: Operations,
}

impl<'a> Entry<'a> {
    /// `None` if a number is unknown. The controller stores no such ACL, and a node does not join a cluster whose
    /// `metadata.version` it does not know.
    fn of(acl: &'a AccessControlEntryRecord) -> Option<Self> {
        Some(Self {
            resource: AclResource::from_number(acl.resource_type)?,
            pattern: AclPattern::from_number(acl.pattern_type)?,
            name: &acl.resource_name,
            host: Host::of(acl),
            permission: AclPermission::from_number(acl.permission_type)?,
            operations: Operations::named_by(AclOperation::from_number(acl.operation)?),
        })
    }
}
