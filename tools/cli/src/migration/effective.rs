//! Compares the configs with which Kafka runs, and those that Flowstone would have: of the node, and of each topic. Pure.

use std::collections::BTreeMap;

use flowstone_config::{
    Config, Described, Overrides, Source, Treatment, server_key, topic_key, topic_keys,
};
use flowstone_health::{Setting, judge};
use flowstone_metadata::{Image, ResourceKind};

use crate::finding::{Finding, State};

/// Kafka 3 has this one limit for timestamps. It counts for each of [`TIMESTAMP_LIMITS`] that is unlimited. The names are
/// those of topics. Those of a broker begin with `log.`.
const TIMESTAMP_DIFFERENCE: &str = "message.timestamp.difference.max.ms";
const TIMESTAMP_LIMITS: [&str; 2] =
    ["message.timestamp.before.max.ms", "message.timestamp.after.max.ms"];
/// `i64::MAX`.
pub const UNLIMITED: &str = "9223372036854775807";

/// The configs of one node under both programs.
pub struct Effective {
    kafka: BTreeMap<String, Setting>,
    /// The configuration of Flowstone, with Kafka's dynamic configs.
    pub flowstone: Config,
    /// Those dynamic configs.
    pub dynamic: Vec<(String, String)>,
    /// Why Flowstone would ignore some of them.
    pub ignored: Vec<String>,
}

/// A server key that has an effect in Flowstone, and would get another value.
struct Change {
    key: String,
    of_kafka: String,
    of_flowstone: String,
    /// Whether neither program has it set.
    is_default: bool,
}

impl Change {
    /// A changed default of topics decides which records are accepted or kept, so the migration keeps Kafka's.
    fn must_be_kept(&self) -> bool {
        self.is_default && topic_keys().any(|it| it.synonyms.contains(&self.key.as_str()))
    }

    fn text(&self) -> String {
        format!("{} from {:?} to {:?}", self.key, self.of_kafka, self.of_flowstone)
    }
}

impl Effective {
    /// `kafka` is what the running node describes, and `config` what Flowstone reads in its file.
    pub fn new(config: &Config, mut kafka: BTreeMap<String, Setting>) -> Self {
        let of = |source: Source| -> Overrides {
            let set = kafka.iter().filter(|(_, it)| it.source == source as i8);
            set.map(|(name, it)| (name.clone(), it.value.clone().unwrap_or_default())).collect()
        };
        let of_all = of(Source::DynamicDefaultBroker);
        let own = of(Source::DynamicBroker);
        let (flowstone, ignored) = config.with_dynamic(Some(&of_all), Some(&own));
        if let Some(difference) = kafka.get(&format!("log.{TIMESTAMP_DIFFERENCE}")).cloned() {
            for key in TIMESTAMP_LIMITS {
                let limit = kafka.get_mut(&format!("log.{key}"));
                if let Some(limit) = limit.filter(|it| it.value.as_deref() == Some(UNLIMITED)) {
                    limit.value.clone_from(&difference.value);
                }
            }
        }
        Self { kafka, flowstone, dynamic: of_all.into_iter().chain(own).collect(), ignored }
    }

    /// The value with which Kafka runs.
    pub fn of_kafka(&self, key: &str) -> Option<&str> {
        self.kafka.get(key)?.value.as_deref()
    }

    /// The keys with which Flowstone treats topics as this Kafka does by default.
    pub fn keys_to_keep(&self) -> Overrides {
        let kept = self.changes().into_iter().filter(Change::must_be_kept);
        kept.map(|it| (it.key, it.of_kafka)).collect()
    }

    /// Wrong while the file lacks one of [`Self::keys_to_keep`].
    pub fn changed_defaults(&self) -> Finding {
        let kept = self.changes().into_iter().filter(Change::must_be_kept);
        let changes: Vec<_> = kept.map(|it| it.text()).collect();
        let good = "topics keep their defaults";
        let advice = "These defaults of topics would change. Add the lines that `flowstone migration defaults` prints to the file.";
        judge("defaults", State::Wrong, &changes, good, advice)
    }

