//! `flowstone configs`: what kafka-configs does for topics, brokers and groups.

use std::collections::BTreeMap;

use clap::{Args, Subcommand};
use flowstone_wire::messages::describe_configs_request::DescribeConfigsResource;
use flowstone_wire::messages::describe_configs_response::DescribeConfigsResourceResult;
use flowstone_wire::messages::incremental_alter_configs_request::{
    AlterConfigsResource, AlterableConfig,
};
use flowstone_wire::messages::{
    DescribeConfigsRequest, IncrementalAlterConfigsRequest, IncrementalAlterConfigsResponse,
};
use flowstone_wire::{ErrorCode, string};
use serde_json::{Value, json};

use super::key_value;
use crate::client::{Cluster, until};
use crate::failure::{Failure, check};
use crate::output::{Table, done};
use crate::{Common, units};

const DESCRIBE_EXAMPLES: &str = "\
Examples:
  flowstone configs describe --topic orders          keys that are set for the topic
  flowstone configs describe --topic orders --all    all keys, and where each value is from
  flowstone configs describe --broker 1              keys that `configs set` changed for the broker
  flowstone configs describe --broker 1 --all        also the keys of its file, and the defaults
  flowstone configs describe --broker 1 --all log.retention.hours
  flowstone configs describe --brokers               keys that are set for all brokers";
const SET_EXAMPLES: &str = "\
Examples:
  flowstone configs set --topic orders retention.ms=7d retention.bytes=50GiB compression.type=zstd
  flowstone configs set --brokers log.retention.ms=604800000
  flowstone configs set --topic orders segment.bytes=1 --validate-only

A key that ends in .ms takes ms, s, m, h and d. A key that ends in .bytes takes kB, MB, GB, TB, KiB, MiB, GiB and TiB.";
const DELETE_EXAMPLES: &str = "\
Examples:
  flowstone configs delete --topic orders retention.ms

The broker's value or the default applies again.";

/// `flowstone configs`.
#[derive(Subcommand, Debug)]
pub enum Configs {
    /// Show configs
    #[command(after_help = DESCRIBE_EXAMPLES)]
    Describe {
        #[command(flatten)]
        resource: Resource,
        /// Only these keys
        keys: Vec<String>,
        /// Also show defaults, and the keys of a broker's file
        #[arg(short, long)]
        all: bool,
        /// Also show what each key is for
        #[arg(long)]
        documentation: bool,
    },
    /// Set configs
    #[command(after_help = SET_EXAMPLES)]
    Set {
        #[command(flatten)]
        resource: Resource,
        /// Keys with their new values
        #[arg(required = true, value_name = "KEY=VALUE", value_parser = key_value)]
        configs: Vec<(String, String)>,
        /// Check the request, change nothing
        #[arg(long)]
        validate_only: bool,
    },
    /// Remove keys that were set
    #[command(after_help = DELETE_EXAMPLES)]
    Delete {
        #[command(flatten)]
        resource: Resource,
        /// The keys
        #[arg(required = true, value_name = "KEY")]
        keys: Vec<String>,
        /// Check the request, change nothing
        #[arg(long)]
        validate_only: bool,
    },
}

/// Whose configs.
#[derive(Args, Debug)]
#[group(required = true, multiple = false)]
pub struct Resource {
    /// Of a topic
    #[arg(short, long)]
    topic: Option<String>,
    /// Of one broker, by its node id
    #[arg(long, value_name = "ID")]
    broker: Option<i32>,
    /// Of all brokers: for keys that are not set for a single broker
    #[arg(long)]
    brokers: bool,
    /// Of a group
    #[arg(short, long)]
    group: Option<String>,
}

/// The kinds of resources that have configs; the numbers are Kafka's.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[repr(i8)]
pub enum ResourceKind {
    /// A topic.
    Topic = 2,
    /// A broker, or all of them where the name is empty.
    Broker = 4,
    /// A group.
    Group = 32,
}

