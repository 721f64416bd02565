//! IncrementalAlterConfigs (key 44, KIP-339): sets, deletes, appends to and subtracts from configs.

use super::config_changes::{self, Outcome, Resource, Rule, is_unknown, shown};
use super::handler::{Call, Changes, Handler, Questions, Refused, Respond};
use super::topic_rules;
use flowstone_audit::Change;
use flowstone_base::refusal::Refusal;
use flowstone_config::Overrides;
use flowstone_controller::{ConfigChange, ConfigOp, alter_configs, keep_state};
use flowstone_security::audit::changes::idle_last;
use flowstone_wire::ErrorCode;
use flowstone_wire::messages::incremental_alter_configs_request::AlterConfigsResource;
use flowstone_wire::messages::incremental_alter_configs_response::AlterConfigsResourceResponse;
use flowstone_wire::messages::{IncrementalAlterConfigsRequest, IncrementalAlterConfigsResponse};
use std::collections::BTreeSet;

impl Respond for IncrementalAlterConfigsRequest {
    /// Answers for every resource, once the changes are applied.
    async fn respond(request: Self, call: Call<'_>) -> IncrementalAlterConfigsResponse {
        let tags = &request.unknown_tags;
        let alter = config_changes::alter(&request.resources, request.validate_only, tags, call);
        let outcomes = Box::pin(alter).await;
        response(&request, outcomes)
    }
}

impl Handler for IncrementalAlterConfigsRequest {
    const REFUSED: Option<Refused<Self>> = Some(refused);
    const CHANGES: Option<Changes<Self>> = Some(changes);

    fn questions<'a>(request: &'a Self, ask: &mut Questions<'a>) {
        topic_rules::ask_for_restore(&request.unknown_tags, ask);
        config_changes::questions(&request.resources, ask);
    }

    fn errors(response: &IncrementalAlterConfigsResponse) -> impl Iterator<Item = i16> {
        response.responses.iter().map(|resource| resource.error_code)
    }

    async fn refuse_forwarding(
        request: &Self,
        call: Call<'_>,
    ) -> Option<IncrementalAlterConfigsResponse> {
        let outcomes = Box::pin(config_changes::refuse(request, &request.resources, call)).await?;
        Some(response(request, outcomes))
    }
}

impl Resource for AlterConfigsResource {
    type Changes = Vec<ConfigChange>;
    const RULE: Rule<Self::Changes> = alter_configs;
    const IS_INCREMENTAL: bool = true;

    fn named(&self) -> (i8, &str) {
        (self.resource_type, &self.resource_name)
    }

    fn changes(&self, manages_state: bool) -> Result<Self::Changes, Refusal> {
        let changes = self.configs.iter().map(|config| {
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
        let mut changes = changes.collect::<Result<_, _>>()?;
        if !manages_state {
            keep_state(&mut changes);
        }
        Ok(changes)
    }

    /// Changes of lists are left out: no store is one.
    fn after(mut configs: Overrides, changes: &Self::Changes) -> (Overrides, BTreeSet<String>) {
        for ConfigChange { key, op, value } in changes {
            match (op, value) {
                (ConfigOp::Set, Some(value)) => drop(configs.insert(key.clone(), value.clone())),
                (ConfigOp::Delete, _) => drop(configs.remove(key)),
                (ConfigOp::Set | ConfigOp::Append | ConfigOp::Subtract, _) => {}
            }
        }
        (configs, changes.iter().map(|change| change.key.clone()).collect())
    }

    fn keys(&self) -> impl Iterator<Item = &str> {
        self.configs.iter().map(|it| &*it.name)
    }

    fn details(&self) -> impl Iterator<Item = String> {
        let kind = self.resource_type;
        let configs = idle_last(&self.configs, move |it| is_unknown(kind, &it.name));
        configs.map(move |it| match it.config_operation {
            0 => shown(kind, &it.name, "=", it.value.as_ref()),
            1 => format!("delete {}", it.name.escape_debug()),
            2 => shown(kind, &it.name, "+=", it.value.as_ref()),
            _ => shown(kind, &it.name, "-=", it.value.as_ref()),
        })
    }
}

fn response(
    request: &IncrementalAlterConfigsRequest,
    outcomes: Vec<Outcome>,
) -> IncrementalAlterConfigsResponse {
    let responses = request.resources.iter().zip(outcomes).map(|(resource, outcome)| {
        let (code, message) = config_changes::error(outcome);
        AlterConfigsResourceResponse::default()
            .with_resource_type(resource.resource_type)
            .with_resource_name(resource.resource_name.clone())
            .with_error_code(code)
            .with_error_message(message)
    });
    IncrementalAlterConfigsResponse::default().with_responses(responses.collect())
}

fn refused(
    request: &IncrementalAlterConfigsRequest,
    _: i16,
    refusal: &Refusal,
) -> IncrementalAlterConfigsResponse {
    response(request, vec![Err(refusal.clone()); request.resources.len()])
}

fn changes(
    request: &IncrementalAlterConfigsRequest,
    response: &IncrementalAlterConfigsResponse,
) -> Vec<Change> {
    if request.validate_only {
        return Vec::new();
    }
    config_changes::changes(&request.resources, response.responses.iter().map(|it| it.error_code))
}
