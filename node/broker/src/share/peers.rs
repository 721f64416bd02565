//! Carries operations to the share coordinators of other brokers. Those of one group and one kind share a request.

use super::state_messages::{Outcome, StateRequest};
use crate::cluster::peers::{CALL_TIMEOUT, Call, Exchanged};
use flowstone_base::refusal::Refusal;
use flowstone_links::Link;
use flowstone_share::{Key, Operation, Text};
use flowstone_types::PartitionId;
use flowstone_wire::ErrorCode;
use flowstone_wire::messages::{
    DeleteShareGroupStateRequest, InitializeShareGroupStateRequest, ReadShareGroupStateRequest,
    ReadShareGroupStateSummaryRequest, WriteShareGroupStateRequest,
};

/// An operation on one share partition.
pub struct StateCall(pub Key, pub Operation);

impl Call for StateCall {
    /// Each request waits for a commit.
    const CONNECTIONS: usize = 8;
    const REQUESTS_AT_ONCE: usize = 1;
    /// The API table limits a request to 262 144 elements.
    const ELEMENTS_MAX: usize = 100_000;
    type Class = (Text, u8);
    type Key = PartitionId;
    type Outcome = Outcome;

    fn class(&self) -> (Text, u8) {
        let kind = match self.1 {
            Operation::Initialize { .. } => 0,
            Operation::Read { .. } => 1,
            Operation::Write { .. } => 2,
            Operation::Delete => 3,
            Operation::Summary => 4,
        };
        (Text::clone(&self.0.group), kind)
    }

    fn key(&self) -> PartitionId {
        self.0.partition
    }

    fn elements(&self) -> usize {
        if let Operation::Write { update, .. } = &self.1 { update.batches.len() } else { 0 }
    }

    async fn exchange(link: &Link, calls: Vec<Self>) -> Exchanged<Self> {
        match calls[0].1 {
            Operation::Initialize { .. } => {
                send::<InitializeShareGroupStateRequest>(link, calls).await
            }
            Operation::Read { .. } => send::<ReadShareGroupStateRequest>(link, calls).await,
            Operation::Write { .. } => send::<WriteShareGroupStateRequest>(link, calls).await,
            Operation::Delete => send::<DeleteShareGroupStateRequest>(link, calls).await,
            Operation::Summary => send::<ReadShareGroupStateSummaryRequest>(link, calls).await,
        }
    }

    fn unanswered(why: &str) -> Outcome {
        Err(Refusal::new(ErrorCode::CoordinatorNotAvailable, why.to_owned()))
    }
}

async fn send<R: StateRequest>(link: &Link, mut calls: Vec<StateCall>) -> Exchanged<StateCall> {
    // Kafka takes each topic once.
    calls.sort_by_key(StateCall::key);
    let group = Text::clone(&calls[0].0.group);
    let operations = calls.into_iter().map(|StateCall(key, it)| (key.partition, it)).collect();
    link.call(&R::pack(&group, operations), CALL_TIMEOUT).await.map(R::outcomes)
}
