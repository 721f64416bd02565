//! AlterClientQuotas (key 49): sets and removes quotas (KIP-546).

use super::handler::{Call, Changes, Handler, Questions, Refused, Respond};
use crate::cluster::controller_calls::decide;
use flowstone_audit::{Change, packed};
use flowstone_base::refusal::Refusal;
use flowstone_controller::{QuotaAlteration, alter_client_quotas, is_quota_key};
use flowstone_metadata::QuotaEntity;
use flowstone_security::audit::changes::{idle_last, in_parts, listed};
use flowstone_wire::messages::alter_client_quotas_request::{self as asked, OpData};
use flowstone_wire::messages::alter_client_quotas_response::{EntityData, EntryData};
use flowstone_wire::messages::{AlterClientQuotasRequest, AlterClientQuotasResponse};
use flowstone_wire::string;

impl Respond for AlterClientQuotasRequest {
    /// Answers for each entity.
    async fn respond(
        request: Self,
        Call { broker, client, .. }: Call<'_>,
    ) -> AlterClientQuotasResponse {
        let alterations: Vec<_> = request.entries.iter().map(alteration).collect();
        let validate_only = request.validate_only;
        let alter = move |image: &_, _| alter_client_quotas(image, &alterations, validate_only);
        let answers = match decide(broker, alter).await {
            Ok(answers) => answers,
            Err(refusal) => return refused(&request, client.version, &refusal),
        };
        let entry = |(entity, altered): (QuotaEntity, Result<(), _>)| {
            entry(&entity, altered.map_err(Refusal::from).err().as_ref())
        };
        AlterClientQuotasResponse::default().with_entries(answers.into_iter().map(entry).collect())
    }
}

impl Handler for AlterClientQuotasRequest {
    const REFUSED: Option<Refused<Self>> = Some(refused);
    const CHANGES: Option<Changes<Self>> = Some(changes);

    fn questions(_: &Self, _: &mut Questions<'_>) {}

    fn errors(response: &AlterClientQuotasResponse) -> impl Iterator<Item = i16> {
        response.entries.iter().map(|entity| entity.error_code)
    }
}

/// The response if the whole request is refused.
fn refused(
    request: &AlterClientQuotasRequest,
    _: i16,
    refusal: &Refusal,
) -> AlterClientQuotasResponse {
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

fn changes(
    request: &AlterClientQuotasRequest,
    response: &AlterClientQuotasResponse,
) -> Vec<Change> {
    if request.validate_only {
        return Vec::new();
    }
    let entries = request.entries.iter().zip(&response.entries);
    entries.flat_map(|(entry, result)| of_quota(entry, result.error_code)).collect()
}

fn of_quota(entry: &asked::EntryData, code: i16) -> Vec<Change> {
    let entity = entry.entity.iter().map(|part| match &part.entity_name {
        Some(name) => format!("{}={:?}", part.entity_type.escape_debug(), &**name),
        None => format!("{}=default", part.entity_type.escape_debug()),
    });
    let details = idle_last(&entry.ops, |op| !is_quota_key(&op.key)).map(|op| {
        let key = op.key.escape_debug();
        if op.remove { format!("delete {key}") } else { format!("{key}={}", op.value) }
    });
    in_parts("QUOTA", &listed(entity), Some(packed(details)), code)
}
