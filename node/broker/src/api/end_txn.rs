//! EndTxn (key 26): commits or aborts a transaction. The answer comes once the decision is committed; the markers follow.

use super::handler::{Call, Changes, Handler, Questions, Refused, Respond};
use crate::transactions::calls::{self, for_client};
use flowstone_transactions::{Operation, Version};
use flowstone_types::{AclOperation, AclResource};
use flowstone_wire::messages::{EndTxnRequest, EndTxnResponse, ProducerId};
use std::iter::once;

/// From this version on, a client knows PRODUCER_FENCED.
const FENCED_SINCE: i16 = 2;
/// From this version on, a client uses transaction version 2.
const VERSION_2_SINCE: i16 = 5;

impl Respond for EndTxnRequest {
    async fn respond(
        request: Self,
        Call { broker, client, permissions, .. }: Call<'_>,
    ) -> EndTxnResponse {
        let id = &request.transactional_id;
        let version = if client.version >= VERSION_2_SINCE { Version::V2 } else { Version::V1 };
        let producer = calls::producer(request.producer_id, request.producer_epoch);
        let operation = Operation::End { producer, is_commit: request.committed, version };
        let answer = match permissions.check(AclOperation::Write, AclResource::TransactionalId, id)
        {
            Ok(()) => calls::ask(broker, id, operation).await,
            Err(refusal) => Err(refusal.code),
        };
        let response = EndTxnResponse::default();
        match answer {
            Ok(_) if version == Version::V1 => response,
            Ok(reply) => response
                .with_producer_id(ProducerId(reply.producer.id.0))
                .with_producer_epoch(reply.producer.epoch),
            Err(code) => response.with_error_code(for_client(code, client.version >= FENCED_SINCE)),
        }
    }
}

impl Handler for EndTxnRequest {
    const REFUSED: Option<Refused<Self>> = None;
    const CHANGES: Option<Changes<Self>> = None;

    fn questions<'a>(request: &'a Self, ask: &mut Questions<'a>) {
        ask.transactional_id(AclOperation::Write, &request.transactional_id);
    }

    fn errors(response: &EndTxnResponse) -> impl Iterator<Item = i16> {
        once(response.error_code)
    }
}
