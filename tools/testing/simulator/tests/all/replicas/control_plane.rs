//! Brokers that lose their connections or their power, and requests to controllers.

use std::net::SocketAddr;
use std::rc::Rc;
use std::time::Duration;

use super::cluster::{CONTROLLERS, Cluster, PATIENCE};
use super::producer::offset_of;
use flowstone_metadata::ResourceKind;
use flowstone_runtime::sim::{NetFaults, World};
use flowstone_runtime::{now, sleep, spawn};
use flowstone_simulator::client::{
    Client, alteration, init_request, metadata_request, one_record, produce_request,
};
use flowstone_simulator::scenarios::cluster::{Member, members_with, start_all};
use flowstone_wire::messages::JoinGroupRequest;

/// Kafka's defaults.
const SESSIONS: &str = "broker.heartbeat.interval.ms=2000\nbroker.session.timeout.ms=9000\n";
const MILLI: Duration = Duration::from_millis(1);

/// Writes a record with `acks=1`. Returns its offset if it is acknowledged.
async fn produce(address: SocketAddr) -> Option<i64> {
    let request = produce_request("t", 0, one_record(b"value")).with_acks(1).with_timeout_ms(0);
    let response = Client::connect(address, PATIENCE).await.ok()?.ask(8, &request).await.ok()?;
    offset_of(&response).ok()
}

/// For 4 s, every connection between the leader and these nodes is reset, while a client writes to the leader with `acks=1`.
/// Returns the leader, and how many records it has acknowledged meanwhile. None of them is lost.
async fn reset_leader(cluster: &Rc<Cluster>, from: fn(&Member) -> bool) -> (i32, i64) {
    let control = cluster.control.clone();
    control.set_net_faults(NetFaults { latency: (MILLI, MILLI), ..NetFaults::default() });
    sleep(Duration::from_secs(3)).await;
    let (id, _) = cluster.led().await;
    let (leader, address) = cluster.broker(id).unwrap();
    let first = produce(address).await.unwrap();
    sleep(100 * MILLI).await;
    let others = cluster.members.iter().filter(|member| member.id != id && from(member));
    let others: Vec<_> = others.map(|member| member.machine).collect();
    let machine = leader.machine;
    let until = now().after(Duration::from_secs(4));
    spawn(async move {
        while now() < until {
            for other in &others {
                control.reset_connections(machine, *other);
            }
            sleep(MILLI).await;
        }
    });
    let mut acknowledged = 0;
    while now() < until {
        sleep(50 * MILLI).await;
        acknowledged += i64::from(produce(address).await.is_some());
    }
    sleep(Duration::from_secs(3)).await;
    cluster.until("all are in sync", async |it| it.led().await.1.len() == 3).await;
    let (_, address) = cluster.broker(cluster.led().await.0).unwrap();
    let kept = produce(address).await.unwrap() - first - 1;
    assert_eq!(kept, acknowledged, "acknowledged records are lost");
    (id, acknowledged)
}

/// A proxy restarts, or a firewall rejects. Apache Kafka changes no leader and loses nothing.
#[test]
fn a_leader_that_is_cut_off_from_the_controllers_for_a_moment_keeps_its_records() {
    Cluster::with_properties(&[SESSIONS], async |cluster| {
        let (leader, acknowledged) = reset_leader(&cluster, Member::is_controller).await;
        assert!(acknowledged > 50, "it serves meanwhile: {acknowledged}");
        assert_eq!(cluster.led().await.0, leader);
    });
}

/// For the other nodes, its process has ended. So it must know that it may be replaced.
#[test]
fn a_leader_that_is_cut_off_from_all_nodes_acknowledges_nothing_that_is_lost() {
    Cluster::with_properties(&[SESSIONS], async |cluster| {
        reset_leader(&cluster, |_| true).await;
    });
}

/// All nodes lose power, and broker 4 stays away.
async fn lose_power(cluster: &Cluster) {
    sleep(Duration::from_secs(1)).await;
    for member in &cluster.members {
        cluster.control.power_loss(member.machine);
    }
    for member in cluster.members.iter().filter(|member| member.id != 4) {
        member.boot(&cluster.control);
    }
}

#[test]
fn flushed_replicas_lead_after_a_power_failure_without_the_last_broker() {
    Cluster::with_properties(&[SESSIONS], async |cluster| {
        lose_power(&cluster).await;
        cluster.until("it takes a record", async |it| it.produce(10).await).await;
        let (_, leader) = cluster.broker(cluster.led().await.0).unwrap();
        assert!(produce(leader).await.unwrap() >= 2, "the first record is there");
    });
}

