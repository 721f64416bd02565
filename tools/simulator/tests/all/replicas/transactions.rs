//! A transaction coordinator that does not hear of its successor.

use std::time::Duration;

use super::cluster::Cluster;
use flowstone_runtime::sleep;
use flowstone_simulator::client::Client;
use flowstone_simulator::scenarios::cluster::SHORT_SESSIONS;
use flowstone_wire::messages::add_partitions_to_txn_request::AddPartitionsToTxnTopic;
use flowstone_wire::messages::{
    AddPartitionsToTxnRequest, EndTxnRequest, FindCoordinatorRequest, InitProducerIdRequest,
    TransactionalId,
};
use flowstone_wire::{ErrorCode, string, topic_name};

const PATIENCE: Duration = Duration::from_secs(30);
const PAUSE: Duration = Duration::from_millis(100);

/// The broker that coordinates the transactional id `a`.
async fn find_coordinator(cluster: &Cluster) -> i32 {
    let request = FindCoordinatorRequest::default().with_key(string("a")).with_key_type(1);
    let mut client = Client::connect(cluster.addresses[5], PATIENCE).await.unwrap();
    loop {
        match client.ask(3, &request).await.unwrap() {
            found if found.error_code == 0 => return found.node_id.0,
            _ => sleep(PAUSE).await,
        }
    }
}

/// Begins a transaction with version 1. Returns the requests that add its partition and commit it.
async fn begin(coordinator: &mut Client) -> (AddPartitionsToTxnRequest, EndTxnRequest) {
    let id = TransactionalId(string("a"));
    let init = InitProducerIdRequest::default()
        .with_transactional_id(Some(id.clone()))
        .with_transaction_timeout_ms(60_000);
    let producer = loop {
        match coordinator.ask(4, &init).await.unwrap() {
            producer if producer.error_code == 0 => break producer,
            _ => sleep(PAUSE).await,
        }
    };
    let topic = AddPartitionsToTxnTopic::default().with_name(topic_name("t"));
    let add = AddPartitionsToTxnRequest::default()
        .with_v3_and_below_transactional_id(id.clone())
        .with_v3_and_below_producer_id(producer.producer_id)
        .with_v3_and_below_producer_epoch(producer.producer_epoch)
        .with_v3_and_below_topics(vec![topic.with_partitions(vec![0])]);
    coordinator.ask(3, &add).await.unwrap();
    let commit = EndTxnRequest::default()
        .with_transactional_id(id)
        .with_producer_id(producer.producer_id)
        .with_producer_epoch(producer.producer_epoch)
        .with_committed(true);
    (add, commit)
}

/// Cuts a broker off from all nodes, and waits until it is fenced.
async fn replace(cluster: &Cluster, broker: i32) {
    let (old, _) = cluster.broker(broker).unwrap();
    for other in cluster.members.iter().filter(|member| member.id != old.id) {
        cluster.control.cut(old.machine, other.machine);
        cluster.control.cut(other.machine, old.machine);
    }
    sleep(Duration::from_secs(3)).await;
}

/// With version 1, the commit of the successor's transaction has the same bytes as a retry of the last commit.
#[test]
fn a_replaced_coordinator_acknowledges_no_commit() {
    let properties = [SHORT_SESSIONS, "transaction.state.log.num.partitions=1\n"].concat();
    Cluster::with_properties(&properties, |cluster, _| async move {
        let (old, address) = cluster.broker(find_coordinator(&cluster).await).unwrap();
        let mut client = Client::connect(address, PATIENCE).await.unwrap();
        let (_, commit) = begin(&mut client).await;
        for attempt in ["the commit", "its retry"] {
            assert_eq!(client.ask(4, &commit).await.unwrap().error_code, 0, "{attempt}");
            sleep(PAUSE).await;
        }
        replace(&cluster, old.id).await;
        let answer = client.ask(4, &commit).await.unwrap();
        assert_eq!(answer.error_code, ErrorCode::NotCoordinator as i16);
    });
}

/// The successor would write no marker to the partition, and may have given the producer a new epoch.
#[test]
fn a_replaced_coordinator_adds_no_partition_and_fences_no_producer() {
    let properties = [SHORT_SESSIONS, "transaction.state.log.num.partitions=1\n"].concat();
    Cluster::with_properties(&properties, |cluster, _| async move {
        let (old, address) = cluster.broker(find_coordinator(&cluster).await).unwrap();
        let mut client = Client::connect(address, PATIENCE).await.unwrap();
        let (add, _) = begin(&mut client).await;
        let mut error_with = async |epoch| {
            let add = add.clone().with_v3_and_below_producer_epoch(epoch);
            let topics = client.ask(3, &add).await.unwrap().results_by_topic_v3_and_below;
            topics[0].results_by_partition[0].partition_error_code
        };
        assert_eq!(
            [error_with(0).await, error_with(1).await],
            [0, ErrorCode::ProducerFenced as i16]
        );
        replace(&cluster, old.id).await;
        assert_eq!(
            [error_with(0).await, error_with(1).await],
            [ErrorCode::NotCoordinator as i16; 2]
        );
    });
}
