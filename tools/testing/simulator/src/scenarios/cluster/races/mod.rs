//! A small cluster with short timeouts, whose faults are aimed at the races of replicas and their controller.
//!
//! Each round takes one partition through a story of `stories.rs`. Meanwhile, `admin.rs` changes the topics, and `writer.rs`
//! writes to them. The witness judges each step, and the cluster must settle at the end.

mod admin;
mod faults;
mod stories;
pub mod tiered;
mod writer;

use std::cell::Cell;
use std::rc::Rc;
use std::time::Duration;

use flowstone_batch::Codec;
use flowstone_metadata::Partition;
use flowstone_runtime::sim::{Control, World};
use flowstone_runtime::{now, random_u64, sleep};
use flowstone_types::{NodeId, PartitionId};

use super::member::{Layout, Member};
use super::operator::Operator;
use super::witness::Witness;
use super::{FINISHES_WITHIN, PATIENT_STARTS, QUICK_ELECTIONS, settle};
use crate::records::{Style, Times};
use crate::seeds::Stats;
use crate::workload::{Plan, TOPIC, Workload};
use faults::Faults;

/// How many stories a run has.
const ROUNDS: u32 = 8;
/// The topic that must not lose committed records.
const SAFE: &str = "safe";
/// The topic that may have unclean elections, and a weaker durability.
const RISKY: &str = "risky";
/// How often a story looks at the cluster while it waits.
const LOOK: Duration = Duration::from_millis(4);

/// `replica.lag.time.max.ms`.
const LAG_MS: u64 = 150;
/// `flowstone.broker.disconnect.grace.ms`.
const GRACE_MS: u64 = 250;
/// `broker.session.timeout.ms`.
const SESSION_MS: u64 = 600;

/// Lines of `server.properties`, of which each run has some.
const OPTIONS: [&str; 3] = [
    // Followers catch up batch by batch.
    "replica.fetch.max.bytes=1\n",
    "metadata.log.max.record.bytes.between.snapshots=2000\n",
    "leader.imbalance.check.interval.seconds=1\n",
];

/// What all tasks of a run share.
struct Cluster {
    control: Control,
    members: Rc<[Member]>,
    /// The same node as each broker that is no controller, on another machine.
    doubles: Vec<Member>,
    is_running: Cell<bool>,
    stats: Cell<Stats>,
}

impl Cluster {
    /// Its nodes have `more` lines in `server.properties`.
    fn new(world: &World, more: &str, shards: impl Fn() -> usize) -> Rc<Self> {
        let control = world.control();
        let draw = |bound: u64| control.random() % bound;
        let combined = draw(4) == 0;
        let controllers = if combined { 3 } else { 1 };
        let layout = Layout { controllers, combined, dynamic: false, has_spares: true };
        let options: String = OPTIONS.into_iter().filter(|_| draw(2) == 0).collect();
        let properties = format!(
            "broker.heartbeat.interval.ms=100\n\
             broker.session.timeout.ms={SESSION_MS}\n\
             flowstone.broker.disconnect.grace.ms={GRACE_MS}\n\
             replica.lag.time.max.ms={LAG_MS}\n\
             replica.fetch.wait.max.ms=120\n\
             replica.fetch.backoff.ms=30\n\
             replica.socket.timeout.ms=1000\n\
             offsets.topic.num.partitions=1\n\
             {options}{QUICK_ELECTIONS}{PATIENT_STARTS}{more}"
        );
        control.note(format_args!("{layout:?}, {options:?}"));
        let members: Rc<[Member]> = layout.members(world, &properties, shards).into();
        let double =
            |it: &Member| it.replaced_by(world, world.machine(&format!("double {}", it.id)));
        let cluster = Rc::new(Self {
            control: world.control(),
            doubles: members.iter().filter(|it| !it.is_controller()).map(double).collect(),
            members,
            is_running: Cell::new(true),
            stats: Cell::default(),
        });
        cluster.witness().allow_loss(RISKY);
        cluster.witness().expect_constant_replication_factors();
        cluster
    }

