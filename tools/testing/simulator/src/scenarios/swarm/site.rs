//! One cluster of a run: its nodes, and the newest metadata that any of them has.

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Write;
use std::net::SocketAddr;
use std::path::Path;
use std::rc::Rc;
use std::sync::Arc;

use flowstone_broker::{Probe, ReplicaState};
use flowstone_log::{MetaProperties, names};
use flowstone_metadata::{ConfigResource, Image, Partition};
use flowstone_runtime::fs;
use flowstone_runtime::sim::{Control, World};
use flowstone_types::{NodeId, Offset, Uuid};

use super::guests;
use super::history::{History, Target};
use super::table::Kind;
use crate::scenarios::cluster::stalls::at_its_site;
use crate::scenarios::cluster::{CLUSTER_ID, DATA, Layout, Member};
use crate::workload::pause;

/// Kafka's defaults where [`Layout`] has short times, and short times for tasks that no fault depends on.
const PROPERTIES: &str = "replica.lag.time.max.ms=30000\nreplica.socket.timeout.ms=30000\n\
    initial.broker.registration.timeout.ms=600000\noffsets.topic.num.partitions=1\ndefault.replication.factor=3\n\
    transaction.state.log.num.partitions=1\ngroup.initial.rebalance.delay.ms=0\nlog.cleaner.backoff.ms=500\n\
    transaction.abort.timed.out.transaction.cleanup.interval.ms=1000\nshare.coordinator.state.topic.num.partitions=1\n";
const ONE_REPLICA: &str = "offsets.topic.replication.factor=1\ndefault.replication.factor=1\nmin.insync.replicas=1\n\
    transaction.state.log.replication.factor=1\ntransaction.state.log.min.isr=1\n\
    share.coordinator.state.topic.replication.factor=1\nshare.coordinator.state.topic.min.isr=1\n";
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
    /// Whether nodes that do not run are started.
    pub is_supervised: Cell<bool>,
    seen: Rc<Seen>,
}

#[derive(Default)]
struct Seen {
    newest: RefCell<(Arc<Image>, Offset)>,
    changes: RefCell<Vec<Change>>,
    /// The shards of each node's latest process.
    probes: RefCell<BTreeMap<i32, Vec<Probe>>>,
}