/// `config_source` of what was set for a topic.
const SOURCE_TOPIC: i8 = 1;
/// `config_source` of what was set for one broker, dynamically.
const SOURCE_BROKER: i8 = 2;
/// Kafka's names of `config_source`, by number.
const SOURCES: [&str; 9] = [
    "unknown",
    "topic",
    "broker",
    "all brokers",
    "file",
    "default",
    "broker logger",
    "client metrics",
    "group",
];
const OPERATION_SET: i8 = 0;
const OPERATION_DELETE: i8 = 1;

impl Resource {
    fn kind_and_name(&self) -> (ResourceKind, String) {
        match self {
            Self { topic: Some(topic), .. } => (ResourceKind::Topic, topic.clone()),
            Self { broker: Some(id), .. } => (ResourceKind::Broker, id.to_string()),
            Self { group: Some(group), .. } => (ResourceKind::Group, group.clone()),
            Self { .. } => (ResourceKind::Broker, String::new()), // --brokers: clap requires one.
        }
    }
}

impl Configs {
    /// Does it.
    pub fn run(self, common: &Common) -> anyhow::Result<()> {
        let mut cluster = common.connect()?;
        match self {
            Self::Describe { resource, keys, all, documentation } => {
                let (kind, name) = resource.kind_and_name();
                let keys = (!keys.is_empty()).then_some(&*keys);
                let configs = describe(&mut cluster, kind, &name, keys, documentation)?;
                let source =
                    if all || keys.is_some() { None } else { Some(own_source(kind, &name)) };
                let is_shown = |config: &DescribeConfigsResourceResult| {
                    source.is_none_or(|source| config.config_source == source)
                };
                let shown: Vec<_> = configs.into_iter().filter(is_shown).collect();
                if shown.is_empty() && source == Some(SOURCE_BROKER) {
                    eprintln!(
                        "Nothing is set dynamically for broker {name}. --all shows the keys of its file and the defaults."
                    );
                }
                print(common, &shown, documentation)
            }
            Self::Set { resource, configs, validate_only } => {
                let plain = |(key, value): (String, String)| {
                    let value = without_unit(&key, &value).unwrap_or(value);
                    (key, Some(value))
                };
                let configs = configs.into_iter().map(plain).collect();
                alter(common, &mut cluster, &resource, configs, validate_only)
            }
            Self::Delete { resource, keys, validate_only } => {
                let configs = keys.into_iter().map(|key| (key, None)).collect();
                alter(common, &mut cluster, &resource, configs, validate_only)
            }
        }
    }
}

fn print(
    common: &Common,
    configs: &[DescribeConfigsResourceResult],
    documentation: bool,
) -> anyhow::Result<()> {
    let value = |config: &DescribeConfigsResourceResult| match &config.value {
        _ if config.is_sensitive => json!("(secret)"),
        value => json!(value.as_deref()),
    };
    if documentation {
        let mut table = Table::new(&["key", "value", "source", "documentation"]);
        for config in configs {
            let doc = config.documentation.as_deref();
            table.push([json!(&*config.name), value(config), json!(source(config)), json!(doc)]);
        }
        return Ok(table.print(common.json)?);
    }
    let mut table = Table::new(&["key", "value", "source", "read_only"]);
    for config in configs {
        let read_only = json!(config.read_only);
        table.push([json!(&*config.name), value(config), json!(source(config)), read_only]);
    }
    Ok(table.print(common.json)?)
}

/// `config_source` of what was set for the resource itself.
const fn own_source(kind: ResourceKind, name: &str) -> i8 {
    match kind {
        ResourceKind::Topic => SOURCE_TOPIC,
        ResourceKind::Broker if name.is_empty() => 3,
        ResourceKind::Broker => SOURCE_BROKER,
        ResourceKind::Group => 8,
    }
}

