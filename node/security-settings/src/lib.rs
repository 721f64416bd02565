//! Reads the keystores, JAAS lines and policies that a node's configuration names.
//!
//! node/security uses these settings in the daemon, and exports each module under the same path.
//! They are a crate of their own, so that `flowstone info` can check a configuration without
//! depending on the daemon's code.

mod check;
pub mod delegation;

pub use check::{call_servers, check};

/// What a listener accepts, and how this node authenticates to others.
pub mod login {
    pub mod accounts;
    pub mod decoys;
    pub mod settings;
    pub mod signing_keys;
}

/// The source of OPA decisions: an OPA server, or Rego files in this process.
pub mod policy {
    pub mod source;
}

/// The keystores and truststores of the configuration file, and those that dynamic configs have
/// set.
pub mod tls {
    pub mod load;
    pub mod stored;
}
