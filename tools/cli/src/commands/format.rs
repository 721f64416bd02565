//! `flowstone format`, `random-uuid` and `info`: what kafka-storage does.
//!
//! What formatting writes is decided in `flowstone_metadata::format`; here are the options and the files.

use std::fs::{self, File};
use std::io::{self, Write};
use std::path::{Path, PathBuf};

use anyhow::{Context, anyhow, bail};
use clap::Args;
use flowstone_config::Config;
use flowstone_log::{MetaProperties, NotKraft, names};
use flowstone_metadata::MetadataVersion;
use flowstone_metadata::features::{KRAFT_VERSION, METADATA_VERSION};
use flowstone_metadata::format::{
    Endpoint, Format as Contents, InitialControllers, METADATA_LOG_DIR, misplaced_metadata_log,
};
use flowstone_metadata::records::UserScramCredentialRecord;
use flowstone_types::{NodeId, Timestamp, Uuid};
use serde_json::json;

use super::add_scram::{self, Providers};
use super::new_owner::NewOwner;
use super::produce::now_ms;
use crate::durable::sync_parent;
use crate::failure::Failure;
use crate::host::{Root, is_dir_encrypted};
use crate::node_config::{OUTSIDE, advertised_host, read_config};
use crate::output::{Table, print_json, say};
use crate::{Common, random};

const FORMAT_EXAMPLES: &str = "\
Examples:
  flowstone format -t $(flowstone random-uuid) -c server.properties --standalone
  flowstone format -c server.properties --ignore-formatted       after a disk was added to log.dirs
  flowstone format -t MkU3OEVBNTcwNTJENDM2Qg -c server.properties -s -r 4.2 -f group.version=0
  flowstone format -t MkU3OEVBNTcwNTJENDM2Qg -c server.properties \\
    -I 1@a:9093:JEXY6aqzQY-32P5TStzaFg,2@b:9093:MvDxzVmcRsaTz33bUuRU6A,3@c:9093:07R5amHmR32VDA6jHkGbTA

All nodes of a cluster get the same cluster id. Unless controller.quorum.voters is set, a controller needs
one of --standalone, --initial-controllers and --no-initial-controllers. Run as root, the command gives new
directories to the owner of their parent, or else to the user flowstone.";
const INFO_EXAMPLES: &str = "Examples:\n  flowstone info -c server.properties";

/// Format a node's log directories, before its first start.
#[derive(Args, Debug, Default)]
#[command(after_help = FORMAT_EXAMPLES)]
pub struct Format {
    /// The cluster's id: `flowstone random-uuid` makes one. With --ignore-formatted, the default is that of the formatted
    /// directories
    #[arg(short = 't', long, value_name = "ID", value_parser = cluster_id, required_unless_present = "ignore_formatted")]
    cluster_id: Option<String>,
    /// The node's server.properties
    #[arg(short, long, value_name = "FILE")]
    config: PathBuf,
    /// This controller is the only voter of a new quorum
    #[arg(short, long)]
    standalone: bool,
    /// This controller is not a voter. Add it to a running quorum later
    #[arg(short = 'N', long, conflicts_with = "standalone")]
    no_initial_controllers: bool,
    /// The voters of a new quorum: ID@HOST:PORT:DIRECTORY_ID, separated by commas. `flowstone random-uuid`
    /// makes directory ids. Use the same list on all nodes
    #[arg(short = 'I', long, value_name = "LIST", conflicts_with_all = ["standalone", "no_initial_controllers"])]
    initial_controllers: Option<InitialControllers>,
    /// Skip directories that are formatted already
    #[arg(short = 'g', long)]
    ignore_formatted: bool,
    /// Start the cluster with the metadata version of this release, such as 4.2 or 4.2-IV1
    #[arg(short, long, value_name = "VERSION", value_parser = release)]
    release_version: Option<MetadataVersion>,
    /// Set the level of one feature; may be given several times
    #[arg(short, long, value_name = "NAME=LEVEL", value_parser = feature)]
    feature: Vec<(String, i16)>,
    /// Start the cluster with a user for SCRAM: SCRAM-SHA-256=[name=USER,password=PASSWORD], or SCRAM-SHA-512. May be given
    /// several times. Use the same list on all nodes. PASSWORD may be a reference to the node's config.providers
    // No value parser: clap would repeat a wrong value, with its password.
    #[arg(short = 'S', long, value_name = "CREDENTIAL")]
    add_scram: Vec<String>,
    /// The same with the users of a properties file, so that no password is on the command line. Each line is USER=PASSWORD,
    /// without quotes. Write a backslash twice
    #[arg(long, value_name = "FILE")]
    scram_users: Option<PathBuf>,
    /// Start the cluster with the SCRAM users in a file of `flowstone metadata backup`. A user of the two options above has only
    /// the password that is given there
    #[arg(long, value_name = "FILE")]
    users_from: Option<PathBuf>,
    /// Whether this process becomes the node, so that its user must keep the directories.
    #[arg(skip)]
    is_node: bool,
}

