//! The processes of a cluster: configured and formatted as an operator does it, with dynamic voters.
//!
//! Invariant: when it is dropped, the processes end first, then their disks go, then the network.

use std::collections::BTreeMap;
use std::fmt::Write;
use std::fs;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::thread::sleep;
use std::time::{Duration, Instant};

use anyhow::{Context, ensure};
use rustix::process::Signal;

use super::daemon::{Daemon, Launch};
use super::filesystem::{FileSystem, run};
use super::network::Network;
use super::ports::free_listener;

/// Of every cluster here.
pub const CLUSTER_ID: &str = "MkU3OEVBNTcwNTJENDM2Qg";
/// How long a scenario waits for what must come. Criteria of speed are shorter, and are judged apart.
pub const PATIENCE: Duration = Duration::from_secs(90);
/// How often it looks meanwhile.
const LOOK_EVERY: Duration = Duration::from_millis(25);

/// Of every node. The nodes share one machine.
const SETTINGS: &[(&str, &str)] = &[
    ("controller.listener.names", "CONTROLLER"),
    ("listener.security.protocol.map", "CONTROLLER:PLAINTEXT,PLAINTEXT:PLAINTEXT"),
    ("default.replication.factor", "3"),
    ("min.insync.replicas", "2"),
    ("offsets.topic.num.partitions", "4"),
    ("group.initial.rebalance.delay.ms", "0"),
    ("flowstone.memory.bytes", "134217728"),
    ("flowstone.journal.bytes", "16777216"),
];

/// Which nodes there are, and what they have.
#[derive(Default)]
pub struct Layout {
    /// The first voters.
    pub voters: Vec<i32>,
    /// Controllers that are formatted to be added later.
    pub spares: Vec<i32>,
    /// A broker that is also a voter is a combined node.
    pub brokers: Vec<i32>,
    /// Of all nodes, beside the usual ones.
    pub settings: Vec<(&'static str, String)>,
    /// File systems for the log directories of some nodes.
    pub disks: BTreeMap<i32, FileSystem>,
    /// Has a host for each node. Without it, all listen on the loopback address.
    pub network: Option<Network>,
}

impl Layout {
    /// Controllers 1 to 3 and brokers 4 to 6.
    pub fn separate() -> Self {
        Self { voters: vec![1, 2, 3], brokers: vec![4, 5, 6], ..Self::default() }
    }

    /// Nodes 1 to 3, with both roles.
    pub fn combined() -> Self {
        Self { voters: vec![1, 2, 3], brokers: vec![1, 2, 3], ..Self::default() }
    }

