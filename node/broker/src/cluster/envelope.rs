//! Answers a client's request that a broker has passed on in an Envelope (KIP-590).

use super::controller_rpcs::ToController;
use super::quorum_task;
use crate::api;
use crate::broker::Broker;
use bytes::Bytes;
use flowstone_access::Claims;
use flowstone_controller::messages::{EnvelopeRequest, EnvelopeResponse};
use flowstone_quorum::MetadataQuorum;
use flowstone_security::principal;
use flowstone_shard::connections::client::{Client, ConnectionState};
use flowstone_shard::connections::replies::Reply;
use flowstone_wire::{self as wire, ErrorCode, RunsOn};
use std::net::{IpAddr, SocketAddr};
use std::rc::Rc;

impl ToController for EnvelopeRequest {
    async fn answer(self, broker: &Rc<Broker>) -> Self::Response {
        let listener = broker.node.listeners.iter().find(|listener| listener.for_controllers);
        open(broker, listener.map_or("", |listener| listener.name), self).await
    }
}

/// Answers the request in an envelope that came in on `listener`. Its sender may speak for any principal: it has
/// CLUSTER_ACTION.
pub async fn open(
    broker: &Rc<Broker>,
    listener: &'static str,
    envelope: EnvelopeRequest,
) -> EnvelopeResponse {
    let refuse = |code: ErrorCode| EnvelopeResponse {
        error_code: code as i16,
        ..EnvelopeResponse::default()
    };
    if !broker.quorum().replica().is_some_and(MetadataQuorum::is_active) {
        return refuse(ErrorCode::NotController);
    }
    quorum_task::acls_in_force(broker).await;
    let Ok((principal, is_delegated)) =
        principal::decode(&envelope.request_principal.unwrap_or_default())
    else {
        return refuse(ErrorCode::PrincipalDeserializationFailure);
    };
    let claims = match envelope.claims.as_deref().map(Claims::from_json) {
        Some(None) => return refuse(ErrorCode::PrincipalDeserializationFailure),
        claims => claims.flatten(),
    };
    let Some(host) = host(&envelope.client_host_address) else {
        return refuse(ErrorCode::InvalidRequest);
    };
    let Ok(request) = wire::decode(envelope.request_data) else {
        return refuse(ErrorCode::InvalidRequest);
    };
    if request.header.api.row().runs_on != RunsOn::Controller {
        return refuse(ErrorCode::InvalidRequest);
    }
    let mut client = Client::new(SocketAddr::new(host, 0), listener, false);
    client.principal = principal;
    client.set_claims(claims);
    client.is_delegated = is_delegated;
    client.is_forwarded = true;
    client.asks(&request.header);
    let mut connection = ConnectionState::new(client, broker.node.session_room.clone(), None);
    let answer = api::answer(broker, &mut connection, &Rc::default(), request).await;
    match answer.await {
        // The broker asks the next controller, as with Apache Kafka's. Its client does not know controllers.
        _ if connection.client.met_no_controller.get() => refuse(ErrorCode::NotController),
        Reply::Parts(parts) | Reply::Large(parts, _) => {
            let response = Bytes::from(parts.concat()).slice(wire::frame::PREFIX_LEN..);
            EnvelopeResponse { response_data: Some(response), ..EnvelopeResponse::default() }
        }
        Reply::Fetched(..) | Reply::Nothing | Reply::HangUp(_) => {
            refuse(ErrorCode::UnknownServerError)
        }
    }
}

/// The address of a client, as Java writes it.
fn host(bytes: &[u8]) -> Option<IpAddr> {
    let v4 = || <[u8; 4]>::try_from(bytes).map(IpAddr::from);
    <[u8; 16]>::try_from(bytes).map(IpAddr::from).or_else(|_| v4()).ok()
}
