//! One file for each Kafka API. This file passes each request to its handler.
//!
//! `RequestBody` has one variant for each row of the API table in node/wire. So an advertised API without a
//! handler does not compile.

use crate::fetch::partitions::FetchedPartitions;
use crate::metrics::errors;
use crate::network::client::{Client, ConnectionState};
use crate::network::replies::{Pending, Reply};
use crate::permissions::Permissions;
use crate::quotas::enforce;
use crate::refusal::Refusal;
use crate::shard::Shard;
use bytes::Bytes;
use flowstone_controller::Sender;
use flowstone_quotas::Kind;
use flowstone_runtime::now;
use flowstone_wire::messages::ProduceRequest;
use flowstone_wire::{Api, ErrorCode, ReplyTo, Request, RequestBody, ResponseBody};
use std::pin::Pin;
use std::rc::Rc;

mod acls;
mod alter_client_quotas;
mod alter_configs;
mod alter_partition_reassignments;
mod alter_replica_log_dirs;
mod alter_user_scram_credentials;
mod api_versions;
mod config_resource;
mod create_partitions;
mod create_topics;
mod delegation_tokens;
mod delete_groups;
mod delete_records;
mod delete_topics;
mod describe_client_quotas;
mod describe_cluster;
mod describe_configs;
mod describe_groups;
mod describe_log_dirs;
mod describe_producers;
mod describe_quorum;
mod describe_topic_partitions;
mod describe_user_scram_credentials;
mod elect_leaders;
pub mod fetch;
mod find_coordinator;
mod group_words;
#[cfg(test)]
pub use group_words::image_with;
mod heartbeat;
mod incremental_alter_configs;
mod init_producer_id;
mod join_group;
mod leave_group;
mod list_config_resources;
mod list_groups;
mod list_offsets;
mod list_partition_reassignments;
mod metadata;
mod offset_commit;
mod offset_delete;
mod offset_fetch;
mod offset_for_leader_epoch;
pub mod produce;
mod produce_room;
mod questions;
mod raft_voters;
pub mod refused;
mod sasl;
mod sync_group;
mod unregister_broker;
mod update_features;

/// Whether a request may be handled before the replies to earlier requests have been sent. Produce requests
/// may: they are appended in order, and their replies wait in the queue.
pub fn overlaps(request: &Request) -> bool {
    matches!(request.body, RequestBody::Produce(_))
}

/// What a request mainly waits for.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Wait {
    /// Nothing but its own work.
    Short,
    /// Records, up to the `max_wait_ms` of the request.
    ForRecords,
    /// The other members of a group, up to a rebalance timeout.
    ForMembers,
}

/// What a request mainly waits for.
pub fn wait(request: &Request) -> Wait {
    match request.body {
        RequestBody::Fetch(_) => Wait::ForRecords,
        RequestBody::JoinGroup(_) | RequestBody::SyncGroup(_) => Wait::ForMembers,
        _ => Wait::Short,
    }
}

/// Handles a request. The returned future gives the reply: at once, or, for a produce, once its records are
/// committed.
///
/// It is boxed, so that an idle connection does not hold its memory, and so that its code is in the program once. A produce has a
/// future of its own: that of all other requests has several KiB, which would be copied for each.
pub fn answer<'a>(
    shard: &'a Rc<Shard>,
    connection: &'a mut ConnectionState,
    partitions: &'a mut FetchedPartitions,
    request: Request,
) -> Pin<Box<dyn Future<Output = Pending> + 'a>> {
    match request.body {
        RequestBody::Produce(produce) => {
            Box::pin(answer_produce(shard, &connection.client, request.header.reply_to(), produce))
        }
        _ => boxed_answer(shard, connection, partitions, request),
    }
}

/// Apart, so that a produce does not make room on the stack for this future.
#[inline(never)]
fn boxed_answer<'a>(
    shard: &'a Rc<Shard>,
    connection: &'a mut ConnectionState,
    partitions: &'a mut FetchedPartitions,
    request: Request,
) -> Pin<Box<dyn Future<Output = Pending> + 'a>> {
    Box::pin(answer_other(shard, connection, partitions, request))
}

