//! Keeps deleted topics for `flowstone.undelete.ms`, brings them back, and ends their time.
//!
//! Invariants:
//!
//! - A broker removes a kept log only after a record of this file has ended or released its topic. So no removal races with
//!   an undelete.
//! - An undeleted partition has in its ISR only replicas that had all committed records at the deletion, and whose running
//!   broker has confirmed that it still has the log. Without such a replica for each partition, the topic stays deleted.
//! - The topic has its old id, and higher epochs. So clients and other replicas see a change of the leader.

use crate::Decision;
use crate::batch::check_batch;
use crate::change::is_online;
use crate::error::{ApiError, ErrorKind};
use crate::ids::check_epoch;
use crate::mutations::Allowance;
use crate::repaired::is_repair_pending;
use crate::topics::{CreatedTopic, check_name, config_records};
use crate::transactions::in_transaction;
use alloc::boxed::Box;
use alloc::collections::BTreeMap;
use alloc::format;
use alloc::string::{String, ToString};
use alloc::vec::Vec;
use flowstone_metadata::features::UNDELETE;
use flowstone_metadata::kept::{KeptTopic, end_record, keep_record};
use flowstone_metadata::records::TopicRecord;
use flowstone_metadata::{ConfigResource, Image, MetadataRecord, Partition, raw};
use flowstone_types::{LeaderEpoch, NodeId, PartitionId, Timestamp, Uuid, is_internal_topic};

/// The most topics that are kept at one time. Further ones are deleted at once. Each stays in the memory of all nodes.
pub const KEPT_TOPICS_MAX: usize = 10_000;

const KEY: &str = "flowstone.undelete.ms";

/// A request to undelete a topic.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Undelete {
    /// Its name.
    pub name: String,
    /// Its id.
    pub id: Uuid,
    /// The time of the deletion that the confirmations are about.
    pub deleted: Timestamp,
    /// What each broker has confirmed.
    pub confirmed: BTreeMap<NodeId, Confirmation>,
}

/// The logs of a kept topic that one broker has.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Confirmation {
    /// The broker epoch. A later process may have other disks.
    pub epoch: i64,
    /// By partition: whether the log is whole. It is not if a crash may have cost records that were not flushed.
    pub logs: BTreeMap<i32, bool>,
}

/// Makes a decision that deletes topics keep them for `keep_ms`. Internal topics are not kept.
pub fn keep_deleted<R>(
    image: &Image,
    mut decision: Decision<R>,
    now: Timestamp,
    keep_ms: i64,
) -> Decision<R> {
    let room = if keep_ms > 0 { KEPT_TOPICS_MAX.saturating_sub(image.kept.count()) } else { 0 };
    let deletions = decision.records.iter_mut().filter_map(|record| {
        let MetadataRecord::RemoveTopicRecord(removal) = record else { return None };
        let topic = image.topics.with_id(removal.topic_id)?;
        (!is_internal_topic(&topic.name)).then_some((topic.id, record))
    });
    for (id, record) in deletions.take(room) {
        *record = keep_record(id, now, Timestamp(now.0.saturating_add(keep_ms)));
    }
    decision
}

/// When the time of a kept topic is over. A shorter `flowstone.undelete.ms` that was set for the whole cluster applies to
/// earlier deletions too. A controller's own file does not: it may lack the key by mistake.
pub fn kept_until(image: &Image, kept: &KeptTopic) -> Timestamp {
    let set = image.config(&ConfigResource::all_brokers(), KEY);
    let keep_ms = set.and_then(|text| text.trim().parse().ok()).unwrap_or(i64::MAX);
    kept.until.min(Timestamp(kept.deleted.0.saturating_add(keep_ms)))
}

/// Whether the time of a kept topic is not over. It does not end while a repair of the metadata waits for its confirmation.
pub fn is_kept_at(image: &Image, kept: &KeptTopic, now: Timestamp) -> bool {
    now < kept_until(image, kept) || is_repair_pending(image)
}

