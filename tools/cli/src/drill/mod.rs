//! `flowstone drill`: tries on a running cluster what should work, and what should be refused.
//!
//! [`plan`] reads what is expected. [`listeners`], [`logins`] and [`operations`] try it. Nothing on the cluster is changed, and
//! nobody is asked but the addresses that the operator names and the brokers that these tell.

mod listeners;
mod logins;
mod operations;
mod plan;

pub use plan::{Ask, Credential, Plan};

use crate::client::{
    Cluster, Connection, NO_ANSWER, Security, Sockets, addresses, block_on, describe,
};
use crate::failure::Failure;
use crate::finding::State;
use flowstone_tls::Refusal;
use std::collections::BTreeSet;
use std::io;
use std::time::Duration;

/// One thing that was tried.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Outcome {
    /// The name of the credential. Empty if none was used.
    pub credential: String,
    /// What was tried.
    pub check: String,
    /// The file that lists the credentials and the expected results.
    pub expected: &'static str,
    /// What happened.
    pub seen: String,
    /// Whether that is the same.
    pub state: State,
}

/// What happened to a login or an operation.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Seen {
    /// It was done, or would have been.
    Yes,
    /// It was refused, for this reason.
    No(String),
    /// It could not be tried, for this reason.
    Unknown(String),
}

impl Seen {
    /// Compares it with what should happen. `words` name a yes and a no.
    fn judge(
        self,
        should: bool,
        words: [&'static str; 2],
        credential: &str,
        check: String,
    ) -> Outcome {
        let [yes, no] = words;
        let with = |word: &str, why: String| {
            if why.is_empty() { word.to_owned() } else { format!("{word}: {why}") }
        };
        let (state, seen) = match self {
            Self::Yes => (if should { State::Good } else { State::Wrong }, yes.to_owned()),
            Self::No(why) => (if should { State::Wrong } else { State::Good }, with(no, why)),
            Self::Unknown(why) => (State::Unknown, why),
        };
        let expected = if should { yes } else { no };
        Outcome { credential: credential.to_owned(), check, expected, seen, state }
    }
}

/// Tries everything.
pub fn run(plan: &Plan, bootstrap: &str, cluster: &mut Cluster) -> Result<Vec<Outcome>, Failure> {
    cluster.refresh(None)?;
    let has_groups = cluster.topics().contains_key("__consumer_offsets");
    let told = cluster.brokers.values().map(|broker| broker.address.clone());
    let brokers: BTreeSet<String> = told.collect();
    let mut outcomes = Vec::new();
    if !plan.allows_plaintext {
        let named = addresses(bootstrap)?;
        let all: BTreeSet<String> = brokers.iter().cloned().chain(named).collect();
        outcomes.extend(listeners::plaintext(&all, cluster.timeout));
        outcomes.extend(listeners::configured(cluster));
    }
    for credential in &plan.credentials {
        let security = Security::read(&credential.config)?;
        let at = match &credential.servers {
            Some(servers) => addresses(servers)?.into_iter().collect(),
            None => brokers.clone(),
        };
        let (tried, served) = logins::try_all(credential, &at, &security, cluster.timeout);
        outcomes.extend(tried);
        let Some(address) = served.filter(|_| !credential.asks.is_empty()) else { continue };
        let mut client = Cluster::connect(&address, cluster.timeout, security)?;
        for ask in &credential.asks {
            let seen = operations::attempt(&mut client, ask, has_groups);
            let words = ["allowed", "denied"];
            outcomes.push(seen.judge(ask.is_allowed, words, &credential.name, ask.to_string()));
        }
    }
    Ok(outcomes)
}

/// Why a request has failed, in one line.
fn reason(failure: &Failure) -> String {
    match failure {
        Failure::Unreachable { cause, .. } => cause.clone(),
        other => other.to_string().lines().next().unwrap_or_default().to_owned(),
    }
}

/// Connects, and logs in where the credential says so. The error is a refusal of the broker, or why nothing was found out.
fn open(address: &str, security: &Security, timeout: Duration) -> Result<Connection, Seen> {
    let silent =
        |error: io::Error| Seen::Unknown(format!("cannot be reached: {}", describe(&error)));
    let sockets = Sockets::of_command(security.clone());
    let socket = block_on(sockets.dial(address, timeout)).map_err(silent)?;
    let stream = block_on(sockets.secure(socket, address, timeout)).map_err(|error| {
        let why = describe(&error);
        if is_by_broker(&error) { Seen::No(why) } else { Seen::Unknown(why) }
    })?;
    block_on(sockets.begin(stream, address, timeout)).map_err(|error| refused(error.into()))
}

/// What the failure of a request says.
fn refused(failure: Failure) -> Seen {
    match failure {
        Failure::Unreachable { cause, .. } if cause == NO_ANSWER => Seen::Unknown(cause),
        failure => Seen::No(reason(&failure)),
    }
}

/// Whether the broker has ended a handshake. If this host does not trust the broker, that says nothing about a credential.
fn is_by_broker(error: &io::Error) -> bool {
    use io::ErrorKind::{BrokenPipe, ConnectionAborted, ConnectionReset, UnexpectedEof};
    match error.get_ref().and_then(|inner| inner.downcast_ref::<Refusal>()) {
        Some(refusal) => refusal.is_by_peer(),
        None => {
            matches!(error.kind(), UnexpectedEof | ConnectionReset | ConnectionAborted | BrokenPipe)
        }
    }
}
