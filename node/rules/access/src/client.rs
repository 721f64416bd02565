//! What one client may do.

use crate::authorizer::{Authorizer, ByResource, Grant, Grants, Operations, index};
use flowstone_types::{AclOperation, AclResource};
use std::net::IpAddr;

/// A client, as the ACLs see it. Cheap to make: two lookups.
#[derive(Clone, Copy, Debug)]
pub struct Client<'a> {
    pub(crate) authorizer: &'a Authorizer,
    pub(crate) super_user: bool,
    /// The ACLs for its principal, and those for `User:*`.
    pub(crate) grants: [Option<&'a ByResource<Grants>>; 2],
    /// Its further principals.
    pub(crate) further: &'a [String],
    pub(crate) address: IpAddr,
}

/// The answer to a question, with the reason for the log.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Verdict {
    /// Allowed: the principal is in `super.users`.
    SuperUser,
    /// Allowed by an ACL.
    AllowedByAcl,
    /// Allowed: no ACL is for the resource, and `allow.everyone.if.no.acl.found` is on.
    AllowedWithoutAcl,
    /// Denied by an ACL. ACLs that allow the operation do not matter.
    DeniedByAcl,
    /// Denied: no ACL allows it.
    NotAllowed,
}

impl Verdict {
    /// Whether the client may do it.
    pub const fn allows(self) -> bool {
        match self {
            Self::SuperUser | Self::AllowedByAcl | Self::AllowedWithoutAcl => true,
            Self::DeniedByAcl | Self::NotAllowed => false,
        }
    }
}

impl<'a> Client<'a> {
    /// The same client with further principals. What an ACL allows to one of its principals is allowed, unless an ACL denies it
    /// to one of them. It is a super user if one of them is.
    #[must_use]
    pub fn with_principals(self, further: &'a [String]) -> Self {
        let is_super = |principal: &String| self.authorizer.is_super_user(principal);
        Self { super_user: self.super_user || further.iter().any(is_super), further, ..self }
    }

    /// Whether `super.users` names it.
    pub fn is_super_user(&self) -> bool {
        self.super_user
    }

    /// The ACLs for all its principals.
    fn all_grants(&self) -> impl Iterator<Item = &'a ByResource<Grants>> {
        let further = self.further.iter().filter_map(|of| self.authorizer.grants_of(of));
        self.grants.into_iter().flatten().chain(further)
    }

    /// Whether the client may do `operation` on the resource. The cluster's name is `kafka-cluster`.
    pub fn may(&self, operation: AclOperation, resource: AclResource, name: &str) -> Verdict {
        if self.super_user {
            return Verdict::SuperUser;
        }
        let (allowed, denied) = self.operations(resource, name);
        self.judge(operation, resource, name, allowed, denied)
    }

    /// The operations that the client may do on the resource, as in the `authorized_operations` fields (KIP-430):
    /// a bit for each operation's number.
    pub fn authorized_operations(&self, resource: AclResource, name: &str) -> i32 {
        let (allowed, denied) = self.operations(resource, name);
        let may = |operation: &&AclOperation| {
            self.super_user || self.judge(**operation, resource, name, allowed, denied).allows()
        };
        let bits =
            resource.operations().iter().filter(may).map(|operation| 1 << operation.number());
        bits.fold(0, |all, bit| all | bit)
    }

    /// Whether the client may do `operation` on at least one resource of this type. The rules are those of Kafka's
    /// `Authorizer.authorizeByResourceType`: an operation that implies this one does not count.
    pub fn may_on_any(&self, operation: AclOperation, resource: AclResource) -> bool {
        // Kafka asks for this name first. It decides for super users and without ACLs.
        if self.may(operation, resource, "hardcode").allows() {
            return true;
        }
        let named = Operations::only(operation);
        let allows = |grants: &Grants| self.sum(grants.iter()).0.meets(named);
        let denies = |grants: &Grants| self.sum(grants.iter()).1.meets(named);
        let all = || self.all_grants().map(|grants| &grants[index(resource)]);
        if all().any(|names| names.every.as_ref().is_some_and(denies)) {
            return false;
        }
        if all().any(|names| names.every.as_ref().is_some_and(allows)) {
            return true;
        }
        let denied_by_prefix = |name: &str| all().any(|names| names.prefixes_of(name).any(denies));
        let denied_by_name =
            |name: &str| all().any(|names| names.literal(name).is_some_and(denies));
        all().any(|names| {
            let mut literals = names.literals().filter(|(_, grants)| allows(grants));
            let mut prefixes = names.prefixes().filter(|(_, grants)| allows(grants));
            literals.any(|(name, _)| !denied_by_name(name) && !denied_by_prefix(name))
                || prefixes.any(|(name, _)| !denied_by_prefix(name))
        })
    }

    /// The operations that ACLs allow and deny.
    fn operations(&self, resource: AclResource, name: &str) -> (Operations, Operations) {
        let names = self.all_grants().map(|grants| &grants[index(resource)]);
        self.sum(names.flat_map(|names| names.matching(name)).flat_map(|it| it.iter()))
    }

    fn sum<'g>(&self, grants: impl Iterator<Item = &'g Grant>) -> (Operations, Operations) {
        grants.map(|grant| grant.for_address(self.address)).fold(
            Default::default(),
            |(allowed, denied): (Operations, Operations), grant| {
                (allowed.and(grant.0), denied.and(grant.1))
            },
        )
    }

    fn judge(
        &self,
        operation: AclOperation,
        resource: AclResource,
        name: &str,
        allowed: Operations,
        denied: Operations,
    ) -> Verdict {
        if denied.meets(Operations::only(operation)) {
            Verdict::DeniedByAcl
        } else if allowed.meets(Operations::implying(operation)) {
            Verdict::AllowedByAcl
        } else if self.authorizer.is_open(resource, name) {
            Verdict::AllowedWithoutAcl
        } else {
            Verdict::NotAllowed
        }
    }
}
