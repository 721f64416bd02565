//! Who may do what: the rules of Kafka's `StandardAuthorizer` on the ACLs of the metadata image.
//!
//! [`Authorizer`] is built once for each change of the ACLs, and all shards share it.
//! [`Authorizer::client`] looks up a client once for a request. [`Client`] then answers for each
//! resource, in a time that does not depend on the ACLs of other principals.
//! `flowstone_wire::Row::needs` lists the permissions that an API needs.
//!
//! The [`Claims`] of an OAuth token give a client further principals. An Open Policy Agent policy
//! can replace the ACLs. Each permission is then a [`Question`] to the policy, whose decisions are
//! cached in [`Answers`] and in a [`DecisionCache`].
//!
//! Pure: no clock, no files and no log lines.

mod authorizer;
mod cache;
mod claims;
mod client;
mod names;
mod question;
mod super_users;

pub use authorizer::{Authorizer, denying_acl};
pub use cache::DecisionCache;
pub use claims::Claims;
pub use client::{Client, Verdict};
pub use question::{Answers, Question};
pub use super_users::SuperUsers;
