//! Replicas of a cluster whose broker has a full disk, an empty one, or a double.

mod acknowledgements;
mod cluster;
mod compaction;
mod consumer_groups;
mod control_plane;
mod data_path;
mod health;
mod lost_ends;
mod lost_records;
mod membership;
mod offset_commits;
mod old_metadata;
mod overload;
mod pending_offsets;
mod placement;
mod probed;
mod producer;
mod producer_state;
mod quiet;
mod repair;
mod requests;
mod share_consumer;
mod share_dead_letters;
mod share_groups;
mod slow_drives;
mod slow_links;
mod slow_requests;
mod snapshots;
mod transactions;
mod undelete;
mod wrong_clocks;

use std::rc::Rc;
use std::time::Duration;

use cluster::{CONTROLLERS, Cluster, PATIENCE};
use flowstone_runtime::{now, sleep, spawn};
use flowstone_simulator::client::{Client, delete_records_request};
use flowstone_simulator::scenarios::cluster::SHORT_SESSIONS;
use flowstone_wire::ErrorCode;
use flowstone_wire::messages::MetadataRequest;

/// Healthy replicas take the records that a broker with a full disk cannot take. Once it has space, it follows.
#[test]
fn a_leader_whose_disk_is_full_hands_over_and_follows_later() {
    Cluster::with(async |cluster| {
        let (leader, _) = cluster.led().await;
        let (member, address) = cluster.broker(leader).unwrap();
        let control = &cluster.control;
        control.set_capacity(member.machine, Some(control.disk_used(member.machine)));
        while cluster.produce_with(address, 100_000, -1).await == Some(ErrorCode::None) {}
        let full_since = now();
        cluster.until("another leads", async |it| it.produce(100_000).await).await;
        assert!(now().since(full_since) < Duration::from_secs(10));
        let (next, in_sync) = cluster.led().await;
        assert!(next != leader && !in_sync.contains(&leader), "{next} {in_sync:?}");
        sleep(Duration::from_secs(5)).await;
        assert!(cluster.produce(10).await, "it holds up nobody");
        control.set_capacity(member.machine, None);
        cluster.until("it follows", async |it| it.led().await.1.len() == 3).await;
        assert!(cluster.produce(10).await);
    });
}

/// The follower does not fetch while it waits for space. It learns of the new log start offset all the same.
#[test]
fn deleted_records_free_a_follower_whose_disk_is_full() {
    Cluster::with(async |cluster| {
        assert!(cluster.configure(2, "segment.bytes", "1048576").await);
        assert!(cluster.configure(2, "file.delete.delay.ms", "0").await);
        for _ in 0..40 {
            assert!(cluster.produce(100_000).await);
        }
        sleep(Duration::from_secs(2)).await;
        let (leader, in_sync) = cluster.led().await;
        let follower = in_sync.into_iter().find(|id| *id != leader).unwrap();
        let control = &cluster.control;
        let machine = cluster.broker(follower).unwrap().0.machine;
        control.set_capacity(machine, Some(control.disk_used(machine)));
        while cluster.led().await.1.len() == 3 {
            cluster.produce(100_000).await;
        }
        cluster.ask(leader, 1, &delete_records_request("t", 0, -1).with_timeout_ms(1_000)).await;
        cluster.until("it follows", async |it| it.led().await.1.len() == 3).await;
    });
}

/// Whichever controller it is, the metadata can be changed meanwhile. With space, it counts for the majority again.
#[test]
fn a_controller_whose_disk_is_full_goes_on_once_it_has_space() {
    Cluster::with(async |cluster| {
        let control = &cluster.control;
        let key = "leader.replication.throttled.replicas";
        for full in &cluster.members[..3] {
            control.set_capacity(full.machine, Some(control.disk_used(full.machine)));
            control.set_thin(full.machine, true);
            for broker in 0..30 {
                let value = format!("{}:{broker}", "0".repeat(2_000));
                cluster.until("it changes", async |it| it.configure(2, key, &value).await).await;
            }
            control.set_capacity(full.machine, None);
            assert!(control.is_running(full.machine));
        }
    });
}