    /// With this key on all nodes.
    pub fn set(mut self, key: &'static str, value: &str) -> Self {
        self.settings.push((key, value.to_owned()));
        self
    }
}

struct Node {
    launch: Launch,
    config: PathBuf,
    metrics: SocketAddr,
    daemon: Option<Daemon>,
    is_frozen: bool,
}

/// See the file.
pub struct Cluster {
    nodes: BTreeMap<i32, Node>,
    /// The file systems of the nodes that have their own.
    pub disks: BTreeMap<i32, FileSystem>,
    network: Option<Network>,
    /// Where clients connect.
    pub brokers: BTreeMap<i32, SocketAddr>,
    /// The controller listeners.
    pub controllers: BTreeMap<i32, SocketAddr>,
    /// The command `flowstone`.
    tool: String,
}

impl Cluster {
    /// Writes each node's `server.properties` and formats its directory.
    pub(super) fn format(flowstoned: &Path, folder: &Path, layout: Layout) -> anyhow::Result<Self> {
        let Layout { voters, spares, brokers, settings, disks, network } = layout;
        let mut held = Vec::new(); // So that no port is given twice.
        let mut listen = |id: i32, port: u16| -> SocketAddr {
            if network.is_some() {
                return (Network::address(id), port).into();
            }
            held.push(free_listener());
            held[held.len() - 1].local_addr().expect("it is bound")
        };
        let controllers: BTreeMap<_, _> =
            voters.iter().chain(&spares).map(|id| (*id, listen(*id, 9093))).collect();
        let brokers: BTreeMap<_, _> = brokers.iter().map(|id| (*id, listen(*id, 9092))).collect();
        let bootstrap: Vec<_> = controllers.values().map(ToString::to_string).collect();
        let mut nodes = BTreeMap::new();
        for (id, address) in
            controllers.clone().into_iter().chain(brokers.clone()).collect::<BTreeMap<_, _>>()
        {
            let own = folder.join(format!("node-{id}"));
            fs::create_dir_all(&own)?;
            let data = disks.get(&id).map_or(own.as_path(), FileSystem::path).join("data");
            let mut roles = Vec::new();
            let mut listeners = Vec::new();
            for (role, name, all) in
                [("broker", "PLAINTEXT", &brokers), ("controller", "CONTROLLER", &controllers)]
            {
                if let Some(address) = all.get(&id) {
                    roles.push(role);
                    listeners.push(format!("{name}://{address}"));
                }
            }
            let metrics = listen(id, 9404);
            let mut keys: BTreeMap<_, _> =
                SETTINGS.iter().map(|(key, value)| (*key, (*value).to_owned())).collect();
            keys.extend([
                ("node.id", id.to_string()),
                ("process.roles", roles.join(",")),
                ("listeners", listeners.join(",")),
                ("controller.quorum.bootstrap.servers", bootstrap.join(",")),
                ("log.dirs", data.display().to_string()),
                ("flowstone.metrics.listener", metrics.to_string()),
                ("flowstone.shards", if brokers.contains_key(&id) { "2" } else { "1" }.to_owned()),
            ]);
            keys.extend(settings.iter().cloned());
            let mut text = String::new();
            keys.iter().try_for_each(|(key, value)| writeln!(text, "{key}={value}"))?;
            let config = own.join("server.properties");
            let log = own.join("flowstoned.log");
            fs::write(&config, text)?;
            let mut launch = Launch::of_node(flowstoned, config.clone(), data, log, address);
            if let Some(network) = &network {
                launch.under(network.words(id));
            }
            nodes.insert(id, Node { launch, config, metrics, daemon: None, is_frozen: false });
        }
        let tool = flowstoned.with_file_name("flowstone").display().to_string();
        let cluster = Self { nodes, disks, network, brokers, controllers, tool };
        let voter = |id: &i32| {
            let directory = run(&cluster.tool, &["random-uuid"])?;
            Ok(format!("{id}@{}:{}", cluster.controllers[id], directory.trim()))
        };
        let list = voters.iter().map(voter).collect::<anyhow::Result<Vec<_>>>()?.join(",");
        for id in cluster.ids() {
            if voters.contains(&id) {
                cluster.format_with(id, &["--initial-controllers", &list])?;
            } else {
                cluster.format_again(id)?;
            }
        }
        Ok(cluster)
    }

    /// Formats an empty directory. A controller is no voter then.
    pub fn format_again(&self, id: i32) -> anyhow::Result<()> {
        let is_controller = self.controllers.contains_key(&id);
        self.format_with(id, if is_controller { &["--no-initial-controllers"] } else { &[] })
    }

    fn format_with(&self, id: i32, more: &[&str]) -> anyhow::Result<()> {
        let config = self.nodes[&id].config.display().to_string();
        run(&self.tool, &[&["format", "-t", CLUSTER_ID, "-c", &config], more].concat()).map(drop)
    }

    /// All nodes.
    pub fn ids(&self) -> Vec<i32> {
        self.nodes.keys().copied().collect()
    }

    /// All brokers.
    pub fn broker_ids(&self) -> Vec<i32> {
        self.brokers.keys().copied().collect()
    }

    /// Whether its process runs, and is not paused.
    pub fn is_awake(&self, id: i32) -> bool {
        self.nodes[&id].daemon.is_some() && !self.nodes[&id].is_frozen
    }

    /// How a node is started, and where its data and its log are.
    pub fn launch(&self, id: i32) -> &Launch {
        &self.nodes[&id].launch
    }

    /// Of a node that runs.
    pub fn daemon(&self, id: i32) -> &Daemon {
        self.nodes[&id].daemon.as_ref().expect("the node runs")
    }

    /// Where a node serves `/metrics`.
    pub fn metrics(&self, id: i32) -> SocketAddr {
        self.nodes[&id].metrics
    }

