//! The tiered storage configs of a topic, and Kafka's rules for them. Clients show the messages, so they are Kafka's.

use crate::keys::{TopicConfig, topic_key};
use crate::layers::{Layers, Overrides};
use crate::value::Value;
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;

/// A local retention with this value is the total retention.
const AS_TOTAL: i64 = -2;
const UNLIMITED: i64 = -1;

/// When a tiered topic's segments are uploaded, and how long they stay on the brokers.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct TopicTiering {
    /// The age at which an uploaded segment is deleted locally. -1 is never.
    pub local_retention_ms: i64,
    /// The local size above which uploaded segments are deleted locally. -1 is no limit.
    pub local_retention_bytes: i64,
    /// A segment is uploaded once its newest record has this age (KIP-1241). With -1, the age does not count.
    pub copy_lag_ms: i64,
    /// A segment is also uploaded once so many bytes follow it. With -1, they do not count.
    pub copy_lag_bytes: i64,
    /// `remote.log.copy.disable`. The local retention is then the total retention.
    pub is_copy_disabled: bool,
}

impl TopicTiering {
    /// The topic key that turns tiered storage on.
    pub const KEY: &str = "remote.storage.enable";

    /// Whether these configs of a topic turn tiered storage on. Brokers have no default for that.
    pub fn is_set(configs: &Overrides) -> bool {
        configs.get(Self::KEY).and_then(|text| bool::parse(text.trim())) == Some(true)
    }
}

/// Whether a topic key matters only for tiered storage.
pub fn is_tiering_key(name: &str) -> bool {
    name.starts_with("remote.") || name.starts_with("local.retention.")
}

impl TopicConfig {
    /// The resolved values, if the topic has `remote.storage.enable`.
    pub fn tiering(&self) -> Option<TopicTiering> {
        let [bytes, ms] = self.limits().map(|limits| {
            let local = if self.remote_copy_disable {
                limits.total.max(UNLIMITED)
            } else {
                limits.effective_local()
            };
            (local, if limits.lag < 0 { local } else { limits.lag })
        });
        self.remote_storage_enable.then_some(TopicTiering {
            local_retention_ms: ms.0,
            local_retention_bytes: bytes.0,
            copy_lag_ms: ms.1,
            copy_lag_bytes: bytes.1,
            is_copy_disabled: self.remote_copy_disable,
        })
    }

    fn limits(&self) -> [Limits; 2] {
        [
            Limits {
                unit: "bytes",
                total: self.retention_bytes,
                local: self.local_retention_bytes,
                lag: self.remote_copy_lag_bytes,
            },
            Limits {
                unit: "ms",
                total: self.retention_ms,
                local: self.local_retention_ms,
                lag: self.remote_copy_lag_ms,
            },
        ]
    }
}

/// The values of `retention.UNIT`, `local.retention.UNIT` and `remote.copy.lag.UNIT`.
#[derive(Clone, Copy)]
struct Limits {
    unit: &'static str,
    total: i64,
    local: i64,
    lag: i64,
}

impl Limits {
    fn effective_local(self) -> i64 {
        if self.local == AS_TOTAL { self.total.max(UNLIMITED) } else { self.local }
    }

    /// The names of the keys begin with `prefix`.
    fn check(self, prefix: &str) -> Result<(), String> {
        let Self { unit, total, local, lag } = self;
        let invalid = |value: i64, key: &str, why: String| {
            Err(format!(
                "Invalid value {value} for configuration {prefix}{key}.{unit}: Value must not {why}"
            ))
        };
        let effective = self.effective_local();
        if total >= 0 && local == UNLIMITED {
            invalid(
                local,
                "local.retention",
                format!("be -1 as {prefix}retention.{unit} value is set as {total}."),
            )
        } else if (0..local).contains(&total) {
            invalid(
                local,
                "local.retention",
                format!("be more than {prefix}retention.{unit} property value: {total}"),
            )
        } else if (0..lag).contains(&effective) {
            invalid(
                lag,
                "remote.copy.lag",
                format!("exceed {prefix}local.retention.{unit} (effective value: {effective})"),
            )
        } else {
            Ok(())
        }
    }
}

/// Checks the configs of a tiered topic.
pub(crate) fn check_topic(topic: &TopicConfig) -> Result<(), String> {
    if topic.cleanup_policy.compact {
        return Err("Remote log storage only supports topics with cleanup.policy=delete or cleanup.policy being an empty list.".into());
    }
    for limits @ Limits { unit, total, local, .. } in topic.limits() {
        limits.check("")?;
        if topic.remote_copy_disable && local != AS_TOTAL && local != total {
            return Err(format!(
                "When `remote.log.copy.disable` is set to true, the `local.retention.{unit}` and `retention.{unit}` must be set to \
                 the identical value because there will be no more logs copied to the remote storage."
            ));
        }
    }
    Ok(())
}

/// Checks the default retentions of a node with tiered storage. The lag is checked for each topic.
pub(crate) fn check_defaults(layers: &Layers, found: &mut Vec<(&'static str, String)>) {
    for (unit, key) in [("bytes", "log.local.retention.bytes"), ("ms", "log.local.retention.ms")] {
        let default =
            |name: &str| i64::parse(&layers.inherited(topic_key(&format!("{name}.{unit}"))?)?);
        if let (Some(total), Some(local)) = (default("retention"), default("local.retention"))
            && let Err(text) = (Limits { unit, total, local, lag: 0 }).check("log.")
        {
            found.push((key, text));
        }
    }
}
