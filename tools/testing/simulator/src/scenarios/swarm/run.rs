//! What all tasks of a run share.

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Display;
use std::net::SocketAddr;
use std::rc::Rc;
use std::time::Duration;

use flowstone_bucket::Bucket;
use flowstone_client::{Broker, Cluster, Error};
use flowstone_runtime::sim::{Control, MachineId, NetFaults, World};
use flowstone_runtime::{now, random_u64, sleep};
use flowstone_types::{Instant, NodeId, PartitionId};

use super::backups::Backups;
use super::clients::Clients;
use super::copies::Copies;
use super::faults::Faults;
use super::history::History;
use super::hosts::Hosts;
use super::kafka::Kafka;
use super::ledger::{Acks, Excuse, Ledger, TopicPartition};
use super::registry::Schemas;
use super::report;
use super::site::Site;
use super::trouble::Trouble;
use crate::network::Simulated;
use crate::scenarios::cluster::Member;
use crate::seeds::Stats;

/// How often conditions are looked at.
pub const TICK: Duration = Duration::from_millis(100);
/// How long a client waits for a response.
pub const TIMEOUT: Duration = Duration::from_millis(1_500);
/// How long a cluster without faults may take to settle, or to obey a command. A replica whose disk was slow waits a minute.
const SETTLES_WITHIN: Duration = Duration::from_secs(100);
/// A calm cluster has replicated what it acknowledged this long ago.
const REPLICATED_WITHIN: Duration = Duration::from_secs(1);

pub type Client = Cluster<Simulated>;

pub struct Run {
    pub control: Control,
    pub history: History,
    pub topics: Vec<&'static str>,
    /// The number of partitions of each topic that was created.
    pub partition_counts: RefCell<BTreeMap<&'static str, i32>>,
    pub sites: Vec<Site>,
    /// The index of the site that clients use.
    pub active: Cell<usize>,
    /// The machine of the clients.
    pub desk: MachineId,
    /// The tiered store.
    pub bucket: Rc<Bucket>,
    pub ledger: RefCell<Ledger>,
    pub kafka: RefCell<Kafka>,
    pub faults: Faults,
    pub hosts: Hosts,
    pub clients: Clients,
    pub copies: Copies,
    pub backups: Backups,
    pub schemas: Schemas,
    /// The last time at which the cluster had been settled for a while, without a fault or a command.
    pub calm_at: Cell<Instant>,
    /// The last time at which it was not.
    pub disturbed_at: Cell<Instant>,
    /// The lowest high watermark of the replicas of each partition, when the cluster was last calm.
    pub calm_watermarks: RefCell<BTreeMap<PartitionId, i64>>,
    /// When a step has last given a broker an empty replica.
    pub replica_replaced_at: Cell<Instant>,
    /// Whether the operator has asked for other leaders since the cluster was calm.
    pub moves_leaders: Cell<bool>,
    pub trouble: Cell<Trouble>,
    /// The nodes that have had a fault or a stop that may end a client's connection.
    pub struck: RefCell<BTreeSet<i32>>,
    /// What the network is like without a fault.
    pub healthy_network: NetFaults,
    /// What a step has added to the time of each message.
    pub latency: Cell<Duration>,
    /// The brokers that have led a partition of the tiered topic since its tiering was turned off.
    pub untiered_leaders: RefCell<BTreeSet<(TopicPartition, i32)>>,
    /// The crashes and the power losses of nodes.
    pub stats: Cell<Stats>,
}

impl Run {
    pub fn new(world: &World, history: History) -> Rc<Self> {
        let bucket = Bucket::new();
        let server = world.machine("store");
        let store = SocketAddr::new(world.address(server), 9000);
        world.spawn_on(server, Rc::clone(&bucket).serve(store));
        let mut healthy_network = NetFaults::default();
        if history.has("slow-network") {
            healthy_network.latency = (Duration::from_millis(2), Duration::from_millis(10));
        }
        world.set_net_faults(healthy_network.clone());
        let sites = 0..=usize::from(history.has("second-site") || history.has("live-backup"));
        let sites: Vec<_> =
            sites.map(|index| Site::new(world, &history, store, index > 0)).collect();
        Rc::new(Self {
            control: world.control(),
            topics: history.topics(),
            hosts: Hosts::new(world, &sites[0].members),
            sites,
            active: Cell::new(0),
            desk: world.machine("clients"),
            bucket,
            ledger: RefCell::default(),
            kafka: RefCell::default(),
            faults: Faults::new(world),
            clients: Clients::default(),
            copies: Copies::new(world, 1 + usize::from(history.has("two-mirrors"))),
            backups: Backups::new(world),
            schemas: Schemas::default(),
            calm_at: Cell::new(Instant(0)),
            disturbed_at: Cell::new(Instant(0)),
            calm_watermarks: RefCell::default(),
            replica_replaced_at: Cell::new(Instant(0)),
            moves_leaders: Cell::new(false),
            trouble: Cell::default(),
            struck: RefCell::default(),
            healthy_network,
            latency: Cell::default(),
            untiered_leaders: RefCell::default(),
            partition_counts: RefCell::default(),
            stats: Cell::default(),
            history,
        })
    }

    pub fn has(&self, row: &str) -> bool {
        self.history.has(row)
    }

    /// The partitions of all topics.
    pub fn partitions(&self) -> Vec<TopicPartition> {
        self.topics.iter().flat_map(|topic| self.partitions_of(topic)).collect()
    }