/// A coordinator that is cut off from all other nodes does not hear of its successor. It must not tell its old offsets.
#[test]
fn a_replaced_coordinator_tells_no_offsets() {
    Cluster::with(async |cluster| {
        let first = cluster.store_offset(7).await;
        let old = &cluster.members[first];
        let address = cluster.addresses[first];
        let asked = now();
        assert_eq!(cluster.committed(address).await, Some(7));
        assert!(now().since(asked) < Duration::from_millis(50), "no fetch waits meanwhile");
        cluster.set_isolated(old.id, true);
        let others: Vec<_> = (3..6).filter(|at| *at != first).collect();
        let commits = async |it: &Cluster| {
            let stored =
                async |at: usize| it.commit(it.addresses[at], 8).await == Some(ErrorCode::None);
            stored(others[0]).await || stored(others[1]).await
        };
        cluster.until("another one coordinates", commits).await;
        assert_eq!(cluster.committed(address).await, None);
    });
}

/// An eligible leader replica may have replaced it, and no follower is left in the ISR to show that.
#[test]
fn a_coordinator_below_the_minimum_isr_tells_no_offsets_without_a_controller() {
    Cluster::with_properties(&[SHORT_SESSIONS, "min.insync.replicas=2\n"], async |cluster| {
        let first = cluster.store_offset(7).await;
        let control = &cluster.control;
        let brokers = &cluster.members[3..];
        let old = &cluster.members[first];
        let address = cluster.addresses[first];
        let others: Vec<_> = brokers.iter().filter(|member| member.id != old.id).collect();
        for other in &others {
            control.crash(other.machine);
        }
        let request = MetadataRequest::default();
        let active = async |it: &Cluster| it.ask(old.id, 8, &request).await.brokers.len();
        cluster.until("it is alone in the ISR", async |it| active(it).await == 1).await;
        // The last active broker would not wait long for a controller. The other one stays outside the ISR.
        control.delay(others[0].machine, old.machine, "-fetcher-");
        others[0].boot(control);
        cluster.until("another broker is active", async |it| active(it).await == 2).await;
        cluster.until("it tells offsets", async |it| it.committed(address).await == Some(7)).await;
        cluster.set_cut(&[old.id], CONTROLLERS, true);
        control.terminate(old.machine);
        // A controlled shutdown moves leaderships before the session ends.
        for pause_ms in [100, 4_000] {
            sleep(Duration::from_millis(pause_ms)).await;
            assert_eq!(cluster.committed(address).await, None, "after {pause_ms} ms");
        }
        assert!(control.is_running(old.machine), "its controlled shutdown is under way");
    });
}

/// A broker that was not heard for long finds its node id with another process, which has copied the replicas to an empty disk.
/// It must not acknowledge any more.
#[test]
fn a_broker_whose_node_id_was_taken_over_ends() {
    Cluster::with(async |cluster| {
        let control = &cluster.control;
        let old = cluster.node(4);
        let double = &cluster.double;
        cluster.set_isolated(old.id, true);
        cluster.until("its session ends", async |it| it.led().await.1.len() == 2).await;
        double.boot(control);
        cluster.until("the other joins", async |it| it.led().await.1.contains(&double.id)).await;
        assert!(control.is_running(old.machine));
        cluster.set_isolated(old.id, false);
        cluster.until("it ends", async |it| !it.control.is_running(old.machine)).await;
        assert!(control.is_running(double.machine));
    });
}

