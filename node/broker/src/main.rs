//! `flowstoned`: the command line of the Flowstone broker, and the checks before it starts.

mod dev_cluster;

use anyhow::{Context, anyhow, bail};
use clap::{Args, CommandFactory, Parser, Subcommand};
use flowstone_broker::{Boot, Served, log_filter, log_writer};
use flowstone_config::{
    Config, DataEncryption, File, Loaded, LogFormat, Outside, Problems, reference,
};
use flowstone_host::{Root, is_dir_encrypted};
use flowstone_runtime::{
    Host, Plan, launch, launch_unpinned, probe, set_memory_limit, set_zero_copy,
};
use flowstone_store::{Action, StorageError};
use flowstone_tls::{fips, fips_status};
use rustix::fs::{FlockOperation, fcntl_lock};
use rustix::io::Errno;
use std::collections::{BTreeMap, BTreeSet};
use std::io::{self, IsTerminal, Write};
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::sync::Arc;
use tracing::{info, warn};
use tracing_subscriber::layer::SubscriberExt;
use tracing_subscriber::util::SubscriberInitExt;

/// mimalloc returns freed memory to the system, and survives a request for more memory than there is.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

/// With less memory than this for each shard, the process uses no huge pages. The allocator would
/// take several huge pages for each thread, and leave most of that memory unused.
const HUGE_PAGES_FROM_BYTES: u64 = 64 << 20;

/// `make build` and `make packages` add the commit to a version between releases (packaging/build_version.py).
const VERSION: &str = match option_env!("FLOWSTONE_VERSION") {
    Some(version) => version,
    None => env!("CARGO_PKG_VERSION"),
};

/// Exit status if the configuration or the command line is wrong.
const EXIT_USAGE: u8 = 2;
/// Exit status after a start or stop that failed for another reason.
const EXIT_FAILED: u8 = 1;

/// A Kafka-compatible event broker.
#[derive(Parser)]
#[command(name = "flowstoned", version = VERSION, max_term_width = 100, after_help = EXAMPLES)]
struct Command {
    /// Kafka's server.properties, with the flowstone.* keys.
    #[arg(long, short, value_name = "FILE")]
    config: Option<PathBuf>,
    #[command(flatten)]
    set: Set,
    /// Shuts down when the parent process ends, as the nodes of `dev --nodes` do.
    #[arg(long, hide = true)]
    stop_with_parent: bool,
    #[command(subcommand)]
    mode: Option<Mode>,
}

#[derive(Args)]
struct Set {
    /// Sets a configuration key. Overrides the file. Can be given more than once.
    #[arg(long, value_name = "KEY=VALUE", value_parser = pair)]
    set: Vec<(String, String)>,
}

#[derive(Subcommand)]
enum Mode {
    /// Runs a node without a configuration file: broker and controller in one. Formats its data directory itself.
    Dev {
        /// The directory for the data. Default: flowstone-data, or flowstone-cluster for several nodes.
        #[arg(long, value_name = "DIR")]
        data: Option<PathBuf>,
        /// Runs a cluster of so many nodes on this host, each as a process of its own.
        #[arg(long, value_name = "COUNT", default_value_t = 1, value_parser = clap::value_parser!(u16).range(1..=9))]
        nodes: u16,
        /// Port for clients, on localhost. Further nodes take the next ports. 0 takes free ports.
        #[arg(long, value_name = "PORT", default_value_t = 9092)]
        port: u16,
        #[command(flatten)]
        set: Set,
    },
    /// Prints every configuration key, with type, default, range and meaning.
    Config {
        /// List all keys.
        #[arg(long, required = true)]
        list: bool,
        /// Print Markdown tables.
        #[arg(long)]
        markdown: bool,
    },
    /// Prints the manual page, for packages.
    #[command(hide = true)]
    ManPage,
}