    /// Each other server key that would change.
    pub fn other_values(&self) -> Vec<Finding> {
        let others = self.changes().into_iter().filter(|it| !it.must_be_kept());
        let (defaults, set): (Vec<_>, Vec<_>) = others.partition(|it| it.is_default);
        let advice = "Kafka does not run with the value in this file. It may have an --override, or the file is newer.";
        let warn = |it: &Change| Finding::new("changed configs", State::Warning, it.text(), advice);
        let mut findings: Vec<_> = set.iter().map(warn).collect();
        if !defaults.is_empty() {
            let keys: Vec<_> = defaults.into_iter().map(|it| it.key).collect();
            let advice = "Flowstone has other defaults for these keys (docs/reference-keys.md). Set a key to keep Kafka's value.";
            findings.push(Finding::new("other defaults", State::Warning, keys.join(", "), advice));
        }
        findings
    }

    fn changes(&self) -> Vec<Change> {
        self.flowstone.describe_broker().into_iter().filter_map(|it| self.change(it)).collect()
    }

    fn change(&self, next: Described) -> Option<Change> {
        let now = self.kafka.get(&next.name)?;
        let was_default = now.source == Source::Default as i8;
        // Kafka tells no secret, and no value of a provider.
        let is_hidden = next.sensitive || now.value.is_none() && !was_default;
        let is_replaced = next.name == "log.dir" && self.of_kafka("log.dirs").is_some();
        let has_effect = server_key(&next.name)?.treatment == Treatment::Used && !is_replaced;
        let of_kafka = now.value.clone().unwrap_or_default();
        let of_flowstone = next.value.unwrap_or_default();
        let is_default = was_default && next.source == Source::Default;
        let is_changed = has_effect && !is_hidden && !is_same(&of_kafka, &of_flowstone);
        is_changed.then_some(Change { key: next.name, of_kafka, of_flowstone, is_default })
    }

    /// The configs of topics that would stop working. Those that a topic inherits are compared for the node.
    pub fn topics(&self, image: &Image) -> Vec<Finding> {
        let topics =
            image.configs.iter().filter(|(resource, _)| resource.kind == ResourceKind::Topic);
        let mut findings = Vec::new();
        for (topic, own) in topics {
            for (key, value) in own.iter() {
                if let Some((state, advice)) = self.of_topic_key(own, key, value) {
                    let found = format!("{}: {key}={value}", topic.name);
                    findings.push(Finding::new("topic configs", state, found, &advice));
                }
            }
        }
        if findings.is_empty() {
            findings.push(Finding::good("topic configs", "each topic keeps its configs"));
        }
        findings
    }

    fn of_topic_key(&self, own: &Overrides, key: &str, value: &str) -> Option<(State, String)> {
        let is_kafka_3 = self.kafka.contains_key(&format!("log.{TIMESTAMP_DIFFERENCE}"));
        if key == TIMESTAMP_DIFFERENCE && is_kafka_3 && value.trim() != UNLIMITED {
            let inherited = |limit: &str| self.of_kafka(&format!("log.{limit}"));
            let is_unlimited = |limit: &&str| {
                own.get(*limit).map(|it| it.trim()).or_else(|| inherited(limit)) == Some(UNLIMITED)
            };
            let replaced = TIMESTAMP_LIMITS.into_iter().filter(is_unlimited);
            let lines: Vec<_> = replaced.map(|limit| format!("{limit}={value}")).collect();
            let advice =
                format!("Flowstone lacks this key. Set {} for the topic.", lines.join(" and "));
            return (!lines.is_empty()).then_some((State::Wrong, advice));
        }
        let Some(known) = topic_key(key) else {
            // Kafka 4 ignores it too.
            return is_kafka_3.then(|| (State::Warning, "Flowstone ignores this key.".to_owned()));
        };
        let why = known.check(value).err()?;
        Some((State::Wrong, format!("Flowstone would use the default instead. {why}.")))
    }
}

/// Whether two texts are one value. The programs write numbers, names and lists in different ways.
fn is_same(a: &str, b: &str) -> bool {
    let plain = |text: &str| text.to_lowercase().replace(char::is_whitespace, "");
    let fraction = |text: &str| text.trim().parse::<f64>().ok().filter(|_| text.contains('.'));
    plain(a) == plain(b) || fraction(a).is_some_and(|a| b.trim().parse() == Ok(a))
}

#[cfg(test)]
pub mod tests {
    use flowstone_config::File;
    use flowstone_metadata::ConfigResource;

    use super::*;