/// Ends the topics whose time is over for a broker, if it is over for this controller too, and releases those whose disk space
/// the broker needs. A controller that started from the snapshot of an older release does not know the topics that brokers keep.
pub fn end_kept(
    image: &Image,
    (broker, epoch): (NodeId, i64),
    expired: &[Uuid],
    released: &[Uuid],
    now: Timestamp,
) -> Result<Decision<()>, ApiError> {
    check_epoch(image, broker, epoch)?;
    let expired = expired.iter().map(|id| (*id, false));
    let asked = expired.chain(released.iter().map(|id| (*id, true)));
    let deleted = asked.filter(|(id, _)| image.topics.with_id(*id).is_none());
    let records = deleted.filter_map(|(id, is_released)| match image.kept.with_id(id) {
        None => Some(end_record(id, None)),
        Some(kept) if !is_kept_at(image, kept, now) => Some(end_record(id, None)),
        Some(kept) if is_released && kept.released_by.is_none() => {
            Some(end_record(id, Some(broker)))
        }
        Some(_) => None,
    });
    Ok(Decision::each(records.collect(), ()))
}

/// The kept topics that a log directory releases to get `missing_bytes` back: the oldest deletions first. `held` has the bytes of
/// each topic there. Those of topics that have ended come back anyway.
pub fn to_release(image: &Image, held: &BTreeMap<Uuid, u64>, mut missing_bytes: u64) -> Vec<Uuid> {
    let mut kept = Vec::new();
    for (id, bytes) in held {
        match image.kept.undeletable(*id) {
            Some(topic) => kept.push((topic.deleted, *id, *bytes)),
            None if image.topics.with_id(*id).is_some() => {}
            None => missing_bytes = missing_bytes.saturating_sub(*bytes),
        }
    }
    kept.sort_unstable();
    let needed = kept.into_iter().take_while(|(.., bytes)| {
        let is_needed = missing_bytes > 0;
        missing_bytes = missing_bytes.saturating_sub(*bytes);
        is_needed
    });
    needed.map(|(_, id, _)| id).collect()
}

/// Refuses a time above 0 for the cluster while a broker would not keep its logs.
pub(crate) fn check_undelete_time(
    image: &Image,
    key: &str,
    value: Option<&str>,
) -> Result<(), ApiError> {
    if key == KEY && value.is_some_and(|value| value.trim() != "0") {
        return check_brokers(image, ErrorKind::InvalidRequest);
    }
    Ok(())
}

fn check_brokers(image: &Image, kind: ErrorKind) -> Result<(), ApiError> {
    let Some(id) = image.broker_without(UNDELETE) else { return Ok(()) };
    let message = format!(
        "Topics cannot be undeleted while broker {id} does not support that. Upgrade that broker, or unregister it if it is gone."
    );
    Err(ApiError::new(kind, message))
}

/// Brings a kept topic back. Its partitions count against the quota (KIP-599).
pub fn undelete_topic(
    image: &Image,
    request: &Undelete,
    now: Timestamp,
    validate_only: bool,
    allowance: &mut Allowance<'_>,
) -> Result<Decision<CreatedTopic>, ApiError> {
    let kept = undeletable(image, request, now)?;
    let id = request.id;
    let version = image.metadata_version();
    let topic = TopicRecord { name: request.name.clone(), topic_id: id, ..TopicRecord::default() };
    let mut records: Vec<MetadataRecord> = core::iter::once(topic.into())
        .chain(config_records(&request.name, &kept.configs))
        .collect();
    for (index, before) in kept.topic.partitions() {
        let partition = restored(image, request, index, before)?;
        records.push(partition.to_record(PartitionId { topic: id, index }, version).into());
    }
    if !version.has_transactions() {
        check_batch(image, &records)?;
    }
    allowance.take(kept.topic.partition_count())?;
    let created = CreatedTopic {
        id,
        partitions: kept.topic.partition_count() as i32,
        replication_factor: kept.topic.partition(0).map_or(0, |it| it.replicas.len() as i16),
        configs: BTreeMap::clone(&kept.configs),
    };
    if validate_only {
        records.clear();
    }
    Ok(in_transaction(version, "Undelete a topic", records, created))
}

