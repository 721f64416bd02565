//! Configs of topics and of the broker: what was set, and setting one.

use std::collections::BTreeMap;

use flowstone_client::{Error, check};
use flowstone_wire::messages::describe_configs_request::DescribeConfigsResource;
use flowstone_wire::messages::incremental_alter_configs_request::{
    AlterConfigsResource, AlterableConfig,
};
use flowstone_wire::messages::{DescribeConfigsRequest, IncrementalAlterConfigsRequest};
use flowstone_wire::string;

use super::{Client, LEFT_OUT};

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
pub fn configs(client: &mut Client, of: Configured) -> Result<BTreeMap<String, String>, Error> {
    let mut resource = DescribeConfigsResource::default();
    (resource.resource_type, resource.resource_name) = of.resource();
    resource.configuration_keys = None;
    let mut request = DescribeConfigsRequest::default();
    request.resources = vec![resource];
    let mut response = client.ask(2, &request)?;
    let result = response.results.pop();
    let code = result.as_ref().map_or(LEFT_OUT, |it| it.error_code);
    check(|| format!("configs of {of:?}"), code, None)?;
    let all = result.into_iter().flat_map(|it| it.configs);
    let set = all.filter(|it| DYNAMIC_SOURCES.contains(&it.config_source));
    let value = |value: Option<flowstone_wire::StrBytes>| value.unwrap_or_default().to_string();
    Ok(set.map(|it| (it.name.to_string(), value(it.value))).collect())
}

/// Sets one config.
pub fn set_config(
    client: &mut Client,
    of: Configured,
    key: &str,
    value: &str,
) -> Result<(), Error> {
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
    let code = response.responses.first().map_or(LEFT_OUT, |it| it.error_code);
    check(|| format!("change of {key} of {of:?}"), code, None)
}
