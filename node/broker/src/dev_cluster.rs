//! `flowstoned dev --nodes N`: a cluster on one host. Each node is a process of its own, with an ordinary `server.properties`.

use anyhow::{Context, bail, ensure};
use flowstone_config::{Config, File, properties};
use flowstone_log::{MetaProperties, names};
use flowstone_metadata::MetadataVersion;
use flowstone_metadata::format::Format;
use flowstone_types::{NodeId, Timestamp, Uuid};
use rustix::net::{self, AddressFamily, SocketFlags, SocketType, sockopt};
use rustix::process::{Pid, Signal, kill_process};
use rustix::thread::{CpuSet, sched_getaffinity};
use signal_hook::consts::{SIGHUP, SIGINT, SIGTERM};
use std::collections::BTreeMap;
use std::fs;
use std::io::{self, Write};
use std::net::{Ipv4Addr, SocketAddr, TcpStream};
use std::os::fd::OwnedFd;
use std::os::unix::fs::OpenOptionsExt;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, UNIX_EPOCH};

/// How often the processes are looked at.
const LOOK: Duration = Duration::from_millis(50);
/// The metrics port of the first node. The usual 9644 is followed by the port of the console.
const METRICS_PORT: u16 = 9651;
/// The nodes share the host with a developer's other programs.
const CPUS_OF_NODE_MAX: usize = 2;
/// The keys that make the processes one cluster.
const OWN_KEYS: [&str; 6] = [
    "node.id",
    "process.roles",
    "listeners",
    "log.dirs",
    "metadata.log.dir",
    "controller.quorum.voters",
];

/// The options of the command.
pub struct Options<'a> {
    /// Has one directory for each node.
    pub data: &'a Path,
    /// The number of nodes.
    pub nodes: u16,
    /// The client port of the first node, or 0 for free ports.
    pub port: u16,
    /// The memory of each node.
    pub memory_bytes: u64,
    /// Keys for all nodes.
    pub set: &'a [(String, String)],
}

struct Node {
    id: u16,
    dir: PathBuf,
    clients: Port,
    controller: Port,
    metrics: Port,
    process: Option<Child>,
}

/// Runs the cluster until a signal stops it, or until all nodes have ended.
pub fn run(options: &Options<'_>) -> anyhow::Result<()> {
    if let Some((key, _)) = options.set.iter().find(|(key, _)| OWN_KEYS.contains(&key.as_str())) {
        bail!("--nodes chooses {key} for each node: leave it out of --set");
    }
    let _lock = lock(options)?;
    let nodes = (1..=options.nodes).map(|id| Node::new(options, id));
    let mut nodes = nodes.collect::<anyhow::Result<Vec<_>>>()?;
    for node in &nodes {
        write(&node.config(), configuration(options, node, &nodes)?.as_bytes())?;
    }
    format_new(&nodes)?;
    let stop = Arc::new(AtomicBool::new(false));
    for signal in [SIGINT, SIGTERM, SIGHUP] {
        signal_hook::flag::register(signal, Arc::clone(&stop))?;
    }
    let outcome = supervise(&mut nodes, &stop);
    say("  Stopping the nodes. The last one may wait some seconds for a controller.");
    for process in nodes.iter().filter_map(|node| node.process.as_ref()) {
        kill_process(Pid::from_child(process), Signal::TERM)?;
    }
    for node in &mut nodes {
        node.wait()?;
    }
    outcome
}

fn supervise(nodes: &mut [Node], stop: &AtomicBool) -> anyhow::Result<()> {
    nodes.iter_mut().try_for_each(Node::start)?;
    let mut is_ready = false;
    while !stop.load(Ordering::Relaxed) {
        for node in &mut *nodes {
            let Some(process) = &mut node.process else { continue };
            let Some(status) = process.try_wait()? else { continue };
            node.wait()?;
            if !is_ready {
                let log = fs::read_to_string(node.log()).unwrap_or_default();
                bail!("node {} cannot start: {}", node.id, log.lines().last().unwrap_or_default());
            }
            let id = node.id;
            let command = node.command();
            say(&format!("  Node {id} has ended ({status}). To restart it, run: {command}"));
        }
        // A node listens for clients once it serves them.
        if !is_ready && nodes.iter().all(|node| TcpStream::connect(node.clients.address).is_ok()) {
            is_ready = true;
            welcome(nodes);
        }
        if nodes.iter().all(|node| node.process.is_none()) {
            break;
        }
        std::thread::sleep(LOOK);
    }
    Ok(())
}

