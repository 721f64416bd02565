//! Decides which topics the repaired cluster has, and finds their logs.
//!
//! Invariant: a topic with records is left out only if a node's metadata shows that it was deleted, or if another topic
//! has its name. Its directories stay on the disks.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::string::{String, ToString};
use alloc::sync::Arc;
use alloc::vec::Vec;
use flowstone_config::{MirrorState, topic_key};
use flowstone_metadata::{ConfigResource, Image, ResourceKind, Topic};
use flowstone_types::{NodeId, Uuid, is_compacted_internal_topic};

use crate::placement::Found;
use crate::saved::{NodeState, Replica};

/// An unclean election can truncate the other replicas.
pub const UNCLEAN_KEY: &str = "unclean.leader.election.enable";
/// The topic configs that decide which records are deleted.
const RETENTION_KEYS: [&str; 7] = [
    "cleanup.policy",
    "retention.bytes",
    "retention.ms",
    "delete.retention.ms",
    "min.compaction.lag.ms",
    "max.compaction.lag.ms",
    UNCLEAN_KEY,
];
/// The configs that say who has written the latest records of a topic. They stay with these records.
const MIRROR_KEYS: [&str; 2] = [MirrorState::KEY, MirrorState::SOURCE_KEY];

/// A directory counts as a further partition if at most so many before it have no directory. One with a higher index is
/// somebody's copy, such as `orders-20260301`.
const MISSING_PARTITIONS_MAX: i32 = 1_000;

/// What the operator must know about a topic.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum TopicChange {
    /// The topic was created after the backup. It keeps its configs.
    Newer,
    /// No metadata has the topic, only the disks. Its configs are lost, and its retention is unlimited.
    OnlyOnDisks,
    /// The backup has other configs for retention, compaction or unclean elections than the latest metadata, in the topic or
    /// as the brokers' default. The topic keeps the latest values, because those of the backup could delete records.
    OtherRetention,
    /// The topic allowed unclean elections, and one of its replicas is behind. That replica would lead if its broker started
    /// first, so the repair forbids unclean elections for the topic.
    UncleanElection,
    /// Partition directories with this name belong to no partition of the cluster, and are not used.
    Unused,
}

/// A topic of the repaired cluster.
pub struct Kept<'a> {
    pub id: Uuid,
    /// Its latest metadata.
    pub told: Option<&'a Arc<Topic>>,
    pub configs: Option<Arc<BTreeMap<String, String>>>,
    pub partitions: i32,
    /// The logs of each partition, one for each broker.
    pub logs: BTreeMap<i32, Vec<Found<'a>>>,
}

/// The topics by name, and the notes about them. `base` has the configs, and `latest` is at least as recent.
pub fn choose<'a>(
    base: &'a Image,
    latest: &'a Image,
    nodes: &[&'a NodeState],
) -> (BTreeMap<&'a str, Kept<'a>>, Vec<(String, TopicChange)>) {
    let mut on_disks: BTreeMap<&str, Vec<Found<'_>>> = BTreeMap::new();
    for node in nodes {
        for log in &node.replicas {
            let broker = NodeId(node.config.node_id);
            let found = Found { broker, log, may_be_newer: may_be_newer(node, log) };
            on_disks.entry(&log.topic).or_default().push(found);
        }
    }
    for topic in base.topics.iter().chain(latest.topics.iter()) {
        on_disks.entry(&topic.name).or_default();
    }
    let (mut kept, mut changes) = (BTreeMap::new(), Vec::new());
    let mut ids = BTreeSet::new();
    let differs = |resource: &_, key| base.config(resource, key) != latest.config(resource, key);
    let brokers = broker_resources(base, latest);
    let other_defaults =
        RETENTION_KEYS.map(|key| (key, brokers.iter().any(|it| differs(it, default_key(key)))));
    let latest_keys: Vec<&str> = RETENTION_KEYS.into_iter().chain(MIRROR_KEYS).collect();
    for (name, logs) in on_disks {
        let mut note = |change| changes.push((name.to_string(), change));
        let told = latest.topics.named(name).or_else(|| base.topics.named(name));
        let id = told.map(|topic| topic.id);
        // A log without a topic id belongs to the topic of its name, as at a start.
        let is_of = |found: &Found<'_>, id| [id, Uuid::ZERO].contains(&found.log.topic_id);
        let has_logs = |id: &Uuid| logs.iter().any(|found| found.log.topic_id == *id);
        let is_new = |id: &Uuid| [base, latest].iter().all(|it| it.topics.with_id(*id).is_none());
        let id = id.filter(has_logs).or_else(|| unknown_id(&logs).filter(is_new)).or(id);
        // A copied directory may have the id of a topic with another name.
        let id = id.filter(|id| ids.insert(*id));
        let told = told.filter(|topic| Some(topic.id) == id);
        let known = told.map_or(0, |topic| topic.partition_count() as i32);
        let of_topic = logs.iter().filter(|found| id.is_some_and(|id| is_of(found, id)));
        let found = partition_count(known, of_topic);
        let is_used = |it: &Found<'_>| id.is_some_and(|id| is_of(it, id)) && it.log.index < found;
        if logs.iter().any(|found| found.log.end > 0 && !is_used(found)) {
            note(TopicChange::Unused);
        }
        let Some(id) = id.filter(|_| found > 0) else { continue };
        let resource = ConfigResource::topic(name);
        let configs = if told.is_none() {
            note(TopicChange::OnlyOnDisks);
            Some(Arc::new(keep_everything(name)))
        } else if base.topics.with_id(id).is_none() {
            note(TopicChange::Newer);
            latest.configs.get(&resource).cloned()
        } else if latest.topics.with_id(id).is_none() {
            base.configs.get(&resource).cloned()
        } else {
            let is_other = |(key, is_other_default)| {
                differs(&resource, key)
                    || (is_other_default && latest.config(&resource, key).is_none())
            };
            if other_defaults.into_iter().any(is_other) {
                note(TopicChange::OtherRetention);
            }
            with_latest(base, latest, &resource, &latest_keys)
        };
        let logs = by_partition(logs.iter().copied().filter(is_used));
        // A power failure can remove the directory of an empty partition. Group ids and transactional ids are hashed to
        // the partitions of an internal topic, so their number must not change.
        let internal = nodes.iter().flat_map(|node| &node.config.internal_topics);
        let configured = internal.filter(|topic| topic.name == name).map(|it| it.partitions).max();
        let partitions = configured.filter(|_| told.is_none()).unwrap_or(0).max(found);
        kept.insert(name, Kept { id, told, configs, partitions, logs });
    }
    (kept, changes)
}

