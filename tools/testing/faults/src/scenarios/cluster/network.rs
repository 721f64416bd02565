//! S22, S23: the network is cut, or is bad. Clients reach every node through all cuts.

use std::thread::sleep;
use std::time::{Duration, Instant};

use anyhow::{Context, ensure};
use flowstone_wire::ErrorCode;

use super::single::{self, Acks, Promised};
use super::{
    LAG_MAX, LEDGER, LEDGER_PARTITIONS, SESSION, admin, brisk, ending, goes_on, load, plan, start,
    start_loaded, without,
};
use crate::client::{ANSWER_WITHIN, Placement};
use crate::load::{Load, Plan};
use crate::probe::{connections_begun, metric};
use crate::stage::{CLIENTS, Cluster, Layout, Network, PATIENCE, Rule, Stage};

const CONTROLLERS: [i32; 3] = [1, 2, 3];
const BROKERS: [i32; 3] = [4, 5, 6];
const NODES: [i32; 6] = [1, 2, 3, 4, 5, 6];
const PROBE: &str = "probe";
/// A cut that moves no leader lasts until followers have left the ISR.
const CUT_FOR: Duration = Duration::from_millis(LAG_MAX.as_millis() as u64 * 3 / 2 + 500);
/// From the end of a fault until all partitions are written and read. TCP alone may wait as long as the fault lasted.
const BACK_WITHIN: Duration = Duration::from_secs(15);
/// How long a bad network lasts at least.
const BAD_FOR: Duration = Duration::from_secs(6);
/// The longest time without an acknowledgement in it.
const BAD_GAP_MAX: Duration = Duration::from_secs(15);
/// Producers that share the load of a partition in it. TCP's backoff can stop the connection of one for longer than
/// [`BAD_GAP_MAX`], whatever the server does. A delay within the cluster stops all of them.
const BAD_PRODUCERS: u32 = 3;
/// Connections that all nodes together may begin in a second.
const CONNECTIONS_MAX: f64 = 20.0;

fn networked(layout: Layout) -> anyhow::Result<Layout> {
    Ok(Layout { network: Some(Network::new(&NODES)?), ..layout })
}

#[derive(Clone, Copy, Debug)]
enum Cut {
    LeaderFromAll,
    LeaderFromControllers,
    LeaderHearsNothing,
    LeaderIsNotHeard,
    LeaderFromFollowers,
    ActiveControllerFromAll,
    /// Each node reaches its two neighbours in a random ring only.
    Ring,
}

const CUTS: [Cut; 7] = [
    Cut::LeaderFromAll,
    Cut::LeaderFromControllers,
    Cut::LeaderHearsNothing,
    Cut::Ring,
    Cut::ActiveControllerFromAll,
    Cut::LeaderIsNotHeard,
    Cut::LeaderFromFollowers,
];

/// S22: each round is one kind of cut.
pub fn cuts(stage: &mut Stage) -> anyhow::Result<()> {
    let (mut cluster, load) = start_loaded(stage, networked(brisk(Layout::separate()))?)?;
    admin::create(&mut cluster, PROBE, &Placement::Spread { partitions: 1, replicas: 3 }, &[])?;
    let mut promised = Promised::new(PROBE);
    for cut in CUTS.into_iter().cycle().take(stage.rounds(1, CUTS.len() as u32) as usize) {
        let mut play = || {
            one_cut(stage, &mut cluster, &load, &mut promised, cut)?;
            cluster.network().heal()?;
            let healed = Instant::now();
            let back = goes_on(&load)?;
            stage.within("seconds to writes after a cut", back, BACK_WITHIN);
            admin::whole(&mut cluster)?;
            admin::voters_follow(&mut cluster)?;
            stage.say(&format!("{cut:?}: all in sync {:.1?} after its end", healed.elapsed()));
            promised.check(&mut cluster)
        };
        play().with_context(|| format!("{cut:?}"))?;
        stage.count("cuts", 1);
    }
    ending::judge(stage, cluster, [load])
}