const EXAMPLES: &str = "\
Examples:
  flowstoned dev                                  try it: data in ./flowstone-data, port 9092
  flowstoned dev --nodes 3                        a cluster on ports 9092 to 9094
  flowstoned dev --port 0 --set num.partitions=4
  flowstoned dev --set flowstone.registry.listener=127.0.0.1:8081
  flowstone format --standalone -t $(flowstone random-uuid) -c server.properties
  flowstoned --config server.properties
  flowstoned config --list

Exit status: 0 clean shutdown, 1 failure, 2 invalid configuration or command line,
78 no usable FIPS module, 101 a bug in Flowstone.";

fn main() -> ExitCode {
    flowstone_runtime::end_on_any_panic();
    flowstone_runtime::version::set(VERSION);
    let command = Command::parse();
    if command.config.is_some() && command.mode.is_some() {
        let why = "--config is for a server. `flowstoned dev` and `flowstoned config` read no file: leave --config \
                   out, or the subcommand; single keys can be given to dev with --set KEY=VALUE";
        return fail(EXIT_USAGE, &anyhow!(why));
    }
    if command.stop_with_parent {
        use rustix::process::{Signal, set_parent_process_death_signal};
        set_parent_process_death_signal(Some(Signal::TERM)).expect("the signal is valid");
    }
    let (loaded, dev) = match command.mode {
        Some(Mode::Config { markdown, .. }) => {
            let text = if markdown { reference::markdown() } else { reference::text() };
            return printed(io::stdout().write_all(text.as_bytes()));
        }
        Some(Mode::ManPage) => {
            return printed(clap_mangen::Man::new(Command::command()).render(&mut io::stdout()));
        }
        Some(Mode::Dev { data, nodes, port, set }) => {
            let set = [command.set.set, set.set].concat();
            if nodes > 1 {
                let data = data.as_deref().unwrap_or(Path::new("flowstone-cluster"));
                let memory_bytes = DEV_MEMORY_BYTES;
                return run_cluster(&dev_cluster::Options {
                    data,
                    nodes,
                    port,
                    memory_bytes,
                    set: &set,
                });
            }
            let data = data.unwrap_or_else(|| "flowstone-data".into());
            (Config::dev(&data.to_string_lossy(), port, &set), true)
        }
        None => match load(command.config.as_deref(), &command.set.set) {
            Ok(loaded) => (loaded, false),
            Err(why) => return fail(EXIT_USAGE, &why),
        },
    };
    // The probe is quickest before the threads of the signals and of the log exist.
    let host = probe();
    if rustix::process::getpid().is_init() {
        // The kernel drops a signal for the first process of a container, unless that process has a handler.
        flowstone_runtime::catch_termination();
    }
    let Loaded { config, warnings } = match loaded {
        Ok(loaded) => loaded,
        Err(problems) => {
            eprintln!("flowstoned: the configuration cannot be used:");
            problems.0.iter().for_each(|problem| eprintln!("  {problem}"));
            // systemd restarts the node after `EXIT_FAILED`. That helps if a secret is written late
            // at boot.
            return ExitCode::from(if problems.may_pass() { EXIT_FAILED } else { EXIT_USAGE });
        }
    };
    let module = match fips_status() {
        Ok(module) => module,
        Err(why) => return fail(fips::EXIT_UNUSABLE, &anyhow!("{why}")),
    };
    if let Err(why) = log_to_stderr(&config) {
        return fail(EXIT_FAILED, &why);
    }
    if module.is_approved() {
        info!("{module}");
    } else if fips::IS_BUILD {
        warn!("{module}");
    }
    for warning in warnings {
        warn!("{warning}");
    }
    let outcome = host.map_err(anyhow::Error::from).and_then(|host| run(config, &host, dev));
    let is_log_written = log_writer::flush();
    match outcome {
        Ok(()) => ExitCode::SUCCESS,
        Err(why) if is_log_written => fail(EXIT_FAILED, &why),
        // Printing the error would hang, because standard error is blocked.
        Err(_) => ExitCode::from(EXIT_FAILED),
    }
}

