//! Asks the transaction coordinator, on this broker or another one, about the partitions of a write (KIP-890).

use super::{calls, peers};
use crate::broker::Broker;
use flowstone_replicas::replication::broker_address::address;
use flowstone_shard::services::Writer;
use flowstone_transactions::{Operation, Partitions, Text, Version, is_valid_id};
use flowstone_types::{LeaderEpoch, PartitionId};
use flowstone_wire::messages::add_partitions_to_txn_request::{
    AddPartitionsToTxnTopic, AddPartitionsToTxnTransaction,
};
use flowstone_wire::messages::{ProducerId, TransactionalId};
use flowstone_wire::{ErrorCode, string, topic_name};
use std::rc::Rc;

/// Returns the result of each partition. A coordinator whose epoch is below `epoch_min` is not asked.
pub async fn ask(
    broker: &Rc<Broker>,
    writer: &Writer<'_>,
    epoch_min: LeaderEpoch,
    ids: &[PartitionId],
) -> Vec<Result<(), ErrorCode>> {
    let named: Vec<(Option<Text>, i32)> =
        ids.iter().map(|id| (broker.view.topic_name(id.topic), id.index)).collect();
    let mut partitions = Partitions::new();
    for (name, index) in &named {
        if let Some(name) = name {
            partitions.entry(name.clone()).or_default().insert(*index);
        }
    }
    let each = |result: &dyn Fn(&str, i32) -> Result<(), ErrorCode>| {
        let one = |(name, index): &(Option<Text>, i32)| {
            result(name.as_ref().ok_or(ErrorCode::UnknownTopicOrPartition)?, *index)
        };
        named.iter().map(one).collect()
    };
    let Writer { transactional_id, producer, version, .. } = *writer;
    if !is_valid_id(transactional_id) {
        // Another broker may refuse the whole request for it, with the transactions of other producers.
        return each(&|_, _| Err(ErrorCode::InvalidRequest));
    }
    let image = broker.view.image();
    let told =
        calls::partition_of(&image, transactional_id).and_then(|id| image.topics.partition(id));
    let Some(leader) = told.filter(|it| it.leader_epoch >= epoch_min).map(|it| it.leader) else {
        // No coordinator has ever given out a transactional id, or this broker's metadata is behind.
        return each(&|_, _| Err(ErrorCode::CoordinatorNotAvailable));
    };
    if leader == broker.node.id {
        let operation = match version {
            Version::V1 => Operation::Verify { producer, partitions },
            Version::V2 => Operation::Add { producer, partitions, version },
        };
        let answer = calls::ask(broker, transactional_id, operation).await;
        return each(&|name, index| calls::result_of(&answer, name, index));
    }
    let Some(to) = address(&image, leader, &broker.node.config.inter_broker_listener) else {
        return each(&|_, _| Err(ErrorCode::CoordinatorNotAvailable));
    };
    let topics = partitions.iter().map(|(name, indexes)| {
        AddPartitionsToTxnTopic::default()
            .with_name(topic_name(name))
            .with_partitions(indexes.iter().copied().collect())
    });
    let transaction = AddPartitionsToTxnTransaction::default()
        .with_transactional_id(TransactionalId(string(transactional_id)))
        .with_producer_id(ProducerId(producer.id.0))
        .with_producer_epoch(producer.epoch)
        .with_verify_only(version == Version::V1)
        .with_topics(topics.collect());
    let outcome = broker.transaction_peers().verify(to, transaction).await;
    if let Err(code) = &outcome {
        let by = format_args!("broker {leader}");
        broker.own_rights.note(*code as i16, by, "ClusterAction on the cluster");
    }
    each(&|name, index| peers::result_of(&outcome, name, index))
}