async fn answer_produce(
    shard: &Rc<Shard>,
    client: &Client,
    reply_to: ReplyTo,
    request: ProduceRequest,
) -> Pending {
    let (began, acks) = (now(), request.acks);
    let permissions =
        &Permissions::new(&shard.view, client, Api::Produce.row().name, &shard.denials);
    if permissions.needs_foresight() {
        let body = RequestBody::Produce(request.clone()); // The records are shared, not copied.
        Box::pin(async move { foresee(shard, client, permissions, &body).await }).await;
    }
    let begun = produce::begin(shard, client, permissions, request, began).await;
    // As in Kafka, a client that gets no response is not held to its time.
    let kinds = if acks == 0 { &[Kind::Produce][..] } else { &[Kind::Produce, Kind::Request] };
    let throttle_ms = enforce::charge(shard, client, kinds, || client.limits.request_bytes);
    let shard = Rc::clone(shard);
    Box::pin(async move {
        let response = begun.answer().await.with_throttle_time_ms(throttle_ms);
        if acks == 0 {
            let failure = produce::failure(&response);
            shard.metrics.answered(reply_to, false, &response.into(), began);
            return failure.map_or(Reply::Nothing, Reply::HangUp);
        }
        encode(&shard, reply_to, &response.into(), began)
    })
}