fn run_cluster(options: &dev_cluster::Options<'_>) -> ExitCode {
    if let Err(why) = fips_status() {
        return fail(fips::EXIT_UNUSABLE, &anyhow!("{why}"));
    }
    match dev_cluster::run(options) {
        Ok(()) => ExitCode::SUCCESS,
        Err(why) => fail(if why.is::<Problems>() { EXIT_USAGE } else { EXIT_FAILED }, &why),
    }
}

/// A broken pipe is no error: `head` or a pager may stop reading early.
fn printed(written: io::Result<()>) -> ExitCode {
    match written {
        Err(why) if why.kind() != io::ErrorKind::BrokenPipe => fail(EXIT_FAILED, &why.into()),
        _ => ExitCode::SUCCESS,
    }
}

fn fail(status: u8, why: &anyhow::Error) -> ExitCode {
    eprintln!("flowstoned: {why:#}");
    ExitCode::from(status)
}

fn pair(text: &str) -> Result<(String, String), String> {
    let (key, value) = text.split_once('=').ok_or("expected KEY=VALUE")?;
    Ok((key.trim().to_owned(), value.trim().to_owned()))
}

fn load(path: Option<&Path>, set: &[(String, String)]) -> anyhow::Result<Result<Loaded, Problems>> {
    let Some(path) = path else {
        bail!("no configuration: give --config FILE, or try `flowstoned dev` (see --help)");
    };
    let bytes = std::fs::read(path)
        .with_context(|| format!("cannot read the configuration {}", path.display()))?;
    let name = path.display().to_string();
    let outside =
        Outside { read: flowstone_host::read_secrets, variable: |name| std::env::var(name).ok() };
    Ok(Config::load_with(Some(File { name: &name, bytes: &bytes }), set, outside))
}

fn log_to_stderr(config: &Config) -> anyhow::Result<()> {
    log_writer::start().context("cannot start the thread that writes the log")?;
    let settings = &config.settings;
    let human = match settings.log_format {
        LogFormat::Human => true,
        LogFormat::Json => false,
        LogFormat::Auto => io::stderr().is_terminal(),
    };
    let filtered = tracing_subscriber::registry().with(log_filter::layer());
    let lines = tracing_subscriber::fmt::layer().with_writer(|| log_writer::Queued);
    if human {
        filtered.with(lines.with_target(false).with_ansi(io::stderr().is_terminal())).init();
    } else {
        filtered.with(lines.json().flatten_event(true)).init();
    }
    log_filter::change(&settings.log_filter);
    Ok(())
}

fn run(config: Config, host: &Host, dev: bool) -> anyhow::Result<()> {
    if !config.settings.core_dumps {
        forbid_core_dumps();
    }
    // Under a CPU quota, the shards are not pinned. Other containers use the same CPUs, and all of
    // them would pin their shards to the first CPUs.
    let cpu_quota = host.cpu_quota.filter(|_| config.settings.cpus.is_none());
    let cpus = cpus(&config, &host.topology.cpus[..cpu_quota.unwrap_or(host.topology.cpus.len())])?;
    let used_cpus = if cpu_quota.is_some() { &host.topology.cpus } else { &cpus };
    let (_locks, unlocked) = lock_data(&config, dev)?;
    check_encryption(&config, &unlocked)?;
    let share = host.memory_bytes * u64::from(config.settings.memory_percent.unsigned_abs()) / 100;
    let share = if dev { share.min(DEV_MEMORY_BYTES) } else { share };
    let memory = config.settings.memory_bytes.map_or(share, i64::unsigned_abs);
    set_memory_limit(usize::try_from(memory).unwrap_or(usize::MAX), cpus.len());
    if memory < HUGE_PAGES_FROM_BYTES * cpus.len() as u64 {
        // The call fails only if the kernel has no huge pages.
        let _ = rustix::thread::disable_transparent_huge_pages(true);
    }
    set_zero_copy(config.settings.zero_copy);
    configure_io(&config, &unlocked);
    info!(
        version = VERSION,
        node = config.settings.node_id,
        roles = config.settings.process_roles.0.join(","),
        shards = cpus.len(),
        cpus = used_cpus.iter().map(usize::to_string).collect::<Vec<_>>().join(","),
        cpu_quota,
        memory_mib = memory >> 20,
        durability = ?config.topic(None).durability,
        dirs = config.data_dirs.join(","),
        kernel = host.kernel,
        open_files = host.limits.open_files,
        "flowstoned starts"
    );
    let served = if dev { Served::Dev } else { Served::Formatted };
    let boot = Boot::new(config, cpus.len(), memory, served, unlocked);
    boot.run_on(cpus.iter().collect::<BTreeSet<_>>().len());
    let shards = boot.clone();
    let run_shard = move |index| shards.clone().run(index);
    match cpu_quota {
        Some(_) => launch_unpinned(cpus.len(), run_shard)?,
        None => launch(Plan { cpus }, run_shard)?,
    }
    boot.outcome()
}

