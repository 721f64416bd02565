//! Decides which topics the repaired cluster has, and finds their logs.
//!
//! Invariants:
//!
//! - A deletion that any metadata shows holds. The directories that are left of such a topic stay on the disks.
//! - If the disks contradict the metadata or each other, the operator chooses.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::string::{String, ToString};
use alloc::sync::Arc;
use alloc::vec::Vec;
use flowstone_config::{Overrides, TopicTiering};
use flowstone_metadata::{ConfigResource, Topic};
use flowstone_types::{NodeId, Timestamp, Uuid, is_compacted_internal_topic, is_internal_topic};

use crate::error::{Candidate, PlanError};
use crate::placement::Found;
use crate::restore;
use crate::sources::{Choices, Sources};

/// A directory counts as a further partition if at most so many before it have no directory. One with a higher index is
/// somebody's copy, such as `orders-20260301`.
const MISSING_PARTITIONS_MAX: i32 = 1_000;

/// What the operator must know about a topic.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum TopicChange {
    /// The topic was created after the backup. It keeps its configs.
    Newer,
    /// The same, but ACLs that also match older topics return to the backup, and so the topic's access changes.
    NewerWithOtherAcls,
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
    /// The backup or a broker has this topic, which was deleted. It stays deleted.
    Deleted(Uuid),
    /// The same for a topic that can be undeleted.
    Kept(Uuid),
    /// The operator has chosen this id for the name.
    Chosen(Uuid),
}

/// A topic of the repaired cluster.
pub struct Chosen<'a> {
    pub name: &'a str,
    pub id: Uuid,
    /// Its latest metadata.
    pub told: Option<&'a Arc<Topic>>,
    pub configs: Overrides,
    pub partitions: i32,
    /// The logs of each partition, one for each broker.
    pub logs: BTreeMap<i32, Vec<Found<'a>>>,
}

/// The topics of the repaired cluster, sorted by name.
#[derive(Default)]
pub struct Selection<'a> {
    pub live: Vec<Chosen<'a>>,
    /// The deleted topics whose kept logs may be newer than the metadata. The other kept topics stay as they are.
    pub kept: Vec<Chosen<'a>>,
    pub changes: Vec<(String, TopicChange)>,
}

/// What the metadata and the disks show about a topic id.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Evidence {
    Live,
    /// The metadata has the topic, and no broker has a log.
    Empty,
    /// Some brokers have deleted the topic, and others have not. Or it has records, and only the backup lacks it.
    Contradictory,
    Deleted,
    /// A broker with its whole metadata has logs of a topic that no metadata has.
    Unknown,
}

/// The logs under one topic name, by topic id.
type Logs<'a> = BTreeMap<Uuid, Vec<Found<'a>>>;

/// Chooses at most one topic id for each name.
pub fn choose<'a>(sources: &'a Sources<'_>, choices: &Choices) -> Result<Selection<'a>, PlanError> {
    let names = by_name(sources);
    for (name, id) in &choices.topics {
        let has_id = |logs: &Logs<'_>| id.is_none_or(|id| !id.is_zero() && logs.contains_key(&id));
        if !names.get(name.as_str()).is_some_and(has_id) {
            return Err(PlanError::UnknownTopic(name.clone()));
        }
    }
    let mut selection = Selection::default();
    let mut candidates = Vec::new();
    let mut seen = BTreeSet::new();
    let is_only_missing = |id: &Uuid| sources.only_missing_in_backup.contains(id);
    for (name, mut logs) in names {
        // A log without a topic id belongs to the topic of its name, as at a start.
        let mut without_id = logs.remove(&Uuid::ZERO).unwrap_or_default();
        // A copied directory may have the id of a topic with another name.
        let mut is_own =
            |id| sources.topic(id).map_or_else(|| seen.insert(id), |it| *it.name == *name);
        let copies = logs.extract_if(.., |id, _| !is_own(*id));
        let mut unused: Vec<Found<'_>> = copies.flat_map(|(_, logs)| logs).collect();
        let with = |wanted| -> Vec<Uuid> {
            logs.keys().copied().filter(|id| evidence(sources, *id, &logs[id]) == wanted).collect()
        };
        let live = with(Evidence::Live);
        let doubtful = with(Evidence::Contradictory);
        let choice = choices.topics.get(name).copied();
        if choice.is_none() && (live.len() > 1 || !doubtful.is_empty()) {
            let empty = with(Evidence::Empty);
            let replacing = empty.iter().filter(|_| doubtful.iter().any(is_only_missing));
            let ids = live.iter().chain(&doubtful).chain(replacing);
            candidates.extend(ids.map(|id| candidate(sources, name, *id, &logs[id])));
            continue;
        }
        let chosen = choice.unwrap_or_else(|| live.into_iter().chain(with(Evidence::Empty)).next());
        let mut changes = Vec::from_iter(choice.flatten().map(TopicChange::Chosen));
        for (id, mut logs) in logs {
            if Some(id) == chosen {
                if choice.is_some() && sources.topic(id).is_none() {
                    for found in &mut logs {
                        found.may_be_newer = true;
                    }
                }
                logs.append(&mut without_id);
                let (topic, change) = describe(sources, name, id, &logs);
                unused.extend(logs.iter().filter(|it| it.log.index >= topic.partitions));
                if topic.partitions > 0 {
                    changes.extend(change);
                    selection.live.push(topic);
                }
            } else if is_kept(sources, id, &logs) {
                changes.push(TopicChange::Kept(id));
                if sources.latest.kept.with_id(id).is_none()
                    || logs.iter().any(|it| it.may_be_newer)
                {
                    selection.kept.push(describe(sources, name, id, &logs).0);
                }
            } else if evidence(sources, id, &logs) == Evidence::Unknown {
                unused.extend(logs);
            } else {
                changes.push(TopicChange::Deleted(id));
            }
        }
        if unused.iter().chain(&without_id).any(|it| it.log.end > 0) {
            changes.push(TopicChange::Unused);
        }
        selection.changes.extend(changes.into_iter().map(|change| (name.to_string(), change)));
    }
    if candidates.is_empty() { Ok(selection) } else { Err(PlanError::Ambiguous(candidates)) }
}

