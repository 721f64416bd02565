//! The request loop of one connection. Each request is admitted, dispatched and finished.
//!
//! As in Kafka, the requests of a connection are handled one after the other. Only produces
//! *overlap* each other, and so do offset commits: each is on its way to its log before the next is
//! read, but the next does not wait for its outcome. Also, a follower may send its next fetch
//! early, which ends the long poll of its current fetch.
//!
//! Invariant: a request that waits for the earlier responses of its connection holds no memory that others wait for.

use super::client::{Client, ConnectionState};
use super::end::End;
use super::frames::{Frame, Frames, Next};
use super::open_connections::Handle;
use super::replies::Pending;
use super::shares::{Peer, Share, api_of, is_for_admin_clients, share_of};
use crate::handlers::{dispatch, fetch};
use crate::quotas::enforce;
use crate::shard::Shard;
use bytes::Bytes;
use flowstone_access::Question;
use flowstone_base::budget::{Growing, Held};
use flowstone_base::life::Stage;
use flowstone_quotas::Kind;
use flowstone_runtime::{now, turn_began, yield_now};
use flowstone_security::permissions::Permissions;
use flowstone_types::AclOperation;
use flowstone_wire::{self as wire, Api, DecodeError, Request, RequestBody, Wait};
use futures_lite::future::{or, zip};
use std::future::ready;
use std::rc::Rc;

/// How many overlapping requests of one connection are handled before other tasks run. One receive may bring thousands of small
/// ones.
const REQUESTS_IN_A_ROW_MAX: usize = 64;
/// The most offset commits of one connection that may be unanswered at once. They are limited by
/// count, because the records that they write can be much larger than the requests.
const OFFSET_COMMITS_MAX: usize = 64;

/// The requests of one connection.
pub struct Requests<'a> {
    shard: &'a Rc<Shard>,
    handle: &'a Handle,
    frames: &'a mut Frames,
    state: &'a mut ConnectionState,
    /// How many overlapping requests were handled since this task last yielded.
    in_a_row: usize,
    /// The API of the last request, if requests of that API may overlap: Produce or `OffsetCommit`.
    overlapping: Option<Api>,
}

/// A request that may be handled now.
enum Admitted {
    /// A request of the API table. It is boxed, because each step would otherwise copy its 400
    /// bytes.
    Request(Box<Request>, RequestMemory),
    /// The SaslHandshake with which the client authenticates again (KIP-368).
    Login(Bytes),
    /// A request of another node to the metadata quorum or to the active controller.
    OfNode(Bytes),
}

/// The memory that a request holds until it is handled.
struct RequestMemory {
    _buffer: Option<Growing>,
    /// The memory for the partition list of a full (not incremental) fetch. The partitions of an
    /// incremental fetch count in its session instead.
    _partitions: Option<Held>,
}

impl<'a> Requests<'a> {
    pub fn new(
        shard: &'a Rc<Shard>,
        handle: &'a Handle,
        frames: &'a mut Frames,
        state: &'a mut ConnectionState,
    ) -> Self {
        Self { shard, handle, frames, state, in_a_row: 0, overlapping: None }
    }

    /// Reads and answers requests, until the connection ends or should move. Returns the shard that
    /// it should move to.
    pub async fn serve(mut self) -> Result<usize, End> {
        if self.state.login.as_ref().is_some_and(|login| !login.is_done()) {
            self.shard
                .services()
                .log_in(&self.handle.socket, self.frames, self.state, None)
                .await?;
            self.note_login()?;
            // The SASL login has already answered the client's ApiVersions request.
            self.handle.may_hang.update(|it| it.after(Api::ApiVersions, &self.state.client));
        } else if self.state.login.is_none() {
            self.note_login()?;
        }
        // The connection may have been ended while it moved to this shard.
        self.check_not_ended()?;
        loop {
            let admitted = self.admit().await?;
            // Requests of other nodes are also served during a shutdown, because the quorum is
            // needed until the node has stopped.
            let is_of_node = matches!(admitted, Admitted::OfNode(_));
            self.dispatch(admitted).await?;
            if let Some(to) =
                self.finish(if is_of_node { Stage::Ended } else { Stage::Stopping })?
            {
                self.handle.replies.drained().await?;
                return Ok(to);
            }
        }
    }

