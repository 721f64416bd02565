//! A shard: the part of the node that runs on one core.
//!
//! A partition belongs to one shard, with its log and its waiting requests. Nothing is locked: a shard has one thread, and no
//! borrow outlives the call that made it.
//!
//! Each part is a type of its own that does not know the shard. The state of a feature goes into the part that
//! it belongs to. A function that needs several parts takes them as arguments.

use crate::connections::lost_coordinators::LostCoordinators;
use crate::connections::open_connections::Connections;
use crate::counters::counts::ShardMetrics;
use crate::new_logs::NewLogs;
use crate::quotas::limits::Quotas;
use crate::services::Services;
use crate::shard_mail::ShardMail;
use crate::stages::Stages;
use flowstone_base::Base;
use flowstone_base::node::Node;
use flowstone_replicas::replicas::Replicas;
use flowstone_replicas::store_room::StoreRoom;
use flowstone_security::Security;
use flowstone_security::audit::Audit;
use flowstone_security::connected::Connected;
use flowstone_store::Store;
use std::cell::OnceCell;
use std::ops::Deref;
use std::rc::{Rc, Weak};
use std::sync::Arc;

/// One shard of this node. It dereferences to its [`Base`], which gives `shard.node`, `shard.view`.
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
    /// The connections that this shard serves.
    pub connections: Connections,
    /// Recently fenced brokers. A transactional librdkafka producer may still wait for one of them
    /// as its group coordinator.
    pub lost_coordinators: LostCoordinators,
    /// New partitions whose logs are still being opened. Requests wait for these logs.
    pub new_logs: NewLogs,
    /// The quotas of clients.
    pub quotas: Quotas,
    /// Its metrics.
    pub metrics: ShardMetrics,
    /// The stage times of its produces and fetches, and the log of slow requests.
    pub stages: Stages,
    /// The broker that holds this shard.
    services: OnceCell<Weak<dyn Services>>,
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
        connected: Arc<Connected>,
    ) -> Rc<Self> {
        let mut security = Security::new(&node.config);
        security.audit = audit;
        security.connected = connected;
        let base = Rc::new(Base::new(index, Arc::clone(node)));
        let shard = Rc::new(Self {
            mail,
            stages: Stages::new(&base, &store),
            store,
            replicas: Rc::new(Replicas::new(&base, room)),
            connections: Connections::new(node),
            lost_coordinators: LostCoordinators::default(),
            new_logs: NewLogs::default(),
            security,
            quotas: Quotas::new(&node.config.settings),
            metrics: ShardMetrics::default(),
            services: OnceCell::new(),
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

    /// Sets the broker that holds this shard. This must happen before the shard gets any work.
    pub fn set_services(&self, services: &Rc<impl Services>) {
        let services = Rc::downgrade(services);
        assert!(self.services.set(services).is_ok(), "a shard has one broker");
    }

    /// The broker that holds this shard.
    pub fn services(&self) -> Rc<dyn Services> {
        self.services.get().and_then(Weak::upgrade).expect("a broker outlives its shard's work")
    }
}

impl Deref for Shard {
    type Target = Base;

    fn deref(&self) -> &Base {
        &self.base
    }
}
