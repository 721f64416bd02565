//! AlterClientQuotas (key 49): sets and removes quotas (KIP-546).

use crate::cluster::controller_calls::decide;
use crate::refusal::Refusal;
use crate::shard::Shard;
use flowstone_controller::{QuotaAlteration, alter_client_quotas};
use flowstone_metadata::QuotaEntity;
use flowstone_wire::messages::alter_client_quotas_request::{self as asked, OpData};
use flowstone_wire::messages::alter_client_quotas_response::{EntityData, EntryData};
use flowstone_wire::messages::{AlterClientQuotasRequest, AlterClientQuotasResponse};
use flowstone_wire::string;
use std::rc::Rc;

/// Answers for each entity.
pub async fn handle(
    shard: &Rc<Shard>,
    request: AlterClientQuotasRequest,
) -> AlterClientQuotasResponse {
    let alterations: Vec<_> = request.entries.iter().map(alteration).collect();
    let validate_only = request.validate_only;
    let alter = move |image: &_, _| alter_client_quotas(image, &alterations, validate_only);
    let answers = match decide(shard, alter).await {
        Ok(answers) => answers,
        Err(refusal) => return refused(&request, &refusal),
    };
    let entry = |(entity, altered): (QuotaEntity, Result<(), _>)| {
        entry(&entity, altered.map_err(Refusal::from).err().as_ref())
    };
    AlterClientQuotasResponse::default().with_entries(answers.into_iter().map(entry).collect())
}

/// The response if the whole request is refused.
pub fn refused(request: &AlterClientQuotasRequest, refusal: &Refusal) -> AlterClientQuotasResponse {
    let entries =
        request.entries.iter().map(|asked| entry(&alteration(asked).entity, Some(refusal)));
    AlterClientQuotasResponse::default().with_entries(entries.collect())
}

fn alteration(asked: &asked::EntryData) -> QuotaAlteration {
    let part = |part: &asked::EntityData| {
        (part.entity_type.to_string(), part.entity_name.as_ref().map(ToString::to_string))
    };
    let op = |op: &OpData| (op.key.to_string(), (!op.remove).then_some(op.value));
    QuotaAlteration {
        entity: asked.entity.iter().map(part).collect(),
        ops: asked.ops.iter().map(op).collect(),
    }
}

fn entry(entity: &QuotaEntity, refusal: Option<&Refusal>) -> EntryData {
    let part = |(kind, name): &(String, Option<String>)| {
        EntityData::default()
            .with_entity_type(string(&**kind))
            .with_entity_name(name.as_deref().map(string))
    };
    EntryData::default()
        .with_entity(entity.iter().map(part).collect())
        .with_error_code(refusal.map_or(0, |refusal| refusal.code as i16))
        .with_error_message(refusal.map(|refusal| string(refusal.text())))
}