/// It does not help that the topic is `flushed` again: the disks may not have caught up.
#[test]
fn replicas_that_were_not_flushed_wait_for_the_last_broker() {
    Cluster::with_properties(&[SESSIONS], async |cluster| {
        assert!(cluster.configure(2, "flowstone.durability", "written").await);
        assert!(cluster.configure(2, "flowstone.durability", "flushed").await);
        lose_power(&cluster).await;
        sleep(Duration::from_secs(20)).await;
        assert_eq!(cluster.brokers().await, [5, 6]);
        assert_eq!(cluster.led().await.0, -1);
    });
}

async fn producer_id(client: &mut Client) -> i64 {
    let response = client.ask(1, &init_request(None, 0)).await.unwrap();
    assert_eq!(response.error_code, 0);
    response.producer_id.0
}

/// `RPCProducerIdManager`: a broker has one block of 1,000 producer ids, and fetches the next block at 90 %.
#[test]
fn all_shards_hand_out_producer_ids_while_the_controller_is_down() {
    let world = World::new(1);
    let control = world.control();
    let members = members_with(&world, 1, false, SESSIONS, || 2);
    world.run(async move {
        let controller = &members[0];
        let broker = &members[1];
        start_all(&control, &members[..2]).await;
        sleep(Duration::from_secs(5)).await;
        // Connections that stay open are spread over the shards.
        let mut clients = Vec::new();
        for _ in 0..8 {
            clients.push(Client::connect(broker.address(&control), PATIENCE).await.unwrap());
        }
        for id in 0..950 {
            assert_eq!(producer_id(&mut clients[0]).await, id);
        }
        sleep(100 * MILLI).await;
        control.power_loss(controller.machine);
        for (id, at) in (950..1_050).zip((0..clients.len()).cycle()) {
            assert_eq!(producer_id(&mut clients[at]).await, id, "connection {at}");
        }
    });
}

/// KIP-919: `kafka-configs.sh --bootstrap-controller`.
#[test]
fn the_configs_of_a_controller_can_be_changed() {
    Cluster::with(async |cluster| {
        sleep(Duration::from_secs(1)).await;
        let change = |id| alteration((ResourceKind::Broker, id), "max.connections", Some("1000"));
        let mut request = change("1");
        request.resources.extend(["2", "3", "9"].into_iter().flat_map(|id| change(id).resources));
        let address = SocketAddr::new(cluster.addresses[0].ip(), 9093);
        let mut client = Client::connect(address, PATIENCE).await.unwrap();
        let response = client.ask(1, &request).await.unwrap();
        let changed: Vec<bool> = response.responses.iter().map(|it| it.error_code == 0).collect();
        assert_eq!(changed, [true, true, true, false], "{response:?}");
    });
}

/// The group leader of kafka-go assigns what its Metadata response has, and then watches for changes only.
#[test]
fn only_a_member_of_a_group_gets_the_topic_that_its_metadata_request_creates() {
    Cluster::with(async |cluster| {
        let mut client = Client::connect(cluster.addresses[3], PATIENCE).await.unwrap();
        // The controller refuses the last name, because it collides with the one before.
        for (name, partitions) in [("before.join", 0), ("after.join", 1), ("after_join", 0)] {
            let began = now();
            let response = client.ask(8, &metadata_request(name)).await.unwrap();
            assert_eq!(response.topics[0].partitions.len(), partitions, "{name}");
            assert!(now().since(began) < 250 * MILLI, "{name}: it has waited for its time limit");
            client.ask(2, &JoinGroupRequest::default()).await.unwrap();
        }
    });
}

/// The controllers are formatted again by mistake. The brokers have the last copies of the metadata.
async fn format_controllers_again(cluster: &Cluster) {
    let control = &cluster.control;
    let (controllers, brokers) = cluster.members.split_at(3);
    for member in brokers.iter().chain(controllers) {
        member.stop(control).await;
    }
    let before = cluster.metadata_log(4);
    cluster.start_anew(CONTROLLERS).await;
    control.keep_trace(10_000);
    brokers[0].boot(control);
    cluster.until("the broker exits", async |_| !control.is_running(brokers[0].machine)).await;
    assert!(control.trace().contains("the controllers lack the metadata that was committed"));
    assert!(cluster.metadata_log(4) == before);
}

/// The broker's epoch has more records than the same epoch of the new quorum, so Raft would truncate the broker's log.
#[test]
fn a_broker_keeps_its_committed_metadata_from_controllers_that_lack_it() {
    Cluster::with(async |cluster| {
        sleep(Duration::from_secs(30)).await;
        format_controllers_again(&cluster).await;
    });
}

/// The broker's epoch has fewer records, so Raft would append the records of the new quorum.
#[test]
fn a_broker_does_not_continue_its_metadata_with_that_of_other_controllers() {
    Cluster::with(async |cluster| format_controllers_again(&cluster).await);
}
