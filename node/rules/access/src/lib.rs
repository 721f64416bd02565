//! Who may do what: the rules of Kafka's `StandardAuthorizer` on the ACLs of the metadata image.
//!
//! [`Authorizer`] is built once for each change of the ACLs and shared by all shards. [`Authorizer::client`]
//! looks up a client once for a request. [`Client`] then answers for each resource, in a time that does not
//! depend on the number of ACLs of others. Which permissions an API needs is in `flowstone_wire::Row::needs`.
//!
//! The [`Claims`] of a token give a client further principals. Where a policy decides instead of ACLs, its answers to
//! each [`Question`] are kept in [`Answers`] and in a [`DecisionCache`].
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
