//! Checks a topology, and derives its tasks and the partitions of its internal topics from the cluster's topics.

use crate::cluster::Cluster;
use crate::config::JOIN_BYTES_MAX;
use crate::error::{Error, Failure};
use crate::partition::java_hash;
use crate::request::Text;
use alloc::collections::{BTreeMap, BTreeSet};
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;
use flowstone_messages::streams::{Status, StatusCode, Subtopology, TopicInfo, Topology};
use flowstone_schema::{Message, UnknownTags};
use flowstone_state_memory::{entry_bytes, node_bytes, text_bytes};
use flowstone_types::{is_internal_topic, valid_topic_name};

/// Maximum number of tasks of a group, without standby tasks. An assignment takes about a microsecond for each.
pub const TASKS_MAX: usize = 100_000;
/// Longest id of a subtopology. Kafka Streams numbers them.
pub(super) const SUBTOPOLOGY_ID_BYTES_MAX: usize = 255;
/// Topics that a message names. The others are counted.
const NAMED_MAX: usize = 3;
/// The memory for a topology, as a multiple of its record. Most of it is for names of about 40 bytes.
const MEMORY_PER_BYTE: usize = 4;

/// A topology, with what requests look up in it.
#[derive(Debug)]
pub(super) struct StoredTopology {
    pub topology: Topology,
    /// The position of each subtopology, by its id.
    pub places: BTreeMap<Text, usize>,
    /// The subtopology that reads each topic.
    pub readers: BTreeMap<Text, Text>,
    /// The topics that must exist.
    pub required: BTreeSet<Text>,
    pub bytes: usize,
}

/// What a topology comes to with the cluster's topics.
#[derive(Default, Debug)]
pub(super) struct Configured {
    /// The number of tasks of each subtopology. Empty while there is a problem.
    pub tasks: BTreeMap<Text, i32>,
    /// Why no task can be assigned.
    pub problem: Option<Status>,
    /// The internal topics that must be created.
    pub missing: Vec<TopicInfo>,
}

enum Unusable {
    /// No change of the cluster's topics helps.
    Invalid(String),
    Waiting(Status),
}

/// Makes the checks that need no cluster.
pub(super) fn check(topology: &Topology) -> Result<(), Failure> {
    let invalid = |message: String| Err(Failure::new(Error::StreamsInvalidTopology, message));
    let record_bytes = topology.to_vec(0).map_or(usize::MAX, |record| record.len());
    if record_bytes > JOIN_BYTES_MAX {
        return invalid(format!("The topology does not fit a record of {JOIN_BYTES_MAX} bytes."));
    } else if topology.epoch < 0 {
        return invalid("Topology epoch must be non-negative.".into());
    } else if let Some(name) = topology.topics().find(|name| is_internal_topic(name)) {
        return invalid(format!(
            "Use of Kafka internal topics {name} in a Kafka Streams topology is prohibited."
        ));
    } else if let Some(name) = topology.topics().find(|name| !valid_topic_name(name)) {
        return invalid(format!("Topic names {name:.300} are not valid topic names."));
    }
    // Kafka Streams never reads a topic twice. Each reader would add all its partitions to the endpoints.
    let mut ids = BTreeSet::new();
    let mut inputs = BTreeSet::new();
    for subtopology in &topology.subtopologies {
        let id = &subtopology.subtopology_id;
        let is_within = |places: &[i16], len: usize| {
            places.iter().all(|place| usize::try_from(*place).is_ok_and(|place| place < len))
        };
        let has_valid_groups = subtopology.copartition_groups.iter().all(|group| {
            is_within(&group.source_topics, subtopology.source_topics.len())
                && is_within(
                    &group.repartition_source_topics,
                    subtopology.repartition_source_topics.len(),
                )
        });
        let mut changelogs = subtopology.state_changelog_topics.iter();
        if id.len() > SUBTOPOLOGY_ID_BYTES_MAX || !ids.insert(id) {
            return invalid(format!("The subtopology id {id:.300} is too long, or occurs twice."));
        } else if subtopology.inputs().next().is_none() {
            return invalid(format!("No source topics found for subtopology {id}"));
        } else if let Some(name) = subtopology.inputs().find(|name| !inputs.insert(*name)) {
            return invalid(format!("Topic {name} is a source topic more than once."));
        } else if !has_valid_groups {
            return invalid(format!("A copartition group of subtopology {id} has no such topic."));
        } else if let Some(topic) = changelogs.find(|topic| topic.partitions != 0) {
            return invalid(format!(
                "Changelog topic {} must have an undefined partition count, but it is set to {}.",
                topic.name, topic.partitions
            ));
        }
        for topic in subtopology.internal_topics() {
            let mut keys = BTreeSet::new();
            if topic.partitions < 0 || !topic.topic_configs.iter().all(|it| keys.insert(&it.key)) {
                let name = &topic.name;
                return invalid(format!(
                    "Topic {name} has a negative partition count, or a config that occurs twice."
                ));
            }
        }
    }
    Ok(())
}

