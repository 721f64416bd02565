//! Creates and deletes topics.
//!
//! The valid topics of a request take effect together, as one batch. The others get an error.

use crate::batch::{check_batch, check_fits, check_room, refuse_all};
use crate::change::topic_config;
use crate::configs::{check_compaction, check_internal_policy, check_topic_configs};
use crate::error::{ApiError, ErrorKind};
use crate::mirror::check_mirror;
use crate::mutations::Allowance;
use crate::partitions::{Placer, check_assignment, place_partitions};
use crate::registry::{check_not_owned, check_owner};
use crate::topic_rules::check_rules;
use crate::{Decision, Random, repeated};
use alloc::collections::{BTreeMap, BTreeSet};
use alloc::format;
use alloc::string::{String, ToString};
use alloc::vec::Vec;
use flowstone_config::{Config, TopicRules};
use flowstone_metadata::records::{ConfigRecord, RemoveTopicRecord, TopicRecord};
use flowstone_metadata::{ConfigResource, Image, MetadataRecord, ResourceKind};
use flowstone_types::{
    CLUSTER_METADATA, CONSUMER_OFFSETS, NodeId, PartitionId, TOPIC_NAME_BYTES_MAX, Uuid,
    valid_topic_name,
};

/// A topic to create.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct NewTopic {
    /// Its name.
    pub name: String,
    /// The number of partitions. -1 for the default, or if `assignments` is set.
    pub partitions: i32,
    /// The number of replicas. -1 for the default, or if `assignments` is set.
    pub replication_factor: i16,
    /// The replicas of each partition. Empty to let the controller place them.
    pub assignments: Vec<(i32, Vec<NodeId>)>,
    /// The configs. Null values are refused.
    pub configs: Vec<(String, Option<String>)>,
}

/// The meaning of -1: the controller's `num.partitions` and `default.replication.factor`.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct TopicDefaults {
    /// The number of partitions.
    pub partitions: i32,
    /// The number of replicas.
    pub replication_factor: i16,
}

/// The result for a created topic, or for a valid one with `validate_only`.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct CreatedTopic {
    /// Its id.
    pub id: Uuid,
    /// The number of partitions.
    pub partitions: i32,
    /// The number of replicas.
    pub replication_factor: i16,
    /// The configs in the request.
    pub configs: BTreeMap<String, String>,
}

/// Creates topics. Returns an answer for each name, in the order of the request. Duplicate names come last.
pub fn create_topics(
    image: &Image,
    topics: &[NewTopic],
    defaults: TopicDefaults,
    validate_only: bool,
    config: &Config,
    random: &mut Random<'_>,
) -> Decision<Vec<(String, Result<CreatedTopic, ApiError>)>> {
    let unbounded = &mut Allowance::unbounded();
    create_topics_within(
        &Placer::of(image),
        topics,
        defaults,
        validate_only,
        config,
        random,
        unbounded,
    )
}

/// The same with a quota (KIP-599). All valid topics count against it.
pub fn create_topics_within(
    placer: &Placer<'_>,
    topics: &[NewTopic],
    defaults: TopicDefaults,
    validate_only: bool,
    config: &Config,
    random: &mut Random<'_>,
    allowance: &mut Allowance<'_>,
) -> Decision<Vec<(String, Result<CreatedTopic, ApiError>)>> {
    let mut records = Vec::new();
    let mut answers = Vec::with_capacity(topics.len());
    // Topics with duplicate names are not created. Each such name gets one answer.
    let twice = repeated(topics.iter().map(|topic| topic.name.as_str()));
    let rules = (config, &config.topic_rules());
    for topic in topics.iter().filter(|topic| !twice.contains(topic.name.as_str())) {
        let created = create_topic(placer, topic, defaults, rules, random, allowance, &mut records);
        answers.push((topic.name.clone(), created));
    }
    answers.extend(twice.into_iter().map(|name| (name.to_string(), Err(named_twice()))));
    // If the records do not fit into one batch, the whole request fails, because its topics must take effect
    // together.
    let refused = |(_, answer): &(_, Result<CreatedTopic, ApiError>)| {
        answer.as_ref().err().filter(|error| error.kind == ErrorKind::PolicyViolation).cloned()
    };
    let too_large = answers.iter().find_map(refused);
    if let Some(too_large) = too_large.or_else(|| check_batch(placer.image, &records).err()) {
        refuse_all(&mut records, answers.iter_mut().map(|(_, answer)| answer), &too_large);
    }
    if validate_only {
        records.clear();
    }
    Decision::atomic(records, answers)
}