/// Producers wait for a follower that hangs. Who needs an answer in time, as members of groups do, does not wait with them.
#[test]
fn producers_that_wait_for_a_follower_hold_up_nobody_else() {
    /// More than the memory for requests.
    const PRODUCERS: usize = 16;
    Cluster::with_properties(&[SHORT_SESSIONS, "flowstone.silence.ms=0\n"], async |cluster| {
        let (leader, in_sync) = cluster.led().await;
        let (_, address) = cluster.broker(leader).unwrap();
        let follower = in_sync.into_iter().find(|id| *id != leader).unwrap();
        cluster.set_links(&[leader], &[follower], true);
        for _ in 0..PRODUCERS {
            let cluster = Rc::clone(&cluster);
            spawn(async move {
                cluster.produce_with(address, 200_000, -1).await;
            });
        }
        sleep(Duration::from_millis(500)).await;
        let asked = now();
        let mut client = Client::connect(address, PATIENCE).await.unwrap();
        client.ask(8, &MetadataRequest::default()).await.unwrap();
        assert!(now().since(asked) < Duration::from_millis(200), "{:?}", now().since(asked));
        assert_eq!(
            cluster.produce_with(address, 200_000, -1).await,
            Some(ErrorCode::RequestTimedOut)
        );
    });
}

/// The controller counts a replica as lost, and the broker learns that only after its disk has space again.
#[test]
fn a_replica_that_takes_records_again_does_not_stay_lost() {
    Cluster::with(async |cluster| {
        let control = &cluster.control;
        let (member, address) = cluster.broker(cluster.led().await.0).unwrap();
        control.set_capacity(member.machine, Some(control.disk_used(member.machine)));
        while cluster.produce_with(address, 100_000, -1).await == Some(ErrorCode::None) {}
        cluster.set_cut(CONTROLLERS, &[member.id], true);
        sleep(Duration::from_secs(3)).await;
        control.set_capacity(member.machine, None);
        sleep(Duration::from_secs(8)).await;
        cluster.set_cut(CONTROLLERS, &[member.id], false);
        cluster.until("it is in sync", async |it| it.led().await.1.len() == 3).await;
    });
}

/// A replica moves while its broker does not run. The next start removes its log.
#[test]
fn nothing_is_left_of_a_replica_that_moved_while_its_broker_was_away() {
    Cluster::with(async |cluster| {
        let control = &cluster.control;
        let member = &cluster.members[3];
        let has_log = || cluster.paths(4).any(|path| path.starts_with("/data/t-0"));
        control.crash(member.machine);
        cluster.until("its session ends", async |it| it.led().await.1.len() == 2).await;
        cluster.until("it moves", async |it| it.assign(&[5, 6]).await).await;
        assert!(has_log());
        member.boot(control);
        cluster.until("its log is gone", async |_| !has_log()).await;
        assert!(cluster.produce(10).await);
    });
}

/// The process that was replaced takes long to stop. It must not register again when the new one is not heard for a moment.
#[test]
fn a_replaced_broker_does_not_take_its_node_id_back() {
    Cluster::with(async |cluster| {
        let control = &cluster.control;
        let old = cluster.node(4);
        let double = &cluster.double;
        let set_apart = |machine, is_apart: bool| {
            for other in cluster.members.iter().filter(|member| member.id != old.id) {
                for (from, to) in [(machine, other.machine), (other.machine, machine)] {
                    if is_apart { control.cut(from, to) } else { control.heal(from, to) }
                }
            }
        };
        set_apart(old.machine, true);
        cluster.until("its session ends", async |it| it.led().await.1.len() == 2).await;
        double.boot(control);
        cluster.until("the other joins", async |it| it.led().await.1.contains(&double.id)).await;
        control.hang(old.machine, "/data/t-0/");
        set_apart(old.machine, false);
        sleep(Duration::from_secs(1)).await;
        set_apart(double.machine, true);
        sleep(Duration::from_secs(3)).await;
        set_apart(double.machine, false);
        sleep(Duration::from_secs(5)).await;
        assert!(control.is_running(old.machine), "its disk hangs");
        assert!(control.is_running(double.machine));
        cluster.until("it is in sync", async |it| it.led().await.1.contains(&double.id)).await;
    });
}

