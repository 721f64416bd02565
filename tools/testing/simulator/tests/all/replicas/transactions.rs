//! A transaction coordinator that does not hear of its successor, or has too few replicas.

use std::time::Duration;

use super::cluster::{CONTROLLERS, Cluster};
use super::producer::{Producer, Protocol};
use super::requests::ONE_COORDINATOR;
use flowstone_runtime::sleep;
use flowstone_simulator::client::add_error;
use flowstone_simulator::scenarios::cluster::SHORT_SESSIONS;
use flowstone_simulator::workload::code;
use flowstone_types::TRANSACTION_STATE;
use flowstone_wire::ErrorCode;

const PAUSE: Duration = Duration::from_millis(100);
/// The first coordinator has the leader epoch 0.
const SUCCESSOR_EPOCH: i32 = 1;

/// Begins a transaction with version 1.
async fn begin(cluster: &Cluster) -> Producer {
    let producer = Producer::init(cluster, Protocol::V1).await;
    producer.begin(cluster).await;
    producer
}

/// Cuts a broker off from all nodes, and waits until it is fenced.
async fn replace(cluster: &Cluster, broker: i32) {
    cluster.set_isolated(broker, true);
    sleep(Duration::from_secs(3)).await;
}

/// With version 1, the commit of the successor's transaction has the same bytes as a retry of the last commit.
#[test]
fn a_replaced_coordinator_acknowledges_no_commit() {
    Cluster::with_properties(&[SHORT_SESSIONS, ONE_COORDINATOR], async |cluster| {
        let old = cluster.transaction_coordinator().await;
        let mut client = cluster.connect(old).await;
        let commit = begin(&cluster).await.transactor().end(true);
        for attempt in ["the commit", "its retry"] {
            assert_eq!(client.ask(4, &commit).await.unwrap().error_code, 0, "{attempt}");
            sleep(PAUSE).await;
        }
        replace(&cluster, old).await;
        let answer = client.ask(4, &commit).await.unwrap();
        assert_eq!(answer.error_code, ErrorCode::NotCoordinator as i16);
    });
}

/// The successor would write no marker to the partition, and may have given the producer a new epoch.
#[test]
fn a_replaced_coordinator_adds_no_partition_and_fences_no_producer() {
    Cluster::with_properties(&[SHORT_SESSIONS, ONE_COORDINATOR], async |cluster| {
        let old = cluster.transaction_coordinator().await;
        let mut client = cluster.connect(old).await;
        let producer = begin(&cluster).await;
        let mut error_with = async |epoch| {
            let add = Producer { epoch, ..producer }.transactor().add(&["t"], 0);
            add_error(&client.ask(3, &add).await.unwrap())
        };
        assert_eq!(
            [error_with(0).await, error_with(1).await],
            [0, ErrorCode::ProducerFenced as i16]
        );
        replace(&cluster, old).await;
        assert_eq!(
            [error_with(0).await, error_with(1).await],
            [ErrorCode::NotCoordinator as i16; 2]
        );
    });
}

/// The old coordinator also leads the partition, and its metadata is behind. No marker would end the late batch's transaction.
#[test]
fn a_replaced_coordinator_verifies_no_write_after_the_marker_of_its_successor() {
    let properties = "broker.session.timeout.ms=60000\ntransaction.state.log.num.partitions=1\n";
    Cluster::with_properties(&[properties], async |cluster| {
        assert_eq!(write_late(&cluster, false).await, Ok(1));
    });
    Cluster::with_properties(&[properties], async |cluster| {
        assert_eq!(write_late(&cluster, true).await, Err(ErrorCode::NotEnoughReplicas));
    });
}

/// Begins a transaction, and sends its first batch to a coordinator that gets no metadata. With `is_aborted`, the marker of a
/// successor comes first.
async fn write_late(cluster: &Cluster, is_aborted: bool) -> Result<i64, ErrorCode> {
    let (old, _) = cluster.broker(cluster.transaction_coordinator().await).unwrap();
    cluster.until("it leads the topic", async |it| it.assign(&[old.id]).await).await;
    let producer = begin(cluster).await;
    sleep(Duration::from_secs(1)).await;
    cluster.set_cut(CONTROLLERS, &[old.id], true);
    if is_aborted {
        let response = cluster.ask(old.id, 1, &producer.marker(false, SUCCESSOR_EPOCH)).await;
        assert_eq!(response.markers[0].topics[0].partitions[0].error_code, 0);
    }
    sleep(Duration::from_secs(1)).await;
    producer.write_to(cluster, old.id, 0).await
}

/// A fence that is not written must not raise the epoch. One epoch is for the abort, and one for the new producer.
#[test]
fn retries_use_up_no_epochs_while_the_coordinator_has_too_few_replicas() {
    let properties = [SHORT_SESSIONS, ONE_COORDINATOR];
    Cluster::with_properties(&properties, async |cluster| {
        let fenced = begin(&cluster).await;
        assert_eq!(epoch_after_retries(&cluster, fenced).await, 2);
    });
    Cluster::with_properties(&properties, async |cluster| {
        let idle = Producer::init(&cluster, Protocol::V1).await;
        assert_eq!(epoch_after_retries(&cluster, idle).await, 1);
    });
}

/// The epoch of a producer's successor, which has asked for it many times in vain.
async fn epoch_after_retries(cluster: &Cluster, producer: Producer) -> i16 {
    cluster.place("t", &[6, 5]).await;
    cluster.place(TRANSACTION_STATE, &[6, 4]).await;
    cluster.crash(4);
    cluster
        .until("it is alone", async |it| it.led_of(TRANSACTION_STATE).await == (6, vec![6]))
        .await;
    let mut client = cluster.connect(6).await;
    for _ in 0..200 {
        let answer = client.ask(4, &Protocol::V1.init_request()).await.unwrap();
        assert_eq!(code(answer.error_code), ErrorCode::CoordinatorNotAvailable);
        sleep(Duration::from_millis(10)).await;
    }
    cluster.members[3].boot(&cluster.control);
    cluster.until("it is back", async |it| it.led_of(TRANSACTION_STATE).await.1.len() == 2).await;
    let successor = Producer::init(cluster, Protocol::V1).await;
    assert_eq!((producer.epoch, successor.id), (0, producer.id));
    successor.epoch
}
