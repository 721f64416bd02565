//! InitProducerId (key 22): gives an idempotent producer its id (KIP-98).

use super::handler::{Call, Changes, Handler, Questions, Refused, Respond};
use crate::cluster::controller_calls::new_producer_id;
use flowstone_access::Question;
use flowstone_base::refusal::Refusal;
use flowstone_types::{AclOperation, AclResource};
use flowstone_wire::ErrorCode;
use flowstone_wire::messages::{InitProducerIdRequest, InitProducerIdResponse, ProducerId};
use std::iter::once;

impl Respond for InitProducerIdRequest {
    /// Answers with an id that was never handed out before, and epoch 0.
    async fn respond(
        request: Self,
        Call { shard, permissions, .. }: Call<'_>,
    ) -> InitProducerIdResponse {
        let allowed = match &request.transactional_id {
            Some(id) => permissions.check(AclOperation::Write, AclResource::TransactionalId, id),
            // Who may write to any topic may do so idempotently (KIP-679).
            None if permissions.allows_any(AclOperation::Write, AclResource::Topic) => Ok(()),
            None => permissions.check_cluster(AclOperation::IdempotentWrite),
        };
        let id = match (allowed, request.transactional_id) {
            (Err(refusal), _) => Err(refusal),
            // A client gets here only if it asks for transactions, which this broker does not offer.
            (Ok(()), Some(_)) => Err(Refusal::from(ErrorCode::InvalidRequest)),
            // KIP-360: a producer that has an id sends it together with its epoch.
            (Ok(()), None) if (request.producer_id.0 < 0) != (request.producer_epoch < 0) => {
                Err(Refusal::from(ErrorCode::InvalidRequest))
            }
            (Ok(()), None) => new_producer_id(shard).await,
        };
        match id {
            Ok(id) => InitProducerIdResponse::default()
                .with_producer_id(ProducerId(id.0))
                .with_producer_epoch(0),
            Err(refusal) => InitProducerIdResponse::default()
                .with_error_code(refusal.code as i16)
                .with_producer_id(ProducerId(-1))
                .with_producer_epoch(-1),
        }
    }
}

impl Handler for InitProducerIdRequest {
    const REFUSED: Option<Refused<Self>> = None;
    const CHANGES: Option<Changes<Self>> = None;

    fn questions<'a>(request: &'a Self, ask: &mut Questions<'a>) {
        if let Some(id) = &request.transactional_id {
            ask.add(Question::new(AclOperation::Write, AclResource::TransactionalId, id));
        } else {
            ask.add(Question::any(AclOperation::Write, AclResource::Topic));
            ask.cluster(AclOperation::IdempotentWrite);
        }
    }

    fn errors(response: &InitProducerIdResponse) -> impl Iterator<Item = i16> {
        once(response.error_code)
    }
}
