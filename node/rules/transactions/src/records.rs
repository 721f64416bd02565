//! The records of `__transaction_state`. They are byte for byte Kafka's.
//!
//! A key is its type (i16) and a body. A value is its version (i16) and a body. A record without a value is a tombstone.

use alloc::string::{String, ToString};
use alloc::vec::Vec;
use bytes::Bytes;
use flowstone_schema::{Message, schema};
use flowstone_types::{ProducerId, Timestamp};

use crate::load::ReplayError;
use crate::request::Version;
use crate::transaction::{Partitions, Producer, State, Text, Transaction};

/// A record to append.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Record {
    /// Type and key.
    pub key: Bytes,
    /// Version and value. A tombstone has none.
    pub value: Option<Bytes>,
}

schema! {
    /// Which transactional id.
    message TransactionLogKey = 0, versions 0..=0, flexible never {
        /// The `transactional.id`.
        transactional_id: String,
    }
}

schema! {
    /// The state of a transactional id. [`Transaction`] describes the fields.
    message TransactionLogValue = 0, versions 0..=1, flexible 1 {
        /// The producer's id.
        producer_id: i64,
        /// The producer id of the record before.
        previous_producer_id: i64 [since(1).tag(0)] = -1,
        /// The producer id of the next transaction, if it changes.
        next_producer_id: i64 [since(1).tag(1)] = -1,
        /// The producer's epoch.
        producer_epoch: i16,
        /// `transaction.timeout.ms`.
        transaction_timeout_ms: i32,
        /// The number of the state.
        transaction_status: i8,
        /// The partitions. Null in the state Empty.
        transaction_partitions: Option<Vec<TopicPartitions>>,
        /// When the record was written.
        transaction_last_update_timestamp_ms: i64,
        /// When the transaction began.
        transaction_start_timestamp_ms: i64,
        /// 2 for transaction version 2, and otherwise 0.
        client_transaction_version: i16 [since(1).tag(2)],
    }

    /// The partitions of one topic.
    struct TopicPartitions {
        /// The topic's name.
        topic: String,
        /// The indexes.
        partition_ids: Vec<i32>,
    }
}

/// The record of a transactional id, in a cluster with this level of `transaction.version`.
pub(crate) fn encode(id: &str, transaction: Option<&Transaction>, level: i16) -> Record {
    let key = TransactionLogKey { transactional_id: id.to_string(), ..Default::default() };
    let value = transaction
        .map(|transaction| numbered(&value_of(transaction), has_tags(transaction, level).into()));
    Record { key: numbered(&key, TransactionLogKey::KEY), value }
}

/// What loading will find: version 0 of the value has no previous producer id.
pub(crate) fn as_stored(mut transaction: Transaction, level: i16) -> Transaction {
    if !has_tags(&transaction, level) {
        transaction.previous_id = ProducerId::NONE;
    }
    transaction
}

/// Whether the value has version 1.
fn has_tags(transaction: &Transaction, level: i16) -> bool {
    level >= 1 || transaction.version == Version::V2
}

fn value_of(transaction: &Transaction) -> TransactionLogValue {
    let topics = transaction.partitions.iter().map(|(topic, indexes)| TopicPartitions {
        topic: topic.to_string(),
        partition_ids: indexes.iter().copied().collect(),
        ..Default::default()
    });
    TransactionLogValue {
        producer_id: transaction.producer.id.0,
        previous_producer_id: transaction.previous_id.0,
        next_producer_id: transaction.next_id.unwrap_or(ProducerId::NONE).0,
        producer_epoch: transaction.producer.epoch,
        transaction_timeout_ms: transaction.timeout_ms,
        transaction_status: transaction.state as i8,
        transaction_partitions: (transaction.state != State::Empty).then(|| topics.collect()),
        transaction_last_update_timestamp_ms: transaction.updated.0,
        transaction_start_timestamp_ms: transaction.started.0,
        client_transaction_version: match transaction.version {
            Version::V1 => 0,
            Version::V2 => 2,
        },
        ..Default::default()
    }
}

fn numbered<M: Message>(message: &M, version: i16) -> Bytes {
    let mut out = version.to_be_bytes().to_vec();
    message.encode(version, &mut out).expect("names are bounded where they come in");
    out.into()
}

/// Reads a record. `None` if its type or version is that of a later Kafka.
pub(crate) fn decode(
    key: &[u8],
    value: Option<&[u8]>,
) -> Result<Option<(Text, Option<Transaction>)>, ReplayError> {
    let Some(key) = read::<TransactionLogKey>(key)? else { return Ok(None) };
    let id = Text::from(key.transactional_id);
    let Some(value) = value else { return Ok(Some((id, None))) };
    let Some(value) = read::<TransactionLogValue>(value)? else { return Ok(None) };
    let state = State::ALL.into_iter().find(|state| *state as i8 == value.transaction_status);
    let Some(state) = state.filter(|_| value.producer_id >= 0 && value.producer_epoch >= 0) else {
        return Err(ReplayError::Impossible { transactional_id: id });
    };
    let mut partitions = Partitions::new();
    for topic in value.transaction_partitions.unwrap_or_default() {
        partitions.entry(topic.topic.into()).or_default().extend(topic.partition_ids);
    }
    let transaction = Transaction {
        producer: Producer { id: ProducerId(value.producer_id), epoch: value.producer_epoch },
        previous_id: ProducerId(value.previous_producer_id),
        next_id: (value.next_producer_id >= 0).then_some(ProducerId(value.next_producer_id)),
        timeout_ms: value.transaction_timeout_ms,
        state,
        partitions,
        updated: Timestamp(value.transaction_last_update_timestamp_ms),
        started: Timestamp(value.transaction_start_timestamp_ms),
        version: if value.client_transaction_version >= 2 { Version::V2 } else { Version::V1 },
    };
    Ok(Some((id, Some(transaction))))
}

fn read<M: Message>(bytes: &[u8]) -> Result<Option<M>, ReplayError> {
    let (version, body) = bytes.split_first_chunk().ok_or(ReplayError::Unnamed)?;
    let version = i16::from_be_bytes(*version);
    let is_known = (M::VERSION_MIN..=M::VERSION_MAX).contains(&version);
    Ok(is_known.then(|| M::decode(version, body)).transpose()?)
}
