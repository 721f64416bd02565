//! The nodes of a simulated cluster: their configurations, their disks and their starts.

use std::cell::Cell;
use std::collections::BTreeMap;
use std::io;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::rc::Rc;
use std::time::Duration;

use flowstone_broker::{Boot, Probe, Served};
use flowstone_config::{Config, File};
use flowstone_log::{MetaProperties, names};
use flowstone_metadata::MetadataVersion;
use flowstone_metadata::format::{Format, InitialControllers};
use flowstone_runtime::sim::{Control, MachineId, World};
use flowstone_runtime::{fs, sleep, wall_clock};
use flowstone_types::{NodeId, Uuid};
use flowstone_wire::messages::add_raft_voter_request::Listener;
use flowstone_wire::messages::{AddRaftVoterRequest, RemoveRaftVoterRequest};
use flowstone_wire::string;

use super::operator::TIMEOUT_MS;
use super::witness::Witness;
use crate::nemesis::{Kinds, Victim};
use crate::scenarios::broker::{drawn_placement, run};
use crate::seeds::Stats;

/// What clients connect to.
pub const PORT: u16 = 9092;
/// What nodes connect to.
pub const CONTROLLER_PORT: u16 = 9093;
/// The name of that listener.
pub const CONTROLLER_LISTENER: &str = "CONTROLLER";
/// Sessions as short as runs are.
pub const SHORT_SESSIONS: &str =
    "broker.heartbeat.interval.ms=200\nbroker.session.timeout.ms=1000\n";
/// Lines of `server.properties`: all compacted topics are compacted all the time, the internal ones too.
pub const EAGER_CLEANER: &str = "log.cleaner.backoff.ms=0\nlog.cleaner.max.compaction.lag.ms=300\n";
/// A line of `server.properties`: tombstones and markers expire soon.
pub const SHORT_TOMBSTONES: &str = "log.cleaner.delete.retention.ms=100\n";
/// Lines of `server.properties` for a single broker.
pub const ONE_REPLICA: &str = "offsets.topic.replication.factor=1\ndefault.replication.factor=1\nmin.insync.replicas=1\n\
    transaction.state.log.replication.factor=1\ntransaction.state.log.min.isr=1\n\
    share.coordinator.state.topic.replication.factor=1\nshare.coordinator.state.topic.min.isr=1\n";
/// Memory for caches and requests.
pub const MEMORY_BYTES: u64 = 16 << 20;
/// Where a node's data is.
pub const DATA: &str = "/data";
/// The id of a cluster, unless it gets another one.
pub const CLUSTER_ID: Uuid = Uuid(7);

/// One machine of the cluster.
#[derive(Clone)]
pub struct Member {
    /// Its node id.
    pub id: i32,
    /// The machine.
    pub machine: MachineId,
    /// The id of its only log directory.
    pub directory: Uuid,
    /// Whether the cluster starts without it.
    pub is_spare: bool,
    cluster_id: Uuid,
    shards: usize,
    properties: Rc<str>,
    /// The voters that it is formatted with, if they are not in its properties.
    initial_voters: Option<InitialControllers>,
    witness: Rc<Witness>,
}

/// Which nodes a cluster has.
#[derive(Clone, Copy, Debug)]
pub struct Layout {
    /// The voters at the start.
    pub controllers: i32,
    /// Whether they are the brokers, too. Otherwise there are three more nodes.
    pub combined: bool,
    /// Whether the voters are in the metadata log and can change (KIP-853).
    pub dynamic: bool,
    /// Whether a broker can be added, and a controller if the voters are dynamic.
    pub has_spares: bool,
}

impl Member {
    /// Whether clients connect to it.
    pub fn is_broker(&self) -> bool {
        self.properties.contains("PLAINTEXT://")
    }

    /// Whether it can be a voter.
    pub fn is_controller(&self) -> bool {
        self.properties.contains("CONTROLLER://")
    }

    /// What clients connect to.
    pub fn address(&self, control: &Control) -> SocketAddr {
        SocketAddr::new(control.address(self.machine), PORT)
    }

