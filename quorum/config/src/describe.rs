//! The data for `DescribeConfigs`: values with their sources, in the order of the table.

use crate::config::Config;
use crate::keys::{
    Key, Treatment, Updates, client_metrics_key, client_metrics_keys, group_key, group_keys,
    listener_key, server_key, server_keys, topic_key, topic_keys,
};
use crate::layers::{Overrides, Source};
use crate::value::Kind;
use alloc::borrow::ToOwned;
use alloc::collections::BTreeSet;
use alloc::string::String;
use alloc::vec::Vec;

/// Kafka has these keys only as dynamic configs, and lists them only while they are set.
const ONLY_DYNAMIC: [&str; 3] = [
    "leader.replication.throttled.rate",
    "follower.replication.throttled.rate",
    "replica.alter.log.dirs.io.max.bytes.per.second",
];

/// A config in the form of `DescribeConfigs`.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Described {
    /// The key.
    pub name: String,
    /// The current value. `None` if there is none, or if it is secret.
    pub value: Option<String>,
    /// The source of the value.
    pub source: Source,
    /// Whether it can only be changed by a restart.
    pub read_only: bool,
    /// Whether its value is secret.
    pub sensitive: bool,
    /// Its type. `None` if the key is unknown.
    pub kind: Option<Kind>,
    /// A short description. Empty if the key is unknown.
    pub doc: &'static str,
    /// All layers with a value for it, the strongest first.
    pub synonyms: Vec<Synonym>,
}

/// The value in one layer.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Synonym {
    /// The key in that layer. The default of a topic key has another name there.
    pub name: String,
    /// The value. `None` if it is secret.
    pub value: Option<String>,
    /// The layer.
    pub source: Source,
}

impl Config {
    /// The configs of a topic.
    pub fn describe_topic(&self, set: Option<&Overrides>) -> Vec<Described> {
        self.describe_resource(topic_keys(), set, Source::Topic)
    }

    /// The configs of a group.
    pub fn describe_group(&self, set: Option<&Overrides>) -> Vec<Described> {
        self.describe_resource(group_keys(), set, Source::Group)
    }

    /// The configs of a subscription to client metrics.
    pub fn describe_client_metrics(&self, set: Option<&Overrides>) -> Vec<Described> {
        self.describe_resource(client_metrics_keys(), set, Source::ClientMetrics)
    }

    fn describe_resource(
        &self,
        keys: impl Iterator<Item = &'static Key>,
        set: Option<&Overrides>,
        own: Source,
    ) -> Vec<Described> {
        let keys =
            keys.filter(|key| key.is_described(set.is_some_and(|set| set.contains_key(key.name))));
        keys.map(|key| self.describe_inheriting(key, set, own)).collect()
    }

    /// The configs of this broker.
    pub fn describe_broker(&self) -> Vec<Described> {
        let keys = server_keys().filter(|key| key.treatment != Treatment::Internal);
        let known = keys.map(|key| self.describe_server(key, |_| true));
        let known =
            known.filter(|it| it.source != Source::Default || !ONLY_DYNAMIC.contains(&&*it.name));
        let dynamic = self.layers.dynamic_broker.keys().chain(self.layers.dynamic_default.keys());
        let of_listeners = self.layers.fixed.keys().filter(|name| listener_key(name).is_some());
        let others: BTreeSet<&String> =
            dynamic.filter(|name| server_key(name).is_none()).chain(of_listeners).collect();
        let others = others.into_iter().map(|name| match listener_key(name) {
            Some(key) => self.describe_of_listener(name, key),
            None if self.layers.dynamic_broker.contains_key(name) => {
                unknown_key(name, Source::DynamicBroker)
            }
            None => unknown_key(name, Source::DynamicDefaultBroker),
        });
        known.chain(others).collect()
    }

    /// A key for one listener.
    fn describe_of_listener(&self, name: &str, key: &'static Key) -> Described {
        let layers = [
            (&self.layers.dynamic_broker, Source::DynamicBroker),
            (&self.layers.fixed, Source::StaticBroker),
        ];
        let set = layers.into_iter().filter_map(|(layer, source)| {
            let value = layer.get(name).filter(|_| !key.is_sensitive()).cloned();
            layer.contains_key(name).then(|| Synonym { name: name.to_owned(), value, source })
        });
        let value = self.layers.effective(name).map(str::to_owned);
        let described = describe(key, value, set.collect(), key.updates == Updates::ReadOnly);
        let described = Described { name: name.to_owned(), ..described };
        if self.layers.hidden.contains(name) { hidden(described) } else { described }
    }

