//! One file for each Kafka API, or for a few that belong together. This file passes each request to its handler.
//!
//! The dispatch comes from the API table in node/protocol/wire. So an advertised API does not compile until its request implements the
//! traits of `handler.rs`.

use crate::broker::Broker;
use flowstone_base::budget::Held;
use flowstone_base::refusal::Refusal;
use flowstone_controller::Sender;
use flowstone_replicas::wakes::FetchWait;
use flowstone_runtime::{now, turn_began};
use flowstone_security::permissions::Permissions;
use flowstone_shard::connections::client::{Client, ConnectionState};
use flowstone_shard::connections::client_memory::SMALL_RESPONSE_BYTES_MAX;
use flowstone_shard::connections::replies::{Pending, Reply};
use flowstone_shard::handlers::call::{Answering, Fetching, Response};
use flowstone_wire::{ReplyTo, Request, RequestBody, ResponseBody, with_request};
use handler::{Asks, Call, Handler, Serve, foresee, response_to};
use std::pin::Pin;
use std::rc::Rc;

mod acls;
mod add_offsets_to_txn;
mod add_partitions_to_txn;
mod alter_client_quotas;
mod alter_configs;
mod alter_partition_reassignments;
mod alter_replica_log_dirs;
mod alter_share_group_offsets;
mod alter_user_scram_credentials;
mod api_versions;
mod config_changes;
mod config_resource;
mod consumer_group_describe;
mod consumer_group_heartbeat;
mod create_partitions;
mod create_topics;
mod delegation_tokens;
mod delete_groups;
mod delete_records;
mod delete_share_group_offsets;
mod delete_topics;
mod describe_client_quotas;
mod describe_cluster;
mod describe_configs;
mod describe_groups;
mod describe_log_dirs;
mod describe_producers;
mod describe_quorum;
mod describe_share_group_offsets;
mod describe_topic_partitions;
mod describe_transactions;
mod describe_user_scram_credentials;
mod elect_leaders;
mod end_connections;
mod end_txn;
mod fetch;
mod find_coordinator;
mod group_words;
mod list_transactions;
mod txn_offset_commit;
mod write_txn_markers;
#[cfg(test)]
pub use group_words::image_with;
mod handler;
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
mod name_matching;
mod offset_commit;
mod offset_delete;
mod offset_fetch;
mod offset_for_leader_epoch;
mod offset_resets;
mod produce;
mod raft_voters;
mod restore_topic;
mod sasl;
mod share_acknowledge;
mod share_fetch;
mod share_group_describe;
mod share_group_heartbeat;
mod share_group_state;
mod share_words;
mod streams_group_describe;
mod streams_group_heartbeat;
mod sync_group;
mod topic_rules;
mod undelete_topic;
mod unregister_broker;
mod unregister_controller;
mod update_features;

/// Handles a request. The returned future gives the reply: at once, or, for a produce, once its records are
/// committed.
///
/// It is boxed, so that an idle connection does not hold its memory, and so that each API's future has only its own size.
pub fn answer<'a>(
    broker: &'a Rc<Broker>,
    connection: &'a mut ConnectionState,
    waiting: &'a Rc<FetchWait>,
    request: Request,
) -> Answering<'a> {
    // The header is dropped here. It holds the frame, and a request may wait long.
    let reply_to = request.header.reply_to();
    let client = &connection.client;
    let sessions = &mut connection.sessions;
    let fetching = Fetching { sessions, share_sessions: &mut connection.share_sessions, waiting };
    with_request!(request.body, body => answer_as(broker, client, fetching, reply_to, body))
}

/// Not inlined, so that a request makes no room on the stack for the futures of other APIs.
#[inline(never)]
#[allow(clippy::async_yields_async, reason = "the queue of replies awaits the second future")]
fn answer_as<'a, R: Serve + 'a>(
    broker: &'a Rc<Broker>,
    client: &'a Client,
    fetching: Fetching<'a>,
    reply_to: ReplyTo,
    request: R,
) -> Answering<'a> {
    const {
        let row = R::API.row();
        assert!(R::REFUSED.is_some() || !row.is_refused_as_whole(), "this API needs REFUSED");
        assert!(R::CHANGES.is_some() || !row.changes_cluster(), "this API needs CHANGES");
    }
    Box::pin(async move {
        let began = turn_began();
        let permissions =
            &Permissions::new(&broker.view, client, R::API.row().name, &broker.security);
        let call = Call { broker, shard: broker, client, permissions, reply_to, began };
        if permissions.needs_foresight() {
            Box::pin(foresee(call, &request)).await;
        }
        if let Some(operation) = const { R::API.row().needs_of_whole() }
            && let Err(refusal) = permissions.check_cluster(operation)
        {
            return call.reply(response_to::<R>(refused_as(&request, reply_to.version, &refusal)));
        }
        let bytes = R::response_bytes(&request, call);
        let mut memory = None;
        if bytes > SMALL_RESPONSE_BYTES_MAX {
            memory = Some(Box::pin(wait_for_memory(call, &request, bytes)).await);
        }
        let reply = R::serve(request, call, fetching).await;
        match memory {
            Some(memory) => holding(reply, memory),
            None => reply,
        }
    })
}

/// Waits for the memory of a large response. The topics may change meanwhile, so a policy is asked again.
async fn wait_for_memory(call: Call<'_>, request: &dyn Asks, bytes: usize) -> Held {
    let memory = call.shard.connections.memory.for_large_response(bytes).await;
    if call.permissions.needs_foresight() {
        foresee(call, request).await;
    }
    memory
}

/// A reply that keeps its memory until it is sent.
fn holding(reply: Pending, memory: Held) -> Pending {
    Box::pin(async move { reply.await.holding(memory) })
}