impl StoredTopology {
    /// Tagged fields are dropped, because their numbers may mean something else in a record than in a request.
    pub fn new(mut topology: Topology) -> Self {
        topology.unknown_tags = UnknownTags::default();
        for it in &mut topology.subtopologies {
            let groups = it.copartition_groups.iter_mut().map(|group| &mut group.unknown_tags);
            let topics = it.state_changelog_topics.iter_mut();
            let topics = topics.chain(&mut it.repartition_source_topics).flat_map(|topic| {
                let configs = topic.topic_configs.iter_mut().map(|it| &mut it.unknown_tags);
                configs.chain([&mut topic.unknown_tags])
            });
            for tags in groups.chain(topics).chain([&mut it.unknown_tags]) {
                *tags = UnknownTags::default();
            }
        }
        let mut places = BTreeMap::new();
        let mut readers = BTreeMap::new();
        let mut required = BTreeSet::new();
        for (place, subtopology) in topology.subtopologies.iter().enumerate() {
            let id = Text::from(&*subtopology.subtopology_id);
            readers.extend(subtopology.inputs().map(|name| (Text::from(&**name), id.clone())));
            required.extend(subtopology.state_changelog_topics.iter().map(|it| (*it.name).into()));
            places.insert(id, place);
        }
        required.extend(readers.keys().cloned());
        let record_bytes = topology.to_vec(0).map_or(0, |record| record.len());
        let of_topic =
            |name: &Text| text_bytes(name) + entry_bytes::<[Text; 3]>() + size_of::<TopicInfo>();
        let of_subtopology = size_of::<Subtopology>() + 2 * entry_bytes::<(Text, usize)>();
        let bytes = 4 * node_bytes::<[Text; 2]>()
            + record_bytes * MEMORY_PER_BYTE
            + places.len() * of_subtopology
            + required.iter().map(of_topic).sum::<usize>();
        Self { topology, places, readers, required, bytes }
    }

    pub fn subtopology(&self, id: &str) -> Option<&Subtopology> {
        Some(&self.topology.subtopologies[*self.places.get(id)?])
    }

    /// Whether both are the same, apart from the order of their subtopologies.
    pub fn is_same(&self, other: &Self) -> bool {
        let is_in_other = |it: &Subtopology| other.subtopology(&it.subtopology_id) == Some(it);
        (self.topology.epoch, self.places.len()) == (other.topology.epoch, other.places.len())
            && self.topology.subtopologies.iter().all(is_in_other)
    }

    pub fn configure(&self, cluster: &dyn Cluster) -> Result<Configured, Failure> {
        let mut counts = PartitionCounts { cluster, decided: BTreeMap::new() };
        match self.decide(&mut counts) {
            Ok(configured) => Ok(configured),
            Err(Unusable::Waiting(problem)) => {
                Ok(Configured { problem: Some(problem), ..Configured::default() })
            }
            Err(Unusable::Invalid(message)) => {
                Err(Failure::new(Error::StreamsInvalidTopology, message))
            }
        }
    }