/// What is set for a resource: keys and values.
pub fn set_values(
    cluster: &mut Cluster,
    kind: ResourceKind,
    name: &str,
) -> Result<Vec<(String, String)>, Failure> {
    let configs = describe(cluster, kind, name, None, false)?;
    let own = configs.into_iter().filter(|config| config.config_source == own_source(kind, name));
    Ok(own
        .map(|config| (config.name.to_string(), config.value.as_deref().unwrap_or("").to_owned()))
        .collect())
}

/// Some keys of many topics, with defaults. A topic that was deleted meanwhile is left out.
pub fn of_topics(
    cluster: &mut Cluster,
    topics: &[String],
    keys: &[&str],
) -> Result<BTreeMap<String, BTreeMap<String, String>>, Failure> {
    of_topics_on(cluster, None, topics, keys)
}

/// The same with the defaults of one broker, or of any.
pub fn of_topics_on(
    cluster: &mut Cluster,
    broker: Option<i32>,
    topics: &[String],
    keys: &[&str],
) -> Result<BTreeMap<String, BTreeMap<String, String>>, Failure> {
    const TOPICS_AT_ONCE: usize = 1_000;
    let resource = DescribeConfigsResource::default()
        .with_resource_type(ResourceKind::Topic as i8)
        .with_configuration_keys(Some(keys.iter().copied().map(string).collect()));
    let mut all = BTreeMap::new();
    for some in topics.chunks(TOPICS_AT_ONCE) {
        let wanted = some.iter().map(|name| resource.clone().with_resource_name(string(name)));
        let request = DescribeConfigsRequest::default().with_resources(wanted.collect());
        let response = match broker {
            Some(broker) => cluster.call(broker, |_| request)?,
            None => cluster.call_any(|_| request)?,
        };
        for result in response.results {
            if result.error_code == ErrorCode::UnknownTopicOrPartition as i16 {
                continue;
            }
            let name = result.resource_name.to_string();
            check(
                || format!("configs of {name}"),
                result.error_code,
                result.error_message.as_deref(),
            )?;
            let values = result.configs.into_iter();
            all.insert(
                name,
                values
                    .filter_map(|it| Some((it.name.to_string(), it.value?.to_string())))
                    .collect(),
            );
        }
    }
    Ok(all)
}

/// The configs of a resource: these keys, or all.
pub fn describe(
    cluster: &mut Cluster,
    kind: ResourceKind,
    name: &str,
    keys: Option<&[String]>,
    documentation: bool,
) -> Result<Vec<DescribeConfigsResourceResult>, Failure> {
    let resource = DescribeConfigsResource::default()
        .with_resource_type(kind as i8)
        .with_resource_name(string(name))
        .with_configuration_keys(keys.map(|keys| keys.iter().map(string).collect()));
    let build = |version| {
        let request = DescribeConfigsRequest::default().with_resources(vec![resource]);
        if version >= 3 { request.with_include_documentation(documentation) } else { request }
    };
    let response = match owner(kind, name) {
        Some(id) if cluster.is_controller_listener()? => {
            let address = cluster.controllers()?.addresses.remove(&id).ok_or_else(|| {
                Failure::Usage(format!(
                    "node {id} is not a registered controller; to ask a broker, name a broker listener with -b"
                ))
            })?;
            cluster.call_at(&address, build)?
        }
        Some(broker) => cluster.call(broker, build)?, // Only a broker itself knows its file.
        None => cluster.call_any(build)?,
    };
    let mut all = Vec::new();
    for result in response.results {
        let what = || describe_name(kind, name);
        check(what, result.error_code, result.error_message.as_deref())?;
        all.extend(result.configs);
    }
    all.sort_by(|a, b| a.name.cmp(&b.name));
    Ok(all)
}

