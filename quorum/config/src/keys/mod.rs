//! The table of configuration keys, with every fact about each key.
//!
//! Parsing, checks, `DescribeConfigs`, the reference and the typed structs use it. It has all server keys
//! of Apache Kafka 4.4, so that any `server.properties` can be read. Each key is used, or accepted without an
//! effect, or refused because ignoring it would be wrong.

mod access;
mod by_name;
mod logins;
mod not_needed;
mod plugin;
mod refused;
mod release_4_4;
mod server;
mod tls;
mod topic_and_group;
mod topic_rules;

use alloc::format;
use alloc::string::String;
pub use plugin::PluginSettings;
pub use server::Settings;
pub(crate) use server::{OPA_AUTHORIZER, RACK_AWARE_SELECTOR, STANDARD_AUTHORIZER};
pub use topic_and_group::TopicConfig;

use crate::log_filter::LogFilter;
use crate::value::{
    ANY, CLIENT_MATCH, CleanupPolicy, CompressedCheck, CompressionType, DataEncryption, Durability,
    GZIP_LEVEL, IoMode, Kind, LOG_FILTER, List, LogFormat, MirrorState, NON_EMPTY, OFFSET_RESET,
    Range, SubjectNameStrategy, THROTTLED, TimestampType, Value, ValueValidation, at_least,
    between, real,
};

/// A configuration key.
#[derive(Debug)]
pub struct Key {
    /// Its name.
    pub name: &'static str,
    /// Its type.
    pub kind: Kind,
    /// The value if the key is not set.
    pub default: Fallback,
    /// The allowed values.
    pub range: Range,
    /// How it can be changed while the broker runs. Keys of topics and groups can always be changed.
    pub updates: Updates,
    /// What Flowstone does with it.
    pub treatment: Treatment,
    /// For a topic or group key: the server keys for its default, the strongest first.
    pub synonyms: &'static [&'static str],
    /// A short description.
    pub doc: &'static str,
}

/// The value of a key that is not set.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Fallback {
    /// There is none: the key must be set.
    Required,
    /// Kafka's null.
    None,
    /// This value.
    Text(&'static str),
}

impl Fallback {
    /// The text, if there is one.
    pub const fn text(self) -> Option<&'static str> {
        match self {
            Self::Required | Self::None => None,
            Self::Text(text) => Some(text),
        }
    }
}

/// How a key can be changed while the broker runs (KIP-226).
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Updates {
    /// It cannot be changed.
    ReadOnly,
    /// It can be changed for one broker.
    PerBroker,
    /// It can be changed for one broker or for all.
    ClusterWide,
}

/// What Flowstone does with a key.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Treatment {
    /// It has the same effect as in Kafka.
    Used,
    /// It is accepted and checked, but has no effect, for this reason.
    NotNeeded(&'static str),
    /// It is refused for this reason, unless it has its default value.
    Refused(&'static str),
    /// An internal key of Kafka. It is accepted, and not shown.
    Internal,
}

/// The server keys.
const SERVER: [&[Key]; 9] = [
    server::SETTINGS,
    server::TOPIC_DEFAULTS,
    logins::LOGINS,
    tls::TLS,
    access::ACCESS,
    topic_rules::TOPIC_RULES,
    not_needed::NOT_NEEDED,
    refused::REFUSED,
    release_4_4::SERVER,
];

/// The server keys, in no particular order.
pub fn server_keys() -> impl Iterator<Item = &'static Key> {
    SERVER.into_iter().flatten()
}

/// The keys of the built-in plugin for tiered storage.
pub fn plugin_keys() -> impl Iterator<Item = &'static Key> {
    plugin::SETTINGS.iter().chain(plugin::OTHERS)
}

/// The topic keys.
pub fn topic_keys() -> impl Iterator<Item = &'static Key> {
    [topic_and_group::TOPIC_SETTINGS, topic_and_group::TOPIC_OTHERS, release_4_4::TOPIC]
        .into_iter()
        .flatten()
}

/// The group keys.
pub fn group_keys() -> impl Iterator<Item = &'static Key> {
    topic_and_group::GROUP_KEYS.iter().chain(release_4_4::GROUP)
}

