//! What the client of one request may do.
//!
//! Handlers ask for each resource that a request names. Each denial is counted, and is a line in the log. Without an
//! authorizer, every client may do everything. Where a policy decides, the questions must have been foreseen
//! (`Handler::questions` in the broker).

use crate::identity::Identity;
use crate::policy::decisions::Decisions;
use crate::state::Security;
use flowstone_access::{self as access, Question, Verdict, denying_acl};
use flowstone_audit::constant;
use flowstone_base::cluster_view::ClusterView;
use flowstone_base::refusal::Refusal;
use flowstone_metadata::records::AccessControlEntryRecord;
use flowstone_runtime::now;
use flowstone_types::{AclOperation, AclPattern, AclPermission, AclResource, PartitionId, Uuid};
use flowstone_wire::ErrorCode;
use std::sync::Arc;
use tracing::info;

/// A longer name of a resource is cut in the log.
const SHOWN_CHARACTERS_MAX: usize = 300;

/// Answers for the client of one request.
pub struct Permissions<'a> {
    view: &'a ClusterView,
    client: &'a Identity,
    /// The name of its API, for the log.
    api: &'static str,
    security: &'a Security,
}

impl<'a> Permissions<'a> {
    /// For a request of this client to `api`.
    #[inline]
    pub fn new(
        view: &'a ClusterView,
        client: &'a Identity,
        api: &'static str,
        security: &'a Security,
    ) -> Self {
        if security.policy.get().is_some() {
            client.remembered.borrow_mut().begin(now());
        }
        Self { view, client, api, security }
    }

    /// Whether the policy decides for this client, so that questions must be foreseen.
    #[inline]
    pub fn needs_foresight(&self) -> bool {
        self.policy().is_some()
    }

