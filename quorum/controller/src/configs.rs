//! Changes configs of topics, brokers, all brokers, groups, and subscriptions to client metrics.
//!
//! The changes of one resource take effect together or not at all. Each resource gets its own answer.

use crate::batch::{check_batch, refuse_all};
use crate::error::{ApiError, ErrorKind};
use crate::min_isr::{check_min_isr, clear_elr_for_config_change};
use crate::mirror::check_mirror;
use crate::registry::check_owner;
use crate::state_keys::is_state_key;
use crate::tiered::check_tiering;
use crate::topic_rules::check_rules;
use crate::undelete::check_undelete_time;
use crate::{Decision, repeated};
use alloc::collections::{BTreeMap, BTreeSet};
use alloc::format;
use alloc::string::{String, ToString};
use alloc::vec::Vec;
use flowstone_config::{
    CleanupPolicy, Config, Kind, TopicRules, Value, client_metrics_key, group_key, is_list,
    server_key, topic_key,
};
use flowstone_metadata::records::ConfigRecord;
use flowstone_metadata::{ConfigResource, Image, MetadataRecord, ResourceKind, features};
use flowstone_types::{NodeId, is_compacted_internal_topic, is_internal_topic, valid_topic_name};

/// The type of a config change.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum ConfigOp {
    /// Sets the value.
    Set,
    /// Restores the default.
    Delete,
    /// Appends values to a list.
    Append,
    /// Removes values from a list.
    Subtract,
}

/// A change of one config.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ConfigChange {
    /// The key.
    pub key: String,
    /// The type of the change.
    pub op: ConfigOp,
    /// The value. It is ignored for [`ConfigOp::Delete`].
    pub value: Option<String>,
}

/// The new configs of a resource, which replace all others. Null values are refused.
pub type NewConfigs = Vec<(String, Option<String>)>;

/// The sender of a request. It determines what is left to check in the configs of brokers.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Sender {
    /// A client of this node, which is a broker too. Values are checked against the node's configuration.
    OwnClient,
    /// Another broker, which has checked the values against its own configuration.
    Broker,
    /// A client that is connected to the controller itself (KIP-919).
    Client,
}

type Answers = Vec<(ConfigResource, Result<(), ApiError>)>;

/// Maximum length of a value in Kafka.
const VALUE_BYTES_MAX: usize = i16::MAX as usize;

/// Makes changes to configs (IncrementalAlterConfigs).
pub fn alter_configs(
    image: &Image,
    requests: &[(ConfigResource, Vec<ConfigChange>)],
    validate_only: bool,
    config: &Config,
    sender: Sender,
) -> Decision<Answers> {
    alter(image, requests, validate_only, (config, sender), |resource, changes| {
        check_changes(
            changes.iter().map(|c| (&c.key, c.op != ConfigOp::Delete && c.value.is_none())),
        )?;
        changes
            .iter()
            .map(|change| Ok((change.key.clone(), changed(image, resource, change)?)))
            .collect()
    })
}

/// Replaces all configs of a resource (AlterConfigs, deprecated by KIP-339). Flowstone's own state stays, unless the
/// request gives it a value.
pub fn replace_configs(
    image: &Image,
    requests: &[(ConfigResource, NewConfigs)],
    validate_only: bool,
    config: &Config,
    sender: Sender,
) -> Decision<Answers> {
    alter(image, requests, validate_only, (config, sender), |resource, configs| {
        check_changes(configs.iter().map(|(key, value)| (key, value.is_none())))?;
        let mut after: BTreeMap<String, Option<String>> = configs.iter().cloned().collect();
        for key in image.configs.get(resource).iter().flat_map(|configs| configs.keys()) {
            if !is_state_key(key) {
                after.entry(key.clone()).or_insert(None);
            }
        }
        Ok(after)
    })
}