async fn answer_other(
    shard: &Rc<Shard>,
    connection: &mut ConnectionState,
    partitions: &mut FetchedPartitions,
    request: Request,
) -> Pending {
    use RequestBody as Body;
    let began = now();
    let reply_to = request.header.reply_to();
    let client = &connection.client;
    let row = request.header.api.row();
    let permissions = &Permissions::new(&shard.view, client, row.name, &shard.denials);
    if permissions.needs_foresight() {
        Box::pin(foresee(shard, client, permissions, &request.body)).await;
    }
    if let Some(operation) = row.needs_of_whole()
        && let Err(refusal) = permissions.check_cluster(operation)
    {
        let mut response = refused::response(reply_to.version, &request.body, &refusal);
        throttle(shard, client, &mut response);
        return Box::pin(std::future::ready(encode(shard, reply_to, &response, began)));
    }
    let change = shard.audit.change(&request.body);
    let mut response: ResponseBody = match request.body {
        Body::Produce(_) => unreachable!("it has a way of its own"),
        Body::Fetch(fetch) => {
            // The header holds the frame.
            drop(request.header);
            let is_from_follower = fetch::follower(&fetch).is_some();
            let sessions = &mut connection.sessions;
            let (mut fetched, memory) =
                fetch::handle(shard, client, permissions, sessions, partitions, fetch).await;
            if !is_from_follower {
                let throttle_ms = enforce::charge(shard, client, &[Kind::Request], || 0);
                fetched.response.throttle_time_ms = throttle_ms;
            }
            let response = fetched.response.into();
            let records = fetched.records;
            let reply = encode_fetch(shard, reply_to, is_from_follower, &response, records, began);
            let reply = match (reply, memory) {
                (Reply::Parts(parts), Some(memory)) => Reply::Fetched(parts, memory),
                (reply, _) => reply,
            };
            return Box::pin(std::future::ready(reply));
        }
        Body::ListOffsets(list) => {
            list_offsets::handle(shard, client, permissions, list).await.into()
        }
        Body::Metadata(metadata) => metadata::handle(shard, client, permissions, metadata).into(),
        Body::OffsetCommit(commit) => {
            offset_commit::handle(shard, client, permissions, commit).await.into()
        }
        Body::OffsetFetch(fetch) => {
            offset_fetch::handle(shard, client, permissions, fetch).await.into()
        }
        Body::FindCoordinator(find) => {
            find_coordinator::handle(shard, client, permissions, find).await.into()
        }
        Body::JoinGroup(join) => join_group::handle(shard, client, permissions, join).await.into(),
        Body::Heartbeat(heartbeat) => heartbeat::handle(shard, permissions, heartbeat).await.into(),
        Body::LeaveGroup(leave) => {
            leave_group::handle(shard, client, permissions, leave).await.into()
        }
        Body::SyncGroup(sync) => sync_group::handle(shard, client, permissions, sync).await.into(),
        Body::DescribeGroups(describe) => {
            describe_groups::handle(shard, client, permissions, describe).await.into()
        }
        Body::ListGroups(list) => {
            list_groups::handle(shard, client, permissions, list).await.into()
        }
        Body::ApiVersions(versions) => {
            api_versions::handle(&shard.node, &shard.view, client, &request.header, &versions)
                .into()
        }
        Body::SaslHandshake(_) => sasl::late_handshake().into(),
        Body::SaslAuthenticate(_) => sasl::late_message().into(),
        Body::DescribeUserScramCredentials(describe) => {
            describe_user_scram_credentials::handle(&shard.view.image(), &describe).into()
        }
        Body::AlterClientQuotas(alter) => alter_client_quotas::handle(shard, alter).await.into(),
        Body::DescribeClientQuotas(describe) => {
            describe_client_quotas::handle(&shard.view.image(), &describe).into()
        }
        Body::AlterUserScramCredentials(alter) => {
            alter_user_scram_credentials::handle(shard, alter).await.into()
        }
        Body::CreateDelegationToken(create) => {
            delegation_tokens::create(shard, client, permissions, create).await.into()
        }
        Body::RenewDelegationToken(renew) => {
            delegation_tokens::renew(shard, client, permissions, renew).await.into()
        }
        Body::ExpireDelegationToken(expire) => {
            delegation_tokens::expire(shard, client, permissions, expire).await.into()
        }
        Body::DescribeDelegationToken(describe) => {
            let (config, image) = (&shard.node.config, shard.view.image());
            delegation_tokens::describe(config, &image, client, permissions, &describe).await.into()
        }
        Body::DeleteRecords(delete) => {
            delete_records::handle(shard, permissions, delete).await.into()
        }
        Body::InitProducerId(init) => {
            init_producer_id::handle(shard, permissions, init).await.into()
        }
        Body::OffsetForLeaderEpoch(epochs) => {
            offset_for_leader_epoch::handle(shard, permissions, epochs).await.into()
        }
        Body::DescribeCluster(describe) => describe_cluster::handle(
            &shard.node,
            &shard.view.image(),
            client,
            permissions,
            &describe,
        )
        .into(),
        Body::DescribeProducers(describe) => {
            describe_producers::handle(shard, permissions, describe).await.into()
        }
        Body::DescribeTopicPartitions(describe) => {
            let partitions_max = shard.node.config.settings.describe_partitions_max;
            describe_topic_partitions::handle(
                partitions_max,
                &shard.view.image(),
                client.listener,
                permissions,
                &describe,
            )
            .into()
        }
        Body::CreateTopics(create) => {
            create_topics::handle(shard, client, permissions, create).await.into()
        }
        Body::DeleteTopics(delete) => {
            delete_topics::handle(shard, client, permissions, delete).await.into()
        }
        Body::CreatePartitions(create) => {
            create_partitions::handle(shard, client, permissions, create).await.into()
        }
        Body::DescribeAcls(describe) => acls::describe(shard, &describe).into(),
        Body::CreateAcls(create) => acls::create(shard, create).await.into(),
        Body::DeleteAcls(delete) => acls::delete(shard, delete).await.into(),
        Body::DescribeConfigs(describe) => {
            describe_configs::handle(shard.node.id, &shard.view, client, permissions, &describe)
                .await
                .into()
        }
        Body::AlterConfigs(alter) => {
            alter_configs::handle(shard, permissions, client.sender(), alter).await.into()
        }
        Body::IncrementalAlterConfigs(alter) => {
            incremental_alter_configs::handle(shard, permissions, client.sender(), alter)
                .await
                .into()
        }
        Body::ListConfigResources(list) => {
            list_config_resources::handle(&shard.view.image(), client, &list).into()
        }
        Body::DeleteGroups(delete) => {
            delete_groups::handle(shard, permissions, delete).await.into()
        }
        Body::OffsetDelete(delete) => {
            offset_delete::handle(shard, permissions, delete).await.into()
        }
        Body::AlterReplicaLogDirs(alter) => {
            alter_replica_log_dirs::handle(shard, &alter).await.into()
        }
        Body::DescribeLogDirs(describe) => {
            describe_log_dirs::handle(shard, client, describe).await.into()
        }
        Body::DescribeQuorum(describe) => {
            describe_quorum::handle(shard, client, &describe).await.into()
        }
        Body::ElectLeaders(elect) => {
            elect_leaders::handle(shard, client.version, elect).await.into()
        }
        Body::AlterPartitionReassignments(alter) => {
            alter_partition_reassignments::handle(shard, alter).await.into()
        }
        Body::ListPartitionReassignments(list) => {
            list_partition_reassignments::handle(shard, list).await.into()
        }
        Body::UpdateFeatures(update) => update_features::handle(shard, client, update).await.into(),
        Body::UnregisterBroker(unregister) => {
            unregister_broker::handle(shard, unregister).await.into()
        }
        Body::AddRaftVoter(add) => raft_voters::add(shard, client, add).await.into(),
        Body::RemoveRaftVoter(remove) => raft_voters::remove(shard, client, remove).await.into(),
    };
    // Only the broker that has passed a request on looks for another controller.
    if client.is_forwarded && is_of_no_controller(&response) {
        client.met_no_controller.set(true);
    }
    throttle(shard, client, &mut response);
    if let Some(change) = change {
        shard.audit.changed(client, &change, &response);
    }
    let reply = encode(shard, reply_to, &response, began);
    Box::pin(std::future::ready(reply))
}