/// Say what a node's log directories hold, and check its configuration as a start does.
#[derive(Args, Debug)]
#[command(after_help = INFO_EXAMPLES)]
pub struct Info {
    /// The node's server.properties
    #[arg(short, long, value_name = "FILE")]
    config: PathBuf,
}

/// Prints a fresh cluster id.
pub fn random_uuid() -> anyhow::Result<()> {
    Ok(say(random::uuid().context("/dev/urandom")?)?)
}

impl Format {
    /// Writes the files.
    pub fn run(&self, common: &Common) -> anyhow::Result<()> {
        let mut providers = Providers::default();
        let config = read_config(&self.config, |file| {
            providers = Providers::of(file.bytes);
            Config::load_for_tool(file, OUTSIDE)
        });
        let given = self.add_scram.iter().map(|text| add_scram::credential(text, &providers));
        let given = given.collect::<Result<Vec<_>, _>>();
        let mut credentials = given.map_err(|why| anyhow!("--add-scram: {why}"))?;
        let config = config?; // A wrong option is reported before a wrong file.
        if let Some(path) = &self.scram_users {
            let file = fs::read(path).map_err(|why| why.to_string());
            let users = file.and_then(|file| add_scram::of_file(&file, &config, &providers));
            credentials.extend(users.map_err(|why| anyhow!("{}: {why}", path.display()))?);
        }
        if let Some(path) = &self.users_from {
            let mut saved = flowstone_repair::scram_credentials(&super::metadata::read(path)?)?;
            saved.retain(|old| credentials.iter().all(|it| it.name != old.name));
            credentials.extend(saved);
        }
        self.write(common, &config, credentials)
    }

    /// Leaves formatted directories as they are. A controller without `voters` that is not alone joins a running quorum.
    pub fn of_new_directories(
        cluster_id: String,
        voters: Option<InitialControllers>,
        is_alone: bool,
    ) -> Self {
        Self {
            cluster_id: Some(cluster_id),
            standalone: voters.is_none() && is_alone,
            no_initial_controllers: voters.is_none() && !is_alone,
            initial_controllers: voters,
            ignore_formatted: true,
            is_node: true,
            ..Self::default()
        }
    }

    /// Writes the files of the node with this configuration.
    pub fn write(
        &self,
        common: &Common,
        config: &Config,
        credentials: Vec<UserScramCredentialRecord>,
    ) -> anyhow::Result<()> {
        check_metadata_dir(config)?;
        let dirs = directories(config);
        let metas =
            dirs.iter().map(|dir| read_meta(dir, config)).collect::<anyhow::Result<Vec<_>>>()?;
        let known = metas.iter().flatten().next().map(|meta| meta.cluster_id.clone());
        let cluster_id = self.cluster_id.clone().or(known).ok_or_else(|| {
            Failure::Usage(
                "no log directory is formatted: give the cluster's id with -t".to_owned(),
            )
        })?;
        // The voters are stored in the first directory. They stay as they are if that is formatted.
        let voter = if metas[0].is_some() { None } else { self.voter(config)? };
        let (version, features) = self.levels(config.static_voters.is_empty())?;
        let node_id = NodeId(config.settings.node_id);
        let own_id = self.initial_controllers.as_ref().and_then(|list| list.directory_of(node_id));
        let mut ids = Vec::new();
        let mut fresh = Vec::new();
        for (dir, meta) in dirs.iter().zip(metas) {
            let known = meta.as_ref().and_then(|meta| meta.directory_id);
            if let Some(meta) = &meta {
                self.check_formatted(dir, meta, &cluster_id, config)?;
            }
            fresh.push(meta.is_none());
            let known = known.or_else(|| own_id.filter(|_| ids.is_empty()));
            ids.push(known.map_or_else(random::uuid, Ok).context("/dev/urandom")?);
        }
        let contents = Contents {
            cluster_id,
            node_id,
            version,
            features,
            credentials,
            standalone: voter,
            directory_ids: ids,
        };
        let now = Timestamp(now_ms());
        let files = match &self.initial_controllers {
            Some(list) => contents.files_of_quorum(list, &config.controller_listener_name(), now),
            None => contents.files(now),
        }
        .map_err(|error| Failure::Usage(error.to_string()))?;
        let owners: Vec<_> =
            dirs.iter().map(|dir| NewOwner::of(dir).filter(|_| !self.is_node)).collect();
        for file in files.iter().filter(|file| fresh[file.dir]) {
            let dir = &dirs[file.dir];
            let owner = owners[file.dir].as_ref();
            let path = dir.join(&file.path);
            let give = |written: &Path| owner.into_iter().for_each(|it| it.give(dir, written));
            write_durably(&path, &file.bytes, give).with_context(|| path.display().to_string())?;
        }
        let is_voter = contents.standalone.is_some() || own_id.is_some();
        report(common, &contents, is_voter, &dirs, &fresh)
    }