    const KAFKA_3_9: &str = "log.message.timestamp.difference.max.ms=9223372036854775807 \
        log.message.timestamp.before.max.ms=9223372036854775807 log.message.timestamp.after.max.ms=9223372036854775807";
    const AFTER: &str = "log.message.timestamp.after.max.ms";

    pub fn pairs(text: &str) -> Overrides {
        let pairs = text.split_whitespace().map(|pair| pair.split_once('=').unwrap());
        pairs.map(|(key, value)| (key.to_owned(), value.to_owned())).collect()
    }

    /// A broker with these lines.
    pub fn config(lines: &str) -> Config {
        let text = format!(
            "process.roles=broker\nnode.id=1\ncontroller.quorum.voters=9@localhost:9093\ncontroller.listener.names=CONTROLLER\n{lines}"
        );
        Config::load(Some(File { name: "f", bytes: text.as_bytes() }), &[]).unwrap().config
    }

    /// Kafka has these defaults, and was started with these keys. The file has `lines` now.
    pub fn effective(defaults: &str, started_with: &str, lines: &str) -> Effective {
        let settings = |text, source: Source| {
            let setting = move |value| Setting { value: Some(value), source: source as i8 };
            pairs(text).into_iter().map(move |(key, value)| (key, setting(value)))
        };
        let set = settings(started_with, Source::StaticBroker);
        Effective::new(&config(lines), settings(defaults, Source::Default).chain(set).collect())
    }

    #[test]
    fn the_unlimited_timestamps_of_kafka_3_are_kept() {
        let plain = effective(KAFKA_3_9, "", "");
        let line = format!("{AFTER}={UNLIMITED}");
        assert_eq!(plain.keys_to_keep(), pairs(&line));
        assert_eq!(plain.changed_defaults().state, State::Wrong);
        let kept = effective(KAFKA_3_9, "", &line);
        assert_eq!((kept.changed_defaults().state, kept.other_values()), (State::Good, Vec::new()));
        assert_eq!(effective(&format!("{AFTER}=3600000"), "", "").keys_to_keep(), pairs(""));
    }

    #[test]
    fn the_one_limit_of_kafka_3_becomes_two() {
        let line = "log.message.timestamp.difference.max.ms=5";
        let both = format!("log.message.timestamp.before.max.ms=5 {AFTER}=5");
        assert_eq!(effective(KAFKA_3_9, line, line).keys_to_keep(), pairs(&both));
    }

    #[test]
    fn a_value_that_differs_from_the_running_one_is_named() {
        let started =
            "log.retention.hours=720 log.cleaner.min.cleanable.ratio=1.0 num.io.threads=3";
        let lines = "log.retention.hours=24\nlog.cleaner.min.cleanable.ratio=1";
        let found = effective("", started, lines).other_values().into_iter().map(|it| it.found);
        assert_eq!(found.collect::<Vec<_>>(), [r#"log.retention.hours from "720" to "24""#]);
    }

    #[test]
    fn other_defaults_of_the_node_are_one_warning() {
        let defaults = "socket.send.buffer.bytes=102400 log.dir=/tmp/kafka-logs";
        let found = effective(defaults, "log.dirs=/a", "log.dirs=/a").other_values();
        let found: Vec<_> = found.iter().map(|it| (it.check, it.found.as_str())).collect();
        assert_eq!(found, [("other defaults", "socket.send.buffer.bytes")]);
    }

    #[test]
    fn a_config_of_a_topic_that_would_stop_working_is_named() {
        let state = |defaults, own: &str| {
            let mut image = Image::default();
            image.configs.insert(ConfigResource::topic("t"), pairs(own).into());
            effective(defaults, "", "").topics(&image)[0].state
        };
        let difference = "message.timestamp.difference.max.ms=9";
        let half = format!("{difference} message.timestamp.before.max.ms=9");
        let whole = format!("{half} message.timestamp.after.max.ms=9");
        for (defaults, own, expected) in [
            (KAFKA_3_9, "retention.ms=5", State::Good),
            (KAFKA_3_9, difference, State::Wrong),
            (KAFKA_3_9, &half, State::Wrong),
            (KAFKA_3_9, &whole, State::Good),
            ("", difference, State::Good),
            (KAFKA_3_9, "message.format.version=2.8", State::Warning),
            (KAFKA_3_9, "segment.bytes=100000", State::Wrong),
        ] {
            assert_eq!(state(defaults, own), expected, "{own}");
        }
    }
}
