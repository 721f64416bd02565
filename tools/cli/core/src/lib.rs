//! The part of the command `flowstone` that must be fast, and what all its subcommands share.
//!
//! `make build` optimises this crate. It does not optimise the administrative commands in the crate above, which wait for brokers
//! most of the time. So a loop over records or bytes belongs here, in a function that is not generic.
//!
//! `client` talks to brokers, `reader` reads records, `lag` asks about groups, `dump` reads a node's files, `bench` is the load generator, and `failure` has the exit statuses.

// This module comes first, so that its macros apply to all other modules.
#[macro_use]
pub mod streams;

pub mod backup;
pub mod bench;
pub mod client;
pub mod commands;
mod common;
pub mod decode;
pub mod dump;
pub mod durable;
pub mod failure;
pub mod http;
pub mod lag;
pub mod node_config;
pub mod output;
mod protection;
pub mod random;
pub mod reader;
pub mod record_json;
pub mod schemas;
pub mod time;
pub mod units;

pub use common::{BOOTSTRAP, Common};
