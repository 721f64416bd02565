//! A plain offset commit that follows one in a transaction. The later record wins, not the later marker.

use super::cluster::Cluster;
use super::producer::{Producer, Protocol};
use super::requests::ONE_COORDINATOR;
use flowstone_simulator::client::offset_fetch_request;
use flowstone_simulator::scenarios::cluster::{EAGER_CLEANER, SHORT_SESSIONS};
use flowstone_simulator::workload::code;
use flowstone_types::CONSUMER_OFFSETS;
use flowstone_wire::{ErrorCode, string};

/// The metadata of the offset in the transaction.
const METADATA: &str = "sent in a transaction";

/// The group's offset, with or without RequireStable.
async fn offset(cluster: &Cluster, is_stable: bool) -> Result<i64, ErrorCode> {
    let request = offset_fetch_request("g", "t", 0).with_require_stable(is_stable);
    let response = cluster.have_done(7, &request, |it| it.error_code).await;
    let partition = &response.topics[0].partitions[0];
    match code(partition.error_code) {
        ErrorCode::None => Ok(partition.committed_offset),
        error => Err(error),
    }
}

/// Sends offset 5 in a transaction, and then commits 7 without one. Broker 4 is the group's coordinator.
async fn overwrite_pending(cluster: &Cluster) -> Producer {
    cluster.until("it has a coordinator", async |it| it.coordinator().await.is_some()).await;
    cluster.place(CONSUMER_OFFSETS, &[4, 5, 6]).await;
    let producer = Producer::init(cluster, Protocol::V2).await;
    let mut request = producer.transactor().commit_offset("g", "t", 5);
    request.topics[0].partitions[0].committed_metadata = Some(string(METADATA));
    cluster.have_done(5, &request, |it| it.topics[0].partitions[0].error_code).await;
    assert_eq!(cluster.commit(cluster.addresses[3], 7).await, Some(ErrorCode::None));
    assert_pending(cluster).await;
    producer
}

async fn assert_pending(cluster: &Cluster) {
    assert_eq!(offset(cluster, true).await, Err(ErrorCode::UnstableOffsetCommit));
    assert_eq!(offset(cluster, false).await, Ok(7));
}

async fn commit(cluster: &Cluster, mut producer: Producer) {
    producer.end(cluster, true).await;
    cluster.until("it is stable", async |it| offset(it, true).await.is_ok()).await;
    assert_eq!(offset(cluster, true).await, Ok(7));
}

#[test]
fn the_later_offset_wins_also_after_compaction_and_a_crash() {
    let properties = [SHORT_SESSIONS, ONE_COORDINATOR, EAGER_CLEANER];
    Cluster::with_properties(&properties, async |cluster| {
        let producer = overwrite_pending(&cluster).await;
        cluster.until_stored_by(3, CONSUMER_OFFSETS, METADATA.as_bytes()).await;
        commit(&cluster, producer).await;
        cluster.until_stored_by(0, CONSUMER_OFFSETS, METADATA.as_bytes()).await;
        cluster.crash(4);
        assert_eq!(offset(&cluster, true).await, Ok(7));
    });
}

#[test]
fn the_later_offset_wins_at_a_coordinator_that_loads_both_and_the_marker() {
    Cluster::with_properties(&[SHORT_SESSIONS, ONE_COORDINATOR], async |cluster| {
        commit(&cluster, overwrite_pending(&cluster).await).await;
        cluster.crash(4);
        assert_eq!(offset(&cluster, true).await, Ok(7));
    });
}

#[test]
fn the_later_offset_wins_at_a_coordinator_that_loads_the_open_transaction() {
    Cluster::with_properties(&[SHORT_SESSIONS, ONE_COORDINATOR], async |cluster| {
        let producer = overwrite_pending(&cluster).await;
        cluster.crash(4);
        assert_pending(&cluster).await;
        commit(&cluster, producer).await;
    });
}
