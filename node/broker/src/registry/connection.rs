//! One HTTP/1.1 connection of the REST API: reads its requests one after the other, and sends their responses.
//!
//! Each wait for the peer has a time limit. At the limit of connections, the one that has waited longest makes room for a new one.

use super::calls;
use super::logins::Session;
use crate::broker::Broker;
use flowstone_base::budget::{Growing, Held};
use flowstone_base::life::Stage;
use flowstone_base::node::ListenerPlan;
use flowstone_http::{Answer, RequestHead, StatusCode};
use flowstone_links::http::{Accepted, Unread};
use flowstone_registry::{ApiError, BODY_BYTES_MAX, Call, Response};
use flowstone_runtime::{Connection, offload_costly, open_files_max};
use flowstone_security::identity::Identity;
use flowstone_security::login::settings::{Logins, Method};
use flowstone_tls::PrincipalRules;
use flowstone_transport::{HandshakeError, Stream};
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;
use tracing::warn;

/// The connections of a node. They also get at most an eighth of its file descriptors.
const CONNECTIONS_MAX: u64 = 4096;
/// The largest head of a request. A token may have several KiB.
const HEAD_BYTES_MAX: usize = 16 << 10;
/// A body of at most this size never waits for memory, and is parsed on the shard.
const OWN_BODY_BYTES: usize = 16 << 10;
/// How long the head of the next request may take. Clients close an idle connection earlier.
const IDLE_MAX: Duration = Duration::from_mins(2);
/// How long the peer may take for a handshake, a body or a response.
const TRANSFER_MAX: Duration = Duration::from_secs(30);
/// After a refusal, what the peer still sends is read for this long. Otherwise the kernel would reset the connection, and the peer
/// might not get the response.
const FAREWELL_MAX: Duration = Duration::from_secs(2);

/// The listener whose TLS and users the REST API has.
pub struct Entrance {
    pub plan: ListenerPlan,
    pub logins: Option<Arc<Logins>>,
}

/// Serves a connection until it ends.
pub async fn serve(broker: Rc<Broker>, entrance: Arc<Entrance>, socket: Connection) {
    let connections = &broker.registry().connections;
    let of_node = CONNECTIONS_MAX.min(open_files_max().map_or(u64::MAX, |files| files / 8));
    if connections.count.get() >= (of_node as usize).div_ceil(broker.node.data_shards.len()) {
        let oldest = connections.waiting.borrow_mut().pop_first();
        broker.peer_log.line(|left_out| {
            warn!(
                limit = of_node,
                left_out, "closed a connection to the schema registry: there are too many"
            );
        });
        let Some((_, oldest)) = oldest else { return socket.shutdown() };
        oldest.shutdown();
    }
    let mut client = Identity::new(socket.peer(), entrance.plan.name, false);
    client.asked.set((-1, 0)); // A policy is told that this is no API of Kafka.
    let Some((stream, rules)) = broker.security.tls.accept(socket, &entrance.plan) else { return };
    let peer = Peer { broker: &broker, logins: entrance.logins.as_deref(), stream };
    connections.count.update(|count| count + 1);
    let is_admitted = match rules {
        Some(rules) => Box::pin(peer.identify(&rules, &mut client)).await,
        None => true,
    };
    let mut session = Session::default();
    let mut accepted = Accepted::new(peer.stream.clone(), Vec::new());
    while is_admitted && peer.exchange(&mut client, &mut session, &mut accepted).await {}
    peer.wait(FAREWELL_MAX, peer.stream.close()).await;
    connections.count.update(|count| count - 1);
}

struct Peer<'a> {
    broker: &'a Rc<Broker>,
    logins: Option<&'a Logins>,
    stream: Stream,
}

