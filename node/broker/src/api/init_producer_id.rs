//! InitProducerId (key 22): gives a producer its id and epoch (KIP-98).
//!
//! An idempotent producer gets a new id. A transactional one is answered by its coordinator, which fences earlier producers.

use super::handler::{Call, Changes, Handler, Questions, Refused, Respond};
use crate::cluster::controller_calls::new_producer_id;
use crate::transactions::calls::{self, for_client};
use flowstone_access::Question;
use flowstone_base::refusal::Refusal;
use flowstone_transactions::{Operation, Producer};
use flowstone_types::{AclOperation, AclResource};
use flowstone_wire::ErrorCode;
use flowstone_wire::messages::{InitProducerIdRequest, InitProducerIdResponse, ProducerId};
use std::iter::once;

/// From this version on, a client knows PRODUCER_FENCED.
const FENCED_SINCE: i16 = 4;

impl Respond for InitProducerIdRequest {
    async fn respond(request: Self, call: Call<'_>) -> InitProducerIdResponse {
        let response = InitProducerIdResponse::default();
        match init(request, call).await {
            Ok(Producer { id, epoch }) => {
                response.with_producer_id(ProducerId(id.0)).with_producer_epoch(epoch)
            }
            Err(refusal) => response
                .with_error_code(for_client(refusal.code, call.client.version >= FENCED_SINCE))
                .with_producer_id(ProducerId(-1))
                .with_producer_epoch(-1),
        }
    }
}

async fn init(
    request: InitProducerIdRequest,
    Call { broker, client, permissions, .. }: Call<'_>,
) -> Result<Producer, Refusal> {
    match &request.transactional_id {
        Some(id) => permissions.check(AclOperation::Write, AclResource::TransactionalId, id)?,
        // Who may write to any topic may do so idempotently (KIP-679).
        None if permissions.allows_any(AclOperation::Write, AclResource::Topic) => {}
        None => permissions.check_cluster(AclOperation::IdempotentWrite)?,
    }
    // KIP-360: a producer that has an id sends it together with its epoch.
    let has_id = request.producer_id.0 >= 0;
    if has_id != (request.producer_epoch >= 0) {
        return Err(ErrorCode::InvalidRequest.into());
    }
    let Some(id) = &request.transactional_id else {
        return Ok(Producer { id: new_producer_id(broker).await?, epoch: 0 });
    };
    if id.is_empty() {
        return Err(ErrorCode::InvalidRequest.into());
    }
    let operation = Operation::Init {
        timeout_ms: request.transaction_timeout_ms,
        current: has_id.then(|| calls::producer(request.producer_id, request.producer_epoch)),
        may_create: calls::check_enabled(&broker.view.image()).is_ok(),
        sender: client.as_owner(),
    };
    Ok(calls::ask(broker, id, operation).await?.producer)
}

impl Handler for InitProducerIdRequest {
    const REFUSED: Option<Refused<Self>> = None;
    const CHANGES: Option<Changes<Self>> = None;

    fn questions<'a>(request: &'a Self, ask: &mut Questions<'a>) {
        if let Some(id) = &request.transactional_id {
            ask.transactional_id(AclOperation::Write, id);
        } else {
            ask.add(Question::any(AclOperation::Write, AclResource::Topic));
            ask.cluster(AclOperation::IdempotentWrite);
        }
    }

    fn errors(response: &InitProducerIdResponse) -> impl Iterator<Item = i16> {
        once(response.error_code)
    }
}
