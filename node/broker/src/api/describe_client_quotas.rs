//! DescribeClientQuotas (key 48): the quotas of users, client ids and addresses (KIP-546).

use super::handler::{Call, Changes, Handler, Questions, Refused, Respond};
use flowstone_base::refusal::Refusal;
use flowstone_controller::{ApiError, QuotaMatch, describe_client_quotas};
use flowstone_metadata::Image;
use flowstone_wire::messages::describe_client_quotas_request::ComponentData;
use flowstone_wire::messages::describe_client_quotas_response::{EntityData, EntryData, ValueData};
use flowstone_wire::messages::{DescribeClientQuotasRequest, DescribeClientQuotasResponse};
use flowstone_wire::string;
use std::iter::once;

impl Respond for DescribeClientQuotasRequest {
    /// Describes the quotas that match the filter.
    async fn respond(
        request: Self,
        Call { shard, client, .. }: Call<'_>,
    ) -> DescribeClientQuotasResponse {
        let image = &shard.view.image();
        match entries(image, &request) {
            Ok(entries) => DescribeClientQuotasResponse::default()
                .with_error_message(None)
                .with_entries(Some(entries)),
            Err(error) => refused(&request, client.version, &error.into()),
        }
    }
}

impl Handler for DescribeClientQuotasRequest {
    const REFUSED: Option<Refused<Self>> = Some(refused);
    const CHANGES: Option<Changes<Self>> = None;

    fn questions(_: &Self, _: &mut Questions<'_>) {}

    fn errors(response: &DescribeClientQuotasResponse) -> impl Iterator<Item = i16> {
        once(response.error_code)
    }
}

/// The response if the whole request is refused.
fn refused(
    _: &DescribeClientQuotasRequest,
    _: i16,
    refusal: &Refusal,
) -> DescribeClientQuotasResponse {
    DescribeClientQuotasResponse::default()
        .with_error_code(refusal.code as i16)
        .with_error_message(Some(string(refusal.text())))
        .with_entries(None)
}

fn entries(
    image: &Image,
    request: &DescribeClientQuotasRequest,
) -> Result<Vec<EntryData>, ApiError> {
    let component = |asked: &ComponentData| {
        let name = asked.match_name.as_ref().map(ToString::to_string);
        QuotaMatch::told(asked.match_type, name).map(|named| (asked.entity_type.to_string(), named))
    };
    let components = request.components.iter().map(component).collect::<Result<Vec<_>, _>>()?;
    let found = describe_client_quotas(image, &components, request.strict)?;
    let entries = found.into_iter().map(|(entity, quotas)| {
        let part = |(kind, name): &(String, Option<String>)| {
            EntityData::default()
                .with_entity_type(string(&**kind))
                .with_entity_name(name.as_deref().map(string))
        };
        let value = |(key, value): (&String, &f64)| {
            ValueData::default().with_key(string(&**key)).with_value(*value)
        };
        EntryData::default()
            .with_entity(entity.iter().map(part).collect())
            .with_values(quotas.iter().map(value).collect())
    });
    Ok(entries.collect())
}
