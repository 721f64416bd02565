//! Planned moves of one leader, while producers without idempotence write with `acks=1` and `acks=all`.
//!
//! Rules, beside those of the witness:
//!
//! - No acknowledged record is lost, although the followers lag when a move begins.
//! - No record is stored that its producer would send again.
//! - Producers wait no longer than the lag, or than the detection of a slow disk.

use std::rc::Rc;
use std::time::Duration;

use flowstone_metadata::{Image, Partition, ResourceKind, raw};
use flowstone_runtime::sim::{DiskFaults, World};
use flowstone_runtime::{now, sleep, spawn};
use flowstone_types::NodeId;
use flowstone_wire::client::Request;
use flowstone_wire::messages::ElectLeadersRequest;

use super::faults::{FETCHERS, slow_down};
use super::writer::Writer;
use super::{Cluster, DEFAULTS, LOOK};
use crate::client::Client;
use crate::scenarios::cluster::member::{Layout, Member};
use crate::scenarios::cluster::operator::{Operator, reassignment};
use crate::scenarios::cluster::races::alteration;
use crate::seeds::Stats;
use crate::workload::{TOPIC, pause};

/// The moves of one run of the scenario.
const MOVES: u32 = 100;
/// The pause between two records of a producer.
const PAUSE: Duration = Duration::from_millis(20);
/// How long the followers get no records when a move begins, at most. A follower is silent after a second.
const LAG_MS_MAX: u64 = 700;
/// How long a move may take, with the return of the old leader to the ISR.
const MOVE_MAX: Duration = Duration::from_secs(30);

/// Why the leader moves.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Kind {
    /// `auto.leader.rebalance.enable`.
    Balance,
    /// ElectLeaders.
    Election,
    /// Its broker is drained.
    Drain,
    /// Its broker shuts down.
    Shutdown,
    /// Its replica is reassigned.
    Reassignment,
    /// Its disk hangs or crawls.
    SlowDisk,
}

impl Kind {
    const ALL: [Self; 6] = [
        Self::Balance,
        Self::Election,
        Self::Drain,
        Self::Shutdown,
        Self::Reassignment,
        Self::SlowDisk,
    ];

    /// The longest gap between two acknowledgements. The active controller may be the node that stops or has the slow disk.
    fn gap_max(self) -> Duration {
        Duration::from_secs(if matches!(self, Self::Shutdown | Self::SlowDisk) { 7 } else { 2 })
    }
}

/// Plays a hundred moves of any kind.
pub fn play(world: &World) -> Stats {
    play_kind(world, Kind::ALL[world.control().random() as usize % Kind::ALL.len()], MOVES)
}

/// Plays so many moves of one kind.
pub fn play_kind(world: &World, kind: Kind, count: u32) -> Stats {
    let control = world.control();
    let draw = |bound: usize| control.random() as usize % bound;
    let combined = draw(2) == 0;
    let controllers = if combined { 3 } else { 1 };
    let has_spares = kind == Kind::Reassignment;
    let layout = Layout { controllers, combined, dynamic: false, has_spares };
    control.note(format_args!("{kind:?}, {layout:?}"));
    let properties = format!(
        "{DEFAULTS}default.replication.factor=3\n\
         leader.imbalance.check.interval.seconds=1\n\
         auto.leader.rebalance.enable={}\n",
        kind == Kind::Balance
    );
    let members: Rc<[Member]> = layout.members(world, &properties, || 1 + draw(2)).into();
    let operator = Operator::new(world.control(), Rc::clone(&members), false);
    let (cluster, desk) = (Cluster { control, members }, world.machine("clients"));
    world.run(async move {
        let control = &cluster.control;
        control.set_time_limit(control.now().after(MOVE_MAX * (count + 4)));
        let brokers = cluster.start(&operator).await;
        let writers =
            [-1, 1].map(|acks| Rc::new(Writer::new(acks, brokers.clone()).with_pause(PAUSE)));
        for writer in &writers {
            control.spawn_on(desk, Rc::clone(writer).run());
            writer.next_gap().await;
        }
        sleep(Duration::from_secs(1)).await; // The reserve files for test writes exist now.
        for _ in 0..count {
            move_leader(&cluster, &operator, kind).await;
            for writer in &writers {
                let gap = writer.next_gap().await;
                assert!(
                    gap <= kind.gap_max(),
                    "a producer has waited too long: {gap:?} for {kind:?}"
                );
            }
        }
        for writer in &writers {
            writer.stop().await;
        }
        sleep(Duration::from_secs(1)).await; // A record may be on its way.
        let log = cluster.settled_log(&operator).await;
        let mut stats = Stats::default();
        for writer in &writers {
            stats += writer.check(&log);
            writer.check_no_duplicates(&log);
        }
        stats
    })
}

