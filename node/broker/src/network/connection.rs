//! One client connection: reads requests, has them answered, and keeps the order of the replies.
//!
//! A request goes from here to `api::answer` and `api/<name>.rs`. node/shard has the handlers of Produce and Fetch, and
//! `network/replies.rs`, which sends the replies.
//!
//! As in Kafka, the requests of a connection are handled one after the other. Only produce requests overlap:
//! each is appended before the next is read, but the next does not wait for its flush. A follower's next request may end the
//! wait of its fetch.
//!
//! A connection moves to the shard that owns most of the partitions that it uses, unless its own work is costly.

use super::sasl::{self, LoginError};
use crate::api;
use crate::broker::Broker;
use crate::cluster::stalls::cut_off;
use crate::cluster::{forward, node_apis, node_requests, quorum_task};
use crate::share;
use bytes::Bytes;
use flowstone_base::budget::{Budget, Growing, Held};
use flowstone_base::life::Stage;
use flowstone_base::node::{CONTROLLER_SHARD, LISTENER_SHARD};
use flowstone_base::session_room::SessionRoom;
use flowstone_quotas::Kind;
use flowstone_runtime::{Buffer, now, sleep, spawn, yield_now};
use flowstone_security::identity::Identity;
use flowstone_security::login::state::Login;
use flowstone_shard::api::fetch;
use flowstone_shard::network::client::{Client, ConnectionState};
use flowstone_shard::network::frames::{Frame, FrameError, Frames};
use flowstone_shard::network::lost_coordinators::may_hang_after;
use flowstone_shard::network::open_connections::Handle;
use flowstone_shard::network::replies::{Broken, Pending, Reply, Share};
use flowstone_shard::quotas::enforce;
use flowstone_shard::shard::Shard;
use flowstone_tls::{NoRuleApplies, PrincipalRules};
use flowstone_transport::{Detached, HandshakeError, Stream};
use flowstone_wire::{self as wire, Api, DecodeError, PeerApi, RequestBody, ShardMemory, Wait};
use futures_lite::future::{or, zip};
use std::future::{pending, ready};
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;
use thiserror::Error;
use tracing::debug;

/// Limit on the bytes of one connection's unanswered requests. At the limit, the connection is not read. There
/// is room for five batches (`max.in.flight.requests.per.connection`) of Kafka's default maximum size.
const CONNECTION_BYTES_MAX: u64 = 8 * 1024 * 1024;

/// What a request takes besides its frame until its reply is sent.
const REPLY_BYTES: u64 = 1024;

/// A request up to this size is not large, for the column `needs_shard_memory` of the API table.
const SMALL_BYTES_MAX: usize = 4 * 1024;

/// How many overlapping requests of one connection are handled before others have a turn. One receive may bring
/// thousands of small ones.
const REQUESTS_IN_A_ROW_MAX: usize = 64;

/// How often a connection is checked whose fetch of the metadata log waits.
const FOLLOWER_LOOK: Duration = Duration::from_millis(50);

/// A connection that moves between two shards.
pub struct Moving {
    socket: Detached,
    /// For a TLS connection that was just accepted: what makes a principal of its client's certificate.
    rules: Option<Arc<PrincipalRules>>,
    /// Received bytes of its next requests.
    staged: Bytes,
    state: ConnectionState,
    /// The shard that it comes from; none if it was just accepted.
    from: Option<usize>,
}

impl Moving {
    /// A connection that was just accepted.
    pub fn accepted(
        socket: Detached,
        rules: Option<Arc<PrincipalRules>>,
        client: Client,
        room: SessionRoom,
        login: Option<Box<Login>>,
    ) -> Self {
        let state = ConnectionState::new(client, room, login);
        Self { socket, rules, staged: Bytes::new(), state, from: None }
    }
}

