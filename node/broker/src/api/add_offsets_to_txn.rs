//! AddOffsetsToTxn (key 25): adds a group's partition of `__consumer_offsets` to a transaction.

use super::handler::{Call, Changes, Handler, Questions, Refused, Respond};
use crate::cluster::auto_create;
use crate::coordinator::group_calls::partition_of;
use crate::transactions::calls::{self, for_client};
use flowstone_base::refusal::Refusal;
use flowstone_transactions::{Operation, Partitions, Version};
use flowstone_types::{AclOperation, AclResource, CONSUMER_OFFSETS};
use flowstone_wire::ErrorCode;
use flowstone_wire::messages::{AddOffsetsToTxnRequest, AddOffsetsToTxnResponse};
use std::iter::once;

/// From this version on, a client knows PRODUCER_FENCED.
const FENCED_SINCE: i16 = 2;

impl Respond for AddOffsetsToTxnRequest {
    async fn respond(request: Self, call: Call<'_>) -> AddOffsetsToTxnResponse {
        let refusal = add(&request, call).await.err();
        let knows_fenced = call.client.version >= FENCED_SINCE;
        let code = refusal.map_or(0, |refusal| for_client(refusal.code, knows_fenced));
        AddOffsetsToTxnResponse::default().with_error_code(code)
    }
}

impl Handler for AddOffsetsToTxnRequest {
    const REFUSED: Option<Refused<Self>> = None;
    const CHANGES: Option<Changes<Self>> = None;

    fn questions<'a>(request: &'a Self, ask: &mut Questions<'a>) {
        ask.transactional_id(AclOperation::Write, &request.transactional_id);
        ask.group(AclOperation::Read, &request.group_id);
    }

    fn errors(response: &AddOffsetsToTxnResponse) -> impl Iterator<Item = i16> {
        once(response.error_code)
    }
}

async fn add(
    request: &AddOffsetsToTxnRequest,
    Call { broker, permissions, .. }: Call<'_>,
) -> Result<(), Refusal> {
    let id = &request.transactional_id;
    let group = &request.group_id;
    permissions.check(AclOperation::Write, AclResource::TransactionalId, id)?;
    permissions.check(AclOperation::Read, AclResource::Group, group)?;
    // A producer sends this request before it looks for the group's coordinator.
    auto_create::ensure_internal(broker, CONSUMER_OFFSETS).await?;
    let partition = partition_of(&broker.view.image(), group);
    let index = partition.ok_or(ErrorCode::CoordinatorLoadInProgress)?.index;
    let operation = Operation::Add {
        producer: calls::producer(request.producer_id, request.producer_epoch),
        partitions: Partitions::from([(CONSUMER_OFFSETS.into(), [index].into())]),
        version: Version::V1,
    };
    calls::ask(broker, id, operation).await?;
    Ok(())
}
