//! `flowstone users`: the SCRAM credentials of a cluster (KIP-554). The password never leaves this process.

use std::fs;
use std::io::{self, IsTerminal, Read};
use std::num::NonZeroU32;
use std::path::{Path, PathBuf};

use anyhow::Context;
use clap::{Args, Subcommand};
use flowstone_tls::credentials::Credentials;
use flowstone_tls::scram::{Mechanism, nonce};
use flowstone_types::text;
use flowstone_wire::messages::alter_user_scram_credentials_request::{
    ScramCredentialDeletion, ScramCredentialUpsertion,
};
use flowstone_wire::messages::describe_user_scram_credentials_request::UserName;
use flowstone_wire::messages::{
    AlterUserScramCredentialsRequest, DescribeUserScramCredentialsRequest,
};
use flowstone_wire::{ErrorCode, string};
use serde_json::json;

use super::add_scram::{ITERATIONS, ITERATIONS_MAX, MECHANISMS};
use super::change::{Confirm, report, timeout_ms};
use super::connections::Selection;
use crate::Common;
use crate::client::Cluster;
use crate::failure::{Failure, check};
use crate::output::Table;

const SET_EXAMPLES: &str = "\
Examples:
  flowstone users set billing --password-file billing.secret
  printf %s \"$PASSWORD\" | flowstone users set billing --mechanism SCRAM-SHA-256
  flowstone users set billing --password-file new.secret --disconnect

The password is read from standard input unless --password-file is given. A byte order mark and a line end are ignored.
Without --disconnect, open connections stay authenticated. With it, the command fails if a broker is fenced or does not
answer, but still asks the others. `flowstone acls add` gives the user permissions.";
const DELETE_EXAMPLES: &str = "\
Examples:
  flowstone users delete billing
  flowstone users delete billing --mechanism SCRAM-SHA-256 --yes

The user's ACLs and quotas stay. Flowstone brokers end the connections of the clients that have used these credentials.";

/// `flowstone users`.
#[derive(Subcommand, Debug)]
pub enum Users {
    /// List the users that have SCRAM credentials
    List,
    /// Create a user, or change the password of a user
    #[command(after_help = SET_EXAMPLES)]
    Set(Set),
    /// Delete the SCRAM credentials of a user
    #[command(after_help = DELETE_EXAMPLES)]
    Delete {
        /// The user's name, without User:
        user: String,
        /// SCRAM-SHA-256 or SCRAM-SHA-512. Default: both
        #[arg(short, long, value_parser = mechanism)]
        mechanism: Option<i8>,
        #[command(flatten)]
        confirm: Confirm,
    },
}

/// `flowstone users set`.
#[derive(Args, Debug)]
pub struct Set {
    /// The user's name, without User:
    user: String,
    /// SCRAM-SHA-256 or SCRAM-SHA-512. Default: those that the user has, or SCRAM-SHA-512 for a new user
    #[arg(short, long, value_parser = mechanism)]
    mechanism: Option<i8>,
    /// The file with the password
    #[arg(long, value_name = "FILE")]
    password_file: Option<PathBuf>,
    /// How often the password is hashed, from 4096 to 16384. Default: as before, or 4096
    #[arg(long, value_parser = clap::value_parser!(u32).range(i64::from(ITERATIONS)..=i64::from(ITERATIONS_MAX)))]
    iterations: Option<u32>,
    /// Also end the user's connections, after the old password has leaked
    #[arg(long)]
    disconnect: bool,
    /// Show what would change, and change nothing
    #[arg(long)]
    dry_run: bool,
}

/// A credential, as far as a cluster tells it.
struct Credential {
    user: String,
    /// Kafka's number of the mechanism.
    mechanism: i8,
    iterations: u32,
}

impl Users {
    /// Does it.
    pub fn run(self, common: &Common) -> anyhow::Result<()> {
        match self {
            Self::List => Ok(table(&describe(&mut common.connect()?, None)?).print(common.json)?),
            Self::Set(set) => set.run(common),
            Self::Delete { user, mechanism, confirm } => delete(common, &user, mechanism, confirm),
        }
    }
}

