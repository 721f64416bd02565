//! One cluster of a run: its nodes, and the newest metadata that any of them has.

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::rc::{Rc, Weak};
use std::sync::Arc;
use std::time::Duration;

use flowstone_broker::{Probe, ReplicaState};
use flowstone_metadata::{ConfigResource, Delta, Image, Partition};
use flowstone_runtime::sim::{Control, DiskFaults, World};
use flowstone_types::{NodeId, Offset, PartitionId, Uuid};

use super::history::{History, Step, Target};
use super::ledger::TopicPartition;
use super::table::Kind;
use super::{guests, hosts, registry};
use crate::scenarios::cluster::stalls::at_its_site;
use crate::scenarios::cluster::witness::Witness;
use crate::scenarios::cluster::{DATA, Layout, Member, ONE_REPLICA, tiered_to};
use crate::workload::pause;

/// Kafka's defaults where [`Layout`] has short times, and short times for tasks that no fault depends on.
const PROPERTIES: &str = "replica.lag.time.max.ms=30000\nreplica.socket.timeout.ms=30000\n\
    initial.broker.registration.timeout.ms=600000\noffsets.topic.num.partitions=1\ndefault.replication.factor=3\n\
    transaction.state.log.num.partitions=1\ngroup.initial.rebalance.delay.ms=0\nlog.cleaner.backoff.ms=500\n\
    transaction.abort.timed.out.transaction.cleanup.interval.ms=1000\nshare.coordinator.state.topic.num.partitions=1\n";
/// Defaults with which a restored topic would lose its records.
const FORGETFUL: &str = "log.retention.ms=1000\nlog.cleanup.policy=compact,delete\n";
/// The other log directory of a broker with two disks. It gets the first partition.
pub const SECOND_DISK: &str = "/second";

/// A change of the metadata.
pub struct Change {
    pub before: Arc<Image>,
    pub after: Arc<Image>,
    /// The brokers that its records have changed.
    brokers: BTreeSet<NodeId>,
}

impl Change {
    /// Whether it fences a broker. If the quorum has stalled, one change can also unfence the broker again.
    pub fn fences(&self, id: NodeId) -> bool {
        let Self { before, after, brokers } = self;
        let is_undone = brokers.contains(&id) && before.brokers.get(&id) == after.brokers.get(&id);
        before.is_active(id) && (is_undone || !after.is_active(id))
    }
}

pub struct Site {
    control: Control,
    pub members: Vec<Member>,
    memory_bytes: u64,
    has_two_disks: bool,
    /// What its disks are like without a fault.
    pub healthy_disk: DiskFaults,
    /// The size of each disk without a fault.
    pub capacity: Cell<Option<u64>>,
    /// Whether nodes that do not run are started.
    pub is_supervised: Cell<bool>,
    seen: Rc<Seen>,
}

#[derive(Default)]
struct Seen {
    newest: RefCell<(Arc<Image>, Offset)>,
    changes: RefCell<Vec<Change>>,
    /// The shards of each node's latest process.
    probes: RefCell<BTreeMap<i32, Vec<Weak<Probe>>>>,
}

impl Seen {
    fn published(&self, image: &Arc<Image>, from: Offset, offset: Offset, delta: Option<&Delta>) {
        if offset > self.newest.borrow().1 {
            let (before, seen) = self.newest.replace((Arc::clone(image), offset));
            // A restarted node replays its log, from the start or from a snapshot. Those registrations are not new.
            let delta = delta.filter(|it| !it.features && from >= seen);
            let brokers = delta.map_or_default(|it| it.brokers.clone());
            self.changes.borrow_mut().push(Change { before, after: Arc::clone(image), brokers });
        }
    }
}

