//! `flowstone profiles`: the address and the client properties of a cluster, under a name.

use std::path::{self, PathBuf};
use std::{env, fs, io};

use anyhow::Context;
use clap::parser::ValueSource;
use clap::{ArgMatches, Subcommand};
use flowstone_config::properties;
use serde_json::json;

use crate::Common;
use crate::client::{addresses, read_properties};
use crate::failure::Failure;
use crate::output::{Table, done};

const SET_EXAMPLES: &str = "\
Examples:
  flowstone profiles set plant -b b4:9093,b5:9093 --command-config plant.properties
  flowstone --profile plant topics list
  FLOWSTONE_PROFILE=plant flowstone cluster health

A profile is a file in ~/.config/flowstone/profiles. It has the path of the client properties, and no secret.";
const DELETE_EXAMPLES: &str = "\
Examples:
  flowstone profiles delete plant";

const BOOTSTRAP: &str = "bootstrap.servers";
const COMMAND_CONFIG: &str = "command.config";
const EXTENSION: &str = ".properties";

/// `flowstone profiles`.
#[derive(Subcommand, Debug)]
pub enum Profiles {
    /// List the profiles
    List,
    /// Keep the values of -b and --command-config under a name
    #[command(after_help = SET_EXAMPLES)]
    Set {
        /// The name of the profile
        name: String,
        /// Show what would change, and change nothing
        #[arg(long)]
        dry_run: bool,
    },
    /// Delete a profile
    #[command(after_help = DELETE_EXAMPLES)]
    Delete {
        /// The name of the profile
        name: String,
        /// Show what would change, and change nothing
        #[arg(long)]
        dry_run: bool,
    },
}

struct Profile {
    bootstrap: String,
    command_config: Option<PathBuf>,
}

impl Profiles {
    /// Does it.
    pub fn run(self, common: &Common) -> anyhow::Result<()> {
        match self {
            Self::List => list(common),
            Self::Set { name, dry_run } => {
                set(common, &name, dry_run)?;
                let answer = json!({ "profile": name, "dry_run": dry_run });
                Ok(done(common.json, &answer, format_args!("{name} {}saved", would(dry_run)))?)
            }
            Self::Delete { name, dry_run } => {
                let path = file(&name)?;
                let removed =
                    if dry_run { fs::metadata(path).map(drop) } else { fs::remove_file(path) };
                removed.map_err(|error| unreadable(&name, &error))?;
                let answer = json!({ "profile": name, "deleted": !dry_run, "dry_run": dry_run });
                Ok(done(common.json, &answer, format_args!("{name} {}deleted", would(dry_run)))?)
            }
        }
    }
}

fn would(dry_run: bool) -> &'static str {
    if dry_run { "would be " } else { "" }
}

/// Applies `--profile`. Options on the command line override the profile, and the profile overrides the environment.
pub fn apply(common: &mut Common, matches: &ArgMatches) -> Result<(), Failure> {
    let Some(name) = common.profile.as_ref().filter(|name| !name.is_empty()) else { return Ok(()) };
    let profile = read(name)?;
    let is_typed = |id| matches.value_source(id) == Some(ValueSource::CommandLine);
    if !is_typed("bootstrap_server") {
        common.bootstrap_server = Some(profile.bootstrap);
    }
    if !is_typed("command_config") {
        common.command_config = profile.command_config;
    }
    Ok(())
}

/// Notes the brokers that the client properties name. A file that cannot be read fails the commands that connect, and no others.
pub fn apply_client_file(common: &mut Common, matches: &ArgMatches) {
    let Some(Ok((all, _))) = common.command_config.as_deref().map(read_properties) else { return };
    let value = |key: &str| {
        Some(all.iter().rfind(|it| it.key == key)?.value.trim()).filter(|it| !it.is_empty())
    };
    // The second key is librdkafka's.
    let Some(list) =
        [BOOTSTRAP, "metadata.broker.list", "bootstrap.controllers"].into_iter().find_map(value)
    else {
        return;
    };
    // Kafka's clients ignore a protocol before the host, and an empty entry.
    let entries = list.split(',').map(str::trim).filter(|it| !it.is_empty());
    let named: Vec<&str> =
        entries.map(|it| it.split_once("://").map_or(it, |(_, rest)| rest)).collect();
    let is_typed = |id| matches.value_source(id) == Some(ValueSource::CommandLine);
    if let Some(used) = &common.bootstrap_server
        && is_typed("command_config")
        && !is_typed("bootstrap_server")
        && !used.split(',').any(|it| named.contains(&it.trim()))
    {
        eprintln!(
            "flowstone: --command-config names other brokers than the profile or FLOWSTONE_BOOTSTRAP. This command uses {used}"
        );
    }
    common.bootstrap_of_file = Some(named.join(","));
}