/// The common part of both. `wish` returns the new values of the keys in a request.
fn alter<C>(
    image: &Image,
    requests: &[(ConfigResource, C)],
    validate_only: bool,
    (config, sender): (&Config, Sender),
    wish: impl Fn(&ConfigResource, &C) -> Result<BTreeMap<String, Option<String>>, ApiError>,
) -> Decision<Answers> {
    let mut records = Vec::new();
    let mut answers = Vec::with_capacity(requests.len());
    let twice = repeated(requests.iter().map(|(resource, _)| resource));
    let rules = (config, &config.topic_rules(), sender);
    for (resource, changes) in requests {
        let answer = if twice.contains(resource) {
            Err(ApiError::new(ErrorKind::InvalidRequest, "Each resource must appear at most once."))
        } else {
            wish(resource, changes)
                .and_then(|wish| alter_one(image, resource, wish, rules, &mut records))
        };
        answers.push((resource.clone(), answer));
    }
    records.extend(clear_elr_for_config_change(image, &records));
    if let Err(too_large) = check_batch(image, &records) {
        refuse_all(&mut records, answers.iter_mut().map(|(_, answer)| answer), &too_large);
    }
    if validate_only {
        records.clear();
    }
    Decision::atomic(records, answers)
}

fn check_changes<'a>(changes: impl Iterator<Item = (&'a String, bool)>) -> Result<(), ApiError> {
    let invalid = |message: String| Err(ApiError::new(ErrorKind::InvalidRequest, message));
    let mut keys = BTreeSet::new();
    let mut null = Vec::new();
    for (key, is_null) in changes {
        if !keys.insert(key) {
            return invalid("Error due to duplicate config keys".into());
        }
        if is_null {
            null.push(key.as_str());
        }
    }
    if null.is_empty() {
        return Ok(());
    }
    invalid(format!("Null value not supported for : {}", null.join(", ")))
}

/// The new value after a change. `None` for the default.
fn changed(
    image: &Image,
    resource: &ConfigResource,
    change: &ConfigChange,
) -> Result<Option<String>, ApiError> {
    let ConfigChange { key, op, value } = change;
    let value = value.as_deref().unwrap_or_default();
    let verb = match op {
        ConfigOp::Set => return Ok(Some(value.to_string())),
        ConfigOp::Delete => return Ok(None),
        ConfigOp::Append => "APPEND",
        ConfigOp::Subtract => "SUBTRACT",
    };
    if !is_list(key) {
        let message = format!("Can't {verb} to key {key} because its type is not LIST.");
        return Err(ApiError::new(ErrorKind::InvalidConfig, message));
    }
    let set = image.config(resource, key).map(ToString::to_string);
    let before = set.or_else(|| default_of(resource.kind, key)).unwrap_or_default();
    let mut parts: Vec<&str> = before.split(',').filter(|part| !part.is_empty()).collect();
    for part in value.split(',') {
        let at = parts.iter().position(|known| *known == part);
        match (op, at) {
            (ConfigOp::Append, None) => parts.push(part),
            (ConfigOp::Subtract, Some(at)) => {
                parts.remove(at);
            }
            _ => {}
        }
    }
    Ok(Some(parts.join(",")))
}