    /// Has the policy answer these questions. Returns whether one of them was new. Without a policy, it does nothing.
    pub async fn foresee<'q>(&self, questions: impl IntoIterator<Item = Question<'q>>) -> bool {
        let Some(policy) = self.policy() else { return false };
        let new: Vec<_> =
            questions.into_iter().filter(|it| self.remembered(*it).is_none()).collect();
        if !new.is_empty() {
            Box::pin(policy.answer(self.client, &new)).await;
        }
        !new.is_empty()
    }

    /// Grows when what the client was allowed must be asked again, although the ACLs are the same.
    #[inline]
    pub fn generation(&self) -> u64 {
        self.client.remembered.borrow().generation
    }

    /// Whether the client may do everything: there is no authorizer, or the client is a super user.
    pub fn allows_everything(&self) -> bool {
        self.ask(|client| !client.is_super_user()) != Some(true)
    }

    /// The answer to a question. A denial is not logged.
    pub fn answer(&self, question: Question<'_>) -> bool {
        if self.needs_foresight() {
            return self.remembered(question) == Some(true);
        }
        let Question { operation, resource, name } = question;
        let ask = |client: &access::Client<'_>| match name {
            Some(name) => client.may(operation, resource, name).allows(),
            None => client.may_on_any(operation, resource),
        };
        self.ask(ask).unwrap_or(true)
    }

    /// Refuses what the client may not do. `None` needs no permission.
    pub fn require(&self, question: Option<Question<'_>>) -> Result<(), Refusal> {
        question
            .map_or(Ok(()), |it| self.check(it.operation, it.resource, it.name.unwrap_or_default()))
    }

    /// Whether the client may do this. It has asked for it, so a denial is logged.
    pub fn may(&self, operation: AclOperation, resource: AclResource, name: &str) -> bool {
        let allows = self.allows(operation, resource, name);
        if !allows {
            self.denied(operation, resource, name);
        }
        allows
    }

    /// The same, without a log line. For what is only left out of a response, or allowed by another permission.
    pub fn allows(&self, operation: AclOperation, resource: AclResource, name: &str) -> bool {
        self.answer(Question::new(operation, resource, name))
    }

    /// Refuses what the client may not do.
    pub fn check(
        &self,
        operation: AclOperation,
        resource: AclResource,
        name: &str,
    ) -> Result<(), Refusal> {
        if self.may(operation, resource, name) {
            return Ok(());
        }
        let code = match resource {
            AclResource::Topic => ErrorCode::TopicAuthorizationFailed,
            AclResource::Group => ErrorCode::GroupAuthorizationFailed,
            AclResource::Cluster => ErrorCode::ClusterAuthorizationFailed,
            AclResource::TransactionalId => ErrorCode::TransactionalIdAuthorizationFailed,
            AclResource::DelegationToken | AclResource::User => {
                ErrorCode::DelegationTokenAuthorizationFailed
            }
        };
        Err(code.into())
    }

    /// Refuses what the client may not do with the cluster.
    pub fn check_cluster(&self, operation: AclOperation) -> Result<(), Refusal> {
        self.require(Some(Question::cluster(operation)))
    }

    /// Whether the client may do this with the cluster. A denial is not logged.
    pub fn allows_cluster(&self, operation: AclOperation) -> bool {
        self.answer(Question::cluster(operation))
    }

    /// Whether the client may do this with at least one resource of the type. A denial is not logged.
    pub fn allows_any(&self, operation: AclOperation, resource: AclResource) -> bool {
        self.answer(Question::any(operation, resource))
    }

    /// The `authorized_operations` of a resource, as a bit set (KIP-430). Without an authorizer, these are all operations
    /// that the resource has.
    pub fn operations(&self, resource: AclResource, name: &str) -> i32 {
        let by_acls = || self.ask(|client| client.authorized_operations(resource, name));
        (!self.needs_foresight()).then(by_acls).flatten().unwrap_or_else(|| {
            let allowed =
                resource.operations().iter().filter(|it| self.allows(**it, resource, name));
            allowed.fold(0, |bits, one| bits | 1 << one.number())
        })
    }

    /// The same for the cluster. Nothing, if the client may not describe it.
    pub fn cluster_operations(&self) -> i32 {
        let describe = Question::cluster(AclOperation::Describe);
        match self.require(Some(describe)) {
            Ok(()) => self.operations(describe.resource, describe.name.unwrap_or_default()),
            Err(_) => 0,
        }
    }

    /// Finds a partition that a request names by topic id or by name, if the client may do `operation` on its topic.
    /// Whether a topic exists is told only to clients that may.
    pub fn partition(
        &self,
        operation: AclOperation,
        name: &str,
        id: Uuid,
        index: i32,
    ) -> Result<PartitionId, Refusal> {
        if self.security.acls_state().is_some() {
            if id.is_zero() {
                self.check(operation, AclResource::Topic, name)?;
            } else if let Some(name) = self.view.topic_name(id) {
                let question = Question::new(operation, AclResource::Topic, &name);
                if self.needs_foresight() && self.remembered(question).is_none() {
                    return Err(ErrorCode::UnknownTopicId.into()); // It is newer than the request. The client asks again.
                }
                self.check(operation, AclResource::Topic, &name)?;
            }
        }
        self.accessed(operation, name, id, index)
    }

    /// Finds a partition for a client that may access it, such as a follower, and notes the access in the audit log.
    pub fn accessed(
        &self,
        operation: AclOperation,
        name: &str,
        id: Uuid,
        index: i32,
    ) -> Result<PartitionId, Refusal> {
        let found = self.view.resolve(name, id, index)?;
        let audit = &self.security.audit;
        if audit.round().is_some()
            && let Some(name) = self.view.topic_name(found.topic)
        {
            audit.access(self.client, self.api, operation, (found.topic, &name));
        }
        Ok(found)
    }

    /// Identifies what the connection may remember: the state of the ACLs, of the policy's answers, and the interval of the audit log. All
    /// numbers only grow. `None` if nothing depends on the client.
    fn state(&self) -> Option<u64> {
        let acls = self.security.acls_state();
        let round = self.security.audit.round();
        acls.or(round)?;
        Some(acls.unwrap_or(0) + round.unwrap_or(0) + self.generation())
    }

    /// The same for a producer. The connection remembers the topics that it may write to, until the ACLs change or the audit log
    /// needs another line.
    pub fn partition_to_write(
        &self,
        name: &str,
        id: Uuid,
        index: i32,
    ) -> Result<PartitionId, Refusal> {
        let Some(state) = self.state() else { return self.view.resolve(name, id, index) };
        let writable = &self.client.writable;
        let found = self.view.resolve(name, id, index);
        if found.as_ref().is_ok_and(|found| writable.has(state, found.topic)) {
            return found;
        }
        let found = self.partition(AclOperation::Write, name, id, index)?;
        writable.add(state, found.topic);
        Ok(found)
    }

    /// Whether a policy sees the client's claims, or an ACL denies something to one of the principals that they give.
    pub fn is_restricted_by_claims(&self) -> bool {
        let further = self.further_principals();
        let restricts = |acl: &Arc<AccessControlEntryRecord>| {
            acl.permission_type == AclPermission::Deny.number() && further.contains(&acl.principal)
        };
        let is_denied = || self.security.with_acls(|acls| acls.image.acls.values().any(restricts));
        self.client.claims().is_some()
            && self.ask(|client| !client.is_super_user()) == Some(true)
            && (self.security.policy.get().is_some()
                || (!further.is_empty() && is_denied() == Some(true)))
    }

    /// The policy, unless the client is a super user.
    fn policy(&self) -> Option<&'a Decisions> {
        let policy = self.security.policy.get()?;
        self.ask(|client| (!client.is_super_user()).then_some(policy))?
    }

    fn remembered(&self, question: Question<'_>) -> Option<bool> {
        self.client.remembered.borrow().answers.get(question)
    }

    /// The principals that the claims of the client's token give.
    fn further_principals(&self) -> &'a [String] {
        let Some(claims) = self.client.claims() else { return &[] };
        let find = || claims.principals(self.view.config().settings.claim_principals());
        self.client.principals.get_or_init(find)
    }

    fn ask<T>(&self, ask: impl FnOnce(&access::Client<'_>) -> T) -> Option<T> {
        let Identity { principal, address, .. } = self.client;
        self.security.with_acls(|acls| {
            let client = acls.authorizer.client(principal, address.ip());
            ask(&client.with_principals(self.further_principals()))
        })
    }

    /// Why this is denied, for the log.
    fn denying_rule(&self, asked: (AclOperation, AclResource, &str)) -> String {
        let (operation, resource, name) = asked;
        if self.needs_foresight() {
            let answer = self.remembered(Question::new(operation, resource, name));
            return if answer.is_some() { "Policy" } else { "PolicyWasNotAsked" }.to_owned();
        }
        // To find the ACL takes long if there are many. So only one principal is looked for.
        let host = self.client.address.ip();
        let rule = self.security.with_acls(|acls| {
            let further = self.further_principals().iter().map(String::as_str);
            let is_denied = |principal: &&str| {
                let client = acls.authorizer.client(principal, host);
                client.may(operation, resource, name) == Verdict::DeniedByAcl
            };
            let denied = std::iter::once(&*self.client.principal).chain(further).find(is_denied)?;
            denying_acl(&acls.image, (denied, host), asked).map(matching)
        });
        rule.flatten().unwrap_or_else(|| "DefaultDeny".to_owned())
    }

    /// Counts a denial, and logs it as Kafka's authorizer does.
    fn denied(&self, operation: AclOperation, resource: AclResource, name: &str) {
        self.security.denials.rate.note(now());
        self.security.audit.denied(self.client, self.api, (operation, resource, name));
        self.security.denials.log.line(|left_out| {
            let Identity { principal, address, .. } = self.client;
            let host = address.ip();
            let api = self.api;
            let rule = self.denying_rule((operation, resource, name));
            let principal = shown(principal);
            let name = shown(name);
            let operation = constant(operation);
            info!(
                left_out,
                "Principal = {principal} is Denied operation = {operation} from host = {host} on resource = \
                 {resource:?}:LITERAL:{name} for request = {api} with resourceRefCount = 1 based on rule {rule}"
            );
        });
    }
}