pub(crate) fn named_twice() -> ApiError {
    ApiError::new(ErrorKind::InvalidRequest, "Duplicate topic name.")
}

/// Appends the records of one topic. After an error, appends none.
fn create_topic(
    placer: &Placer<'_>,
    topic: &NewTopic,
    defaults: TopicDefaults,
    (config, rules): (&Config, &TopicRules),
    random: &mut Random<'_>,
    allowance: &mut Allowance<'_>,
    records: &mut Vec<MetadataRecord>,
) -> Result<CreatedTopic, ApiError> {
    let image = placer.image;
    check_name(image, &topic.name)?;
    let configs = creation_configs(topic)?;
    check_topic_configs(image, &topic.name, None, &configs, config)?;
    let resource = ConfigResource::topic(&topic.name);
    for (key, value) in &configs {
        check_compaction(image, &resource, key, Some(value))?;
        check_internal_policy(&topic.name, key, Some(value))?;
        check_mirror(image, &resource, key, Some(value))?;
    }
    let assignment = if topic.assignments.is_empty() {
        placed_by_us(placer, topic, defaults, random, records.len() + configs.len())?
    } else {
        check_room(records.len() + configs.len(), topic.assignments.len())?;
        assigned(image, topic)?
    };
    check_owner(image, (&topic.name, assignment.len()), &configs)?;
    if !rules.is_empty() {
        let ruled = config.ruled_configs(Some(&configs));
        let replicas = assignment[0].len();
        let broken = rules.broken_by_topic(&topic.name, assignment.len(), replicas, ruled);
        check_rules(&topic.name, broken)?;
    }
    allowance.take(assignment.len())?;
    let id = random.id();
    let created = CreatedTopic {
        id,
        partitions: assignment.len() as i32,
        replication_factor: assignment[0].len() as i16,
        configs,
    };
    let name = topic.name.clone();
    records.push(TopicRecord { name, topic_id: id, ..TopicRecord::default() }.into());
    records.extend(config_records(&topic.name, &created.configs));
    let version = image.metadata_version();
    let min_isr = created.configs.get("min.insync.replicas").map(String::as_str);
    let min_isr = min_isr.or_else(|| topic_config(image, &topic.name, "min.insync.replicas"));
    records.extend((0..).zip(assignment).map(|(index, replicas)| {
        let partition = placer.partition(replicas, min_isr);
        partition.to_record(PartitionId { topic: id, index }, version).into()
    }));
    Ok(created)
}

/// The configs of a new topic. They come before its partitions, because a broker needs them to open a partition.
pub(crate) fn config_records(
    topic: &str,
    configs: &BTreeMap<String, String>,
) -> impl Iterator<Item = MetadataRecord> {
    configs.iter().map(move |(key, value)| {
        let record = ConfigRecord {
            resource_type: ResourceKind::Topic.number(),
            resource_name: topic.to_string(),
            name: key.clone(),
            value: Some(value.clone()),
            ..ConfigRecord::default()
        };
        record.into()
    })
}

