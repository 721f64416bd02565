//! `flowstone_client` for the commands: sockets, client properties, and group membership.
//!
//! Connections run on the daemon's runtime and links. Most commands ask one thing at a time, with [`block_on`].

mod blocking;
mod cluster;
mod connection;
mod group;
mod own_node;
mod registry;
mod registry_login;
mod security;
mod timed;

pub use blocking::{READ_BYTES, Wire, connect, frame_len};
pub use cluster::{CONTROLLERS, Cluster, address};
pub use connection::{Connection, Sockets, avoid, describe, wait_up_to};
pub use flowstone_client::{
    Acks, Fetcher, Header, IsolationLevel, Outgoing, Partition, Producer, Topic, addresses,
};
pub use flowstone_links::{CLOSED, NOT_KAFKA};
pub use flowstone_runtime::block_on;
pub use group::{Member, assigned, commit_without_member, committed, subscribed};
pub use own_node::{OwnNode, PACKAGED_FILE};
pub use registry::{BUSY, Registry, in_context_of, split_context};
pub use registry_login::Login;
pub use security::{Security, clock, read_properties, server_tls};
pub use timed::NO_ANSWER;

use std::time::{Duration, Instant};

use clap::builder::{PossibleValue, PossibleValuesParser, TypedValueParser};
use flowstone_client::{LAYOUT_AGE_MAX, RETRY_EVERY};

use crate::failure::Failure;

/// Name under which brokers see this tool.
pub const CLIENT_ID: &str = flowstone_client::COMMAND_CLIENT_ID;

/// Tries until it works, fails for good, or `timeout` has passed.
pub fn until<T>(
    timeout: Duration,
    mut attempt: impl FnMut() -> Result<T, Failure>,
) -> Result<T, Failure> {
    let deadline = Instant::now() + timeout;
    loop {
        match attempt() {
            Err(failure) if failure.may_pass() && Instant::now() < deadline => {
                std::thread::sleep(RETRY_EVERY);
            }
            done => return done,
        }
    }
}

/// The values of `--acks`.
pub fn acks() -> impl TypedValueParser<Value = Acks> {
    let values = [
        PossibleValue::new("0").help("None: the broker sends no answer, and errors are not seen"),
        PossibleValue::new("1").help("The leader"),
        PossibleValue::new("all").alias("-1").help("All in-sync replicas"),
    ];
    PossibleValuesParser::new(values).map(|name| match &*name {
        "0" => Acks::None,
        "1" => Acks::Leader,
        _ => Acks::All,
    })
}

/// The values of `--isolation-level`.
pub fn isolation_level() -> impl TypedValueParser<Value = IsolationLevel> {
    let values = [
        PossibleValue::new("read_uncommitted")
            .help("All records, also those of aborted and open transactions"),
        PossibleValue::new("read_committed")
            .help("No aborted records, and none from the first open transaction on"),
    ];
    PossibleValuesParser::new(values).map(|name| match &*name {
        "read_committed" => IsolationLevel::ReadCommitted,
        _ => IsolationLevel::ReadUncommitted,
    })
}
