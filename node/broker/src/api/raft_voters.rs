//! AddRaftVoter (key 80) and RemoveRaftVoter (81): change the voters of the metadata quorum (KIP-853).
//!
//! On controller listeners, the quorum itself answers them.

use super::handler::{Call, Changes, Handler, Questions, Refused, Respond};
use crate::broker::Broker;
use flowstone_audit::Change;
use flowstone_base::node::CONTROLLER_SHARD;
use flowstone_base::refusal::Refusal;
use flowstone_raft::control::VoterEndpoint;
use flowstone_raft::{Request, Response, messages};
use flowstone_security::audit::changes::change;
use flowstone_shard::network::client::Client;
use flowstone_wire::messages::{
    AddRaftVoterRequest, AddRaftVoterResponse, RemoveRaftVoterRequest, RemoveRaftVoterResponse,
};
use flowstone_wire::{ErrorCode, string};
use std::iter::once;
use std::rc::Rc;

impl Respond for AddRaftVoterRequest {
    /// Makes an observer a voter.
    async fn respond(request: Self, Call { broker, client, .. }: Call<'_>) -> AddRaftVoterResponse {
        let listeners = request.listeners.iter().map(|listener| VoterEndpoint {
            name: listener.name.to_string(),
            host: listener.host.to_string(),
            port: listener.port,
            ..VoterEndpoint::default()
        });
        let request = Request::AddRaftVoter(messages::AddRaftVoterRequest {
            cluster_id: request.cluster_id.as_deref().map(str::to_owned),
            timeout_ms: request.timeout_ms,
            voter_id: request.voter_id,
            voter_directory_id: request.voter_directory_id,
            listeners: listeners.collect(),
            ack_when_committed: request.ack_when_committed,
            ..messages::AddRaftVoterRequest::default()
        });
        let (code, message) = match ask(broker, client, request).await {
            Some(Response::AddRaftVoter(response)) => (response.error_code, response.error_message),
            _ => stopping(),
        };
        AddRaftVoterResponse::default()
            .with_error_code(code)
            .with_error_message(message.map(string))
    }
}

impl Handler for AddRaftVoterRequest {
    const REFUSED: Option<Refused<Self>> = Some(add_refused);
    const CHANGES: Option<Changes<Self>> = Some(add_changes);

    fn questions(_: &Self, _: &mut Questions<'_>) {}

    fn errors(response: &AddRaftVoterResponse) -> impl Iterator<Item = i16> {
        once(response.error_code)
    }
}

fn add_refused(_: &AddRaftVoterRequest, _: i16, refusal: &Refusal) -> AddRaftVoterResponse {
    AddRaftVoterResponse::default()
        .with_error_code(refusal.code as i16)
        .with_error_message(Some(string(refusal.text())))
}

fn add_changes(request: &AddRaftVoterRequest, response: &AddRaftVoterResponse) -> Vec<Change> {
    vec![change("VOTER", &request.voter_id.to_string(), None, response.error_code)]
}

impl Respond for RemoveRaftVoterRequest {
    /// Makes a voter an observer.
    async fn respond(
        request: Self,
        Call { broker, client, .. }: Call<'_>,
    ) -> RemoveRaftVoterResponse {
        let request = Request::RemoveRaftVoter(messages::RemoveRaftVoterRequest {
            cluster_id: request.cluster_id.map(|id| id.to_string()),
            voter_id: request.voter_id,
            voter_directory_id: request.voter_directory_id,
            ..messages::RemoveRaftVoterRequest::default()
        });
        let (code, message) = match ask(broker, client, request).await {
            Some(Response::RemoveRaftVoter(response)) => {
                (response.error_code, response.error_message)
            }
            _ => stopping(),
        };
        RemoveRaftVoterResponse::default()
            .with_error_code(code)
            .with_error_message(message.map(string))
    }
}

impl Handler for RemoveRaftVoterRequest {
    const REFUSED: Option<Refused<Self>> = Some(remove_refused);
    const CHANGES: Option<Changes<Self>> = Some(remove_changes);

    fn questions(_: &Self, _: &mut Questions<'_>) {}

    fn errors(response: &RemoveRaftVoterResponse) -> impl Iterator<Item = i16> {
        once(response.error_code)
    }
}

fn remove_refused(
    _: &RemoveRaftVoterRequest,
    _: i16,
    refusal: &Refusal,
) -> RemoveRaftVoterResponse {
    RemoveRaftVoterResponse::default()
        .with_error_code(refusal.code as i16)
        .with_error_message(Some(string(refusal.text())))
}

fn remove_changes(
    request: &RemoveRaftVoterRequest,
    response: &RemoveRaftVoterResponse,
) -> Vec<Change> {
    vec![change("VOTER", &request.voter_id.to_string(), None, response.error_code)]
}

/// Asks this node's replica of the metadata log. `None` if it stops.
async fn ask(broker: &Rc<Broker>, client: &Client, request: Request) -> Option<Response> {
    let listener = client.listener;
    let ask = move |broker: &Rc<Broker>| {
        let broker = Rc::clone(broker);
        async move { broker.quorum().replica()?.request(listener, request).await }
    };
    broker.call(CONTROLLER_SHARD, ask).await
}

fn stopping() -> (i16, Option<String>) {
    let code = ErrorCode::NotController;
    (code as i16, Some(code.message().to_owned()))
}