/// Appends the records of one resource. After an error, appends none.
fn alter_one(
    image: &Image,
    resource: &ConfigResource,
    wish: BTreeMap<String, Option<String>>,
    (config, rules, sender): (&Config, &TopicRules, Sender),
    records: &mut Vec<MetadataRecord>,
) -> Result<(), ApiError> {
    check_resource(image, resource)?;
    let before = image.configs.get(resource).map(|configs| &**configs);
    let mut after = before.cloned().unwrap_or_default();
    // Kafka has removed some configs. An old value stays stored, but must not prevent other changes.
    after.retain(|key, _| is_known(resource.kind, key));
    let mut changes = Vec::new();
    let asked: BTreeSet<String> = wish.keys().cloned().collect();
    for (key, value) in wish {
        let same = before.and_then(|configs| configs.get(&key)) == value.as_ref();
        check_min_isr(image, resource, &key, value.as_deref())?;
        if !same && resource.kind == ResourceKind::Topic {
            check_internal_policy(&resource.name, &key, value.as_deref())?;
            check_mirror(image, resource, &key, value.as_deref())?;
        }
        check_cordoned(image, resource, &key, value.as_deref(), (config, sender))?;
        if !same {
            check_compaction(image, resource, &key, value.as_deref())?;
            check_dead_letter_topic(image, resource, &key, value.as_deref())?;
            check_undelete_time(image, &key, value.as_deref())?;
        }
        match &value {
            Some(value) => after.insert(key.clone(), value.clone()),
            None => after.remove(&key),
        };
        // KAFKA-14136: brokers also get unchanged values, because they may have to reload the files that these
        // refer to.
        if !same || resource.kind == ResourceKind::Broker {
            let record = ConfigRecord {
                resource_type: resource.kind.number(),
                resource_name: resource.name.clone(),
                name: key,
                value,
                ..ConfigRecord::default()
            };
            changes.push(record.into());
        }
    }
    let refuse = |kind| move |what| ApiError::new(kind, what);
    match resource.kind {
        ResourceKind::Topic => {
            check_topic_configs(image, &resource.name, before, &after, config)?;
            let partitions =
                image.topics.named(&resource.name).map_or(0, |it| it.partition_count());
            check_owner(image, (&resource.name, partitions), &after)?;
            if !rules.is_empty() {
                let [old, new] = [before, Some(&after)].map(|own| config.ruled_configs(own));
                let broken = rules.broken_by_configs(&resource.name, Some(old), new);
                check_rules(&resource.name, broken)?;
            }
        }
        ResourceKind::Broker if sender != Sender::OwnClient => check_sizes(&after)?,
        ResourceKind::Broker => {
            check_sizes(&after)?;
            // KAFKA-13609: for compatibility, an invalid broker config gives INVALID_REQUEST.
            let for_all = resource.name.is_empty();
            let checked = config.check_broker(&after, |key| asked.contains(key), for_all);
            checked.map_err(refuse(ErrorKind::InvalidRequest))?;
        }
        ResourceKind::Group => {
            check_sizes(&after)?;
            config.check_group(&after).map_err(refuse(ErrorKind::InvalidConfig))?;
        }
        ResourceKind::ClientMetrics => {
            check_sizes(&after)?;
            check_client_metrics(&after)?;
        }
    }
    records.append(&mut changes);
    Ok(())
}

/// Refuses a dead-letter topic that brokers would not write, because its records would be lost unnoticed.
fn check_dead_letter_topic(
    image: &Image,
    resource: &ConfigResource,
    key: &str,
    value: Option<&str>,
) -> Result<(), ApiError> {
    let topic = value.unwrap_or_default().trim();
    if resource.kind != ResourceKind::Group
        || key != "errors.deadletterqueue.topic.name"
        || topic.is_empty()
    {
        return Ok(());
    }
    let level = features::SHARE_VERSION_DEAD_LETTERS;
    let message = if topic.starts_with("__") {
        format!("{key}: DLQ topic name must not start with '__'")
    } else if let Some(id) = image.broker_without(features::DEAD_LETTERS) {
        format!(
            "{key}: broker {id} does not support dead-letter topics. Upgrade it, or unregister it if it is gone."
        )
    } else if image.feature(features::SHARE_VERSION) < level {
        format!(
            "{key} needs a higher feature level. Run: flowstone features upgrade share.version={level}"
        )
    } else {
        return Ok(());
    };
    Err(ApiError::new(ErrorKind::InvalidConfig, message))
}

