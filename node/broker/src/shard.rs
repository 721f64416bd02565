//! A shard: the part of the node that runs on one core.
//!
//! A partition belongs to one shard, with its log, its waiting requests and, for `__consumer_offsets`, its
//! groups. Nothing is locked: a shard has one thread, and no borrow outlives the call that made it.
//!
//! Each part is a type of its own that does not know the shard. The state of a feature goes into the part that
//! it belongs to. A function that needs several parts takes them as arguments.

use crate::audit::Audit;
use crate::cluster::membership::Membership;
use crate::cluster::pending_topics::Creations;
use crate::cluster::producer_ids::ProducerIds;
use crate::cluster::quorum::Quorum;
use crate::cluster_view::ClusterView;
use crate::coordinator::groups::Coordinators;
use crate::fetch::session::SessionIds;
use crate::life::Life;
use crate::metrics::counts::ShardMetrics;
use crate::network::client_memory::ClientMemory;
use crate::network::open_connections::Connections;
use crate::node::Node;
use crate::own_rights::OwnRights;
use crate::peer_log::PeerLog;
use crate::permissions::Denials;
use crate::quotas::limits::Quotas;
use crate::replicas::Replicas;
use crate::shard_mail::Peers;
use crate::store_room::StoreRoom;
use crate::tls::Tls;
use crate::wakes::WaitingFetches;
use flowstone_links::Links;
use flowstone_runtime::local::Semaphore;
use flowstone_store::Store;
use std::rc::Rc;
use std::sync::Arc;

/// Most logins of a shard whose slow work is done at the same time.
const LOGINS_AT_WORK_MAX: usize = 2;

/// One shard of this node.
pub struct Shard {
    /// Its number, from 0.
    pub index: usize,
    /// What all shards know about the node.
    pub node: Arc<Node>,
    /// Sends work to the other shards.
    pub peers: Peers<Self>,
    /// Whose stores have room.
    pub room: StoreRoom,
    /// The files of its logs.
    pub store: Store,
    /// The latest cluster metadata that it has.
    pub view: Rc<ClusterView>,
    /// Its partitions.
    pub replicas: Replicas,
    /// The connections that live here.
    pub connections: Connections,
    /// TLS of connections, those to other nodes included.
    pub tls: Tls,
    /// Turns for the slow work of logins, beside the shard.
    pub login_turns: Semaphore,
    /// One search for the delegation token of an HMAC runs at a time. The other threads stay free for handshakes.
    pub token_searches: Semaphore,
    /// Memory for their requests and responses.
    pub memory: ClientMemory,
    /// Fetches of its clients that wait for partitions of other shards.
    pub fetches: WaitingFetches,
    /// Ids for their fetch sessions.
    pub session_ids: SessionIds,
    /// The groups whose partition belongs to this shard.
    pub coordinators: Rc<Coordinators>,
    /// The metadata quorum. One shard takes part in it.
    pub quorum: Quorum,
    /// This broker's membership in the cluster. The same shard keeps it.
    pub membership: Membership,
    /// Producer ids that this shard may hand out.
    pub producer_ids: ProducerIds,
    /// Topics that this shard is creating because clients asked for them (`auto.create.topics.enable`).
    pub creations: Creations,
    /// Its metrics.
    pub metrics: ShardMetrics,
    /// Log lines about peers.
    pub peer_log: PeerLog,
    /// What clients were not allowed to do.
    pub denials: Denials,
    /// To brokers that are asked where their partitions end. Metrics of groups need that.
    pub to_leaders: Links,
    /// Takes events for the audit log.
    pub audit: Rc<Audit>,
    /// What other nodes do not allow to this one.
    pub own_rights: OwnRights,
    /// The quotas of clients.
    pub quotas: Quotas,
    /// The stage of its life.
    pub life: Rc<Life>,
}

impl Shard {
    /// A shard that owns nothing yet.
    pub fn new(
        index: usize,
        node: Arc<Node>,
        peers: Peers<Self>,
        room: StoreRoom,
        store: Store,
        coordinators: Coordinators,
        audit: Audit,
    ) -> Rc<Self> {
        let audit = Rc::new(audit);
        let tls = Tls::default();
        Rc::new(Self {
            index,
            peers,
            room,
            store,
            view: Rc::new(ClusterView::new(&node.config)),
            replicas: Replicas::new(&node),
            connections: Connections::new(node.shards),
            login_turns: Semaphore::new(LOGINS_AT_WORK_MAX),
            token_searches: Semaphore::new(1),
            memory: ClientMemory::new(&node.memory),
            fetches: WaitingFetches::default(),
            session_ids: SessionIds::new(index, node.shards),
            coordinators: Rc::new(coordinators),
            quorum: Quorum::new(&node, &tls.to_controllers),
            to_leaders: Links::new(format!("broker-{}-metrics", node.id), &tls.to_brokers),
            tls,
            membership: Membership::default(),
            producer_ids: ProducerIds::default(),
            creations: Creations::default(),
            metrics: ShardMetrics::default(),
            peer_log: PeerLog::default(),
            denials: Denials::new(&audit),
            audit,
            own_rights: OwnRights::default(),
            quotas: Quotas::new(&node.config.settings),
            life: Rc::default(),
            node,
        })
    }
}
