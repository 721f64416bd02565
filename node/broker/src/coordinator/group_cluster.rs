//! Tells the group coordinators their settings, and the cluster as one metadata image has it.

use crate::share::settings::GroupSettings;
use flowstone_base::cluster_view::ClusterView;
use flowstone_config::{Config, Settings};
use flowstone_coordinators::{
    self as coordinators, Assignor, Cluster, GroupConfig, Migration, ShareConfig, StreamsConfig,
    Text, Topic,
};
use flowstone_metadata::features::{CONSUMER_GROUPS, STREAMS_GROUPS};
use flowstone_metadata::{ConfigResource, Image, ResourceKind};
use flowstone_state_memory::StateMemory;
use flowstone_types::{NodeId, Offset, PartitionId, Timestamp, Uuid};
use std::cell::RefCell;
use std::collections::BTreeMap;
use std::rc::Rc;
use std::sync::{Arc, Weak};

/// The hash of each subscribed topic, for all groups of a shard. A hash is valid while the image has the same topic, by pointer.
#[derive(Default)]
pub struct TopicHashes(RefCell<BTreeMap<Uuid, (Weak<flowstone_metadata::Topic>, u64)>>);

impl TopicHashes {
    /// Forgets the topics that have changed or were deleted.
    pub fn prune(&self, deleted: Uuid) {
        self.0.borrow_mut().retain(|id, (topic, _)| *id != deleted && topic.strong_count() > 0);
    }
}

/// The cluster at one moment.
pub struct GroupCluster<'a> {
    hashes: &'a TopicHashes,
    image: Arc<Image>,
    config: Rc<Config>,
    topics_changed_at: Offset,
}

impl<'a> GroupCluster<'a> {
    /// The cluster as the shard knows it now.
    pub fn of(view: &ClusterView, hashes: &'a TopicHashes) -> Self {
        Self {
            hashes,
            image: view.image(),
            config: view.config(),
            topics_changed_at: view.topics_changed_at.get(),
        }
    }
}

impl Cluster for GroupCluster<'_> {
    fn topic(&self, name: &str) -> Option<Topic> {
        let topic = self.image.topics.named(name)?;
        Some(Topic { id: topic.id, partitions: topic.partition_count() as i32 })
    }

    fn topic_name(&self, id: Uuid) -> Option<Text> {
        self.image.topics.with_id(id).map(|topic| Arc::clone(&topic.name))
    }

    fn kept_topic(&self, id: Uuid) -> Option<Topic> {
        let kept = self.image.kept.undeletable(id)?;
        Some(Topic { id, partitions: kept.topic.partition_count() as i32 })
    }

    fn racks(&self, partition: PartitionId) -> Vec<&str> {
        let replicas =
            self.image.topics.partition(partition).into_iter().flat_map(|it| it.replicas.iter());
        replicas.filter_map(|id| self.image.brokers.get(id)?.rack.as_deref()).collect()
    }

    fn guarded_time(&self) -> Option<Timestamp> {
        Some(flowstone_runtime::guarded_clock())
    }

    fn topic_hash(&self, name: &str) -> Option<u64> {
        let topic = self.image.topics.named(name)?;
        let mut hashes = self.hashes.0.borrow_mut();
        if let Some((known, hash)) = hashes.get(&topic.id)
            && known.as_ptr() == Arc::as_ptr(topic)
        {
            return Some(*hash);
        }
        let hash = coordinators::topic_hash(name, self.topic(name)?, self);
        hashes.insert(topic.id, (Arc::downgrade(topic), hash));
        Some(hash)
    }

    fn topics_version(&self) -> i64 {
        self.topics_changed_at.0
    }

    fn group_config(&self, group: &str) -> GroupConfig {
        let resource = ConfigResource { kind: ResourceKind::Group, name: group.to_owned() };
        let set = self.image.configs.get(&resource);
        let own = |name| self.config.group_number(set?, name);
        // The server's value is here too, because it can change while the coordinator runs.
        let assignment_interval_ms = self.config.settings.consumer_assignment_interval_ms;
        GroupConfig {
            session_timeout_ms: own("consumer.session.timeout.ms"),
            heartbeat_interval_ms: own("consumer.heartbeat.interval.ms"),
            assignment_interval_ms: own("consumer.assignment.interval.ms")
                .or(Some(assignment_interval_ms)),
        }
    }

    fn outdated_broker(&self) -> Option<NodeId> {
        self.image.broker_without(CONSUMER_GROUPS)
    }

    fn share_config(&self, group: &str) -> ShareConfig {
        GroupSettings::of(&self.config, &self.image, group).membership()
    }

    fn streams_config(&self, group: &str) -> StreamsConfig {
        let resource = ConfigResource { kind: ResourceKind::Group, name: group.to_owned() };
        let set = self.image.configs.get(&resource);
        let server = &self.config.settings;
        let own = |name, server| {
            set.and_then(|set| self.config.group_number(set, name)).unwrap_or(server)
        };
        StreamsConfig {
            session_timeout_ms: own(
                "streams.session.timeout.ms",
                server.streams_session_timeout_ms,
            ),
            heartbeat_interval_ms: own(
                "streams.heartbeat.interval.ms",
                server.streams_heartbeat_interval_ms,
            ),
            assignment_interval_ms: own(
                "streams.assignment.interval.ms",
                server.streams_assignment_interval_ms,
            ),
            initial_rebalance_delay_ms: own(
                "streams.initial.rebalance.delay.ms",
                server.streams_initial_rebalance_delay_ms,
            ),
            standby_replicas: own("streams.num.standby.replicas", server.streams_standby_replicas),
            group_size_max: server.streams_size_max,
        }
    }

    fn broker_without_streams(&self) -> Option<NodeId> {
        self.image.broker_without(STREAMS_GROUPS)
    }
}

/// The settings of the group coordinators.
pub fn group_config(settings: &Settings, memory: StateMemory) -> coordinators::Config {
    coordinators::Config {
        session_timeout_ms_min: settings.group_session_timeout_ms_min,
        session_timeout_ms_max: settings.group_session_timeout_ms_max,
        initial_rebalance_delay_ms: settings.group_initial_rebalance_delay_ms,
        group_size_max: settings.group_size_max,
        offset_metadata_max: settings.offset_metadata_bytes_max,
        offsets_retention_ms: i64::from(settings.offsets_retention_minutes) * 60_000,
        cleanup_interval_ms: settings.offsets_retention_check_interval_ms,
        consumer: consumer_config(settings),
        memory,
    }
}

fn consumer_config(settings: &Settings) -> coordinators::ConsumerConfig {
    // The start has warned of Java classes.
    let named = settings.consumer_assignors.0.iter().filter_map(|name| Assignor::named(name));
    let assignors = Some(named.collect::<Vec<_>>()).filter(|known| !known.is_empty());
    coordinators::ConsumerConfig {
        session_timeout_ms: settings.consumer_session_timeout_ms,
        heartbeat_interval_ms: settings.consumer_heartbeat_interval_ms,
        assignment_interval_ms: settings.consumer_assignment_interval_ms,
        regex_refresh_interval_ms: settings.consumer_regex_refresh_interval_ms,
        group_size_max: settings.consumer_group_size_max,
        assignors: assignors.unwrap_or_else(|| coordinators::ConsumerConfig::default().assignors),
        migration: match &*settings.consumer_migration_policy.to_ascii_lowercase() {
            "disabled" => Migration::Disabled,
            "downgrade" => Migration::Downgrade,
            "upgrade" => Migration::Upgrade,
            _ => Migration::Bidirectional,
        },
    }
}
