//! Which brokers the controller counts on: when disks fill up, controllers fall silent, and all nodes stop.

use std::path::PathBuf;
use std::time::Duration;

use super::cluster::{Cluster, PATIENCE};
use flowstone_runtime::sim::NetFaults;
use flowstone_runtime::{now, sleep};
use flowstone_simulator::client::{Client, init_request, metadata_request};

/// Writes more to the metadata log than the 4 MiB that it has set aside, and the 3 MiB that it may take of the reserve.
async fn fill_metadata_log(cluster: &Cluster) {
    for broker in 100..360 {
        // One long entry costs each node much less to parse than a long list.
        let value = format!("{}:{broker}", "0".repeat(30_000));
        let key = "leader.replication.throttled.replicas";
        cluster.until("it changes", async |it| it.configure(2, key, &value).await).await;
    }
}

#[test]
fn a_broker_that_cannot_store_the_metadata_is_fenced_until_it_has_space() {
    Cluster::with(async |cluster| {
        let control = &cluster.control;
        let machine = cluster.members[3].machine;
        control.set_capacity(machine, Some(control.disk_used(machine)));
        fill_metadata_log(&cluster).await;
        cluster.until("it is fenced", async |it| it.brokers().await == [5, 6]).await;
        cluster.until("the others serve", async |it| it.produce(10).await).await;
        control.set_capacity(machine, None);
        cluster.until("it follows", async |it| it.led().await.1.len() == 3).await;
    });
}

#[test]
fn a_broker_that_starts_with_a_full_metadata_disk_names_it_and_waits() {
    Cluster::with(async |cluster| {
        let control = &cluster.control;
        let member = &cluster.members[3];
        member.stop(control).await;
        control.set_capacity(member.machine, Some(0)); // Other programs take the reserve too.
        let replicas: Vec<_> = (0..3_000).map(|index| format!("{index}:100")).collect();
        let key = "leader.replication.throttled.replicas";
        let value = replicas.join(",");
        cluster.until("it changes", async |it| it.configure(2, key, &value).await).await;
        control.keep_trace(usize::MAX);
        member.boot(control);
        sleep(Duration::from_secs(5)).await;
        assert!(control.trace().contains("joins the cluster once /data has free space"));
        control.keep_trace(100);
        sleep(Duration::from_secs(65)).await; // Beyond `initial.broker.registration.timeout.ms`.
        assert!(control.is_running(member.machine));
        control.set_capacity(member.machine, None);
        cluster.until("it follows", async |it| it.led().await.1.len() == 3).await;
    });
}

/// Its partition without another replica is offline meanwhile.
#[test]
fn a_broker_whose_metadata_disk_is_full_learns_of_new_leaders() {
    Cluster::with(async |cluster| {
        assert!(cluster.create("u").await);
        cluster.until("it is known", async |it| it.led_of("u").await.0 > 0).await;
        cluster.place("u", &[4]).await;
        cluster.place("t", &[4, 5, 6]).await;
        let control = &cluster.control;
        let machine = cluster.node(4).machine;
        control.set_capacity(machine, Some(control.disk_used(machine)));
        fill_metadata_log(&cluster).await;
        cluster.until("it is fenced", async |it| it.brokers().await == [5, 6]).await;
        assert_eq!(cluster.led_of("u").await.0, -1);
        let request = metadata_request("t");
        let told =
            async |it: &Cluster| it.ask(4, 8, &request).await.topics[0].partitions[0].leader_id.0;
        cluster.until("it names its successor", async |it| told(it).await == 5).await;
        control.terminate(cluster.node(5).machine);
        cluster.until("it names the next one", async |it| told(it).await == 6).await;
        assert!(!cluster.symptoms(4).await.metadata_problem.is_empty());

        control.set_capacity(machine, None);
        cluster.until("it leads again", async |it| it.takes_record("u").await).await;
    });
}

/// It cannot store the new epoch, so Raft fetches no more metadata, although its log has room.
#[test]
fn a_broker_with_a_full_disk_is_fenced_after_an_election() {
    Cluster::with(async |cluster| {
        let control = &cluster.control;
        let machine = cluster.members[3].machine;
        control.set_capacity(machine, Some(0)); // Other programs take all that it gives back.
        control.pause(machine, Duration::from_secs(8));
        for controller in &cluster.members[..3] {
            control.terminate(controller.machine);
            cluster.until("it ends", async |_| !control.is_running(controller.machine)).await;
            controller.boot(control);
            sleep(Duration::from_secs(1)).await;
        }
        sleep(Duration::from_secs(15)).await;
        assert_eq!(cluster.brokers().await, [5, 6]);
        control.set_capacity(machine, None);
        cluster.until("it follows", async |it| it.led().await.1.len() == 3).await;
    });
}

