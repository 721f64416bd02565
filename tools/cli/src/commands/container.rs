//! `flowstone container`: the start of a node in the image. It writes the configuration, formats at the first start, and
//! becomes `flowstoned`.

mod zookeeper;

use std::fs;
use std::io::Write;
use std::os::unix::fs::{MetadataExt, OpenOptionsExt};
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, bail};
use clap::Args;
use flowstone_config::{Config, File};
use flowstone_container::{Files, Plan, check_directories, is_standalone, unquoted};
use flowstone_log::names;
use flowstone_metadata::format::InitialControllers;
use rustix::fs::{Access, access};
use rustix::io::Errno;

use super::add_scram;
use super::format::{self, Format};
use crate::failure::Failure;
use crate::node_config::{OUTSIDE, own_host_name};
use crate::{Common, random};

/// The line that the node logs when it is ready. Testcontainers waits for it.
const READY_LINE: &str = "FLOWSTONE_READY_LINE";

/// `flowstone container`.
#[derive(Args, Debug)]
pub struct Container {
    /// The file that gets the node's configuration
    #[arg(long, value_name = "FILE")]
    write: PathBuf,
    /// Only write that file
    #[arg(long)]
    no_start: bool,
}

impl Container {
    /// Returns only if the node cannot start, or is not to start.
    pub fn run(&self, common: &Common) -> anyhow::Result<()> {
        let plan = flowstone_container::plan(environment(), &Disk).map_err(Failure::Usage)?;
        if self.no_start {
            return write(&plan, &self.write);
        }
        let config = prepare(common, &plan, &self.write)?;
        exec(&plan, &config, &self.write)
    }
}

/// The variables of this process.
pub fn environment() -> impl Iterator<Item = (String, String)> {
    std::env::vars_os().map(|(name, value)| {
        (name.to_string_lossy().into_owned(), value.to_string_lossy().into_owned())
    })
}

/// Checks the configuration that will be written to `path`.
pub fn load(plan: &Plan, path: &Path) -> Result<Config, Failure> {
    let name = path.display().to_string();
    let text = plan.settings.text();
    let file = File { name: &name, bytes: text.as_bytes() };
    let loaded = Config::load_with(Some(file), &[], OUTSIDE).map_err(|problems| {
        let lines: Vec<_> = problems.0.iter().map(|it| plan.settings.explain(it)).collect();
        Failure::Usage(format!("the configuration cannot be used:\n  {}", lines.join("\n  ")))
    })?;
    Ok(loaded.config)
}

/// Writes the configuration to `path`, and formats the new directories.
pub fn prepare(common: &Common, plan: &Plan, path: &Path) -> anyhow::Result<Config> {
    for warning in &plan.warnings {
        eprintln!("flowstone: {warning}");
    }
    let config = load(plan, path)?;
    write(plan, path)?;
    check_owner(Path::new(&config.metadata_dir))?;
    check_directories(&config, &own_host_name(), &Disk).map_err(Failure::Usage)?;
    format_if_new(common, plan, &config)?;
    Ok(config)
}

fn write(plan: &Plan, path: &Path) -> anyhow::Result<()> {
    let mut options = fs::File::options();
    let file = options.write(true).create(true).truncate(true).mode(0o600).open(path);
    file.and_then(|mut file| file.write_all(plan.settings.text().as_bytes()))
        .with_context(|| format!("cannot write {}; mount a tmpfs at its directory", path.display()))
}

/// Becomes `flowstoned`. Returns only if that fails.
pub fn exec(plan: &Plan, config: &Config, path: &Path) -> anyhow::Result<()> {
    let daemon = std::env::current_exe()?.with_file_name("flowstoned");
    let mut command = Command::new(&daemon);
    command.envs(plan.krb5_config.iter().map(|file| ("KRB5_CONFIG", file)));
    if let (Some(_), Ok(line)) = (&plan.zookeeper, std::env::var(READY_LINE)) {
        let id = config.settings.node_id;
        command.env(READY_LINE, format!("[KafkaServer id={id}] started. {line}"));
    }
    let error = command.arg("--config").arg(path).exec();
    Err(error).with_context(|| format!("cannot run {}", daemon.display()))
}

