//! Clusters of the whole daemon: controllers and brokers on machines of their own, clients on others.
//!
//! Faults come to one node after the other, sometimes while another one is down. An operator changes the cluster meanwhile. A
//! record is acknowledged once two replicas have it on stable storage: nothing of that may be lost. The clients judge what they
//! are told, and `witness/` what happens in the nodes.

mod member;
mod operator;
pub mod races;
pub mod repair;
pub mod repair_changes;
mod settle;
pub mod stalls;
pub(crate) mod witness;

use std::rc::Rc;
use std::time::Duration;

use flowstone_batch::Codec;
use flowstone_runtime::sim::{Control, DiskFaults, MachineId, World};
use flowstone_runtime::sleep;

pub(super) use member::{CONTROLLER_PORT, DATA, Layout};
pub use member::{
    EAGER_CLEANER, Member, ONE_REPLICA, SHORT_SESSIONS, SHORT_TOMBSTONES, addresses, members_with,
    start_all, tiered_to,
};

use crate::nemesis::{Kinds, Victim};
use crate::records::{Style, Times};
use crate::seeds::Stats;
use crate::workload::{Plan, Workload};
use operator::Operator;

/// How many nodes are tormented, one after the other.
const VICTIMS: u64 = 4;
/// How long clients and nodes may take to finish once everything is mended.
const FINISHES_WITHIN: Duration = Duration::from_mins(4);
/// A node is paused or cut off for at most this long. It is longer than a session, and than an election.
const APART_MS_MAX: u64 = 4_000;
/// The clock of a node is wrong by at most this much.
const SKEW_MS_MAX: u64 = 600_000;

/// The metadata quorum replaces its leader within a second.
const QUICK_ELECTIONS: &str =
    "controller.quorum.fetch.timeout.ms=700\ncontroller.quorum.election.timeout.ms=300\n";

/// Silent followers and slow disks leave the ISR before the short sessions end.
const SHORT_SILENCE: &str = "flowstone.silence.ms=500\n";

/// Lines of `server.properties`, of which each run has some.
const OPTIONS: [&str; 4] = [
    QUICK_ELECTIONS,
    "metadata.log.max.record.bytes.between.snapshots=1000\n",
    "flowstone.controller.shard.dedicated=true\n",
    "leader.imbalance.check.interval.seconds=1\n",
];

/// With so many, followers use fetch sessions. Few runs have them, because they take longer.
const MANY_PARTITIONS: &str = "offsets.topic.num.partitions=50\n";

/// A follower with one shard keeps its share of these in one session. With two shards, they move between its connections.
const QUIET_PARTITIONS: i32 = 60;

/// The quorum may be lost for longer than the minute after which a broker that starts gives up.
const PATIENT_STARTS: &str = "initial.broker.registration.timeout.ms=600000\n";

/// The faults that only a node among others can have.
#[derive(Clone, Copy, Debug)]
struct Estrangement {
    pauses: bool,
    partitions: bool,
    slow_disks: bool,
    skew: bool,
}

/// Plays it.
pub fn play(world: &World) -> Stats {
    play_beside(world, 0)
}

/// Plays it beside partitions without traffic. The followers of the others then rest in their fetch sessions.
pub fn play_with_sessions(world: &World) -> Stats {
    play_beside(world, QUIET_PARTITIONS)
}

