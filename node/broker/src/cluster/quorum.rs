//! The metadata quorum of this node: one shard takes part in it.

use flowstone_base::node::Node;
use flowstone_controller::ConnectionId;
use flowstone_links::{Address, Links, Security};
use flowstone_metadata::MetadataRecord;
use flowstone_quorum::{MetadataQuorum, Settings};
use flowstone_raft::{ReplicaKey, Role, Timers};
use flowstone_runtime::local::{Notify, Permit, Semaphore};
use flowstone_types::{Instant, millis};
use std::cell::{Cell, OnceCell, RefCell};
use std::collections::BTreeMap;
use std::time::Duration;

/// Is shown each image with its delta, before the shards follow it.
#[cfg(feature = "sim")]
pub type ImageWatcher = Box<dyn Fn(&flowstone_quorum::Published)>;

/// The part of a shard that takes part in the metadata quorum.
pub struct Quorum {
    /// This node's replica of the metadata log, once it is open.
    pub(super) replica: OnceCell<MetadataQuorum>,
    /// For requests of this broker to the active controller.
    pub(super) links: Links,
    /// For its registration and heartbeats, which must not wait behind other requests.
    pub(super) heartbeats: Links,
    /// For requests of clients that are forwarded to it. They may take long.
    pub(super) forwards: Links,
    /// Held while the shards take over an image.
    turn: Semaphore,
    /// Whether new images open logs. Before the broker is registered, it does not know what it holds.
    pub(super) opens_logs: Cell<bool>,
    /// Whether the cluster's ACLs are known. Before, only super users may do anything.
    pub(super) knows_acls: Cell<bool>,
    /// Tells when they are.
    pub(super) acls_known: Notify,
    /// When the refused registration of each broker was last logged. A refused broker asks five times a second.
    pub(super) refusals_logged: RefCell<BTreeMap<i32, Instant>>,
    /// What the heartbeats of other brokers have shown about this node's clock.
    pub(super) broker_clocks: BrokerClocks,
    /// The simulator's watcher.
    #[cfg(feature = "sim")]
    pub(super) image_watcher: OnceCell<ImageWatcher>,
}

/// What the active controller has learned from the clocks in the heartbeats of other brokers.
#[derive(Default)]
pub struct BrokerClocks {
    /// When one of them last agreed with this node's.
    pub agreed_at: Cell<Option<Instant>>,
    /// One was earlier since the last comparison, and none agreed.
    pub is_contradicted: Cell<bool>,
}

impl Quorum {
    /// Without a metadata log yet.
    pub fn new(node: &Node, security: &Security) -> Self {
        Self {
            replica: OnceCell::new(),
            links: Links::new(format!("broker-{}-to-controller", node.id), security),
            heartbeats: Links::new(format!("broker-{}-heartbeats", node.id), security),
            forwards: Links::new(format!("broker-{}-forwarding", node.id), security),
            turn: Semaphore::new(1),
            opens_logs: Cell::new(false),
            knows_acls: Cell::new(false),
            acls_known: Notify::new(),
            refusals_logged: RefCell::default(),
            broker_clocks: BrokerClocks::default(),
            #[cfg(feature = "sim")]
            image_watcher: OnceCell::new(),
        }
    }

    /// This node's replica of the metadata log. `None` on other shards, and before it is open.
    pub fn replica(&self) -> Option<&MetadataQuorum> {
        self.replica.get()
    }

    /// Waits until no image is being published. None is published until the result is dropped.
    pub async fn pause_images(&self) -> Permit {
        self.turn.acquire().await
    }

    /// Shows each image to the simulator from now on.
    #[cfg(feature = "sim")]
    pub fn watch_images(&self, watcher: ImageWatcher) {
        assert!(self.image_watcher.set(watcher).is_ok(), "it has one watcher");
    }

    /// A connection to a listener for controllers has ended. `is_lost` tells whether this node did not close it.
    pub fn disconnected(&self, connection: ConnectionId, is_lost: bool) {
        match self.replica() {
            Some(replica) if is_lost => replica.disconnected(connection),
            Some(replica) => replica.closed(connection),
            None => {}
        }
    }
}

/// The settings of this node's replica of the metadata log.
pub fn settings(node: &Node, security: Security, bootstrap: Vec<MetadataRecord>) -> Settings {
    let config = &node.config;
    let keys = &node.config.settings;
    let optional = |millis: i32| (millis > 0).then(|| Duration::from_millis(millis as u64));
    let topic = config.topic(None);
    let balance = keys.leader_imbalance_check_seconds.unsigned_abs();
    Settings {
        cluster_id: node.cluster_id.clone(),
        me: ReplicaKey { id: node.id, directory: node.metadata_dir.directory_id() },
        role: if config.roles.controller { Role::Controller } else { Role::Broker },
        dir: node.metadata_dir.path().to_owned(),
        as_voter: node.as_voter(),
        static_voters: node.configured_voters(),
        bootstrap_servers: bootstrap_servers(node),
        listener: config.controller_listener_name(),
        security,
        auto_join: keys.quorum_auto_join,
        timers: Timers {
            election_timeout: millis(keys.quorum_election_timeout_ms),
            fetch_timeout: millis(keys.quorum_fetch_timeout_ms),
            election_backoff_max: millis(keys.quorum_election_backoff_ms_max),
            request_timeout: millis(keys.quorum_request_timeout_ms),
            retry_backoff: millis(keys.quorum_retry_backoff_ms),
        },
        retention: node.metadata_retention(),
        controller: flowstone_controller::Settings {
            session_timeout: millis(keys.broker_session_timeout_ms),
            disconnect_grace: millis(keys.broker_disconnect_grace_ms),
            lag_time_max: millis(keys.replica_lag_time_ms_max),
            min_insync_replicas: topic.min_insync_replicas,
            unclean_leader_election: topic.unclean_leader_election,
            balance_interval: keys.leader_rebalance.then(|| Duration::from_secs(balance)),
            idle_interval: optional(keys.metadata_idle_interval_ms),
            mutation_window: Duration::from_secs(
                keys.mutation_sample_seconds.unsigned_abs().into(),
            ) * keys.mutation_samples.unsigned_abs(),
            ..flowstone_controller::Settings::new(node.id)
        },
        bootstrap,
    }
}

/// `controller.quorum.bootstrap.servers`. With static voters, the voters themselves tell who leads.
fn bootstrap_servers(node: &Node) -> Vec<Address> {
    let servers =
        if node.config.static_voters.is_empty() { &node.config.bootstrap_servers[..] } else { &[] };
    servers.iter().map(|(host, port)| Address { host: host.clone(), port: *port }).collect()
}
