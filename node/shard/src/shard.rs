//! A shard: the part of the node that runs on one core.
//!
//! A partition belongs to one shard, with its log, its waiting requests and, for an internal topic, its
//! coordinator. Nothing is locked: a shard has one thread, and no borrow outlives the call that made it.
//!
//! Each part is a type of its own that does not know the shard. The state of a feature goes into the part that
//! it belongs to. A function that needs several parts takes them as arguments.

use crate::cluster::state::Cluster;
use crate::coordinator::all::AllCoordinators;
use crate::coordinator::memory::CoordinatorMemory;
use crate::metrics::counts::ShardMetrics;
use crate::network::open_connections::Connections;
use crate::quotas::limits::Quotas;
use crate::shard_mail::ShardMail;
use crate::share::partitions::Shares;
use flowstone_base::Base;
use flowstone_base::node::Node;
use flowstone_replicas::replicas::Replicas;
use flowstone_replicas::store_room::StoreRoom;
use flowstone_security::Security;
use flowstone_security::audit::Audit;
use flowstone_store::Store;
use std::ops::Deref;
use std::rc::Rc;
use std::sync::Arc;

/// One shard of this node. The fields of its [`Base`] read as its own: `shard.node`, `shard.view`.
pub struct Shard {
    /// Its number, the node, and the cluster's metadata.
    pub base: Rc<Base>,
    /// Sends work to the other shards.
    pub mail: ShardMail<Self>,
    /// The files of its logs.
    pub store: Store,
    /// Its partitions.
    pub replicas: Rc<Replicas>,
    /// Authentication, authorization and the audit log.
    pub security: Security,
    /// The connections that live here.
    pub connections: Connections,
    /// The groups, transactional ids and share group states whose partition belongs to this shard.
    pub coordinators: AllCoordinators,
    /// The share partitions of the partitions that it leads.
    pub shares: Shares,
    /// Its work with the controller and with other brokers.
    pub cluster: Cluster,
    /// The quotas of clients.
    pub quotas: Quotas,
    /// Its metrics.
    pub metrics: ShardMetrics,
}

impl Shard {
    /// A shard that owns nothing yet.
    pub fn new(
        index: usize,
        node: &Arc<Node>,
        mail: ShardMail<Self>,
        room: StoreRoom,
        store: Store,
        audit: Audit,
        coordinator_memory: CoordinatorMemory,
    ) -> Rc<Self> {
        let mut security = Security::new(&node.config);
        security.audit = audit;
        let base = Rc::new(Base::new(index, Arc::clone(node)));
        let shard = Rc::new(Self {
            mail,
            store,
            replicas: Rc::new(Replicas::new(&base, room)),
            connections: Connections::new(node),
            coordinators: AllCoordinators::new(&base, coordinator_memory),
            shares: Shares::default(),
            cluster: Cluster::new(node, &security.tls),
            security,
            quotas: Quotas::new(&node.config.settings),
            metrics: ShardMetrics::default(),
            base,
        });
        let this = Rc::downgrade(&shard);
        shard.replicas.work.waiting.connect(move |fetch| {
            let wake = move |home: &Rc<Self>| home.replicas.work.waiting.wake(fetch);
            if let Some(shard) = this.upgrade() {
                shard.dispatch(fetch.shard, Box::new(wake));
            }
        });
        shard
    }
}

impl AsRef<ShardMail<Self>> for Shard {
    fn as_ref(&self) -> &ShardMail<Self> {
        &self.mail
    }
}

impl Deref for Shard {
    type Target = Base;

    fn deref(&self) -> &Base {
        &self.base
    }
}
