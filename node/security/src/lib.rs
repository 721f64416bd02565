//! Authentication, authorization and the audit log of a shard.
//!
//! The rules are in tls/, node/rules/access, node/io/rego and node/rules/audit. This crate holds
//! their state and does their I/O. It does not depend on partitions or connections.
//!
//! | question | modules |
//! |---|---|
//! | Who is the client? | [`tls`], [`login`] and [`delegation`] find its [`identity`] |
//! | Who is connected? | [`connected`] |
//! | What may the client do? | [`permissions`] asks the [`acls`] or the [`policy`] |
//! | What has the client done? | [`audit`] |

pub mod acls;
pub mod audit;
pub mod connected;
pub mod identity;
pub mod login;
pub mod permissions;
pub mod policy;
pub mod principal;
pub mod software;
mod state;
pub mod tls;

pub use flowstone_security_settings::delegation;
pub use state::{Denials, Security};