    /// The request that makes it a voter.
    pub fn addition_as_voter(&self, control: &Control) -> AddRaftVoterRequest {
        let listener = Listener::default()
            .with_name(string(CONTROLLER_LISTENER))
            .with_host(string(control.address(self.machine).to_string()))
            .with_port(CONTROLLER_PORT);
        AddRaftVoterRequest::default()
            .with_cluster_id(None)
            .with_timeout_ms(TIMEOUT_MS)
            .with_voter_id(self.id)
            .with_voter_directory_id(self.directory)
            .with_listeners(vec![listener])
    }

    /// The request that makes it an observer.
    pub fn removal_as_voter(&self) -> RemoveRaftVoterRequest {
        let request = RemoveRaftVoterRequest::default().with_cluster_id(None);
        request.with_voter_id(self.id).with_voter_directory_id(self.directory)
    }

    /// What watches all nodes of its cluster.
    pub(crate) fn witness(&self) -> &Rc<Witness> {
        &self.witness
    }

    /// Unclean elections in its cluster may lose committed records of this topic.
    pub fn allow_loss(&self, topic: &'static str) {
        self.witness.allow_loss(topic);
    }

    /// Ends the witness's checks, before a disk loses committed records without an unclean election.
    pub fn dismiss_witness(&self) {
        self.witness.dismiss();
    }

    /// Another machine with the same node id, and an empty disk. Only for brokers that are no controllers.
    #[must_use]
    pub fn replaced_by(&self, world: &World, machine: MachineId) -> Self {
        let ip = |machine| world.address(machine).to_string();
        let properties = self.properties.replace(&ip(self.machine), &ip(machine));
        let directory = Uuid(self.directory.0 + 1_000);
        Self { machine, directory, properties: properties.into(), ..self.clone() }
    }

    /// The same node of a cluster with this id.
    #[must_use]
    pub fn in_cluster(self, cluster_id: Uuid) -> Self {
        Self { cluster_id, ..self }
    }

    /// The same node with these lines at the end of its `server.properties`.
    #[must_use]
    pub fn configured(&self, lines: &str) -> Self {
        Self { properties: format!("{}{lines}", self.properties).into(), ..self.clone() }
    }

    /// The same node in a new cluster, whose epochs and offsets begin again.
    #[must_use]
    pub fn without_history(&self) -> Self {
        Self { witness: Rc::default(), ..self.clone() }
    }

    /// The value of a key that its `server.properties` has.
    pub fn property(&self, key: &str) -> &str {
        let mut lines = self.properties.lines().rev();
        lines.find_map(|line| line.strip_prefix(key)?.strip_prefix('=')).expect("the key is set")
    }

    /// Its `server.properties`.
    pub fn config(&self) -> Config {
        let file = File { name: "server.properties", bytes: self.properties.as_bytes() };
        Config::load(Some(file), &[]).unwrap_or_else(|problems| panic!("{problems:?}")).config
    }

    /// Starts it.
    pub fn boot(&self, control: &Control) {
        let witness = Rc::clone(&self.witness);
        let node = NodeId(self.id);
        let watching = control.clone();
        let started =
            Rc::new(move |probe| witness.watch(&watching, node, Rc::new(probe), |_, _, _| {}));
        self.boot_probed(control, MEMORY_BYTES, started);
    }

    /// Starts it with so much memory, and without the checks after each step. `started` gets a probe of each shard.
    pub fn boot_probed(&self, control: &Control, memory_bytes: u64, started: Rc<dyn Fn(Probe)>) {
        let Self { machine, shards, .. } = *self;
        let mut config = self.config();
        let shards = config.settings.shards.map_or(shards, |count| count as usize);
        if !self.properties.contains("flowstone.shard.placement=") {
            config.settings.shard_placement = drawn_placement(control, shards);
        }
        let boot = Boot::new(config, shards, memory_bytes, Served::Formatted, BTreeMap::new());
        run(control, machine, shards, boot, started);
    }

