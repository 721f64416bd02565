//! The cluster's rules for topics, which take the place of Kafka's Java policies.
//!
//! The controller refuses what breaks a rule, and `flowstone doctor` lists the topics that break one. Both ask here.
//!
//! Invariant: a change is refused only if it takes a topic further from a rule. So a topic that is older than a rule keeps working.

use crate::config::Config;
use crate::keys::server_key;
use crate::layers::Overrides;
use crate::value::{CleanupPolicy, Durability, MirrorState, Value, whole_match};
use alloc::format;
use alloc::string::{String, ToString};
use alloc::vec::Vec;
use core::fmt;
use flowstone_types::{SCHEMAS_TOPIC, is_internal_topic};
use regex::Regex;

const PREFIX: &str = "flowstone.topic.rule.";
const REPLICAS: &str = "flowstone.topic.rule.min.replicas";
const INSYNC_REPLICAS: &str = "flowstone.topic.rule.min.insync.replicas";
const PARTITIONS: &str = "flowstone.topic.rule.max.partitions";
const RETENTION: &str = "flowstone.topic.rule.max.retention.ms";
const DURABILITY: &str = "flowstone.topic.rule.min.durability";
const NAME: &str = "flowstone.topic.rule.name.pattern";

/// The retention of a topic that never deletes a record.
const FOREVER_MS: i64 = i64::MAX;

/// The rules that are in force. The default has none.
#[derive(Clone, Debug, Default)]
pub struct TopicRules {
    replicas_min: Option<usize>,
    insync_replicas_min: Option<i32>,
    partitions_max: Option<usize>,
    retention_ms_max: Option<i64>,
    durability_min: Option<Durability>,
    /// The pattern as it was set, and compiled.
    names: Option<(String, Regex)>,
}

/// The configs of a topic that the rules depend on, with the defaults for those that it does not set.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct RuledConfigs {
    insync_replicas: Option<i32>,
    /// `None` for a topic that is only compacted.
    retention_ms: Option<i64>,
    durability: Option<Durability>,
    /// Whether a mirror or a restore fills the topic, which must then be like its source.
    is_copy: bool,
}

/// A rule, and how a topic breaks it.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct BrokenRule {
    /// The rule's key.
    pub key: &'static str,
    /// The rule's value.
    pub value: String,
    /// What the topic has, such as `retention.ms=-1`.
    pub found: String,
}

impl Config {
    /// The rules that this node applies as the active controller.
    pub fn topic_rules(&self) -> TopicRules {
        TopicRules::read(|key| self.server_text(key))
    }

    /// This configuration without rules for topics, for a request to which they do not apply.
    #[must_use]
    pub fn without_topic_rules(&self) -> Self {
        let mut config = self.clone();
        let layers = &mut config.layers;
        for layer in [&mut layers.fixed, &mut layers.dynamic_default, &mut layers.dynamic_broker] {
            layer.retain(|key, _| !key.starts_with(PREFIX));
        }
        config
    }

    /// What the rules see of a topic with these own configs.
    pub fn ruled_configs(&self, own: Option<&Overrides>) -> RuledConfigs {
        RuledConfigs::read(|key| self.topic_text(key, own))
    }
}

