//! One HTTP/1.1 connection of the REST API: reads its requests one after the other, and sends their responses.
//!
//! Each wait for the peer has a time limit. At the limit of connections, the one that has waited longest makes room for a new one.

use super::calls;
use super::logins::Session;
use crate::broker::Broker;
use bytes::Bytes;
use flowstone_base::budget::{Growing, Held};
use flowstone_base::life::Stage;
use flowstone_base::node::ListenerPlan;
use flowstone_http::{HttpError, RequestHead};
use flowstone_registry::{ApiError, BODY_BYTES_MAX, Call, Response};
use flowstone_runtime::{Buffer, Connection, PAGE_BYTES, offload_costly, open_files_max};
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
    let mut received = Vec::new();
    while is_admitted && peer.exchange(&mut client, &mut session, &mut received).await {}
    peer.wait(FAREWELL_MAX, peer.stream.close()).await;
    connections.count.update(|count| count - 1);
}

struct Peer<'a> {
    broker: &'a Rc<Broker>,
    logins: Option<&'a Logins>,
    stream: Stream,
}

/// Why a request was not read to its end. The connection ends.
enum Unread {
    Closed,
    Refused(ApiError),
}

/// From a status line of node/protocol/http.
impl From<&'static str> for Unread {
    fn from(line: &'static str) -> Self {
        let (status, reason) = line.split_once(' ').expect("a status line has a reason");
        let status = status.parse().expect("a status is a number");
        Self::Refused(match status {
            413 => ApiError::new(status, format!("a body may have at most {BODY_BYTES_MAX} bytes")),
            _ => ApiError::new(status, reason),
        })
    }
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

    /// Answers one request. `received` has the bytes that are not read yet. Returns whether another request may follow.
    async fn exchange(
        &self,
        client: &mut Identity,
        session: &mut Session,
        received: &mut Vec<u8>,
    ) -> bool {
        let head = match self.wait(IDLE_MAX, self.read_head(received)).await {
            Ok(head) => head,
            Err(unread) => return self.give_up(unread, false).await,
        };
        let is_head = head.method == "HEAD";
        if self.broker.life.stage() >= Stage::Stopping {
            return self.give_up("503 The broker is shutting down".into(), is_head).await;
        }
        if let Some(logins) = self.logins
            && !session.log_in(self.broker, logins, &head, client).await
        {
            return self.give_up(Unread::Refused(ApiError::unauthorized()), is_head).await;
        }
        let mut memory = Growing::new(&self.broker.registry().bodies);
        let body = match self.wait(TRANSFER_MAX, self.read_body(&head, received, &mut memory)).await
        {
            Ok(body) => body,
            Err(unread) => return self.give_up(unread, is_head).await,
        };
        let (response, _held) = match self.answer(client, &head, body).await {
            Ok((response, held)) => (response, Some(held)),
            Err(error) => (error.response(), None),
        };
        drop(memory);
        let keeps = head.keeps_connection() && !self.stream.is_expiring();
        self.send(response, is_head, keeps).await && keeps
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

    async fn read_head(&self, received: &mut Vec<u8>) -> Result<RequestHead, Unread> {
        loop {
            if let Some(head) = RequestHead::parse(received, HEAD_BYTES_MAX)? {
                received.drain(..head.bytes);
                return Ok(head);
            }
            received.extend_from_slice(&self.receive(PAGE_BYTES).await?);
        }
    }

    async fn read_body(
        &self,
        head: &RequestHead,
        received: &mut Vec<u8>,
        memory: &mut Growing,
    ) -> Result<Vec<u8>, Unread> {
        let invalid = |why| match why {
            HttpError::TooLarge(_) => Unread::from("413 Content Too Large"),
            _ => Unread::from("400 The chunks of the body are invalid"),
        };
        let mut parser = head.body(BODY_BYTES_MAX)?;
        parser.feed(received).map_err(invalid)?;
        if head.expects_continue() && !parser.is_complete() {
            let interim = Bytes::from_static(b"HTTP/1.1 100 Continue\r\n\r\n");
            self.stream.send(vec![interim]).await.map_err(|_| Unread::Closed)?;
        }
        while !parser.is_complete() {
            parser.feed(&self.receive(OWN_BODY_BYTES).await?).map_err(invalid)?;
            let bytes = parser.body().len();
            if bytes > OWN_BODY_BYTES {
                memory.grow(bytes as u64).await;
            }
        }
        let body;
        (body, *received) = parser.into_body();
        Ok(body)
    }

    async fn receive(&self, bytes_max: usize) -> Result<Buffer, Unread> {
        match self.stream.recv_upto(Buffer::with_capacity(bytes_max), bytes_max).await {
            (Ok(1..), buffer) => Ok(buffer),
            _ => Err(Unread::Closed),
        }
    }

    /// Ends the connection, after a response if there is one. Returns false.
    async fn give_up(&self, unread: Unread, is_head: bool) -> bool {
        if let Unread::Refused(error) = unread
            && self.send(error.response(), is_head, false).await
        {
            self.wait(FAREWELL_MAX, async { while self.receive(OWN_BODY_BYTES).await.is_ok() {} })
                .await;
        }
        false
    }

    /// Returns whether the response was sent.
    async fn send(&self, response: Response, is_head: bool, keeps: bool) -> bool {
        let Response { status, content_type, body } = response;
        *self.broker.registry().shared.responses().entry(status).or_default() += 1;
        let head = format!(
            "HTTP/1.1 {status} {}\r\nContent-Type: {content_type}\r\nContent-Length: {}\r\nX-Content-Type-Options: nosniff\r\n{}Connection: {}\r\n\r\n",
            reason(status),
            body.len(),
            if status == 401 { self.challenge() } else { "" },
            if keeps { "keep-alive" } else { "close" },
        );
        let mut parts = vec![Bytes::from(head)];
        parts.extend((!is_head && !body.is_empty()).then(|| Bytes::from(body)));
        self.wait(TRANSFER_MAX, self.stream.send(parts)).await.is_ok()
    }

    /// The header that names the scheme of the credentials.
    fn challenge(&self) -> &'static str {
        let mut mechanisms = self.logins.iter().flat_map(|logins| &logins.mechanisms);
        if mechanisms.any(|it| matches!(it.method, Method::Plain(_) | Method::Scram(_))) {
            "WWW-Authenticate: Basic realm=\"flowstone\"\r\n"
        } else {
            "WWW-Authenticate: Bearer realm=\"flowstone\"\r\n"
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

const fn reason(status: u16) -> &'static str {
    match status {
        200 => "OK",
        401 => "Unauthorized",
        403 => "Forbidden",
        404 => "Not Found",
        405 => "Method Not Allowed",
        409 => "Conflict",
        413 => "Content Too Large",
        415 => "Unsupported Media Type",
        422 => "Unprocessable Content",
        431 => "Request Header Fields Too Large",
        503 => "Service Unavailable",
        500.. => "Internal Server Error",
        _ => "Bad Request",
    }
}