fn play_beside(world: &World, quiet_partitions: i32) -> Stats {
    let control = world.control();
    let draw = |bound: u64| control.random() % bound;
    let has_operator = draw(2) == 0;
    let layout = Layout {
        controllers: if draw(5) == 0 { 5 } else { 3 },
        combined: draw(3) == 0,
        dynamic: draw(2) == 0,
        has_spares: has_operator,
    };
    let many = (draw(8) == 0).then_some(MANY_PARTITIONS);
    let cleaner = (draw(2) == 0).then_some([EAGER_CLEANER, SHORT_TOMBSTONES]).into_iter().flatten();
    let options = OPTIONS.into_iter().filter(|_| draw(2) == 0).chain(many).chain(cleaner);
    let properties: String =
        options.chain([SHORT_SESSIONS, SHORT_SILENCE, PATIENT_STARTS]).collect();
    let members: Rc<[Member]> = layout.members(world, &properties, || 1 + draw(2) as usize).into();
    let has_retention = draw(4) == 0;
    let plan = plan(&control, has_retention);
    let kinds = Kinds::draw(&control);
    // Retention goes by the clock of a node, and the clients judge it by theirs.
    let apart = Estrangement {
        pauses: draw(3) == 0,
        partitions: draw(3) == 0,
        skew: draw(3) == 0 && !has_retention,
        slow_disks: draw(4) == 0,
    };
    control.note(format_args!("{layout:?}, {properties:?}, {kinds:?}, {apart:?}, {plan:?}"));
    let workload = workload(&control, &members, plan);
    let clients: Vec<_> =
        workload.clients().into_iter().map(|it| (world.machine("client"), it)).collect();
    let operator = Operator::new(world.control(), Rc::clone(&members), layout.dynamic);
    let desk = world.machine("operator");
    let nodes: Vec<_> = members.iter().map(|member| member.machine).collect();
    let machines: Vec<_> = nodes.iter().copied().chain(clients.iter().map(|it| it.0)).collect();
    world.run(async move {
        operator.start().await;
        workload.create_topic().await;
        if quiet_partitions > 0 {
            workload.create_like_it("quiet", quiet_partitions).await;
        }
        for (machine, client) in clients {
            control.spawn_on(machine, client);
        }
        if has_operator {
            control.spawn_on(desk, Rc::clone(&operator).run());
        }
        let mut stats = Stats::default();
        for _ in 0..VICTIMS {
            let in_service = operator.in_service();
            let any = || in_service[control.random() as usize % in_service.len()];
            let member = any();
            let absent = any();
            let others: Vec<_> =
                machines.iter().copied().filter(|machine| *machine != member.machine).collect();
            if absent.id != member.id && control.random().is_multiple_of(3) {
                control.power_loss(absent.machine);
                stats.power_losses += 1;
            }
            workload.hurry(Duration::from_millis(APART_MS_MAX));
            apart.befalls(&control, member.machine, &nodes).await;
            workload.hurry(Duration::ZERO);
            let boot = || {
                workload.hurry(Duration::ZERO);
                operator.boot(member);
            };
            let victim =
                Victim { control: &control, machine: member.machine, others: &others, boot: &boot };
            stats += victim.torment(2, kinds).await;
            operator.boot(absent);
        }
        // A machine without power answers nothing, and each client would wait for it again and again.
        for machine in nodes {
            control.power_on(machine);
        }
        control.set_time_limit(control.now().after(FINISHES_WITHIN));
        operator.stop().await;
        stats += finish(&control, &operator, &workload).await;
        stats
    })
}

/// Clients of all brokers, which know the leader epochs.
fn workload(control: &Control, members: &[Member], plan: Plan) -> Rc<Workload> {
    let workload = Workload::new(control.clone(), plan, &addresses(control, members));
    members[0].witness().tell_epochs(&workload);
    workload
}

/// The faults have ended. All clients must be served, the cluster must settle, and it must have all records.
async fn finish(control: &Control, operator: &Operator, workload: &Rc<Workload>) -> Stats {
    workload.all_are_served().await;
    workload.stop().await;
    settle::settles(control, operator).await;
    workload.final_check().await;
    workload.counts()
}

fn plan(control: &Control, has_retention: bool) -> Plan {
    let draw = |bound: u64| control.random() % bound;
    let codecs = [Codec::None, Codec::None, Codec::Lz4];
    let style = || Style {
        times: Times::Now,
        codec: codecs[draw(3) as usize],
        value_bytes_max: 100 << draw(5),
    };
    let mut configs = vec![("min.insync.replicas", "2".to_owned())];
    if has_retention {
        configs.push(("segment.ms", (300 + draw(1_000)).to_string()));
        configs.push(("retention.ms", (1_000 + draw(4_000)).to_string()));
    }
    Plan {
        partitions: (0..=draw(3)).map(|_| style()).collect(),
        producers: 3,
        pause_max: Duration::from_millis(30),
        replicas: 3,
        configs,
    }
}

impl Estrangement {
    /// Sets the clock of a node wrong, and for a while pauses it, cuts it off from some other nodes, or slows its disk. Clients reach it.
    async fn befalls(self, control: &Control, machine: MachineId, nodes: &[MachineId]) {
        let coin = || control.random().is_multiple_of(2);
        if self.skew {
            let ms = (control.random() % (2 * SKEW_MS_MAX)) as i64 - SKEW_MS_MAX as i64;
            control.set_wall_clock_skew(machine, ms);
        }
        let length = Duration::from_millis(control.random() % APART_MS_MAX);
        if self.pauses && coin() {
            control.note(format_args!("{machine:?} is paused for {length:?}"));
            control.pause(machine, length);
            sleep(length + Duration::from_millis(control.random() % 500)).await;
        } else if self.partitions && coin() {
            let from_all = coin();
            let others = nodes.iter().filter(|other| **other != machine && (from_all || coin()));
            let ways: Vec<_> = others.flat_map(|it| [(machine, *it), (*it, machine)]).collect();
            control.note(format_args!("cut for {length:?}: {ways:?}"));
            for (from, to) in &ways {
                control.cut(*from, *to);
            }
            sleep(length).await;
            for (from, to) in ways {
                control.heal(from, to);
            }
        } else if self.slow_disks && coin() {
            stalls::slow_down(control, machine, length);
            sleep(length).await;
            control.set_disk_faults(machine, DiskFaults::default());
        }
    }
}
