//! The stories of a partition. Each leads to a moment in which the leader, its followers and the controller know different things,
//! and goes on from there by chance. A story ends early if the cluster does not do what it waits for.

use std::time::Duration;

use flowstone_metadata::Partition;
use flowstone_runtime::{now, random_u64, sleep};
use flowstone_types::NodeId;

use super::admin::{self, Election};
use super::faults::{End, Faults, Traffic, Way};
use super::{Cluster, GRACE_MS, LAG_MS, RISKY, SESSION_MS, one_in, one_of, until};
use crate::workload::pause;

/// A follower that does not fetch has left the ISR after this time.
const SHRINKS_WITHIN_MS: u64 = 2 * LAG_MS;
/// A silent broker is fenced after this time.
const FENCED_WITHIN_MS: u64 = SESSION_MS + 100;

struct Story<'a> {
    cluster: &'a Cluster,
    faults: &'a mut Faults,
    topic: &'static str,
}

/// Plays one story with the partition of this topic.
pub async fn play(cluster: &Cluster, faults: &mut Faults, topic: &'static str) {
    let mut story = Story { cluster, faults, topic };
    match random_u64() % 14 {
        0..4 => story.late_expansion().await,
        4 => story.late_shrink().await,
        5..8 => story.leader_changes().await,
        8 | 9 => story.lost_isr().await,
        10 => story.second_process().await,
        11 => story.lost_neighbours().await,
        12 => story.late_fetches().await,
        _ => story.any_faults().await,
    };
}