    /// Formats and starts the nodes.
    async fn start(&self) -> Rc<Operator> {
        let Self { control, members, .. } = self;
        let operator = Operator::new(control.clone(), Rc::clone(members), false);
        control.set_time_limit(control.now().after(FINISHES_WITHIN));
        for member in members.iter().chain(&self.doubles) {
            member.format(control).await;
        }
        members.iter().for_each(|member| operator.boot(member));
        operator.start_spare(Member::is_broker);
        let has_started = until(10_000, || self.are_brokers_active()).await;
        assert!(has_started, "the brokers of a new cluster stay fenced");
        operator
    }

    fn witness(&self) -> &Witness {
        self.members[0].witness()
    }

    fn member(&self, node: NodeId) -> &Member {
        self.members.iter().find(|member| member.id == node.0).expect("a node has this id")
    }

    fn brokers(&self) -> Vec<NodeId> {
        self.members.iter().filter(|it| it.is_broker()).map(|it| NodeId(it.id)).collect()
    }

    /// The only partition of a topic, if the topic exists.
    fn partition(&self, topic: &str) -> Option<(PartitionId, Partition)> {
        let (image, _) = self.witness().image();
        let topic = image.topics.named(topic)?;
        Some((PartitionId { topic: topic.id, index: 0 }, Partition::clone(topic.partition(0)?)))
    }

    fn count(&self, change: impl FnOnce(&mut Stats)) {
        let mut stats = self.stats.get();
        change(&mut stats);
        self.stats.set(stats);
    }

    fn are_brokers_active(&self) -> bool {
        let (image, _) = self.witness().image();
        self.brokers().into_iter().all(|node| image.is_active(node))
    }
}

/// Plays it.
pub fn play(world: &World) -> Stats {
    let control = world.control();
    let draw = |bound: u64| control.random() % bound;
    let cluster = Cluster::new(world, "", || 1);
    let workload = (draw(4) == 0).then(|| workload(&cluster));
    let desk = world.machine("clients");
    world.run(async move {
        let operator = cluster.start().await;
        let mut topics = vec![SAFE, RISKY];
        for &topic in &topics {
            admin::create(&cluster, topic, &[]).await;
            writer::start(&cluster, desk, topic);
        }
        if let Some(workload) = &workload {
            workload.create_topic().await;
            workload.clients().into_iter().for_each(|client| control.spawn_on(desk, client));
            topics.push(TOPIC);
        }
        control.spawn_on(desk, admin::run(Rc::clone(&cluster), topics.clone()));
        let mut faults = Faults::new(Rc::clone(&cluster));
        for _ in 0..ROUNDS {
            stories::play(&cluster, &mut faults, one_of(&topics)).await;
            faults.mend().await;
        }
        cluster.is_running.set(false);
        if let Some(workload) = &workload {
            workload.all_are_served().await;
            workload.stop().await;
        }
        settle::settles(&control, &operator).await;
        if let Some(workload) = &workload {
            workload.final_check().await;
        }
        cluster.stats.get()
    })
}

/// Idempotent producers and a consumer on a third topic. They judge what they are told.
fn workload(cluster: &Cluster) -> Rc<Workload> {
    let plan = Plan {
        partitions: vec![Style { times: Times::Now, codec: Codec::None, value_bytes_max: 10 }],
        producers: 2,
        pause_max: Duration::from_millis(100),
        replicas: 3,
        configs: vec![("min.insync.replicas", "2".to_owned())],
    };
    super::workload(&cluster.control, &cluster.members, plan)
}

/// Waits until something holds, for at most this long. Returns whether it holds.
async fn until(ms_max: u64, holds: impl Fn() -> bool) -> bool {
    let end = now().after(Duration::from_millis(ms_max));
    while !holds() {
        if now() >= end {
            return false;
        }
        sleep(LOOK).await;
    }
    true
}

pub(super) fn one_in(count: u64) -> bool {
    random_u64().is_multiple_of(count)
}

fn one_of<T: Copy>(all: &[T]) -> T {
    all[random_u64() as usize % all.len()]
}