impl Site {
    /// The cluster of the history. A second site has one node, unless it is there for a restore.
    pub fn new(world: &World, history: &History, store: SocketAddr, is_second: bool) -> Self {
        let mut properties = PROPERTIES.to_owned();
        let mut shape = (1, true);
        for row in history.rows.iter().filter(|_| !is_second || history.has("live-backup")) {
            match row.kind {
                Kind::Cluster(controllers, combined) => shape = (controllers, combined),
                Kind::Properties(lines) => properties += lines,
                _ => {}
            }
        }
        if shape == (1, true) {
            properties += ONE_REPLICA;
        }
        if history.has("live-backup") {
            properties += if is_second { FORGETFUL } else { "log.retention.ms=-1\n" };
        }
        if history.has("tiered") {
            properties += &tiered_to(store, 1_000);
        }
        let (controllers, combined) = shape;
        let has_rooms = history.has("two-rooms");
        let dynamic = history.has("dynamic-quorum") && !is_second;
        let has_spares = has_rooms || history.has("spare-broker");
        let layout = Layout { controllers, combined, dynamic, has_spares };
        let has_two_disks = history.has("two-disks");
        let two_disks = format!("log.dirs={SECOND_DISK},{DATA}\nmetadata.log.dir={DATA}\n");
        let members = layout.members(world, &properties, || 1).into_iter().map(|member| {
            let member = if has_rooms { at_its_site(&member) } else { member };
            let member = if has_two_disks && member.is_broker() {
                member.configured(&two_disks)
            } else {
                member
            };
            let member = if is_second { member.in_cluster(Uuid(8)) } else { member };
            let has_registry = history.has(registry::ROW) && member.is_broker();
            let member = if has_registry { registry::serving(world, &member) } else { member };
            let has_guests = history.has("guests");
            let member = if has_guests { guests::admitting(world, &member) } else { member };
            if history.has(hosts::ROW) { hosts::named(&member, controllers) } else { member }
        });
        let mib = if history.has("sixteen-shards") { 128 } else { 16 };
        let mut healthy_disk = DiskFaults::default();
        if history.has("slow-drives") {
            healthy_disk.latency = (Duration::from_micros(500), Duration::from_millis(2));
            healthy_disk.sync_latency = (Duration::from_millis(2), Duration::from_millis(10));
        }
        let members: Vec<_> = members.collect();
        for topic in history.topics().into_iter().filter(|_| history.has("unclean-elections")) {
            members[0].allow_loss(topic);
        }
        // The witness looks at each partition after each step.
        if history.has("many-partitions") {
            members[0].witness().dismiss();
        }
        Self {
            control: world.control(),
            members,
            healthy_disk,
            memory_bytes: if history.has("little-memory") { 4 << 20 } else { mib << 20 },
            has_two_disks,
            capacity: Cell::new(None),
            is_supervised: Cell::new(false),
            seen: Rc::default(),
        }
    }

    /// Formats the nodes, and starts them. The first voters wait a while for the others.
    pub async fn install(&self) {
        for member in &self.members {
            self.control.set_disk_faults(member.machine, self.healthy_disk.clone());
            member.format(&self.control).await;
            if self.has_two_disks && member.is_broker() {
                member.format_others(&self.control, &[SECOND_DISK]).await;
            }
        }
        for voter in self.voters() {
            self.boot(voter);
            pause(1_500).await;
        }
        self.start();
    }

    /// Starts the nodes that do not run.
    pub fn start(&self) {
        self.members.iter().filter(|it| !self.runs(it.id)).for_each(|member| self.boot(member));
        self.is_supervised.set(true);
    }

    pub fn boot(&self, member: &Member) {
        let seen = Rc::clone(&self.seen);
        let id = member.id;
        let control = self.control.clone();
        let witness = Rc::clone(member.witness());
        seen.probes.borrow_mut().remove(&id);
        let started = move |probe: Probe| {
            let probe = Rc::new(probe);
            let seen = Rc::clone(&seen);
            seen.probes.borrow_mut().entry(id).or_default().push(Rc::downgrade(&probe));
            let last = Cell::new(Offset::ZERO);
            witness.watch(&control, NodeId(id), probe, move |image, offset, delta| {
                seen.published(image, last.replace(offset), offset, delta);
            });
        };
        member.boot_probed(&self.control, self.memory_bytes, Rc::new(started));
    }

    pub fn witness(&self) -> &Witness {
        self.members[0].witness()
    }

    pub fn member(&self, id: i32) -> &Member {
        &self.members[id as usize - 1]
    }

    pub fn runs(&self, id: i32) -> bool {
        self.control.is_running(self.member(id).machine)
    }

    pub fn brokers(&self) -> impl Iterator<Item = &Member> {
        self.members.iter().filter(|member| member.is_broker())
    }

    pub fn voters(&self) -> impl Iterator<Item = &Member> {
        self.members.iter().filter(|member| member.is_controller())
    }

    pub fn address(&self, broker: i32) -> SocketAddr {
        self.member(broker).address(&self.control)
    }

    pub fn addresses(&self) -> Vec<SocketAddr> {
        self.brokers().map(|broker| broker.address(&self.control)).collect()
    }

    pub fn image(&self) -> Arc<Image> {
        Arc::clone(&self.seen.newest.borrow().0)
    }

    /// The disks were replaced, so the offsets of the metadata log may go back.
    pub fn forget_metadata(&self) {
        self.seen.newest.take();
    }

    /// The changes of the metadata since the last call.
    pub fn take_changes(&self) -> Vec<Change> {
        self.seen.changes.take()
    }