impl Site {
    /// The cluster of the history. A second site has one node.
    pub fn new(world: &World, history: &History, store: SocketAddr, is_second: bool) -> Self {
        let (mut properties, mut shape) = (PROPERTIES.to_owned(), (1, true));
        for row in history.rows.iter().filter(|_| !is_second) {
            match row.kind {
                Kind::Cluster(controllers, combined) => shape = (controllers, combined),
                Kind::Properties(lines) => properties += lines,
                _ => {}
            }
        }
        if shape == (1, true) {
            properties += ONE_REPLICA;
        }
        if history.has("tiered") {
            writeln!(
                properties,
                "remote.log.storage.system.enable=true\nrsm.config.storage.s3.endpoint.url=http://{store}\n\
                 rsm.config.storage.s3.bucket.name=bucket\nrsm.config.storage.aws.access.key.id=id\n\
                 rsm.config.storage.aws.secret.access.key=secret\nrsm.config.storage.s3.api.call.attempt.timeout=1000"
            )
            .expect("a string takes everything");
        }
        let ((controllers, combined), has_rooms) = (shape, history.has("two-rooms"));
        let layout = Layout { controllers, combined, dynamic: false, has_spares: has_rooms };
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
            if history.has("guests") { guests::admitting(world, &member) } else { member }
        });
        let mib = if history.has("sixteen-shards") { 128 } else { 16 };
        Self {
            control: world.control(),
            members: members.collect(),
            memory_bytes: if history.has("little-memory") { 4 << 20 } else { mib << 20 },
            has_two_disks,
            is_supervised: Cell::new(false),
            seen: Rc::default(),
        }
    }

    /// Formats the nodes, and starts them. The first voters wait a while for the others.
    pub async fn install(&self) {
        for member in &self.members {
            member.format(&self.control).await;
            if self.has_two_disks && member.is_broker() {
                member.on_disk(&self.control, format_second_disk(member.id)).await;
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
        let (seen, id) = (Rc::clone(&self.seen), member.id);
        seen.probes.borrow_mut().remove(&id);
        let started = move |probe: Probe| {
            let watcher = Rc::clone(&seen);
            probe.watch_images(move |image, offset, delta| {
                if offset > watcher.newest.borrow().1 {
                    let (before, _) = watcher.newest.replace((Arc::clone(image), offset));
                    let brokers = delta.map(|it| it.brokers.clone()).unwrap_or_default();
                    watcher.changes.borrow_mut().push(Change {
                        before,
                        after: Arc::clone(image),
                        brokers,
                    });
                }
            });
            seen.probes.borrow_mut().entry(id).or_default().push(probe);
        };
        member.boot_probed(&self.control, self.memory_bytes, Rc::new(started));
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

    /// The only partition of a topic.
    pub fn partition(&self, topic: &str) -> Option<Partition> {
        Some(Partition::clone(self.image().topics.named(topic)?.partition(0)?))
    }

    pub fn is_tiered(&self, topic: &str) -> bool {
        is_tiered_in(&self.image(), topic)
    }

    pub fn leader(&self, topic: &str) -> Option<i32> {
        self.partition(topic).map(|it| it.leader.0).filter(|id| *id >= 0)
    }

    /// The state of a topic's replica on a running node.
    pub fn replica(&self, topic: &str, node: i32) -> Option<ReplicaState> {
        let (id, mut found) = (self.image().topics.named(topic)?.id, None);
        for probe in self.seen.probes.borrow().get(&node).filter(|_| self.runs(node))? {
            probe.replicas(|it| found = found.or(it.state().filter(|it| it.id.topic == id)));
        }
        found
    }

    /// The running node that leads the quorum in the highest epoch.
    pub fn controller(&self) -> Option<i32> {
        let probes = self.seen.probes.borrow();
        let running = probes.iter().filter(|(id, _)| self.runs(**id));
        let epochs = running
            .filter_map(|(id, all)| Some((all.iter().find_map(Probe::leads_quorum_in)?, *id)));
        epochs.max().map(|(_, id)| id)
    }

    /// The node with this role now.
    pub fn find(&self, target: Target, topic: &str) -> Option<&Member> {
        let partition = self.partition(topic)?;
        let mut followers = partition.replicas.iter().filter(|id| **id != partition.leader);
        let id = match target {
            Target::Leader => None,
            Target::Follower => followers.next().map(|id| id.0),
            Target::LastFollower => followers.next_back().map(|id| id.0),
            Target::Controller => self.controller(),
            Target::Voter => {
                self.voters().map(|it| it.id).find(|id| Some(*id) != self.controller())
            }
        };
        id.or_else(|| self.leader(topic)).map(|id| self.member(id))
    }

    /// Says what keeps the cluster from being settled.
    pub fn check_settled(&self, topics: &[&str]) -> Result<(), String> {
        let image = self.image();
        if let Some(member) = self.members.iter().find(|it| !self.runs(it.id)) {
            return Err(format!("a node does not run: {}", member.id));
        }
        if let Some(broker) = self.brokers().find(|it| !image.is_active(NodeId(it.id))) {
            return Err(format!("a broker is fenced: {}", broker.id));
        }
        self.controller().ok_or("there is no active controller")?;
        let internal = ["__consumer_offsets", "__transaction_state", "__share_group_state"];
        for topic in topics.iter().chain(internal.iter().filter(|it| self.partition(it).is_some()))
        {
            let it = self.partition(topic).ok_or_else(|| format!("a topic is missing: {topic}"))?;
            let leads = self.replica(topic, it.leader.0).and_then(|it| it.leads_in);
            if leads != Some(it.leader_epoch) {
                return Err(format!("a partition has no leader: {topic} is {it:?}"));
            }
            if it.isr.len() < it.replicas.len() || !it.removing.is_empty() {
                return Err(format!("a replica is out of sync: {topic} is {it:?}"));
            }
        }
        Ok(())
    }
}

pub fn is_tiered_in(image: &Image, topic: &str) -> bool {
    image.config(&ConfigResource::topic(topic), "remote.storage.enable") == Some("true")
}

async fn format_second_disk(node: i32) -> std::io::Result<()> {
    let meta = MetaProperties {
        cluster_id: CLUSTER_ID.to_string(),
        node_id: NodeId(node),
        directory_id: Some(Uuid(10_000 + node as u128)),
    };
    let directory = Path::new(SECOND_DISK);
    fs::create_dir_all(directory).await?;
    fs::write_atomic(&directory.join(names::META_PROPERTIES), meta.encode().into_bytes()).await?;
    fs::sync_dir(Path::new("/")).await
}