fn welcome(nodes: &[Node]) {
    let addresses: Vec<_> = nodes.iter().map(|node| node.clients.address.to_string()).collect();
    let version = flowstone_runtime::version::current();
    let addresses = addresses.join(",");
    say(&format!("\n  Flowstone {version} is ready. Kafka clients connect to {addresses}\n"));
    for node in nodes {
        let id = node.id;
        let clients = node.clients.address;
        let metrics = node.metrics.address;
        say(&format!(
            "  Node {id}   {clients}   http://{metrics}/metrics   {}",
            node.log().display()
        ));
    }
    let last = nodes.last().expect("a cluster has nodes");
    say(&format!(
        "
  In another terminal:
    Open the console   {} -b {addresses} console
    Kill a node        kill -9 $(cat {})
    Restart it         {}

  Ctrl-C stops the nodes that were started here. The data stays.\n",
        quoted(&program().with_file_name("flowstone")),
        quoted(&last.pid_file()),
        last.command()
    ));
}

/// The cluster keeps running if nobody reads its output.
fn say(line: &str) {
    let _ = writeln!(io::stdout(), "{line}");
}

/// This program, as the user has named it.
fn program() -> PathBuf {
    std::env::args_os().next().unwrap_or_default().into()
}

/// A path as one word of a shell.
fn quoted(path: &Path) -> String {
    shlex::try_quote(&path.to_string_lossy()).expect("a path has no NUL").into_owned()
}

/// Locks the directory, and checks that it is new or has a cluster of this size.
fn lock(&Options { data, nodes, .. }: &Options<'_>) -> anyhow::Result<fs::File> {
    let shown = data.display();
    let lock = fs::create_dir_all(data).and_then(|()| fs::File::open(data));
    let lock = lock.with_context(|| format!("cannot create {shown}"))?;
    ensure!(
        lock.try_lock().is_ok(),
        "another cluster runs in {shown}: stop it, or use --data and --port"
    );
    ensure!(
        !data.join(names::META_PROPERTIES).exists(),
        "{shown} has the data of a single node: choose another directory with --data"
    );
    let found = (1..u16::MAX).take_while(|id| node_dir(data, *id).exists()).count();
    ensure!(
        found == 0 || found == usize::from(nodes),
        "{shown} has a cluster of {found} nodes: use --nodes {found}, or choose another directory with --data"
    );
    Ok(lock)
}

fn node_dir(data: &Path, id: u16) -> PathBuf {
    data.join(format!("node{id}"))
}

/// The checked `server.properties` of a node. The voters are static, so their ports may differ at each start.
fn configuration(options: &Options<'_>, node: &Node, all: &[Node]) -> anyhow::Result<String> {
    let voters: Vec<_> =
        all.iter().map(|it| format!("{}@{}", it.id, it.controller.address)).collect();
    let clients = node.clients.address;
    let controller = node.controller.address;
    let mask = sched_getaffinity(None)?;
    let cpus: Vec<_> = (0..CpuSet::MAX_CPU).filter(|cpu| mask.is_set(*cpu)).collect();
    let share = (cpus.len() / all.len()).clamp(1, CPUS_OF_NODE_MAX);
    let own = cpus.iter().cycle().skip(usize::from(node.id - 1) * share).take(share);
    let mut keys = BTreeMap::from([
        ("process.roles", "broker,controller".to_owned()),
        ("node.id", node.id.to_string()),
        ("listeners", format!("PLAINTEXT://{clients},CONTROLLER://{controller}")),
        ("controller.listener.names", "CONTROLLER".to_owned()),
        ("controller.quorum.voters", voters.join(",")),
        ("log.dirs", std::path::absolute(node.data())?.display().to_string()),
        ("flowstone.metrics.listener", node.metrics.address.to_string()),
        ("flowstone.memory.bytes", options.memory_bytes.to_string()),
        ("flowstone.cpus", own.map(usize::to_string).collect::<Vec<_>>().join(",")),
        ("flowstone.log.format", "human".to_owned()),
        ("min.insync.replicas", "2".to_owned()),
    ]);
    for key in [
        "default.replication.factor",
        "offsets.topic.replication.factor",
        "transaction.state.log.replication.factor",
        "share.coordinator.state.topic.replication.factor",
    ] {
        keys.insert(key, all.len().min(3).to_string());
    }
    let text = |keys: &BTreeMap<&str, String>| -> String {
        keys.iter().map(|(key, value)| properties::line(key, value)).collect()
    };
    Config::load(
        Some(File { name: "flowstoned dev", bytes: text(&keys).as_bytes() }),
        options.set,
    )?;
    keys.extend(options.set.iter().map(|(key, value)| (key.as_str(), value.clone())));
    // As with `--port`, further nodes take the next ports.
    if let Some(address) = keys.get_mut("flowstone.registry.listener")
        && let Some((host, port)) = address.rsplit_once(':')
        && let Ok(port @ 1..) = port.parse::<u16>()
    {
        *address = format!("{host}:{}", u32::from(port) + u32::from(node.id) - 1);
    }
    Ok(text(&keys))
}

