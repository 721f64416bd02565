//! Tries a credential at each address.

use super::{Credential, Outcome, Seen, open, refused};
use crate::client::{Security, block_on};
use flowstone_wire::messages::MetadataRequest;
use std::collections::BTreeSet;
use std::time::Duration;

/// Tries a credential everywhere. Also returns an address where it was accepted.
pub fn try_all(
    credential: &Credential,
    addresses: &BTreeSet<String>,
    security: &Security,
    timeout: Duration,
) -> (Vec<Outcome>, Option<String>) {
    let mut served = None;
    let outcome = |address: &String| {
        let seen = login(address, security, timeout);
        if seen == Seen::Yes {
            served = Some(address.clone());
        }
        let words = ["accepted", "refused"];
        let check = format!("log in at {address}");
        seen.judge(credential.is_accepted, words, &credential.name, check)
    };
    let outcomes = addresses.iter().map(outcome).collect();
    (outcomes, served)
}

/// Logs in, and asks something: a client without a login is not told before that it needs one.
fn login(address: &str, security: &Security, timeout: Duration) -> Seen {
    let connection = match open(address, security, timeout) {
        Ok(connection) => connection,
        Err(seen) => return seen,
    };
    let asked = connection.call(|version| {
        let nothing = MetadataRequest::default().with_topics(Some(Vec::new()));
        nothing.with_allow_auto_topic_creation(version < 4)
    });
    block_on(asked).map_or_else(|error| refused(error.into()), |_| Seen::Yes)
}
