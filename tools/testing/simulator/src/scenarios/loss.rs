//! A cluster loses connections between brokers and controllers. A broker whose process has ended is replaced soon, and a
//! living one is not.

use std::net::SocketAddr;
use std::rc::Rc;
use std::time::Duration;

use flowstone_batch::Codec;
use flowstone_runtime::sim::{Control, NetFaults, World};
use flowstone_runtime::sleep;
use flowstone_wire::messages::MetadataRequest;
use flowstone_wire::messages::metadata_request::MetadataRequestTopic;
use flowstone_wire::topic_name;

use super::cluster::{Member, PORT, members_with};
use crate::link::Link;
use crate::records::{Style, Times};
use crate::seeds::Stats;
use crate::workload::{Plan, TOPIC, Workload};

/// Kafka's defaults.
const SESSIONS: &str = "broker.heartbeat.interval.ms=2000\nbroker.session.timeout.ms=9000\n";
const PARTITIONS: usize = 3;
/// Longer than `flowstone.broker.disconnect.grace.ms`, and shorter than a session.
const SETTLES_WITHIN: Duration = Duration::from_secs(3);
/// Other replicas must lead within this time, where the network takes none.
const REPLACED_WITHIN: Duration = Duration::from_secs(1);
/// The same, if another controller must be elected before.
const REPLACED_WITH_CONTROLLER_WITHIN: Duration = Duration::from_secs(5);
/// A living broker can be back within the grace if connections are refused for this time, and everything that is sent takes none.
const REFUSED_MAX_MS: u64 = 350;
/// Messages one after the other until it is back.
const MESSAGES: u64 = 6;

/// The leader and its epoch, by partition.
type Leaders = Vec<(i32, i32)>;

struct Cluster {
    control: Control,
    members: Vec<Member>,
    link: Link,
}

impl Cluster {
    /// Plays `story` with a topic that is led by three brokers. If `combined`, they are the controllers, too.
    fn with<F: Future<Output = ()> + 'static>(
        world: &World,
        controllers: i32,
        combined: bool,
        story: impl FnOnce(Self) -> F + 'static,
    ) {
        let control = world.control();
        let members = members_with(world, controllers, combined, SESSIONS, || 1);
        let brokers = members.iter().filter(|member| member.is_broker());
        let address = |broker: &Member| SocketAddr::new(world.address(broker.machine), PORT);
        let addresses: Rc<[_]> = brokers.map(address).collect();
        let style = || Style { times: Times::Now, codec: Codec::None, value_bytes_max: 100 };
        let plan = Plan {
            partitions: (0..PARTITIONS).map(|_| style()).collect(),
            producers: 0,
            pause_max: Duration::ZERO,
            replicas: 3,
            configs: vec![("min.insync.replicas", "2".to_owned())],
        };
        let workload = Workload::new(world.control(), plan, &addresses);
        world.run(async move {
            for member in &members {
                member.format(&control).await;
                member.boot(&control);
            }
            workload.create_topic().await;
            sleep(SETTLES_WITHIN).await;
            story(Self { control, members, link: Link::new(&addresses) }).await;
        });
    }

    fn member(&self, id: i32) -> &Member {
        self.members.iter().find(|member| member.id == id).expect("a node has this id")
    }

    async fn leaders(&mut self) -> Leaders {
        let topic = MetadataRequestTopic::default().with_name(Some(topic_name(TOPIC)));
        let request = MetadataRequest::default().with_topics(Some(vec![topic]));
        loop {
            if let Some(response) = self.link.ask(8, &request).await
                && let Some(topic) = response.topics.into_iter().next()
                && topic.partitions.len() == PARTITIONS
            {
                let mut partitions = topic.partitions;
                partitions.sort_by_key(|partition| partition.partition_index);
                return partitions.iter().map(|it| (it.leader_id.0, it.leader_epoch)).collect();
            }
        }
    }

    /// Ends the process of a broker. Other replicas must lead its partitions within this time.
    async fn crash(&mut self, id: i32, within: Duration) {
        self.control.crash(self.member(id).machine);
        let began = self.control.now();
        while self.leaders().await.iter().any(|(leader, _)| [-1, id].contains(leader)) {
            sleep(Duration::from_millis(10)).await;
        }
        let took = self.control.now().since(began);
        assert!(took < within, "partitions of node {id} had no other leader for {took:?}");
    }
}

/// Plays one of them.
pub fn play(world: &World) -> Stats {
    let draw = |bound: u64| world.random() % bound;
    match draw(4) {
        0 => restart_controller(world),
        1 => lose_combined(world, 1 + draw(3) as i32),
        _ => {
            let latency_ms = draw(REFUSED_MAX_MS / MESSAGES);
            let refuse_ms = draw(REFUSED_MAX_MS - MESSAGES * latency_ms);
            lose_broker(world, Duration::from_millis(latency_ms), Duration::from_millis(refuse_ms));
        }
    }
    Stats { crashes: 1, ..Stats::default() }
}

/// A broker loses its connections to the controllers, which refuse new ones for a while: it keeps its partitions. Later, its
/// process ends. Everything that is sent takes `latency`.
pub fn lose_broker(world: &World, latency: Duration, refuse_for: Duration) {
    Cluster::with(world, 3, false, move |mut cluster| async move {
        let control = cluster.control.clone();
        let faults = NetFaults { latency: (latency, latency), ..NetFaults::default() };
        control.set_net_faults(faults.clone());
        let before = cluster.leaders().await;
        let (leader, _) = before[0];
        let machine = cluster.member(leader).machine;
        control.set_net_faults(NetFaults { refuse: 1.0, ..faults.clone() });
        for controller in cluster.members.iter().filter(|member| !member.is_broker()) {
            control.reset_connections(machine, controller.machine);
        }
        sleep(refuse_for).await;
        control.set_net_faults(faults);
        sleep(SETTLES_WITHIN).await;
        assert_eq!(cluster.leaders().await, before, "a living broker keeps its partitions");
        cluster.crash(leader, REPLACED_WITHIN + latency * 10).await;
    });
}

/// The only controller stops in order, and starts again. It closes the connections of its brokers one after the other, and
/// takes none back.
pub fn restart_controller(world: &World) {
    Cluster::with(world, 1, false, |mut cluster| async move {
        let before = cluster.leaders().await;
        let controller = cluster.members[0].clone();
        cluster.control.terminate(controller.machine);
        cluster.control.ended(controller.machine).await;
        controller.boot(&cluster.control);
        sleep(SETTLES_WITHIN).await;
        assert_eq!(cluster.leaders().await, before, "a controller that restarts fences nobody");
    });
}

/// The process of one of three nodes ends that are brokers and controllers. If it was the active controller, the next one
/// finds that nobody listens there any more.
pub fn lose_combined(world: &World, id: i32) {
    Cluster::with(world, 3, true, move |mut cluster| async move {
        cluster.crash(id, REPLACED_WITH_CONTROLLER_WITHIN).await;
    });
}