/// Formats the nodes without data, with the cluster id of the others.
fn format_new(nodes: &[Node]) -> anyhow::Result<()> {
    let fresh_id = || loop {
        if let Some(id) = Uuid::from_random(flowstone_tls::random()) {
            return id;
        }
    };
    let meta = |node: &Node| node.data().join(names::META_PROPERTIES);
    let known = |node| MetaProperties::decode(&fs::read_to_string(meta(node)).ok()?).ok();
    let cluster_id =
        nodes.iter().find_map(known).map_or_else(|| fresh_id().to_string(), |it| it.cluster_id);
    for node in nodes.iter().filter(|node| !meta(node).exists()) {
        let format = Format {
            cluster_id: cluster_id.clone(),
            node_id: NodeId(node.id.into()),
            version: MetadataVersion::LATEST,
            features: Vec::new(),
            credentials: Vec::new(),
            standalone: None,
            directory_ids: vec![fresh_id()],
        };
        for file in format.files(Timestamp(UNIX_EPOCH.elapsed()?.as_millis() as i64))? {
            write(&node.data().join(&file.path), &file.bytes)?;
        }
    }
    Ok(())
}

/// Puts a file and its new directories on stable storage. Only its owner may read it, because `--set` may have passwords.
fn write(path: &Path, bytes: &[u8]) -> anyhow::Result<()> {
    let written = || -> io::Result<()> {
        let (path, temporary) = (std::path::absolute(path)?, path.with_extension("tmp"));
        let new = path.ancestors().take_while(|it| !it.exists()).count();
        fs::create_dir_all(path.parent().expect("a file is in a directory"))?;
        let mut options = fs::File::options();
        let mut file =
            options.write(true).create(true).truncate(true).mode(0o600).open(&temporary)?;
        file.write_all(bytes)?;
        file.sync_all()?;
        fs::rename(&temporary, &path)?;
        // One more, for the directory that `lock` has created.
        path.ancestors().skip(1).take(new + 1).try_for_each(|dir| fs::File::open(dir)?.sync_all())
    };
    written().with_context(|| format!("cannot write {}", path.display()))
}

impl Node {
    fn new(options: &Options<'_>, id: u16) -> anyhow::Result<Self> {
        let nth = |first: u16| if options.port == 0 { Some(0) } else { first.checked_add(id - 1) };
        let port = nth(options.port).context("--port is too high for so many nodes")?;
        let clients = Port::reserve(port).with_context(|| {
            format!("node {id} cannot listen on port {port}: stop the program that uses it, or use --port")
        })?;
        let metrics =
            Port::reserve(nth(METRICS_PORT).unwrap_or(0)).or_else(|_| Port::reserve(0))?;
        let dir = node_dir(options.data, id);
        let controller = Port::reserve(0)?;
        Ok(Self { id, dir, clients, controller, metrics, process: None })
    }

    fn start(&mut self) -> anyhow::Result<()> {
        let log = fs::File::options().create(true).append(true).open(self.log())?;
        let mut command = Command::new(std::env::current_exe()?);
        command.arg("--stop-with-parent").arg("--config").arg(self.config());
        // In a group of its own, a node gets one signal from here and none from the terminal.
        command.stdin(Stdio::null()).stdout(log.try_clone()?).stderr(log).process_group(0);
        let pid = self.process.insert(command.spawn()?).id();
        Ok(fs::write(self.pid_file(), format!("{pid}\n"))?)
    }

    /// Waits for the end of the process. Its id may then be given to another process.
    fn wait(&mut self) -> io::Result<()> {
        let _ = fs::remove_file(self.pid_file());
        self.process.take().map_or(Ok(()), |mut process| process.wait().map(drop))
    }

    fn command(&self) -> String {
        format!("{} --config {}", quoted(&program()), quoted(&self.config()))
    }

    fn config(&self) -> PathBuf {
        self.dir.join("server.properties")
    }

    fn data(&self) -> PathBuf {
        self.dir.join("data")
    }

    fn log(&self) -> PathBuf {
        self.dir.join("log")
    }

    fn pid_file(&self) -> PathBuf {
        self.dir.join("pid")
    }
}

/// A socket that is bound and does not listen. The node can bind its port too, and the kernel chooses it for no other program
/// while the node is down.
struct Port {
    address: SocketAddr,
    _socket: OwnedFd,
}

impl Port {
    fn reserve(port: u16) -> io::Result<Self> {
        let socket =
            net::socket_with(AddressFamily::INET, SocketType::STREAM, SocketFlags::CLOEXEC, None)?;
        sockopt::set_socket_reuseaddr(&socket, true)?;
        net::bind(&socket, &SocketAddr::from((Ipv4Addr::LOCALHOST, port)))?;
        Ok(Self { address: net::getsockname(&socket)?.try_into()?, _socket: socket })
    }
}
