//! AlterConfigs (key 33): replaces all configs of a resource. Newer clients use IncrementalAlterConfigs.

use super::config_changes::{self, Outcome, Resource, Rule, is_unknown, shown};
use super::handler::{Call, Changes, Handler, Questions, Refused, Respond};
use flowstone_audit::Change;
use flowstone_base::refusal::Refusal;
use flowstone_config::Overrides;
use flowstone_controller::{NewConfigs, replace_configs};
use flowstone_security::audit::changes::idle_last;
use flowstone_wire::messages::alter_configs_request::{AlterConfigsResource, AlterableConfig};
use flowstone_wire::messages::alter_configs_response::AlterConfigsResourceResponse;
use flowstone_wire::messages::{AlterConfigsRequest, AlterConfigsResponse};
use std::collections::BTreeSet;

impl Respond for AlterConfigsRequest {
    /// Answers for every resource, once the changes are applied.
    async fn respond(request: Self, call: Call<'_>) -> AlterConfigsResponse {
        let tags = &request.unknown_tags;
        let alter = config_changes::alter(&request.resources, request.validate_only, tags, call);
        let outcomes = Box::pin(alter).await;
        response(&request, outcomes)
    }
}

impl Handler for AlterConfigsRequest {
    const REFUSED: Option<Refused<Self>> = Some(refused);
    const CHANGES: Option<Changes<Self>> = Some(changes);

    fn questions<'a>(request: &'a Self, ask: &mut Questions<'a>) {
        config_changes::questions(&request.resources, ask);
    }

    fn errors(response: &AlterConfigsResponse) -> impl Iterator<Item = i16> {
        response.responses.iter().map(|resource| resource.error_code)
    }

    async fn refuse_forwarding(request: &Self, call: Call<'_>) -> Option<AlterConfigsResponse> {
        let outcomes = Box::pin(config_changes::refuse(request, &request.resources, call)).await?;
        Some(response(request, outcomes))
    }
}

impl Resource for AlterConfigsResource {
    type Changes = NewConfigs;
    const RULE: Rule<NewConfigs> = replace_configs;

    fn named(&self) -> (i8, &str) {
        (self.resource_type, &self.resource_name)
    }

    fn changes(&self, _: bool) -> Result<NewConfigs, Refusal> {
        let config = |config: &AlterableConfig| {
            (config.name.to_string(), config.value.as_ref().map(ToString::to_string))
        };
        Ok(self.configs.iter().map(config).collect())
    }

    fn after(before: Overrides, configs: &NewConfigs) -> (Overrides, BTreeSet<String>) {
        let set = configs.iter().filter_map(|(key, value)| Some((key.clone(), value.clone()?)));
        let set: Overrides = set.collect();
        // All others are removed.
        let keys = before.into_keys().chain(set.keys().cloned()).collect();
        (set, keys)
    }

    fn keys(&self) -> impl Iterator<Item = &str> {
        self.configs.iter().map(|it| &*it.name)
    }

    fn details(&self) -> impl Iterator<Item = String> {
        let config =
            |it: &AlterableConfig| shown(self.resource_type, &it.name, "=", it.value.as_ref());
        let mut configs =
            idle_last(&self.configs, |it| is_unknown(self.resource_type, &it.name)).map(config);
        let first = format!("only {}", configs.next().unwrap_or_default());
        [first].into_iter().chain(configs)
    }
}

fn response(request: &AlterConfigsRequest, outcomes: Vec<Outcome>) -> AlterConfigsResponse {
    let responses = request.resources.iter().zip(outcomes).map(|(resource, outcome)| {
        let (code, message) = config_changes::error(outcome);
        AlterConfigsResourceResponse::default()
            .with_resource_type(resource.resource_type)
            .with_resource_name(resource.resource_name.clone())
            .with_error_code(code)
            .with_error_message(message)
    });
    AlterConfigsResponse::default().with_responses(responses.collect())
}

fn refused(request: &AlterConfigsRequest, _: i16, refusal: &Refusal) -> AlterConfigsResponse {
    response(request, vec![Err(refusal.clone()); request.resources.len()])
}

fn changes(request: &AlterConfigsRequest, response: &AlterConfigsResponse) -> Vec<Change> {
    if request.validate_only {
        return Vec::new();
    }
    config_changes::changes(&request.resources, response.responses.iter().map(|it| it.error_code))
}