impl Drop for Permissions<'_> {
    fn drop(&mut self) {
        self.client.remembered.borrow_mut().trim();
    }
}

/// An ACL, as Kafka's log has it.
fn matching(acl: &AccessControlEntryRecord) -> String {
    let named = |name: Option<String>| name.unwrap_or_default();
    format!(
        "MatchingAcl(acl=StandardAcl[resourceType={}, resourceName={}, patternType={}, principal={}, host={}, \
         operation={}, permissionType={}])",
        named(AclResource::from_number(acl.resource_type).map(constant)),
        shown(&acl.resource_name),
        named(AclPattern::from_number(acl.pattern_type).map(constant)),
        shown(&acl.principal),
        shown(&acl.host),
        named(AclOperation::from_number(acl.operation).map(constant)),
        named(AclPermission::from_number(acl.permission_type).map(constant)),
    )
}

/// A text of a client, without line ends and other control characters.
fn shown(text: &str) -> String {
    text.chars().take(SHOWN_CHARACTERS_MAX).flat_map(char::escape_debug).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_idle_connection_keeps_no_long_names() {
        let config = flowstone_config::Config::dev("data", 9092, &[]).unwrap().config;
        let view = ClusterView::new(&config);
        let security = Security::new(&config);
        let client = Identity::new(([127, 0, 0, 1], 1).into(), "PLAINTEXT", false);
        for (bytes, is_kept) in [(249, true), (1 << 20, false)] {
            let name = "t".repeat(bytes);
            let question = Question::new(AclOperation::Write, AclResource::Topic, &name);
            let permissions = Permissions::new(&view, &client, "Produce", &security);
            client.remembered.borrow_mut().answers.set(question, false);
            drop(permissions);
            assert_eq!(client.remembered.borrow().answers.get(question).is_some(), is_kept);
        }
    }

    #[test]
    fn acls_are_shown_as_kafka_shows_them() {
        let acl = AccessControlEntryRecord {
            resource_type: AclResource::TransactionalId.number(),
            resource_name: "a\nb".to_owned(),
            pattern_type: AclPattern::Literal.number(),
            principal: "User:x".to_owned(),
            host: "*".to_owned(),
            operation: AclOperation::IdempotentWrite.number(),
            permission_type: AclPermission::Deny.number(),
            ..AccessControlEntryRecord::default()
        };
        let want = "MatchingAcl(acl=StandardAcl[resourceType=TRANSACTIONAL_ID, resourceName=a\\nb, \
                    patternType=LITERAL, principal=User:x, host=*, operation=IDEMPOTENT_WRITE, permissionType=DENY])";
        assert_eq!(matching(&acl), want);
    }
}