/// Gives the brokers in `image` their latest retention. That of a backup could delete records.
pub fn keep_default_retention(image: &mut Image, latest: &Image) {
    for resource in broker_resources(image, latest) {
        match with_latest(image, latest, &resource, &RETENTION_KEYS.map(default_key)) {
            Some(configs) => image.configs.insert(resource, configs),
            None => image.configs.remove(&resource),
        };
    }
}

/// The broker config that has the default of a topic config, and can be changed while the broker runs.
fn default_key(key: &str) -> &'static str {
    topic_key(key).expect("it is a topic config").synonyms[0]
}

/// The brokers that have configs in one of the images, and the default of all brokers if it has any.
fn broker_resources(base: &Image, latest: &Image) -> BTreeSet<ConfigResource> {
    let all = base.configs.keys().chain(latest.configs.keys());
    all.filter(|resource| resource.kind == ResourceKind::Broker).cloned().collect()
}

/// The configs of a resource in `base`, except that `keys` are as in `latest`. `None` if there are no configs.
fn with_latest(
    base: &Image,
    latest: &Image,
    resource: &ConfigResource,
    keys: &[&str],
) -> Option<Arc<BTreeMap<String, String>>> {
    let mut configs = base.configs.get(resource).map(|it| (**it).clone()).unwrap_or_default();
    configs.retain(|key, _| !keys.contains(&key.as_str()));
    let value = |key: &&str| Some(((*key).into(), latest.config(resource, key)?.into()));
    configs.extend(keys.iter().filter_map(value));
    (!configs.is_empty()).then(|| Arc::new(configs))
}

/// Whether a log may be newer than all metadata. On a broker with its whole metadata log, a directory that the latest metadata
/// does not know was left by a deleted topic.
fn may_be_newer(node: &NodeState, log: &Replica) -> bool {
    (!node.metadata.exists() || node.metadata.is_damaged) && !log.topic_id.is_zero()
}

/// The topic id of the longest log that may be newer than all metadata.
fn unknown_id(logs: &[Found<'_>]) -> Option<Uuid> {
    let logs = logs.iter().filter(|found| found.may_be_newer);
    logs.map(|found| (found.log.end, found.log.topic_id)).max().map(|(_, id)| id)
}

/// The number of partitions of a topic with these logs. The metadata has `known`.
fn partition_count<'a>(known: i32, logs: impl Iterator<Item = &'a Found<'a>>) -> i32 {
    let indexes: BTreeSet<i32> =
        logs.filter(|found| found.may_be_newer).map(|found| found.log.index).collect();
    indexes.into_iter().fold(known, |count, index| {
        if (0..=MISSING_PARTITIONS_MAX).contains(&(index - count)) { index + 1 } else { count }
    })
}

fn by_partition<'a>(logs: impl Iterator<Item = Found<'a>>) -> BTreeMap<i32, Vec<Found<'a>>> {
    let mut partitions: BTreeMap<i32, Vec<Found<'a>>> = BTreeMap::new();
    for found in logs {
        partitions.entry(found.log.index).or_default().push(found);
    }
    for logs in partitions.values_mut() {
        logs.sort_by_key(|it| (it.broker, it.log.is_future, core::cmp::Reverse(it.rank())));
        logs.dedup_by_key(|it| it.broker);
    }
    partitions
}

/// The configs of a topic whose own are lost. The default retention could delete its records.
fn keep_everything(name: &str) -> BTreeMap<String, String> {
    let configs: &[_] = if is_compacted_internal_topic(name) {
        &[("cleanup.policy", "compact")]
    } else {
        &[("cleanup.policy", "delete"), ("retention.bytes", "-1"), ("retention.ms", "-1")]
    };
    configs.iter().map(|(key, value)| ((*key).to_string(), (*value).to_string())).collect()
}
