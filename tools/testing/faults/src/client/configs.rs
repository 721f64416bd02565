//! Configs of topics and of the broker: what was set, and setting one.

use std::collections::BTreeMap;

use flowstone_wire::messages::describe_configs_request::DescribeConfigsResource;
use flowstone_wire::messages::incremental_alter_configs_request::{
    AlterConfigsResource, AlterableConfig,
};
use flowstone_wire::messages::{DescribeConfigsRequest, IncrementalAlterConfigsRequest};
use flowstone_wire::{ErrorCode, string};

use super::{Client, ClientError};

/// Kafka's numbers of where a value comes from: this topic's own config, and those of a broker or of all, set while running.
const DYNAMIC_SOURCES: [i8; 3] = [1, 2, 3];

/// What has configs.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Configured<'a> {
    /// A topic, by its name.
    Topic(&'a str),
    /// All brokers of the cluster.
    Brokers,
}

impl Configured<'_> {
    /// Kafka's number of the kind, and the name.
    fn resource(self) -> (i8, flowstone_wire::StrBytes) {
        match self {
            Self::Topic(name) => (2, string(name.to_owned())),
            Self::Brokers => (4, string("")),
        }
    }
}

/// Every config that was set, with its value.
pub fn configs(
    client: &mut Client,
    of: Configured,
) -> Result<Result<BTreeMap<String, String>, ErrorCode>, ClientError> {
    let mut resource = DescribeConfigsResource::default();
    (resource.resource_type, resource.resource_name) = of.resource();
    resource.configuration_keys = None;
    let mut request = DescribeConfigsRequest::default();
    request.resources = vec![resource];
    let mut response = client.ask(2, &request)?;
    let Some(result) = response.results.pop() else {
        return Ok(Err(ErrorCode::UnknownServerError));
    };
    if result.error_code != 0 {
        let code = ErrorCode::from_number(result.error_code);
        return Ok(Err(code.unwrap_or(ErrorCode::UnknownServerError)));
    }
    let set = result.configs.into_iter().filter(|it| DYNAMIC_SOURCES.contains(&it.config_source));
    let value = |value: Option<flowstone_wire::StrBytes>| value.unwrap_or_default().to_string();
    Ok(Ok(set.map(|it| (it.name.to_string(), value(it.value))).collect()))
}

/// Sets one config.
pub fn set_config(
    client: &mut Client,
    of: Configured,
    key: &str,
    value: &str,
) -> Result<ErrorCode, ClientError> {
    let mut config = AlterableConfig::default();
    config.name = string(key.to_owned());
    config.config_operation = 0; // Set.
    config.value = Some(string(value.to_owned()));
    let mut resource = AlterConfigsResource::default();
    (resource.resource_type, resource.resource_name) = of.resource();
    resource.configs = vec![config];
    let mut request = IncrementalAlterConfigsRequest::default();
    request.resources = vec![resource];
    let response = client.ask(1, &request)?;
    let code = response.responses.first().map(|it| ErrorCode::from_number(it.error_code));
    Ok(code.flatten().unwrap_or(ErrorCode::UnknownServerError))
}
