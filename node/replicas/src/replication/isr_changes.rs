//! Asks the controller to change ISRs. One request at a time carries the changes of all partitions
//! of the shard.

use super::context::Context;
use crate::traffic::add;
use flowstone_base::life::Stage;
use flowstone_controller::messages::{
    AlterPartitionRequest, AlterPartitionResponse, AlteredPartition, IsrBroker, IsrPartition,
    IsrTopic,
};
use flowstone_log::Durability;
use flowstone_metadata::raw;
use flowstone_partition::{AlterPartition, AlterPartitionError, Altered, IsrMember};
use flowstone_types::{LeaderEpoch, NodeId, Offset, PartitionId, Uuid};
use flowstone_wire::ErrorCode;
use std::cmp::Ordering;
use std::collections::BTreeMap;
use std::fmt::Display;
use std::rc::Rc;
use tracing::{debug, info};

type Changes = BTreeMap<PartitionId, AlterPartition>;
type Answer = Result<Altered, AlterPartitionError>;

/// Sends changes until the node stops. `ask` sends one request to the active controller.
pub async fn run<E: Display>(
    context: Rc<Context>,
    ask: impl AsyncFn(AlterPartitionRequest) -> Result<AlterPartitionResponse, E>,
) {
    let work = &context.replicas.work;
    while context.base.life.stage() < Stage::Stopping {
        let more = work.isr_changes_wait.notified();
        let changes = work.take_isr_changes();
        if changes.is_empty() {
            more.await;
            continue;
        }
        debug!(?changes, "requesting ISR changes");
        let request = request(&context, &changes);
        let mut answers = match ask(request).await {
            Ok(response) => answers(response),
            Err(why) => {
                debug!("cannot send ISR changes to the controller; will try again: {why}");
                BTreeMap::new()
            }
        };
        answered(&context, changes, &mut answers);
    }
}

fn request(context: &Context, changes: &Changes) -> AlterPartitionRequest {
    let mut topics: Vec<IsrTopic> = Vec::new();
    for (id, change) in changes {
        let partition = IsrPartition {
            partition_index: id.index,
            leader_epoch: change.leader_epoch.0,
            new_isr: change.isr.iter().map(|member| member.node.0).collect(),
            new_isr_with_epochs: change.isr.iter().map(member).collect(),
            partition_epoch: change.partition_epoch,
            successors: change.hand_over.as_ref().map(|it| raw(&it.successors)),
            has_waiting: change.hand_over.as_ref().is_some_and(|it| it.has_waiting),
            recovered_end: end_for_groups(context, *id, change).map_or(-1, |end| end.0),
            ..IsrPartition::default()
        };
        match topics.last_mut() {
            Some(topic) if topic.topic_id == id.topic => topic.partitions.push(partition),
            _ => topics.push(IsrTopic {
                topic_id: id.topic,
                partitions: vec![partition],
                ..IsrTopic::default()
            }),
        }
    }
    AlterPartitionRequest {
        broker_id: context.base.node.id.0,
        broker_epoch: context.base.node.broker_epoch(),
        topics,
        ..AlterPartitionRequest::default()
    }
}

/// Where groups continue after an unclean election. Only the positions in a log that is not flushed have the epoch for that.
fn end_for_groups(context: &Context, id: PartitionId, change: &AlterPartition) -> Option<Offset> {
    let end = change.recovered_end?;
    let config = context.replicas.find(id)?.log.config();
    // An empty tiered log continues behind its remote records.
    let continues_later = config.is_tiered && end == Offset::ZERO;
    (config.durability != Durability::Flushed && !continues_later).then_some(end)
}

fn member(member: &IsrMember) -> IsrBroker {
    IsrBroker {
        broker_id: member.node.0,
        broker_epoch: member.broker_epoch,
        ..IsrBroker::default()
    }
}

/// The answer for each partition. There is none if the whole request failed.
fn answers(response: AlterPartitionResponse) -> BTreeMap<PartitionId, Answer> {
    if response.error_code != 0 {
        let error = ErrorCode::from_number(response.error_code).map_or("UNKNOWN", ErrorCode::name);
        debug!("the controller refused to change ISRs; will try again: {error}");
        return BTreeMap::new();
    }
    let of_topic = |topic: Uuid| {
        move |partition: AlteredPartition| {
            (PartitionId { topic, index: partition.partition_index }, answer(partition))
        }
    };
    let topics = response.topics.into_iter();
    topics.flat_map(|topic| topic.partitions.into_iter().map(of_topic(topic.topic_id))).collect()
}

fn answer(partition: AlteredPartition) -> Answer {
    use AlterPartitionError as Error;
    Err(match ErrorCode::from_number(partition.error_code) {
        Some(ErrorCode::None) => {
            return Ok(Altered {
                leader_epoch: LeaderEpoch(partition.leader_epoch),
                partition_epoch: partition.partition_epoch,
                isr: partition.isr.into_iter().map(NodeId).collect(),
            });
        }
        Some(ErrorCode::FencedLeaderEpoch) => Error::FencedLeaderEpoch,
        Some(ErrorCode::InvalidUpdateVersion) => Error::InvalidUpdateVersion,
        Some(ErrorCode::InvalidRequest) => Error::InvalidRequest,
        Some(ErrorCode::UnknownTopicOrPartition | ErrorCode::UnknownTopicId) => Error::UnknownTopic,
        Some(ErrorCode::NewLeaderElected) => Error::NewLeaderElected,
        Some(ErrorCode::IneligibleReplica) => Error::IneligibleReplica,
        Some(ErrorCode::OperationNotAttempted) => Error::OperationNotAttempted,
        _ => Error::Retriable,
    })
}

/// Gives the answers to the partitions. A partition without an answer sends its change again.
fn answered(context: &Context, changes: Changes, answers: &mut BTreeMap<PartitionId, Answer>) {
    let counts = &context.replicas.work.isrs;
    let mut shrunk = 0_u64;
    let mut expanded = 0_u64;
    for (id, change) in changes {
        let answer = answers.remove(&id).unwrap_or(Err(AlterPartitionError::Retriable));
        let Some(partition) = context.replicas.find(id) else { continue };
        if let Err(why) = &answer
            && change.hand_over.is_none()
        {
            debug!(partition = ?id, ?why, "the ISR was not changed");
            add(&counts.refused, 1);
        }
        match partition.isr_answered(change.id, answer) {
            Ordering::Less => shrunk += 1,
            Ordering::Equal => {}
            Ordering::Greater => expanded += 1,
        }
    }
    add(&counts.shrinks, shrunk);
    add(&counts.expands, expanded);
    if shrunk + expanded > 0 {
        info!(
            shard = context.base.index,
            shrunk, expanded, "changed in-sync replicas of partitions that this broker leads"
        );
    }
}
