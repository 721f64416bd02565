//! Fits the configs of a topic to a cluster of another Kafka version, for the mirror and for a restore. Pure.

use flowstone_config::{Range, TopicTiering, Treatment, topic_key};

use crate::Configs;

/// The keys that Kafka 4.0 has removed. A cluster that has them also has the lower minimums of Kafka 3.
const REMOVED: [&str; 3] = [
    "message.downconversion.enable",
    "message.format.version",
    "message.timestamp.difference.max.ms",
];

/// Configs that the target takes.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Fitted {
    /// The configs to set.
    pub configs: Configs,
    /// A sentence for each config that is left out or changed.
    pub warnings: Vec<String>,
}

/// Leaves out the configs that the target does not have, and raises values to the target's minimum.
///
/// `target` has the effective configs of any topic in the target, such as those of [`crate::Cluster::topic_defaults`].
/// If it is empty, the target is taken to be Kafka 4, and judges unknown keys itself.
pub fn fit(wanted: &Configs, target: &Configs) -> Fitted {
    let is_kafka_3 = REMOVED.iter().any(|key| target.contains_key(*key));
    let mut fitted = Fitted::default();
    for (name, value) in wanted {
        let key = topic_key(name);
        let is_supported = match key.map(|key| key.treatment) {
            // No broker lists its internal keys.
            Some(Treatment::Internal) => !is_kafka_3,
            _ if target.is_empty() => !REMOVED.contains(&name.as_str()),
            _ => target.contains_key(name),
        };
        if !is_supported {
            let why = if name == TopicTiering::KEY {
                "has no tiered storage, so its disks must hold all records"
            } else {
                "does not support it"
            };
            fitted.warnings.push(format!("{name}={value} is left out: the target {why}"));
            continue;
        }
        let value = match (key.map(|key| &key.range), value.trim().parse::<i64>()) {
            (Some(Range::AtLeast(least)), Ok(number)) if number < *least && !is_kafka_3 => {
                fitted
                    .warnings
                    .push(format!("{name}={value} is raised to the target's minimum, {least}"));
                least.to_string()
            }
            _ => value.clone(),
        };
        fitted.configs.insert(name.clone(), value);
    }
    fitted
}

/// The defaults of the `wanted` keys that the target may have without listing them. Flowstone lists the keys of Kafka 4.4 only
/// while they are set, and Flowstone 0.1.0 refuses them. So only a validation by the target tells.
pub(crate) fn unlisted(wanted: &Configs, target: &Configs) -> Configs {
    let names = wanted.keys().filter(|name| is_flowstone(target) && !target.contains_key(*name));
    names
        .filter_map(|name| topic_key(name))
        .filter(|key| key.treatment == Treatment::Used && !key.name.starts_with("flowstone."))
        .filter_map(|key| Some((key.name.to_owned(), key.default.text()?.to_owned())))
        .collect()
}

/// Configs that only a target with tiered storage takes, if that must be found out. Every cluster lists the key.
pub(crate) fn tiering_probe(wanted: &Configs, target: &Configs) -> Option<Configs> {
    let probe = [
        (TopicTiering::KEY, "true"),
        ("cleanup.policy", "delete"),
        ("retention.ms", "-1"),
        ("retention.bytes", "-1"),
    ];
    let is_open = TopicTiering::is_set(wanted)
        && target.contains_key(TopicTiering::KEY)
        && !TopicTiering::is_set(target);
    is_open.then(|| probe.map(|(key, value)| (key.to_owned(), value.to_owned())).into())
}

fn is_flowstone(target: &Configs) -> bool {
    target.keys().any(|key| key.starts_with("flowstone."))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn configs(text: &str) -> Configs {
        let pairs = text.split_whitespace().map(|pair| pair.split_once('=').unwrap_or((pair, "")));
        pairs.map(|(key, value)| (key.to_owned(), value.to_owned())).collect()
    }

    #[test]
    fn configs_fit_the_version_of_the_target() {
        let old = "message.format.version=2.8 segment.bytes=524288";
        let kafka_3 = "message.format.version segment.bytes";
        let kafka_4 = "segment.bytes remote.storage.enable";
        let tiered = "remote.storage.enable=true";
        let newer = "errors.deadletterqueue.group.enable=false";
        for (wanted, target, expected, warnings) in [
            (old, kafka_3, old, 0),
            (old, kafka_4, "segment.bytes=1048576", 2),
            (old, "", "segment.bytes=1048576", 2),
            (newer, kafka_4, "", 1),
            (newer, "", newer, 0),
            (tiered, kafka_4, tiered, 0),
            (tiered, "flowstone.durability", "", 1),
            ("internal.segment.bytes=100", kafka_4, "internal.segment.bytes=100", 0),
        ] {
            let fitted = fit(&configs(wanted), &configs(target));
            assert_eq!(
                (fitted.configs, fitted.warnings.len()),
                (configs(expected), warnings),
                "{wanted}"
            );
        }
    }
}