fn alter(
    common: &Common,
    cluster: &mut Cluster,
    resource: &Resource,
    configs: Vec<(String, Option<String>)>,
    validate_only: bool,
) -> anyhow::Result<()> {
    let (kind, name) = resource.kind_and_name();
    let answer: serde_json::Map<String, Value> =
        configs.iter().map(|(key, value)| (key.clone(), json!(value))).collect();
    // The change is tried anyway, and its error says more.
    let before = describe(cluster, kind, &name, None, false).ok();
    let effects = configs.iter().map(|(key, value)| {
        let Some(before) = &before else { return (true, String::new()) };
        let old = before.iter().find(|config| &*config.name == key);
        let (changes, text) = effect(old, own_source(kind, &name), value.as_deref());
        (changes, format!("{key}: {text}\n"))
    });
    let (changes, lines): (Vec<bool>, String) = effects.unzip();
    change(cluster, kind, &name, configs, validate_only)?;
    let verb = if validate_only { "could be changed" } else { "changed" };
    let count = changes.into_iter().filter(|changes| *changes).count();
    let line = format!("{lines}{}: {count} {verb}", describe_name(kind, &name));
    let answer = json!({ "resource": describe_name(kind, &name), "validate_only": validate_only, "configs": answer });
    Ok(done(common.json, &answer, line)?)
}

/// Whether it changes a key to set it to `new`, or to delete it, and the words for that. A secret is not shown.
fn effect(
    old: Option<&DescribeConfigsResourceResult>,
    own_source: i8,
    new: Option<&str>,
) -> (bool, String) {
    let is_set = old.is_some_and(|old| old.config_source == own_source);
    // A key that the broker does not describe may be a secret too.
    let old =
        old.filter(|old| !old.is_sensitive).map(|old| old.value.as_deref().unwrap_or("(none)"));
    match (old, new) {
        // A node does not describe an invalid value.
        (_, None) if !is_set && own_source == SOURCE_BROKER => {
            (false, "was not set, or its value was ignored".to_owned())
        }
        (_, None) if !is_set => (false, "was not set".to_owned()),
        (None, None) => (true, "deleted".to_owned()),
        (Some(old), None) => (true, format!("deleted, was {old}")),
        (None, Some(_)) => (true, "set".to_owned()),
        (Some(old), Some(new)) if is_set && old == new => (false, format!("stays {old}")),
        (Some(old), Some(new)) => (true, format!("{old} -> {new}")),
    }
}

/// The number for a time or a size with a unit, such as `7d` for `retention.ms`.
fn without_unit(key: &str, value: &str) -> Option<String> {
    match key.rsplit('.').next().filter(|_| value.ends_with(char::is_alphabetic))? {
        "ms" => Some(units::duration(value).ok()?.as_millis().to_string()),
        "bytes" => Some(units::bytes(value).ok()?.to_string()),
        _ => None,
    }
}

/// Sets the keys that have a value, and deletes the others.
pub fn change(
    cluster: &mut Cluster,
    kind: ResourceKind,
    name: &str,
    configs: Vec<(String, Option<String>)>,
    validate_only: bool,
) -> Result<(), Failure> {
    change_via(cluster, owner(kind, name), kind, name, configs, validate_only)
}