impl Story<'_> {
    fn told(&self) -> Option<Partition> {
        self.cluster.partition(self.topic).map(|(_, told)| told)
    }

    fn leader(&self) -> Option<NodeId> {
        self.told().map(|told| told.leader).filter(|leader| *leader != NodeId::NONE)
    }

    /// Any follower in the ISR.
    fn follower(&self) -> Option<NodeId> {
        let told = self.told()?;
        let all: Vec<_> = told.isr.iter().copied().filter(|it| *it != told.leader).collect();
        (!all.is_empty()).then(|| one_of(&all))
    }

    fn is_in_sync(&self, node: NodeId) -> bool {
        self.told().is_some_and(|told| told.isr.contains(&node))
    }

    fn is_active(&self, node: NodeId) -> bool {
        self.cluster.witness().image().0.is_active(node)
    }

    fn begins(&self, name: &str) {
        self.cluster.control.note(format_args!("{name} of {}: {:?}", self.topic, self.told()));
    }

    /// Keeps a follower from fetching, and waits until it has left the ISR.
    async fn drop_follower(&mut self) -> Option<NodeId> {
        let follower = self.follower()?;
        self.faults.delay(follower, Traffic::Replication, Way::Sent);
        until(SHRINKS_WITHIN_MS, || !self.is_in_sync(follower)).await.then_some(follower)
    }

    /// A follower catches up, and falls behind again or is fenced while the leader does not know what became of its AlterPartition.
    async fn late_expansion(&mut self) -> Option<()> {
        self.begins("a late expansion of the ISR");
        let follower = self.drop_follower().await?;
        let leader = self.leader()?;
        let way = one_of(&[Way::Sent, Way::Received]);
        pause(20).await;
        self.faults.delay(leader, Traffic::IsrChanges, way);
        if way == Way::Received {
            self.faults.delay(leader, Traffic::Metadata, Way::Received);
        }
        self.faults.release(follower, Traffic::Replication);
        sleep(Duration::from_millis(60)).await;
        self.faults.delay(follower, Traffic::Replication, Way::Sent);
        match way {
            // The response is lost. The next request may be answered before the metadata arrives.
            Way::Received if !one_in(3) => {
                self.faults.reset(leader, &[self.cluster.witness().quorum_leader()?]);
                if one_in(2) {
                    self.faults.release(leader, Traffic::IsrChanges);
                }
            }
            Way::Received => {}
            // The request is outdated when it arrives.
            Way::Sent if one_in(2) => admin::rotate(self.cluster, self.topic).await,
            Way::Sent => self.fence(follower).await,
        }
        sleep(Duration::from_millis(SHRINKS_WITHIN_MS)).await;
        self.faults.release(leader, Traffic::IsrChanges);
        pause(50).await;
        Some(())
    }

    /// A follower falls behind, and the leader's AlterPartition is late.
    async fn late_shrink(&mut self) -> Option<()> {
        self.begins("a late shrink of the ISR");
        let leader = self.leader()?;
        let follower = self.follower()?;
        self.faults.delay(leader, Traffic::IsrChanges, Way::Sent);
        self.faults.delay(follower, Traffic::Replication, one_of(&[Way::Sent, Way::Received]));
        sleep(Duration::from_millis(SHRINKS_WITHIN_MS)).await;
        if one_in(2) {
            self.fence(leader).await;
        }
        Some(())
    }

    /// Has the controller fence a broker, in any way. The broker may go on running.
    async fn fence(&mut self, node: NodeId) {
        if one_in(3) {
            self.faults.delay(node, Traffic::Heartbeats, Way::Sent);
            if one_in(2) {
                self.faults.delay(node, Traffic::Metadata, Way::Received);
            }
        } else {
            self.faults.end(node, one_of(&End::ALL));
        }
        until(FENCED_WITHIN_MS, || !self.is_active(node)).await;
    }

    /// Leaders follow each other quickly, and have records that their successors lack. A follower may catch up meanwhile.
    async fn leader_changes(&mut self) -> Option<()> {
        self.begins("leader changes");
        let mut behind = if one_in(2) { self.drop_follower().await } else { None };
        for _ in 0..=random_u64() % 3 {
            let leader = self.leader()?;
            if !one_in(3) {
                self.faults.delay(
                    leader,
                    Traffic::Replication,
                    one_of(&[Way::Sent, Way::Received]),
                );
                pause(LAG_MS / 2).await;
            }
            if one_in(2) {
                admin::rotate_leader(self.cluster, self.topic).await;
            } else {
                self.fence(leader).await;
            }
            if let Some(follower) = behind.take() {
                self.faults.slow_disk(follower, 10);
                self.faults.release(follower, Traffic::Replication);
            }
            pause(LAG_MS).await;
            if one_in(2) {
                self.faults.release(leader, Traffic::Replication);
            }
        }
        Some(())
    }

    /// The fetches of a follower arrive many leader epochs late. By then, all its connections to a leader wait for a response.
    async fn late_fetches(&mut self) -> Option<()> {
        self.begins("late fetches");
        self.drop_follower().await?;
        for _ in 0..12 {
            admin::rotate_leader(self.cluster, self.topic).await;
        }
        Some(())
    }

    /// All members of the ISR end, and come back in any order. A replica that is behind may be elected before.
    async fn lost_isr(&mut self) -> Option<()> {
        self.begins("the loss of the ISR");
        if !one_in(3) {
            self.drop_follower().await;
        }
        let mut ended = self.told()?.isr.to_vec();
        let is_at_once = one_in(2);
        for &node in &ended {
            self.faults.end(node, one_of(&End::ALL));
            if !is_at_once {
                until(FENCED_WITHIN_MS, || !self.is_active(node)).await;
            }
        }
        if !one_in(4) {
            until(FENCED_WITHIN_MS, || self.leader().is_none()).await;
        }
        if self.topic == RISKY && one_in(2) {
            admin::elect(self.cluster, self.topic, Election::Unclean).await;
        }
        while !ended.is_empty() {
            self.faults.start(ended.swap_remove(random_u64() as usize % ended.len())).await;
            pause(200).await;
        }
        Some(())
    }

    /// A second process asks to register with the id of a broker that sends heartbeats. That broker may still be opening its logs.
    async fn second_process(&mut self) -> Option<()> {
        self.begins("a second process");
        let Cluster { control, doubles, .. } = self.cluster;
        let double = &doubles[random_u64() as usize % doubles.len()];
        let node = NodeId(double.id);
        let witness = self.cluster.witness();
        if one_in(2) {
            let epoch = || witness.image().0.brokers.get(&node).map(|it| it.broker_epoch);
            let before = epoch();
            self.faults.end(node, End::Shutdown);
            self.faults.start(node).await;
            until(2 * SESSION_MS, || epoch() != before).await.then_some(())?;
            self.faults.slow_disk(node, 50);
        }
        // Otherwise the second process may be registered. Its disk is empty, so records could be lost.
        let recently = Duration::from_millis(GRACE_MS - 50);
        let is_heard = || witness.last_heard(node).is_some_and(|at| now().since(at) < recently);
        if is_heard() {
            double.boot(control);
            until(GRACE_MS, || !is_heard()).await;
            control.crash(double.machine);
        }
        Some(())
    }

    /// A broker that sends heartbeats loses its connections to the other brokers. It may be the active controller's own.
    async fn lost_neighbours(&mut self) -> Option<()> {
        self.begins("lost neighbours");
        let brokers = self.cluster.brokers();
        let controller = self.cluster.witness().quorum_leader()?;
        let node = if brokers.contains(&controller) { controller } else { one_of(&brokers) };
        for _ in 0..3 {
            self.faults.reset(node, &brokers);
            pause(100).await;
        }
        Some(())
    }

    /// A few faults of any nodes, also of controllers.
    async fn any_faults(&mut self) -> Option<()> {
        self.begins("any faults");
        let nodes: Vec<_> = self.cluster.members.iter().map(|member| NodeId(member.id)).collect();
        for _ in 0..2 + random_u64() % 4 {
            let controller = self.cluster.witness().quorum_leader()?;
            let any = one_of(&nodes);
            let node = one_of(&[controller, self.leader().unwrap_or(any), any]);
            match random_u64() % 7 {
                0 => self.faults.end(node, one_of(&End::ALL)),
                1 => self.faults.pause(node, random_u64() % (2 * SESSION_MS)),
                2 => self.faults.slow_disk(node, one_of(&[20, 200])),
                3 => self.faults.bad_network(),
                4 => self.faults.reset(node, &nodes),
                5 if one_in(3) => {
                    for &node in &nodes {
                        self.faults.end(node, End::PowerLoss);
                    }
                }
                _ => {
                    let way = one_of(&[Way::Sent, Way::Received]);
                    self.faults.delay(node, one_of(&Traffic::ALL), way);
                }
            }
            pause(300).await;
        }
        Some(())
    }
}