fn one_cut(
    stage: &mut Stage,
    cluster: &mut Cluster,
    load: &Load,
    promised: &mut Promised,
    cut: Cut,
) -> anyhow::Result<()> {
    let leader = admin::leader(cluster, LEDGER, &[])?;
    admin::make_leader(cluster, PROBE, leader)?;
    let active = admin::active_controller(cluster, &[])?;
    promised.write(cluster)?;
    let network = cluster.network();
    let others = without(&NODES, &[leader]);
    match cut {
        Cut::LeaderFromAll => network.cut(&[leader], &others)?,
        Cut::LeaderFromControllers => network.cut(&[leader], &CONTROLLERS)?,
        Cut::LeaderHearsNothing => network.one_way(&others, &[leader], Rule::Drop)?,
        Cut::LeaderIsNotHeard => network.one_way(&[leader], &others, Rule::Drop)?,
        Cut::LeaderFromFollowers => network.cut(&[leader], &without(&BROKERS, &[leader]))?,
        Cut::ActiveControllerFromAll => {
            network.cut(&[active], &without(&NODES, &[active]))?;
            admin::active_controller(cluster, &[active])?;
            sleep(SESSION);
            return goes_on(load).map(drop);
        }
        Cut::Ring => {
            let mut ring = NODES;
            ring.sort_by_cached_key(|_| stage.random.bits());
            stage.say(&format!("the ring is {ring:?}"));
            for _ in NODES {
                network.one_way(&ring[2..5], &ring[..1], Rule::Drop)?;
                ring.rotate_left(1);
            }
            sleep(CUT_FOR);
            return Ok(());
        }
    }
    let takes = |cluster: &Cluster, acks| -> anyhow::Result<bool> {
        let answer = single::send(&mut admin::connect(cluster, leader)?, PROBE, "cut off", acks)?;
        Ok(answer.code == ErrorCode::None)
    };
    // Its followers copy from it until they hear of another leader.
    if !matches!(cut, Cut::LeaderFromControllers) {
        ensure!(!takes(cluster, Acks::All)?, "broker {leader} has no follower, and takes acks=all");
    }
    if matches!(cut, Cut::LeaderFromFollowers) {
        sleep(CUT_FOR);
        ensure!(
            !takes(cluster, Acks::All)?,
            "broker {leader} is alone in sync, and takes acks=all"
        );
        return Ok(());
    }
    admin::leader(cluster, PROBE, &[leader])?;
    let fenced = Instant::now();
    promised.write(cluster)?;
    ensure!(!takes(cluster, Acks::All)?, "broker {leader} is fenced, and takes acks=all");
    cluster.until("the fenced leader to refuse acks=1", |cluster| {
        ensure!(!takes(cluster, Acks::Leader)?, "broker {leader} takes it");
        Ok(())
    })?;
    stage.within("seconds from fencing to refusing acks=1", fenced.elapsed(), SESSION);
    goes_on(load).map(drop)
}

/// What the nodes have asked of each other and were asked by clients.
struct Traffic {
    at: Instant,
    requests: f64,
    connections: f64,
}

impl Traffic {
    fn until_now(cluster: &Cluster) -> anyhow::Result<Self> {
        let mut all = Self { at: Instant::now(), requests: 0.0, connections: 0.0 };
        for id in NODES {
            let address = cluster.metrics(id);
            all.requests += metric(address, "kafka_network_requestmetrics_requests_total")?;
            all.connections += connections_begun(cluster.daemon(id).pid())? as f64;
        }
        Ok(all)
    }

    /// Requests and connections a second, since then.
    fn rates(&self, cluster: &Cluster) -> anyhow::Result<(f64, f64)> {
        let now = Self::until_now(cluster)?;
        let seconds = (now.at - self.at).as_secs_f64();
        Ok((
            (now.requests - self.requests) / seconds,
            (now.connections - self.connections) / seconds,
        ))
    }
}

/// S23: each round is one of loss everywhere, a narrow link of a leader, a delay there, and all three together.
pub fn bad(stage: &mut Stage) -> anyhow::Result<()> {
    let mut cluster = start(stage, networked(Layout::separate())?)?;
    let light = plan(LEDGER, LEDGER_PARTITIONS);
    let producers = light.producers * BAD_PRODUCERS;
    let pause = light.pause * BAD_PRODUCERS;
    let plan = Plan { answer_within: ANSWER_WITHIN, producers, pause, ..light };
    let load = load(&mut cluster, plan)?;
    let before = Traffic::until_now(&cluster)?;
    sleep(Duration::from_secs(2));
    let (usual, _) = before.rates(&cluster)?;
    stage.at_most("requests a second, before", usual.round());
    let hosts = [&NODES[..], &[CLIENTS]].concat();
    for round in 0..stage.rounds(1, 4) {
        let [loses, is_narrow, delays] = [0, 1, 2].map(|kind| [kind, 3].contains(&(round % 4)));
        let leader = admin::leader(&mut cluster, LEDGER, &[])?;
        let network = cluster.network();
        let before = Traffic::until_now(&cluster)?;
        load.take_longest_gap();
        if loses {
            network.one_way(&hosts, &hosts, Rule::Lose(10))?;
        }
        if is_narrow {
            network.limit(leader, Some(1_000))?;
        }
        let delay =
            delays.then(|| network.delay(leader, Duration::from_millis(500))).transpose()?;
        sleep(BAD_FOR);
        load.wait_for_all(PATIENCE)?;
        let gap = load.take_longest_gap();
        network.heal()?;
        if is_narrow {
            network.limit(leader, None)?;
        }
        drop(delay);
        let (requests, connections) = before.rates(&cluster)?;
        stage.say(&format!(
            "loss {loses}, 1 Mbit/s {is_narrow}, delay {delays}: longest gap {gap:.1?}, {requests:.0} requests and {connections:.1} connections a second"
        ));
        stage.within("longest gap, s", gap, BAD_GAP_MAX);
        stage.at_most("requests a second", requests.round());
        stage.at_most("connections a second", connections);
        ensure!(requests <= 2.0 * usual, "{requests:.0} requests a second; it were {usual:.0}");
        ensure!(connections <= CONNECTIONS_MAX, "{connections:.0} new connections a second");
        stage.within("seconds to writes afterwards", goes_on(&load)?, BACK_WITHIN);
        admin::whole(&mut cluster)?;
    }
    ending::judge(stage, cluster, [load])
}