    /// Waits until the connection may read another request, then for that request, and then for the
    /// memory that it needs.
    async fn admit(&mut self) -> Result<Admitted, End> {
        let Self { shard, handle, .. } = *self;
        if self.state.client.limits.is_throttled() && self.frames.can_wait() {
            Box::pin(enforce::wait(shard, &self.state.client, &handle.waiting)).await;
        }
        if !handle.replies.has_capacity(turn_began()) {
            handle.working.set(true);
            Box::pin(handle.replies.capacity()).await;
            handle.working.set(false);
        }
        let ready_at = turn_began();
        let next = self.frames.next(&handle.socket).await?;
        self.state.client.queued_nanos = shard.stages.unread_nanos(ready_at, &handle.socket);
        let Frame { bytes: frame, memory: buffer } = match next {
            Next::Whole(bytes) => Frame { bytes, memory: None },
            Next::Begun => self.receive_large().await?,
        };
        self.check_not_ended()?;
        handle.working.set(true);
        handle.backlog.received(&handle.socket, frame.len());
        let api = api_of(&frame);
        let is_login = self.renews_login(api)?;
        if !self.may_overlap(api) {
            handle.replies.drained().await?;
        } else if self.has_had_its_time_slice()? {
            yield_now().await;
        }
        self.note_overlap(api);
        if is_login {
            return Ok(Admitted::Login(frame));
        }
        if self.state.client.on_controller_listener && !is_for_admin_clients(api) {
            return Ok(Admitted::OfNode(frame));
        }
        let mut request = self.decode(&frame)?;
        let mut partitions = None;
        if let bytes @ 1.. = partition_memory(&request) {
            let fetches = &shard.connections.memory.fetches;
            if bytes <= fetches.free() {
                partitions = Some(fetches.hold(bytes));
            } else {
                // While waiting for memory, keep only the encoded frame, which is much smaller.
                drop(request);
                partitions = Some(Box::pin(fetches.take(bytes)).await);
                request = Box::new(wire::decode(frame.clone())?);
            }
        }
        self.note(&request, frame.len());
        // A request that may wait long, such as a fetch, drops its frame before the wait. So the
        // frame's memory goes back to its pool now.
        let buffer = buffer.filter(|_| request.header.api.row().wait == Wait::Short);
        Ok(Admitted::Request(request, RequestMemory { _buffer: buffer, _partitions: partitions }))
    }

    /// Passes a request to its handler, and queues its reply.
    async fn dispatch(&mut self, admitted: Admitted) -> Result<(), End> {
        let Self { shard, handle, .. } = *self;
        let (request, _memory) = match admitted {
            Admitted::Request(request, memory) => (request, memory),
            Admitted::Login(frame) => return Box::pin(self.log_in_again(frame)).await,
            Admitted::OfNode(frame) => {
                let reply =
                    shard.services().answer_node(handle, &mut self.state.client, frame).await?;
                return queue_reply(handle, Box::pin(ready(reply)), 0);
            }
        };
        let client = &mut self.state.client;
        if !client.limits.are_of(shard.quotas.state()) {
            Box::pin(enforce::look_up(shard, client)).await;
        }
        let api = request.header.api;
        let row = api.row();
        let unanswered = if row.overlaps { client.limits.request_bytes } else { 0 };
        let has_quota = client.limits.pace(Kind::Request).is_some();
        let is_pipelined =
            matches!(&request.body, RequestBody::Fetch(it) if fetch::acknowledgement(it).is_some());
        handle.timed.set(dispatch::timed(&request.body));
        handle.awaits_others.set(row.wait != Wait::Short);
        let answer = dispatch::answer(shard, self.state, &handle.waiting, request);
        let answer = enforce::measured(shard, has_quota, answer);
        let queued = match row.wait {
            _ if is_pipelined => Box::pin(pipelined_fetch(handle, self.frames, answer)).await,
            Wait::Short | Wait::ForRecords => queue_reply(handle, answer.await, unanswered),
            Wait::ForMembers => Box::pin(unless_closed(handle, answer)).await,
        };
        handle.may_hang.update(|it| it.after(api, &self.state.client));
        queued
    }

