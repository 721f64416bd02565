//! How marks and the lists of copied ACLs name rules. These texts are stored.

use flowstone_plan::Rule;
use flowstone_tls::{hex, sha256};
use flowstone_types::AclOperation;

/// In the list of a copy's ACLs, these precede the digest of a DENY, and that of the mirror's ALLOW for itself.
const DENY: &str = "-";
pub const OWN: &str = "=";
/// In that list, this precedes the id of the source's topic.
pub const SOURCE: &str = "@";
/// This precedes the number of the source's promotion, and an ACL of that time which the source has lacked since.
pub const LAPSED: &str = "~";
/// This precedes an ACL that the source has lost with its metadata, and has not got back.
pub const KEPT: &str = "!";

/// The same rule with Read in place of All.
pub fn reading(rule: &Rule) -> Rule {
    let read = AclOperation::Read.number();
    Rule { operation: if rule.is_about_reading() { read } else { rule.operation }, ..rule.clone() }
}

/// How the list of a copy's ACLs names a rule.
pub fn entry(rule: &Rule) -> String {
    [if rule.allows() { "" } else { DENY }, &digest(rule)].concat()
}

/// Whether this text of a list is the result of [`entry`].
pub fn is_rule(text: &str) -> bool {
    text.strip_prefix(DENY).unwrap_or(text).bytes().all(|it| it.is_ascii_hexdigit())
}

pub fn own_entry(rule: &Rule) -> String {
    [OWN, &digest(rule)].concat()
}

pub fn digest(rule: &Rule) -> String {
    let text = format!("{} {} {}", rule.operation, rule.host, rule.principal);
    hex(&sha256(text.as_bytes())[..8])
}
