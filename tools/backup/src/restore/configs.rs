//! The configs of a restored topic, from the source's effective values and the target's defaults.

use flowstone_audit::utc;
use flowstone_client::TopicConfigs;
use flowstone_client::topic_configs::{Fitted, fit};
use flowstone_types::Timestamp;

use crate::{Configs, Entry, Topic};

/// Configs that describe the source's brokers or its mirror, not the topic.
const NOT_RESTORED: [&str; 3] = [
    "flowstone.mirror.",
    "leader.replication.throttled.replicas",
    "follower.replication.throttled.replicas",
];

/// Defaults that depend on a cluster's brokers and disks. The target keeps its own.
const OF_THE_CLUSTER: [&str; 9] = [
    "file.delete.delay.ms",
    "flowstone.",
    "flush.",
    "internal.",
    "local.retention.",
    "min.insync.replicas",
    "preallocate",
    "remote.",
    "unclean.leader.election.enable",
];

/// The configs to create a topic with, and a sentence for each difference. `target` has the target's defaults. An override
/// with an empty value selects the target's default.
pub fn restored_configs(topic: &Topic, target: &Configs, overrides: &Configs, now: i64) -> Fitted {
    let is_in = |prefixes: &[&str], key: &str| prefixes.iter().any(|it| key.starts_with(it));
    let is_restored = |key: &str| !is_in(&NOT_RESTORED, key) && !overrides.contains_key(key);
    let mut wanted = topic.configs.clone();
    let mut warnings = Vec::new();
    wanted.retain(|key, _| is_restored(key));
    for (key, value) in source_defaults(topic) {
        let Some(default) = target.get(&key).filter(|it| **it != value && is_restored(&key)) else {
            continue;
        };
        if is_in(&OF_THE_CLUSTER, &key) {
            warnings.push(format!(
                "{key}={default} is this cluster's default. The source's was {value}"
            ));
        } else {
            warnings.push(format!(
                "{key}={value} is set, which was the source's default. This cluster's is {default}"
            ));
            wanted.insert(key, value);
        }
    }
    if topic.lacks_configs {
        warnings.push("the backup lacks the topic's configs, which it could not read from the source. The topic has the cluster's defaults and --config".to_owned());
    } else if topic.defaults.is_empty() {
        warnings.push("an older build wrote this backup without the source's defaults, such as its retention. Check the topic's configs".to_owned());
    }
    let Fitted { mut configs, warnings: unfit } = fit(&wanted, target);
    configs.extend(overrides.clone().into_iter().filter(|(_, value)| !value.is_empty()));
    let effective = target.clone().into_iter().chain(configs.clone()).collect();
    let raised = raised_limits(topic, &effective, overrides, now);
    configs.extend(raised.configs);
    Fitted { configs, warnings: [warnings, unfit, raised.warnings].concat() }
}

/// The configs to set, so that a topic with the `present` configs is like the backup's topic again.
pub(super) fn lacking_configs(topic: &Topic, present: &TopicConfigs) -> Configs {
    let mut wanted = topic.defaults.clone();
    wanted.retain(|key, value| present.effective.get(key).is_some_and(|it| it != value));
    wanted.extend(topic.configs.clone());
    wanted.retain(|key, value| present.own.get(key) != Some(value));
    wanted.retain(|key, _| !NOT_RESTORED.iter().any(|it| key.starts_with(it)));
    wanted
}

/// The operator's overrides, and the policy of the time `until` if the topic has become a compacted one since.
pub fn overrides_at(topic: &Topic, overrides: &Configs, until: Option<i64>) -> Fitted {
    const KEY: &str = "cleanup.policy";
    let mut fitted = Fitted { configs: overrides.clone(), warnings: Vec::new() };
    if let Some(since) = topic.compacted_since.filter(|_| !overrides.contains_key(KEY)) {
        let seen =
            format!("the backup has seen the topic compacted only since {}", utc(Timestamp(since)));
        if until.is_some_and(|it| it < since) {
            fitted.configs.insert(KEY.to_owned(), "delete".to_owned());
            fitted.warnings.push(format!("{KEY}=delete is set, because {seen}"));
        } else {
            fitted.warnings.push(format!(
                "{seen}. To keep all older records, restore it with --config {KEY}=delete"
            ));
        }
    }
    fitted
}

/// A manifest without the defaults still tells whether the topic was compacted.
fn source_defaults(topic: &Topic) -> Configs {
    let mut defaults = topic.defaults.clone();
    if defaults.is_empty() && !topic.lacks_configs {
        let compaction = topic.compactions.iter().find(|it| it.until.is_none());
        let policy = if compaction.is_some() { "compact" } else { "delete" };
        defaults.insert("cleanup.policy".to_owned(), policy.to_owned());
        defaults.extend(
            compaction
                .map(|it| ("delete.retention.ms".to_owned(), it.delete_retention_ms.to_string())),
        );
    }
    defaults.retain(|key, _| !topic.configs.contains_key(key));
    defaults
}

/// The configs to change, so that the target takes every batch and its retention does not delete restored records at once.
/// `effective` has the values of the new topic, with the target's defaults.
pub fn raised_limits(topic: &Topic, effective: &Configs, overrides: &Configs, now: i64) -> Fitted {
    let sums: Vec<Entry> =
        topic.partitions.iter().filter_map(|it| Entry::sum(&it.entries)).collect();
    let age =
        sums.iter().filter_map(|sum| sum.oldest).min().map(|oldest| now.saturating_sub(oldest));
    let bytes = sums.iter().map(|sum| sum.bytes as i64).max();
    let deletes = effective.get("cleanup.policy").is_none_or(|policy| policy.contains("delete"));
    let batch_bytes = topic.batch_bytes_max as i64;
    let limits = [
        ("retention.ms", age.filter(|_| deletes), -1),
        ("retention.bytes", bytes.filter(|_| deletes), -1),
        ("max.message.bytes", Some(batch_bytes), batch_bytes),
        ("segment.bytes", Some(batch_bytes), batch_bytes),
    ];
    let mut raised = Fitted::default();
    for (key, needed, value) in limits {
        let limit = effective.get(key).and_then(|value| value.trim().parse::<i64>().ok());
        if let Some((limit, needed)) = limit.zip(needed)
            && (0..needed).contains(&limit)
            && !overrides.contains_key(key)
        {
            raised.configs.insert(key.to_owned(), value.to_string());
            raised.warnings.push(format!(
                "{key}={value} is set instead of {limit}, which would not keep all restored records. `flowstone configs set --topic TOPIC {key}={limit}` sets the limit again"
            ));
        }
    }
    raised
}
