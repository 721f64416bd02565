//! A broker sends heartbeats, but its metadata log hangs or gets no records.

use std::rc::Rc;
use std::time::Duration;

use super::cluster::{Cluster, PATIENCE};
use super::health::TIMEOUTS;
use super::producer::{Producer, Protocol};
use super::requests::ONE_COORDINATOR;
use flowstone_runtime::sim::DiskFaults;
use flowstone_runtime::{deadline, now, sleep};
use flowstone_simulator::client::{find_coordinator_request, link_to};
use flowstone_types::CLUSTER_METADATA;
use flowstone_wire::ErrorCode;
use flowstone_wire::messages::MetadataRequest;
use futures_lite::future::zip;

/// The metadata log shares its directory with the partitions. They must not move because that directory is slow.
const NO_EARLY_STEPS: &str = "flowstone.silence.ms=0\n";

impl Cluster {
    /// Stops the metadata log of a voter, or the fetches of a node that is only a broker.
    async fn stop_metadata(&self, id: i32) {
        if self.node(1).is_broker() {
            self.control.hang(self.node(id).machine, CLUSTER_METADATA);
        } else {
            self.delay_metadata(id);
        }
        sleep(Duration::from_secs(1)).await;
    }

    async fn knows_topic(&self, broker: i32, topic: &str) -> bool {
        let response = self.ask(broker, 8, &MetadataRequest::default().with_topics(None)).await;
        response.topics.iter().any(|it| it.name.as_ref().is_some_and(|name| &*name.0 == topic))
    }
}

fn with_both_faults(story: impl AsyncFnOnce(Rc<Cluster>) + Copy + 'static) {
    Cluster::combined(&[TIMEOUTS, ONE_COORDINATOR, NO_EARLY_STEPS], story);
    Cluster::with_properties(&[TIMEOUTS, ONE_COORDINATOR], story);
}

#[test]
fn a_planned_move_loses_no_record() {
    with_both_faults(async |cluster| {
        cluster.place("t", &[4, 5, 6]).await;
        let mut acknowledged = cluster.read("t").await.len();
        cluster.stop_metadata(4).await;
        cluster.until("the move begins", async |it| it.assign(&[5, 6]).await).await;
        let address = cluster.broker(4).unwrap().1;
        let began = now();
        while cluster.produce_with(address, 10, 1).await == Some(ErrorCode::None) {
            acknowledged += 1;
            assert!(now().since(began) < Duration::from_secs(20), "it never stops to lead");
            sleep(Duration::from_millis(200)).await;
        }
        cluster.until("another broker leads", async |it| it.led().await.0 == 5).await;
        cluster
            .until("it has all records", async |it| it.read("t").await.len() == acknowledged)
            .await;
    });
}

/// It cannot store the epoch of its successor.
#[test]
fn a_planned_move_from_the_active_controller_loses_no_record() {
    Cluster::combined(&[TIMEOUTS, NO_EARLY_STEPS], async |cluster| {
        let active = cluster.controller().await.unwrap();
        cluster.place("t", &[active, active % 6 + 1]).await;
        cluster.stop_metadata(active).await;
        let is_replaced = async |it: &Cluster| it.controller().await.is_some_and(|id| id != active);
        cluster.until("another controller is active", is_replaced).await;
        let address = cluster.broker(active).unwrap().1;
        let successor = active % 6 + 1;
        cluster.until("the move begins", async |it| it.assign(&[successor]).await).await;
        cluster.until("it has moved", async |it| it.led().await.0 == successor).await;
        assert_ne!(cluster.produce_with(address, 10, 1).await, Some(ErrorCode::None));
        assert!(cluster.create("u").await);
        cluster.until("it has new metadata", async |it| it.knows_topic(active, "u").await).await;
    });
}

#[test]
fn the_markers_of_its_transactions_reach_a_new_leader() {
    with_both_faults(async |cluster| {
        cluster.place("t", &[5, 6]).await;
        cluster.transaction_coordinator().await;
        cluster.place("__transaction_state", &[4, 5, 6]).await;
        let mut producer = Producer::init(&cluster, Protocol::V2).await;
        let offset = producer.write(&cluster, 0).await.unwrap();
        cluster.stop_metadata(4).await;
        cluster.until("the move begins", async |it| it.assign(&[6]).await).await;
        cluster.until("it has moved", async |it| it.led().await.0 == 6).await;
        producer.end(&cluster, true).await;
        cluster.until("it is committed", async |it| it.keyed_offsets("t").await == [offset]).await;
    });
}

#[test]
fn a_coordinator_that_has_stepped_down_sends_its_clients_to_other_brokers() {
    Cluster::with_properties(&[TIMEOUTS, ONE_COORDINATOR], async |cluster| {
        const TOPIC: &str = "__transaction_state";
        cluster.transaction_coordinator().await;
        cluster.place(TOPIC, &[4, 5, 6]).await;
        sleep(Duration::from_secs(1)).await;
        cluster.stop_metadata(4).await;
        let request = find_coordinator_request("a").with_key_type(1);
        assert_eq!(cluster.ask(4, 3, &request).await.node_id.0, 4);
        cluster.until("it steps down", async |it| it.led_of(TOPIC).await.0 == 5).await;
        sleep(Duration::from_secs(1)).await;

        let link = link_to(cluster.broker(4).unwrap().1, "client");
        link.connect(PATIENCE).await.unwrap();
        let exchange = zip(link.lost(), link.call_in(3..=3, &request, PATIENCE));
        let ((), response) = deadline(now().after(PATIENCE), exchange).await.expect("it is closed");
        assert_eq!(response.unwrap().error_code, ErrorCode::CoordinatorNotAvailable as i16);
        assert_eq!(cluster.ask(6, 3, &request).await.node_id.0, 5);
    });
}

