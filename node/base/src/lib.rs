//! What all parts of a shard share: this node's identity, the cluster's metadata, settings, errors
//! and memory limits. A shard is one thread on its own core, with its own connections and
//! partitions.
//!
//! node/replicas, node/security and node/broker all build on this crate. It holds only what at least two of them need.

pub mod budget;
pub mod cluster_view;
pub mod deleted_topics;
pub mod life;
pub mod memory_balance;
pub mod memory_plan;
pub mod node;
pub mod own_rights;
pub mod owners;
pub mod pause;
pub mod peer_log;
pub mod per_minute;
pub mod record_flow;
pub mod references;
pub mod refusal;
pub mod remote_counters;
pub mod session_room;
pub mod settings;
pub mod throttles;
pub mod usage;
pub mod volumes;

use cluster_view::ClusterView;
use life::Life;
use node::Node;
use own_rights::OwnRights;
use owners::Owners;
use peer_log::PeerLog;
use std::rc::Rc;
use std::sync::Arc;

/// The state that every part of a shard needs.
pub struct Base {
    /// The shard's number, from 0.
    pub index: usize,
    /// What all shards know about the node.
    pub node: Arc<Node>,
    /// The latest cluster metadata that the shard has.
    pub view: Rc<ClusterView>,
    /// Which shard owns which partition.
    pub owners: Owners,
    /// Whether the shard is starting, serving or stopping.
    pub life: Rc<Life>,
    /// Limits the log lines that clients and other nodes can cause.
    pub peer_log: PeerLog,
    /// The permissions that this node lacks on other nodes.
    pub own_rights: OwnRights,
}

impl Base {
    /// Creates the state of shard `index` of `node`, before the shard has any metadata.
    pub fn new(index: usize, node: Arc<Node>) -> Self {
        Self {
            index,
            view: Rc::new(ClusterView::new(&node.config)),
            owners: Owners::new(index, node.data_shards.clone()),
            node,
            life: Rc::default(),
            peer_log: PeerLog::default(),
            own_rights: OwnRights::default(),
        }
    }
}