    /// Writes what `flowstone format` writes.
    pub async fn format(&self, control: &Control) {
        let format = Format {
            cluster_id: self.cluster_id.to_string(),
            node_id: NodeId(self.id),
            version: MetadataVersion::LATEST,
            features: Vec::new(),
            credentials: Vec::new(),
            standalone: None,
            directory_ids: vec![self.directory],
        };
        let files = match &self.initial_voters {
            Some(voters) => format.files_of_quorum(voters, CONTROLLER_LISTENER, wall_clock()),
            None => format.files(wall_clock()),
        };
        let write = async move {
            for file in files.expect("a valid format") {
                let path = PathBuf::from(DATA).join(&file.path);
                fs::create_dir_all(path.parent().expect("it is in the log directory")).await?;
                fs::write_atomic(&path, file.bytes.to_vec()).await?;
            }
            fs::sync_dir(Path::new("/")).await
        };
        self.on_disk(control, write).await;
    }

    /// Stops it with SIGTERM, and waits for its end.
    pub async fn stop(&self, control: &Control) {
        control.terminate(self.machine);
        control.ended(self.machine).await;
    }

    /// Gives it rounds of faults, which also hit its links to the other `members` and to `clients`. It runs anew afterwards.
    pub async fn torment(
        &self,
        control: &Control,
        members: &[Self],
        clients: &[MachineId],
        rounds: u64,
        kinds: Kinds,
    ) -> Stats {
        let others = members.iter().map(|it| it.machine).filter(|it| *it != self.machine);
        let others: &Vec<_> = &others.chain(clients.iter().copied()).collect();
        let machine = self.machine;
        let boot = &|| self.boot(control);
        Victim { control, machine, others, boot }.torment(rounds, kinds).await
    }

    /// Formats further log directories.
    pub async fn format_others(&self, control: &Control, dirs: &'static [&str]) {
        let node_id = NodeId(self.id);
        let write = async move {
            for (number, dir) in (1..).zip(dirs.iter().map(Path::new)) {
                let directory_id = Some(Uuid(10_000 * number + node_id.0 as u128));
                let meta =
                    MetaProperties { cluster_id: CLUSTER_ID.to_string(), node_id, directory_id };
                fs::create_dir_all(dir).await?;
                fs::write_atomic(&dir.join(names::META_PROPERTIES), meta.encode().into_bytes())
                    .await?;
            }
            fs::sync_dir(Path::new("/")).await
        };
        self.on_disk(control, write).await;
    }

    /// Gives the stopped node an empty disk, which is formatted with another directory id and without voters.
    pub async fn replace_disk(&self, control: &Control) {
        self.on_disk(control, fs::remove_dir_all(Path::new(DATA))).await;
        let directory = Uuid(self.directory.0 + 1_000);
        Self { directory, initial_voters: None, ..self.clone() }.format(control).await;
    }

    /// Runs a task on its machine, whose disk is healthy.
    pub async fn on_disk(
        &self,
        control: &Control,
        task: impl Future<Output = io::Result<()>> + 'static,
    ) {
        let done = Rc::new(Cell::new(false));
        let told = Rc::clone(&done);
        control.spawn_on(self.machine, async move {
            task.await.expect("a healthy disk");
            told.set(true);
        });
        while !done.get() {
            sleep(Duration::from_millis(1)).await;
        }
    }
}

/// Lines of `server.properties` for tiered storage in this object store, with a time limit for each attempt.
pub fn tiered_to(store: SocketAddr, timeout_ms: u32) -> String {
    format!(
        "remote.log.storage.system.enable=true\nrsm.config.storage.s3.endpoint.url=http://{store}\n\
         rsm.config.storage.s3.bucket.name=bucket\nrsm.config.storage.aws.access.key.id=id\n\
         rsm.config.storage.aws.secret.access.key=secret\nrsm.config.storage.s3.api.call.attempt.timeout={timeout_ms}\n"
    )
}

/// What clients connect to.
pub fn addresses(control: &Control, members: &[Member]) -> Rc<[SocketAddr]> {
    members.iter().filter(|it| it.is_broker()).map(|it| it.address(control)).collect()
}

/// Formats and starts one node after the other.
pub async fn start_all(control: &Control, members: &[Member]) {
    for member in members {
        member.format(control).await;
        member.boot(control);
    }
}

