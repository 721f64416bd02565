//! All configuration keys, with Kafka's names, types, defaults, ranges, scopes and documentation.
//!
//! A file and command line options become a [`Config`], or a list of [`Problems`] with their lines. Configs of
//! topics, groups and brokers in the metadata log are checked and applied here too. `DescribeConfigs` and the
//! reference use the same table.
//!
//! Pure: the caller reads the file.
//!
//! Precedence, the strongest first (KIP-226): the topic or group, this broker, all brokers (all three in the
//! metadata log), `--set`, the file, the default in the table.

// Tests need std to print and to panic.
#![cfg_attr(not(test), no_std)]

extern crate alloc;

mod config;
mod describe;
mod foreign;
mod jaas_file;
pub mod joined;
mod keys;
mod known;
mod layers;
mod listeners;
mod loading;
mod log_filter;
mod problem;
pub mod properties;
mod providers;
pub mod reference;
mod rules;
mod sasl;
mod secrets;
mod tiered;
mod topic;
mod topic_rules;
mod validation;
mod value;

pub use config::{Config, Roles};
pub use describe::{Described, Synonym, is_list};
pub use flowstone_types::text;
pub use jaas_file::JaasFile;
pub use keys::{
    Fallback, Key, PluginSettings, Settings, TopicConfig, Treatment, Updates, client_metrics_key,
    client_metrics_keys, group_key, group_keys, listener_key, plugin_keys, server_key, server_keys,
    topic_key, topic_keys,
};
pub use layers::{Overrides, Source};
pub use listeners::{Endpoint, METRICS_LISTENER, SecurityProtocol};
pub use loading::{File, Loaded};
pub use log_filter::{LogFilter, LogLevel};
pub use problem::{Place, Problem, Problems};
pub use providers::{Outside, References, resolve_references};
pub use sasl::{JAAS, SaslMechanism, mechanism_key};
pub use secrets::hide;
pub use tiered::{AccessKey, Backend, KeyPairFiles, Tiered, TopicTiering, is_tiering_key};
pub use topic::REGISTRY_OWNER_KEY;
pub use topic_rules::{BrokenRule, RuledConfigs, TopicRules};
pub use validation::Validation;
pub use value::{
    CleanupPolicy, CompressedCheck, CompressionType, DataEncryption, Durability, IoMode, Kind,
    List, LogFormat, MirrorState, Range, ShardPlacement, SubjectNameStrategy, TimestampType, Value,
    ValueValidation, duration_ms,
};