/// The keys of a subscription to client metrics.
pub fn client_metrics_keys() -> impl Iterator<Item = &'static Key> {
    topic_and_group::CLIENT_METRICS_KEYS.iter()
}

/// The server key with this name.
pub fn server_key(name: &str) -> Option<&'static Key> {
    by_name::find(name)
}

/// The key that `listener.name.<listener>.<key>` or `listener.name.<listener>.<mechanism>.<key>` sets for one listener.
/// `None` if there is no such key, or if it cannot be set for one listener.
pub fn listener_key(name: &str) -> Option<&'static Key> {
    let is_allowed = |key: &&Key| key.is_per_listener() || key.treatment != Treatment::Used;
    behind_listener(name).find_map(server_key).filter(is_allowed)
}

/// What may be the key in a name with a listener's prefix, the longest first. Names of listeners and mechanisms are free.
pub(crate) fn behind_listener(name: &str) -> impl Iterator<Item = &str> {
    let rest = name.strip_prefix(LISTENER_PREFIX).unwrap_or_default();
    rest.match_indices('.').map(move |(dot, _)| &rest[dot + 1..])
}

/// Keys for one listener begin with this, and with the listener's name in lower case.
pub(crate) const LISTENER_PREFIX: &str = "listener.name.";

/// The topic key with this name.
pub fn topic_key(name: &str) -> Option<&'static Key> {
    topic_keys().find(|key| key.name == name)
}

/// The group key with this name.
pub fn group_key(name: &str) -> Option<&'static Key> {
    group_keys().find(|key| key.name == name)
}

/// The key of a subscription to client metrics with this name.
pub fn client_metrics_key(name: &str) -> Option<&'static Key> {
    client_metrics_keys().find(|key| key.name == name)
}

impl Key {
    /// Whether its value is secret. It must then never be shown or logged.
    pub fn is_sensitive(&self) -> bool {
        self.kind == Kind::Password
    }

    /// Checks type and range. The error is Kafka's message.
    pub fn check(&self, text: &str) -> Result<(), String> {
        let wrong = self.kind.check(text).and_then(|()| self.range.check(text)).err();
        match wrong {
            None => Ok(()),
            Some(why) => {
                let shown = if self.is_sensitive() { "[hidden]" } else { text };
                let hint =
                    if text.contains(" #") { "; a comment needs a line of its own" } else { "" };
                Err(format!("Invalid value {shown} for configuration {}: {why}{hint}", self.name))
            }
        }
    }

    /// Whether `DescribeConfigs` lists this key of a topic or a group.
    pub(crate) fn is_described(&self, is_set: bool) -> bool {
        let mut newest = release_4_4::TOPIC.iter().chain(release_4_4::GROUP);
        let is_new = newest.any(|key| key.name == self.name)
            || release_4_4::TOPIC_SETTINGS.contains(&self.name);
        self.treatment != Treatment::Internal && (is_set || !is_new)
    }

    /// Whether a listener can have a value of its own: `listener.name.<listener>.<key>`.
    pub(crate) fn is_per_listener(&self) -> bool {
        let name = self.name;
        ["ssl.", "sasl.", "flowstone.ssl."].iter().any(|start| name.starts_with(start))
            || matches!(
                name,
                "connections.max.reauth.ms" | "max.connection.creation.rate" | "max.connections"
            )
    }

    /// Whether the value of a listener can change while the listener is open. As in Kafka, this is so for its stores, and for
    /// what can be changed for all brokers.
    pub(crate) fn changes_on_listener(&self) -> bool {
        let is_store =
            ["ssl.keystore.", "ssl.truststore."].iter().any(|it| self.name.starts_with(it));
        is_store
            || matches!(self.name, "ssl.key.password" | "flowstone.ssl.crl.location")
            || self.updates == Updates::ClusterWide
    }