/// Returns once another broker leads, and all replicas are in sync.
async fn move_leader(cluster: &Cluster, operator: &Operator, kind: Kind) {
    let control = &cluster.control;
    let (_, before) = cluster.partition().expect("it was created");
    let leader = cluster.member(before.leader);
    let followers: Vec<NodeId> =
        before.replicas.iter().copied().filter(|it| *it != before.leader).collect();
    if kind != Kind::SlowDisk {
        for follower in &followers {
            let (control, from, to) =
                (control.clone(), leader.machine, cluster.member(*follower).machine);
            control.delay(from, to, FETCHERS);
            spawn(async move {
                pause(LAG_MS_MAX).await;
                control.release(from, to, FETCHERS);
            });
        }
        sleep(2 * PAUSE).await;
    }
    let asked = cluster.member(followers[0]);
    match kind {
        Kind::Balance | Kind::Election => {
            let target = raw(&[&followers[..], &[before.leader]].concat());
            ask(cluster, asked, 0, &reassignment(TOPIC, 0, Some(target))).await;
            if kind == Kind::Election {
                let request = ElectLeadersRequest::default().with_topic_partitions(None);
                let results = ask(cluster, asked, 1, &request).await.replica_election_results;
                assert_eq!(results[0].partition_result[0].error_code, 0);
                let (_, after) = cluster.partition().expect("it was created");
                assert_eq!(after.leader, followers[0], "the response comes after the election");
            }
        }
        Kind::Drain => set_drained(cluster, leader, Some("true")).await,
        Kind::Shutdown => control.terminate(leader.machine),
        Kind::Reassignment => {
            let brokers = cluster.members.iter().filter(|it| it.is_broker());
            let spare = brokers.map(|it| NodeId(it.id)).filter(|it| !before.replicas.contains(it));
            let target: Vec<NodeId> = followers.iter().copied().chain(spare).collect();
            ask(cluster, asked, 0, &reassignment(TOPIC, 0, Some(raw(&target)))).await;
        }
        Kind::SlowDisk => slow_down(control, leader.machine, Duration::from_secs(3)),
    }
    until(cluster, "other leader", |it| it.leader != before.leader).await;
    match kind {
        Kind::Balance | Kind::Election | Kind::Reassignment => {}
        Kind::Drain => set_drained(cluster, leader, None).await,
        Kind::Shutdown => {
            control.ended(leader.machine).await;
            operator.boot(leader);
        }
        Kind::SlowDisk => control.set_disk_faults(leader.machine, DiskFaults::default()),
    }
    until(cluster, "full ISR", |it| it.isr.len() == 3 && it.replicas.len() == 3).await;
}

pub(super) async fn until(cluster: &Cluster, what: &str, holds: impl Fn(&Partition) -> bool) {
    let limit = now().after(MOVE_MAX);
    loop {
        let (_, partition) = cluster.partition().expect("it was created");
        if holds(&partition) {
            return;
        }
        assert!(now() < limit, "a planned move does not end: no {what} in {partition:?}");
        sleep(LOOK).await;
    }
}

pub(super) async fn set_drained(cluster: &Cluster, broker: &Member, value: Option<&str>) {
    let name = broker.id.to_string();
    let resource = (ResourceKind::Broker, &*name);
    let response = ask(cluster, broker, 0, &alteration(resource, Image::DRAINED, value)).await;
    assert_eq!(response.responses[0].error_code, 0);
}

async fn ask<R: Request>(
    cluster: &Cluster,
    broker: &Member,
    version: i16,
    request: &R,
) -> R::Response {
    let client = Client::connect(broker.address(&cluster.control), MOVE_MAX).await;
    client.expect("the broker runs").ask(version, request).await.expect("the broker answers")
}
