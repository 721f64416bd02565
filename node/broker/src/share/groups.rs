//! Asks the coordinator of a share group, and has the share coordinators initialize or delete the state of its partitions.

use super::state_calls::ask_all;
use super::state_messages::Outcome;
use crate::broker::Broker;
use crate::coordinator::group_calls::ask_group_as;
use flowstone_base::cluster_view::ClusterView;
use flowstone_base::refusal::Refusal;
use flowstone_coordinators::{
    Answer, Failure, Initialize, Request, ShareAnswer, ShareOperation, ShareRequest, Text,
    wire_code,
};
use flowstone_metadata::features::SHARE_VERSION;
use flowstone_share::Operation;
use flowstone_state_memory::Sender;
use flowstone_types::{PartitionId, Uuid};
use flowstone_wire::ErrorCode;
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;
use tracing::warn;

/// Refuses the APIs of share groups if the cluster has turned them off.
pub fn check_enabled(view: &ClusterView) -> Result<(), Refusal> {
    if view.image().feature(SHARE_VERSION) < 1 {
        let message =
            "Share groups need the feature share.version=1. Set it with kafka-features upgrade.";
        return Err(Refusal::new(ErrorCode::UnsupportedVersion, message));
    }
    Ok(())
}

/// Asks the coordinator of `group`.
pub async fn ask(
    broker: &Rc<Broker>,
    group: &Text,
    operation: ShareOperation,
) -> Result<ShareAnswer, Refusal> {
    ask_as(broker, Sender::BROKER, group, operation).await
}

/// The same for an operation that may enlarge the group. The memory counts for `sender`.
pub async fn ask_as(
    broker: &Rc<Broker>,
    sender: Sender,
    group: &Text,
    operation: ShareOperation,
) -> Result<ShareAnswer, Refusal> {
    let request = Request::Share(Box::new(ShareRequest { group: Text::clone(group), operation }));
    let Answer::Share(result) = ask_group_as(broker, sender, group, request).await else {
        unreachable!("the answer of a share group")
    };
    result.map_err(|Failure { error, message }| {
        let code = ErrorCode::from_number(wire_code(error)).expect("each error has a code");
        Refusal { message, ..code.into() }
    })
}

/// The same for an operation whose answer is a list of partitions.
pub async fn ask_for_partitions(
    broker: &Rc<Broker>,
    group: &Text,
    operation: ShareOperation,
) -> Result<Vec<PartitionId>, Refusal> {
    let ShareAnswer::Partitions(partitions) = ask(broker, group, operation).await? else {
        unreachable!("a list of partitions")
    };
    Ok(partitions)
}

/// Initializes the state of partitions, and tells their group.
pub async fn initialize(
    broker: &Rc<Broker>,
    group: &Text,
    initialize: Initialize,
) -> Result<BTreeMap<PartitionId, Outcome>, Refusal> {
    let state_epoch = initialize.state_epoch;
    let operations = initialize.start_offsets.iter();
    let operations = operations
        .map(|&(id, start_offset)| (id, Operation::Initialize { state_epoch, start_offset }));
    let outcomes: BTreeMap<_, _> = ask_all(broker, group, operations).await.into_iter().collect();
    if let Some(why) = outcomes.values().find_map(|outcome| outcome.as_ref().err()) {
        broker.peer_log.line(|left_out| {
            warn!(group = ?flowstone_audit::kept(group), left_out, "cannot initialize a partition of a share group: {why}");
        });
    }
    ask(broker, group, initialize.end(|id| outcomes[&id].is_ok())).await?;
    Ok(outcomes)
}

/// Deletes the state of these topics, or of all, and tells their group. Returns the result of each topic that had state.
pub async fn delete(
    broker: &Rc<Broker>,
    group: &Text,
    only: Option<BTreeSet<Uuid>>,
) -> Result<BTreeMap<Uuid, Result<(), Refusal>>, Refusal> {
    let partitions = ask_for_partitions(broker, group, ShareOperation::BeginDelete(only)).await?;
    let operations = partitions.into_iter().map(|id| (id, Operation::Delete));
    let mut results = BTreeMap::new();
    for (id, outcome) in ask_all(broker, group, operations).await {
        let of_topic = results.entry(id.topic).or_insert(Ok(()));
        if let Err(why) = outcome {
            *of_topic = Err(why);
        }
    }
    if !results.is_empty() {
        let deleted = results.iter().filter(|(_, result)| result.is_ok()).map(|(id, _)| *id);
        ask(broker, group, ShareOperation::EndDelete(deleted.collect())).await?;
    }
    Ok(results)
}