    /// Whether this value is the default or empty, and so has no effect.
    pub(crate) fn asks_for_nothing(&self, text: &str) -> bool {
        let text = text.trim();
        let ignores_case =
            self.kind == Kind::Boolean || matches!(self.range, Range::OneOfIgnoringCase(_));
        let is_same =
            |default: &str| default == text || ignores_case && default.eq_ignore_ascii_case(text);
        text.is_empty()
            || self.default.text().is_some_and(is_same)
            || refused::is_built_in(self.name, text)
    }
}

// Why a key has no effect here, or is refused.
const LINKS: &str = "calls between nodes have fixed limits";
const AT_ONCE: &str = "metadata records are written at once";
const REPLICATION_WINDOW: &str = "replication quotas look back on 11 seconds";
const POOLS: &str = "each shard is one thread; there are no pools to size";
pub(crate) const MEMORY: &str = "flowstone.memory.bytes bounds what waits and what is cached";
const METADATA_FIXED: &str = "snapshots keep the metadata log short";
const ONE_CHECKPOINT: &str =
    "all checkpoints are written together, see log.flush.offset.checkpoint.interval.ms";
const OWN_SESSION: &str = "each connection has one fetch session, which ends with it";
const ONE_DIR: &str = "a failed or full directory takes only its own partitions offline";
const COMPACTION: &str = "compaction reads and writes 1 MiB at a time";
const COORDINATOR: &str = "each group lives on one shard, which writes at once";
const PLAIN_OFFSETS: &str = "offsets are kept uncompressed";
const KIP_714: &str = "clients are not asked for metrics; kept for brokers that ask";
const SHARE: &str =
    "share groups use the simple assignor, and their state is written at once and uncompressed";
const TRANSACTIONS: &str = "each transaction has its own deadline, writes are always verified, and buffers and pauses are fixed";
pub(crate) const METRICS: &str =
    "metrics are served as Prometheus text, see flowstone.metrics.listener";
pub(crate) const REMOTE_METADATA: &str = "the metadata of remote segments is in the store";
const PREALLOCATE: &str = "flowstone.durability decides how segments are laid out";
const POLICY: &str = "Java policies cannot be loaded; the keys flowstone.topic.rule.* set rules for topics, see docs/topic-rules.md";
const PRINCIPALS: &str =
    "Java classes cannot be loaded, and with other principals ACLs would apply to others";
const CLASSES: &str = "Java classes cannot be loaded";
const BUILT_IN: &str = "TLS does not use Java";
const ASSERTIONS: &str = "nodes get OAuth tokens with a client secret or from a file only";
const TWO_PHASE: &str = "two-phase commit (KIP-939) is not supported";

macro_rules! fallback {
    (required) => {
        Fallback::Required
    };
    (none) => {
        Fallback::None
    };
    ($text:literal) => {
        Fallback::Text($text)
    };
}

