//! AddRaftVoter (key 80) and RemoveRaftVoter (81): change the voters of the metadata quorum (KIP-853).
//!
//! On controller listeners, the quorum itself answers them.

use super::handler::{Call, Changes, Handler, Questions, Refused, Respond};
use crate::broker::Broker;
use flowstone_audit::Change;
use flowstone_base::node::CONTROLLER_SHARD;
use flowstone_base::refusal::Refusal;
use flowstone_raft::{Request, Response};
use flowstone_security::audit::changes::change;
use flowstone_shard::connections::client::Client;
use flowstone_wire::messages::{
    AddRaftVoterRequest, AddRaftVoterResponse, RemoveRaftVoterRequest, RemoveRaftVoterResponse,
};
use flowstone_wire::{ErrorCode, string};
use std::iter::once;
use std::rc::Rc;

/// The error while this node stops.
const STOPPING: ErrorCode = ErrorCode::NotController;

impl Respond for AddRaftVoterRequest {
    /// Makes an observer a voter.
    async fn respond(request: Self, Call { broker, client, .. }: Call<'_>) -> AddRaftVoterResponse {
        match ask(broker, client, Request::AddRaftVoter(request)).await {
            Some(Response::AddRaftVoter(response)) => response,
            _ => AddRaftVoterResponse::default()
                .with_error_code(STOPPING as i16)
                .with_error_message(Some(STOPPING.message().into())),
        }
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
        match ask(broker, client, Request::RemoveRaftVoter(request)).await {
            Some(Response::RemoveRaftVoter(response)) => response,
            _ => RemoveRaftVoterResponse::default()
                .with_error_code(STOPPING as i16)
                .with_error_message(Some(STOPPING.message().into())),
        }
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

/// Asks this node's replica of the metadata log. `None` if it stops, or its disk hangs.
async fn ask(broker: &Rc<Broker>, client: &Client, request: Request) -> Option<Response> {
    let listener = client.listener;
    let ask = move |broker: &Rc<Broker>| {
        let broker = Rc::clone(broker);
        async move { broker.quorum().replica()?.request(listener, request).await }
    };
    broker.call(CONTROLLER_SHARD, ask).await
}