fn configure_io(config: &Config, unlocked: &Unlocked) {
    use flowstone_config::IoMode;
    use flowstone_runtime::{DiskBlocking, Io, set_disks, set_io};
    set_io(match config.settings.io {
        IoMode::Auto => Io::Auto,
        IoMode::Uring => Io::Uring,
        IoMode::Epoll => Io::Epoll,
    });
    let dirs = config.all_dirs().chain([&config.settings.audit_dir]);
    let disk = |dir: &String| {
        // The disk of a directory that could not be locked may hang, so it is not examined.
        let is_locked = !unlocked.contains_key(Path::new(dir));
        (PathBuf::from(dir), if is_locked { disk_blocking(dir) } else { DiskBlocking::default() })
    };
    set_disks(dirs.filter(|dir| !dir.is_empty()).map(disk).collect());
}

fn disk_blocking(dir: &str) -> flowstone_runtime::DiskBlocking {
    use flowstone_host::{drive_queue, has_ext4_journal, is_on_software_raid, mount};
    let root = Root(PathBuf::from("/"));
    let dir = std::path::absolute(dir).map_or_else(|_| dir.into(), |it| it.display().to_string());
    // Of the file systems, only ext4 with a journal can block the shard. XFS refuses a write that would
    // block, and io_uring then gives the write to a kernel worker. Software RAID blocks below either.
    let first_writes_block = has_ext4_journal(&root, &dir);
    let is_lazy = mount(&root, &dir).is_ok_and(|it| it.has("lazytime"));
    let queue = drive_queue(&root, &dir);
    let all_writes_block = first_writes_block && !is_lazy || is_on_software_raid(&root, &dir);
    flowstone_runtime::DiskBlocking { queue, first_writes_block, all_writes_block }
}

/// Turns core dumps off, because they would contain secrets. The kernel ignores the size limit of 0
/// if `kernel.core_pattern` names a program, so `coredump_filter` also excludes all memory.
/// `PR_SET_DUMPABLE` would do both, but would also close `/proc/PID` to monitoring and to
/// profilers.
fn forbid_core_dumps() {
    use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
    let none = Rlimit { current: Some(0), ..getrlimit(Resource::Core) };
    let limited = setrlimit(Resource::Core, none).map_err(io::Error::from);
    let filtered = std::fs::write("/proc/self/coredump_filter", "0");
    // A kernel without core dumps has no filter.
    if let Err(why) = limited.and(filtered)
        && why.kind() != io::ErrorKind::NotFound
    {
        warn!(%why, "cannot turn core dumps off: a dump would have passwords and private keys");
    }
}

/// The most memory that `dev` takes without `flowstone.memory.bytes`. It runs beside a developer's other programs.
const DEV_MEMORY_BYTES: u64 = 512 * 1024 * 1024;

/// One CPU for each shard.
fn cpus(config: &Config, allowed: &[usize]) -> anyhow::Result<Vec<usize>> {
    let chosen = match &config.settings.cpus {
        None => allowed.to_vec(),
        Some(list) => flowstone_host::parse_cpus(list).map_err(anyhow::Error::msg)?,
    };
    flowstone_host::check_cpus(&chosen).map_err(anyhow::Error::msg)?;
    let shards = config.settings.shards.map_or(chosen.len(), |shards| shards as usize);
    if shards > chosen.len() {
        warn!(shards, cpus = chosen.len(), "more shards than CPUs: some shards share a CPU");
    }
    Ok(chosen.iter().copied().cycle().take(shards).collect())
}

