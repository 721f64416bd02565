//! Translates the configuration into the settings of the crates that use it.

use crate::memory_plan::MemoryPlan;
use crate::refusal::Refusal;
use flowstone_batch::{Codec, Compression, Origin, Rules, TimestampType};
use flowstone_config::{
    self as config, Config, MirrorState, Settings, TopicConfig, TopicTiering, Validation,
};
use flowstone_controller::{REGISTRY_OWNER_KEY, is_owned_by_registry};
use flowstone_log::{Compaction, Durability, LogConfig};
use flowstone_metadata::{ConfigResource, Image};
use flowstone_partition::ThrottledReplicas;
use flowstone_store::CleanerSettings;
use flowstone_types::{NodeId, is_compacted_internal_topic, is_internal_topic};
use flowstone_wire::ErrorCode;
use std::sync::Arc;
use std::time::Duration;

/// The size from which the active segment of a coordinator's log may be rolled for compaction. A new coordinator reads so
/// much in a few milliseconds.
const COORDINATOR_ROLL_BYTES_MIN: u64 = 8 << 20;

/// The settings of a topic.
pub struct TopicSettings {
    /// The topic's name.
    pub topic: Arc<str>,
    /// Whether it is an internal topic.
    pub is_internal: bool,
    /// The settings of tiered storage, if the topic uses it.
    pub tiering: Option<TopicTiering>,
    /// `remote.log.delete.on.disable`.
    pub deletes_on_disable: bool,
    /// The checks of its records against their schemas, if it has any.
    pub validation: Option<Validation>,
    /// The settings of its logs.
    pub log: Arc<LogConfig>,
    /// `min.insync.replicas`.
    pub min_insync_replicas: i32,
    /// `leader.replication.throttled.replicas`.
    pub leader_throttled: ThrottledReplicas,
    /// `follower.replication.throttled.replicas`.
    pub follower_throttled: ThrottledReplicas,
    /// `flowstone.mirror.state`.
    pub mirror_state: MirrorState,
    /// `flowstone.mirror.source`.
    pub mirror_source: String,
    /// Whether producers may write. Otherwise the mirror or the schema registry is the only writer.
    takes_producers: bool,
    rules: Rules,
}

impl TopicSettings {
    /// Resolves the topic's configs. They override those of this broker.
    pub fn resolve(config: &Config, image: &Image, topic: &Arc<str>) -> Self {
        let is_repair_pending = config.settings.repair_pending;
        let mut config = topic_config(config, image, topic);
        if is_repair_pending {
            config.retention_ms = -1;
            config.retention_bytes = -1;
            config.local_retention_ms = -1;
            config.local_retention_bytes = -1;
        }
        let is_of_registry = is_owned_by_registry(image, topic);
        if is_of_registry {
            config.durability = config::Durability::Flushed; // Also if the broker's default is weaker.
        }
        let internal = is_internal_topic(topic);
        // As in Kafka, the config has no effect on these topics.
        let tiering = config.tiering().filter(|_| !internal && **topic != *"__remote_log_metadata");
        // A broker's default policy can change after the topic was checked. Its remote records must stay readable.
        config.cleanup_policy.compact &= tiering.is_none();
        let rules = Rules {
            max_message_bytes: config.max_message_bytes as usize,
            segment_bytes: config.segment_bytes as usize,
            compression: compression(&config),
            timestamp_type: match config.timestamp_type {
                config::TimestampType::CreateTime => TimestampType::CreateTime,
                config::TimestampType::LogAppendTime => TimestampType::LogAppendTime,
            },
            timestamp_before_max_ms: config.timestamp_before_ms_max,
            timestamp_after_max_ms: config.timestamp_after_ms_max,
            compacted: config.cleanup_policy.compact,
            inspect_compressed: config.compressed_check == config::CompressedCheck::Full,
            ..Rules::default()
        };
        let log = LogConfig {
            segment_bytes: config.segment_bytes as u32,
            segment_ms: config.segment_ms,
            segment_jitter_ms: config.segment_jitter_ms,
            segment_index_bytes: config.segment_index_bytes as u32,
            index_interval_bytes: config.index_interval_bytes as u32,
            // Retention never deletes records of internal topics, whatever is configured: offsets that a quiet
            // group committed long ago are still valid.
            delete: config.cleanup_policy.delete && !internal,
            compaction: compaction(&config, topic),
            retention_ms: config.retention_ms,
            retention_bytes: config.retention_bytes,
            is_tiered: tiering.is_some(),
            flush_messages: config.flush_messages,
            flush_ms: config.flush_ms,
            file_delete_delay_ms: config.file_delete_delay_ms,
            // A committed offset is acknowledged once it is on stable storage, whatever is configured.
            durability: if internal { Durability::Flushed } else { durability(config.durability) },
        };
        Self {
            topic: Arc::clone(topic),
            is_internal: internal,
            tiering,
            deletes_on_disable: config.remote_delete_on_disable,
            validation: config.validation().filter(|_| !internal),
            log: Arc::new(log),
            min_insync_replicas: config.min_insync_replicas,
            leader_throttled: throttled(&config.leader_throttled),
            follower_throttled: throttled(&config.follower_throttled),
            mirror_state: config.mirror_state,
            mirror_source: config.mirror_source,
            takes_producers: config.mirror_state.is_writable() && !is_of_registry,
            rules,
        }
    }

    /// Refuses a producer of a mirror topic or of the schema registry's topic, with an error that no client retries.
    pub fn check_writable(&self) -> Result<(), Refusal> {
        if self.takes_producers {
            return Ok(());
        }
        let topic = &self.topic;
        let text = if self.mirror_state.is_writable() {
            format!(
                "only the schema registry writes to {topic}. Its config {REGISTRY_OWNER_KEY}=false admits producers"
            )
        } else {
            format!(
                "{topic} is a read-only mirror topic. `flowstone mirror promote` makes it writable"
            )
        };
        Err(Refusal::new(ErrorCode::InvalidRequest, text))
    }

