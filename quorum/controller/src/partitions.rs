//! Creates partitions: places them on brokers, or checks the assignment in the request.

use crate::batch::{check_batch, check_room, refuse_all};
use crate::change::topic_config;
use crate::error::{ApiError, ErrorKind};
use crate::mutations::Allowance;
use crate::placement::{UsableBroker, place};
use crate::registry::check_not_owned;
use crate::topic_rules::{check_rules, own_configs};
use crate::topics::named_twice;
use crate::{Decision, Random, repeated};
use alloc::format;
use alloc::string::{String, ToString};
use alloc::vec::Vec;
use flowstone_config::TopicRules;
use flowstone_metadata::records::RegisterBrokerRecord;
use flowstone_metadata::{Image, MetadataRecord, Partition, floor};
use flowstone_types::{NodeId, PartitionId, Uuid, is_internal_topic};

/// What the placement of new partitions knows of the brokers.
#[derive(Debug)]
pub struct Placer<'a> {
    /// The metadata.
    pub image: &'a Image,
    /// The active brokers on which a new replica would not work now.
    unhealthy: Vec<NodeId>,
    /// `min.insync.replicas`, if neither the topic nor the cluster has its own value.
    min_insync_replicas: i32,
}

impl<'a> Placer<'a> {
    pub(crate) const fn new(
        image: &'a Image,
        unhealthy: Vec<NodeId>,
        min_insync_replicas: i32,
    ) -> Self {
        Self { image, unhealthy, min_insync_replicas }
    }

    /// For a cluster whose brokers are all healthy.
    pub const fn of(image: &'a Image) -> Self {
        Self::new(image, Vec::new(), 1)
    }

    /// A new partition. `min_isr` is the value of `min.insync.replicas` that its topic or the cluster has.
    ///
    /// The first member of the ISR becomes the leader, so unhealthy and drained brokers come last. Unhealthy brokers stay out
    /// of the ISR if it keeps its floor without them.
    pub(crate) fn partition(&self, replicas: Vec<NodeId>, min_isr: Option<&str>) -> Partition {
        let image = self.image;
        let is_healthy = |id: &NodeId| !self.unhealthy.contains(id);
        let mut isr: Vec<_> = replicas.iter().copied().filter(|id| image.is_active(*id)).collect();
        isr.sort_by_key(|id| (!is_healthy(id), image.is_drained(*id)));
        let min_isr = min_isr.and_then(|it| it.parse().ok()).unwrap_or(self.min_insync_replicas);
        let rack = |id: &NodeId| image.rack(*id);
        let healthy = isr.iter().filter(|id| is_healthy(id)).map(rack);
        if floor::is_kept(isr.iter().map(rack), healthy, min_isr.max(0) as usize) {
            isr.retain(is_healthy);
        }
        let directories = replicas.iter().map(|id| default_directory(image, *id)).collect();
        Partition::new(replicas, directories, isr)
    }
}

/// A request for more partitions of a topic.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct NewPartitions {
    /// The topic's name.
    pub name: String,
    /// The new total number of partitions.
    pub count: i32,
    /// The replicas of each new partition. `None` to let the controller place them.
    pub assignments: Option<Vec<Vec<NodeId>>>,
}

/// Adds partitions to topics. Returns an answer for each topic, in the order of the request. Duplicate names
/// come last.
pub fn create_partitions(
    image: &Image,
    topics: &[NewPartitions],
    validate_only: bool,
    random: &mut Random<'_>,
) -> Decision<Vec<(String, Result<(), ApiError>)>> {
    let placer = Placer::of(image);
    let unbounded = &mut Allowance::unbounded();
    create_partitions_within(
        &placer,
        topics,
        validate_only,
        &TopicRules::default(),
        random,
        unbounded,
    )
}

