//! SASL mechanisms, as state machines: messages in, messages out.
//!
//! Each state is a type of its own. A step takes the state and returns the next one, so no step can be repeated or
//! left out. What the framing around the messages looks like is not known here.

pub mod account;
pub mod credentials;
pub mod delegation;
pub mod jaas;
pub mod kerberos;
pub mod oauth;
pub mod plain;
pub mod scram;
mod scram_client;
mod scram_decoys;
mod scram_messages;
mod scram_server;