fn directory() -> Result<PathBuf, Failure> {
    let named = env::var_os("XDG_CONFIG_HOME").map(PathBuf::from).filter(|it| it.is_absolute());
    let config = named.or_else(|| Some(env::home_dir()?.join(".config")));
    let config =
        config.ok_or_else(|| Failure::Usage("profiles need HOME or XDG_CONFIG_HOME".to_owned()))?;
    Ok(config.join("flowstone/profiles"))
}

fn file(name: &str) -> Result<PathBuf, Failure> {
    if name.is_empty() || !name.chars().all(|it| it.is_alphanumeric() || "._-".contains(it)) {
        return Err(Failure::Usage(format!(
            "{name:?} is not a profile name: use letters, digits, '.', '_' and '-'"
        )));
    }
    Ok(directory()?.join(format!("{name}{EXTENSION}")))
}

fn unreadable(name: &str, error: &io::Error) -> Failure {
    Failure::Usage(match error.kind() {
        io::ErrorKind::NotFound => {
            format!("there is no profile {name}; `flowstone profiles list` shows those that exist")
        }
        _ => format!("profile {name}: {error}"),
    })
}

fn read(name: &str) -> Result<Profile, Failure> {
    let path = file(name)?;
    let wrong = |why: String| Failure::Usage(format!("{}: {why}", path.display()));
    let bytes = fs::read(&path).map_err(|error| unreadable(name, &error))?;
    let all = properties::parse(&properties::decode(&bytes)).map_err(|it| wrong(it.to_string()))?;
    if let Some(other) = all.iter().find(|it| ![BOOTSTRAP, COMMAND_CONFIG].contains(&&*it.key)) {
        let line = other.line;
        return Err(wrong(format!(
            "line {line}: a profile has only the keys {BOOTSTRAP} and {COMMAND_CONFIG}"
        )));
    }
    let value = |key: &str| Some(all.iter().rfind(|it| it.key == key)?.value.trim().to_owned());
    let bootstrap = value(BOOTSTRAP).ok_or_else(|| wrong(format!("{BOOTSTRAP} is missing")))?;
    Ok(Profile { bootstrap, command_config: value(COMMAND_CONFIG).map(PathBuf::from) })
}

fn set(common: &Common, name: &str, dry_run: bool) -> anyhow::Result<()> {
    let Some(bootstrap) = common.stated_bootstrap() else {
        return Err(
            Failure::Usage("a profile needs the brokers: add -b HOST:PORT".to_owned()).into()
        );
    };
    let mut lines = vec![format!("{BOOTSTRAP}={}\n", addresses(bootstrap)?.join(","))];
    if let Some(given) = &common.command_config {
        common.security()?;
        let path = path::absolute(given)?.display().to_string();
        lines.push(format!(
            "{COMMAND_CONFIG}={}\n",
            path.replace('\\', "\\\\").replace('\n', "\\n")
        ));
    }
    let path = file(name)?;
    let directory = directory()?;
    if dry_run {
        return Ok(());
    }
    let written = fs::create_dir_all(directory).and_then(|()| fs::write(&path, lines.concat()));
    written.with_context(|| format!("cannot write {}", path.display()))
}

fn list(common: &Common) -> anyhow::Result<()> {
    let files = fs::read_dir(directory()?).into_iter().flatten().flatten();
    let names =
        files.filter_map(|it| Some(it.file_name().to_str()?.strip_suffix(EXTENSION)?.to_owned()));
    let mut names: Vec<String> = names.collect();
    names.sort();
    let mut table = Table::new(&["profile", "bootstrap_servers", "command_config"]);
    for name in names {
        let Profile { bootstrap, command_config } = read(&name)?;
        table.push([
            json!(name),
            json!(bootstrap),
            json!(command_config.map(|it| it.display().to_string())),
        ]);
    }
    Ok(table.print(common.json)?)
}
