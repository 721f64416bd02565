//! One stall in a cluster with default timeouts: of a follower, a disk, a leader or a room.
//!
//! Rules, beside those of the witness:
//!
//! - A producer with `acks=all` waits no longer than the fault allows.
//! - Until a broker is fenced, the ISR keeps its floor.
//! - Unless the leader is fenced, no acknowledged record is lost, and none with `acks=0`.
//! - The move of a leader off its slow disk stores no record twice.
//! - Afterwards, all replicas are in sync again.

mod faults;
pub mod histories;
mod writer;

use std::rc::Rc;
use std::time::Duration;

use bytes::Bytes;
use flowstone_metadata::Partition;
use flowstone_runtime::sim::{Control, MachineId, World};
use flowstone_runtime::{now, sleep};
use flowstone_types::{NodeId, Offset, PartitionId};

use super::member::{Layout, Member};
use super::operator::Operator;
use super::witness::Witness;
use super::{FINISHES_WITHIN, settle};
use crate::seeds::Stats;
use crate::workload::{TOPIC, pause};
pub(crate) use faults::FETCHERS;
use faults::Fault;
pub(super) use faults::slow_down;
use writer::Writer;

/// How often the ISR is looked at.
const LOOK: Duration = Duration::from_millis(20);
/// Each room has a voter and two brokers.
pub(crate) const ROOMS: [[i32; 3]; 2] = [[1, 4, 5], [2, 6, 7]];
/// The voter at the third site.
const THIRD_SITE: NodeId = NodeId(3);
/// Lines of `server.properties` that other scenarios shorten.
const DEFAULTS: &str = "replica.lag.time.max.ms=30000\nreplica.socket.timeout.ms=30000\nlog.retention.check.interval.ms=300000\n";

struct Cluster {
    control: Control,
    members: Rc<[Member]>,
    operator: Rc<Operator>,
    /// The machine of the clients.
    desk: MachineId,
}

impl Cluster {
    fn new(world: &World, members: Rc<[Member]>) -> Self {
        let operator = Operator::new(world.control(), Rc::clone(&members), false);
        Self { control: world.control(), members, operator, desk: world.machine("clients") }
    }

    fn witness(&self) -> &Witness {
        self.operator.witness()
    }

    fn member(&self, node: NodeId) -> &Member {
        self.members.iter().find(|member| member.id == node.0).expect("a node has this id")
    }

    /// The only partition.
    fn partition(&self) -> (PartitionId, Partition) {
        let (image, _) = self.witness().image();
        let topic = image.topics.named(TOPIC).expect("it was created");
        let partition = topic.partition(0).expect("it has a partition");
        (PartitionId { topic: topic.id, index: 0 }, Partition::clone(partition))
    }

    fn is_in_sync(&self, node: NodeId) -> bool {
        self.partition().1.isr.contains(&node)
    }

    fn are_brokers_active(&self) -> bool {
        let (image, _) = self.witness().image();
        self.members.iter().all(|it| !it.is_broker() || image.is_active(NodeId(it.id)))
    }

    /// Formats and starts all nodes. Returns a producer with `acks=all` and one with `acks=1`, once both are served.
    async fn start(&self) -> [Rc<Writer>; 2] {
        self.operator.start().await;
        self.operator.start_spare(Member::is_broker);
        while !self.are_brokers_active() {
            sleep(LOOK).await;
        }
        let writers = [-1, 1].map(|acks| Writer::new(acks, &self.operator.servers));
        for writer in &writers {
            self.control.spawn_on(self.desk, Rc::clone(writer).run());
            writer.next_gap().await;
        }
        writers
    }

    /// The batches of the partition, once all its replicas are equal.
    async fn settled_log(&self) -> Vec<Bytes> {
        settle::settles(&self.control, &self.operator).await;
        let (id, told) = self.partition();
        let (image, _) = self.witness().image();
        let end = self.witness().committed(id);
        settle::read(&self.control, self.member(told.leader), &image, id, Offset::ZERO, end)
            .await
            .expect("the cluster has settled")
    }

    /// Lets time pass during a fault.
    async fn keeps_floor_for(&self, length: Duration, fault: Fault) {
        let until = now().after(length);
        while now() < until {
            let (_, Partition { isr, .. }) = self.partition();
            let is_in = |room: &[i32; 3]| isr.iter().any(|node| room.contains(&node.0));
            let is_kept =
                isr.len() >= fault.isr_len_min() && (!fault.has_rooms() || ROOMS.iter().all(is_in));
            assert!(
                is_kept || !self.are_brokers_active(),
                "the ISR is below its floor: {isr:?} during {fault:?}"
            );
            sleep(LOOK).await;
        }
    }
}

/// Plays it.
pub fn play(world: &World) -> Stats {
    let control = world.control();
    let draw = |bound: usize| control.random() as usize % bound;
    let fault = Fault::ALL[draw(Fault::ALL.len())];
    let has_rooms = fault.has_rooms();
    let min_isr = fault.min_isr().unwrap_or(1 + draw(2));
    let combined = !has_rooms && fault != Fault::LeaderDiskAndLinks && draw(2) == 0;
    let controllers = if combined || has_rooms { 3 } else { 1 };
    let layout = Layout { controllers, combined, dynamic: false, has_spares: has_rooms };
    control.note(format_args!("{fault:?}, {layout:?}, min.insync.replicas={min_isr}"));
    let replicas = 3 + u8::from(has_rooms);
    let properties =
        format!("{DEFAULTS}min.insync.replicas={min_isr}\ndefault.replication.factor={replicas}\n");
    let members = layout.members(world, &properties, || 1 + draw(2)).into_iter();
    let members = members.map(|it| if has_rooms { at_its_site(&it) } else { it });
    let cluster = Cluster::new(world, members.collect());
    world.run(async move {
        let control = &cluster.control;
        control.set_time_limit(control.now().after(FINISHES_WITHIN));
        let writers = cluster.start().await;
        let without_acks = Writer::new(0, &[]);
        if fault == Fault::LeaderDiskAndAcks0 {
            let leader = cluster.member(cluster.partition().1.leader);
            control.spawn_on(
                cluster.desk,
                Rc::clone(&without_acks).run_without_acks(leader.address(control)),
            );
        }
        sleep(Duration::from_secs(1)).await; // The reserve files for test writes exist now.
        pause(1_000).await;
        assert!(
            !has_rooms || cluster.witness().quorum_leader() != Some(THIRD_SITE),
            "the witness stays the active controller"
        );

        let gap_max = fault.play(&cluster).await;
        without_acks.stop().await;
        let gap = writers[0].next_gap().await;
        assert!(
            gap_max.is_none_or(|max| gap <= max),
            "a producer has waited too long: {gap:?} during {fault:?}, {layout:?}"
        );
        for writer in &writers {
            writer.stop().await;
        }
        let log = cluster.settled_log().await;
        without_acks.check(&log);
        let mut stats = Stats::default();
        for writer in &writers[..if fault.fences() { 1 } else { 2 }] {
            stats += writer.check(&log);
            if fault == Fault::LeaderDisk {
                writer.check_no_duplicates(&log);
            }
        }
        stats
    })
}

pub(crate) fn at_its_site(member: &Member) -> Member {
    match ROOMS.iter().position(|room| room.contains(&member.id)) {
        Some(room) => {
            member.configured(&format!("broker.rack=room-{room}\nflowstone.two.racks=true\n"))
        }
        None => member.configured("flowstone.controller.witness=true\n"),
    }
}