/// The same with rules and a quota (KIP-599). All valid new partitions count against the quota.
pub fn create_partitions_within(
    placer: &Placer<'_>,
    topics: &[NewPartitions],
    validate_only: bool,
    rules: &TopicRules,
    random: &mut Random<'_>,
    allowance: &mut Allowance<'_>,
) -> Decision<Vec<(String, Result<(), ApiError>)>> {
    let mut records = Vec::new();
    let mut answers = Vec::with_capacity(topics.len());
    let twice = repeated(topics.iter().map(|topic| topic.name.as_str()));
    for topic in topics.iter().filter(|topic| !twice.contains(topic.name.as_str())) {
        let added = add_partitions(placer, topic, rules, random, allowance, &mut records);
        answers.push((topic.name.clone(), added));
    }
    answers.extend(twice.into_iter().map(|name| (name.to_string(), Err(named_twice()))));
    let refused = |(_, answer): &(_, Result<(), ApiError>)| {
        answer.clone().err().filter(|error| error.kind == ErrorKind::PolicyViolation)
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

fn add_partitions(
    placer: &Placer<'_>,
    wish: &NewPartitions,
    rules: &TopicRules,
    random: &mut Random<'_>,
    allowance: &mut Allowance<'_>,
    records: &mut Vec<MetadataRecord>,
) -> Result<(), ApiError> {
    let image = placer.image;
    let topic = image.topics.named(&wish.name).ok_or(ErrorKind::UnknownTopicOrPartition)?;
    let before = topic.partition_count() as i32;
    let invalid = |message: String| Err(ApiError::new(ErrorKind::InvalidPartitions, message));
    if wish.count == before {
        return invalid(format!("Topic already has {before} partition(s)."));
    }
    if wish.count < before {
        return invalid(format!(
            "The topic {} currently has {before} partition(s); {} would not be an increase.",
            wish.name, wish.count
        ));
    }
    if is_internal_topic(&wish.name) {
        return invalid(format!(
            "The number of partitions of {} cannot change: it decides where state such as committed offsets is looked for, and what is there now would not be found again.",
            wish.name
        ));
    }
    check_not_owned(image, &wish.name, "get more partitions")?;
    let configs = own_configs(image, &wish.name);
    check_rules(&wish.name, rules.broken_by_partitions(&wish.name, wish.count as usize, configs))?;
    let added = (wish.count - before) as usize;
    let first = topic.partition(0).ok_or(ErrorKind::UnknownServer)?;
    let replication_factor = first.replicas.len();
    let assigned = match &wish.assignments {
        Some(assignments) if assignments.len() != added => {
            let message = format!(
                "Attempted to add {added} additional partition(s), but only {} assignment(s) were specified.",
                assignments.len()
            );
            return Err(ApiError::new(ErrorKind::InvalidReplicaAssignment, message));
        }
        Some(assignments) => {
            check_room(records.len(), added)?;
            let checked = (before..).zip(assignments).map(|(index, replicas)| {
                check_assignment(image, index, replicas, Some(replication_factor))
            });
            checked.collect::<Result<Vec<_>, _>>()?
        }
        None => {
            check_room(records.len(), added)?;
            place_partitions(image, added, replication_factor, random)?
        }
    };
    allowance.take(added)?;
    let version = image.metadata_version();
    let min_isr = topic_config(image, &wish.name, "min.insync.replicas");
    records.extend((before..).zip(assigned).map(|(index, replicas)| {
        let partition = placer.partition(replicas, min_isr);
        partition.to_record(PartitionId { topic: topic.id, index }, version).into()
    }));
    Ok(())
}

/// Places partitions on the brokers that accept new replicas. Brokers in controlled shutdown do not, until they
/// are fenced: a broker that restarts must not prevent new topics. Health does not count here, because the
/// assignment outlasts a slow disk.
pub(crate) fn place_partitions(
    image: &Image,
    partitions: usize,
    replication_factor: usize,
    random: &mut Random<'_>,
) -> Result<Vec<Vec<NodeId>>, ApiError> {
    let refuse = |why: String| {
        let mut sentences = alloc::vec![format!(
            "Unable to replicate the partition {replication_factor} time(s): {why}"
        )];
        sentences.extend(image.brokers.iter().filter_map(|(id, broker)| {
            Some(format!("Broker {id} does not count, because it is {}.", why_unusable(broker)?))
        }));
        ApiError::new(ErrorKind::InvalidReplicationFactor, sentences.join(" "))
    };
    let stays = |broker: &&RegisterBrokerRecord| why_unusable(broker).is_none();
    let brokers: Vec<UsableBroker> =
        image.brokers.values().map(|broker| &**broker).filter(stays).map(usable).collect();
    // The first replica is active, so no ISR is empty.
    place(&brokers, partitions, replication_factor, random).map_err(refuse)
}

fn why_unusable(broker: &RegisterBrokerRecord) -> Option<&'static str> {
    let leaves = broker.in_controlled_shutdown && !broker.fenced;
    if all_cordoned(broker) {
        Some("cordoned (cordoned.log.dirs)")
    } else {
        leaves.then_some("shutting down")
    }
}

/// Whether all directories of the broker are cordoned, so that it takes no new replicas (KIP-1066).
fn all_cordoned(broker: &RegisterBrokerRecord) -> bool {
    let cordoned = broker.cordoned_log_dirs.as_deref().unwrap_or_default();
    !broker.log_dirs.is_empty() && broker.log_dirs.iter().all(|id| cordoned.contains(id))
}

fn usable(broker: &RegisterBrokerRecord) -> UsableBroker {
    UsableBroker { id: NodeId(broker.broker_id), rack: broker.rack.clone(), fenced: broker.fenced }
}

fn invalid_assignment(what: &str) -> ApiError {
    let message = format!("The manual partition assignment {what}");
    ApiError::new(ErrorKind::InvalidReplicaAssignment, message)
}

/// Whether these brokers can be the replicas of a partition: all are registered, and none occurs twice.
pub(crate) fn check_replicas(image: &Image, replicas: &[NodeId]) -> Result<(), ApiError> {
    if replicas.is_empty() {
        return Err(invalid_assignment("includes an empty replica list."));
    }
    for (place, id) in replicas.iter().enumerate() {
        if !image.brokers.contains_key(id) {
            let what = format!("includes broker {id}, but no such broker is registered.");
            return Err(invalid_assignment(&what));
        }
        if replicas[..place].contains(id) {
            let what = format!("includes the broker {id} more than once.");
            return Err(invalid_assignment(&what));
        }
    }
    Ok(())
}

/// Checks the assignment of a new partition in a request.
pub(crate) fn check_assignment(
    image: &Image,
    index: i32,
    replicas: &[NodeId],
    replication_factor: Option<usize>,
) -> Result<Vec<NodeId>, ApiError> {
    check_replicas(image, replicas)?;
    if let Some(factor) = replication_factor
        && factor != replicas.len()
    {
        return Err(invalid_assignment(&format!(
            "includes a partition with {} replica(s), but this is not consistent with previous partitions, which have {factor} replica(s).",
            replicas.len()
        )));
    }
    if !replicas.iter().any(|id| image.is_active(*id)) {
        let message = format!(
            "All brokers specified in the manual partition assignment for partition {index} are fenced or in controlled shutdown."
        );
        return Err(ApiError::new(ErrorKind::InvalidReplicaAssignment, message));
    }
    Ok(replicas.to_vec())
}

/// The directory for a new replica. A broker with one log directory has no choice. A broker with several
/// reports the directory later (KIP-858). Until then, it has Kafka's "unassigned" id, which is 1, like the
/// metadata topic's id.
pub(crate) fn default_directory(image: &Image, id: NodeId) -> Uuid {
    const UNASSIGNED: Uuid = Uuid::METADATA_TOPIC;
    match image.brokers.get(&id).map(|broker| &broker.log_dirs[..]) {
        Some([]) => Uuid::ZERO,
        Some([only]) => *only,
        Some(_) | None => UNASSIGNED,
    }
}
