//! Reads the keystores, JAAS lines and policies that a node's configuration names.
//!
//! Separate from node/security, which uses them on a shard, so that `flowstone info` checks them without the code of a shard
//! and its store. node/security exports each module under the same path.

mod check;
pub mod delegation;

pub use check::check;

/// What a listener accepts, and how this node authenticates to others.
pub mod login {
    pub mod accounts;
    pub mod decoys;
    pub mod settings;
    pub mod signing_keys;
}

/// Who decides by a policy: an OPA server, or Rego files in this process.
pub mod policy {
    pub mod source;
}

/// The stores in the configuration file, and those that dynamic configs have set.
pub mod tls {
    pub mod load;
    pub mod stored;
}