/// Checks a request before it is forwarded to the controller, as far as only this broker can. Returns the reply if the request
/// is refused.
pub async fn refuse(broker: &Rc<Broker>, client: &Client, request: &Request) -> Option<Reply> {
    let began = now();
    let reply_to = request.header.reply_to();
    let permissions =
        &Permissions::new(&broker.view, client, reply_to.api.row().name, &broker.security);
    let call = Call { broker, shard: broker, client, permissions, reply_to, began };
    let response = with_request!(&request.body, body => refuse_as(body, call)).await?;
    Some(response.encode(broker, reply_to, began))
}

fn refuse_as<'a, R: Handler>(
    request: &'a R,
    call: Call<'a>,
) -> Pin<Box<dyn Future<Output = Option<Response>> + 'a>> {
    Box::pin(async move {
        let response = match check_claims(request, call).await {
            Ok(()) => R::refuse_forwarding(request, call).await?,
            Err(refusal) => refused_as(request, call.reply_to.version, &refusal),
        };
        Some(response_to::<R>(response))
    })
}

/// Refuses a request for the controller if the claims of its client take away a permission that the request uses. A controller of
/// Apache Kafka does not see claims, and would allow it.
async fn check_claims(
    request: &dyn Asks,
    Call { shard, client, permissions, .. }: Call<'_>,
) -> Result<(), Refusal> {
    if client.sender() != Sender::OwnClient || client.claims().is_none() {
        return Ok(());
    }
    let image = shard.view.image();
    let mut asked = request.all_questions(client, &image);
    permissions.foresee(asked.iter().copied()).await;
    asked.retain(|question| !permissions.answer(*question));
    let bare = client.without_claims();
    let of_bare = Permissions::new(&shard.view, &bare, "", &shard.security);
    of_bare.foresee(asked.iter().copied()).await;
    permissions.require(asked.into_iter().find(|question| of_bare.answer(*question)))
}

/// The response to a request of this version that is refused as a whole. The request's row must allow that.
pub fn refused(version: i16, request: &RequestBody, refusal: &Refusal) -> ResponseBody {
    with_request!(request, request => refused_as(request, version, refusal).into())
}

fn refused_as<R: Handler>(request: &R, version: i16, refusal: &Refusal) -> R::Response {
    let Some(refused) = R::REFUSED else { unreachable!("{:?} is not refused as a whole", R::API) };
    refused(request, version, refusal)
}

#[cfg(test)]
mod tests {
    use super::*;
    use flowstone_wire::messages::elect_leaders_request::TopicPartitions;
    use flowstone_wire::messages::{self as m};
    use flowstone_wire::{Api, ErrorCode, RunsOn, topic_name};

    /// Version 0 of ElectLeaders has the error for each partition only.
    #[test]
    fn each_version_of_what_controllers_answer_can_be_refused() {
        let election = TopicPartitions::default().with_topic(topic_name("t"));
        let election = m::ElectLeadersRequest::default()
            .with_topic_partitions(Some(vec![election.with_partitions(vec![3])]));
        let requests: Vec<RequestBody> = vec![
            RequestBody::CreateTopics(m::CreateTopicsRequest::default()),
            RequestBody::DeleteTopics(m::DeleteTopicsRequest::default()),
            RequestBody::CreateAcls(m::CreateAclsRequest::default()),
            RequestBody::DeleteAcls(m::DeleteAclsRequest::default()),
            RequestBody::AlterConfigs(m::AlterConfigsRequest::default()),
            RequestBody::CreatePartitions(m::CreatePartitionsRequest::default()),
            RequestBody::CreateDelegationToken(m::CreateDelegationTokenRequest::default()),
            RequestBody::RenewDelegationToken(m::RenewDelegationTokenRequest::default()),
            RequestBody::ExpireDelegationToken(m::ExpireDelegationTokenRequest::default()),
            RequestBody::ElectLeaders(election),
            RequestBody::IncrementalAlterConfigs(m::IncrementalAlterConfigsRequest::default()),
            RequestBody::AlterPartitionReassignments(
                m::AlterPartitionReassignmentsRequest::default(),
            ),
            RequestBody::ListPartitionReassignments(m::ListPartitionReassignmentsRequest::default()),
            RequestBody::AlterClientQuotas(m::AlterClientQuotasRequest::default()),
            RequestBody::AlterUserScramCredentials(m::AlterUserScramCredentialsRequest::default()),
            RequestBody::DescribeQuorum(m::DescribeQuorumRequest::default()),
            RequestBody::UpdateFeatures(m::UpdateFeaturesRequest::default()),
            RequestBody::UnregisterBroker(m::UnregisterBrokerRequest::default()),
            RequestBody::AddRaftVoter(m::AddRaftVoterRequest::default()),
            RequestBody::RemoveRaftVoter(m::RemoveRaftVoterRequest::default()),
            RequestBody::UnregisterController(m::UnregisterControllerRequest::default()),
        ];
        let forwarded = Api::ALL.iter().filter(|api| api.row().runs_on == RunsOn::Controller);
        assert!(forwarded.eq(&requests.iter().map(RequestBody::api).collect::<Vec<_>>()));
        for request in &requests {
            let api = request.api();
            let refusal = ErrorCode::NotController.into();
            for version in api.row().lowest..=api.row().highest {
                let response = refused(version, request, &refusal);
                let reply_to = ReplyTo { api, version, correlation_id: 1 };
                assert_eq!(reply_to.encode(&response, &mut Vec::new()).err(), None);
                if let ResponseBody::ElectLeaders(answer) = response {
                    let partition = &answer.replica_election_results[0].partition_result[0];
                    assert_eq!((partition.partition_id, partition.error_code), (3, 41));
                }
            }
        }
    }
}