    /// Decides what follows a request. The connection ends if the shard has reached the stage
    /// `last` of its shutdown. Returns the shard that the connection should move to, if any.
    fn finish(&self, last: Stage) -> Result<Option<usize>, End> {
        let client = &self.state.client;
        if self.shard.life.stage() >= last {
            return Err(End::Stopping);
        }
        if client.is_sent_away.get() || self.handle.socket.is_expiring() {
            return Err(End::Closed);
        }
        Ok(client.preferred_shard(self.shard.index))
    }

    /// Receives a request that needs a buffer of its own, with memory from the pool for its kind of
    /// request.
    async fn receive_large(&mut self) -> Result<Frame, End> {
        let client = &self.state.client;
        let head = self.frames.head();
        if !self.may_overlap(api_of(&head)) {
            self.handle.replies.drained().await?;
        }
        let peer = if client.on_controller_listener { Peer::OfController } else { Peer::Permitted };
        let mut share = share_of(&head, peer);
        if share == Share::Nodes
            && peer == Peer::Permitted
            && !Box::pin(has_cluster_action(self.shard, client)).await
        {
            share = share_of(&head, Peer::Client);
        }
        let memory = self.shard.connections.memory.for_requests(share);
        let spill = &self.shard.connections.storage.spill;
        let mut frame = self.frames.rest(&self.handle.socket, memory, spill).await?;
        if share == Share::Nodes {
            // Release the memory now, because this request may wait for other requests that need
            // the same pool. Nodes have few connections, so little memory goes uncounted.
            frame.memory = None;
        }
        Ok(frame)
    }

    /// Whether a request may be handled before the earlier responses of its connection are sent. An offset commit must not take
    /// effect before an earlier produce is acknowledged, nor the other way round.
    fn may_overlap(&self, api: Option<Api>) -> bool {
        api.is_some_and(|api| {
            api.row().overlaps
                && self.overlapping.is_none_or(|last| last == api)
                && (api != Api::OffsetCommit || self.handle.replies.count() < OFFSET_COMMITS_MAX)
        })
    }

    /// Notes the API of the request that is handled now, for the next call of `may_overlap`.
    fn note_overlap(&mut self, api: Option<Api>) {
        if api == Some(Api::OffsetCommit) {
            let overlaps = api == self.overlapping && self.handle.replies.has_unsent();
            self.state.client.commit_pace.note(overlaps, turn_began());
        }
        self.overlapping = api.filter(|api| api.row().overlaps);
    }

    /// Whether the request begins a re-authentication. Any other request ends a connection whose
    /// SASL session has expired.
    fn renews_login(&mut self, api: Option<Api>) -> Result<bool, End> {
        let Some(login) = &mut self.state.login else { return Ok(false) };
        if api == Some(Api::SaslHandshake) && login.renews(now()) {
            return Ok(true);
        }
        if login.is_expired(now) { Err(End::Expired) } else { Ok(false) }
    }

    async fn log_in_again(&mut self, handshake: Bytes) -> Result<(), End> {
        let socket = &self.handle.socket;
        self.shard.services().log_in(socket, self.frames, self.state, Some(handshake)).await?;
        self.note_login()?;
        // The new credentials may allow other topics, so the fetch sessions must check their
        // permissions again.
        self.state.sessions.outdate();
        self.handle.rests();
        Ok(())
    }

