//! Asks share coordinators, on any shard of this broker or on another broker.

use super::peers::StateCall;
use super::state_messages::Outcome;
use crate::broker::Broker;
use crate::cluster::auto_create;
use crate::coordinator::runtime::Coordinators;
use flowstone_base::refusal::Refusal;
use flowstone_metadata::Image;
use flowstone_metadata::features::SHARE_GROUPS;
use flowstone_replicas::replication::broker_address::address;
use flowstone_runtime::{local, now, sleep, spawn};
use flowstone_share::{Key, Operation, ShareStates, Text};
use flowstone_types::{Instant, PartitionId, SHARE_GROUP_STATE};
use flowstone_wire::ErrorCode;
use std::rc::Rc;
use std::time::Duration;

/// How long an operation is repeated before its caller is told that the coordinator is not available.
const RETRY_TIME: Duration = Duration::from_secs(5);
/// The first pause before an operation is repeated. It doubles up to the longest.
const RETRY_MIN: Duration = Duration::from_millis(10);
const RETRY_MAX: Duration = Duration::from_millis(500);
/// Operations of one caller that are under way at once. Each has a task.
const TASKS_AT_ONCE: usize = 1000;

/// The partition of `__share_group_state` for a key of FindCoordinator. `None` until that topic exists.
pub fn partition_of(image: &Image, coordinator_key: &str) -> Option<PartitionId> {
    Coordinators::<ShareStates>::partition_of(image, coordinator_key)
}

/// Creates `__share_group_state`, if it does not exist. Refuses while a registered broker cannot serve share groups.
pub async fn prepare(broker: &Rc<Broker>) -> Result<(), Refusal> {
    const HINT: &str =
        "share.coordinator.state.topic.replication.factor must not be above the number of brokers";
    if let Some(id) = broker.view.image().broker_without(SHARE_GROUPS) {
        let message = format!(
            "Broker {id} runs a release of Flowstone without share groups. Upgrade it, or unregister it if it is gone."
        );
        return Err(Refusal::new(ErrorCode::UnsupportedVersion, message));
    }
    let created = auto_create::ensure_internal(broker, SHARE_GROUP_STATE).await;
    created.map_err(|why| Refusal::new(why.code, format!("{} ({HINT})", why.text())))
}

/// Asks the coordinators of this broker. The outcomes have the order of the operations.
pub async fn ask_here(broker: &Rc<Broker>, operations: Vec<(Key, Operation)>) -> Vec<Outcome> {
    let image = broker.view.image();
    let count = operations.len();
    let routed = operations.into_iter().map(|(key, operation)| {
        Some((partition_of(&image, &key.coordinator_key())?, (key, operation)))
    });
    let Some(routed) = routed.collect() else {
        return vec![Err(ErrorCode::NotCoordinator.into()); count];
    };
    let ask = |owner: &Rc<Broker>, id, (key, operation): (Key, Operation)| {
        owner.coordinators().share_states.ask(id, &key, operation)
    };
    broker.on_owners(routed, ask).await
}

/// Whether an operation may succeed later. The coordinator may not know a new partition yet, or lack an ACL for this broker.
pub fn may_pass(refusal: &Refusal) -> bool {
    !matches!(
        refusal.code,
        ErrorCode::InvalidRequest | ErrorCode::FencedLeaderEpoch | ErrorCode::FencedStateEpoch
    )
}

/// Asks the coordinator of a share partition, and repeats that for some seconds after errors that may pass.
pub async fn ask(broker: &Rc<Broker>, key: &Key, operation: &Operation) -> Outcome {
    ask_until(broker, key, operation, now().after(RETRY_TIME)).await
}

async fn ask_until(
    broker: &Rc<Broker>,
    key: &Key,
    operation: &Operation,
    until: Instant,
) -> Outcome {
    let mut pause = RETRY_MIN;
    loop {
        match ask_once(broker, key, operation.clone()).await {
            Err(why) if may_pass(&why) && now() < until => {
                let code = why.code as i16;
                broker.own_rights.note(code, "a share coordinator", "ClusterAction on the cluster");
            }
            outcome => return outcome,
        }
        sleep(pause).await;
        pause = (pause * 2).min(RETRY_MAX);
    }
}

async fn ask_once(broker: &Rc<Broker>, key: &Key, operation: Operation) -> Outcome {
    let image = broker.view.image();
    let id = partition_of(&image, &key.coordinator_key());
    let leader = id.and_then(|id| image.topics.partition(id)).map(|partition| partition.leader);
    let (id, leader) = id.zip(leader).ok_or(ErrorCode::CoordinatorNotAvailable)?;
    if leader == broker.node.id {
        let key = key.clone();
        let ask =
            move |owner: &Rc<Broker>| owner.coordinators().share_states.ask(id, &key, operation);
        return broker.call(broker.owners.of(id), ask).await;
    }
    let to = address(&image, leader, &broker.node.config.inter_broker_listener);
    let to = to.ok_or(ErrorCode::CoordinatorNotAvailable)?;
    broker.shares().coordinators.send(to, StateCall(key.clone(), operation)).await
}

/// As [`ask`], for several partitions of a group. The outcomes have the order of the operations.
pub async fn ask_all(
    broker: &Rc<Broker>,
    group: &Text,
    operations: impl IntoIterator<Item = (PartitionId, Operation)>,
) -> Vec<(PartitionId, Outcome)> {
    let until = now().after(RETRY_TIME);
    let start = |(partition, operation): (PartitionId, Operation)| {
        let broker = Rc::clone(broker);
        let key = Key { group: Text::clone(group), partition };
        let (sender, outcome) = local::oneshot();
        spawn(async move { drop(sender.send(ask_until(&broker, &key, &operation, until).await)) });
        (partition, outcome)
    };
    let mut operations = operations.into_iter().peekable();
    let mut outcomes = Vec::new();
    while operations.peek().is_some() {
        let started: Vec<_> = operations.by_ref().take(TASKS_AT_ONCE).map(start).collect();
        for (partition, outcome) in started {
            outcomes.push((partition, outcome.await.expect("a task runs to its end")));
        }
    }
    outcomes
}