/// Why a connection ended.
#[derive(Debug, Error)]
enum End {
    #[error(transparent)]
    Handshake(#[from] HandshakeError),
    #[error(transparent)]
    Principal(#[from] NoRuleApplies),
    #[error(transparent)]
    Frame(#[from] FrameError),
    #[error(transparent)]
    Login(#[from] LoginError),
    #[error("the client's SASL session has expired (connections.max.reauth.ms)")]
    Expired,
    #[error("bad request: {0}")]
    Request(#[from] DecodeError),
    #[error("{0} is for brokers; this listener is for controllers")]
    ForBrokers(&'static str),
    #[error(transparent)]
    Replies(#[from] Broken),
    #[error("the node is shutting down")]
    Stopping,
    #[error("closed by this broker")]
    Closed,
}

/// Serves a connection until it ends or moves away.
pub async fn serve(broker: Rc<Broker>, arrived: Moving) {
    let Moving { socket, rules, staged, mut state, from } = arrived;
    let here = broker.index;
    if let Some(from) = from {
        // The new shard sends this, so that the listener's shard counts the move before the connection's end.
        broker
            .mail
            .send(LISTENER_SHARD, Box::new(move |s| s.connections.counts.moved(from, here)))
            .await;
    }
    let socket = socket.attach();
    let handle = Rc::new(Handle::new(socket.clone(), state.client.listener));
    let entry = broker.connections.enter(Rc::clone(&handle));
    let limit = broker.node.config.settings.socket_request_bytes_max as usize;
    let memory = Rc::clone(&broker.connections.memory.arriving);
    let mut frames = Frames::new(staged, limit, memory, Rc::clone(&handle.arrival));
    let reading = async {
        let ended = match rules {
            Some(rules) => identify(&broker, &socket, &rules, &mut state).await,
            None => Ok(()),
        };
        let ended = match ended {
            Ok(()) => requests(&broker, &handle, &mut frames, &mut state).await,
            Err(end) => Err(end),
        };
        handle.replies.complete();
        ended
    };
    let (ended, ()) = zip(
        reading,
        handle.replies.send_all(
            &socket,
            &broker.connections.memory.responses,
            &broker.connections.fetched,
        ),
    )
    .await;
    // If a reply failed, that is the reason. The read error only followed from it.
    let ended = handle.replies.check().map_err(End::Replies).and(ended);
    broker.connections.leave(entry);
    let is_closed = handle.is_closed.get();
    drop(handle);
    match ended {
        Ok(to) => {
            let (socket, staged) = (socket.detach(), frames.into_staged());
            let moving = Moving { socket, rules: None, staged, state, from: Some(here) };
            let arrive = move |broker: &Rc<Broker>| spawn(serve(Rc::clone(broker), moving));
            broker.send(to, arrive).await;
        }
        Err(end) => {
            socket.close().await;
            report(&broker, &state.client, &end);
            Box::pin(share::sessions::close_all(&broker, &mut state.share_sessions)).await;
            let Identity { address, connection, listener, on_controller_listener, .. } =
                state.client.identity;
            let left = move |broker: &Rc<Broker>| {
                broker.connections.counts.left(
                    address.ip(),
                    here,
                    listener,
                    on_controller_listener,
                );
            };
            broker.send(LISTENER_SHARD, left).await;
            if on_controller_listener {
                let is_lost = !is_closed && end.is_of_peer();
                let ended = move |broker: &Rc<Broker>| {
                    // A node that stops takes nobody back.
                    let is_lost = is_lost && !broker.connections.counts.is_closed();
                    broker.quorum().disconnected(connection, is_lost);
                };
                broker.send(CONTROLLER_SHARD, ended).await;
            }
        }
    }
}

/// Performs the TLS handshake. The client's certificate says who it is, unless a login follows.
async fn identify(
    shard: &Shard,
    socket: &Stream,
    rules: &PrincipalRules,
    ConnectionState { client, login, .. }: &mut ConnectionState,
) -> Result<(), End> {
    let is_for_nodes =
        client.on_controller_listener || client.listener == shard.node.config.inter_broker_listener;
    let turns =
        if is_for_nodes { &shard.security.tls.turns_of_nodes } else { &shard.security.tls.turns };
    let shaken = socket.handshake(turns).await;
    let refused = |client: &Client, why: String| {
        shard.metrics.authenticated(client.listener, false);
        shard.security.audit.login_failed(client, None, &why);
    };
    match &shaken {
        Ok(()) | Err(HandshakeError::Lost(_)) => {}
        Err(why) => refused(client, why.to_string()),
    }
    shaken?;
    if login.is_some() {
        return Ok(());
    }
    if let Some(subject) = socket.peer_subject() {
        let name = rules.apply(&subject).inspect_err(|why| refused(client, why.to_string()))?;
        client.principal = format!("User:{name}").into();
        shard.security.audit.login(client, "SSL");
    }
    shard.metrics.authenticated(client.listener, true);
    Ok(())
}

/// Whether a request must wait for memory of the shard before it is decoded.
fn needs_shard_memory(frame: &[u8]) -> bool {
    let api = frame.first_chunk().and_then(|key| Api::from_key(i16::from_be_bytes(*key)));
    match api.map_or(ShardMemory::IfLarge, |api| api.row().needs_shard_memory) {
        ShardMemory::Always => true,
        ShardMemory::IfLarge => frame.len() > SMALL_BYTES_MAX,
        ShardMemory::Never => false,
    }
}

/// Waits until a frame of `len` bytes may be handled. Until then, it keeps the memory in which it has arrived.
async fn request_memory(shard: &Shard, len: usize, arrived: Option<Growing>) -> Held {
    let bytes = if arrived.is_some() { Buffer::capacity_for(len) } else { len };
    shard.connections.memory.requests.take(bytes as u64 + REPLY_BYTES).await
}

/// Waits until earlier responses are sent, and the partitions of a fetch have their `bytes` of memory.
async fn fetch_memory(
    shard: &Shard,
    handle: &Handle,
    len: usize,
    arrived: Option<Growing>,
    bytes: u64,
) -> Result<Option<Held>, End> {
    let _frame = request_memory(shard, len, arrived).await;
    handle.replies.drained().await?;
    Ok(if bytes > 0 { Some(shard.connections.memory.fetches.take(bytes).await) } else { None })
}

/// Reads requests and has them answered. Returns the shard that the connection should move to.
async fn requests(
    broker: &Rc<Broker>,
    handle: &Handle,
    frames: &mut Frames,
    state: &mut ConnectionState,
) -> Result<usize, End> {
    let replies = &handle.replies;
    let budget = Budget::new(CONNECTION_BYTES_MAX);
    let mut overlapping = 0;
    let mut was_lookup = false;
    if state.login.as_ref().is_some_and(|login| !login.is_done()) {
        Box::pin(sasl::log_in(broker, &handle.socket, frames, state, None)).await?;
    }
    loop {
        if state.client.limits.is_throttled() && frames.can_wait() {
            Box::pin(enforce::wait(broker, &state.client, &handle.waiting)).await;
        }
        if budget.free() == 0 {
            // Before the next frame is received, so that the connection keeps no memory from others meanwhile.
            handle.working.set(true);
            drop(Box::pin(budget.take(1)).await);
            handle.working.set(false);
        }
        let Frame { bytes: frame, mut arrived } = frames.next(&handle.socket).await?;
        handle.working.set(true);
        if let Some(login) = &mut state.login {
            if sasl::is_handshake(&frame) && login.renews(now()) {
                replies.drained().await?;
                Box::pin(sasl::log_in(broker, &handle.socket, frames, state, Some(frame))).await?;
                // Another token may allow other topics.
                state.sessions.outdate();
                handle.rests();
                continue;
            }
            if login.is_expired(now) {
                return Err(End::Expired);
            }
        }
        let of_connection = budget.hold(frame.len() as u64 + REPLY_BYTES);
        let mut of_shard = None;
        if !state.client.on_controller_listener && needs_shard_memory(&frame) {
            of_shard = Some(request_memory(broker, frame.len(), arrived.take()).await);
        }
        if state.client.on_controller_listener
            && let Some(api) = node_apis::of_frame(&frame)
        {
            drop(arrived);
            let share = Share { of_connection, of_shard };
            Box::pin(controller_request(broker, handle, &state.client, api, frame, share)).await?;
            continue;
        }
        state.client.limits.request_bytes = frame.len();
        let mut request = wire::decode(frame.clone())
            .inspect_err(|why| note_refused_version(broker, &mut state.client, why))?;
        let (mut of_partitions, mut is_of_follower) = (None, false);
        if let RequestBody::Fetch(fetch) = &request.body {
            let (bytes, fetches) =
                (fetch::partition_memory(fetch), &broker.connections.memory.fetches);
            is_of_follower = fetch::follower(fetch).is_some();
            let is_large = !is_of_follower && (bytes > 0 || frame.len() > SMALL_BYTES_MAX);
            if is_large && (bytes > fetches.free() || !replies.is_empty()) {
                drop(request); // The frame alone takes much less memory.
                of_partitions =
                    Box::pin(fetch_memory(broker, handle, frame.len(), arrived.take(), bytes))
                        .await?;
                request = wire::decode(frame.clone())?;
            } else {
                of_partitions = Some(fetches.hold(bytes));
            }
        }
        if is_of_follower {
            state.client.follows(broker.owners.generation());
        } else {
            state.client.transfers(frame.len());
            if handle.socket.is_secured() {
                state.client.stay();
            }
        }
        drop((frame, arrived));
        state.client.asks(&request.header);
        let is_lookup = matches!(request.header.api, Api::Metadata | Api::FindCoordinator);
        if std::mem::replace(&mut was_lookup, is_lookup) && is_lookup {
            cut_off::asks_again(broker, &state.client);
        }
        handle.may_hang.set(may_hang_after(request.header.api, &state.client));
        let row = request.header.api.row();
        if state.client.on_controller_listener && row.listener == wire::Listener::Broker {
            return Err(End::ForBrokers(row.name));
        }
        handle.awaits_others.set(row.wait != Wait::Short);
        if row.wait != Wait::Short {
            of_shard = None; // A request that waits would otherwise keep memory from other clients.
        }
        if row.overlaps {
            replies.check()?;
            overlapping += 1;
            if overlapping == REQUESTS_IN_A_ROW_MAX {
                overlapping = 0;
                yield_now().await;
            }
        } else {
            replies.drained().await?;
        }
        if !state.client.limits.are_of(broker.quotas.state()) {
            Box::pin(enforce::look_up(broker, &mut state.client)).await;
        }
        let has_quota = state.client.limits.pace(Kind::Request).is_some();
        if forward::is_needed(broker, &request) {
            let passed_on =
                enforce::measured(broker, has_quota, pass_on(broker, &state.client, &request));
            let reply = Box::pin(passed_on).await;
            replies.push(Box::pin(ready(reply)), Share { of_connection, of_shard });
            handle.rests();
            continue;
        }
        if row.runs_on == wire::RunsOn::Controller {
            Box::pin(quorum_task::acls_in_force(broker)).await;
        }
        let is_pipelined =
            matches!(&request.body, RequestBody::Fetch(it) if fetch::unanswered(it).is_some());
        let answer = api::answer(broker, state, &handle.waiting, request);
        let answer = enforce::measured(broker, has_quota, answer);
        let share = Share { of_connection, of_shard };
        match row.wait {
            _ if is_pipelined => Box::pin(pipelined_fetch(handle, frames, answer, share)).await?,
            Wait::Short | Wait::ForRecords => queue_reply(handle, answer.await, share)?,
            Wait::ForMembers => {
                let answered = async { Some(answer.await) };
                let closed = async {
                    handle.waiting.over().await;
                    None
                };
                queue_reply(handle, or(answered, closed).await.ok_or(End::Closed)?, share)?;
            }
        }
        drop(of_partitions);
        if broker.life.stage() >= Stage::Stopping {
            return Err(End::Stopping); // Queued replies are still sent.
        }
        if state.client.is_sent_away.get() {
            return Err(End::Closed);
        }
        if let Some(to) = state.client.better_home(broker.index) {
            replies.drained().await?;
            return Ok(to);
        }
    }
}

fn queue_reply(handle: &Handle, reply: Pending, mut share: Share) -> Result<(), End> {
    if handle.waiting.is_over() {
        return Err(End::Closed);
    }
    if let Some(held) = &mut share.of_shard {
        // The frame is no longer needed. The batches of a produce are with their logs, which limit what waits for the disk.
        held.set(REPLY_BYTES);
    }
    handle.replies.push(reply, share);
    handle.rests();
    Ok(())
}

/// Answers a fetch whose wait ends with the follower's next request. Returns once that request arrives, because a receive cannot
/// be cancelled.
async fn pipelined_fetch(
    handle: &Handle,
    frames: &mut Frames,
    answer: impl Future<Output = Pending>,
    share: Share,
) -> Result<(), End> {
    let next = async {
        let begun = frames.next_begins(&handle.socket).await;
        handle.waiting.set_successor(true);
        begun
    };
    let (begun, queued) = zip(next, async { queue_reply(handle, answer.await, share) }).await;
    handle.waiting.set_successor(false);
    queued.and(begun.map_err(End::Frame))
}

/// Has the active controller answer a request. The time of this shard counts for `request_percentage`.
async fn pass_on(broker: &Rc<Broker>, client: &Client, request: &wire::Request) -> Reply {
    let reply = match api::refuse(broker, client, request).await {
        Some(refused) => refused,
        None => forward::pass_on(broker, client, request).await,
    };
    enforce::charge(broker, client, &[Kind::Request], || 0);
    reply
}

/// Answers a request of another node to the metadata quorum or to the active controller.
async fn controller_request(
    broker: &Rc<Broker>,
    handle: &Handle,
    client: &Client,
    api: &'static PeerApi,
    frame: Bytes,
    share: Share,
) -> Result<(), End> {
    handle.replies.drained().await?;
    // A follower of the metadata log waits for news.
    handle.awaits_others.set(true);
    let follows = node_apis::is_fetch(&frame);
    let answer = node_requests::answer(broker, client, api, frame);
    let answered = async { Some(answer.await) };
    let gone = async {
        if !follows {
            pending::<()>().await;
        }
        closed_by_peer(&handle.socket).await;
        None
    };
    let reply = or(answered, gone).await.ok_or(FrameError::Closed)?;
    handle.replies.push(Box::pin(ready(reply)), share);
    handle.rests();
    if broker.life.stage() >= Stage::Ended {
        return Err(End::Stopping);
    }
    Ok(())
}

/// Waits until the peer has closed the connection. The active controller must know that soon, even if a fetch waits.
async fn closed_by_peer(socket: &Stream) {
    loop {
        sleep(FOLLOWER_LOOK).await;
        if socket.traffic().peer_closed {
            return;
        }
    }
}

/// A client with an unsupported version sees only a closed connection (KIP-896), so the operator must be able to find it.
#[cold]
fn note_refused_version(shard: &Shard, client: &mut Client, why: &DecodeError) {
    let DecodeError::UnsupportedVersion { client_id, api, version } = why else { return };
    let client_id = flowstone_audit::kept(client_id);
    let subject = format!("{} of client {client_id:?} at {}", api.row().name, client.address.ip());
    shard.metrics.symptoms.borrow_mut().note(
        now(),
        wire::symptoms::Kind::RefusedVersion,
        subject,
        || why.to_string(),
    );
    shard.metrics.version_refused(api.row().name, *version);
    client.id = Some(wire::string(client_id));
}

/// Logs one line about a peer that did something wrong. A normal disconnect is only a debug line.
fn report(shard: &Shard, client: &Client, end: &End) {
    let peer = client.address;
    if end.is_expected() {
        debug!(%peer, "{end}");
        return;
    }
    client.warn_of_close(&shard.peer_log, end);
}

impl End {
    /// Whether the other end has closed the connection, or the network has.
    const fn is_of_peer(&self) -> bool {
        matches!(
            self,
            Self::Frame(FrameError::Closed | FrameError::Lost(_)) | Self::Replies(Broken::Lost(_))
        )
    }

    /// Whether the end is normal, or is in the log already, as a refused login is. A consumer may leave while its fetch waits; the reply then cannot be sent.
    fn is_expected(&self) -> bool {
        match self {
            Self::Handshake(HandshakeError::Lost(_))
            | Self::Frame(FrameError::Closed | FrameError::Lost(_))
            | Self::Login(
                LoginError::Frame(FrameError::Closed | FrameError::Lost(_))
                | LoginError::Lost(_)
                | LoginError::Refused(_),
            )
            | Self::Expired
            | Self::Replies(Broken::Lost(_))
            | Self::Stopping
            | Self::Closed => true,
            Self::Handshake(HandshakeError::TimedOut | HandshakeError::Refused(_))
            | Self::Principal(_)
            | Self::Frame(FrameError::Length(_))
            | Self::Login(_)
            | Self::Request(_)
            | Self::ForBrokers(_)
            | Self::Replies(Broken::HungUp(_)) => false,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Or members are thrown out of their groups, and followers cannot connect, while produces hold the memory.
    #[test]
    fn small_requests_wait_for_no_memory() {
        let frame = |api: Api, len| {
            let mut frame = vec![0; len];
            frame[..2].copy_from_slice(&(api as i16).to_be_bytes());
            frame
        };
        for api in [Api::ApiVersions, Api::Heartbeat, Api::OffsetCommit, Api::Fetch] {
            assert!(!needs_shard_memory(&frame(api, SMALL_BYTES_MAX)), "{api:?}");
        }
        assert!(needs_shard_memory(&frame(Api::Produce, 100)));
        assert!(needs_shard_memory(&frame(Api::OffsetCommit, SMALL_BYTES_MAX + 1)));
        assert!(!needs_shard_memory(&frame(Api::Fetch, 100_000)), "a follower with many replicas");
    }

    #[test]
    fn a_client_that_leaves_is_no_news() {
        assert!(End::Frame(FrameError::Closed).is_expected());
        assert!(End::Replies(Broken::Lost("broken pipe".to_owned())).is_expected());
        assert!(!End::Replies(Broken::HungUp("acks=0".to_owned())).is_expected());
    }
}
