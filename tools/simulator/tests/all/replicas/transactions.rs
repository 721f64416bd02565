//! A transaction coordinator that does not hear of its successor.

use std::time::Duration;

use super::cluster::Cluster;
use flowstone_batch::BatchBuilder;
use flowstone_runtime::{sleep, wall_clock};
use flowstone_simulator::client::Client;
use flowstone_simulator::scenarios::cluster::{SHORT_SESSIONS, reassignment};
use flowstone_types::{Offset, ProducerId};
use flowstone_wire::messages::add_partitions_to_txn_request::AddPartitionsToTxnTopic;
use flowstone_wire::messages::produce_request::{PartitionProduceData, TopicProduceData};
use flowstone_wire::messages::{
    AddPartitionsToTxnRequest, EndTxnRequest, FindCoordinatorRequest, InitProducerIdRequest,
    ProduceRequest, TransactionalId,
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

/// The old coordinator also leads the partition, and its metadata is behind. No marker would end the late batch's transaction.
#[test]
fn a_replaced_coordinator_verifies_no_write_after_the_marker_of_its_successor() {
    let properties = "broker.session.timeout.ms=60000\ntransaction.state.log.num.partitions=1\n";
    Cluster::with_properties(properties, |cluster, _| async move {
        assert_eq!(write_late(&cluster, false).await, 0);
    });
    Cluster::with_properties(properties, |cluster, _| async move {
        assert_eq!(write_late(&cluster, true).await, ErrorCode::NotEnoughReplicas as i16);
    });
}

/// Begins a transaction, replaces its coordinator, and sends its first batch to the old coordinator. Returns the error code.
async fn write_late(cluster: &Cluster, is_aborted: bool) -> i16 {
    let (old, address) = cluster.broker(find_coordinator(cluster).await).unwrap();
    cluster.until("it leads the topic", async |it| it.assign(&[old.id]).await).await;
    let mut client = Client::connect(address, PATIENCE).await.unwrap();
    let (add, commit) = begin(&mut client).await;
    sleep(Duration::from_secs(1)).await;
    for controller in cluster.members.iter().filter(|member| !member.is_broker()) {
        cluster.control.cut(controller.machine, old.machine);
    }

    let others: Vec<i32> = (4..=6).filter(|id| *id != old.id).collect();
    let (_, next) = cluster.broker(others[0]).unwrap();
    let mut successor = Client::connect(next, PATIENCE).await.unwrap();
    let moved = reassignment("__transaction_state", 0, Some(others)).with_timeout_ms(1_000);
    assert_eq!(successor.ask(0, &moved).await.unwrap().error_code, 0);
    let abort = commit.with_committed(false);
    while is_aborted && successor.ask(4, &abort).await.unwrap().error_code != 0 {
        sleep(PAUSE).await;
    }
    sleep(Duration::from_secs(1)).await;

    let producer = ProducerId(add.v3_and_below_producer_id.0);
    let mut batch = BatchBuilder::new(Offset::ZERO).producer(producer, 0, 0).transactional();
    batch.push(wall_clock(), None, None, &[]);
    let data = PartitionProduceData::default().with_records(Some(batch.build()));
    let topic = TopicProduceData::default().with_name(topic_name("t"));
    let late = ProduceRequest::default()
        .with_transactional_id(Some(add.v3_and_below_transactional_id))
        .with_acks(-1)
        .with_timeout_ms(1_000)
        .with_topic_data(vec![topic.with_partition_data(vec![data])]);
    let answer = client.ask(11, &late).await.unwrap();
    answer.responses[0].partition_responses[0].error_code
}