    pub fn partitions_of(
        &self,
        topic: &'static str,
    ) -> impl Iterator<Item = TopicPartition> + use<> {
        let count = self.partition_counts.borrow().get(topic).copied().unwrap_or(0);
        (0..count).map(move |index| TopicPartition { topic, index })
    }

    /// Kills the process of a node.
    pub fn crash(&self, member: &Member) {
        let crashes = u64::from(self.control.is_running(member.machine));
        self.stats.update(|it| Stats { crashes: it.crashes + crashes, ..it });
        self.struck.borrow_mut().insert(member.id);
        self.control.crash(member.machine);
    }

    pub fn cut_power(&self, member: &Member) {
        self.stats.update(|it| Stats { power_losses: it.power_losses + 1, ..it });
        self.control.power_loss(member.machine);
    }

    /// Whether a fault was played since the cluster was calm.
    pub fn had_fault(&self) -> bool {
        self.faults.last_at() > self.calm_at.get()
    }

    /// The site that is not active.
    pub fn other_site(&self) -> &Site {
        &self.sites[1 - self.active.get()]
    }

    /// The site that clients use.
    pub fn site(&self) -> &Site {
        &self.sites[self.active.get()]
    }

    /// Adds a line to the story that a failure prints.
    pub fn tell(&self, line: impl Display) {
        self.control.note(&line);
        report::tell(format!("{:8.3} s  {line}", now().since(Instant(0)).as_secs_f64()));
    }

    /// Asks the ledger. A broken rule ends the run.
    pub fn judge<T>(&self, rule: impl FnOnce(&mut Ledger) -> Result<T, String>) -> T {
        let verdict = rule(&mut self.ledger.borrow_mut());
        verdict.unwrap_or_else(|broken| panic!("{broken}"))
    }

    /// Allows a loss. If its times have an open end, they last until the cluster is calm again.
    pub fn excuse(&self, excuse: Excuse) {
        self.disturbed_at.set(now());
        self.ledger.borrow_mut().excuse(excuse, now());
    }

    /// Allows the loss of [`Self::unreplicated`] records with at most these `acks`, in all partitions. With a `broker`, only of
    /// those that it has acknowledged.
    pub fn excuse_unreplicated(&self, name: &'static str, acks: Acks, broker: Option<i32>) {
        for partition in self.partitions() {
            self.excuse(Excuse { broker, acks, ..self.unreplicated(partition, name) });
        }
    }

    /// An excuse for the records that were not replicated when the cluster was last calm. It lasts until the cluster is calm again.
    pub fn unreplicated(&self, partition: TopicPartition, name: &'static str) -> Excuse {
        let offsets = self.replicated_below(partition)..i64::MAX;
        Excuse::of(partition, name, offsets, self.replicated_until()..Instant::NEVER)
    }

    /// All replicas have got the records below this offset.
    pub fn replicated_below(&self, partition: TopicPartition) -> i64 {
        let watermarks = self.calm_watermarks.borrow();
        self.site().id(partition).and_then(|id| watermarks.get(&id).copied()).unwrap_or(0)
    }

    /// All replicas have got what was acknowledged before this time.
    pub fn replicated_until(&self) -> Instant {
        self.calm_at.get().before(REPLICATED_WITHIN)
    }

    /// An active broker without a fault, if there is one. A real client would try one after the other.
    pub fn any_broker(&self) -> i32 {
        let image = self.site().image();
        let rank = |id: &i32| (self.faults.spare(*id), image.is_active(NodeId(*id)));
        let mut ids: Vec<i32> = self.site().brokers().map(|it| it.id).collect();
        let best = ids.iter().map(rank).max();
        ids.retain(|id| Some(rank(id)) == best);
        ids[random_u64() as usize % ids.len()]
    }

    /// A new client of the active site. It knows all brokers.
    pub fn client(&self) -> Client {
        let address = |id| self.site().address(id).to_string();
        let mut client = Cluster::new(Simulated, &address(self.any_broker()), TIMEOUT)
            .expect("it is an address");
        let broker = |id| (id, Broker { id, address: address(id), rack: None });
        client.brokers = self.site().brokers().map(|it| broker(it.id)).collect();
        client
    }

    /// Repeats a call until it succeeds. Once the faults have ended, it must.
    pub async fn insist<T>(
        &self,
        what: &str,
        call: impl AsyncFn(&mut Client) -> Result<T, Error>,
    ) -> T {
        let began = now();
        loop {
            self.disturbed_at.set(now());
            match Box::pin(call(&mut self.client())).await {
                Ok(done) => return done,
                Err(error) => self.wait_again(began, format!("{what} fails: {error}")).await,
            }
        }
    }

    /// Returns once all faults have ended, and the cluster has settled.
    pub async fn until_calm(&self) {
        let began = now();
        while self.calm_at.get() <= began {
            let why = self.site().check_settled(&self.partitions()).err();
            self.wait_again(began, why.unwrap_or_else(|| "leaders keep changing".to_owned())).await;
        }
    }

    /// Pauses between two attempts, for longer as time passes.
    pub async fn wait_again(&self, began: Instant, why: String) {
        let waited = now().since(began.max(self.faults.last_at()));
        assert!(waited < SETTLES_WITHIN, "Live: long after the last fault, {why}");
        sleep(TICK + waited / 8).await;
    }
}
