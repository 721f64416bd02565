//! SASL logins of clients (KIP-43, KIP-152), and logins that are renewed on an open connection (KIP-368).
//!
//! [`state`] decides what a client may send until it has logged in, and [`exchange`] the messages of each mechanism.
//! `decoys` are for unknown users.
//! The broker's `network/sasl.rs` reads and answers the messages. [`settings`] has what a listener is configured to take, and [`signing_keys`]
//! the keys of its identity provider. [`accounts`] are for the logins of this node at others.

pub mod exchange;
pub mod state;

pub use flowstone_security_settings::login::{accounts, decoys, settings, signing_keys};