    /// A directory that has an identity is left alone, and must be of this cluster and node.
    fn check_formatted(
        &self,
        dir: &Path,
        meta: &MetaProperties,
        cluster_id: &str,
        config: &Config,
    ) -> anyhow::Result<()> {
        let place = dir.display();
        if !self.ignore_formatted {
            bail!(
                "{place} is formatted already (cluster {}, node {}). Use --ignore-formatted to leave \
                 it as it is and format the others.",
                meta.cluster_id,
                meta.node_id
            );
        }
        if meta.cluster_id != cluster_id {
            bail!("{place} belongs to cluster {}, not to {cluster_id}", meta.cluster_id);
        }
        if meta.node_id.0 != config.settings.node_id {
            bail!("{place} belongs to node {}, not to {}", meta.node_id, config.settings.node_id);
        }
        Ok(())
    }

    /// This node as the only voter, where it is to be.
    fn voter(&self, config: &Config) -> Result<Option<Endpoint>, Failure> {
        let static_voters = !config.static_voters.is_empty();
        let usage = |text: &str| Err(Failure::Usage(text.to_owned()));
        if static_voters && (self.standalone || self.initial_controllers.is_some()) {
            return usage(
                "controller.quorum.voters is set, so the quorum is static: leave --standalone and \
                 --initial-controllers out, or replace that key by \
                 controller.quorum.bootstrap.servers",
            );
        }
        if !self.standalone {
            let voters_told =
                static_voters || self.no_initial_controllers || self.initial_controllers.is_some();
            if config.roles.controller && !voters_told {
                return usage(
                    "controller.quorum.voters is not set, so a controller needs --standalone (it is \
                     the first voter of a new quorum), --initial-controllers (the voters of a new \
                     quorum) or --no-initial-controllers (it joins a running one)",
                );
            }
            return Ok(None);
        }
        let Some(own) = config.controller_listeners.first().filter(|_| config.roles.controller)
        else {
            return usage("--standalone is for a node with the role controller (process.roles)");
        };
        let advertised = config.advertised.iter().find(|told| told.listener == own.listener);
        let told = advertised.unwrap_or(own);
        Ok(Some(Endpoint {
            listener: own.listener.clone(),
            host: advertised_host(told.host.as_deref()),
            port: told.port,
        }))
    }

    /// The metadata version, and the features that are to start elsewhere than it says.
    fn levels(&self, dynamic: bool) -> Result<(MetadataVersion, Vec<(String, i16)>), Failure> {
        let usage = |text: String| Err(Failure::Usage(text));
        let told = self.feature.iter().find(|(name, _)| name == METADATA_VERSION);
        let version = match (self.release_version, told) {
            (Some(_), Some(_)) => {
                return usage(format!(
                    "--release-version and --feature {METADATA_VERSION} say the same: use one"
                ));
            }
            (Some(version), None) => version,
            (None, Some((_, level))) => MetadataVersion(*level),
            (None, None) => MetadataVersion::LATEST,
        };
        let kraft =
            self.feature.iter().find(|(name, _)| name == KRAFT_VERSION).map(|(_, level)| *level);
        if kraft.is_some_and(|level| level != i16::from(dynamic)) {
            let level = i16::from(dynamic);
            let quorum = if dynamic {
                "dynamic (its voters are in its log)"
            } else {
                "static (controller.quorum.voters)"
            };
            return usage(format!("{KRAFT_VERSION} must be {level}: the quorum is {quorum}"));
        }
        let others = self.feature.iter().filter(|(name, _)| name != METADATA_VERSION);
        Ok((version, others.cloned().collect()))
    }
}