    pub fn id(&self, TopicPartition { topic, index }: TopicPartition) -> Option<PartitionId> {
        Some(PartitionId { topic: self.image().topics.named(topic)?.id, index })
    }

    pub fn partition(&self, partition: TopicPartition) -> Option<Partition> {
        Some(Partition::clone(self.image().topics.partition(self.id(partition)?)?))
    }

    pub fn is_tiered(&self, topic: &str) -> bool {
        is_tiered_in(&self.image(), topic)
    }

    pub fn leader(&self, partition: TopicPartition) -> Option<i32> {
        self.partition(partition).map(|it| it.leader.0).filter(|id| *id >= 0)
    }

    /// The state of a replica on a running node.
    pub fn replica(&self, partition: TopicPartition, node: i32) -> Option<ReplicaState> {
        let id = self.id(partition)?;
        let mut found = None;
        let probes = self.seen.probes.borrow();
        for probe in probes.get(&node).filter(|_| self.runs(node))?.iter().filter_map(Weak::upgrade)
        {
            probe.replicas(|it| found = found.or(it.state().filter(|it| it.id == id)));
        }
        found
    }

    /// The same of the leader.
    pub fn leading_replica(&self, partition: TopicPartition) -> Option<ReplicaState> {
        self.replica(partition, self.leader(partition)?)
    }

    /// The states of the replicas on all running nodes.
    pub fn replicas(&self, partition: TopicPartition) -> impl Iterator<Item = ReplicaState> {
        self.brokers().filter_map(move |it| self.replica(partition, it.id))
    }

    /// Whether the metadata of a running broker has the topic with this id.
    pub fn has_broker_that_knows(&self, topic: Uuid) -> bool {
        let probes = self.seen.probes.borrow();
        let running = self.brokers().filter(|it| self.runs(it.id));
        let shards = running.filter_map(|it| probes.get(&it.id)).flatten();
        let mut images = shards.filter_map(|probe| probe.upgrade()?.image());
        images.any(|(image, _)| image.topics.with_id(topic).is_some())
    }

    /// The running node that leads the quorum in the highest epoch.
    pub fn controller(&self) -> Option<i32> {
        let probes = self.seen.probes.borrow();
        let running = probes.iter().filter(|(id, _)| self.runs(**id));
        let epoch = |probe: &Weak<Probe>| probe.upgrade()?.leads_quorum_in();
        let epochs = running.filter_map(|(id, all)| Some((all.iter().find_map(epoch)?, *id)));
        epochs.max().map(|(_, id)| id)
    }

    /// The node that has the role of a step now.
    pub fn find(&self, step: Step) -> Option<&Member> {
        let partition = self.partition(step.partition())?;
        let mut followers = partition.replicas.iter().filter(|id| **id != partition.leader);
        let id = match step.target {
            Target::Leader => None,
            Target::Follower => followers.next().map(|id| id.0),
            Target::LastFollower => followers.next_back().map(|id| id.0),
            Target::Controller => self.controller(),
            Target::Voter => {
                self.voters().map(|it| it.id).find(|id| Some(*id) != self.controller())
            }
        };
        id.or_else(|| self.leader(step.partition())).map(|id| self.member(id))
    }

    /// Says what keeps the cluster from being settled.
    pub fn check_settled(&self, partitions: &[TopicPartition]) -> Result<(), String> {
        let image = self.image();
        if let Some(member) = self.members.iter().find(|it| !self.runs(it.id)) {
            return Err(format!("a node does not run: {}", member.id));
        }
        if let Some(broker) = self.brokers().find(|it| !image.is_active(NodeId(it.id))) {
            return Err(format!("a broker is fenced: {}", broker.id));
        }
        self.controller().ok_or("there is no active controller")?;
        let internal = [
            "__consumer_offsets",
            "__transaction_state",
            "__share_group_state",
            registry::SCHEMAS.topic,
        ];
        let internal = internal.map(TopicPartition::first);
        for &partition in
            partitions.iter().chain(internal.iter().filter(|it| self.id(**it).is_some()))
        {
            let it = self
                .partition(partition)
                .ok_or_else(|| format!("a topic is missing: {partition}"))?;
            let leads = self.replica(partition, it.leader.0).and_then(|it| it.leads_in);
            if leads != Some(it.leader_epoch) {
                return Err(format!("a partition has no leader: {partition} is {it:?}"));
            }
            if it.isr.len() < it.replicas.len() || !it.removing.is_empty() {
                return Err(format!("a replica is out of sync: {partition} is {it:?}"));
            }
        }
        Ok(())
    }
}

pub fn is_tiered_in(image: &Image, topic: &str) -> bool {
    image.config(&ConfigResource::topic(topic), "remote.storage.enable") == Some("true")
}