/// Checks a request before it is passed on to the controller, as far as only this broker can. Returns the reply if it is
/// refused.
pub async fn refuse(shard: &Rc<Shard>, client: &Client, request: &Request) -> Option<Reply> {
    use RequestBody as Body;
    let began = now();
    let row = request.header.api.row();
    let permissions = &Permissions::new(&shard.view, client, row.name, &shard.denials);
    if let Body::CreateDelegationToken(_)
    | Body::RenewDelegationToken(_)
    | Body::ExpireDelegationToken(_) = request.body
    {
        let mut checked = delegation_tokens::check_client(&shard.node.config, client, permissions);
        if let (Ok(()), Body::CreateDelegationToken(create)) = (&checked, &request.body) {
            checked = delegation_tokens::check_owner(client, permissions, create).await;
        }
        let refusal = checked.err()?;
        shard.audit.token_changed(client, request.header.api, "", "", refusal.code as i16);
        let response = refused::response(request.header.version, &request.body, &refusal);
        return Some(encode(shard, request.header.reply_to(), &response, began));
    }
    if client.sender() != Sender::OwnClient {
        return None;
    }
    if client.claims().is_some()
        && let Err(refusal) = check_claims(shard, client, permissions, request).await
    {
        let response = refused::response(request.header.version, &request.body, &refusal);
        return Some(encode(shard, request.header.reply_to(), &response, began));
    }
    let is_checked_here =
        matches!(request.body, Body::AlterConfigs(_) | Body::IncrementalAlterConfigs(_));
    if is_checked_here && permissions.needs_foresight() {
        foresee(shard, client, permissions, &request.body).await;
    }
    let response: ResponseBody = match &request.body {
        Body::AlterConfigs(alter) => alter_configs::refuse(shard, permissions, alter).await?.into(),
        Body::IncrementalAlterConfigs(alter) => {
            incremental_alter_configs::refuse(shard, permissions, alter).await?.into()
        }
        _ => return None,
    };
    Some(encode(shard, request.header.reply_to(), &response, began))
}

