//! Verifications and markers as calls to other brokers.

use crate::cluster::peers::{CALL_TIMEOUT, Call, Exchanged};
use flowstone_links::Link;
use flowstone_wire::ErrorCode;
use flowstone_wire::transactions::{
    AddRequest, AddTransaction, MarkerEntry, MarkersRequest, TopicErrors,
};
use std::collections::BTreeMap;

/// Connections of one shard to one broker, for each kind of request. A slow transaction delays only its own request.
const CONNECTIONS: usize = 4;
/// Partitions after which a request takes no further transaction.
const PARTITIONS_MAX: usize = 10_000;

/// The errors of one transaction's partitions, or why there are none.
pub type Outcome = Result<Vec<TopicErrors>, ErrorCode>;

/// The error codes in an outcome, by topic and partition.
pub struct Codes<'a>(Result<BTreeMap<(&'a str, i32), i16>, ErrorCode>);

impl<'a> Codes<'a> {
    /// Indexes an outcome.
    pub fn of(outcome: &'a Outcome) -> Self {
        let of_topic = |topic: &'a TopicErrors| {
            topic.partitions.iter().map(|one| ((topic.name.as_str(), one.index), one.error_code))
        };
        let topics = outcome.as_ref().map_err(|code| *code);
        Self(topics.map(|topics| topics.iter().flat_map(of_topic).collect()))
    }

    /// The result of one partition. A partition that the response leaves out has failed.
    pub fn result(&self, topic: &str, index: i32) -> Result<(), ErrorCode> {
        let codes = self.0.as_ref().map_err(|code| *code)?;
        check(*codes.get(&(topic, index)).ok_or(ErrorCode::NetworkException)?)
    }
}

fn check(code: i16) -> Result<(), ErrorCode> {
    match ErrorCode::from_number(code).unwrap_or(ErrorCode::UnknownServerError) {
        ErrorCode::None => Ok(()),
        code => Err(code),
    }
}

impl Call for AddTransaction {
    const CONNECTIONS: usize = CONNECTIONS;
    const REQUESTS_AT_ONCE: usize = CONNECTIONS;
    const ELEMENTS_MAX: usize = PARTITIONS_MAX;
    type Class = ();
    type Key = String;
    type Outcome = Outcome;

    fn class(&self) {}

    fn key(&self) -> String {
        self.transactional_id.clone()
    }

    fn elements(&self) -> usize {
        self.topics.iter().map(|topic| topic.partitions.len()).sum()
    }

    async fn exchange(link: &Link, transactions: Vec<Self>) -> Exchanged<Self> {
        let request = AddRequest { transactions, ..AddRequest::default() };
        let response = link.call(&request, CALL_TIMEOUT).await?;
        if let Err(code) = check(response.error_code) {
            return Ok(request.transactions.iter().map(|one| (one.key(), Err(code))).collect());
        }
        Ok(response.results.into_iter().map(|one| (one.transactional_id, Ok(one.topics))).collect())
    }

    fn unanswered(_: &str) -> Outcome {
        Err(ErrorCode::NetworkException)
    }
}

impl Call for MarkerEntry {
    const CONNECTIONS: usize = CONNECTIONS;
    const REQUESTS_AT_ONCE: usize = CONNECTIONS;
    const ELEMENTS_MAX: usize = PARTITIONS_MAX;
    type Class = ();
    type Key = i64;
    type Outcome = Outcome;

    fn class(&self) {}

    fn key(&self) -> i64 {
        self.producer_id
    }

    fn elements(&self) -> usize {
        self.topics.iter().map(|topic| topic.partitions.len()).sum()
    }

    async fn exchange(link: &Link, markers: Vec<Self>) -> Exchanged<Self> {
        let request = MarkersRequest { markers, ..MarkersRequest::default() };
        let response = link.call(&request, CALL_TIMEOUT).await?;
        Ok(response.results.into_iter().map(|one| (one.producer_id, Ok(one.topics))).collect())
    }

    fn unanswered(_: &str) -> Outcome {
        Err(ErrorCode::NetworkException)
    }
}
