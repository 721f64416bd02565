//! Fixed histories of one partition, whose producers write without idempotence, with `acks=all` and with `acks=1`.
//!
//! In each, no acknowledged record is lost, and no record is stored that its producer would send again.

use std::rc::Rc;
use std::time::Duration;

use flowstone_metadata::{Image, ResourceKind};
use flowstone_runtime::sim::{MachineId, World};
use flowstone_runtime::{now, sleep};
use flowstone_types::NodeId;

use super::faults::FETCHERS;
use super::writer::Writer;
use super::{Cluster, DEFAULTS, LOOK};
use crate::client::{Client, alteration};
use crate::scenarios::cluster::members_with;

const SECOND: Duration = Duration::from_secs(1);

/// A cluster of one controller and three brokers, under load.
struct Scene {
    cluster: Cluster,
    /// The producers with `acks=all` and with `acks=1`.
    writers: [Rc<Writer>; 2],
    /// The leader, and then its followers.
    replicas: Vec<NodeId>,
}

impl Scene {
    fn machine(&self, replica: usize) -> MachineId {
        self.cluster.member(self.replicas[replica]).machine
    }

    fn controller(&self) -> MachineId {
        self.cluster.members[0].machine
    }

    fn leader(&self) -> NodeId {
        self.cluster.partition().1.leader
    }

    /// Whether a replica gets no records from any leader. It still answers, and so stays in the ISR.
    fn set_lagging(&self, replica: usize, lags: bool) {
        let control = &self.cluster.control;
        let to = self.machine(replica);
        for from in (0..3).filter(|it| *it != replica).map(|it| self.machine(it)) {
            if lags {
                control.delay(from, to, FETCHERS);
            } else {
                control.release(from, to, FETCHERS);
            }
        }
    }

    async fn drain_leader(&self) {
        let leader = self.cluster.member(self.replicas[0]);
        let resource = (ResourceKind::Broker, &*leader.id.to_string());
        let request = alteration(resource, Image::DRAINED, Some("true"));
        let client = Client::connect(leader.address(&self.cluster.control), 30 * SECOND).await;
        let response = client.expect("it runs").ask(0, &request).await.expect("it answers");
        assert_eq!(response.responses[0].error_code, 0);
    }

    async fn assert_acks_1_was_served(&self) {
        let gap = self.writers[1].next_gap().await;
        assert!(gap < SECOND, "a producer has waited too long: {gap:?}");
    }
}

fn play(world: &World, history: impl AsyncFnOnce(&Scene) + 'static) {
    let properties =
        format!("{DEFAULTS}default.replication.factor=3\nauto.leader.rebalance.enable=false\n");
    let cluster = Cluster::new(world, members_with(world, 1, false, &properties, || 2).into());
    world.run(async move {
        cluster.control.set_time_limit(now().after(120 * SECOND));
        let writers = cluster.start().await;
        let replicas = cluster.partition().1.replicas.to_vec();
        let scene = Scene { cluster, writers, replicas };
        history(&scene).await;
        for writer in &scene.writers {
            writer.stop().await;
        }
        sleep(SECOND).await; // A record may be on its way.
        let log = scene.cluster.settled_log().await;
        for writer in &scene.writers {
            writer.check(&log);
            writer.check_no_duplicates(&log);
        }
    });
}

/// The leader is drained, while the follower that is next in line lags, and a record with `acks=all` waits for it.
pub fn drain_beside_a_lagging_follower(world: &World) {
    play(world, async |scene| {
        scene.set_lagging(1, true);
        sleep(SECOND).await;
        scene.drain_leader().await;
        sleep(2 * SECOND).await;
        assert_eq!(scene.leader(), scene.replicas[2]);
        scene.assert_acks_1_was_served().await;
        scene.set_lagging(1, false);
    });
}

/// The leader is drained, while both followers lag for longer than the controller waits for an answer.
pub fn drain_without_a_successor(world: &World) {
    play(world, async |scene| {
        (1..3).for_each(|it| scene.set_lagging(it, true));
        sleep(SECOND).await;
        scene.drain_leader().await;
        sleep(12 * SECOND).await;
        assert_eq!(scene.leader(), scene.replicas[0]);
        scene.assert_acks_1_was_served().await;
        (1..3).for_each(|it| scene.set_lagging(it, false));
        let limit = now().after(30 * SECOND);
        while scene.leader() == scene.replicas[0] {
            assert!(now() < limit, "a planned move does not end");
            sleep(LOOK).await;
        }
    });
}

/// The leader gets SIGTERM, while both followers lag for almost as long as the controller waits.
pub fn shut_down_before_lagging_followers(world: &World) {
    play(world, async |scene| {
        let control = &scene.cluster.control;
        (1..3).for_each(|it| scene.set_lagging(it, true));
        sleep(SECOND).await;
        control.terminate(scene.machine(0));
        sleep(SECOND).await;
        scene.writers[1].take_count();
        sleep(SECOND * 11 / 2).await;
        assert_eq!(scene.writers[1].take_count(), 0, "a leader that shuts down takes records");
        (1..3).for_each(|it| scene.set_lagging(it, false));
        control.ended(scene.machine(0)).await;
        scene.cluster.operator.boot(scene.cluster.member(scene.replicas[0]));
    });
}

/// The leader is paused for longer than its session, and finds produces in its sockets. Its metadata comes a moment later.
pub fn pause_leader(world: &World) {
    play(world, async |scene| {
        let control = &scene.cluster.control;
        let controller = scene.controller();
        while !scene.writers.iter().all(|it| it.rests()) {
            sleep(LOOK).await;
        }
        control.pause(scene.machine(0), 13 * SECOND);
        control.cut(controller, scene.machine(0));
        sleep(13 * SECOND + SECOND / 2).await;
        assert_ne!(scene.leader(), scene.replicas[0]);
        control.heal(controller, scene.machine(0));
    });
}

/// All brokers are paused while the controller is down, and the followers wake a moment after their leader.
pub fn pause_all_brokers(world: &World) {
    play(world, async |scene| {
        let control = &scene.cluster.control;
        scene.set_lagging(1, true);
        sleep(SECOND / 2).await; // A record with acks=all waits.
        control.crash(scene.controller());
        for (replica, seconds) in [15, 16, 16].into_iter().enumerate() {
            control.pause(scene.machine(replica), seconds * SECOND);
        }
        scene.set_lagging(1, false);
        sleep(18 * SECOND).await;
        scene.cluster.operator.boot(&scene.cluster.members[0]);
    });
}

/// A follower is paused for 4 s, after the controller has been down for a session.
pub fn pause_follower_without_controller(world: &World) {
    play(world, async |scene| {
        let control = &scene.cluster.control;
        control.crash(scene.controller());
        sleep(10 * SECOND).await;
        control.pause(scene.machine(1), 4 * SECOND);
        sleep(5 * SECOND).await;
        scene.cluster.operator.boot(&scene.cluster.members[0]);
    });
}