/// Checks the name: `[a-zA-Z0-9._-]{1,249}`. Names must also differ in more than `.` and `_`, which are the
/// same in metric names.
pub(crate) fn check_name(image: &Image, name: &str) -> Result<(), ApiError> {
    let invalid = |what: String| Err(ApiError::new(ErrorKind::InvalidTopic, what));
    if name == CLUSTER_METADATA {
        let message = format!("Creation of internal topic {CLUSTER_METADATA} is prohibited.");
        return Err(ApiError::new(ErrorKind::InvalidRequest, message));
    }
    if !valid_topic_name(name) {
        let what = match name {
            "" => "the empty string is not allowed".to_string(),
            "." | ".." => format!("'{name}' is not allowed"),
            long if long.len() > TOPIC_NAME_BYTES_MAX => {
                format!("its length is more than {TOPIC_NAME_BYTES_MAX}")
            }
            _ => format!(
                "'{name}' holds a character other than ASCII alphanumerics, '.', '_' and '-'"
            ),
        };
        return invalid(format!("Topic name is invalid: {what}"));
    }
    if image.topics.named(name).is_some() {
        let message = format!("Topic '{name}' already exists.");
        return Err(ApiError::new(ErrorKind::TopicAlreadyExists, message));
    }
    if let Some(other) = image.topics.colliding(name) {
        return invalid(format!("Topic '{name}' collides with existing topic: {other}"));
    }
    Ok(())
}

fn creation_configs(topic: &NewTopic) -> Result<BTreeMap<String, String>, ApiError> {
    let null: Vec<&str> =
        topic.configs.iter().filter(|(_, v)| v.is_none()).map(|(key, _)| key.as_str()).collect();
    if !null.is_empty() {
        let message = format!("Null value not supported for topic configs: {}", null.join(","));
        return Err(ApiError::new(ErrorKind::InvalidConfig, message));
    }
    let set = topic.configs.iter().filter_map(|(key, value)| Some((key.clone(), value.clone()?)));
    Ok(set.collect())
}

fn placed_by_us(
    placer: &Placer<'_>,
    topic: &NewTopic,
    defaults: TopicDefaults,
    random: &mut Random<'_>,
    records: usize,
) -> Result<Vec<Vec<NodeId>>, ApiError> {
    let replication_factor = match topic.replication_factor {
        -1 => defaults.replication_factor,
        told if told > 0 => told,
        _ => {
            let message =
                "Replication factor must be larger than 0, or -1 to use the default value.";
            return Err(ApiError::new(ErrorKind::InvalidReplicationFactor, message));
        }
    };
    let partitions = match topic.partitions {
        -1 => defaults.partitions,
        told if told > 0 => told,
        _ => {
            let message = "Number of partitions was set to an invalid non-positive value.";
            return Err(ApiError::new(ErrorKind::InvalidPartitions, message));
        }
    };
    check_room(records, partitions as usize)?;
    place_partitions(placer.image, partitions as usize, replication_factor as usize, random)
}

fn assigned(image: &Image, topic: &NewTopic) -> Result<Vec<Vec<NodeId>>, ApiError> {
    let refuse = |kind, message: String| Err(ApiError::new(kind, message));
    if topic.replication_factor != -1 {
        let message = "A manual partition assignment was specified, but replication factor was not set to -1.";
        return refuse(ErrorKind::InvalidRequest, message.into());
    }
    if topic.partitions != -1 {
        let message =
            "A manual partition assignment was specified, but numPartitions was not set to -1.";
        return refuse(ErrorKind::InvalidRequest, message.into());
    }
    let mut placed = BTreeMap::new();
    let mut replication_factor = None;
    for (index, replicas) in &topic.assignments {
        if placed.contains_key(index) {
            let message =
                format!("Found multiple manual partition assignments for partition {index}");
            return refuse(ErrorKind::InvalidReplicaAssignment, message);
        }
        placed.insert(*index, check_assignment(image, *index, replicas, replication_factor)?);
        replication_factor = Some(replicas.len());
    }
    if !placed.keys().copied().eq(0..placed.len() as i32) {
        let message = "partitions should be a consecutive 0-based integer sequence";
        return refuse(ErrorKind::InvalidReplicaAssignment, message.into());
    }
    Ok(placed.into_values().collect())
}

/// Names a topic by its name or by its id (with a null name), but not by both.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct TopicChoice {
    /// Its name.
    pub name: Option<String>,
    /// Its id. Zero if the name is given.
    pub id: Uuid,
}