    /// The configs that are set for all brokers (the resource with the empty name). This broker may have other values.
    pub fn describe_all_brokers(&self) -> Vec<Described> {
        let own = Source::DynamicDefaultBroker;
        let describe = |(name, text): (&String, &String)| {
            let Some(key) = server_key(name) else { return unknown_key(name, own) };
            let mut described = self.describe_server(key, |source| source == own);
            described.value = described.value.map(|_| key.kind.shown(text));
            described
        };
        self.layers.dynamic_default.iter().map(describe).collect()
    }

    fn describe_server(&self, key: &'static Key, wanted: impl Fn(Source) -> bool) -> Described {
        let layers = self.layers.all(stand_ins(key));
        let layers = layers.into_iter().filter(|(.., source)| wanted(*source));
        let synonyms = synonyms(key, key.name, layers);
        let value = self.layers.effective(key.name).map(str::to_owned);
        let described = describe(key, value, synonyms, key.updates == Updates::ReadOnly);
        if self.layers.hidden.contains(key.name) { hidden(described) } else { described }
    }

    /// Does what ConfigHelper.createTopicConfigEntry does: first the value of the resource, then the layers of
    /// the server key with the default.
    fn describe_inheriting(
        &self,
        key: &'static Key,
        set: Option<&Overrides>,
        own: Source,
    ) -> Described {
        let inherited = match key.synonyms.first() {
            None => Vec::new(),
            Some(first) => synonyms(key, first, self.layers.all(key.synonyms).into_iter()),
        };
        let set = set.and_then(|set| set.get(key.name));
        let value = set.cloned().or_else(|| self.layers.inherited(key));
        let set = set.map(|text| Synonym {
            name: key.name.to_owned(),
            value: Some(text.clone()),
            source: own,
        });
        describe(key, value, set.into_iter().chain(inherited).collect(), false)
    }
}

/// A server key, and the other keys that replace it if it is not set.
fn stand_ins(key: &'static Key) -> &'static [&'static str] {
    let topic = topic_keys().find(|topic| topic.synonyms.first() == Some(&key.name));
    topic.map_or(core::slice::from_ref(&key.name), |topic| topic.synonyms)
}

/// As in Kafka, values of replacement keys are left out before the first value of the key itself, because they
/// have another unit.
fn synonyms<'a>(
    key: &Key,
    first: &str,
    layers: impl Iterator<Item = (&'static str, &'a str, Source)>,
) -> Vec<Synonym> {
    let from_first = layers.skip_while(|(name, ..)| *name != first);
    from_first
        .map(|(name, text, source)| Synonym {
            name: name.to_owned(),
            value: (!key.is_sensitive()).then(|| text.to_owned()),
            source,
        })
        .collect()
}

fn describe(
    key: &'static Key,
    value: Option<String>,
    synonyms: Vec<Synonym>,
    read_only: bool,
) -> Described {
    Described {
        name: key.name.to_owned(),
        value: value.filter(|_| !key.is_sensitive()).map(|text| key.kind.shown(&text)),
        source: synonyms.first().map_or(Source::Default, |synonym| synonym.source),
        read_only,
        sensitive: key.is_sensitive(),
        kind: Some(key.kind),
        doc: key.doc,
        synonyms,
    }
}

/// Its value is kept outside the configuration, so it is not shown.
fn hidden(mut described: Described) -> Described {
    described.value = None;
    described.sensitive = true;
    described.synonyms.iter_mut().for_each(|synonym| synonym.value = None);
    described
}

/// An unknown dynamic key. Its value may be secret, so it is hidden.
fn unknown_key(name: &str, source: Source) -> Described {
    Described {
        name: name.to_owned(),
        value: None,
        source,
        read_only: false,
        sensitive: true,
        kind: None,
        doc: "",
        synonyms: Vec::new(),
    }
}

