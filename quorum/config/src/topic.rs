//! Checks configs for topics, groups and brokers that are changed at runtime. The controller uses this.
//!
//! Clients show these messages to their users, so they are the same as in Kafka.

use crate::config::{Config, admit, is_fixed};
use crate::keys::{
    Key, LISTENER_PREFIX, Treatment, Updates, group_key, listener_key, server_key, topic_key,
};
use crate::layers::Overrides;
use crate::secrets::not_valid;
use crate::tiered::{self, TopicTiering};
use crate::value::Value;
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;

/// The topic config that makes the schema registry the only writer of its topic, unless that is a mirror topic.
pub const REGISTRY_OWNER_KEY: &str = "flowstone.registry.owner";

impl Config {
    /// Checks all configs of a topic together (after an incremental change was applied). The error is the
    /// message for INVALID_CONFIG. The controller checks whether a topic may be compacted, because that is
    /// allowed only for internal topics.
    pub fn check_topic(&self, set: &Overrides) -> Result<(), String> {
        for (name, text) in set {
            let key =
                topic_key(name).ok_or_else(|| format!("Unknown topic config name: {name}"))?;
            check_allowed(key, text)?;
        }
        let text = |name| self.topic_text(name, Some(set));
        let number = |name| text(name).and_then(|text| i64::parse(text.trim())).unwrap_or_default();
        let (min, max) = (number("min.compaction.lag.ms"), number("max.compaction.lag.ms"));
        if min > max {
            return Err(format!(
                "conflict topic config setting min.compaction.lag.ms ({min}) > \
                 max.compaction.lag.ms ({max})"
            ));
        }
        if TopicTiering::is_set(set) {
            tiered::check_topic(&self.topic(Some(set)))?;
        }
        Ok(())
    }

    /// Checks all configs of a group together.
    pub fn check_group(&self, set: &Overrides) -> Result<(), String> {
        for (name, text) in set {
            let key =
                group_key(name).ok_or_else(|| format!("Unknown group config name: {name}"))?;
            check_allowed(key, text)?;
            self.check_group_bounds(name, text)?;
        }
        let ms = |name: &str| {
            let own = set.get(name).cloned();
            i64::parse(own.or_else(|| self.layers.inherited(group_key(name)?))?.trim())
        };
        for protocol in ["consumer", "share", "streams"] {
            let session = format!("{protocol}.session.timeout.ms");
            let heartbeat = format!("{protocol}.heartbeat.interval.ms");
            if ms(&session) <= ms(&heartbeat) {
                return Err(format!("{session} must be greater than {heartbeat}"));
            }
        }
        Ok(())
    }

    /// Checks the dynamic configs of one broker, or of all brokers, after a change of some (DynamicBrokerConfig.validate).
    /// As in Kafka, unknown keys are accepted. The others were stored before. Those among them that have no effect here,
    /// such as listeners that Kafka changed while it ran, do not prevent a change.
    pub fn check_broker(
        &self,
        set: &Overrides,
        is_changed: impl Fn(&str) -> bool,
        for_all_brokers: bool,
    ) -> Result<(), String> {
        let providers = self.providers();
        let mut values = Overrides::new();
        let mut secret = Vec::new();
        let has_effect =
            |name: &str, text: &str| !is_fixed(name) && admit(&providers, name, text).is_ok();
        for (name, text) in set {
            if !is_changed(name) && !has_effect(name, text) {
                continue;
            }
            let resolved = providers.resolve(text).map_err(|why| format!("{name}: {why}"))?;
            secret.extend(resolved.is_some().then_some(name.as_str()));
            values.insert(name.clone(), resolved.unwrap_or_else(|| text.clone()));
        }
        let changed = values.iter().filter(|(name, _)| is_changed(name));
        self.check_values(changed, &secret, for_all_brokers)?;
        // The message of a rule has the values of its key, and of the keys that it names.
        let told = |(key, text): (&str, String)| {
            let mut secret =
                secret.iter().copied().chain(self.layers.hidden.iter().map(String::as_str));
            secret.find(|name| *name == key || text.contains(name)).map_or(text.clone(), not_valid)
        };
        let checked = self.check_dynamic(&values, for_all_brokers);
        checked.map_err(|found| found.into_iter().map(told).collect::<Vec<_>>().join("; "))
    }

