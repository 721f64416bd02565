//! What a partition knows of its producers: sequences, epochs and open transactions.

use super::cluster::{Cluster, PATIENCE};
use super::producer::{Producer, Protocol};
use super::requests::ONE_COORDINATOR;
use flowstone_simulator::client::{CLIENT_ID, link_to};
use flowstone_simulator::scenarios::cluster::{EAGER_CLEANER, SHORT_SESSIONS};
use flowstone_simulator::workload::code;
use flowstone_types::TRANSACTION_STATE;
use flowstone_wire::ErrorCode;
use flowstone_wire::messages::WriteTxnMarkersRequest;

/// The cleaner keeps a producer's last batch, without its records.
#[test]
fn a_new_replica_knows_a_producer_whose_records_were_all_compacted_away() {
    Cluster::with_properties(&[SHORT_SESSIONS, EAGER_CLEANER], async |cluster| {
        assert!(cluster.configure(2, "cleanup.policy", "compact").await);
        cluster.place("t", &[6]).await;
        let first = Producer::init(&cluster, Protocol::Idempotent).await;
        let producer = Producer { epoch: 3, ..first };
        let write =
            async |sequence| producer.write_batch(&cluster, sequence, &["x", "y"], b"old").await;
        assert_eq!([write(0).await, write(2).await], [Ok(1), Ok(3)]);
        let other = Producer::init(&cluster, Protocol::Idempotent).await;
        assert_eq!(other.write_batch(&cluster, 0, &["x", "y"], b"new").await, Ok(5));
        let is_compacted = async |it: &Cluster| it.keyed_offsets("t").await == [5, 6];
        cluster.until("it is compacted", is_compacted).await;

        cluster.place("t", &[4]).await;
        assert!(is_compacted(&cluster).await);
        let state = producer.state(&cluster).await.expect("the new leader knows it");
        assert_eq!((state.producer_epoch, state.last_sequence), (3, 3));
        assert_eq!(first.write(&cluster, 0).await, Err(ErrorCode::InvalidProducerEpoch));
        assert_eq!(write(2).await, Ok(3), "a retry");
        assert_eq!(write(5).await, Err(ErrorCode::OutOfOrderSequenceNumber));
        assert_eq!(write(4).await, Ok(7));
    });
}

/// If the second batch were stored, each retry of the first one would be out of order.
#[test]
fn no_batch_overtakes_one_that_could_not_be_verified() {
    let properties = [SHORT_SESSIONS, ONE_COORDINATOR];
    Cluster::with_properties(&properties, async |it| overtake(&it, Protocol::V1).await);
    Cluster::with_properties(&properties, async |it| overtake(&it, Protocol::V2).await);
}

async fn overtake(cluster: &Cluster, protocol: Protocol) {
    let producer = Producer::init(cluster, protocol).await;
    cluster.place(TRANSACTION_STATE, &[4, 6]).await;
    cluster.place("t", &[5, 6]).await;
    producer.begin(cluster).await;
    let coordinator = cluster.members[3].machine;
    let leader = cluster.members[4].machine;
    cluster.control.cut(leader, coordinator);
    assert_eq!(producer.write_to(cluster, 5, 0).await, Err(ErrorCode::NotEnoughReplicas));
    cluster.control.reset_connections(leader, coordinator);
    cluster.control.heal(leader, coordinator);
    assert_eq!(producer.write(cluster, 1).await, Err(ErrorCode::OutOfOrderSequenceNumber));
    assert_eq!(
        [producer.write(cluster, 0).await, producer.write(cluster, 1).await],
        [Ok(1), Ok(2)]
    );
}

/// With transaction version 2, a marker has the epoch of the producer's next transaction.
#[test]
fn a_repeated_marker_does_not_end_the_next_transaction() {
    Cluster::with_properties(&[SHORT_SESSIONS, ONE_COORDINATOR], async |cluster| {
        let stable = async || cluster.fetch("t").await.last_stable_offset;
        let mut producer = Producer::init(&cluster, Protocol::V2).await;
        assert_eq!(producer.write(&cluster, 0).await, Ok(1));
        producer.end(&cluster, true).await;
        cluster.until("it is committed", async |_| stable().await == 3).await;
        let marked = producer.state(&cluster).await.unwrap();
        assert_eq!((marked.producer_epoch, producer.epoch), (1, 1));
        let commit = producer.marker(true, marked.coordinator_epoch);
        assert_eq!(write_marker(&cluster, &commit).await, ErrorCode::None, "a harmless retry");

        let next = producer.write(&cluster, 0).await.unwrap();
        assert_eq!(write_marker(&cluster, &commit).await, ErrorCode::InvalidProducerEpoch);
        assert_eq!(producer.state(&cluster).await.unwrap().current_txn_start_offset, next);
        assert_eq!(stable().await, next);
        producer.end(&cluster, false).await;
        cluster.until("it is aborted", async |_| stable().await == next + 2).await;
        let aborted = cluster.fetch("t").await.aborted_transactions.unwrap();
        assert_eq!(aborted.iter().map(|it| it.first_offset).collect::<Vec<_>>(), [next]);
    });
}

/// Sends the leader WriteTxnMarkers in version 2.
async fn write_marker(cluster: &Cluster, request: &WriteTxnMarkersRequest) -> ErrorCode {
    let (_, leader) = cluster.broker(cluster.led().await.0).unwrap();
    let response = link_to(leader, CLIENT_ID).call(request, PATIENCE).await.unwrap();
    code(response.markers[0].topics[0].partitions[0].error_code)
}

/// The coordinator still knows the epoch.
#[test]
fn a_fenced_producer_cannot_write_after_the_partition_has_forgotten_it() {
    let expiration =
        "producer.id.expiration.ms=1000\nproducer.id.expiration.check.interval.ms=500\n";
    let properties = [SHORT_SESSIONS, ONE_COORDINATOR, expiration];
    Cluster::with_properties(&properties, async |it| forget(&it, Protocol::V1).await);
    Cluster::with_properties(&properties, async |it| forget(&it, Protocol::V2).await);
}

async fn forget(cluster: &Cluster, protocol: Protocol) {
    let fenced = Producer::init(cluster, protocol).await;
    fenced.begin(cluster).await;
    assert_eq!(fenced.write(cluster, 0).await, Ok(1));
    let successor = Producer::init(cluster, protocol).await;
    successor.begin(cluster).await;
    assert!(fenced.state(cluster).await.is_some());
    cluster.until("it is forgotten", async |it| fenced.state(it).await.is_none()).await;
    for sequence in [1, 0] {
        assert_eq!(fenced.write(cluster, sequence).await, Err(ErrorCode::InvalidProducerEpoch));
    }
    assert_eq!(successor.write(cluster, 0).await, Ok(3), "it follows the abort marker");
}