fn report(
    common: &Common,
    contents: &Contents,
    is_voter: bool,
    dirs: &[PathBuf],
    fresh: &[bool],
) -> anyhow::Result<()> {
    let mut table = Table::new(&["directory", "directory_id", "formatted", "metadata"]);
    for (at, dir) in dirs.iter().enumerate() {
        let id = contents.directory_ids[at].to_string();
        table.push([json!(dir.display().to_string()), json!(id), json!(fresh[at]), json!(at == 0)]);
    }
    if common.json {
        let document = json!({
            "cluster_id": contents.cluster_id,
            "node_id": contents.node_id.0,
            "metadata_version": contents.version.to_string(),
            "directories": table.to_json(),
        });
        return Ok(print_json(&document)?);
    }
    for (at, dir) in dirs.iter().enumerate() {
        let kind = match at {
            0 if is_voter => "metadata voter directory",
            0 => "metadata directory",
            _ => "data directory",
        };
        if fresh[at] {
            say(format_args!(
                "Formatted {kind} {} with metadata.version {}.",
                dir.display(),
                contents.version
            ))?;
        } else {
            say(format_args!("{kind} {} was formatted already.", dir.display()))?;
        }
    }
    Ok(())
}

impl Info {
    /// Prints what is there; fails where it does not belong together.
    pub fn run(&self, common: &Common) -> anyhow::Result<()> {
        let config = read_config(&self.config, |file| Config::load_with(Some(file), &[], OUTSIDE))?;
        let mut table = Table::new(&[
            "directory",
            "cluster_id",
            "node_id",
            "directory_id",
            "problem",
            "encrypted",
        ]);
        let mut problems = 0;
        let needs_encryption =
            config.settings.data_encryption == flowstone_config::DataEncryption::Required;
        for Directory { path, meta, mut problem } in examine(&config) {
            let absolute = std::path::absolute(&path)?.display().to_string();
            // Nothing where the kernel does not tell.
            let encrypted = is_dir_encrypted(&Root(PathBuf::from("/")), &absolute).ok();
            if needs_encryption && encrypted != Some(true) {
                let why = "is not known to be on an encrypted disk, and flowstone.data.encryption=required";
                problem.get_or_insert_with(|| why.to_owned());
            }
            problems += usize::from(problem.is_some());
            table.push([
                json!(path.display().to_string()),
                json!(meta.as_ref().map(|meta| &meta.cluster_id)),
                json!(meta.as_ref().map(|meta| meta.node_id.0)),
                json!(meta.as_ref().and_then(|meta| meta.directory_id).map(|id| id.to_string())),
                json!(problem),
                json!(encrypted),
            ]);
        }
        table.print(common.json)?;
        let cpus = config.settings.cpus.as_deref();
        let cpus = cpus.map(flowstone_host::parse_cpus).transpose().map_err(anyhow::Error::msg)?;
        // No error: the service can have other CPUs than this command.
        if let Err(why) = flowstone_host::check_cpus(&cpus.unwrap_or_default()) {
            eprintln!("flowstone: {why}. The node starts only if it may use all CPUs of that key");
        }
        for warning in flowstone_security_settings::check(&config)? {
            eprintln!("flowstone: TLS: {warning}");
        }
        if let Err(why) = flowstone_remote_settings::RemoteSettings::read(&config) {
            // No error: the service can have variables that this command has not.
            anyhow::ensure!(why.contains("AWS_"), "{why}");
            eprintln!("flowstone: {why}");
        }
        for file in flowstone_remote_settings::exposed_files(&config) {
            eprintln!("flowstone: every user may read {file}. Let only the broker's user read it");
        }
        match problems {
            0 => Ok(()),
            count => bail!(
                "{count} of {} log directories are not ready; see the table above",
                table.len()
            ),
        }
    }
}

/// A log directory: whose it is, and why the node of a configuration cannot use it.
pub struct Directory {
    /// Where it is.
    pub path: PathBuf,
    /// What formatting wrote.
    pub meta: Option<MetaProperties>,
    /// What is wrong with it.
    pub problem: Option<String>,
}

