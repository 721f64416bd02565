//! IncrementalAlterConfigs (key 44, KIP-339): sets, deletes, appends to and subtracts from configs.

use super::config_resource::{self, changed_resource, is_broker, refused};
use crate::cluster::controller_calls::decide;
use crate::network::tls_renewal;
use crate::permissions::Permissions;
use crate::refusal::Refusal;
use crate::shard::Shard;
use flowstone_controller::{ConfigChange, ConfigOp, Sender, alter_configs};
use flowstone_metadata::{ConfigResource, Image};
use flowstone_types::{AclOperation, NodeId};
use flowstone_wire::messages::incremental_alter_configs_request::AlterConfigsResource;
use flowstone_wire::messages::incremental_alter_configs_response::AlterConfigsResourceResponse;
use flowstone_wire::messages::{IncrementalAlterConfigsRequest, IncrementalAlterConfigsResponse};
use flowstone_wire::{ErrorCode, StrBytes, string};
use std::collections::{BTreeMap, HashMap};
use std::rc::Rc;

/// What a request wants for one resource.
type Asked = Result<(ConfigResource, Vec<ConfigChange>), Refusal>;

/// Answers for every resource, once the changes are applied.
pub async fn handle(
    shard: &Rc<Shard>,
    permissions: &Permissions<'_>,
    sender: Sender,
    request: IncrementalAlterConfigsRequest,
) -> IncrementalAlterConfigsResponse {
    let named = read(shard, permissions, sender, &request.resources).await;
    let valid: Vec<_> = named.iter().flatten().cloned().collect();
    let config = (*shard.view.config()).clone();
    let validate_only = request.validate_only;
    let decided =
        decide(shard, move |image, _| alter_configs(image, &valid, validate_only, &config, sender))
            .await;
    let outcomes = outcomes(decided);
    let responses = request.resources.into_iter().zip(named).map(|(asked, named)| {
        let outcome = named.and_then(|(resource, _)| outcomes.of(&resource));
        response(asked.resource_type, asked.resource_name, outcome)
    });
    IncrementalAlterConfigsResponse::default().with_responses(responses.collect())
}

/// Checks a request before it is passed on to the controller, which does not judge the configs of brokers. Returns the
/// response if it is refused.
pub async fn refuse(
    shard: &Rc<Shard>,
    permissions: &Permissions<'_>,
    request: &IncrementalAlterConfigsRequest,
) -> Option<IncrementalAlterConfigsResponse> {
    let all = &request.resources;
    let of_brokers = all.iter().filter(|asked| is_broker(asked.resource_type)).cloned();
    let sender = Sender::OwnClient;
    let named = read(shard, permissions, sender, &of_brokers.collect::<Vec<_>>()).await;
    let valid: Vec<_> = named.iter().flatten().cloned().collect();
    let (image, config) = (shard.view.image(), shard.view.config());
    let outcomes = outcomes(Ok(alter_configs(&image, &valid, true, &config, sender).response));
    let of_brokers = named.into_iter().map(|named| outcomes.of(&named?.0));
    let answers = refused(all.iter().map(|asked| asked.resource_type), of_brokers.collect())?;
    let responses = all.iter().zip(answers).map(|(asked, refusal)| {
        response(asked.resource_type, asked.resource_name.clone(), Err(refusal))
    });
    Some(IncrementalAlterConfigsResponse::default().with_responses(responses.collect()))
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
                .and_then(|()| changes(&image, shard.node.id, sender, asked));
        if let Ok((resource, changes)) = &wanted
            && sender == Sender::OwnClient
            && *resource == ConfigResource::broker(shard.node.id)
        {
            let keys = changes.iter().map(|change| change.key.clone()).collect();
            let after = after(&image, resource, changes);
            if let Err(refusal) = tls_renewal::check_change(shard, &after, &keys).await {
                wanted = Err(refusal);
            }
        }
        named.push(wanted);
    }
    named
}

fn changes(image: &Image, me: NodeId, sender: Sender, asked: &AlterConfigsResource) -> Asked {
    let (kind, name) = (asked.resource_type, &asked.resource_name);
    let resource = changed_resource(image, me, sender, kind, name)?;
    let changes = asked.configs.iter().map(|config| {
        let op = match config.config_operation {
            0 => ConfigOp::Set,
            1 => ConfigOp::Delete,
            2 => ConfigOp::Append,
            3 => ConfigOp::Subtract,
            op => {
                let text = format!("Unknown config operation {op} on {}", &*config.name);
                return Err(Refusal::new(ErrorCode::InvalidRequest, text));
            }
        };
        let value = config.value.as_ref().map(ToString::to_string);
        Ok(ConfigChange { key: config.name.to_string(), op, value })
    });
    Ok((resource, changes.collect::<Result<_, _>>()?))
}

/// The configs of a resource after these changes. Changes of lists are left out: no store is one.
fn after(
    image: &Image,
    resource: &ConfigResource,
    changes: &[ConfigChange],
) -> BTreeMap<String, String> {
    let mut configs = image.configs.get(resource).map(|set| (**set).clone()).unwrap_or_default();
    for ConfigChange { key, op, value } in changes {
        match (op, value) {
            (ConfigOp::Set, Some(value)) => drop(configs.insert(key.clone(), value.clone())),
            (ConfigOp::Delete, _) => drop(configs.remove(key)),
            (ConfigOp::Set | ConfigOp::Append | ConfigOp::Subtract, _) => {}
        }
    }
    configs
}

/// The outcome for each resource, or one error for all of them.
pub struct Outcomes(Result<HashMap<ConfigResource, Outcome>, Refusal>);

type Outcome = Result<(), Refusal>;

impl Outcomes {
    /// The outcome for one resource. A resource that is named twice gets an error.
    pub fn of(&self, resource: &ConfigResource) -> Outcome {
        match &self.0 {
            Ok(each) => each.get(resource).cloned().unwrap_or(Ok(())),
            Err(refusal) => Err(refusal.clone()),
        }
    }
}

/// What the controller answers.
type Decided<E> = Vec<(ConfigResource, Result<(), E>)>;

/// The controller's answers by resource.
pub fn outcomes<E: Into<Refusal>>(decided: Result<Decided<E>, Refusal>) -> Outcomes {
    let each = |(resource, answer): (_, Result<(), E>)| (resource, answer.map_err(Into::into));
    Outcomes(decided.map(|answers| answers.into_iter().map(each).collect()))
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