    /// Lets other shards see who the client is. Fails if its credential was changed or deleted
    /// during the login: the search for that credential's connections has already run, and has
    /// missed this connection.
    fn note_login(&self) -> Result<(), End> {
        let ConnectionState { client, login, .. } = &*self.state;
        let credential = login.as_ref().and_then(|it| it.who()?.credential.clone());
        let is_outdated = credential.as_ref().is_some_and(|it| !it.is_in(&self.shard.view.image()));
        client.entry.note_login(client, credential);
        if is_outdated { Err(End::Closed) } else { Ok(()) }
    }

    fn check_not_ended(&self) -> Result<(), End> {
        if self.state.client.entry.is_ended() { Err(End::Closed) } else { Ok(()) }
    }

    /// Counts an overlapping request, and returns whether other tasks should run first. Fails if
    /// the connection can send no more replies.
    fn has_had_its_time_slice(&mut self) -> Result<bool, End> {
        self.handle.replies.check()?;
        self.in_a_row = (self.in_a_row + 1) % REQUESTS_IN_A_ROW_MAX;
        Ok(self.in_a_row == 0)
    }

    fn decode(&mut self, frame: &Bytes) -> Result<Box<Request>, DecodeError> {
        wire::decode(frame.clone())
            .map(Box::new)
            .inspect_err(|why| note_refused_version(self.shard, &mut self.state.client, why))
    }

    /// Notes what a request of this size shows about its client, for quotas and for the choice of
    /// the connection's shard.
    fn note(&mut self, request: &Request, bytes: usize) {
        let client = &mut self.state.client;
        client.limits.request_bytes = bytes;
        client.asks(&request.header);
        if matches!(&request.body, RequestBody::Fetch(it) if fetch::follower(it).is_some()) {
            client.follows(self.shard.owners.generation());
        } else if self.handle.socket.is_secured() {
            client.stay();
        } else {
            client.transfers(bytes);
        }
    }
}

fn partition_memory(request: &Request) -> u64 {
    if let RequestBody::Fetch(it) = &request.body { fetch::partition_memory(it) } else { 0 }
}

/// Whether the client has the permission that brokers need. A denial is not logged: the request's handler does that.
async fn has_cluster_action(shard: &Shard, client: &Client) -> bool {
    let permissions = Permissions::new(&shard.view, client, "", &shard.security);
    permissions.foresee([Question::cluster(AclOperation::ClusterAction)]).await;
    permissions.allows_cluster(AclOperation::ClusterAction)
}

/// Queues a reply. `unanswered` is the request's size if later requests may overlap it, and
/// otherwise 0.
fn queue_reply(handle: &Handle, reply: Pending, unanswered: usize) -> Result<(), End> {
    if handle.waiting.is_over() {
        return Err(End::Closed);
    }
    handle.replies.push(reply, unanswered, turn_began());
    handle.rests();
    Ok(())
}

/// Answers a request that waits for the other members of a group, unless this node closes the connection meanwhile.
async fn unless_closed(handle: &Handle, answer: impl Future<Output = Pending>) -> Result<(), End> {
    let closed = async {
        handle.waiting.over().await;
        Err(End::Closed)
    };
    or(async { queue_reply(handle, answer.await, 0) }, closed).await
}

/// Answers the fetch of a follower that pipelines its fetches: the follower's next request ends the
/// long poll of this one. Returns only once that next request begins to arrive, because a receive
/// cannot be cancelled.
async fn pipelined_fetch(
    handle: &Handle,
    frames: &mut Frames,
    answer: impl Future<Output = Pending>,
) -> Result<(), End> {
    let next = async {
        let begun = frames.next_begins(&handle.socket).await;
        handle.waiting.set_successor(true);
        begun
    };
    let (begun, queued) = zip(next, async { queue_reply(handle, answer.await, 0) }).await;
    handle.waiting.set_successor(false);
    queued.and(begun.map_err(End::Frame))
}

/// Records a request with an unsupported API version in the metrics and for `flowstone doctor`. The
/// client sees only a closed connection (KIP-896), so the operator needs a way to find it.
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
