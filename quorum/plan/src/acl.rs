//! An ACL, as clients read and create it.

use alloc::string::String;
use core::fmt;
use flowstone_types::{AclPattern, AclResource};
use serde::{Deserialize, Serialize};

use crate::{Access, Resource, Rule, matches_topic};

/// An ACL, with Kafka's numbers. A backup's manifest stores it with these names.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
pub struct Acl {
    /// The type of the resource.
    pub resource_type: i8,
    /// The name of the resource, or its prefix.
    pub resource_name: String,
    /// Literal or prefixed.
    pub pattern_type: i8,
    /// The principal.
    pub principal: String,
    /// The client's address.
    pub host: String,
    /// The operation.
    pub operation: i8,
    /// Allow or deny.
    pub permission: i8,
}

impl Acl {
    /// The rule for the literal name of a topic.
    pub fn on(topic: &str, Rule { permission, principal, operation, host }: Rule) -> Self {
        Self {
            resource_type: AclResource::Topic.number(),
            resource_name: topic.into(),
            pattern_type: AclPattern::Literal.number(),
            principal,
            host,
            operation,
            permission,
        }
    }

    /// It without its resource.
    pub fn rule(&self) -> Rule {
        let Self { permission, principal, operation, host, .. } = self.clone();
        Rule { permission, principal, operation, host }
    }

    /// What it is for.
    pub fn resource(&self) -> Resource {
        let Self { resource_type, pattern_type, .. } = *self;
        Resource { resource_type, pattern_type, name: self.resource_name.clone() }
    }

    /// Whether its literal name, its prefix or the wildcard matches this topic.
    pub fn applies_to(&self, topic: &str) -> bool {
        matches_topic(self.resource_type, self.pattern_type, &self.resource_name, topic)
    }

    /// Whether it has the literal name of this topic.
    pub fn is_of_topic(&self, topic: &str) -> bool {
        self.pattern_type == AclPattern::Literal.number()
            && self.resource_name == topic
            && self.applies_to(topic)
    }
}

impl fmt::Display for Acl {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} on {}", self.rule(), self.resource())
    }
}

impl Access {
    /// The rules of those ACLs that apply to this topic.
    pub fn of<'a>(acls: impl IntoIterator<Item = &'a Acl>, topic: &str) -> Self {
        acls.into_iter().filter(|acl| acl.applies_to(topic)).map(Acl::rule).collect()
    }
}
