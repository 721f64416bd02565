//! What every shard knows about this node. It is fixed once the node has started.

use crate::deleted_topics::DeletedTopics;
use crate::memory_balance::MemoryBalance;
use crate::memory_plan::MemoryPlan;
use crate::pause::Pause;
use crate::record_flow::RecordFlow;
use crate::session_room::SessionRoom;
use crate::throttles::Throttles;
use crate::usage::Users;
use crate::volumes::Volume;
use flowstone_config::{Config, SecurityProtocol};
use flowstone_controller::BrokerRegistration;
use flowstone_metadata::features;
use flowstone_metadata::records::BrokerEndpoint;
use flowstone_quorum::MetadataQuorum;
use flowstone_raft::Retention;
use flowstone_raft::control::{KraftVersionRange, KraftVoter, KraftVoters, VoterEndpoint};
use flowstone_remote_settings::RemoteSettings;
use flowstone_store::{Cleaner, LogDir};
use flowstone_types::{NodeId, Timestamp, Uuid};
use flowstone_wire::messages::api_versions_response::ApiVersion;
use std::net::SocketAddr;
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicI16, AtomicI32, AtomicI64, AtomicU32, Ordering};

/// The shard that accepts connections, and opens and closes the node.
pub const LISTENER_SHARD: usize = 0;
/// The shard that the controller runs on.
pub const CONTROLLER_SHARD: usize = 0;

/// From this many shards on, a combined node can spare one for its controller.
const SHARDS_TO_SPARE_ONE: usize = 8;

/// The shards, out of `count`, that have partitions and clients. The controller's shard is left out if it is dedicated: load
/// then delays neither elections nor the heartbeats of brokers.
pub fn data_shards(config: &Config, count: usize) -> Range<usize> {
    let has_others = config.static_voters.len().max(config.bootstrap_servers.len()) > 1;
    let by_default = has_others && count >= SHARDS_TO_SPARE_ONE;
    let is_wanted = config.settings.controller_shard_dedicated.unwrap_or(by_default);
    let is_combined = config.roles.controller && config.roles.broker;
    if is_wanted && is_combined && count > 1 { CONTROLLER_SHARD + 1..count } else { 0..count }
}

/// Which disks the node accepts.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Served {
    /// They must be formatted and support direct I/O.
    Formatted,
    /// `flowstoned dev`: new disks are formatted, and direct I/O is optional.
    Dev,
}

/// This node.
pub struct Node {
    /// Its configuration: the file, the command line, and defaults.
    pub config: Config,
    /// `node.id`.
    pub id: NodeId,
    /// The cluster id from meta.properties.
    pub cluster_id: String,
    /// Identifies this run of the process to the controller (KIP-866).
    pub incarnation: Uuid,
    /// The directories of `log.dirs`. Some may be offline from the start.
    pub dirs: Vec<LogDir>,
    /// The volumes of `dirs`, in the same order.
    pub volumes: Vec<Volume>,
    /// The directory of the metadata log: one of `dirs`, or a separate one (`metadata.log.dir`).
    pub metadata_dir: LogDir,
    /// The store, if this is a broker with tiered storage.
    pub tiered: Option<RemoteSettings>,
    /// Whether files are read and written with direct I/O, past the page cache.
    pub direct_io: bool,
    /// The number of shards.
    pub shards: usize,
    /// Those that have partitions and clients.
    pub data_shards: Range<usize>,
    /// How its memory is divided.
    pub memory: MemoryPlan,
    /// How much of it each of `data_shards` has now.
    pub memory_balance: std::sync::Mutex<MemoryBalance>,
    /// The open listeners.
    pub listeners: Vec<ListenerPlan>,
    /// When it started.
    pub started: Timestamp,
    /// Room for the fetch sessions of all connections.
    pub session_room: SessionRoom,
    /// What changes while it runs.
    pub status: Status,
}

/// What changes while a node runs, for all its shards.
#[derive(Debug)]
pub struct Status {
    /// The broker epoch; -1 before the broker is registered.
    broker_epoch: AtomicI64,
    /// The quorum's `kraft.version`.
    kraft_version: AtomicI16,
    /// The leader of the metadata quorum; -1 if it is unknown.
    quorum_leader: AtomicI32,
    /// Whether it is the active controller, and there is no other one.
    is_only_controller: AtomicBool,
    /// Whether this broker has begun its controlled shutdown.
    is_leaving: AtomicBool,
    /// Whether no other copy of this broker uses the store of tiered storage.
    pub holds_store: AtomicBool,
    /// Whether that store may be newer than this cluster's metadata.
    pub is_shut_out: AtomicBool,
    /// Whether a shard has uploaded a segment since the broker last wrote its object there.
    pub has_uploaded: AtomicBool,
    /// How many leaders have yet to compare their log with that store before they take records.
    pub comparing_leaders: AtomicU32,
    /// Each open connection that has sent a Produce with `acks=0` has a clone.
    pub acks_0_producers: Arc<()>,
    /// The throttles of replication.
    pub throttles: Arc<Throttles>,
    /// The limits of log compaction.
    pub cleaner: Cleaner,
    /// What the dynamic configs of this broker refer to. It is set before the shards get an image.
    pub references: std::sync::Mutex<flowstone_config::References>,
    /// The APIs of the active controller, as of the last heartbeat. `None` if it is this node, or has not answered yet.
    pub controller_apis: std::sync::Mutex<Option<Vec<ApiVersion>>>,
    /// Who uses which topic.
    pub users: Users,
    /// The names of deleted topics.
    pub deleted_topics: Arc<DeletedTopics>,
    /// Whether records flow through this broker.
    pub record_flow: RecordFlow,
    /// Whether this process has just been paused.
    pub pause: Pause,
}

