//! The topics that break the cluster's rules for topics. The controller refuses only changes, so older topics may break them.

use std::collections::BTreeMap;

use flowstone_config::{BrokenRule, RuledConfigs, TopicRules};

use super::{Broker, ClusterFacts, Topic};
use crate::finding::{Finding, State};

const CHECK: &str = "topic rules";
const ADVICE: &str =
    "These topics keep working. Change them, or change the rule: see docs/topic-rules.md.";

/// One finding for each rule that is broken, with all its topics. Without rules, there is no finding.
pub fn check(cluster: &ClusterFacts) -> Vec<Finding> {
    let Some(rules) = cluster.brokers.iter().map(rules_of).find(|it| !it.is_empty()) else {
        return Vec::new();
    };
    let mut by_rule: BTreeMap<String, Vec<String>> = BTreeMap::new();
    for topic in &cluster.topics {
        for BrokenRule { key, value, found } in broken_by(topic, &rules) {
            let topics = by_rule.entry(format!("{key}={value}")).or_default();
            topics.push(format!("{} ({found})", topic.name));
        }
    }
    if by_rule.is_empty() {
        return vec![Finding::good(CHECK, "no topic breaks a rule")];
    }
    let finding = |(rule, topics): (String, Vec<String>)| {
        let found = format!("{rule} is broken by {}", topics.join(", "));
        Finding::new(CHECK, State::Warning, found, ADVICE)
    };
    by_rule.into_iter().map(finding).collect()
}

fn rules_of(broker: &Broker) -> TopicRules {
    TopicRules::read(|key| broker.settings.get(key)?.value.as_deref())
}

fn broken_by(topic: &Topic, rules: &TopicRules) -> Vec<BrokenRule> {
    let replicas = topic.partitions.iter().map(|it| it.replicas.len()).min();
    let configs = RuledConfigs::read(|key| topic.settings.get(key).cloned());
    rules.broken_by_topic(&topic.name, topic.partitions.len(), replicas.unwrap_or(0), configs)
}