/// Logs whether the log directories are on encrypted disks. Fails if encryption is required, and a
/// directory is not known to have it.
fn check_encryption(config: &Config, unlocked: &Unlocked) -> anyhow::Result<()> {
    const REQUIRED: &str = "flowstone.data.encryption=required";
    let is_required = config.settings.data_encryption == DataEncryption::Required;
    for name in config.all_dirs().filter(|name| !unlocked.contains_key(Path::new(name))) {
        let dir = std::path::absolute(name)?;
        let dir = dir.display().to_string();
        match is_dir_encrypted(&Root(PathBuf::from("/")), &dir) {
            Ok(encrypted) if encrypted || !is_required => info!(dir, encrypted, "disk encryption"),
            Ok(_) => bail!(
                "{dir} is not on an encrypted disk, and {REQUIRED}: put log.dirs on one (docs/servers.md, \"Prepare the disks\")"
            ),
            Err(why) if is_required => {
                bail!(
                    "{REQUIRED}, and the kernel does not report whether {dir} is encrypted: {why}"
                )
            }
            Err(why) => info!(dir, %why, "disk encryption is unknown"),
        }
    }
    Ok(())
}

/// Log directories that could not be locked, with the reason for each.
type Unlocked = BTreeMap<PathBuf, StorageError>;

/// Locks the log directories. Returns the locks, and the directories that could not be locked. Fails if a
/// directory is missing or in use, or if the directory of the metadata log cannot be locked.
fn lock_data(config: &Config, dev: bool) -> anyhow::Result<(Vec<std::fs::File>, Unlocked)> {
    let mut locks = Vec::new();
    let mut unlocked = Unlocked::new();
    let mut leave_unlocked = |dir: &Path, why: io::Error| {
        let path = dir.join(flowstone_log::names::LOCK);
        let source = Arc::new(why);
        unlocked.insert(dir.to_owned(), StorageError::Io { action: Action::Open, path, source });
    };
    for name in config.all_dirs() {
        let dir = Path::new(name);
        let opened = if dev { std::fs::create_dir_all(dir) } else { Ok(()) };
        let opened = opened.and_then(|()| {
            let mut options = std::fs::File::options();
            options
                .create(true)
                .truncate(false)
                .write(true)
                .open(dir.join(flowstone_log::names::LOCK))
        });
        let shown = dir.display();
        let file = match opened {
            Ok(file) => file,
            Err(why) if why.kind() == io::ErrorKind::NotFound => bail!(
                "{shown} does not exist: correct log.dirs, mount the disk, or make it and run `{}` once. If its disk is lost, take it out of log.dirs",
                config.format_command()
            ),
            Err(why) if *name == config.metadata_dir => {
                let owner = match why.kind() {
                    io::ErrorKind::PermissionDenied => {
                        ": it must belong to the user that runs flowstoned"
                    }
                    // A systemd service also gets this error if its sandbox forbids the write.
                    io::ErrorKind::ReadOnlyFilesystem => {
                        ": mount it writable, or name it in ReadWritePaths= of flowstone.service"
                    }
                    _ => "",
                };
                return Err(why).with_context(|| format!("cannot write to {shown}{owner}"));
            }
            Err(why) => {
                leave_unlocked(dir, why);
                continue;
            }
        };
        match fcntl_lock(&file, FlockOperation::NonBlockingLockExclusive) {
            Ok(()) => locks.push(file),
            Err(Errno::AGAIN | Errno::ACCESS) => bail!(
                "{shown} is in use by another broker process: stop that process, or correct log.dirs"
            ),
            Err(why) if *name == config.metadata_dir => {
                return Err(why).with_context(|| format!("cannot lock {shown}"));
            }
            Err(why) => leave_unlocked(dir, why.into()),
        }
    }
    Ok((locks, unlocked))
}