/// KIP-73: a new replica gets its records at the rate that was set. The others stay in sync meanwhile.
#[test]
fn a_throttled_replica_takes_its_time() {
    Cluster::with(|cluster| copy_throttled(cluster, &["leader", "follower"]));
    Cluster::with(|cluster| copy_throttled(cluster, &["leader"]));
    Cluster::with(|cluster| copy_throttled(cluster, &["follower"]));
}

#[test]
fn a_move_of_the_only_replica_stops_no_producer_with_a_higher_minimum() {
    for target in [&[5][..], &[4, 5, 6]] {
        Cluster::with(async move |cluster| {
            cluster.place("t", &[4]).await;
            assert!(cluster.configure(2, "min.insync.replicas", "2").await);
            let (control, from) = (&cluster.control, cluster.node(4).machine);
            for id in [5, 6] {
                control.delay(cluster.node(id).machine, from, "-fetcher-");
            }
            assert!(cluster.assign(target).await);
            sleep(Duration::from_secs(1)).await;
            assert_eq!(cluster.led().await, (4, vec![4]));
            assert!(cluster.produce(10).await);
            for id in [5, 6] {
                control.release(cluster.node(id).machine, from, "-fetcher-");
            }
            let has_moved = async |it: &Cluster| {
                let (leader, in_sync) = it.led().await;
                leader == target[0] && in_sync.len() == target.len()
            };
            cluster.until("it has moved", has_moved).await;
            assert_eq!(cluster.read("t").await.len(), 2);
        });
    }
}

async fn copy_throttled(cluster: Rc<Cluster>, sides: &[&str]) {
    const BYTES: u64 = 4_000_000;
    const RATE: u64 = 500_000;
    cluster.until("it moves away", async |it| it.assign(&[5, 6]).await).await;
    cluster.until("it is done", async |it| it.led().await.1.len() == 2).await;
    for _ in 0..BYTES / 100_000 {
        cluster.until("it is stored", async |it| it.produce(100_000).await).await;
    }
    let all = |side: &str| format!("{side}.replication.throttled.replicas");
    let rate = |side: &str| format!("{side}.replication.throttled.rate");
    for side in sides {
        assert!(cluster.configure(2, &all(side), "*").await);
        assert!(cluster.configure(4, &rate(side), &RATE.to_string()).await);
    }
    // The preferred replica becomes the leader first. A new leader would begin with an unused quota.
    sleep(Duration::from_secs(6)).await;
    let began = now();
    cluster.until("it comes back", async |it| it.assign(&[5, 6, 4]).await).await;
    cluster
        .until("it is in sync", async |it| {
            let (_, in_sync) = it.led().await;
            assert!(in_sync.contains(&5) && in_sync.contains(&6), "{in_sync:?}");
            in_sync.len() == 3
        })
        .await;
    let took = now().since(began).as_secs();
    assert!((4..=20).contains(&took), "{sides:?}: {took} s for {BYTES} bytes at {RATE} a second");
}

/// `CoordinatorRuntime`: the groups of a partition with too few replicas in sync are read, and their commits fail.
#[test]
fn groups_are_served_while_too_few_replicas_are_in_sync() {
    Cluster::with(async |cluster| {
        let coordinator = cluster.store_offset(7).await;
        sleep(Duration::from_secs(2)).await;
        let left = (3..6).find(|at| *at != coordinator).unwrap();
        for at in (3..6).filter(|at| *at != left) {
            cluster.control.power_loss(cluster.members[at].machine);
        }
        let address = cluster.addresses[left];
        cluster
            .until("its offset is told", async |it| it.committed(address).await == Some(7))
            .await;
        let refused = cluster.commit(address, 8).await;
        assert_eq!(refused, Some(ErrorCode::CoordinatorNotAvailable));
        assert_eq!(cluster.committed(address).await, Some(7));
        for at in (3..6).filter(|at| *at != left) {
            cluster.members[at].boot(&cluster.control);
        }
        cluster
            .until("commits work", async |it| it.commit(address, 9).await == Some(ErrorCode::None))
            .await;
    });
}
