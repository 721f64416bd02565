//! DescribeConfigs (key 32): configs with their sources, synonyms, types and documentation.

use super::config_resource::{self, manages_state, own_resource};
use super::handler::{Call, Changes, Handler, Questions, Refused, Respond};
use flowstone_base::cluster_view::ClusterView;
use flowstone_base::refusal::Refusal;
use flowstone_config::{Described, Overrides};
use flowstone_controller::describe_state_as_defaults;
use flowstone_metadata::{ConfigResource, ResourceKind};
use flowstone_runtime::yield_now;
use flowstone_security::permissions::Permissions;
use flowstone_shard::connections::client::Client;
use flowstone_types::{AclOperation, NodeId};
use flowstone_wire::messages::describe_configs_request::DescribeConfigsResource;
use flowstone_wire::messages::describe_configs_response::{
    DescribeConfigsResourceResult, DescribeConfigsResult, DescribeConfigsSynonym,
};
use flowstone_wire::messages::{DescribeConfigsRequest, DescribeConfigsResponse};
use flowstone_wire::{ErrorCode, string};
use std::collections::HashSet;

/// From this version on, a config has its type and documentation.
const TYPES_SINCE: i16 = 3;

/// Resources that are described at once. Between them, others on this shard get their turn: tools ask for all topics in one
/// request.
const AT_ONCE: usize = 50;

impl Respond for DescribeConfigsRequest {
    async fn respond(
        request: Self,
        Call { shard, client, permissions, .. }: Call<'_>,
    ) -> DescribeConfigsResponse {
        handle(shard.node.id, &shard.view, client, permissions, &request).await
    }
}

impl Handler for DescribeConfigsRequest {
    const REFUSED: Option<Refused<Self>> = None;
    const CHANGES: Option<Changes<Self>> = None;

    fn questions<'a>(request: &'a Self, ask: &mut Questions<'a>) {
        for resource in &request.resources {
            let kind = resource.resource_type;
            let name = &resource.resource_name;
            ask.extend(config_resource::question(AclOperation::DescribeConfigs, kind, name));
        }
    }

    fn response_bytes(request: &Self, _: Call<'_>) -> usize {
        /// About the bytes of all configs of a topic, without their documentation.
        const RESOURCE_BYTES: usize = 2 << 10;
        request.resources.len() * RESOURCE_BYTES
    }

    fn errors(response: &DescribeConfigsResponse) -> impl Iterator<Item = i16> {
        response.results.iter().map(|resource| resource.error_code)
    }
}

/// Answers for every resource in the request. One that it names twice is answered once, because an answer is a thousand times
/// as long as a name.
async fn handle(
    me: NodeId,
    view: &ClusterView,
    client: &Client,
    permissions: &Permissions<'_>,
    request: &DescribeConfigsRequest,
) -> DescribeConfigsResponse {
    let mut results = Vec::new();
    let mut seen = HashSet::new();
    for asked in &request.resources {
        if !seen.insert((asked.resource_type, &*asked.resource_name)) {
            continue;
        }
        if seen.len() % AT_ONCE == 0 {
            yield_now().await;
        }
        let result = DescribeConfigsResult::default()
            .with_resource_type(asked.resource_type)
            .with_resource_name(asked.resource_name.clone());
        let kind = asked.resource_type;
        let name = &asked.resource_name;
        let allowed =
            config_resource::check(permissions, AclOperation::DescribeConfigs, kind, name);
        results.push(match allowed.and_then(|()| describe(me, view, client, asked)) {
            Ok(described) => {
                let configs = described.into_iter().map(|one| tell(client, request, one));
                result.with_configs(configs.collect()).with_error_message(None)
            }
            Err(refusal) => result
                .with_error_code(refusal.code as i16)
                .with_error_message(Some(string(refusal.text()))),
        });
    }
    DescribeConfigsResponse::default().with_results(results)
}

fn describe(
    me: NodeId,
    view: &ClusterView,
    client: &Client,
    asked: &DescribeConfigsResource,
) -> Result<Vec<Described>, Refusal> {
    let resource = own_resource(me, asked.resource_type, &asked.resource_name)?;
    let config = view.config();
    let image = view.image();
    let set: Option<&Overrides> = image.configs.get(&resource).map(|set| &**set);
    let ConfigResource { kind, name } = &resource;
    let mut described = match kind {
        ResourceKind::Topic => {
            if !flowstone_types::valid_topic_name(name) {
                return Err(ErrorCode::InvalidTopicException.into());
            }
            image.topics.named(name).ok_or(ErrorCode::UnknownTopicOrPartition)?;
            config.describe_topic(set)
        }
        ResourceKind::Broker if name.is_empty() => config.describe_all_brokers(),
        ResourceKind::Broker => config.describe_broker(),
        ResourceKind::Group => config.describe_group(set),
        ResourceKind::ClientMetrics => config.describe_client_metrics(set),
    };
    if !manages_state(client) {
        describe_state_as_defaults(&resource, &mut described);
    }
    // Clients ask for all configs with null or with an empty list. Kafka accepts both.
    if let Some(keys) = &asked.configuration_keys
        && !keys.is_empty()
    {
        described.retain(|one| keys.iter().any(|key| &**key == one.name.as_str()));
    }
    Ok(described)
}

fn tell(
    client: &Client,
    request: &DescribeConfigsRequest,
    described: Described,
) -> DescribeConfigsResourceResult {
    let synonyms = described.synonyms.into_iter().filter(|_| request.include_synonyms);
    let synonyms = synonyms.map(|synonym| {
        DescribeConfigsSynonym::default()
            .with_name(string(synonym.name))
            .with_value(synonym.value.map(string))
            .with_source(synonym.source as i8)
    });
    let mut told = DescribeConfigsResourceResult::default()
        .with_name(string(described.name))
        .with_value(described.value.map(string))
        .with_read_only(described.read_only)
        .with_config_source(described.source as i8)
        .with_is_sensitive(described.sensitive)
        .with_synonyms(synonyms.collect());
    if client.version >= TYPES_SINCE {
        told.config_type = described.kind.map_or(0, |kind| kind as i8);
        told.documentation = request.include_documentation.then(|| string(described.doc));
    }
    told
}

#[cfg(test)]
mod tests {
    use super::*;
    use flowstone_config::Config;
    use flowstone_security::Security;
    use futures_lite::future::{block_on, poll_once};

    /// kafka-topics --describe and Cruise Control ask for all topics in one request.
    #[test]
    fn a_request_for_many_topics_lets_others_go_on() {
        let config = Config::dev("data", 9092, &[]).expect("the defaults are right").config;
        let view = ClusterView::new(&config);
        let security = Security::new(&config);
        let client = Client::new(([127, 0, 0, 1], 1).into(), "PLAINTEXT", false);
        let permissions = Permissions::new(&view, &client, "", &security);
        let topic = |number: usize| {
            DescribeConfigsResource::default()
                .with_resource_type(ResourceKind::Topic.number())
                .with_resource_name(string(format!("t{number}")))
        };
        let each_twice = (0..AT_ONCE * 2).map(|number| topic(number / 2));
        let request = DescribeConfigsRequest::default().with_resources(each_twice.collect());
        let mut answer = Box::pin(handle(NodeId(1), &view, &client, &permissions, &request));
        assert!(block_on(poll_once(&mut answer)).is_none(), "others have their turn");
        assert_eq!(block_on(answer).results.len(), AT_ONCE);
    }
}