/// So many controllers, which are the brokers too or have three beside them. All have these lines in `server.properties`.
pub fn members_with(
    world: &World,
    controllers: i32,
    combined: bool,
    properties: &str,
    shards: impl Fn() -> usize,
) -> Vec<Member> {
    Layout { controllers, combined, dynamic: false, has_spares: false }
        .members(world, properties, shards)
}

impl Layout {
    /// The nodes, with these lines in `server.properties`: controllers, brokers, spares.
    pub fn members(
        self,
        world: &World,
        properties: &str,
        shards: impl Fn() -> usize,
    ) -> Vec<Member> {
        // Whether it is a controller, whether it is a broker, whether it is a spare.
        let mut kinds = vec![(true, self.combined, false); self.controllers as usize];
        kinds.extend(vec![(false, true, false); if self.combined { 0 } else { 3 }]);
        kinds.extend(self.has_spares.then_some((false, true, true)));
        kinds.extend((self.has_spares && self.dynamic).then_some((true, false, true)));
        let nodes: Vec<_> = (1..)
            .zip(kinds)
            .map(|(id, kind)| (id, world.machine(&format!("node {id}")), kind))
            .collect();
        let ip = |machine| world.address(machine);
        let directory = |id: i32| Uuid(1_000 + id as u128);
        let controllers = |with_spares: bool, entry: &dyn Fn(i32, String) -> String| {
            let all =
                nodes.iter().filter(|(.., (is_one, _, spare))| *is_one && (with_spares || !spare));
            let all = all
                .map(|(id, machine, _)| entry(*id, format!("{}:{CONTROLLER_PORT}", ip(*machine))));
            all.collect::<Vec<_>>().join(",")
        };
        let quorum = if self.dynamic {
            format!("bootstrap.servers={}", controllers(true, &|_, address| address))
        } else {
            format!("voters={}", controllers(false, &|id, address| format!("{id}@{address}")))
        };
        let initial =
            controllers(false, &|id, address| format!("{id}@{address}:{}", directory(id)));
        let witness = Rc::<Witness>::default();
        let member = |&(id, machine, (is_controller, is_broker, is_spare)): &(
            i32,
            MachineId,
            (bool, bool, bool),
        )| {
            let roles = match (is_controller, is_broker) {
                (true, true) => "broker,controller",
                (true, false) => "controller",
                _ => "broker",
            };
            let mut listeners = Vec::new();
            if is_broker {
                listeners.push(format!("PLAINTEXT://{}:{PORT}", ip(machine)));
            }
            if is_controller {
                // As in containers. A static voter then advertises its address in `controller.quorum.voters`.
                let host =
                    if self.dynamic { ip(machine).to_string() } else { "0.0.0.0".to_owned() };
                listeners.push(format!("CONTROLLER://{host}:{CONTROLLER_PORT}"));
            }
            let listeners = listeners.join(",");
            let properties = format!(
                "process.roles={roles}\n\
                 node.id={id}\n\
                 controller.quorum.{quorum}\n\
                 listeners={listeners}\n\
                 controller.listener.names=CONTROLLER\n\
                 listener.security.protocol.map=CONTROLLER:PLAINTEXT,PLAINTEXT:PLAINTEXT\n\
                 log.dirs={DATA}\n\
                 flowstone.metrics.listener=\n\
                 offsets.topic.num.partitions=3\n\
                 offsets.topic.replication.factor=3\n\
                 min.insync.replicas=2\n\
                 log.retention.check.interval.ms=500\n\
                 replica.lag.time.max.ms=1500\n\
                 replica.socket.timeout.ms=3000\n\
                 {properties}"
            );
            let is_initial = self.dynamic && is_controller && !is_spare;
            Member {
                id,
                machine,
                directory: directory(id),
                is_spare,
                cluster_id: CLUSTER_ID,
                shards: shards(),
                properties: properties.into(),
                initial_voters: is_initial.then(|| initial.parse().expect("a valid list")),
                witness: Rc::clone(&witness),
            }
        };
        nodes.iter().map(member).collect()
    }
}
