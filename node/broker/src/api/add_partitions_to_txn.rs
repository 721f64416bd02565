//! AddPartitionsToTxn (key 24): adds partitions to a transaction, or verifies that they were added.
//!
//! Producers send versions 0 to 3. Partition leaders send the later ones, with several transactions in a request.

use super::handler::{Call, Changes, Handler, Questions, Refused, Respond};
use crate::broker::Broker;
use crate::transactions::calls::{self, for_client};
use flowstone_runtime::{local, spawn};
use flowstone_transactions::{Operation, Partitions, Text, Version};
use flowstone_types::{AclOperation, AclResource, Uuid, is_internal_topic};
use flowstone_wire::ErrorCode;
use flowstone_wire::messages::add_partitions_to_txn_request::{
    AddPartitionsToTxnTopic, AddPartitionsToTxnTransaction,
};
use flowstone_wire::messages::add_partitions_to_txn_response::{
    AddPartitionsToTxnPartitionResult, AddPartitionsToTxnResult, AddPartitionsToTxnTopicResult,
};
use flowstone_wire::messages::{AddPartitionsToTxnRequest, AddPartitionsToTxnResponse};
use std::iter::once;
use std::rc::Rc;

/// From this version on, a client knows PRODUCER_FENCED.
const FENCED_SINCE: i16 = 2;
/// From this version on, the sender is a broker.
const BROKERS_SINCE: i16 = 4;

impl Respond for AddPartitionsToTxnRequest {
    async fn respond(request: Self, call: Call<'_>) -> AddPartitionsToTxnResponse {
        let Call { broker, client, permissions, .. } = call;
        let response = AddPartitionsToTxnResponse::default();
        if client.version < BROKERS_SINCE {
            return response.with_results_by_topic_v3_and_below(of_producer(request, call).await);
        }
        if let Err(refusal) = permissions.check_cluster(AclOperation::ClusterAction) {
            return response.with_error_code(refusal.code as i16);
        }
        let start = |transaction: AddPartitionsToTxnTransaction| {
            let broker = Rc::clone(broker);
            let version = client.version;
            let (sender, result) = local::oneshot();
            spawn(async move {
                let denied = vec![false; transaction.topics.len()];
                let topics = add(&broker, &transaction, &denied, version).await;
                let result = AddPartitionsToTxnResult::default().with_topic_results(topics);
                drop(sender.send(result.with_transactional_id(transaction.transactional_id)));
            });
            result
        };
        let coming: Vec<_> = request.transactions.into_iter().map(start).collect();
        let mut results = Vec::with_capacity(coming.len());
        for result in coming {
            results.push(result.await.expect("a task runs to its end"));
        }
        response.with_results_by_transaction(results)
    }
}

impl Handler for AddPartitionsToTxnRequest {
    const REFUSED: Option<Refused<Self>> = None;
    const CHANGES: Option<Changes<Self>> = None;

    fn questions<'a>(request: &'a Self, ask: &mut Questions<'a>) {
        if ask.client.version >= BROKERS_SINCE {
            return ask.cluster(AclOperation::ClusterAction);
        }
        ask.transactional_id(AclOperation::Write, &request.v3_and_below_transactional_id);
        for topic in &request.v3_and_below_topics {
            ask.topic(AclOperation::Write, &topic.name);
        }
    }

    fn errors(response: &AddPartitionsToTxnResponse) -> impl Iterator<Item = i16> {
        let topics = response.results_by_transaction.iter().flat_map(|one| &one.topic_results);
        let topics = topics.chain(&response.results_by_topic_v3_and_below);
        let partitions = topics.flat_map(|topic| &topic.results_by_partition);
        once(response.error_code).chain(partitions.map(|one| one.partition_error_code))
    }
}

async fn of_producer(
    request: AddPartitionsToTxnRequest,
    Call { broker, client, permissions, .. }: Call<'_>,
) -> Vec<AddPartitionsToTxnTopicResult> {
    let transaction = AddPartitionsToTxnTransaction::default()
        .with_transactional_id(request.v3_and_below_transactional_id)
        .with_producer_id(request.v3_and_below_producer_id)
        .with_producer_epoch(request.v3_and_below_producer_epoch)
        .with_topics(request.v3_and_below_topics);
    let id = &transaction.transactional_id;
    if let Err(refusal) = permissions.check(AclOperation::Write, AclResource::TransactionalId, id) {
        return results(&transaction.topics, |_, _| refusal.code as i16);
    }
    let is_denied = |topic: &AddPartitionsToTxnTopic| {
        is_internal_topic(&topic.name)
            || !permissions.may(AclOperation::Write, AclResource::Topic, &topic.name)
    };
    let denied: Vec<bool> = transaction.topics.iter().map(is_denied).collect();
    add(broker, &transaction, &denied, client.version).await
}

/// Adds or verifies all partitions, or none. `denied` tells for each topic whether the client may not write to it.
async fn add(
    broker: &Rc<Broker>,
    transaction: &AddPartitionsToTxnTransaction,
    denied: &[bool],
    version: i16,
) -> Vec<AddPartitionsToTxnTopicResult> {
    let topics = &transaction.topics;
    let mut can_add = true;
    let refused = results(topics, |at, index| {
        let code = match broker.view.resolve(&topics[at].name, Uuid::ZERO, index) {
            _ if denied[at] => ErrorCode::TopicAuthorizationFailed,
            Err(refusal) => refusal.code,
            Ok(_) => return ErrorCode::OperationNotAttempted as i16,
        };
        can_add = false;
        code as i16
    });
    if !can_add {
        return refused;
    }
    let mut partitions = Partitions::new();
    for topic in topics.iter().filter(|topic| !topic.partitions.is_empty()) {
        partitions.entry(Text::from(&**topic.name)).or_default().extend(&topic.partitions);
    }
    let producer = calls::producer(transaction.producer_id, transaction.producer_epoch);
    let operation = if transaction.verify_only {
        Operation::Verify { producer, partitions }
    } else {
        let version = if version >= BROKERS_SINCE { Version::V2 } else { Version::V1 };
        Operation::Add { producer, partitions, version }
    };
    let answer = calls::ask(broker, &transaction.transactional_id, operation).await;
    results(topics, |at, index| {
        let error = calls::result_of(&answer, &topics[at].name, index).err();
        error.map_or(0, |code| for_client(code, version >= FENCED_SINCE))
    })
}

/// The results in the order of the request. `code` gets the position of a topic and the index of a partition.
fn results(
    topics: &[AddPartitionsToTxnTopic],
    mut code: impl FnMut(usize, i32) -> i16,
) -> Vec<AddPartitionsToTxnTopicResult> {
    let topics = topics.iter().enumerate().map(|(at, topic)| {
        let partitions = topic.partitions.iter().map(|index| {
            AddPartitionsToTxnPartitionResult::default()
                .with_partition_index(*index)
                .with_partition_error_code(code(at, *index))
        });
        AddPartitionsToTxnTopicResult::default()
            .with_name(topic.name.clone())
            .with_results_by_partition(partitions.collect())
    });
    topics.collect()
}