impl Set {
    fn run(&self, common: &Common) -> anyhow::Result<()> {
        let password = password(self.password_file.as_deref())?;
        flowstone_tls::check_secret(password.as_bytes())?;
        let mut cluster = common.connect()?;
        let existing = describe(&mut cluster, Some(&self.user))?;
        let connections = self.disconnect.then(|| Selection::of_user(&self.user));
        // This also connects to each broker while the command's own password is still valid.
        let open = connections.as_ref().map(|it| it.list(&mut cluster, false)).transpose()?;
        // The old password must not stay valid with another mechanism.
        let numbers = match self.mechanism {
            Some(number) => vec![number],
            None if existing.is_empty() => vec![MECHANISMS[1].1],
            None => existing.iter().map(|credential| credential.mechanism).collect(),
        };
        let mut set = Vec::new();
        for number in numbers {
            let before = existing.iter().find(|it| it.mechanism == number).map(|it| it.iterations);
            let iterations = self.iterations.or(before).unwrap_or(ITERATIONS);
            let iterations = iterations.clamp(ITERATIONS, ITERATIONS_MAX);
            let mechanism = numbered(number).context("the user has an unknown SCRAM mechanism")?;
            if !self.dry_run {
                let salt = nonce();
                let rounds = NonZeroU32::new(iterations).expect("it is clamped");
                let upsertion = ScramCredentialUpsertion::default()
                    .with_name(string(&self.user))
                    .with_mechanism(number)
                    .with_iterations(iterations as i32)
                    .with_salted_password(
                        mechanism.salted(&password, salt.as_bytes(), rounds).into(),
                    )
                    .with_salt(salt.into());
                let request = AlterUserScramCredentialsRequest::default();
                alter(&mut cluster, request.with_upsertions(vec![upsertion]))?;
            }
            set.push(Credential { user: self.user.clone(), mechanism: number, iterations });
        }
        report(common, self.dry_run, &table(&set), ("Credentials", "set"))?;
        let Some((connections, open)) = connections.zip(open) else { return Ok(()) };
        if self.dry_run {
            eprintln!("Connections that would be ended: {}", open.count());
            return open.outcome();
        }
        // The other half of the time is left for the broker to close the connections.
        let metadata_wait_ms = (timeout_ms(&cluster) / 2).max(1);
        let ended = connections.end(&mut cluster, metadata_wait_ms)?;
        eprintln!("Connections ended: {}", ended.count());
        ended.outcome().context("the password is set, but not all connections were ended")
    }
}

fn delete(common: &Common, user: &str, only: Option<i8>, confirm: Confirm) -> anyhow::Result<()> {
    let mut cluster = common.connect()?;
    let mut found = describe(&mut cluster, Some(user))?;
    found.retain(|credential| only.is_none_or(|only| credential.mechanism == only));
    if found.is_empty() {
        let message = "the user has no such credential; `flowstone users list` shows all";
        check(|| format!("user {user}"), ErrorCode::ResourceNotFound as i16, Some(message))?;
    }
    let rows = table(&found);
    if confirm.ask(&rows, "Clients cannot authenticate with these credentials any more.")? {
        // The deletion of the command's own credential ends its connection, so that one comes last.
        let own = common.security()?.account().map(Credentials::mechanism);
        found.sort_by_key(|it| numbered(it.mechanism).map(Mechanism::name) == own);
        for credential in &found {
            let deletion = ScramCredentialDeletion::default()
                .with_name(string(user))
                .with_mechanism(credential.mechanism);
            let request = AlterUserScramCredentialsRequest::default();
            alter(&mut cluster, request.with_deletions(vec![deletion]))?;
        }
    }
    report(common, confirm.dry_run, &rows, ("Credentials", "deleted"))
}

