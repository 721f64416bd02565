//! Finds the mirror's principal in a target with `allow.everyone.if.no.acl.found`.
//!
//! No request tells a client its principal, and the target's rules may change the name in its credentials. So the mirror
//! allows each likely principal another operation on a topic that does not exist, and asks which operations it has there.

use flowstone_client::{Acl, Cluster, Error, Network, check};
use flowstone_plan::Rule;
use flowstone_types::AclOperation::{self, Alter, AlterConfigs, Delete, Read, Write};
use flowstone_wire::ErrorCode;

use crate::acls::delete;
use crate::flow::Flow;
use crate::rights::{Operations, operations_on};

/// One for each principal that is tried. None of them includes another, or `AlterConfigs`.
const TRIED: [AclOperation; 4] = [Read, Write, Delete, Alter];
/// The topic of the trial begins with so many bytes of the copy's name, so no prefixed ACL applies to it either.
const NAME_BYTES_MAX: usize = 200;

/// What the mirror needs on a copy that gets its first ACL.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) enum Principal {
    /// Nothing: it is a super user, or has no rights there anyway.
    Unaffected,
    /// An ALLOW for this principal.
    Named(String),
    /// An ALLOW for a principal that it has not found.
    Unknown,
}

impl<N: Network + Clone> Flow<N> {
    /// `copy` has no ACL. A process makes the trial once.
    pub(crate) async fn own_principal(
        &self,
        target: &mut Cluster<N>,
        copy: &str,
    ) -> Result<Principal, Error> {
        match operations_on(target, copy).await {
            Ok(Some(operations)) if operations.has(Write) => {}
            Ok(None) => return Ok(Principal::Unknown),
            Err(error) if !error.is(ErrorCode::TopicAuthorizationFailed) => return Err(error),
            Ok(Some(_)) | Err(_) => return Ok(Principal::Unaffected),
        }
        if let Some(known) = self.principal.borrow().clone() {
            return Ok(known);
        }
        let likely = self.target.likely_principals().await;
        let rank = self.share.get().map_or(0, |it| it.rank);
        let start = copy.get(..NAME_BYTES_MAX).unwrap_or(copy);
        let topic = format!("{start}-mm2-trial-{}-{rank}", self.host.wall_clock().0);
        let allows = likely.iter().zip(TRIED).map(|(principal, operation)| Rule {
            operation: operation.number(),
            ..Rule::all_for(principal)
        });
        let rules = allows.chain([Rule::placeholder()]);
        let acls: Vec<Acl> = rules.map(|rule| Acl::on(&topic, rule)).collect();
        target.create_acls(&acls).await?;
        let ask = async |target: &mut Cluster<N>| {
            // Both requests go to one broker, which may get the ACLs later than the controller.
            let known = target.acls_if_enabled(Some(&topic)).await?.unwrap_or_default();
            let is_late = acls.iter().any(|it| !known.contains(it));
            let code = if is_late { ErrorCode::RequestTimedOut } else { ErrorCode::None };
            check(|| format!("ACLs of {topic}"), code as i16, None)?;
            match operations_on(target, &topic).await {
                Err(error) if error.is(ErrorCode::TopicAuthorizationFailed) => Ok(None),
                operations => operations,
            }
        };
        let operations = target.retry(target.timeout, ask).await;
        for acl in &acls {
            delete(target, acl).await?;
        }
        let found = operations?.map_or(Principal::Unknown, |it| principal_with(it, likely));
        self.principal.replace(Some(found.clone()));
        Ok(found)
    }
}

fn principal_with(operations: Operations, likely: Vec<String>) -> Principal {
    if operations.has(AlterConfigs) {
        return Principal::Unaffected;
    }
    let own = likely.into_iter().zip(TRIED).find(|(_, operation)| operations.has(*operation));
    own.map_or(Principal::Unknown, |(principal, _)| Principal::Named(principal))
}