/// Whether the resource can have configs. Groups and subscriptions need not exist yet.
fn check_resource(image: &Image, resource: &ConfigResource) -> Result<(), ApiError> {
    let invalid = |message: &str| Err(ApiError::new(ErrorKind::InvalidRequest, message));
    let name = resource.name.as_str();
    match resource.kind {
        ResourceKind::Topic if name.is_empty() => {
            invalid("Default topic resources are not allowed.")
        }
        ResourceKind::Topic if !valid_topic_name(name) => Err(ErrorKind::InvalidTopic.into()),
        ResourceKind::Topic if image.topics.named(name).is_none() => {
            let message = format!("The topic '{name}' does not exist.");
            Err(ApiError::new(ErrorKind::UnknownTopicOrPartition, message))
        }
        ResourceKind::Group if name.is_empty() => {
            invalid("Default group resources are not allowed.")
        }
        ResourceKind::ClientMetrics if name.is_empty() => {
            invalid("Subscription name can't be empty")
        }
        ResourceKind::Broker if !name.is_empty() => match name.parse() {
            Err(_) => invalid("Unable to parse broker name as a base 10 number."),
            Ok(id) if id < 0 => invalid("Invalid negative broker ID."),
            // Controllers can have configs too, even if they are not brokers (KIP-919).
            Ok(id) if image.brokers.contains_key(&NodeId(id)) => Ok(()),
            Ok(id) if image.controllers.contains_key(&NodeId(id)) => Ok(()),
            Ok(id) => {
                let message = format!("No node with id {id} found.");
                Err(ApiError::new(ErrorKind::BrokerIdNotRegistered, message))
            }
        },
        ResourceKind::Topic
        | ResourceKind::Broker
        | ResourceKind::Group
        | ResourceKind::ClientMetrics => Ok(()),
    }
}

/// Checks a topic's configs when it is created, and when they change.
pub(crate) fn check_topic_configs(
    image: &Image,
    topic: &str,
    before: Option<&BTreeMap<String, String>>,
    configs: &BTreeMap<String, String>,
    config: &Config,
) -> Result<(), ApiError> {
    check_sizes(configs)?;
    config.check_topic(configs).map_err(|what| ApiError::new(ErrorKind::InvalidConfig, what))?;
    check_tiering(image, topic, before, configs, config)
}

/// Whether the brokers can compact what this config wants compacted. Without compaction, a topic with this policy
/// would grow forever. Internal topics are different: a broker without compaction limits their size itself.
pub(crate) fn check_compaction(
    image: &Image,
    resource: &ConfigResource,
    key: &str,
    value: Option<&str>,
) -> Result<(), ApiError> {
    let (of_all, kind) = match (resource.kind, key) {
        (ResourceKind::Topic, "cleanup.policy") if !is_internal_topic(&resource.name) => {
            (true, ErrorKind::InvalidConfig)
        }
        (ResourceKind::Broker, "log.cleanup.policy") => {
            (resource.name.is_empty(), ErrorKind::InvalidRequest)
        }
        _ => return Ok(()),
    };
    if !value.and_then(CleanupPolicy::parse).is_some_and(|policy| policy.compact) {
        return Ok(());
    }
    let concerned = |id: &NodeId| of_all || *resource == ConfigResource::broker(*id);
    let mut brokers = image.brokers.iter().filter(|(id, _)| concerned(id));
    match brokers.find(|(_, broker)| !features::compacts_logs(&broker.features)) {
        Some((id, _)) => {
            let message = format!(
                "{key} cannot be compact while broker {id} does not compact logs. Upgrade that broker, or unregister it if it is gone."
            );
            Err(ApiError::new(kind, message))
        }
        None => Ok(()),
    }
}

/// Internal topics must not lose records by age or size, because offsets that a quiet group committed long ago
/// are still valid. The share coordinator is different: it prunes its topic, which has the policy `delete` without a
/// retention limit.
pub(crate) fn check_internal_policy(
    topic: &str,
    key: &str,
    value: Option<&str>,
) -> Result<(), ApiError> {
    let deletes = || value.and_then(CleanupPolicy::parse).is_some_and(|policy| policy.delete);
    if key != "cleanup.policy" || !is_compacted_internal_topic(topic) || !deletes() {
        return Ok(());
    }
    let message = format!(
        "cleanup.policy of {topic} must be compact: delete would remove state that is still needed, such as committed offsets."
    );
    Err(ApiError::new(ErrorKind::InvalidConfig, message))
}

