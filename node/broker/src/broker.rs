//! A [`Broker`] is one shard, plus everything else that the node does on that core.
//!
//! node/shard serves Produce and Fetch, and knows neither the controller nor a coordinator. This
//! crate adds them. A function that needs only the shard takes `&Shard`, and a `&Broker`
//! dereferences to that.

use crate::cluster::membership::Membership;
use crate::cluster::pending_topics::PendingTopics;
use crate::cluster::producer_ids::ProducerIds;
use crate::cluster::quorum::Quorum;
use crate::coordinator::all::AllCoordinators;
use crate::coordinator::memory::CoordinatorMemory;
use crate::registry::state::{Registry, Shared};
use crate::share::partitions::Shares;
use crate::transactions::peers::TransactionPeers;
use flowstone_links::Links;
use flowstone_shard::shard::Shard;
use flowstone_shard::shard_mail::Answer;
use flowstone_types::PartitionId;
use std::any::Any;
use std::ops::Deref;
use std::rc::Rc;
use std::sync::Arc;

/// The node's state on one core. Each field has a type of its own, and only that type's module
/// changes the field.
pub struct Broker {
    shard: Rc<Shard>,
    quorum: Quorum,
    membership: Membership,
    producer_ids: ProducerIds,
    pending_topics: PendingTopics,
    coordinators: AllCoordinators,
    shares: Shares,
    transaction_peers: TransactionPeers,
    to_leaders: Links,
    registry: Registry,
}

impl Broker {
    /// Creates the state that a broker has before it has reached any other node.
    pub fn new(
        shard: Rc<Shard>,
        coordinator_memory: CoordinatorMemory,
        registry: Arc<Shared>,
    ) -> Rc<Self> {
        let node = &shard.node;
        let tls = &shard.security.tls;
        Rc::new(Self {
            quorum: Quorum::new(node, &tls.to_controllers),
            membership: Membership::default(),
            producer_ids: ProducerIds::default(),
            pending_topics: PendingTopics::default(),
            coordinators: AllCoordinators::new(&shard.base, coordinator_memory),
            shares: Shares::new(node.id, &tls.to_brokers),
            transaction_peers: TransactionPeers::new(node.id, &tls.to_brokers),
            to_leaders: Links::new(format!("broker-{}-metrics", node.id), &tls.to_brokers),
            registry: Registry::new(registry, node, &tls.to_brokers),
            shard,
        })
    }

    /// The broker that holds `shard`.
    pub fn of(shard: &Shard) -> Rc<Self> {
        let services: Rc<dyn Any> = shard.services();
        services.downcast().expect("a broker provides the services of its shard")
    }

    /// The metadata quorum. Only `CONTROLLER_SHARD` takes part in it.
    pub const fn quorum(&self) -> &Quorum {
        &self.quorum
    }

    /// This broker's registration and heartbeats, on `CONTROLLER_SHARD`.
    pub const fn membership(&self) -> &Membership {
        &self.membership
    }

    /// The producer ids that this broker may hand out, on `CONTROLLER_SHARD`.
    pub const fn producer_ids(&self) -> &ProducerIds {
        &self.producer_ids
    }

    /// The topics that this shard is creating because clients asked for them (`auto.create.topics.enable`).
    pub const fn pending_topics(&self) -> &PendingTopics {
        &self.pending_topics
    }

    /// The coordinators of groups, transactions and share groups, for the partitions of the
    /// internal topics that this shard owns.
    pub const fn coordinators(&self) -> &AllCoordinators {
        &self.coordinators
    }

    /// The delivery state of share groups, for the partitions that this shard leads.
    pub const fn shares(&self) -> &Shares {
        &self.shares
    }

    /// The connections to other brokers that verify transactional writes and send transaction
    /// markers.
    pub const fn transaction_peers(&self) -> &TransactionPeers {
        &self.transaction_peers
    }

    /// The connections that ask partition leaders for their end offsets, to compute the lag of
    /// groups.
    pub const fn to_leaders(&self) -> &Links {
        &self.to_leaders
    }

    /// The schema registry.
    pub const fn registry(&self) -> &Registry {
        &self.registry
    }
}

/// Wrappers of the calls between shards, for work that needs the other shard's [`Broker`] and not
/// only its [`Shard`].
impl Broker {
    /// See [`Shard::dispatch`].
    pub fn dispatch(&self, to: usize, job: impl FnOnce(&Rc<Self>) + Send + 'static) {
        self.shard.dispatch(to, Box::new(move |shard| job(&Self::of(shard))));
    }

    /// Sends `job` to shard `to`. Waits for capacity in its mailbox.
    pub async fn send(&self, to: usize, job: impl FnOnce(&Rc<Self>) + Send + 'static) {
        self.shard.mail.send(to, Box::new(move |shard| job(&Self::of(shard)))).await;
    }

    /// See [`Shard::post`].
    pub fn post<T, F, W>(&self, to: usize, work: W) -> impl Future<Output = Answer<T>>
    where
        T: Send + 'static,
        F: Future<Output = T> + 'static,
        W: FnOnce(&Rc<Self>) -> F + Send + 'static,
    {
        self.shard.post(to, move |shard| work(&Self::of(shard)))
    }

    /// See [`Shard::call`].
    pub fn call<T, F, W>(&self, to: usize, work: W) -> impl Future<Output = T>
    where
        T: Send + 'static,
        F: Future<Output = T> + 'static,
        W: FnOnce(&Rc<Self>) -> F + Send + 'static,
    {
        self.shard.call(to, move |shard| work(&Self::of(shard)))
    }

    /// See [`Shard::on_all`].
    pub fn on_all<T, F, W>(&self, work: W) -> impl Future<Output = Vec<T>>
    where
        T: Send + 'static,
        F: Future<Output = T> + 'static,
        W: Fn(Rc<Self>) -> F + Clone + Send + 'static,
    {
        self.shard.on_all(move |shard| work(Self::of(&shard)))
    }

    /// See [`Shard::survey`].
    pub fn survey<T, F, W>(&self, work: W) -> impl Future<Output = Vec<T>>
    where
        T: Send + 'static,
        F: Future<Output = T> + 'static,
        W: Fn(Rc<Self>) -> F + Clone + Send + 'static,
    {
        self.shard.survey(move |shard| work(Self::of(&shard)))
    }

    /// See [`Shard::on_owners`].
    pub fn on_owners<T, R, F, W>(
        &self,
        items: Vec<(PartitionId, T)>,
        work: W,
    ) -> impl Future<Output = Vec<R>>
    where
        T: Send + 'static,
        R: Send + 'static,
        F: Future<Output = R> + 'static,
        W: Fn(&Rc<Self>, PartitionId, T) -> F + Copy + Send + 'static,
    {
        self.shard.on_owners(items, move |shard, id, item| work(&Self::of(shard), id, item))
    }
}

impl Deref for Broker {
    type Target = Rc<Shard>;

    fn deref(&self) -> &Rc<Shard> {
        &self.shard
    }
}