    /// The rules for batches from producers.
    pub fn rules(&self, zstd_allowed: bool) -> Rules {
        Rules { zstd_allowed, ..self.rules.clone() }
    }

    /// The rules for batches from our own coordinators: intact, and within the topic's size limit.
    pub fn coordinator_rules(&self) -> Rules {
        Rules { origin: Origin::Coordinator, ..self.rules.clone() }
    }
}

/// Internal topics are compacted or not by their kind, whatever policy is stored for them.
fn compaction(config: &TopicConfig, topic: &str) -> Option<Compaction> {
    let is_internal = is_internal_topic(topic);
    let is_compacted = if is_internal {
        is_compacted_internal_topic(topic)
    } else {
        config.cleanup_policy.compact
    };
    is_compacted.then_some(Compaction {
        delete_retention_ms: config.delete_retention_ms,
        min_lag_ms: config.min_compaction_lag_ms,
        max_lag_ms: config.max_compaction_lag_ms,
        min_dirty_ratio: config.min_cleanable_dirty_ratio,
        early_roll_bytes: is_internal.then_some(COORDINATOR_ROLL_BYTES_MIN),
    })
}

/// The settings of the log cleaner.
pub fn cleaner(settings: &Settings, memory: &MemoryPlan) -> CleanerSettings {
    let is_enabled = settings.cleaner_enable && !settings.repair_pending;
    CleanerSettings {
        passes_max: if is_enabled { settings.cleaner_threads as usize } else { 0 },
        map_bytes: usize::try_from(settings.cleaner_map_bytes)
            .unwrap_or(0)
            .min(memory.cleaner_bytes as usize),
        load_factor: settings.cleaner_load_factor,
        bytes_per_second: settings.cleaner_bytes_per_second,
        backoff: Duration::from_millis(settings.cleaner_backoff_ms as u64),
    }
}

/// The value was checked when it was set.
fn throttled(replicas: &config::List) -> ThrottledReplicas {
    ThrottledReplicas::parse(&replicas.0.join(",")).unwrap_or_default()
}

/// A topic's configs. They override those of this broker.
pub fn topic_config(config: &Config, image: &Image, topic: &str) -> TopicConfig {
    config.topic(image.configs.get(&ConfigResource::topic(topic)).map(|set| &**set))
}

/// This broker's configuration, overridden by the broker configs in the metadata log. The second value lists
/// the overrides that are not valid.
pub fn dynamic(fixed: &Config, image: &Image, broker: NodeId) -> (Config, Vec<String>) {
    let set = |resource: &ConfigResource| image.configs.get(resource).map(|set| &**set);
    fixed.with_dynamic(set(&ConfigResource::all_brokers()), set(&ConfigResource::broker(broker)))
}

fn durability(chosen: config::Durability) -> Durability {
    match chosen {
        config::Durability::Flushed => Durability::Flushed,
        config::Durability::Written => Durability::Written,
        config::Durability::Memory => Durability::Memory,
    }
}

fn compression(topic: &TopicConfig) -> Compression {
    use config::CompressionType as Type;
    let fixed = |codec, level| Compression::Fixed { codec, level };
    match topic.compression_type {
        Type::Producer => Compression::Producer,
        Type::Uncompressed => fixed(Codec::None, None),
        Type::Gzip => fixed(Codec::Gzip, Some(topic.compression_gzip_level).filter(|l| *l >= 0)),
        Type::Snappy => fixed(Codec::Snappy, None),
        Type::Lz4 => fixed(Codec::Lz4, Some(topic.compression_lz4_level)),
        Type::Zstd => fixed(Codec::Zstd, Some(topic.compression_zstd_level)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use flowstone_metadata::records::ConfigRecord;
    use flowstone_metadata::{Delta, ResourceKind};
    use flowstone_types::{CONSUMER_OFFSETS, SHARE_GROUP_STATE};

    #[test]
    fn internal_topics_are_compacted_by_their_kind_and_others_by_their_policy() {
        for policy in ["compact", "delete"] {
            let set = [("log.cleanup.policy".to_owned(), policy.to_owned())];
            let config = Config::dev("data", 9092, &set).expect("the key is right").config;
            let is_compacted = |topic| {
                let settings =
                    TopicSettings::resolve(&config, &Image::default(), &Arc::from(topic));
                settings.log.compaction.is_some()
            };
            let topics = [CONSUMER_OFFSETS, "__transaction_state", SHARE_GROUP_STATE, "t"];
            assert_eq!(topics.map(is_compacted), [true, true, false, policy == "compact"]);
        }
    }

    /// An earlier release let `cleanup.policy=delete` be stored for them.
    #[test]
    fn the_clusters_own_topics_lose_nothing_by_age() {
        let config = Config::dev("data", 9092, &[]).expect("the defaults are right").config;
        let mut image = Image::default();
        for topic in [CONSUMER_OFFSETS, "t"] {
            let record = ConfigRecord {
                resource_type: ResourceKind::Topic.number(),
                resource_name: topic.to_owned(),
                name: "cleanup.policy".to_owned(),
                value: Some("delete".to_owned()),
                ..ConfigRecord::default()
            };
            image.apply(record.into(), &mut Delta::default()).expect("the record is right");
            let settings = TopicSettings::resolve(&config, &image, &Arc::from(topic));
            assert_eq!(settings.log.delete, topic == "t", "{topic}");
        }
    }
}
