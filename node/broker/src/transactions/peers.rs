//! Verifications and markers as calls to other brokers.

use crate::cluster::peers::{CALL_TIMEOUT, Call, Exchanged, Peers};
use flowstone_links::{Address, Link, Security};
use flowstone_types::NodeId;
use flowstone_wire::messages::add_partitions_to_txn_request::AddPartitionsToTxnTransaction;
use flowstone_wire::messages::write_txn_markers_request::WritableTxnMarker;
use flowstone_wire::messages::{AddPartitionsToTxnRequest, WriteTxnMarkersRequest};
use flowstone_wire::{ErrorCode, TopicName};
use std::collections::BTreeMap;
use std::ops::RangeInclusive;
use std::rc::Rc;

/// Connections of one shard to one broker, for each kind of request. A slow transaction delays only its own request.
const CONNECTIONS: usize = 4;
/// Partitions after which a request takes no further transaction.
const PARTITIONS_MAX: usize = 10_000;
/// The versions of AddPartitionsToTxn for brokers.
const ADD_VERSIONS: RangeInclusive<i16> = 4..=5;

/// The calls of one shard for transactions.
pub struct TransactionPeers {
    verifications: Rc<Peers<AddPartitionsToTxnTransaction>>,
    markers: Rc<Peers<WritableTxnMarker>>,
}

impl TransactionPeers {
    /// No connections yet, on broker `me`.
    pub fn new(me: NodeId, to_brokers: &Security) -> Self {
        Self {
            verifications: Peers::new(&format!("broker-{me}-verify"), to_brokers),
            markers: Peers::new(&format!("broker-{me}-markers"), to_brokers),
        }
    }

    /// Asks a transaction coordinator to verify a write.
    pub fn verify(
        &self,
        coordinator: Address,
        transaction: AddPartitionsToTxnTransaction,
    ) -> impl Future<Output = Outcome> + use<> {
        self.verifications.send(coordinator, transaction)
    }

    /// Sends a marker to the leader of its partitions.
    pub fn write_marker(
        &self,
        leader: Address,
        marker: WritableTxnMarker,
    ) -> impl Future<Output = Outcome> + use<> {
        self.markers.send(leader, marker)
    }
}

/// The error codes of one transaction by topic and partition, or why there are none.
pub type Outcome = Result<BTreeMap<String, BTreeMap<i32, i16>>, ErrorCode>;

/// The result of one partition. A partition that the response leaves out has failed.
pub fn result_of(outcome: &Outcome, topic: &str, index: i32) -> Result<(), ErrorCode> {
    let codes = outcome.as_ref().map_err(|code| *code)?.get(topic);
    check(*codes.and_then(|codes| codes.get(&index)).ok_or(ErrorCode::NetworkException)?)
}

fn codes<P>(
    topic: &TopicName,
    partitions: &[P],
    code: fn(&P) -> (i32, i16),
) -> (String, BTreeMap<i32, i16>) {
    (topic.to_string(), partitions.iter().map(code).collect())
}

fn check(code: i16) -> Result<(), ErrorCode> {
    match ErrorCode::from_number(code).unwrap_or(ErrorCode::UnknownServerError) {
        ErrorCode::None => Ok(()),
        code => Err(code),
    }
}

impl Call for AddPartitionsToTxnTransaction {
    const CONNECTIONS: usize = CONNECTIONS;
    const REQUESTS_AT_ONCE: usize = CONNECTIONS;
    const ELEMENTS_MAX: usize = PARTITIONS_MAX;
    type Class = ();
    type Key = String;
    type Outcome = Outcome;

    fn class(&self) {}

    fn key(&self) -> String {
        self.transactional_id.to_string()
    }

    fn elements(&self) -> usize {
        self.topics.iter().map(|topic| topic.partitions.len()).sum()
    }

    async fn exchange(link: &Link, transactions: Vec<Self>) -> Exchanged<Self> {
        let request = AddPartitionsToTxnRequest::default().with_transactions(transactions);
        let response = link.call_in(ADD_VERSIONS, &request, CALL_TIMEOUT).await?;
        if let Err(code) = check(response.error_code) {
            return Ok(request.transactions.iter().map(|one| (one.key(), Err(code))).collect());
        }
        let outcomes = response.results_by_transaction.iter().map(|one| {
            let topics = one.topic_results.iter().map(|topic| {
                codes(&topic.name, &topic.results_by_partition, |it| {
                    (it.partition_index, it.partition_error_code)
                })
            });
            (one.transactional_id.to_string(), Ok(topics.collect()))
        });
        Ok(outcomes.collect())
    }

    fn unanswered(_: &str) -> Outcome {
        Err(ErrorCode::NetworkException)
    }
}

impl Call for WritableTxnMarker {
    const CONNECTIONS: usize = CONNECTIONS;
    const REQUESTS_AT_ONCE: usize = CONNECTIONS;
    const ELEMENTS_MAX: usize = PARTITIONS_MAX;
    type Class = ();
    type Key = i64;
    type Outcome = Outcome;

    fn class(&self) {}

    fn key(&self) -> i64 {
        self.producer_id.0
    }

    fn elements(&self) -> usize {
        self.topics.iter().map(|topic| topic.partition_indexes.len()).sum()
    }

    async fn exchange(link: &Link, markers: Vec<Self>) -> Exchanged<Self> {
        let request = WriteTxnMarkersRequest::default().with_markers(markers);
        let response = link.call(&request, CALL_TIMEOUT).await?;
        let outcomes = response.markers.iter().map(|one| {
            let topics = one.topics.iter().map(|topic| {
                codes(&topic.name, &topic.partitions, |it| (it.partition_index, it.error_code))
            });
            (one.producer_id.0, Ok(topics.collect()))
        });
        Ok(outcomes.collect())
    }

    fn unanswered(_: &str) -> Outcome {
        Err(ErrorCode::NetworkException)
    }
}