impl RuledConfigs {
    /// Reads the effective value of each key. A value that is missing breaks no rule.
    pub fn read(text: impl Fn(&'static str) -> Option<String>) -> Self {
        fn parsed<T: Value>(text: Option<&str>) -> Option<T> {
            T::parse(text?.trim())
        }
        let retention_ms = match parsed(text("cleanup.policy").as_deref()) {
            Some(CleanupPolicy { delete: true, .. }) => parsed(text("retention.ms").as_deref())
                .map(|ms| if ms < 0 { FOREVER_MS } else { ms }),
            Some(CleanupPolicy { delete: false, compact: false }) => Some(FOREVER_MS),
            Some(CleanupPolicy { delete: false, compact: true }) | None => None,
        };
        let mirror_state: Option<MirrorState> = parsed(text(MirrorState::KEY).as_deref());
        Self {
            insync_replicas: parsed(text("min.insync.replicas").as_deref()),
            retention_ms,
            durability: parsed(text("flowstone.durability").as_deref()),
            is_copy: mirror_state.is_some_and(|state| !state.is_writable()),
        }
    }
}

impl TopicRules {
    /// Reads the rules from the values of server keys. A value that is not valid sets no rule.
    pub fn read<'a>(text: impl Fn(&'static str) -> Option<&'a str>) -> Self {
        let valid = |name| {
            let key = server_key(name).expect("the table has each rule");
            text(name).filter(|text| key.check(text).is_ok()).map(str::trim)
        };
        Self {
            replicas_min: valid(REPLICAS).and_then(|it| it.parse().ok()),
            insync_replicas_min: valid(INSYNC_REPLICAS).and_then(i32::parse),
            partitions_max: valid(PARTITIONS).and_then(|it| it.parse().ok()),
            retention_ms_max: valid(RETENTION).and_then(i64::parse),
            durability_min: valid(DURABILITY).and_then(Durability::parse),
            names: valid(NAME).and_then(|it| Some((it.to_string(), whole_match(it).ok()?))),
        }
    }

    /// Whether no rule is set.
    pub const fn is_empty(&self) -> bool {
        matches!(
            self,
            Self {
                replicas_min: None,
                insync_replicas_min: None,
                partitions_max: None,
                retention_ms_max: None,
                durability_min: None,
                names: None,
            }
        )
    }

    /// All rules that a topic breaks, or would break if it were created.
    pub fn broken_by_topic(
        &self,
        topic: &str,
        partitions: usize,
        replicas: usize,
        configs: RuledConfigs,
    ) -> Vec<BrokenRule> {
        let broken = [
            self.broken_by_name(topic, configs),
            self.broken_by_partitions(topic, partitions, configs),
            self.broken_by_replicas(topic, replicas, configs),
        ];
        broken.into_iter().flatten().chain(self.broken_by_configs(topic, None, configs)).collect()
    }

    /// The rule that a topic would break with so many partitions.
    pub fn broken_by_partitions(
        &self,
        topic: &str,
        partitions: usize,
        configs: RuledConfigs,
    ) -> Option<BrokenRule> {
        let max = self.partitions_max.filter(|max| partitions > *max)?;
        applies(PARTITIONS, topic, configs)
            .then(|| BrokenRule::new(PARTITIONS, max, format!("partitions={partitions}")))
    }

    /// The rule that a topic would break with this replication factor.
    pub fn broken_by_replicas(
        &self,
        topic: &str,
        replicas: usize,
        configs: RuledConfigs,
    ) -> Option<BrokenRule> {
        let min = self.replicas_min.filter(|min| replicas < *min)?;
        applies(REPLICAS, topic, configs)
            .then(|| BrokenRule::new(REPLICAS, min, format!("replication factor={replicas}")))
    }

    /// The rules that the configs `after` break, and break further than those `before`.
    pub fn broken_by_configs(
        &self,
        topic: &str,
        before: Option<RuledConfigs>,
        after: RuledConfigs,
    ) -> Vec<BrokenRule> {
        let mut broken = Vec::new();
        if let Some((min, count)) = self.insync_replicas_min.zip(after.insync_replicas)
            && count < min
            && before.and_then(|it| it.insync_replicas).is_none_or(|old| count < old)
        {
            let found = format!("min.insync.replicas={count}");
            broken.push(BrokenRule::new(INSYNC_REPLICAS, min, found));
        }
        if let Some((max, ms)) = self.retention_ms_max.zip(after.retention_ms)
            && ms > max
            && before.and_then(|it| it.retention_ms).is_none_or(|old| ms > old)
        {
            let found = match ms {
                FOREVER_MS => "unlimited retention".to_string(),
                ms => format!("retention.ms={ms}"),
            };
            broken.push(BrokenRule::new(RETENTION, max, found));
        }
        if let Some((min, mode)) = self.durability_min.zip(after.durability)
            && is_weaker(mode, min)
            && before.and_then(|it| it.durability).is_none_or(|old| is_weaker(mode, old))
        {
            let found = format!("flowstone.durability={}", mode.name());
            broken.push(BrokenRule::new(DURABILITY, min.name(), found));
        }
        // The last change of a restore or a promotion also makes the topic writable.
        let was_copy = before.is_some_and(|it| it.is_copy);
        broken.retain(|rule| !was_copy && applies(rule.key, topic, after));
        broken
    }

    fn broken_by_name(&self, topic: &str, configs: RuledConfigs) -> Option<BrokenRule> {
        let (pattern, _) = self.names.as_ref().filter(|(_, names)| !names.is_match(topic))?;
        applies(NAME, topic, configs).then(|| BrokenRule::new(NAME, pattern, "its name".into()))
    }
}

impl BrokenRule {
    fn new(key: &'static str, value: impl fmt::Display, found: String) -> Self {
        Self { key, value: format!("{value}"), found }
    }
}

impl fmt::Display for BrokenRule {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} breaks the rule {}={}", self.found, self.key, self.value)
    }
}

/// Whether the rule with this key applies to a topic. It does not where a tool chooses the value, and cannot work with another.
fn applies(key: &str, topic: &str, configs: RuledConfigs) -> bool {
    if configs.is_copy || is_of_cluster(topic) || is_of_mirror(topic) {
        return false;
    }
    // Kafka Streams makes up the names of its topics, and takes their partition counts from its input.
    let is_of_streams = is_repartition(topic) || topic.ends_with("-changelog");
    match key {
        NAME => !is_of_streams && !topic.ends_with(".heartbeats"),
        PARTITIONS => !is_of_streams,
        // Kafka Streams deletes these records itself, once it has read them.
        RETENTION => !is_repartition(topic),
        _ => true,
    }
}

fn is_of_cluster(topic: &str) -> bool {
    is_internal_topic(topic) || [SCHEMAS_TOPIC, "__remote_log_metadata"].contains(&topic)
}

/// Whether `flowstone mirror` or MirrorMaker 2 keeps its state in this topic. The separator within the names is free.
fn is_of_mirror(topic: &str) -> bool {
    let Some(rest) = topic.strip_suffix("internal") else { return topic == "heartbeats" };
    rest.starts_with("mm2") || rest.trim_end_matches(['.', '_', '-']).ends_with("checkpoints")
}

/// Whether Kafka Streams repartitions records in this topic. A foreign key join has two such topics.
fn is_repartition(topic: &str) -> bool {
    let ends = ["-repartition", "-subscription-registration-topic", "-subscription-response-topic"];
    ends.iter().any(|end| topic.ends_with(end))
        || (topic.contains("-KTABLE-FK-JOIN-SUBSCRIPTION-") && topic.ends_with("-topic"))
}

const fn is_weaker(mode: Durability, other: Durability) -> bool {
    use Durability::{Flushed, Memory, Written};
    matches!((mode, other), (Written | Memory, Flushed) | (Memory, Written))
}