    fn decide<'a>(&'a self, counts: &mut PartitionCounts<'a>) -> Result<Configured, Unusable> {
        let all = in_kafkas_order(&self.topology.subtopologies);
        let sources = all.iter().flat_map(|it| &it.source_topics);
        let absent: BTreeSet<_> = sources.filter(|name| counts.existing(name).is_none()).collect();
        if !absent.is_empty() {
            let detail = format!("Source topics {} are missing.", summary(absent.iter()));
            return Err(Unusable::Waiting(StatusCode::MissingSourceTopics.with(detail)));
        }
        counts.decide_repartitions(&all)?;
        for subtopology in &all {
            counts.enforce_copartitioning(subtopology)?;
        }
        let mut tasks = BTreeMap::new();
        for subtopology in &all {
            let count = subtopology.inputs().map(|name| counts.of(name)).max().unwrap_or(0);
            let changelogs = subtopology.state_changelog_topics.iter();
            counts.decided.extend(changelogs.map(|topic| (&*topic.name, count)));
            tasks.insert(Text::from(&*subtopology.subtopology_id), count);
        }
        let total: u64 = tasks.values().map(|count| u64::from(count.unsigned_abs())).sum();
        if total > TASKS_MAX as u64 {
            let message = format!("The topology has {total} tasks. The limit is {TASKS_MAX}.");
            return Err(Unusable::Invalid(message));
        }
        let mut missing = BTreeMap::new();
        for topic in all.iter().flat_map(|it| it.internal_topics()) {
            let name = &topic.name;
            let partitions = counts.decided[&*topic.name];
            match counts.existing(name) {
                None => _ = missing.insert(name, TopicInfo { partitions, ..topic.clone() }),
                Some(found) if found == partitions => {}
                Some(found) => {
                    return Err(wrongly_partitioned(format!(
                        "Existing topic {name} has different number of partitions: expected {partitions}, found {found}"
                    )));
                }
            }
        }
        if missing.is_empty() {
            return Ok(Configured { tasks, ..Configured::default() });
        }
        let detail = format!("Internal topics are missing: {}", summary(missing.keys()));
        Ok(Configured {
            tasks: BTreeMap::new(),
            problem: Some(StatusCode::MissingInternalTopics.with(detail)),
            missing: missing.into_values().collect(),
        })
    }
}

struct PartitionCounts<'a> {
    cluster: &'a dyn Cluster,
    /// The partitions that each internal topic should have.
    decided: BTreeMap<&'a str, i32>,
}

impl<'a> PartitionCounts<'a> {
    fn existing(&self, name: &str) -> Option<i32> {
        self.cluster.topic(name).map(|topic| topic.partitions)
    }

    fn of(&self, name: &str) -> i32 {
        self.existing(name).or_else(|| self.decided.get(name).copied()).unwrap_or(0)
    }