/// All topics of the disks, the latest metadata and the backup.
fn by_name<'a>(sources: &'a Sources<'_>) -> BTreeMap<&'a str, Logs<'a>> {
    let mut names: BTreeMap<&str, Logs<'_>> = BTreeMap::new();
    for node in &sources.nodes {
        for (logs, is_kept) in [(&node.replicas, false), (&node.kept_logs, true)] {
            for log in logs {
                let may_be_newer = node.has_lost_metadata() && !log.topic_id.is_zero();
                // The directory of a kept log has only the start of a long name.
                let known = sources.topic(log.topic_id).filter(|_| is_kept);
                let of_name = names.entry(known.map_or(&*log.topic, |it| &*it.name)).or_default();
                let found = Found { broker: node.id(), log, may_be_newer, is_kept };
                of_name.entry(log.topic_id).or_default().push(found);
            }
        }
    }
    let live = sources.backup.iter().chain([&sources.latest]).flat_map(|it| it.topics.iter());
    for topic in live.chain(sources.latest.kept.all().map(|kept| &kept.topic)) {
        names.entry(&topic.name).or_default().entry(topic.id).or_default();
    }
    names
}

fn evidence(sources: &Sources<'_>, id: Uuid, logs: &[Found<'_>]) -> Evidence {
    let in_use = || logs.iter().filter(|it| !it.is_kept);
    let is_deleted_on_disks = !deleted_on(sources, id, logs).is_empty();
    if let Some(topic) = sources.latest.topics.with_id(id) {
        let mut replicas = topic.partitions().flat_map(|(_, it)| it.replicas.iter());
        let is_empty = logs.is_empty() && replicas.all(|it| sources.brokers.contains_key(it));
        return match (is_deleted_on_disks, in_use().next()) {
            (true, Some(_)) => Evidence::Contradictory,
            (true, None) => Evidence::Deleted,
            // After a crash, damage of the last batch looks like a torn write. That batch may be the deletion.
            (false, None) if !logs.is_empty() => Evidence::Contradictory,
            (false, _) if is_empty => Evidence::Empty,
            (false, _) => Evidence::Live,
        };
    }
    // A kept topic may have been undeleted since.
    let was_kept =
        sources.latest.kept.undeletable(id).is_some() || logs.iter().any(|it| it.is_kept);
    let is_unproven =
        sources.only_missing_in_backup.contains(&id) && in_use().any(|it| it.log.end > 0);
    match (in_use().any(|it| it.may_be_newer), was_kept) {
        (true, true) => Evidence::Contradictory,
        (_, false) if is_unproven => Evidence::Contradictory,
        _ if was_kept || sources.deleted.contains(&id) => Evidence::Deleted,
        (true, _) => Evidence::Live,
        (false, _) => Evidence::Unknown,
    }
}

/// The brokers that seem to have deleted a topic after the latest metadata. They keep its logs for an undelete, or they have no log of
/// it on the disk that had one, and no other broker has the log in their place.
fn deleted_on(sources: &Sources<'_>, id: Uuid, logs: &[Found<'_>]) -> BTreeSet<NodeId> {
    let keeping = logs.iter().filter(|it| it.is_kept && it.may_be_newer);
    let mut brokers: BTreeSet<NodeId> = keeping.map(|it| it.broker).collect();
    let topic = sources.latest.topics.with_id(id).filter(|it| !is_internal_topic(&it.name));
    let partitions = || topic.into_iter().flat_map(|it| it.partitions()).map(|(_, it)| it);
    let assigned: usize = partitions().map(|it| it.replicas.len()).sum();
    if logs.len() >= assigned || logs.iter().all(|it| it.log.end == 0) {
        return brokers;
    }
    let holders: BTreeSet<NodeId> = logs.iter().map(|it| it.broker).collect();
    for (broker, directory) in partitions().flat_map(|it| it.replicas.iter().zip(&it.directories)) {
        let node = sources.brokers.get(broker).filter(|_| !holders.contains(broker));
        if node.is_some_and(|it| it.has_lost_metadata() && it.directories.contains(directory)) {
            brokers.insert(*broker);
        }
    }
    brokers
}