/// Has the policy answer the questions of a request. They depend on earlier answers, and on the topics, which may change meanwhile.
async fn foresee(
    shard: &Shard,
    client: &Client,
    permissions: &Permissions<'_>,
    request: &RequestBody,
) {
    const ROUNDS_MAX: usize = 5;
    for _ in 0..ROUNDS_MAX {
        let image = shard.view.image();
        if !permissions.foresee(questions::of(request, client, &image)).await {
            return;
        }
    }
}

/// Refuses a request for the controller if the claims of its client take away a permission that the request uses. A controller of
/// Apache Kafka does not see claims, and would allow it.
async fn check_claims(
    shard: &Shard,
    client: &Client,
    permissions: &Permissions<'_>,
    request: &Request,
) -> Result<(), Refusal> {
    let image = shard.view.image();
    let mut asked = questions::of(&request.body, client, &image);
    permissions.foresee(asked.iter().copied()).await;
    asked.retain(|question| !permissions.answer(*question));
    let bare = client.without_claims();
    let of_bare = Permissions::new(&shard.view, &bare, "", &shard.denials);
    of_bare.foresee(asked.iter().copied()).await;
    permissions.require(asked.into_iter().find(|question| of_bare.answer(*question)))
}

/// Throttles the client of a request that has taken too much time, and tells it.
fn throttle(shard: &Shard, client: &Client, response: &mut ResponseBody) {
    let ms = enforce::charge(shard, client, &[Kind::Request], || 0);
    if ms > 0 {
        response.set_throttle_time(ms);
    }
}

/// Encodes a response. If its version cannot express the response, that is our bug. A client may be able to
/// trigger it, so it closes the connection and does not stop the node.
fn encode(
    shard: &Shard,
    reply_to: ReplyTo,
    response: &ResponseBody,
    began: flowstone_types::Instant,
) -> Reply {
    encode_fetch(shard, reply_to, false, response, Vec::new(), began)
}

/// The same, with the records of a Fetch response.
fn encode_fetch(
    shard: &Shard,
    reply_to: ReplyTo,
    is_from_follower: bool,
    response: &ResponseBody,
    records: Vec<Vec<Bytes>>,
    began: flowstone_types::Instant,
) -> Reply {
    let mut parts = Vec::new();
    let encoded = reply_to.encode_fetch(response, records, &mut parts);
    shard.metrics.answered(reply_to, is_from_follower, response, began);
    match encoded {
        Ok(_) => Reply::Parts(parts),
        Err(error) => Reply::HangUp(error.to_string()),
    }
}

/// Whether a response tells that this node is not the active controller. For DescribeQuorum, there is another error, as in
/// Kafka's `RequestChannel.Request.shouldReturnNotController`.
fn is_of_no_controller(response: &ResponseBody) -> bool {
    let tells_leader = matches!(
        response,
        ResponseBody::DescribeQuorum(_)
            | ResponseBody::AddRaftVoter(_)
            | ResponseBody::RemoveRaftVoter(_)
    );
    let mut found = false;
    errors::each(response, |code| {
        found |= code == ErrorCode::NotController as i16
            || tells_leader && code == ErrorCode::NotLeaderOrFollower as i16;
    });
    found
}

#[cfg(test)]
mod tests {
    use super::*;
    use flowstone_wire::messages::{DescribeQuorumResponse, ElectLeadersResponse};

    #[test]
    fn a_node_that_leads_no_more_is_no_controller() {
        let described = |code: ErrorCode| {
            is_of_no_controller(
                &DescribeQuorumResponse::default().with_error_code(code as i16).into(),
            )
        };
        let elected = |code: ErrorCode| {
            is_of_no_controller(
                &ElectLeadersResponse::default().with_error_code(code as i16).into(),
            )
        };
        assert!(described(ErrorCode::NotLeaderOrFollower) && described(ErrorCode::NotController));
        assert!(!elected(ErrorCode::NotLeaderOrFollower) && elected(ErrorCode::NotController));
        assert!(!described(ErrorCode::None));
    }
}