impl Status {
    /// Whether a connection that has sent a Produce with `acks=0` is still open.
    pub fn has_acks_0_producer(&self) -> bool {
        Arc::strong_count(&self.acks_0_producers) > 1
    }

    /// Whether this broker has begun its controlled shutdown.
    pub fn is_leaving(&self) -> bool {
        self.is_leaving.load(Ordering::Relaxed)
    }

    /// This broker begins its controlled shutdown.
    pub fn begin_to_leave(&self) {
        self.is_leaving.store(true, Ordering::Relaxed);
    }
}

impl Default for Status {
    fn default() -> Self {
        Self {
            broker_epoch: AtomicI64::new(-1),
            kraft_version: AtomicI16::new(0),
            quorum_leader: AtomicI32::new(NodeId::NONE.0),
            is_only_controller: AtomicBool::new(false),
            is_leaving: AtomicBool::new(false),
            holds_store: AtomicBool::new(false),
            is_shut_out: AtomicBool::new(false),
            has_uploaded: AtomicBool::new(false),
            comparing_leaders: AtomicU32::new(0),
            acks_0_producers: Arc::default(),
            throttles: Arc::default(),
            cleaner: Cleaner::default(),
            references: std::sync::Mutex::default(),
            controller_apis: std::sync::Mutex::default(),
            deleted_topics: Arc::default(),
            users: Users::default(),
            record_flow: RecordFlow::default(),
            pause: Pause::default(),
        }
    }
}

/// An open listener.
#[derive(Clone, Debug)]
pub struct ListenerPlan {
    /// Its name, such as PLAINTEXT.
    pub name: &'static str,
    /// How its connections are secured.
    pub protocol: SecurityProtocol,
    /// Whether it is for controllers and their tools. The others are for clients and brokers.
    pub for_controllers: bool,
    /// The address that it is bound to.
    pub bound: SocketAddr,
    /// The address that clients are told.
    pub advertised: Endpoint,
}

impl ListenerPlan {
    /// The host that the clients of the listener with this name are told.
    pub fn advertised_host<'a>(all: &'a [Self], name: &str) -> Option<&'a str> {
        all.iter().find(|plan| plan.name == name).map(|plan| &*plan.advertised.host)
    }

    fn to_record(&self) -> BrokerEndpoint {
        BrokerEndpoint {
            name: self.name.to_owned(),
            host: self.advertised.host.clone(),
            port: self.advertised.port,
            security_protocol: self.protocol as i16,
            ..BrokerEndpoint::default()
        }
    }
}

/// A host and port, as clients connect to it.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Endpoint {
    /// Host name or address.
    pub host: String,
    /// Port.
    pub port: u16,
}

impl Node {
    /// The shards that may get a new connection to this kind of listeners.
    pub fn shards_for(&self, for_controllers: bool) -> Range<usize> {
        let is_dedicated = !self.data_shards.contains(&CONTROLLER_SHARD);
        if for_controllers && is_dedicated {
            CONTROLLER_SHARD..CONTROLLER_SHARD + 1
        } else {
            self.data_shards.clone()
        }
    }

    /// The address that clients of `listener` are told.
    pub fn endpoint(&self, listener: &str) -> &Endpoint {
        let plan = self.listeners.iter().find(|plan| plan.name == listener);
        &plan.expect("a connection comes in by one of our listeners").advertised
    }

    /// `log.dirs`, followed by the directory of the metadata log if that is a separate one.
    pub fn all_dirs(&self) -> Vec<LogDir> {
        let id = self.metadata_dir.directory_id();
        let is_apart = self.dirs.iter().all(|dir| dir.directory_id() != id);
        self.dirs.iter().chain(is_apart.then_some(&self.metadata_dir)).cloned().collect()
    }