    /// `secret` has the keys whose values come from providers.
    fn check_values<'a>(
        &self,
        changed: impl Iterator<Item = (&'a String, &'a String)>,
        secret: &[&str],
        for_all_brokers: bool,
    ) -> Result<(), String> {
        // As in Kafka, stores are changed for one listener.
        let (bare, of_listeners): (Vec<_>, Vec<_>) =
            changed.partition(|(name, _)| !name.starts_with(LISTENER_PREFIX));
        let known = || bare.iter().filter_map(|(name, text)| Some((server_key(name)?, *text)));
        let naming = |wrong: &dyn Fn(&Key) -> bool, why: &str| {
            let wrong = known().map(|(key, _)| key).filter(|key| wrong(key));
            let names: Vec<&str> = wrong.map(|key| key.name).collect();
            if names.is_empty() { Ok(()) } else { Err(format!("{why}: {}", names.join(", "))) }
        };
        naming(&|key| key.updates == Updates::ReadOnly, "Cannot update these configs dynamically")?;
        let is_used = |key: &Key| matches!(key.treatment, Treatment::Used);
        naming(
            &|key| is_used(key) && key.is_per_listener() && key.updates == Updates::PerBroker,
            "These security configs can be dynamically updated only per-listener using the listener prefix",
        )?;
        const FOR_ONE: &str =
            "Cannot update these configs at default cluster level, broker id must be specified";
        naming(&|key| for_all_brokers && key.updates == Updates::PerBroker, FOR_ONE)?;
        let check = |name: &str, key, text| {
            let checked = check_allowed(key, text);
            checked.map_err(|why| if secret.contains(&name) { not_valid(name) } else { why })
        };
        for (key, text) in known() {
            check(key.name, key, text)?;
        }
        for (name, text) in of_listeners {
            let key = listener_key(name)
                .ok_or_else(|| format!("{name} cannot be set for one listener"))?;
            let listener = name[LISTENER_PREFIX.len()..].split('.').next().unwrap_or_default();
            if !self.protocols.iter().any(|(known, _)| known.to_lowercase() == listener) {
                return Err(format!("{name}: this broker has no listener {listener}"));
            }
            if !key.changes_on_listener() && self.layers.fixed.get(name) != Some(text) {
                return Err(format!(
                    "Configs cannot be updated dynamically for existing listener {}, restart broker or create a new \
                     listener for update: {name}",
                    listener.to_uppercase()
                ));
            }
            if for_all_brokers && key.updates != Updates::ClusterWide {
                return Err(format!("{FOR_ONE}: {name}"));
            }
            check(name, key, text)?;
        }
        Ok(())
    }

    /// Does what GroupConfig.validate does: a group's value must be between the server's `min` and `max` keys.
    fn check_group_bounds(&self, name: &str, text: &str) -> Result<(), String> {
        let Some(value) = i64::parse(text.trim()) else { return Ok(()) };
        match (self.group_bound(name, "min"), self.group_bound(name, "max")) {
            (Some((key, min)), _) if value < min => {
                Err(format!("{name} must be greater than or equal to {key}"))
            }
            (_, Some((key, max))) if value > max => {
                Err(format!("{name} must be less than or equal to {key}"))
            }
            _ => Ok(()),
        }
    }

    /// A number that a group sets. As in Kafka, it is kept between the server's `min` and `max` keys, which may
    /// have changed since it was set.
    pub fn group_number(&self, set: &Overrides, name: &str) -> Option<i32> {
        let value = i64::parse(set.get(name)?.trim())?;
        let bound = |which| self.group_bound(name, which).map(|(_, bound)| bound);
        let value = value.min(bound("max").unwrap_or(i64::MAX)).max(bound("min").unwrap_or(0));
        i32::try_from(value).ok()
    }

    /// The value of one of Kafka's internal server keys. The key must be a number and have a default.
    pub fn internal_number(&self, name: &str) -> i64 {
        self.layers
            .effective(name)
            .and_then(i64::parse)
            .expect("the key has a checked value or a default")
    }

    /// The name and the value of the server's `min` or `max` key for a group key.
    fn group_bound(&self, name: &str, which: &str) -> Option<(String, i64)> {
        let (protocol, rest) = name.split_once('.')?;
        // Only group.streams.max.standby.replicas leaves out a part of the name.
        let rest = rest.strip_prefix("num.").unwrap_or(rest);
        let bound = format!("group.{protocol}.{which}.{rest}");
        let value = self.layers.effective(&bound).and_then(i64::parse)?;
        Some((bound, value))
    }
}