/// A site is shut down with its controllers first. Its logs are complete, so two of three brokers can serve them.
#[test]
fn a_stop_without_a_controller_is_clean() {
    Cluster::with(async |cluster| {
        let control = &cluster.control;
        for nodes in cluster.members.chunks(3) {
            for node in nodes {
                control.terminate(node.machine);
            }
            let have_ended = || nodes.iter().all(|node| !control.is_running(node.machine));
            cluster.until("they end", async |_| have_ended()).await;
        }
        for member in cluster.members.iter().filter(|member| member.id != 4) {
            member.boot(control);
        }
        cluster.until("it takes a record", async |it| it.produce(10).await).await;
    });
}

/// Whichever controller hangs, requests go to its successor as soon as there is one.
#[test]
fn nobody_waits_for_a_silent_controller_that_has_a_successor() {
    let sessions = "broker.heartbeat.interval.ms=500\nbroker.session.timeout.ms=3000\n";
    Cluster::with_properties(&[sessions], async |cluster| {
        for silent in &cluster.members[..3] {
            cluster.control.pause(silent.machine, Duration::from_secs(12));
            let until = now().after(Duration::from_secs(12));
            while now() < until {
                assert_eq!(cluster.brokers().await, [4, 5, 6]);
                sleep(Duration::from_millis(20)).await;
            }
            sleep(Duration::from_secs(3)).await;
        }
    });
}

/// Apache Kafka's follower has one connection. A limit that was made for it must not keep ours from its leader.
#[test]
fn a_limit_for_each_address_leaves_room_for_followers() {
    Cluster::with(async |cluster| {
        assert!(cluster.configure(4, "max.connections.per.ip", "1").await);
        sleep(Duration::from_secs(1)).await;
        cluster.until("there is a coordinator", async |it| it.coordinator().await.is_some()).await;
        sleep(Duration::from_secs(5)).await;
        let at = cluster.addresses[cluster.coordinator().await.unwrap()];
        sleep(Duration::from_millis(100)).await;
        assert_eq!(cluster.commit(at, 7).await, Some(flowstone_wire::ErrorCode::None));
    });
}

/// A transfer was interrupted, or the node was killed while it wrote a snapshot.
#[test]
fn a_start_deletes_snapshots_that_have_come_in_part() {
    Cluster::with(async |cluster| {
        let control = &cluster.control;
        let member = &cluster.members[3];
        let snapshot = "/data/__cluster_metadata-0/00000000000000000007-0000000001.checkpoint";
        let paths = ["part", "tmp"].map(|suffix| PathBuf::from(format!("{snapshot}.{suffix}")));
        let found =
            || paths.iter().filter(|it| control.image(member.machine).paths().contains(it)).count();
        for path in paths.clone() {
            control.spawn_on(member.machine, async move {
                flowstone_runtime::fs::write_atomic(&path, vec![7]).await.unwrap();
            });
        }
        cluster.until("they are there", async |_| found() == 2).await;
        sleep(Duration::from_secs(1)).await; // Their names are flushed.
        control.crash(member.machine);
        member.boot(control);
        cluster.until("they are gone", async |_| found() == 0).await;
    });
}

/// Broker 4 has reported broker 5 as lost. Broker 5 is back, and broker 4 is killed before its next regular heartbeat.
#[test]
fn a_broker_that_is_killed_soon_after_its_neighbour_is_fenced_before_its_session_expires() {
    let sessions = "broker.heartbeat.interval.ms=20000\nbroker.session.timeout.ms=90000\n";
    Cluster::with_properties(&[sessions], async |cluster| {
        let control = &cluster.control;
        let first = &cluster.members[4];
        let second = &cluster.members[3];
        // Broker 4 must connect at its first attempt, because each attempt that fails causes a heartbeat.
        let latency = Duration::from_millis(20);
        control.set_net_faults(NetFaults { latency: (latency, latency), ..NetFaults::default() });
        control.crash(first.machine);
        cluster.until("broker 5 is fenced", async |it| it.brokers().await == [4, 6]).await;
        first.boot(control);
        cluster.until("broker 5 follows", async |it| it.led().await.1.len() == 3).await;
        sleep(Duration::from_secs(1)).await;
        control.crash(second.machine);
        cluster.until("broker 4 is fenced", async |it| it.brokers().await == [5, 6]).await;
    });
}

/// A request for producer ids waits for a commit, and the controller reads a connection's next request only after that.
#[test]
fn heartbeats_do_not_share_their_connection() {
    Cluster::with(async |cluster| {
        let leader = cluster.led().await.0;
        let (follower, address) = cluster.broker(if leader == 4 { 5 } else { 4 }).unwrap();
        let mut client = Client::connect(address, PATIENCE).await.unwrap();
        let to_controllers = || -> usize {
            cluster.members[..3].iter().map(|it| cluster.control.open_handles(it.machine).1).sum()
        };
        sleep(Duration::from_secs(1)).await;
        let before = to_controllers();
        let request = init_request(None, 0);
        while client.ask(1, &request).await.unwrap().error_code != 0 {
            sleep(Duration::from_millis(50)).await;
        }
        assert_eq!(to_controllers(), before + 1, "broker {} asks on a new connection", follower.id);
    });
}
