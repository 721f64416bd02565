//! AlterConfigs (key 33): replaces all configs of a resource. Newer clients use IncrementalAlterConfigs.

use super::config_resource::{self, changed_resource, is_broker, refused};
use super::incremental_alter_configs::outcomes;
use crate::cluster::controller_calls::decide;
use crate::network::tls_renewal;
use crate::permissions::Permissions;
use crate::refusal::Refusal;
use crate::shard::Shard;
use flowstone_controller::{NewConfigs, Sender, replace_configs};
use flowstone_metadata::{ConfigResource, Image};
use flowstone_types::{AclOperation, NodeId};
use flowstone_wire::messages::alter_configs_request::{AlterConfigsResource, AlterableConfig};
use flowstone_wire::messages::alter_configs_response::AlterConfigsResourceResponse;
use flowstone_wire::messages::{AlterConfigsRequest, AlterConfigsResponse};
use flowstone_wire::{StrBytes, string};
use std::collections::BTreeMap;
use std::rc::Rc;

/// What a request wants for one resource.
type Asked = Result<(ConfigResource, NewConfigs), Refusal>;

/// Answers for every resource, once the configs are applied.
pub async fn handle(
    shard: &Rc<Shard>,
    permissions: &Permissions<'_>,
    sender: Sender,
    request: AlterConfigsRequest,
) -> AlterConfigsResponse {
    let named = read(shard, permissions, sender, &request.resources).await;
    let valid: Vec<_> = named.iter().flatten().cloned().collect();
    let config = (*shard.view.config()).clone();
    let validate_only = request.validate_only;
    let decided = decide(shard, move |image, _| {
        replace_configs(image, &valid, validate_only, &config, sender)
    })
    .await;
    let outcomes = outcomes(decided);
    let responses = request.resources.into_iter().zip(named).map(|(asked, named)| {
        let outcome = named.and_then(|(resource, _)| outcomes.of(&resource));
        response(asked.resource_type, asked.resource_name, outcome)
    });
    AlterConfigsResponse::default().with_responses(responses.collect())
}

/// Checks a request before it is passed on to the controller, which does not judge the configs of brokers. Returns the
/// response if it is refused.
pub async fn refuse(
    shard: &Rc<Shard>,
    permissions: &Permissions<'_>,
    request: &AlterConfigsRequest,
) -> Option<AlterConfigsResponse> {
    let all = &request.resources;
    let of_brokers = all.iter().filter(|asked| is_broker(asked.resource_type)).cloned();
    let sender = Sender::OwnClient;
    let named = read(shard, permissions, sender, &of_brokers.collect::<Vec<_>>()).await;
    let valid: Vec<_> = named.iter().flatten().cloned().collect();
    let (image, config) = (shard.view.image(), shard.view.config());
    let outcomes = outcomes(Ok(replace_configs(&image, &valid, true, &config, sender).response));
    let of_brokers = named.into_iter().map(|named| outcomes.of(&named?.0));
    let answers = refused(all.iter().map(|asked| asked.resource_type), of_brokers.collect())?;
    let responses = all.iter().zip(answers).map(|(asked, refusal)| {
        response(asked.resource_type, asked.resource_name.clone(), Err(refusal))
    });
    Some(AlterConfigsResponse::default().with_responses(responses.collect()))
}

/// Reads what a request wants, and checks the stores of this broker if one of its clients has sent it.
async fn read(
    shard: &Shard,
    permissions: &Permissions<'_>,
    sender: Sender,
    resources: &[AlterConfigsResource],
) -> Vec<Asked> {
    let image = shard.view.image();
    let mut named = Vec::with_capacity(resources.len());
    for asked in resources {
        let (kind, name) = (asked.resource_type, &asked.resource_name);
        let mut wanted =
            config_resource::check(permissions, AclOperation::AlterConfigs, kind, name)
                .and_then(|()| configs(&image, shard.node.id, sender, asked));
        if let Ok((resource, configs)) = &wanted
            && sender == Sender::OwnClient
            && *resource == ConfigResource::broker(shard.node.id)
        {
            let set = configs.iter().filter_map(|(key, value)| Some((key.clone(), value.clone()?)));
            let set: BTreeMap<_, _> = set.collect();
            // All others are removed.
            let before = image.configs.get(resource).into_iter().flat_map(|before| before.keys());
            let keys = before.chain(set.keys()).cloned().collect();
            if let Err(refusal) = tls_renewal::check_change(shard, &set, &keys).await {
                wanted = Err(refusal);
            }
        }
        named.push(wanted);
    }
    named
}

fn configs(image: &Image, me: NodeId, sender: Sender, asked: &AlterConfigsResource) -> Asked {
    let (kind, name) = (asked.resource_type, &asked.resource_name);
    let resource = changed_resource(image, me, sender, kind, name)?;
    let config = |config: &AlterableConfig| {
        (config.name.to_string(), config.value.as_ref().map(ToString::to_string))
    };
    Ok((resource, asked.configs.iter().map(config).collect()))
}

fn response(
    kind: i8,
    name: StrBytes,
    outcome: Result<(), Refusal>,
) -> AlterConfigsResourceResponse {
    let response =
        AlterConfigsResourceResponse::default().with_resource_type(kind).with_resource_name(name);
    match outcome {
        Ok(()) => response.with_error_message(None),
        Err(refusal) => response
            .with_error_code(refusal.code as i16)
            .with_error_message(Some(string(refusal.text()))),
    }
}