/// Whether APPEND and SUBTRACT are allowed for a key. Only lists support them (KIP-339). If several resource
/// types have a key with this name, it has the same type for all of them.
pub fn is_list(name: &str) -> bool {
    let of_group = || group_key(name).or_else(|| client_metrics_key(name));
    let key = topic_key(name).or_else(|| server_key(name)).or_else(of_group);
    key.is_some_and(|key| key.kind == Kind::List)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_key_is_described() {
        let config = config(&[]);
        let topic = config.describe_topic(None);
        assert_eq!(topic.len(), 43, "Kafka's 34 without the internal one, and our ten");
        assert!(topic.iter().all(|entry| !entry.read_only && entry.value.is_some()));
        let broker = config.describe_broker();
        assert!(broker.len() > 340);
        for entry in &broker {
            let key = server_key(&entry.name).unwrap();
            assert_eq!(entry.sensitive, key.kind == Kind::Password);
            assert_eq!(entry.read_only, key.updates == Updates::ReadOnly);
            if entry.synonyms.is_empty() {
                assert_eq!(entry.source, Source::Default, "{}", entry.name);
            }
        }
        assert_eq!(config.describe_group(None).len(), 17);
    }

    /// kafka-configs --describe --all: "segment.bytes=... synonyms={STATIC_BROKER_CONFIG:
    /// log.segment.bytes=..., DEFAULT_CONFIG:log.segment.bytes=...}".
    #[test]
    fn layers_are_the_synonyms() {
        use Source::{Default, DynamicBroker, DynamicDefaultBroker, StaticBroker, Topic};
        let config = config(&[("log.segment.bytes", "2000000")]);
        let (config, _) = config.with_dynamic(
            Some(&overrides(&[("log.segment.bytes", "3000000")])),
            Some(&overrides(&[("log.segment.bytes", "4000000")])),
        );
        let own = overrides(&[("segment.bytes", "5000000")]);
        let entry = find(config.describe_topic(Some(&own)), "segment.bytes");
        let sources: Vec<_> = entry.synonyms.iter().map(|s| (&*s.name, s.source)).collect();
        let server = "log.segment.bytes";
        let want = [
            ("segment.bytes", Topic),
            (server, DynamicBroker),
            (server, DynamicDefaultBroker),
            (server, StaticBroker),
            (server, Default),
        ];
        assert_eq!(sources, want);
        assert_eq!((entry.value.as_deref(), entry.source), (Some("5000000"), Topic));
        let entry = find(config.describe_broker(), server);
        assert_eq!((entry.value.as_deref(), entry.source), (Some("4000000"), DynamicBroker));
        assert_eq!(entry.synonyms.len(), 4);
        let all = config.describe_all_brokers();
        assert_eq!(all.len(), 1);
        assert_eq!(
            (all[0].value.as_deref(), all[0].source),
            (Some("3000000"), DynamicDefaultBroker)
        );
    }

    /// As Kafka shows it: retention.ms from log.retention.hours has the value, but no synonyms.
    #[test]
    fn stand_ins_in_another_unit_are_left_out() {
        let config = config(&[("log.retention.hours", "1")]);
        let entry = find(config.describe_topic(None), "retention.ms");
        assert_eq!(entry.value.as_deref(), Some("3600000"));
        assert_eq!((entry.source, entry.synonyms.len()), (Source::Default, 0));
    }

    #[test]
    fn unknown_dynamic_keys_keep_their_value_back() {
        let (config, _) =
            config(&[]).with_dynamic(None, Some(&overrides(&[("their.secret", "x")])));
        let entry = find(config.describe_broker(), "their.secret");
        assert!(entry.sensitive && entry.value.is_none());
    }

    #[test]
    fn lists_are_lists() {
        assert!(is_list("cleanup.policy") && is_list("log.cleanup.policy") && is_list("listeners"));
        assert!(!is_list("retention.ms") && !is_list("colour"));
    }

    fn find(entries: Vec<Described>, name: &str) -> Described {
        entries.into_iter().find(|entry| entry.name == name).unwrap()
    }

    /// Kafka shows the keys of a listener with the type of the key itself.
    #[test]
    fn keys_of_listeners_are_described() {
        let config = config(&[
            ("listener.name.plaintext.ssl.keystore.location", "/old"),
            ("listener.name.plaintext.ssl.keystore.password", "secret"),
        ]);
        let new = overrides(&[("listener.name.plaintext.ssl.keystore.location", "/new")]);
        let (config, _) = config.with_dynamic(None, Some(&new));
        let described = config.describe_broker();
        let find = |end: &str| described.iter().find(|key| key.name.ends_with(end)).unwrap();
        let location = find("plaintext.ssl.keystore.location");
        assert_eq!(location.value.as_deref(), Some("/new"));
        assert_eq!((location.source, location.synonyms.len()), (Source::DynamicBroker, 2));
        let password = find("plaintext.ssl.keystore.password");
        assert_eq!((password.value.as_deref(), password.sensitive), (None, true));
    }

    fn config(set: &[(&str, &str)]) -> Config {
        let set: Vec<_> = set.iter().map(|(k, v)| ((*k).to_owned(), (*v).to_owned())).collect();
        Config::dev("/data", 9092, &set).unwrap().config
    }

    fn overrides(set: &[(&str, &str)]) -> Overrides {
        set.iter().map(|(k, v)| ((*k).to_owned(), (*v).to_owned())).collect()
    }
}
