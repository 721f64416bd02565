//! ListConfigResources (key 74, KIP-1142): the resources that have configs, or can have them.

use super::config_resource::BROKER_LOGGER;
use super::handler::{Call, Changes, Handler, Questions, Refused, Respond};
use flowstone_base::refusal::Refusal;
use flowstone_controller::SCHEMA_IDS_GROUP;
use flowstone_metadata::ResourceKind;
use flowstone_wire::messages::list_config_resources_response::ConfigResource;
use flowstone_wire::messages::{ListConfigResourcesRequest, ListConfigResourcesResponse};
use flowstone_wire::{ErrorCode, string};
use std::iter::once;

impl Respond for ListConfigResourcesRequest {
    /// Answers for the resource types in the request. Version 0 always means client metrics.
    async fn respond(
        request: Self,
        Call { shard, client, .. }: Call<'_>,
    ) -> ListConfigResourcesResponse {
        let image = &shard.view.image();
        let all = [ResourceKind::Topic, ResourceKind::Broker, ResourceKind::Group]
            .map(ResourceKind::number);
        let asked: Vec<i8> = match &request.resource_types[..] {
            _ if client.version == 0 => vec![ResourceKind::ClientMetrics.number()],
            [] => [&all[..], &[BROKER_LOGGER, ResourceKind::ClientMetrics.number()]].concat(),
            some => some.to_vec(),
        };
        let brokers = || image.brokers.keys().map(ToString::to_string).collect();
        let mut found = Vec::new();
        for kind in asked {
            let names: Vec<String> = match ResourceKind::from_number(kind) {
                Some(ResourceKind::Topic) => {
                    image.topics.iter().map(|t| t.name.to_string()).collect()
                }
                Some(ResourceKind::Broker) => brokers(),
                Some(kind @ (ResourceKind::Group | ResourceKind::ClientMetrics)) => {
                    let with_configs =
                        image.configs.keys().filter(|resource| resource.kind == kind);
                    let names = with_configs.map(|resource| resource.name.clone());
                    names.filter(|name| name != SCHEMA_IDS_GROUP).collect()
                }
                None if kind == BROKER_LOGGER => brokers(),
                None => {
                    return ListConfigResourcesResponse::default()
                        .with_error_code(ErrorCode::UnsupportedVersion as i16);
                }
            };
            for name in names {
                let resource = ConfigResource::default().with_resource_name(string(name));
                // Version 0 has no field for the type.
                found.push(if client.version == 0 {
                    resource
                } else {
                    resource.with_resource_type(kind)
                });
            }
        }
        ListConfigResourcesResponse::default().with_config_resources(found)
    }
}

impl Handler for ListConfigResourcesRequest {
    const REFUSED: Option<Refused<Self>> = Some(refused);
    const CHANGES: Option<Changes<Self>> = None;

    fn questions(_: &Self, _: &mut Questions<'_>) {}

    fn errors(response: &ListConfigResourcesResponse) -> impl Iterator<Item = i16> {
        once(response.error_code)
    }
}

fn refused(
    _: &ListConfigResourcesRequest,
    _: i16,
    refusal: &Refusal,
) -> ListConfigResourcesResponse {
    ListConfigResourcesResponse::default().with_error_code(refusal.code as i16)
}