    /// Of a cluster that was laid out with one.
    pub fn network(&self) -> &Network {
        self.network.as_ref().expect("laid out with a network")
    }

    fn node(&mut self, id: i32) -> &mut Node {
        self.nodes.get_mut(&id).expect("a node of this cluster")
    }

    /// Starts nodes together. Returns how long it took until all were ready.
    pub fn start(&mut self, ids: &[i32]) -> anyhow::Result<Duration> {
        let began = Instant::now();
        for &id in ids {
            let node = self.node(id);
            assert!(node.daemon.is_none(), "node {id} runs");
            node.daemon = Some(node.launch.begin()?);
            node.is_frozen = false;
        }
        for &id in ids {
            let daemon = self.node(id).daemon.as_mut().expect("it was started");
            daemon.wait_until_ready().with_context(|| format!("node {id}"))?;
        }
        Ok(began.elapsed())
    }

    /// SIGKILL to all of them at once.
    pub fn kill(&mut self, ids: &[i32]) -> anyhow::Result<()> {
        self.must_run()?;
        self.end(ids, Signal::KILL)?.into_iter().try_for_each(Daemon::kill)
    }

    /// SIGTERM to all of them at once. Each must end with status 0.
    pub fn stop(&mut self, ids: &[i32]) -> anyhow::Result<()> {
        self.must_run()?;
        for (id, mut daemon) in ids.iter().zip(self.end(ids, Signal::TERM)?) {
            let status = daemon.ends(PATIENCE).with_context(|| format!("SIGTERM to node {id}"))?;
            ensure!(status.success(), "node {id} ended with {status}");
        }
        Ok(())
    }

    fn end(&mut self, ids: &[i32], signal: Signal) -> anyhow::Result<Vec<Daemon>> {
        ids.iter().try_for_each(|id| self.daemon(*id).signal(signal))?;
        Ok(ids.iter().filter_map(|id| self.node(*id).daemon.take()).collect())
    }

    /// SIGSTOP.
    pub fn freeze(&mut self, ids: &[i32]) -> anyhow::Result<()> {
        ids.iter().try_for_each(|id| self.daemon(*id).signal(Signal::STOP))?;
        for &id in ids {
            self.daemon(id).freeze()?;
            self.node(id).is_frozen = true;
        }
        Ok(())
    }

    /// SIGCONT.
    pub fn thaw(&mut self, ids: &[i32]) -> anyhow::Result<()> {
        for &id in ids {
            self.daemon(id).signal(Signal::CONT)?;
            self.node(id).is_frozen = false;
        }
        Ok(())
    }

    /// These nodes lose their power in one instant. Their disks are mounted again; they are not started.
    pub fn cut_power(&mut self, ids: &[i32]) -> anyhow::Result<()> {
        self.freeze(ids)?;
        ids.iter().try_for_each(|id| self.disks[id].cut_power())?;
        self.kill(ids)?;
        ids.iter().try_for_each(|id| self.disks.get_mut(id).expect("it was cut").power_on())
    }

    /// An error if a node has ended by itself.
    pub fn must_run(&mut self) -> anyhow::Result<()> {
        for (id, node) in &mut self.nodes {
            if let Some(daemon) = &mut node.daemon {
                daemon.must_run().with_context(|| format!("node {id}"))?;
            }
        }
        Ok(())
    }

    /// Tries until `look` succeeds. After [`PATIENCE`], its last error is the reason.
    pub fn until<T>(
        &mut self,
        what: &str,
        mut look: impl FnMut(&Self) -> anyhow::Result<T>,
    ) -> anyhow::Result<T> {
        let until = Instant::now() + PATIENCE;
        loop {
            self.must_run()?;
            let began = Instant::now();
            match look(self) {
                Ok(found) => return Ok(found),
                Err(why) if Instant::now() > until => {
                    return Err(why.context(format!("waited {PATIENCE:?} for {what}")));
                }
                // A look at many partitions must not take the CPU from the nodes.
                Err(_) => sleep(began.elapsed().clamp(LOOK_EVERY, 10 * LOOK_EVERY)),
            }
        }
    }
}
