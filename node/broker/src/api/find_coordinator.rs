//! FindCoordinator (key 10): which broker coordinates a group, a transactional id or a share partition.

use super::handler::{Call, Changes, Handler, Questions, Refused, Respond};
use super::metadata::broker_id;
use crate::broker::Broker;
use crate::cluster::auto_create;
use crate::cluster::stalls::cut_off;
use crate::coordinator::group_calls::partition_of;
use crate::share::state_calls;
use crate::transactions::calls;
use flowstone_access::Question;
use flowstone_base::refusal::Refusal;
use flowstone_shard::brokers;
use flowstone_types::{
    AclOperation, AclResource, CONSUMER_OFFSETS, NodeId, PartitionId, TRANSACTION_STATE, Uuid,
};
use flowstone_wire::messages::find_coordinator_response::Coordinator;
use flowstone_wire::messages::{FindCoordinatorRequest, FindCoordinatorResponse};
use flowstone_wire::{ErrorCode, StrBytes, string};
use std::iter::once;
use std::rc::Rc;
use tracing::warn;

/// From this version on, the answer has a message.
const MESSAGES_SINCE: i16 = 1;
/// From this version on, a request has several keys.
const BATCHES_SINCE: i16 = 4;
/// From this version on, a key may be that of a share partition.
const SHARE_SINCE: i16 = 6;
/// `key_type` of a group.
const GROUP: i8 = 0;
/// `key_type` of a transactional id.
const TRANSACTION: i8 = 1;
/// `key_type` of a share group's partition.
const SHARE: i8 = 2;

impl Respond for FindCoordinatorRequest {
    /// Answers for every key: the broker that leads its partition of the internal topic.
    async fn respond(
        request: Self,
        Call { broker, client, permissions, .. }: Call<'_>,
    ) -> FindCoordinatorResponse {
        let is_single = client.version < BATCHES_SINCE;
        let keys = if is_single { vec![request.key] } else { request.coordinator_keys };
        let allowed = keys.iter().map(|key| permissions.require(question(request.key_type, key)));
        let allowed: Vec<Result<(), Refusal>> = allowed.collect();
        let ready = if allowed.iter().any(Result::is_ok) {
            prepare(broker, request.key_type).await
        } else {
            Ok(()) // Who may not ask creates no topic either.
        };
        let image = broker.view.image();
        let locate = |(key, allowed): (&StrBytes, Result<(), Refusal>)| {
            allowed?;
            ready.clone()?;
            let id = match request.key_type {
                TRANSACTION => calls::partition_of(&image, key),
                SHARE => state_calls::partition_of(&image, check_share_key(client.version, key)?),
                _ => partition_of(&image, key),
            };
            id.ok_or_else(|| Refusal::from(ErrorCode::CoordinatorNotAvailable))
        };
        let partitions: Vec<_> = keys.iter().zip(allowed).map(locate).collect();
        let ids = partitions.iter().flatten().copied().collect();
        let stepped_down = Box::pin(cut_off::stepped_down(broker, client, &image, ids)).await;
        let find = |id: Result<PartitionId, Refusal>| {
            let id = id?;
            let partition = image.topics.partition(id).filter(|_| !stepped_down.contains(&id));
            let leader = partition.map_or(NodeId::NONE, |partition| partition.leader);
            let alive = brokers::alive(&broker.node, &image, client.listener, leader);
            alive.ok_or_else(|| Refusal::from(ErrorCode::CoordinatorNotAvailable))
        };
        let mut keys = keys.into_iter().zip(partitions);
        if is_single {
            let (_, id) = keys.next().expect("there is one key");
            return match find(id) {
                Ok(found) => {
                    let mut response = FindCoordinatorResponse::default()
                        .with_node_id(broker_id(found.id))
                        .with_host(string(found.endpoint.host))
                        .with_port(i32::from(found.endpoint.port));
                    if client.version >= MESSAGES_SINCE {
                        // Kafka returns this text for success. The test suite of kafkajs accepts only this or null.
                        response.error_message = Some(StrBytes::from_static_str("NONE"));
                    }
                    response
                }
                Err(refusal) => FindCoordinatorResponse::default()
                    .with_error_code(refusal.code as i16)
                    .with_error_message(Some(string(refusal.text())))
                    .with_node_id(broker_id(NodeId::NONE))
                    .with_port(-1),
            };
        }
        let one = |(key, id): (StrBytes, _)| match find(id) {
            Ok(found) => Coordinator::default()
                .with_key(key)
                .with_node_id(broker_id(found.id))
                .with_host(string(found.endpoint.host))
                .with_port(i32::from(found.endpoint.port)),
            Err(refusal) => Coordinator::default()
                .with_key(key)
                .with_error_code(refusal.code as i16)
                .with_error_message(Some(string(refusal.text())))
                .with_node_id(broker_id(NodeId::NONE))
                .with_port(-1),
        };
        let coordinators = keys.map(one).collect();
        FindCoordinatorResponse::default().with_coordinators(coordinators)
    }
}

