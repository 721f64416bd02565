//! Who may do what: the rules of Kafka's `StandardAuthorizer` on the ACLs of the metadata image.
//!
//! [`Authorizer`] is built once for each change of the ACLs and shared by all shards. [`Authorizer::client`]
//! looks up a client once for a request. [`Client`] then answers for each resource, in a time that does not
//! depend on the number of ACLs of others. Which permissions an API needs is in `flowstone_wire::Row::needs`.
//!
//! Pure: no clock, no files and no log lines.

mod authorizer;
mod claims;
mod client;
mod names;
mod super_users;

pub use authorizer::{Authorizer, denying_acl};
pub use claims::Claims;
pub use client::{Client, Verdict};
pub use super_users::SuperUsers;