/// KIP-1066: with an older metadata version, brokers cannot report cordoned directories, so the config would
/// have no effect. Only a broker knows its directories, so a client of the controller can only shorten the list.
fn check_cordoned(
    image: &Image,
    resource: &ConfigResource,
    key: &str,
    value: Option<&str>,
    (config, sender): (&Config, Sender),
) -> Result<(), ApiError> {
    if resource.kind != ResourceKind::Broker || key != "cordoned.log.dirs" {
        return Ok(());
    }
    let refuse = |message| Err(ApiError::new(ErrorKind::InvalidConfig, message));
    let version = image.metadata_version();
    if !version.has_cordoned_directories() {
        return refuse(format!(
            "{key} cannot be set at metadata.version {version}: it needs 4.3-IV0."
        ));
    }
    let known: Vec<&str> = directories(image.config(resource, key)).collect();
    if directories(value).all(|directory| known.contains(&directory)) {
        return Ok(());
    }
    match sender {
        Sender::Broker => Ok(()),
        Sender::Client => refuse(format!(
            "When updating {key} via controllers, the new value must be a subset of the current configuration value."
        )),
        Sender::OwnClient if directories(value).eq(["*"]) => Ok(()),
        Sender::OwnClient => {
            let is_own = |directory: &&str| config.data_dirs.iter().any(|own| own == directory);
            let Some(other) = directories(value).find(|it| !is_own(it)) else { return Ok(()) };
            let own = config.data_dirs.join(",");
            refuse(format!(
                "Invalid entry in {key}: {other}. Use entries of log.dirs ({own}), or * alone."
            ))
        }
    }
}

fn directories(list: Option<&str>) -> impl Iterator<Item = &str> {
    let list = list.unwrap_or_default().split(',').map(str::trim);
    list.filter(|directory| !directory.is_empty())
}

/// Does what ClientMetricsConfigs.validate does (KIP-714), with the same error codes.
fn check_client_metrics(configs: &BTreeMap<String, String>) -> Result<(), ApiError> {
    for (name, text) in configs {
        let key = client_metrics_key(name).ok_or_else(|| {
            let message = format!("Unknown client metrics configuration: {name}");
            ApiError::new(ErrorKind::InvalidRequest, message)
        })?;
        let out_of_range = key.kind == Kind::Int && text.trim().parse::<i32>().is_ok();
        let kind = if out_of_range { ErrorKind::InvalidRequest } else { ErrorKind::InvalidConfig };
        key.check(text).map_err(|what| ApiError::new(kind, what))?;
    }
    Ok(())
}

fn is_known(kind: ResourceKind, key: &str) -> bool {
    match kind {
        ResourceKind::Topic => topic_key(key).is_some(),
        ResourceKind::Group => group_key(key).is_some(),
        ResourceKind::ClientMetrics => client_metrics_key(key).is_some(),
        ResourceKind::Broker => true, // Plugins have their own keys.
    }
}

/// The default value of a key. New values are appended to it if none is set.
fn default_of(kind: ResourceKind, key: &str) -> Option<String> {
    let key = match kind {
        ResourceKind::Topic => topic_key(key),
        ResourceKind::Broker => server_key(key),
        ResourceKind::Group => group_key(key),
        ResourceKind::ClientMetrics => client_metrics_key(key),
    };
    key?.default.text().map(ToString::to_string)
}

fn check_sizes(configs: &BTreeMap<String, String>) -> Result<(), ApiError> {
    if configs.values().any(|value| value.len() > VALUE_BYTES_MAX) {
        let message = format!(
            "The configuration value cannot be added because it exceeds the maximum value size of {VALUE_BYTES_MAX} bytes."
        );
        return Err(ApiError::new(ErrorKind::InvalidConfig, message));
    }
    Ok(())
}