    /// A repartition topic without a count of its own gets that of the largest input of its writer. The subtopologies
    /// are visited in rounds, each as soon as the count of one of its inputs is known.
    fn decide_repartitions(&mut self, all: &[&'a Subtopology]) -> Result<(), Unusable> {
        let mut readers: BTreeMap<&str, Vec<usize>> = BTreeMap::new();
        let mut ready = BTreeSet::new();
        for (place, subtopology) in all.iter().enumerate() {
            for topic in &subtopology.repartition_source_topics {
                readers.entry(&topic.name).or_default().push(place);
                self.decided
                    .extend((topic.partitions != 0).then_some((&*topic.name, topic.partitions)));
            }
            ready.extend((!subtopology.source_topics.is_empty()).then_some(place));
        }
        ready.extend(self.decided.keys().flat_map(|name| &readers[name]));
        let mut visited = BTreeSet::new();
        let mut next = 0;
        while let Some(&place) = ready.range(next..).next().or(ready.first()) {
            ready.remove(&place);
            visited.insert(place);
            next = place + 1;
            let subtopology = all[place];
            let internal = subtopology.repartition_source_topics.iter();
            let internal = internal.filter_map(|topic| self.decided.get(&*topic.name).copied());
            let external = subtopology.source_topics.iter().filter_map(|name| self.existing(name));
            let count = internal.chain(external).max().expect("the count of an input is known");
            for sink in &subtopology.repartition_sink_topics {
                if !self.decided.contains_key(&**sink) {
                    self.decided.insert(sink, count);
                    let waiting = readers.get(&**sink).into_iter().flatten();
                    ready.extend(waiting.filter(|place| !visited.contains(*place)));
                }
            }
        }
        match readers.keys().find(|name| !self.decided.contains_key(*name)) {
            None => Ok(()),
            Some(name) => Err(Unusable::Invalid(format!(
                "Failed to compute number of partitions for repartition topic {name}: it is never used as a sink topic, or is part of a loop."
            ))),
        }
    }

    /// Source topics, and repartition topics with a count of their own, must agree. The other topics follow them.
    fn enforce_copartitioning(&mut self, subtopology: &'a Subtopology) -> Result<(), Unusable> {
        for group in &subtopology.copartition_groups {
            let sources = group.source_topics.iter();
            let sources = sources.filter_map(|at| subtopology.source_topics.get(*at as usize));
            let internal = group.repartition_source_topics.iter();
            let internal =
                internal.filter_map(|at| subtopology.repartition_source_topics.get(*at as usize));
            let fixed = internal.clone().filter(|topic| topic.partitions != 0);
            let fixed: BTreeMap<&str, i32> = (sources.map(|name| (&**name, self.of(name))))
                .chain(fixed.map(|topic| (&*topic.name, topic.partitions)))
                .collect();
            let largest = internal.clone().map(|topic| self.of(&topic.name)).max();
            let Some(count) = fixed.values().next().copied().or(largest) else { continue };
            if fixed.values().any(|other| *other != count) {
                // The first topic with each count shows the conflict.
                let examples: BTreeMap<_, _> = fixed.iter().rev().map(|(it, n)| (n, it)).collect();
                let examples = examples.iter().map(|(count, name)| format!("{name}={count}"));
                return Err(wrongly_partitioned(format!(
                    "Following topics do not have the same number of partitions: [{{{}}}]",
                    summary(examples)
                )));
            }
            self.decided.extend(internal.map(|topic| (&*topic.name, count)));
        }
        Ok(())
    }
}

/// The partition counts depend on the order in which the subtopologies are visited. This is the order of Java's `HashMap`,
/// which Kafka uses. Another order could refuse the internal topics that Kafka has created.
fn in_kafkas_order(subtopologies: &[Subtopology]) -> Vec<&Subtopology> {
    let buckets = (subtopologies.len() * 4).div_ceil(3).next_power_of_two().max(16);
    let mut all: Vec<_> = subtopologies.iter().collect();
    all.sort_by_cached_key(|it| {
        let hash = java_hash(&it.subtopology_id) as u32;
        (hash ^ (hash >> 16)) as usize % buckets
    });
    all
}

fn wrongly_partitioned(detail: String) -> Unusable {
    Unusable::Waiting(StatusCode::IncorrectlyPartitionedTopics.with(detail))
}

fn summary(names: impl ExactSizeIterator<Item = impl AsRef<str>>) -> String {
    let more = names.len().saturating_sub(NAMED_MAX);
    let named: Vec<String> = names.take(NAMED_MAX).map(|name| name.as_ref().into()).collect();
    let named = named.join(", ");
    if more == 0 { named } else { format!("{named} and {more} additional topics") }
}
