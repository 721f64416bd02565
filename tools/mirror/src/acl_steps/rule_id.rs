//! How marks and the history of a copy's ACLs name a rule. These texts are stored.

use std::fmt;

use flowstone_plan::Rule;
use flowstone_tls::{hex, sha256};
use flowstone_types::AclOperation;
use serde::{Deserialize, Serialize};

/// Precedes the digest of a DENY.
const DENY: &str = "-";

/// A short name of a rule. Ids have the order of their texts.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
#[serde(from = "String", into = "String")]
pub struct RuleId {
    allows: bool,
    digest: String,
}

impl RuleId {
    pub fn of(rule: &Rule) -> Self {
        Self { allows: rule.allows(), digest: digest(rule) }
    }

    /// The id of the same rule with Read in place of All.
    pub fn reading(rule: &Rule) -> Self {
        Self::of(&reading(rule))
    }

    /// `None` if the text is no id.
    pub fn parse(text: &str) -> Option<Self> {
        let id = Self::from(text.to_owned());
        id.digest.bytes().all(|it| it.is_ascii_hexdigit()).then_some(id)
    }
}

impl From<String> for RuleId {
    fn from(text: String) -> Self {
        match text.strip_prefix(DENY) {
            Some(digest) => Self { allows: false, digest: digest.to_owned() },
            None => Self { allows: true, digest: text },
        }
    }
}

impl From<RuleId> for String {
    fn from(id: RuleId) -> Self {
        id.to_string()
    }
}

impl fmt::Display for RuleId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}{}", if self.allows { "" } else { DENY }, self.digest)
    }
}

/// The same rule with Read in place of All.
pub fn reading(rule: &Rule) -> Rule {
    let read = AclOperation::Read.number();
    Rule { operation: if rule.is_about_reading() { read } else { rule.operation }, ..rule.clone() }
}

/// It is the same for an ALLOW and a DENY.
pub fn digest(rule: &Rule) -> String {
    let text = format!("{} {} {}", rule.operation, rule.host, rule.principal);
    hex(&sha256(text.as_bytes())[..8])
}