fn undeletable<'a>(
    image: &'a Image,
    request: &Undelete,
    now: Timestamp,
) -> Result<&'a KeptTopic, ApiError> {
    let name = &*request.name;
    let refuse = |kind, message: String| Err(ApiError::new(kind, message));
    check_brokers(image, ErrorKind::PolicyViolation)?;
    let is_meant = |kept: &KeptTopic| {
        *kept.topic.name == *name && kept.deleted == request.deleted && is_kept_at(image, kept, now)
    };
    let Some(kept) = image.kept.with_id(request.id).filter(|kept| is_meant(kept)) else {
        if image.topics.named(name).is_some_and(|topic| topic.id == request.id) {
            let message = format!("Topic '{name}' is undeleted already.");
            return refuse(ErrorKind::TopicAlreadyExists, message);
        }
        let message = format!("Topic '{name}' is not kept, or its {KEY} is over.");
        return refuse(ErrorKind::ResourceNotFound, message);
    };
    if let Some(broker) = kept.released_by {
        let message = format!(
            "The records of topic '{name}' were removed early, because broker {broker} had less free disk space than flowstone.undelete.free.percent."
        );
        return refuse(ErrorKind::ResourceNotFound, message);
    }
    if image.topics.named(name).is_some() {
        let message = format!(
            "A new topic has the name '{name}'. Save its records and delete it, then undelete the old topic by its id, {}.",
            request.id
        );
        return refuse(ErrorKind::PolicyViolation, message);
    }
    check_name(image, name)?;
    Ok(kept)
}

/// A partition after the undelete. Its last leader leads again if possible, because only that one has all records of `acks=1`.
fn restored(
    image: &Image,
    request: &Undelete,
    index: i32,
    before: &Partition,
) -> Result<Partition, ApiError> {
    let has_log = |node: &NodeId| {
        let Some(confirmed) = request.confirmed.get(node) else { return false };
        let Some(place) = before.replicas.iter().position(|it| it == node) else { return false };
        // The only replica of a partition leads after any crash.
        let is_good = |is_whole: &bool| *is_whole || before.replicas.len() == 1;
        confirmed.logs.get(&index).is_some_and(is_good)
            && check_epoch(image, *node, confirmed.epoch).is_ok()
            && image.is_active(*node)
            && is_online(image, *node, before.directories[place])
    };
    let only = if before.replicas.len() == 1 { &*before.replicas } else { &[] };
    let mut isr: Vec<NodeId> = before.isr.iter().copied().filter(has_log).collect();
    if isr.is_empty() {
        isr.extend(before.eligible.iter().chain(only).copied().find(has_log));
    }
    let Some(first) = isr.first().copied() else {
        let complete = raw(&[&*before.isr, &*before.eligible].concat());
        let message = format!(
            "No running broker has all records of partition {index} of topic '{}'. At the deletion, the brokers with all records were [{}]. \
             Start those that do not run. A running one had no disk space to keep the log, or has lost records since.",
            request.name,
            complete.iter().map(ToString::to_string).collect::<Vec<_>>().join(", ")
        );
        return Err(ApiError::new(ErrorKind::PolicyViolation, message));
    };
    Ok(Partition {
        leader: if isr.contains(&before.leader) { before.leader } else { first },
        isr: isr.into(),
        eligible: Box::default(),
        last_known: Box::default(),
        leader_epoch: LeaderEpoch(before.leader_epoch.0 + 1),
        partition_epoch: before.partition_epoch + 1,
        ..before.clone()
    })
}