/// Declares keys with a typed field each: a struct, and the rows of the table.
macro_rules! typed_keys {
    (
        $(#[$about:meta])* $struct:ident, $rows:ident;
        $(
            $name:literal $field:ident: $type:ty = $default:tt, $range:expr,
            $updates:ident $(by [$($synonym:literal),*])?, $doc:literal;
        )+
    ) => {
        $(#[$about])*
        #[derive(Clone, PartialEq, Debug)]
        pub struct $struct {
            $( #[doc = concat!("`", $name, "`: ", $doc)] pub $field: $type, )+
        }

        impl $struct {
            /// Reads every field by its key's name; the texts have been checked.
            pub(crate) fn read<'a>(text: impl Fn(&'static str) -> Option<&'a str>) -> Self {
                Self { $( $field: Value::of($name, text($name)), )+ }
            }
        }

        pub(super) const $rows: &[Key] = &[$( Key {
            name: $name,
            kind: <$type as Value>::KIND,
            default: fallback!($default),
            range: $range,
            updates: Updates::$updates,
            treatment: Treatment::Used,
            synonyms: &[$($($synonym),*)?],
            doc: $doc,
        }, )+];
    };
}

/// Declares keys without a field.
macro_rules! other_keys {
    (
        $(#[$about:meta])* $rows:ident;
        $( $treatment:expr => { $(
            $name:literal $kind:ident = $default:tt, $range:expr,
            $updates:ident $(by [$($synonym:literal),*])?, $doc:literal;
        )+ } )+
    ) => {
        $(#[$about])*
        pub(super) const $rows: &[Key] = &[$( $( Key {
            name: $name,
            kind: Kind::$kind,
            default: fallback!($default),
            range: $range,
            updates: Updates::$updates,
            treatment: $treatment,
            synonyms: &[$($($synonym),*)?],
            doc: $doc,
        }, )+ )+];
    };
}

use {fallback, other_keys, typed_keys};

#[cfg(test)]
mod tests {
    use super::*;
    use alloc::collections::BTreeSet;

    #[test]
    fn every_row_is_whole() {
        let of_resources = topic_keys().chain(group_keys()).chain(client_metrics_keys());
        for key in server_keys().chain(plugin_keys()).chain(of_resources) {
            let name = key.name;
            assert!(key.doc.ends_with('.') && key.doc.len() > 12, "{name} needs a sentence");
            if let Some(default) = key.default.text() {
                assert_eq!(key.check(default), Ok(()), "{name}: the default is in range");
            }
            for synonym in key.synonyms {
                assert!(server_key(synonym).is_some(), "{name}: synonym {synonym}");
            }
            let why = match key.treatment {
                Treatment::Used | Treatment::Internal => "",
                Treatment::NotNeeded(why) | Treatment::Refused(why) => why,
            };
            assert!(!why.ends_with('.'), "{name}: a reason is a phrase");
        }
    }

    #[test]
    fn the_keys_are_kafkas_and_ours() {
        let is_ours = |name: &&str| {
            ["flowstone.", "opa.", "confluent."].iter().any(|it| name.starts_with(it))
        };
        let server: Vec<&str> = server_keys().map(|key| key.name).collect();
        let unique: BTreeSet<&str> = server.iter().copied().collect();
        assert!(server.iter().all(|name| server_key(name).is_some_and(|key| key.name == *name)));
        assert_eq!(server.len(), unique.len(), "each key once");
        // Apache Kafka 4.4's KafkaConfig defines 379; these are defined elsewhere.
        let elsewhere = [
            "super.users",
            "allow.everyone.if.no.acl.found",
            "leader.replication.throttled.rate",
            "follower.replication.throttled.rate",
            "replica.alter.log.dirs.io.max.bytes.per.second",
        ];
        assert!(elsewhere.iter().all(|name| unique.contains(name)));
        assert_eq!(server.iter().filter(|name| !is_ours(name)).count(), 379 + elsewhere.len());
        let topic: Vec<&str> = topic_keys().map(|key| key.name).collect();
        assert_eq!(topic.iter().filter(|name| !is_ours(name)).count(), 38);
        assert_eq!((group_keys().count(), client_metrics_keys().count()), (27, 3));
        // These are set for one topic at a time, so they have no default on the server.
        let without_default = topic.iter().filter(|name| is_ours(name) && !unique.contains(*name));
        assert!(without_default.eq(&[
            "flowstone.mirror.state",
            "flowstone.mirror.source",
            "flowstone.registry.owner",
            "confluent.key.schema.validation",
            "confluent.value.schema.validation",
            "confluent.key.subject.name.strategy",
            "confluent.value.subject.name.strategy",
            "flowstone.value.validation"
        ]));
    }

    #[test]
    fn a_topics_default_is_its_synonyms() {
        for key in topic_keys().chain(group_keys()) {
            let Some(synonym) = key.synonyms.first().and_then(|name| server_key(name)) else {
                continue;
            };
            assert_eq!(key.kind, synonym.kind, "{}", key.name);
            if let Some(default) = synonym.default.text() {
                assert_eq!(key.default.text(), Some(default), "{}", key.name);
            }
            assert_eq!(synonym.updates, expected_updates(synonym.name), "{}", synonym.name);
        }
    }

    /// KIP-226: every default of a topic can be changed cluster-wide; of a group's, the intervals.
    fn expected_updates(name: &str) -> Updates {
        let is_group = name.starts_with("group.");
        if is_group && !name.ends_with("assignment.interval.ms") {
            Updates::ReadOnly
        } else {
            Updates::ClusterWide
        }
    }
}