    /// This node as a voter of the metadata quorum, reached by its controller listener.
    pub fn as_voter(&self) -> KraftVoter {
        let endpoint = |plan: &ListenerPlan| VoterEndpoint {
            name: plan.name.to_owned(),
            host: plan.advertised.host.clone(),
            port: plan.advertised.port,
            ..VoterEndpoint::default()
        };
        KraftVoter {
            voter_id: self.id.0,
            voter_directory_id: self.metadata_dir.directory_id(),
            endpoints: self.listeners.iter().filter(|l| l.for_controllers).map(endpoint).collect(),
            kraft_version_feature: KraftVersionRange {
                min_supported_version: 0,
                max_supported_version: 1,
                ..KraftVersionRange::default()
            },
            ..KraftVoter::default()
        }
    }

    /// The voters in `controller.quorum.voters`. They count if the metadata log holds no voters
    /// (`kraft.version` 0). Their directory ids are unknown.
    pub fn configured_voters(&self) -> KraftVoters {
        let listener = self.config.controller_listener_name();
        let voter = |(id, host, port): &(i32, String, u16)| KraftVoter {
            voter_id: *id,
            endpoints: vec![VoterEndpoint {
                name: listener.clone(),
                host: host.clone(),
                port: *port,
                ..VoterEndpoint::default()
            }],
            ..KraftVoter::default()
        };
        let voters = self.config.static_voters.iter().map(voter).collect();
        KraftVoters { voters, ..KraftVoters::default() }
    }

    /// The broker epoch; -1 before the broker is registered.
    pub fn broker_epoch(&self) -> i64 {
        self.status.broker_epoch.load(Ordering::Relaxed)
    }

    /// The broker has registered.
    pub fn set_broker_epoch(&self, epoch: i64) {
        self.status.broker_epoch.store(epoch, Ordering::Relaxed);
    }

    /// The quorum's `kraft.version`.
    pub fn kraft_version(&self) -> i16 {
        self.status.kraft_version.load(Ordering::Relaxed)
    }

    /// Whether this node is the active controller, and there is no other one.
    pub fn is_only_controller(&self) -> bool {
        self.status.is_only_controller.load(Ordering::Relaxed)
    }

    /// The leader of the metadata quorum, or [`NodeId::NONE`].
    pub fn quorum_leader(&self) -> NodeId {
        NodeId(self.status.quorum_leader.load(Ordering::Relaxed))
    }

    /// Takes over what this node's replica of the metadata log knows.
    pub fn follows_quorum(&self, quorum: &MetadataQuorum) {
        let kraft_version = quorum.kraft_version();
        let leader = quorum.leader().id.unwrap_or(NodeId::NONE);
        self.status.quorum_leader.store(leader.0, Ordering::Relaxed);
        self.status.kraft_version.store(kraft_version, Ordering::Relaxed);
        let is_only = quorum.is_active() && quorum.is_only_voter();
        self.status.is_only_controller.store(is_only, Ordering::Relaxed);
    }

    /// The registration of this node as a broker.
    pub fn as_broker(&self) -> BrokerRegistration {
        let listeners = self.listeners.iter().filter(|listener| !listener.for_controllers);
        let online = self.dirs.iter().filter(|dir| dir.failure().is_none());
        BrokerRegistration {
            id: self.id,
            incarnation: self.incarnation,
            end_points: listeners.map(ListenerPlan::to_record).collect(),
            features: features::with_version(
                features::supported_with_store(self.config.tiered.is_some()),
                flowstone_runtime::version::current(),
            ),
            rack: self.config.settings.broker_rack.clone(),
            log_dirs: online.map(LogDir::directory_id).collect(),
        }
    }

    /// When snapshots of the metadata log are taken and deleted.
    pub fn metadata_retention(&self) -> Retention {
        let settings = &self.config.settings;
        Retention {
            snapshot_after_bytes: settings.metadata_snapshot_bytes.unsigned_abs(),
            snapshot_after_ms: settings.metadata_snapshot_interval_ms,
            keep_bytes: settings.metadata_retention_bytes,
            keep_ms: settings.metadata_retention_ms,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_controller_among_others_gets_a_shard_if_one_is_to_spare() {
        let shards = |set: &[(&str, &str)], count| {
            let set: Vec<_> = set.iter().map(|(k, v)| ((*k).to_owned(), (*v).to_owned())).collect();
            let mut config = Config::dev("data", 9092, &set).unwrap().config;
            let alone = data_shards(&config, count);
            config.bootstrap_servers = vec![("c1".to_owned(), 9093), ("c2".to_owned(), 9093)];
            (alone, data_shards(&config, count))
        };
        const KEY: &str = "flowstone.controller.shard.dedicated";
        assert_eq!(shards(&[], 7), (0..7, 0..7));
        assert_eq!(shards(&[], 8), (0..8, 1..8));
        assert_eq!(shards(&[(KEY, "false")], 8), (0..8, 0..8));
        assert_eq!(shards(&[(KEY, "true")], 2), (1..2, 1..2));
        assert_eq!(shards(&[(KEY, "true")], 1), (0..1, 0..1));
    }
}
