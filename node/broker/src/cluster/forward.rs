//! Requests of clients that only the active controller can answer: a broker passes them on in an Envelope (KIP-590).

use super::controller_link::{self, NoAnswer};
use crate::api;
use crate::broker::Broker;
use bytes::Bytes;
use flowstone_access::Claims;
use flowstone_audit::Who;
use flowstone_controller::messages::{EnvelopeRequest, EnvelopeResponse};
use flowstone_links::CallError;
use flowstone_runtime::{now, sleep};
use flowstone_security::principal;
use flowstone_shard::connections::client::Client;
use flowstone_shard::connections::replies::Reply;
use flowstone_shard::shard::Shard;
use flowstone_types::millis;
use flowstone_wire::{Api, ErrorCode, Request, RunsOn, StrBytes};
use std::net::IpAddr;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;
use tracing::debug;

/// How long a broker looks for the active controller before it gives up.
const PATIENCE: Duration = Duration::from_secs(30);
/// The pause before another attempt.
const RETRY: Duration = Duration::from_millis(50);

/// Who a request is from. The active controller asks the ACLs about it.
#[derive(Clone)]
pub struct Requester {
    principal: Arc<str>,
    claims: Option<Claims>,
    is_delegated: bool,
    address: IpAddr,
    client_id: Option<StrBytes>,
}

impl Requester {
    /// A client of this node.
    pub fn client(client: &Client) -> Self {
        Self {
            principal: Arc::clone(&client.principal),
            claims: client.claims().cloned(),
            is_delegated: client.is_delegated,
            address: client.address.ip(),
            client_id: client.id.clone(),
        }
    }

    /// Its `client.id`, if it has one.
    pub fn client_id(&self) -> Option<&str> {
        self.client_id.as_deref()
    }

    /// The user and the client id in quotas.
    pub fn names(&self) -> (&str, &str) {
        (principal::user(&self.principal), self.client_id().unwrap_or_default())
    }

    /// For the audit log.
    pub fn who(&self) -> Who {
        Who { principal: Arc::clone(&self.principal), address: self.address, listener: "" }
    }
}

/// Why there is no response of the active controller.
pub struct Unanswered {
    /// What the client is told. `None` if its connection is closed: the controller does not know the request.
    code: Option<ErrorCode>,
    /// For the log.
    pub why: String,
}

/// Whether this node has to pass a request on. Even the active controller does so with those of its own clients if another
/// one may take over meanwhile.
pub fn is_needed(shard: &Shard, request: &Request) -> bool {
    request.header.api.row().runs_on == RunsOn::Controller && !shard.node.is_only_controller()
}

/// Passes a request on to the active controller, and returns its response.
pub async fn pass_on(broker: &Rc<Broker>, client: &Client, request: &Request) -> Reply {
    let frame = match request.encode() {
        Ok(frame) => frame,
        Err(error) => return Reply::HangUp(error.to_string()),
    };
    match call(broker, &Requester::client(client), frame).await {
        Ok(response) => {
            client.limits.throttle(now(), throttle_time(request, &response));
            let length = (response.len() as i32).to_be_bytes();
            Reply::Parts(vec![Bytes::copy_from_slice(&length), response])
        }
        Err(Unanswered { code: None, why }) => {
            Reply::HangUp(format!("the controller does not accept this forwarded request: {why}"))
        }
        Err(Unanswered { code: Some(code), why }) => {
            debug!("cannot forward a request to the controller: {why}");
            refuse(request, code)
        }
    }
}

/// How long the active controller throttles the client for changes of topics. The throttle time is the first field of such
/// responses.
fn throttle_time(request: &Request, response: &[u8]) -> Duration {
    const CORRELATION_ID_BYTES: usize = 4;
    let api = request.header.api;
    if !matches!(api, Api::CreateTopics | Api::DeleteTopics | Api::CreatePartitions) {
        return Duration::ZERO;
    }
    let tags = usize::from(api.response_header_version(request.header.version) > 0);
    let field = response.get(CORRELATION_ID_BYTES + tags..).and_then(<[u8]>::first_chunk);
    millis(field.map_or(0, |bytes| i32::from_be_bytes(*bytes)))
}

/// The error response to a request.
fn refuse(request: &Request, code: ErrorCode) -> Reply {
    let reply_to = request.header.reply_to();
    let response = api::refused(reply_to.version, &request.body, &code.into());
    let mut parts = Vec::new();
    match reply_to.encode(&response, &mut parts) {
        Ok(_) => Reply::Parts(parts),
        Err(error) => Reply::HangUp(error.to_string()),
    }
}

/// Sends a request frame, without its length prefix, to the active controller. Returns the frame of the response.
pub async fn call(
    broker: &Rc<Broker>,
    from: &Requester,
    frame: Bytes,
) -> Result<Bytes, Unanswered> {
    let until = now().after(PATIENCE);
    let failed = |code, why: String| Unanswered { code, why };
    let unknown = Some(ErrorCode::UnknownServerError);
    let principal = principal::encode(&from.principal, from.is_delegated);
    let principal = principal.map_err(|error| failed(unknown, error.to_string()))?;
    loop {
        let envelope = EnvelopeRequest {
            request_data: frame.clone(),
            request_principal: Some(principal.clone()),
            client_host_address: address_bytes(from.address),
            claims: from.claims.as_ref().map(|claims| claims.to_json().into()),
            ..EnvelopeRequest::default()
        };
        let why = match controller_link::ask(broker, envelope).await {
            Ok(EnvelopeResponse { response_data: Some(response), error_code: 0, .. }) => {
                return Ok(response);
            }
            Ok(response) => {
                let code = ErrorCode::from_number(response.error_code);
                let code = code.unwrap_or(ErrorCode::UnknownServerError);
                let by = "the active controller";
                let permission = "ClusterAction on the cluster";
                broker.own_rights.note(response.error_code, by, permission);
                match code {
                    ErrorCode::NotController => {}
                    ErrorCode::UnsupportedVersion => {
                        return Err(failed(None, code.message().to_owned()));
                    }
                    _ => return Err(failed(unknown, code.message().to_owned())),
                }
                code.message().to_owned()
            }
            Err(error @ NoAnswer::Call(CallError::Unsupported { .. })) => {
                return Err(failed(None, error.to_string()));
            }
            Err(error) => error.to_string(),
        };
        if now() >= until {
            return Err(failed(Some(ErrorCode::RequestTimedOut), why));
        }
        debug!("retrying a request that is forwarded to the controller: {why}");
        sleep(RETRY).await;
    }
}

/// The address of a client, as Java writes it.
fn address_bytes(address: IpAddr) -> Bytes {
    match address.to_canonical() {
        IpAddr::V4(address) => Bytes::copy_from_slice(&address.octets()),
        IpAddr::V6(address) => Bytes::copy_from_slice(&address.octets()),
    }
}