fn check_allowed(key: &Key, text: &str) -> Result<(), String> {
    match key.treatment {
        Treatment::Refused(why) if !key.asks_for_nothing(text) => {
            return Err(format!("{} cannot be set: {why}", key.name));
        }
        Treatment::Used | Treatment::NotNeeded(_) | Treatment::Refused(_) | Treatment::Internal => {
        }
    }
    key.check(text)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::value::{CompressionType, Durability, TimestampType};

    #[test]
    fn a_topic_without_configs_is_kafkas() {
        let topic = config(&[]).topic(None);
        assert_eq!((topic.retention_ms, topic.retention_bytes), (604_800_000, -1));
        assert_eq!((topic.segment_bytes, topic.segment_ms), (1 << 30, 604_800_000));
        assert_eq!((topic.flush_ms, topic.flush_messages), (i64::MAX, i64::MAX));
        assert_eq!(topic.compression_type, CompressionType::Producer);
        assert_eq!(topic.timestamp_type, TimestampType::CreateTime);
        assert_eq!(topic.max_message_bytes, 1_048_588);
        assert_eq!(topic.durability, Durability::Flushed);
        assert!(topic.cleanup_policy.delete && !topic.cleanup_policy.compact);
    }

    /// Kafka: "log.retention.{ms,minutes,hours}, log.roll.{ms,hours}".
    #[test]
    fn defaults_come_from_the_servers_keys_in_their_order() {
        let ms = |set: &[(&str, &str)]| config(set).topic(None).retention_ms;
        assert_eq!(ms(&[("log.retention.hours", "1")]), 3_600_000);
        assert_eq!(ms(&[("log.retention.hours", "1"), ("log.retention.minutes", "1")]), 60_000);
        assert_eq!(ms(&[("log.retention.minutes", "1"), ("log.retention.ms", "7")]), 7);
        assert_eq!(ms(&[("log.retention.hours", "-1")]), -1);
        let topic = config(&[("log.roll.hours", "2"), ("log.roll.jitter.hours", "1")]).topic(None);
        assert_eq!((topic.segment_ms, topic.segment_jitter_ms), (7_200_000, 3_600_000));
        let topic = config(&[("log.flush.scheduler.interval.ms", "5")]).topic(None);
        assert_eq!(topic.flush_ms, 5);
        let topic = config(&[("flowstone.durability", "written")]).topic(None);
        assert_eq!(topic.durability, Durability::Written);
    }

    #[test]
    fn a_topics_own_config_is_strongest() {
        let config = config(&[("log.retention.ms", "7")]);
        let own = overrides(&[("retention.ms", "9"), ("segment.bytes", "not a number")]);
        let (changed, complaints) = config.with_dynamic(
            Some(&overrides(&[("log.retention.ms", "8"), ("log.segment.bytes", "2000000")])),
            Some(&overrides(&[("log.segment.bytes", "3000000"), ("log.roll.ms", "x")])),
        );
        assert_eq!(complaints.len(), 1, "{complaints:?}");
        assert_eq!(changed.topic(Some(&own)).retention_ms, 9);
        assert_eq!(changed.topic(None).retention_ms, 8);
        assert_eq!(
            changed.topic(Some(&own)).segment_bytes,
            3_000_000,
            "what is no number counts not"
        );
        assert_eq!(config.topic(None).retention_ms, 7);
    }

    #[test]
    fn a_topics_configs_are_checked() {
        for (set, want) in [
            (&[("retention.ms", "1"), ("cleanup.policy", "delete")][..], ""),
            (&[("flowstone.durability", "memory")], ""),
            (&[("cleanup.policy", "")], ""),
            (&[("preallocate", "true")], ""),
            (&[("colour", "red")], "Unknown topic config name: colour"),
            (
                &[("segment.bytes", "5")],
                "Invalid value 5 for configuration segment.bytes: Value must be at least 1048576",
            ),
            (
                &[("retention.ms", "x")],
                "Invalid value x for configuration retention.ms: Not a number of type LONG",
            ),
            (
                &[("cleanup.policy", "keep")],
                "Invalid value keep for configuration cleanup.policy: String must be one of: compact, delete",
            ),
            (&[("remote.storage.enable", "false")], ""),
            (
                &[("min.compaction.lag.ms", "9"), ("max.compaction.lag.ms", "8")],
                "conflict topic config setting min.compaction.lag.ms (9) > max.compaction.lag.ms (8)",
            ),
        ] {
            assert_eq!(config(&[]).check_topic(&overrides(set)).err().unwrap_or_default(), want);
        }
    }

    #[test]
    fn a_groups_number_is_kept_within_the_servers_bounds() {
        let name = "consumer.session.timeout.ms";
        for (text, want) in [("1", 45_000), ("50000", 50_000), ("99000", 60_000)] {
            assert_eq!(config(&[]).group_number(&overrides(&[(name, text)]), name), Some(want));
        }
        assert_eq!(config(&[]).group_number(&overrides(&[]), name), None);
    }

    #[test]
    fn a_groups_configs_are_within_the_servers_bounds() {
        for (name, text, good) in [
            ("consumer.session.timeout.ms", "50000", true),
            ("consumer.session.timeout.ms", "44999", false),
            ("consumer.session.timeout.ms", "60001", false),
            ("streams.num.standby.replicas", "2", true),
            ("streams.num.standby.replicas", "3", false),
            ("share.auto.offset.reset", "by_duration:PT1H", true),
            ("share.auto.offset.reset", "never", false),
            ("share.colour", "red", false),
        ] {
            let checked = config(&[]).check_group(&overrides(&[(name, text)]));
            assert_eq!(checked.is_ok(), good, "{name}={text}: {checked:?}");
        }
    }

    /// Kafka: what KIP-226 refuses.
    #[test]
    fn a_brokers_dynamic_configs_are_checked() {
        for (name, text, all, want) in [
            ("log.retention.ms", "5", true, ""),
            ("somebodys.own", "x", true, ""),
            ("sasl.kerberos.min.time.before.relogin", "58000", false, ""),
            ("node.id", "5", false, "Cannot update these configs dynamically: node.id"),
            (
                "ssl.keystore.location",
                "/x",
                true,
                "These security configs can be dynamically updated only per-listener using the listener prefix: \
                 ssl.keystore.location",
            ),
            ("listener.name.plaintext.ssl.keystore.location", "/x", false, ""),
            (
                "listener.name.plaintext.ssl.keystore.location",
                "/x",
                true,
                "Cannot update these configs at default cluster level, broker id must be specified: \
                 listener.name.plaintext.ssl.keystore.location",
            ),
            (
                "listener.name.plaintext.ssl.client.auth",
                "required",
                false,
                "Configs cannot be updated dynamically for existing listener PLAINTEXT, restart broker or create a new \
                 listener for update: listener.name.plaintext.ssl.client.auth",
            ),
            (
                "listener.name.plaintext.max.connections.per.ip",
                "5",
                false,
                "listener.name.plaintext.max.connections.per.ip cannot be set for one listener",
            ),
            (
                "log.retention.ms",
                "x",
                false,
                "Invalid value x for configuration log.retention.ms: Not a number of type LONG",
            ),
            (
                "log.retention.ms",
                "0",
                true,
                "log.retention.ms must be -1 (for ever), or at least 1",
            ),
            (
                "max.connections",
                "0",
                true,
                "max.connections must be at least 1: nobody could connect to change it back",
            ),
        ] {
            let own = overrides(&[("log.retention.ms", "5"), ("max.connections", "5")]);
            let (config, _) = config(&[]).with_dynamic(None, Some(&own));
            let checked = config.check_broker(&overrides(&[(name, text)]), |_| true, all);
            assert_eq!(checked.err().unwrap_or_default(), want);
        }
    }

    /// Kafka changes its listeners while it runs, so a cluster that moved may have them stored.
    #[test]
    fn a_stored_config_without_an_effect_does_not_prevent_a_change() {
        let set = overrides(&[
            ("listeners", "PLAINTEXT://:9094"),
            ("log.segment.bytes", "14"),
            ("log.cleaner.threads", "2"),
        ]);
        let check = |key: &str| config(&[]).check_broker(&set, |name| name == key, false);
        assert_eq!(check("log.cleaner.threads"), Ok(()));
        assert!(check("listeners").is_err());
    }

    fn config(set: &[(&str, &str)]) -> Config {
        let set: Vec<_> = set.iter().map(|(k, v)| ((*k).to_owned(), (*v).to_owned())).collect();
        Config::dev("/data", 9092, &set).unwrap().config
    }

    fn overrides(set: &[(&str, &str)]) -> Overrides {
        set.iter().map(|(k, v)| ((*k).to_owned(), (*v).to_owned())).collect()
    }
}