/// Looks at the log directories of a configuration.
pub fn examine(config: &Config) -> Vec<Directory> {
    let mut examined: Vec<Directory> = Vec::new();
    for path in directories(config) {
        let meta = read_meta(&path, config);
        let cluster = examined.iter().find_map(|dir| Some(&dir.meta.as_ref()?.cluster_id));
        let problem = match &meta {
            Err(error) => Some(format!("{error:#}")),
            Ok(None) if !path.exists() => Some("is not there".to_owned()),
            Ok(None) => Some("is not formatted".to_owned()),
            Ok(Some(meta)) if meta.node_id.0 != config.settings.node_id => {
                Some(format!("the configuration says node {}", config.settings.node_id))
            }
            Ok(Some(meta)) if cluster.is_some_and(|id| *id != meta.cluster_id) => {
                Some("another cluster than the directories above".to_owned())
            }
            Ok(Some(meta)) if meta.directory_id.is_none() => {
                Some("has no directory.id: start Apache Kafka 3.7 or later on it once".to_owned())
            }
            Ok(Some(meta)) => {
                let is_twin = |dir: &&Directory| {
                    dir.meta.as_ref().is_some_and(|it| it.directory_id == meta.directory_id)
                };
                let twin = examined.iter().find(is_twin);
                twin.map(|dir| format!("has the same directory.id as {}", dir.path.display()))
            }
        };
        let misplaced = examined.is_empty().then(|| check_metadata_dir(config).err()).flatten();
        let problem = misplaced.map(|error| error.to_string()).or(problem);
        examined.push(Directory { path, meta: meta.ok().flatten(), problem });
    }
    examined
}

/// Fails if the metadata log is in another log directory than the configuration says.
pub fn check_metadata_dir(config: &Config) -> anyhow::Result<()> {
    let has_log = |dir: &&String| Path::new(dir).join(METADATA_LOG_DIR).exists();
    match config.all_dirs().find(has_log) {
        Some(found) if *found != config.metadata_dir => {
            bail!(misplaced_metadata_log(found, &config.metadata_dir))
        }
        Some(_) | None => Ok(()),
    }
}

/// The log directories, that of the metadata log first.
fn directories(config: &Config) -> Vec<PathBuf> {
    config.all_dirs().map(PathBuf::from).collect()
}

fn read_meta(dir: &Path, config: &Config) -> anyhow::Result<Option<MetaProperties>> {
    let path = dir.join(names::META_PROPERTIES);
    match fs::read_to_string(&path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        Err(error) => Err(error).with_context(|| path.display().to_string()),
        Ok(text) => {
            let has_log = Path::new(&config.metadata_dir).join(METADATA_LOG_DIR).exists();
            if MetaProperties::began_with_zookeeper(&text) && !has_log {
                bail!("{}: {NotKraft}", path.display());
            }
            let meta = MetaProperties::decode(&text);
            Ok(Some(meta.with_context(|| path.display().to_string())?))
        }
    }
}

/// Writes a file so that after a crash it is there whole or not at all. `prepare` gets the file before it has its name.
fn write_durably(path: &Path, bytes: &[u8], prepare: impl FnOnce(&Path)) -> io::Result<()> {
    let dir = path.parent().expect("a file stands in a directory");
    fs::create_dir_all(dir)?;
    let mut name = path.as_os_str().to_owned();
    name.push(".tmp");
    let temporary = PathBuf::from(name);
    let mut file = File::create(&temporary)?;
    file.write_all(bytes)?;
    prepare(&temporary);
    file.sync_all()?;
    fs::rename(&temporary, path)?;
    sync_parent(path)?;
    sync_parent(dir) // The directory may be new too.
}

/// Checks a cluster id.
pub fn cluster_id(text: &str) -> Result<String, String> {
    let valid =
        |c: char| c.is_ascii_alphanumeric() || matches!(c, '-' | '_' | '=' | '+' | '/' | '.');
    const EXPECTED: &str =
        "expected an id such as MkU3OEVBNTcwNTJENDM2Qg: `flowstone random-uuid` makes one";
    if let Some(wrong) = text.chars().find(|c| !valid(*c)) {
        return Err(format!("{text:?} has the character {wrong:?}; {EXPECTED}"));
    }
    if text.is_empty() {
        return Err(EXPECTED.to_owned());
    }
    if text.parse::<Uuid>().is_ok_and(Uuid::is_zero) {
        return Err("that id means \"none\"".to_owned());
    }
    Ok(text.to_owned())
}