/// The answer for one topic to delete.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct DeletedTopic {
    /// Its name, if it is known.
    pub name: Option<String>,
    /// Its id. Zero if it is unknown.
    pub id: Uuid,
    /// Whether it was deleted.
    pub result: Result<(), ApiError>,
}

/// Deletes topics. Returns an answer for each, in the order of the request. Duplicates come last.
pub fn delete_topics(image: &Image, choices: &[TopicChoice]) -> Decision<Vec<DeletedTopic>> {
    delete_topics_within(image, choices, &mut Allowance::unbounded())
}

/// The same with a quota (KIP-599). All deleted partitions count against it.
pub fn delete_topics_within(
    image: &Image,
    choices: &[TopicChoice],
    allowance: &mut Allowance<'_>,
) -> Decision<Vec<DeletedTopic>> {
    let mut records: Vec<MetadataRecord> = Vec::new();
    let mut answers = Vec::with_capacity(choices.len());
    let twice = repeated(choices);
    let once = || choices.iter().filter(|choice| !twice.contains(choice));
    // As in Kafka's `ControllerApis.deleteTopics`, a topic that is named both ways stays. Its name gets the only answer.
    let by_id: BTreeSet<Uuid> =
        choices.iter().filter(|it| it.name.is_none()).map(|it| it.id).collect();
    let named = once().filter(|choice| choice.name.is_some() && choice.id.is_zero());
    let by_name: BTreeSet<Uuid> =
        named.filter_map(|choice| Some(choose(image, choice).ok()?.1)).collect();
    for choice in once().filter(|it| it.name.is_some() || !by_name.contains(&it.id)) {
        let TopicChoice { name, id } = choice;
        let (name, id, result) = match choose(image, choice) {
            Err(error) => (name.clone(), *id, Err(error)),
            Ok((name, id)) if choice.name.is_none() || !by_id.contains(&id) => {
                let topic = image.topics.with_id(id).expect("a chosen topic is there");
                let result = allowance.take(topic.partition_count()).and_then(|()| {
                    let record = RemoveTopicRecord { topic_id: id, ..Default::default() };
                    records.push(record.into());
                    check_fits(records.len())
                });
                (Some(name), id, result)
            }
            Ok((name, id)) => {
                let message = "The provided topic name maps to an ID that was already supplied.";
                (Some(name), id, Err(ApiError::new(ErrorKind::InvalidRequest, message)))
            }
        };
        answers.push(DeletedTopic { name, id, result });
    }
    answers.extend(twice.into_iter().map(|TopicChoice { name, id }| {
        let what = if name.is_some() { "Duplicate topic name." } else { "Duplicate topic id." };
        let result = Err(ApiError::new(ErrorKind::InvalidRequest, what));
        DeletedTopic { name: name.clone(), id: *id, result }
    }));
    if answers
        .iter()
        .any(|a| a.result.as_ref().is_err_and(|e| e.kind == ErrorKind::PolicyViolation))
    {
        records.clear();
        for answer in &mut answers {
            if answer.result.is_ok() {
                answer.result = check_fits(usize::MAX);
            }
        }
    }
    Decision::atomic(records, answers)
}

/// The topic that the request names.
fn choose(image: &Image, choice: &TopicChoice) -> Result<(String, Uuid), ApiError> {
    let invalid = |message| Err(ApiError::new(ErrorKind::InvalidRequest, message));
    let found = match (&choice.name, choice.id.is_zero()) {
        (None, true) => return invalid("Neither topic name nor id were specified."),
        (Some(_), false) => return invalid("You may not specify both topic name and topic id."),
        (Some(name), true) => image.topics.named(name).ok_or(ErrorKind::UnknownTopicOrPartition)?,
        (None, false) => image.topics.with_id(choice.id).ok_or(ErrorKind::UnknownTopicId)?,
    };
    if &*found.name == CONSUMER_OFFSETS {
        return invalid(
            "__consumer_offsets cannot be deleted: it holds the committed offsets of all groups. To drop them, delete the groups.",
        );
    }
    check_not_owned(image, &found.name, "be deleted")?;
    Ok((found.name.to_string(), found.id))
}