/// The same, with the request sent to this broker, or to any.
pub fn change_via(
    cluster: &mut Cluster,
    broker: Option<i32>,
    kind: ResourceKind,
    name: &str,
    configs: Vec<(String, Option<String>)>,
    validate_only: bool,
) -> Result<(), Failure> {
    let configs = configs.into_iter().map(|(key, value)| {
        let operation = if value.is_some() { OPERATION_SET } else { OPERATION_DELETE };
        AlterableConfig::default()
            .with_name(string(key))
            .with_config_operation(operation)
            .with_value(value.map(string))
    });
    let wanted = AlterConfigsResource::default()
        .with_resource_type(kind as i8)
        .with_resource_name(string(name))
        .with_configs(configs.collect());
    let request = IncrementalAlterConfigsRequest::default()
        .with_resources(vec![wanted])
        .with_validate_only(validate_only);
    let what = || describe_name(kind, name);
    let outcome = |response: IncrementalAlterConfigsResponse| {
        let mut results = response.responses.iter();
        results.try_for_each(|it| check(what, it.error_code, it.error_message.as_deref()))
    };
    if !cluster.is_controller_listener()? {
        return outcome(match broker {
            Some(broker) => cluster.call(broker, |_| request)?,
            None => cluster.call_any(|_| request)?,
        });
    }
    // Only a controller itself can check its keystore and truststore. It does so also if it is not active.
    if let Some(id) = owner(kind, name)
        && let Some(address) =
            cluster.controllers().ok().and_then(|mut it| it.addresses.remove(&id))
    {
        match cluster.call_at(&address, |_| request.clone().with_validate_only(true)).map(outcome) {
            Ok(Err(refused)) if !refused.is(ErrorCode::NotController) => return Err(refused),
            Ok(_) => {}
            // The change may be the one that lets the controller start again.
            Err(why) => eprintln!("flowstone: controller {id} has not checked the change: {why}"),
        }
    }
    // The active controller takes the changes of every node (KIP-919). Kafka's other controllers do not forward them.
    match outcome(cluster.call_any(|_| request.clone())?) {
        Err(refused) if refused.is(ErrorCode::NotController) => {}
        done => return done,
    }
    until(cluster.timeout, || {
        let controllers = cluster.controllers()?;
        let Some(active) = controllers.addresses.get(&controllers.active) else {
            return check(what, ErrorCode::NotController as i16, Some("no controller is active"));
        };
        outcome(cluster.call_at(active, |_| request.clone())?)
    })
}

/// The broker that must be asked.
fn owner(kind: ResourceKind, name: &str) -> Option<i32> {
    if kind == ResourceKind::Broker { name.parse().ok() } else { None }
}

/// Where the value of a config comes from.
pub fn source(config: &DescribeConfigsResourceResult) -> &'static str {
    SOURCES.get(config.config_source as usize).copied().unwrap_or("unknown")
}

fn describe_name(kind: ResourceKind, name: &str) -> String {
    match kind {
        ResourceKind::Topic => format!("configs of topic {name}"),
        ResourceKind::Broker if name.is_empty() => "configs of all brokers".to_owned(),
        ResourceKind::Broker => format!("configs of broker {name}"),
        ResourceKind::Group => format!("configs of group {name}"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn times_and_sizes_take_units() {
        let plain = |key, value| without_unit(key, value).unwrap_or_else(|| value.to_owned());
        assert_eq!(plain("retention.ms", "7d"), "604800000");
        assert_eq!(plain("retention.bytes", "1GiB"), "1073741824");
        for (key, value) in
            [("retention.ms", "7"), ("retention.ms", "-1"), ("a.ms", "7GB"), ("a.type", "7d")]
        {
            assert_eq!(plain(key, value), value);
        }
    }

    #[test]
    fn a_change_shows_the_old_value_but_no_secret() {
        let set = DescribeConfigsResourceResult::default().with_config_source(SOURCE_TOPIC);
        let set = set.with_value(Some(string("5")));
        let default = set.clone().with_config_source(5);
        let secret = set.clone().with_is_sensitive(true);
        for (old, new, changes, text) in [
            (Some(&set), Some("7"), true, "5 -> 7"),
            (Some(&set), Some("5"), false, "stays 5"),
            (Some(&set), None, true, "deleted, was 5"),
            (Some(&default), None, false, "was not set"),
            (None, None, false, "was not set"),
            (Some(&secret), Some("7"), true, "set"),
            (None, Some("7"), true, "set"),
        ] {
            assert_eq!(effect(old, SOURCE_TOPIC, new), (changes, text.to_owned()));
        }
        let (_, text) = effect(Some(&default), SOURCE_BROKER, None);
        assert_eq!(text, "was not set, or its value was ignored");
    }
}