/// Reads a release such as `4.3`, or a level such as `4.3-IV0`.
pub fn release(text: &str) -> Result<MetadataVersion, String> {
    MetadataVersion::from_name(text).ok_or_else(|| {
        format!("expected a release from {} to {}", MetadataVersion::MIN, MetadataVersion::MAX)
    })
}

/// Reads `NAME=LEVEL`.
pub fn feature(text: &str) -> Result<(String, i16), String> {
    let wrong = || "expected NAME=LEVEL, such as group.version=1".to_owned();
    let (name, level) = text.split_once('=').ok_or_else(wrong)?;
    Ok((name.trim().to_owned(), level.trim().parse().map_err(|_| wrong())?))
}

#[cfg(test)]
mod tests {
    use super::*;
    use clap::Parser;

    #[derive(Parser)]
    struct Line {
        #[command(flatten)]
        format: Format,
    }

    const DYNAMIC: &str = "controller.quorum.bootstrap.servers=h:9093\n";

    fn check(options: &str, properties: &str) -> Result<(i16, Option<u16>), String> {
        let base = "process.roles=broker,controller\nnode.id=1\nlisteners=PLAINTEXT://h:9092,CONTROLLER://h:9093\n\
                    controller.listener.names=CONTROLLER\nlog.dirs=/tmp/none\n";
        let text = format!("{base}{properties}");
        let file = flowstone_config::File { name: "f", bytes: text.as_bytes() };
        let config = Config::load(Some(file), &[]).unwrap().config;
        let options = format!("format -t abc -c f {options}");
        let format =
            Line::try_parse_from(options.split_whitespace()).map_err(|e| e.to_string())?.format;
        let voter = format.voter(&config).map_err(|e| e.to_string())?;
        let dynamic = config.static_voters.is_empty();
        let (version, _) = format.levels(dynamic).map_err(|e| e.to_string())?;
        Ok((version.0, voter.map(|voter| voter.port)))
    }

    #[test]
    fn voters_are_told_once() {
        assert_eq!(check("--standalone", DYNAMIC), Ok((30, Some(9093))));
        assert_eq!(check("-N", DYNAMIC), Ok((30, None)));
        assert!(check("", DYNAMIC).unwrap_err().contains("needs --standalone"));
        let fixed = "controller.quorum.voters=1@h:9093\n";
        assert_eq!(check("", fixed), Ok((30, None)));
        assert_eq!(check("-N", fixed), Ok((30, None)), "as Kafka");
        assert!(check("-s", fixed).unwrap_err().contains("static"));
        let list = "-I 1@h:9093:JEXY6aqzQY-32P5TStzaFg";
        assert_eq!(check(list, DYNAMIC), Ok((30, None)));
        assert_eq!(check(&format!("{list} -f kraft.version=1"), DYNAMIC), Ok((30, None)));
        assert!(check(list, fixed).unwrap_err().contains("static"));
        assert!(check(&format!("{list} -s"), DYNAMIC).unwrap_err().contains("cannot be used with"));
        assert!(check("-I 1@h:9093", DYNAMIC).unwrap_err().contains("directory id"));
    }

    #[test]
    fn levels_are_told_once() {
        assert_eq!(check("-s -r 4.2", DYNAMIC), Ok((29, Some(9093))));
        assert_eq!(check("-s -f metadata.version=28", DYNAMIC), Ok((28, Some(9093))));
        assert_eq!(check("-s -f kraft.version=1", DYNAMIC), Ok((30, Some(9093))));
        for bad in
            ["-s -r 1.0", "-s -r 4.2 -f metadata.version=28", "-s -f kraft.version=0", "-s -f x"]
        {
            assert!(check(bad, DYNAMIC).is_err(), "{bad}");
        }
        assert!(cluster_id("a b").is_err() && cluster_id("").is_err());
        assert!(cluster_id("ab\r").unwrap_err().contains(r"the character '\r'"));
        assert!(cluster_id("MkU3OEVBNTcwNTJENDM2Qg==").is_ok());
        assert!(cluster_id("AAAAAAAAAAAAAAAAAAAAAA").is_err());
    }
}
