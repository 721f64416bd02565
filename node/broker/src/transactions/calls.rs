//! Sends requests to transaction coordinators on any shard of this broker.

use crate::broker::Broker;
use crate::coordinator::runtime::Coordinators;
use flowstone_base::refusal::Refusal;
use flowstone_metadata::{Image, features};
use flowstone_transactions::{
    Error, Operation, Producer, Reply, Request, Text, Transaction, Transactions,
};
use flowstone_types::{PartitionId, ProducerId};
use flowstone_wire::{ErrorCode, messages};
use std::future::ready;
use std::rc::Rc;
use tracing::warn;

/// The partition of `__transaction_state` that holds a transactional id. `None` until that topic exists.
pub fn partition_of(image: &Image, transactional_id: &str) -> Option<PartitionId> {
    Coordinators::<Transactions>::partition_of(image, transactional_id)
}

/// Asks the coordinator of a transactional id.
pub async fn ask(broker: &Rc<Broker>, id: &str, operation: Operation) -> Result<Reply, ErrorCode> {
    let partition = partition_of(&broker.view.image(), id).ok_or(ErrorCode::NotCoordinator)?;
    let request = Request { transactional_id: Text::from(id), operation };
    let ask = move |broker: &Rc<Broker>| broker.coordinators().transactions.ask(partition, request);
    let answer = broker.call(broker.owners.of(partition), ask).await;
    // These responses have no room for a message.
    let why = match answer {
        Err(Error::NotEnabled) => check_enabled(&broker.view.image()).err().map(|why| why.text()),
        Err(Error::Full) => Some(FULL.to_owned()),
        Err(Error::TooManyPartitions) => Some(TOO_MANY_PARTITIONS.to_owned()),
        _ => None,
    };
    if let Some(why) = why {
        let id = flowstone_audit::kept(id);
        broker.peer_log.line(|left_out| {
            warn!(transactional_id = ?id, left_out, "refused a transactional producer: {why}");
        });
    }
    answer.map_err(code_of)
}

const FULL: &str = "its client, or ids with similar names, have used up their memory for transactions. Reuse transactional ids, lower transactional.id.expiration.ms, or raise flowstone.memory.transactions.percent or flowstone.memory.bytes";
const TOO_MANY_PARTITIONS: &str = "its transaction has too many partitions. Commit more often";

/// What an answer says of one partition of the request.
pub fn result_of(
    answer: &Result<Reply, ErrorCode>,
    topic: &str,
    index: i32,
) -> Result<(), ErrorCode> {
    let missing = answer.as_ref().map_err(|code| *code)?.missing.get(topic);
    if missing.is_some_and(|indexes| indexes.contains(&index)) {
        return Err(ErrorCode::TransactionAbortable);
    }
    Ok(())
}

/// The state of a transactional id.
pub async fn describe(broker: &Rc<Broker>, id: &str) -> Result<Transaction, ErrorCode> {
    let partition = partition_of(&broker.view.image(), id).ok_or(ErrorCode::NotCoordinator)?;
    let id = Text::from(id);
    let describe = move |broker: &Rc<Broker>| {
        ready(broker.coordinators().transactions.describe(partition, &id))
    };
    let found = broker.call(broker.owners.of(partition), describe).await;
    found.map_err(code_of)?.ok_or(ErrorCode::TransactionalIdNotFound)
}

/// Refuses new transactional ids while a registered broker would take no markers.
pub fn check_enabled(image: &Image) -> Result<(), Refusal> {
    match image.broker_without(features::TRANSACTIONS) {
        None => Ok(()),
        Some(id) => Err(Refusal::new(
            ErrorCode::InvalidRequest,
            format!(
                "broker {id} runs a release of Flowstone without transactions. Upgrade it, or unregister it if it is gone"
            ),
        )),
    }
}

/// The producer that a request names.
pub const fn producer(id: messages::ProducerId, epoch: i16) -> Producer {
    Producer { id: ProducerId(id.0), epoch }
}

/// The error for a client that may not know PRODUCER_FENCED (KIP-588).
pub fn for_client(code: ErrorCode, knows_producer_fenced: bool) -> i16 {
    match code {
        ErrorCode::ProducerFenced if !knows_producer_fenced => {
            ErrorCode::InvalidProducerEpoch as i16
        }
        code => code as i16,
    }
}

const fn code_of(error: Error) -> ErrorCode {
    match error {
        Error::CoordinatorLoadInProgress => ErrorCode::CoordinatorLoadInProgress,
        Error::CoordinatorNotAvailable | Error::Full => ErrorCode::CoordinatorNotAvailable,
        Error::NotCoordinator => ErrorCode::NotCoordinator,
        Error::InvalidRequest | Error::NotEnabled => ErrorCode::InvalidRequest,
        Error::InvalidTxnState => ErrorCode::InvalidTxnState,
        Error::InvalidProducerIdMapping => ErrorCode::InvalidProducerIdMapping,
        Error::InvalidTransactionTimeout => ErrorCode::InvalidTransactionTimeout,
        Error::ConcurrentTransactions => ErrorCode::ConcurrentTransactions,
        Error::ProducerFenced => ErrorCode::ProducerFenced,
        // Kafka's error for a record that is too large for the log.
        Error::TooManyPartitions => ErrorCode::UnknownServerError,
    }
}