#[test]
fn a_follower_shuts_down_and_its_partition_goes_on() {
    with_both_faults(async |cluster| {
        cluster.place("t", &[4, 5, 6]).await;
        assert!(cluster.create("u").await);
        cluster.until("it is known", async |it| it.led_of("u").await.0 > 0).await;
        cluster.place("u", &[5, 6]).await;
        cluster.stop_metadata(4).await;
        sleep(Duration::from_secs(4)).await;
        let machine = cluster.node(5).machine;
        let began = now();
        cluster.control.terminate(machine);
        cluster.control.ended(machine).await;
        assert!(now().since(began) < Duration::from_secs(10), "{:?}", now().since(began));
        cluster.until("it takes records", async |it| it.takes_record("t").await).await;
        assert_eq!(cluster.led().await, (4, vec![4, 6]));
    });
}

#[test]
fn a_leader_goes_on_if_the_isr_needs_it_or_no_controller_works() {
    Cluster::with_properties(&[TIMEOUTS], async |cluster| {
        cluster.place("t", &[4, 5]).await;
        cluster.stop_metadata(4).await;
        for _ in 0..20 {
            sleep(Duration::from_secs(1)).await;
            assert!(cluster.takes_record("t").await);
        }
    });
    Cluster::with_properties(&[TIMEOUTS], async |cluster| {
        let before = cluster.led().await;
        for controller in &cluster.members[..3] {
            cluster.control.pause(controller.machine, Duration::from_secs(20));
        }
        for _ in 0..30 {
            sleep(Duration::from_secs(1)).await;
            assert!(cluster.takes_record("t").await);
        }
        assert_eq!(cluster.led().await, before);
    });
}

/// The broker must store which topics are not flushed, or its next start would claim that it has lost nothing.
#[test]
fn a_weaker_durability_waits_for_a_hanging_disk_and_the_metadata_does_not() {
    /// Resource 2 is the topic, and 4 all brokers.
    async fn weaken(cluster: Rc<Cluster>, resource: i8) {
        cluster.place("t", &[4]).await;
        sleep(Duration::from_secs(2)).await;
        let (member, address) = cluster.broker(4).unwrap();
        let stuck_for = Duration::from_secs(12);
        let hangs = || DiskFaults { stuck: 1.0, stuck_for, ..Default::default() };
        let is_acknowledged =
            async || cluster.produce_with(address, 10, 1).await == Some(ErrorCode::None);
        cluster.control.set_disk_faults(member.machine, hangs());
        assert!(cluster.configure(resource, "flowstone.durability", "memory").await);
        assert!(cluster.create("u").await);
        sleep(Duration::from_secs(3)).await;
        assert!(cluster.knows_topic(4, "u").await);
        assert!(!is_acknowledged().await, "the record is not flushed");

        cluster.control.set_disk_faults(member.machine, DiskFaults::default());
        sleep(stuck_for).await;
        cluster.control.set_disk_faults(member.machine, hangs());
        assert!(is_acknowledged().await, "the record is in memory");
    }
    let properties = [TIMEOUTS, NO_EARLY_STEPS];
    Cluster::with_properties(&properties, |cluster| weaken(cluster, 2));
    Cluster::with_properties(&properties, |cluster| weaken(cluster, 4));
}

/// Meanwhile, the voter wants snapshots of its own, and the leader deletes the log that the voter lacks.
#[test]
fn a_voter_catches_up_with_its_own_image_once_its_disk_works() {
    let snapshots = "metadata.log.max.snapshot.interval.ms=3000\nmetadata.max.retention.bytes=1\n";
    Cluster::combined(&[TIMEOUTS, snapshots], async |cluster| {
        let id = if cluster.controller().await == Some(4) { 5 } else { 4 };
        let control = &cluster.control;
        let machine = cluster.node(id).machine;
        let stuck_for = Duration::from_secs(12);
        control
            .set_disk_faults(machine, DiskFaults { stuck: 1.0, stuck_for, ..Default::default() });
        for topic in ["a", "b", "c"] {
            sleep(Duration::from_secs(2)).await;
            assert!(cluster.create(topic).await);
            sleep(Duration::from_millis(1_500)).await;
            assert!(cluster.knows_topic(id, topic).await, "{topic}");
        }
        control.set_disk_faults(machine, DiskFaults::default());
        sleep(stuck_for).await;
        assert!(cluster.symptoms(id).await.metadata_problem.is_empty());
        assert!(cluster.create("d").await);
        cluster.until("it has new metadata", async |it| it.knows_topic(id, "d").await).await;
    });
}