/// Volumes often belong to root, or to the user of another image.
pub fn check_owner(dir: &Path) -> anyhow::Result<()> {
    let lock = dir.join(names::LOCK);
    let Some(path) = lock.ancestors().find(|path| path.exists()) else { return Ok(()) };
    if access(path, Access::WRITE_OK) == Err(Errno::ACCESS) {
        let owner = fs::metadata(path)?.uid();
        let user = rustix::process::getuid().as_raw();
        bail!(
            "{} belongs to user {owner}, and this container runs as user {user}. Run it with `--user {owner}` (`user: \"{owner}\"` \
             in Compose), or run `chown -R {user}` on the volume",
            path.display()
        );
    }
    Ok(())
}

fn format_if_new(common: &Common, plan: &Plan, config: &Config) -> anyhow::Result<()> {
    let dirs = format::examine(config);
    let known = dirs.iter().find_map(|dir| Some((&dir.path, &dir.meta.as_ref()?.cluster_id)));
    // Kafka's image keeps the quotes of CLUSTER_ID in the id.
    if let (Some((path, known)), Some(required)) = (known, &plan.required_cluster_id)
        && unquoted(known) != required
    {
        bail!("CLUSTER_ID is {required}, but {} belongs to cluster {known}", path.display());
    }
    let known = known.map(|(_, id)| id);
    for warning in known.iter().flat_map(|id| plan.ignored_after_first_start(id)) {
        eprintln!("flowstone: {warning}");
    }
    let stated = plan.required_cluster_id.as_ref().or(plan.new_cluster_id.as_ref());
    let id = match known.or(stated) {
        Some(id) => id.clone(),
        None => random::uuid()?.to_string(),
    };
    if let Some(broker) = &plan.zookeeper {
        zookeeper::check_alone(broker, stated.is_none().then_some(id.as_str()), known.is_some())?;
    }
    // The node itself reports a directory that cannot be read, and may serve without it.
    let is_new = |dir: &format::Directory| {
        dir.path.join(names::META_PROPERTIES).try_exists().is_ok_and(|exists| !exists)
    };
    if !dirs.iter().any(is_new) {
        return Ok(());
    }
    let id = format::cluster_id(&id).map_err(|why| Failure::Usage(format!("CLUSTER_ID: {why}")))?;
    let is_dynamic_voter = config.roles.controller && config.static_voters.is_empty();
    let voters = plan.initial_controllers.as_deref().filter(|_| is_dynamic_voter);
    let voters = voters
        .map(str::parse::<InitialControllers>)
        .transpose()
        .context("KAFKA_INITIAL_CONTROLLERS")?;
    let is_alone = is_standalone(config, &own_host_name());
    if is_dynamic_voter && plan.initial_controllers.is_none() && !is_alone {
        eprintln!(
            "flowstone: this controller waits for a running quorum. To start a new one, set KAFKA_CONTROLLER_QUORUM_VOTERS or \
             KAFKA_INITIAL_CONTROLLERS"
        );
    }
    let mut users = Vec::new();
    for user in &plan.users {
        let record = add_scram::of_password(user.mechanism.name(), &user.name, &user.password);
        users.push(record.with_context(|| format!("the password of {}", user.name))?);
    }
    Format::of_new_directories(id, voters, is_alone).write(common, config, users)
}

/// The container's file system.
pub struct Disk;

impl Files for Disk {
    fn read(&self, path: &str) -> Result<Vec<u8>, String> {
        flowstone_host::read_secrets(path)
    }

    fn list(&self, dir: &str) -> Result<Vec<String>, String> {
        let entries = fs::read_dir(dir).map_err(|why| why.to_string())?;
        let names = entries.map(|it| it.map(|it| it.file_name().to_string_lossy().into_owned()));
        names.collect::<Result<_, _>>().map_err(|why| why.to_string())
    }

    fn exists(&self, path: &str) -> bool {
        fs::exists(path).unwrap_or(true)
    }

    fn is_volume(&self, path: &str) -> bool {
        let mounts = fs::read_to_string("/proc/self/mounts").unwrap_or_default();
        mounts.lines().any(|line| line.split(' ').nth(1) == Some(path))
    }
}
