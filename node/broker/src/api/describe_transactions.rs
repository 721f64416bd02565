//! DescribeTransactions (key 65): the producer, state and partitions of transactional ids.

use super::handler::{Call, Changes, Handler, Questions, Refused, Respond};
use crate::transactions::calls;
use flowstone_access::Question;
use flowstone_base::refusal::Refusal;
use flowstone_types::{AclOperation, AclResource};
use flowstone_wire::messages::describe_transactions_response::{TopicData, TransactionState};
use flowstone_wire::messages::{
    DescribeTransactionsRequest, DescribeTransactionsResponse, ProducerId,
};
use flowstone_wire::{ErrorCode, string, topic_name};
use std::collections::HashSet;

impl Respond for DescribeTransactionsRequest {
    /// Answers for each id once: a repeated one could multiply the size of the response.
    async fn respond(request: Self, call: Call<'_>) -> DescribeTransactionsResponse {
        let mut seen = HashSet::new();
        let mut states = Vec::new();
        for id in request.transactional_ids.iter().filter(|id| seen.insert(*id)) {
            let state = describe(id, call).await.unwrap_or_else(|refusal| {
                TransactionState::default().with_error_code(refusal.code as i16)
            });
            states.push(state.with_transactional_id(id.clone()));
        }
        DescribeTransactionsResponse::default().with_transaction_states(states)
    }
}

impl Handler for DescribeTransactionsRequest {
    const REFUSED: Option<Refused<Self>> = None;
    const CHANGES: Option<Changes<Self>> = None;

    fn questions<'a>(request: &'a Self, ask: &mut Questions<'a>) {
        for id in &request.transactional_ids {
            ask.transactional_id(AclOperation::Describe, id);
        }
    }

    fn errors(response: &DescribeTransactionsResponse) -> impl Iterator<Item = i16> {
        response.transaction_states.iter().map(|state| state.error_code)
    }
}

async fn describe(
    id: &str,
    Call { broker, permissions, .. }: Call<'_>,
) -> Result<TransactionState, Refusal> {
    permissions.check(AclOperation::Describe, AclResource::TransactionalId, id)?;
    if id.is_empty() {
        return Err(ErrorCode::InvalidRequest.into());
    }
    let found = calls::describe(broker, id).await?;
    let names = found.partitions.keys();
    let questions =
        names.map(|name| Question::new(AclOperation::Describe, AclResource::Topic, name));
    permissions.foresee(questions).await;
    let topics = found.partitions.iter();
    let topics = topics
        .filter(|(name, _)| permissions.allows(AclOperation::Describe, AclResource::Topic, name))
        .map(|(name, indexes)| {
            let indexes = indexes.iter().copied().collect();
            TopicData::default().with_topic(topic_name(name)).with_partitions(indexes)
        });
    Ok(TransactionState::default()
        .with_transaction_state(string(found.state.name()))
        .with_transaction_timeout_ms(found.timeout_ms)
        .with_transaction_start_time_ms(found.started.0)
        .with_producer_id(ProducerId(found.producer.id.0))
        .with_producer_epoch(found.producer.epoch)
        .with_topics(topics.collect()))
}