impl Handler for FindCoordinatorRequest {
    const REFUSED: Option<Refused<Self>> = None;
    const CHANGES: Option<Changes<Self>> = None;

    fn questions<'a>(request: &'a Self, ask: &mut Questions<'a>) {
        let single = request.coordinator_keys.is_empty().then_some(&request.key);
        let keys = request.coordinator_keys.iter().chain(single);
        ask.extend(keys.filter_map(|key| question(request.key_type, key)));
    }

    fn errors(response: &FindCoordinatorResponse) -> impl Iterator<Item = i16> {
        once(response.error_code).chain(response.coordinators.iter().map(|found| found.error_code))
    }
}

/// The permission that a key needs. An unknown type needs none: it is refused later.
fn question(key_type: i8, key: &str) -> Option<Question<'_>> {
    match key_type {
        GROUP => Some(Question::new(AclOperation::Describe, AclResource::Group, key)),
        TRANSACTION => {
            Some(Question::new(AclOperation::Describe, AclResource::TransactionalId, key))
        }
        SHARE => Some(Question::cluster(AclOperation::ClusterAction)),
        _ => None,
    }
}

/// Accepts the key of a share partition: the group, the topic id and the partition, separated by colons.
fn check_share_key(version: i16, key: &str) -> Result<&str, Refusal> {
    let parts: Vec<_> = key.rsplitn(3, ':').collect();
    let is_valid = matches!(parts[..], [index, topic, group]
        if index.parse::<i32>().is_ok() && topic.parse::<Uuid>().is_ok() && !group.trim().is_empty());
    if is_valid && version >= SHARE_SINCE { Ok(key) } else { Err(ErrorCode::InvalidRequest.into()) }
}

/// Creates the topic that the coordinators need, if it does not exist.
async fn prepare(broker: &Rc<Broker>, key_type: i8) -> Result<(), Refusal> {
    match key_type {
        GROUP => auto_create::ensure_internal(broker, CONSUMER_OFFSETS).await,
        TRANSACTION if broker.view.image().topics.named(TRANSACTION_STATE).is_some() => Ok(()),
        // Clients retry without showing the error.
        TRANSACTION => create_transaction_state(broker).await.inspect_err(|why| {
            broker.peer_log.line(|left_out| {
                warn!(left_out, "transactional producers wait: {}", why.text());
            });
        }),
        SHARE => state_calls::prepare(broker).await,
        _ => Err(ErrorCode::InvalidRequest.into()),
    }
}

async fn create_transaction_state(broker: &Rc<Broker>) -> Result<(), Refusal> {
    const HINT: &str =
        "transaction.state.log.replication.factor must not be above the number of brokers";
    calls::check_enabled(&broker.view.image())?;
    let created = auto_create::ensure_internal(broker, TRANSACTION_STATE).await;
    created.map_err(|why| Refusal::new(why.code, format!("{} ({HINT})", why.text())))
}
