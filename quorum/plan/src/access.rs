//! Who may use a topic, and the ACLs that keep a copy as closed as its original.

use alloc::collections::BTreeSet;
use alloc::string::String;
use alloc::vec::Vec;
use core::fmt;
use flowstone_types::{AclOperation, AclPattern, AclPermission, AclResource};

const EVERYBODY: &str = "User:*";
const ANY_HOST: &str = "*";
/// No client has this principal.
const NOBODY: &str = "User:flowstone-nobody";

/// Whether an ACL for this resource applies to a topic. The numbers are Kafka's.
pub fn matches_topic(resource_type: i8, pattern_type: i8, resource: &str, topic: &str) -> bool {
    resource_type == AclResource::Topic.number()
        && if pattern_type == AclPattern::Prefixed.number() {
            topic.starts_with(resource)
        } else {
            resource == topic || resource == "*"
        }
}

/// An ACL without its resource.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct Rule {
    /// Kafka's number. DENY sorts before ALLOW.
    pub permission: i8,
    /// The principal.
    pub principal: String,
    /// Kafka's number.
    pub operation: i8,
    /// The client's address, or `*`.
    pub host: String,
}

impl Rule {
    fn new(permission: AclPermission, principal: &str, operation: AclOperation) -> Self {
        Self {
            permission: permission.number(),
            principal: principal.into(),
            operation: operation.number(),
            host: ANY_HOST.into(),
        }
    }

    /// A rule that decides no request. With it, a topic is not open to all for the lack of an ACL.
    pub fn placeholder() -> Self {
        Self::new(AclPermission::Deny, NOBODY, AclOperation::Read)
    }

    /// The rule that allows a principal everything.
    pub fn all_for(principal: &str) -> Self {
        Self::new(AclPermission::Allow, principal, AclOperation::All)
    }

    /// Whether its principal is the wildcard.
    pub fn is_for_everybody(&self) -> bool {
        self.principal == EVERYBODY
    }

    /// Whether one client may have the principals of both. A client is one user, and may be in any number of groups.
    pub fn may_share_client(&self, other: &Self) -> bool {
        let is_one_user = |it: &Self| it.principal.starts_with("User:") && !it.is_for_everybody();
        self.principal == other.principal || !(is_one_user(self) && is_one_user(other))
    }

    /// Whether it is an ALLOW.
    pub const fn allows(&self) -> bool {
        self.permission == AclPermission::Allow.number()
    }

    /// Whether it decides who gets the records.
    pub const fn is_about_reading(&self) -> bool {
        self.is(AclOperation::Read) || self.is(AclOperation::All)
    }

    const fn is(&self, operation: AclOperation) -> bool {
        self.operation == operation.number()
    }

    /// Whether it decides all that `other` decides. As in Kafka, the right to use a topic includes the right to describe it.
    fn includes(&self, other: &Self) -> bool {
        use AclOperation::{Alter, AlterConfigs, Delete, Describe, DescribeConfigs, Read, Write};
        let implies = (other.is(Describe)
            && [Read, Write, Delete, Alter].iter().any(|it| self.is(*it)))
            || (other.is(DescribeConfigs) && self.is(AlterConfigs));
        (self.principal == other.principal || self.is_for_everybody())
            && (self.host == other.host || self.host == ANY_HOST)
            && (self.operation == other.operation
                || self.is(AclOperation::All)
                || (self.allows() && implies))
    }

    /// Whether both may decide one request. A host may be a range, so hosts are not compared.
    fn overlaps(&self, other: &Self) -> bool {
        let is_all = |it: &Self| it.is(AclOperation::All);
        self.may_share_client(other)
            && (self.operation == other.operation || is_all(self) || is_all(other))
    }
}

impl fmt::Display for Rule {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} {} ", if self.allows() { "ALLOW" } else { "DENY" }, self.principal)?;
        match AclOperation::from_number(self.operation) {
            Some(operation) => write!(f, "{operation:?}")?,
            None => write!(f, "{}", self.operation)?,
        }
        write!(f, " from host {}", self.host)
    }
}

/// The literal, prefixed and wildcard ACLs that apply to one topic.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Access(pub BTreeSet<Rule>);

impl FromIterator<Rule> for Access {
    fn from_iter<T: IntoIterator<Item = Rule>>(rules: T) -> Self {
        Self(rules.into_iter().collect())
    }
}

impl Access {
    /// The same in a cluster that `is_open`: there, everybody may use a topic without ACLs.
    #[must_use]
    pub fn in_cluster(mut self, is_open: bool) -> Self {
        if is_open && self.0.is_empty() {
            self.0.insert(Rule::all_for(EVERYBODY));
        }
        self
    }

    /// Whether some client may not read the topic.
    pub fn refuses_readers(&self) -> bool {
        let mut denies = self.0.iter().filter(|it| !it.allows() && it.principal != NOBODY);
        !self.includes(&Rule::new(AclPermission::Allow, EVERYBODY, AclOperation::Read))
            || denies.any(Rule::is_about_reading)
    }

    /// Whether the rule would change nothing here.
    pub fn includes(&self, rule: &Rule) -> bool {
        self.0.iter().any(|it| it.permission == rule.permission && it.includes(rule))
    }

    /// Whether this DENY would take something that an ALLOW gives here.
    pub fn is_limited_by(&self, deny: &Rule) -> bool {
        !self.includes(deny) && self.0.iter().any(|it| it.allows() && it.overlaps(deny))
    }

    /// The rules that a copy of this topic must get, so that it refuses whom this topic refuses: each DENY.
    /// If the cluster `is_open` and no ALLOW applies to the copy, it needs each ALLOW too. Without any ACL everybody could
    /// read the copy, and with only a DENY nobody could write it.
    pub fn for_copy(&self, copy: &Self, is_open: bool) -> Vec<Rule> {
        let needs_allows = is_open && !copy.0.iter().any(Rule::allows);
        let wanted = self.0.iter().filter(|it| !it.allows() || needs_allows);
        wanted.filter(|it| !copy.includes(it)).cloned().collect()
    }

    /// Each rule that only one side has, whether `after` has it, and whether that gives a principal a new right.
    pub(crate) fn changes<'a>(
        &'a self,
        after: &'a Self,
    ) -> impl Iterator<Item = (&'a Rule, bool, bool)> {
        self.0.symmetric_difference(&after.0).map(move |rule| {
            let is_added = after.0.contains(rule);
            let is_denied = || after.0.iter().any(|it| !it.allows() && it.includes(rule));
            let exposes = if rule.allows() {
                is_added && !self.includes(rule) && !is_denied()
            } else {
                !is_added && rule.principal != NOBODY && after.is_limited_by(rule)
            };
            (rule, is_added, exposes)
        })
    }
}