/// The credentials of one user, or of all users.
fn describe(cluster: &mut Cluster, user: Option<&str>) -> Result<Vec<Credential>, Failure> {
    let users = user.map(|name| vec![UserName::default().with_name(string(name))]);
    let response =
        cluster.call_any(|_| DescribeUserScramCredentialsRequest::default().with_users(users))?;
    check(|| "users".to_owned(), response.error_code, response.error_message.as_deref())?;
    let mut all = Vec::new();
    for result in response.results {
        if result.error_code != ErrorCode::ResourceNotFound as i16 {
            let what = || format!("user {}", &*result.user);
            check(what, result.error_code, result.error_message.as_deref())?;
        }
        all.extend(result.credential_infos.iter().map(|info| Credential {
            user: result.user.to_string(),
            mechanism: info.mechanism,
            iterations: info.iterations as u32,
        }));
    }
    all.sort_by(|a, b| (&a.user, a.mechanism).cmp(&(&b.user, b.mechanism)));
    Ok(all)
}

/// A request may name a user only once, so each credential has its own request.
fn alter(cluster: &mut Cluster, request: AlterUserScramCredentialsRequest) -> Result<(), Failure> {
    cluster.call_any(|_| request)?.results.iter().try_for_each(|result| {
        let what = || format!("user {}", &*result.user);
        check(what, result.error_code, result.error_message.as_deref())
    })
}

fn table(credentials: &[Credential]) -> Table {
    let mut table = Table::new(&["user", "mechanism", "iterations"]);
    for Credential { user, mechanism, iterations } in credentials {
        let name = numbered(*mechanism).map_or("unknown", Mechanism::name);
        table.push([json!(user), json!(name), json!(iterations)]);
    }
    table
}

/// No option takes the password itself: other users of the host can read a command line.
fn password(file: Option<&Path>) -> Result<String, Failure> {
    let bytes = match file {
        Some(path) => fs::read(path).map_err(|why| format!("{}: {why}", path.display())),
        None if io::stdin().is_terminal() => {
            Err("give the password with --password-file, or through a pipe".to_owned())
        }
        None => read_input().map_err(|why| format!("standard input: {why}")),
    };
    bytes.and_then(|bytes| password_in(&bytes)).map_err(Failure::Usage)
}

fn read_input() -> io::Result<Vec<u8>> {
    let mut bytes = Vec::new();
    io::stdin().read_to_end(&mut bytes)?;
    Ok(bytes)
}

/// The one line of a file, without a byte order mark and a line end.
fn password_in(bytes: &[u8]) -> Result<String, String> {
    // UTF-16 without a byte order mark is valid UTF-8 with NUL characters.
    let text = text::decode(bytes).ok().filter(|text| !text.contains('\0'));
    let text = text.ok_or("the password is not in UTF-8")?;
    let password = text.trim_end_matches(['\r', '\n']);
    if password.is_empty() || password.contains(['\r', '\n']) {
        return Err("the password must be one line, and not empty".to_owned());
    }
    Ok(password.to_owned())
}

fn mechanism(name: &str) -> Result<i8, String> {
    let found = MECHANISMS.iter().find(|(known, _)| known.name().eq_ignore_ascii_case(name));
    found.map(|(_, number)| *number).ok_or("expected SCRAM-SHA-256 or SCRAM-SHA-512".to_owned())
}

fn numbered(number: i8) -> Option<Mechanism> {
    MECHANISMS.iter().find(|(_, known)| *known == number).map(|(mechanism, _)| *mechanism)
}

#[test]
fn a_password_is_the_same_in_each_encoding_and_with_each_line_end() {
    let utf_16 = b"\xff\xfe\\\0\xe4\0\r\0\n\0";
    for file in ["\\\u{e4}", "\\\u{e4}\r", "\u{feff}\\\u{e4}\r\n"].map(str::as_bytes) {
        assert_eq!(password_in(file).as_deref(), Ok("\\\u{e4}"));
    }
    assert_eq!(password_in(utf_16).as_deref(), Ok("\\\u{e4}"));
    for file in [&b"\xef\xbb\xbf\n"[..], b"a\rb", b"a\nb", b"\xe4", b"a\0b\0"] {
        assert!(password_in(file).is_err(), "{file:?}");
    }
}
