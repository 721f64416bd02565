//! One client connection, from its arrival on a shard to its end.
//!
//! One task reads its requests (`requests.rs`) and sends its replies (`replies.rs`). A connection
//! moves to the shard that owns most of the partitions that it uses, unless the connection itself
//! causes much work, such as TLS.

use super::client::{Client, ConnectionState};
use super::end::End;
use super::frames::Frames;
use super::open_connections::{Connections, Handle};
use super::parked_response::Locating;
use super::requests::Requests;
use crate::shard::Shard;
use bytes::Bytes;
use flowstone_base::node::LISTENER_SHARD;
use flowstone_runtime::spawn;
use flowstone_security::identity::Identity;
use flowstone_tls::PrincipalRules;
use flowstone_transport::{Detached, HandshakeError, Stream};
use flowstone_types::{Offset, PartitionId};
use futures_lite::future::zip;
use std::rc::Rc;
use std::sync::Arc;

/// A connection on its way to a shard.
pub struct Moving {
    socket: Detached,
    /// For a TLS connection that was just accepted: the rules that map the client's certificate to
    /// a principal.
    rules: Option<Arc<PrincipalRules>>,
    /// Bytes of the connection's next requests that were already received.
    staged: Bytes,
    state: ConnectionState,
    /// The shard that the connection comes from. `None` if it was just accepted.
    from: Option<usize>,
}

impl Moving {
    /// A connection that was just accepted.
    pub fn accepted(
        socket: Detached,
        rules: Option<Arc<PrincipalRules>>,
        state: ConnectionState,
    ) -> Self {
        Self { socket, rules, staged: Bytes::new(), state, from: None }
    }

    /// Starts the connection's task on this shard. The function is not inlined, so that the large
    /// task is compiled in this crate and not in the caller's.
    #[inline(never)]
    pub fn arrive(self, shard: &Rc<Shard>) {
        spawn(serve(Rc::clone(shard), self));
    }
}

/// Serves a connection until it ends or moves away.
async fn serve(shard: Rc<Shard>, arrived: Moving) {
    let Moving { socket, rules, staged, mut state, from } = arrived;
    let here = shard.index;
    if let Some(from) = from {
        // The new shard reports the move, so that the listener's shard counts the move before it
        // counts the connection's end.
        let moved = move |shard: &Rc<Shard>| shard.connections.counts.moved(from, here);
        shard.mail.send(LISTENER_SHARD, Box::new(moved)).await;
    }
    let socket = socket.attach();
    let memory = &shard.connections.memory;
    let handle = Rc::new(Handle::new(socket.clone(), &state.client, memory));
    let entry = shard.connections.enter(Rc::clone(&handle));
    let limit = shard.node.config.settings.socket_request_bytes_max as usize;
    let mut frames = Frames::new(staged, limit, &memory.receives, Rc::clone(&handle.arrival));
    let reading = async {
        let identified = match rules {
            Some(rules) => Box::pin(identify(&shard, &socket, &rules, &mut state)).await,
            None => Ok(()),
        };
        let ended = match identified {
            Ok(()) => Requests::new(&shard, &handle, &mut frames, &mut state).serve().await,
            Err(end) => Err(end),
        };
        handle.replies.complete();
        ended
    };
    let sent = |count, began| {
        if let Some(timed) = handle.timed.get() {
            shard.stages.note_sent(timed, count, began, &socket);
        }
    };
    let locate = |id, from| locate(Rc::clone(&shard), id, from);
    let Connections { fetched, storage, .. } = &shard.connections;
    let sending =
        handle.replies.send_all(&socket, &memory.responses, fetched, (storage, &locate), sent);
    // `reading` must come first: it queues replies without a wake-up, and `sending` finds them only
    // because it is polled next.
    let (ended, ()) = zip(reading, sending).await;
    // If a reply could not be sent, that is why the connection ends. The read error only followed
    // from it.
    let ended = handle.replies.check().map_err(End::Replies).and(ended);
    shard.connections.leave(entry);
    if ended.is_ok() {
        // Lift this shard's limit on the socket's receive buffer. The next shard sets its own.
        handle.backlog.restore(&socket);
    }
    let is_closed_here = handle.is_closed.get();
    drop(handle);
    match ended {
        Ok(to) => {
            let staged = frames.into_staged();
            let moving =
                Moving { socket: socket.detach(), rules: None, staged, state, from: Some(here) };
            shard.mail.send(to, Box::new(move |shard| moving.arrive(shard))).await;
        }
        Err(end) => {
            shard.security.connected.remove(state.client.connection);
            socket.close().await;
            let is_lost = !is_closed_here && end.is_of_peer();
            shard.services().disconnected(&mut state, &end, is_lost).await;
            let Identity { address, listener, on_controller_listener, .. } = state.client.identity;
            let left = move |shard: &Rc<Shard>| {
                shard.connections.counts.left(address.ip(), here, listener, on_controller_listener);
            };
            shard.mail.send(LISTENER_SHARD, Box::new(left)).await;
        }
    }
}

/// Asks the shard that owns a partition where its records from this offset on are stored.
fn locate(shard: Rc<Shard>, id: PartitionId, from: Offset) -> Locating {
    let of_owner = move |owner: &Rc<Shard>| {
        let partition = owner.replicas.for_reading(id).ok().filter(|_| owner.owners.is_here(id));
        async move { partition?.log.locate(from).await }
    };
    Box::pin(async move { shard.call(shard.owners.of(id), of_owner).await })
}

/// Performs the TLS handshake. The client's certificate gives its principal, unless a SASL login
/// follows.
async fn identify(
    shard: &Shard,
    socket: &Stream,
    rules: &PrincipalRules,
    ConnectionState { client, login, .. }: &mut ConnectionState,
) -> Result<(), End> {
    let is_for_nodes =
        client.on_controller_listener || client.listener == shard.node.config.inter_broker_listener;
    let permits =
        if is_for_nodes { &shard.security.tls.turns_of_nodes } else { &shard.security.tls.turns };
    let shaken = socket.handshake(permits).await;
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