/// Whether a deleted topic can be undeleted after the repair.
fn is_kept(sources: &Sources<'_>, id: Uuid, logs: &[Found<'_>]) -> bool {
    if let Some(kept) = sources.latest.kept.with_id(id) {
        return kept.released_by.is_none();
    }
    let is_deletion_lost = sources.latest.topics.with_id(id).is_some();
    logs.iter().any(|it| it.is_kept && (it.may_be_newer || is_deletion_lost))
}

fn candidate(sources: &Sources<'_>, name: &str, id: Uuid, logs: &[Found<'_>]) -> Candidate {
    let partitions = by_partition(logs.iter().copied());
    let best = || partitions.values().filter_map(|logs| logs.iter().max_by_key(|it| it.rank()));
    let brokers: BTreeSet<_> = logs.iter().filter(|it| !it.is_kept).map(|it| it.broker).collect();
    let timestamps = best().flat_map(|it| &it.log.segments).map(|it| it.max_timestamp);
    Candidate {
        topic: name.into(),
        id,
        is_in_metadata: sources.latest.topics.with_id(id).is_some(),
        brokers: brokers.into_iter().collect(),
        deleted_on: deleted_on(sources, id, logs).into_iter().collect(),
        records: best().map(|it| it.log.end - it.log.start).sum(),
        bytes: best().map(|it| it.log.bytes()).sum(),
        last_timestamp: Timestamp(timestamps.max().unwrap_or(-1)),
    }
}

/// The partitions and configs of a topic, and what the operator must know about its configs.
fn describe<'a>(
    sources: &'a Sources<'_>,
    name: &'a str,
    id: Uuid,
    logs: &[Found<'a>],
) -> (Chosen<'a>, Option<TopicChange>) {
    let told = sources.topic(id);
    let latest = &sources.latest;
    let resource = ConfigResource::topic(name);
    let backup = sources.backup.as_ref().filter(|it| it.topics.with_id(id).is_some());
    let (mut configs, change) = match (latest.kept.with_id(id), latest.topics.with_id(id), backup) {
        (Some(kept), ..) => (Overrides::clone(&kept.configs), None),
        (None, Some(_), Some(backup)) => (
            restore::configs(latest, backup, &resource, false),
            restore::has_other_retention(latest, backup, &resource)
                .then_some(TopicChange::OtherRetention),
        ),
        (None, Some(_), None) => (
            restore::configs_of(latest, &resource),
            sources.backup.is_some().then_some(TopicChange::Newer),
        ),
        (None, None, Some(backup)) => (restore::configs_of(backup, &resource), None),
        (None, None, None) => (keep_everything(sources, name), Some(TopicChange::OnlyOnDisks)),
    };
    if !TopicTiering::is_set(&configs) {
        // Tiered storage may have been turned on again since. With this key, the brokers would delete all remote records.
        configs.remove("remote.log.delete.on.disable");
    }
    let found = partition_count(told.map_or(0, |it| it.partition_count() as i32), logs.iter());
    let logs = by_partition(logs.iter().copied().filter(|it| it.log.index < found));
    // A power failure can remove the directory of an empty partition. Group ids and transactional ids are hashed to
    // the partitions of an internal topic, so their number must not change.
    let internal = sources.nodes.iter().flat_map(|node| &node.config.internal_topics);
    let configured = internal.filter(|topic| topic.name == name).map(|it| it.partitions).max();
    let partitions = configured.filter(|_| told.is_none() && found > 0).unwrap_or(0).max(found);
    (Chosen { name, id, told, configs, partitions, logs }, change)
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
        logs.sort_by_key(|it| {
            (it.broker, it.is_kept, it.log.is_future, core::cmp::Reverse(it.rank()))
        });
        logs.dedup_by_key(|it| it.broker);
    }
    partitions
}

/// The configs of a topic whose own are lost. The default retention could delete its records. An internal topic gets
/// the configs with which a broker would create it.
fn keep_everything(sources: &Sources<'_>, name: &str) -> Overrides {
    let configs: &[_] = if is_compacted_internal_topic(name) {
        &[("cleanup.policy", "compact")]
    } else {
        &[("cleanup.policy", "delete"), ("retention.bytes", "-1"), ("retention.ms", "-1")]
    };
    let mut internal = sources.nodes.iter().flat_map(|node| &node.config.internal_topics);
    let own =
        internal.find(|topic| topic.name == name).into_iter().flat_map(|topic| &topic.configs);
    let own = own.map(|it| (it.key.clone(), it.value.clone()));
    configs
        .iter()
        .map(|(key, value)| ((*key).to_string(), (*value).to_string()))
        .chain(own)
        .collect()
}