impl Peer<'_> {
    /// Performs the TLS handshake. The client's certificate says who it is, unless the listener has SASL.
    async fn identify(&self, rules: &PrincipalRules, client: &mut Identity) -> bool {
        let security = &self.broker.security;
        let shaken = self.wait(TRANSFER_MAX, self.stream.handshake(&security.tls.turns)).await;
        let subject = || self.stream.peer_subject().filter(|_| self.logins.is_none());
        let why = match shaken.map(|()| subject().map(|subject| rules.apply(&subject))) {
            Err(HandshakeError::Lost(_)) => return false,
            Err(why) => why.to_string(),
            Ok(Some(Err(why))) => why.to_string(),
            Ok(None) => return true,
            Ok(Some(Ok(name))) => {
                client.principal = format!("User:{name}").into();
                security.audit.login(client, "SSL");
                return true;
            }
        };
        security.audit.login_failed(client, None, &why);
        self.broker.peer_log.line(|left_out| {
            warn!(peer = %client.address, left_out, "closed an HTTPS connection to the schema registry: {why}");
        });
        false
    }

    /// Answers one request. Returns whether another request may follow.
    async fn exchange(
        &self,
        client: &mut Identity,
        session: &mut Session,
        accepted: &mut Accepted,
    ) -> bool {
        let head = match self.wait(IDLE_MAX, accepted.head(HEAD_BYTES_MAX)).await {
            Ok(head) => head,
            Err(unread) => return self.give_up(accepted, error_of(unread)).await,
        };
        if self.broker.life.stage() >= Stage::Stopping {
            let stopping = ApiError::new(503, "The broker is shutting down");
            return self.give_up(accepted, Some(stopping)).await;
        }
        if let Some(logins) = self.logins
            && !session.log_in(self.broker, logins, &head, client).await
        {
            return self.give_up(accepted, Some(ApiError::unauthorized())).await;
        }
        let mut memory = Growing::new(&self.broker.registry().bodies);
        let reserve = async |bytes: usize| {
            if bytes > OWN_BODY_BYTES {
                memory.grow(bytes as u64).await;
            }
        };
        let body =
            match self.wait(TRANSFER_MAX, accepted.body(&head, BODY_BYTES_MAX, reserve)).await {
                Ok(body) => body,
                Err(unread) => return self.give_up(accepted, error_of(unread)).await,
            };
        let (response, _held) = match self.answer(client, &head, body).await {
            Ok((response, held)) => (response, Some(held)),
            Err(error) => (error.response(), None),
        };
        drop(memory);
        let keeps = head.keeps_connection() && !self.stream.is_expiring();
        self.send(accepted, response, keeps).await && keeps
    }

    async fn answer(
        &self,
        client: &Identity,
        head: &RequestHead,
        body: Vec<u8>,
    ) -> Result<(Response, Held), ApiError> {
        check_media_type(head)?;
        let method = if head.method == "HEAD" { "GET" } else { &head.method };
        let accepts = head.value("confluent-accept-unknown-properties");
        // Confluent's Python client sends that header only with a body, and its version with every request.
        let accepts = accepts.is_some_and(|it| it.eq_ignore_ascii_case("true"))
            || head.value("confluent-client-version").is_some();
        let call = if body.len() <= OWN_BODY_BYTES {
            Call::parse(method, &head.target, &body, accepts)?
        } else {
            let method = method.to_owned();
            let target = head.target.clone();
            offload_costly(move || Call::parse(&method, &target, &body, accepts)).await?
        };
        // Any web page could otherwise use the browser's login, or reach a registry on the user's own host.
        if call.may_write() && head.value("origin").is_some() {
            return Err(ApiError::new(403, "web pages may not change the schema registry"));
        }
        calls::answer(self.broker, client, call, method == "DELETE").await
    }

    /// Ends the connection, after the response for an `error`. Returns false.
    async fn give_up(&self, accepted: &Accepted, error: Option<ApiError>) -> bool {
        if let Some(error) = error
            && self.send(accepted, error.response(), false).await
        {
            self.wait(FAREWELL_MAX, accepted.discard_rest()).await;
        }
        false
    }

    /// Returns whether the response was sent.
    async fn send(&self, accepted: &Accepted, response: Response, keeps: bool) -> bool {
        let Response { status, content_type, body } = response;
        *self.broker.registry().shared.responses().entry(status).or_default() += 1;
        let status = StatusCode::from_u16(status).unwrap_or(StatusCode::INTERNAL_SERVER_ERROR);
        let mut answer = Answer::new(status, content_type, body);
        if status == StatusCode::UNAUTHORIZED {
            answer = answer.with("WWW-Authenticate", self.challenge());
        }
        self.wait(TRANSFER_MAX, accepted.send(answer, keeps)).await
    }

    /// Names the scheme of the credentials.
    fn challenge(&self) -> &'static str {
        let mut mechanisms = self.logins.iter().flat_map(|logins| &logins.mechanisms);
        if mechanisms.any(|it| matches!(it.method, Method::Plain(_) | Method::Scram(_))) {
            "Basic realm=\"flowstone\""
        } else {
            "Bearer realm=\"flowstone\""
        }
    }

    /// Waits for the peer. The connection is shut down after `limit`, or to make room for another.
    async fn wait<T>(&self, limit: Duration, task: impl Future<Output = T>) -> T {
        let connections = &self.broker.registry().connections;
        let number = connections.waits.replace(connections.waits.get() + 1);
        connections.waiting.borrow_mut().insert(number, self.stream.clone());
        let (value, _) = self.stream.within(limit, task).await;
        connections.waiting.borrow_mut().remove(&number);
        value
    }
}

/// Refuses the media types that a form of any web page can send, as Confluent's registry does.
fn check_media_type(head: &RequestHead) -> Result<(), ApiError> {
    let Some(named) = head.value("content-type") else { return Ok(()) };
    let named = named.split(';').next().unwrap_or_default().trim().to_ascii_lowercase();
    let is_json = named == "application/json" || named.ends_with("+json");
    if is_json || named == "application/octet-stream" || !matches!(&*head.method, "POST" | "PUT") {
        return Ok(());
    }
    let text = "the header Content-Type must be application/vnd.schemaregistry.v1+json or application/json";
    Err(ApiError::new(415, text))
}

/// The error for a request that was not read. `None` if the client is gone.
fn error_of(unread: Unread) -> Option<ApiError> {
    let Unread::Refused(status) = unread else { return None };
    let message = match status {
        StatusCode::PAYLOAD_TOO_LARGE => format!("a body may have at most {BODY_BYTES_MAX} bytes"),
        _ => status.canonical_reason().unwrap_or_default().to_owned(),
    };
    Some(ApiError::new(status.as_u16().into(), message))
}
