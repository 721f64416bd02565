//! The work of a connection that needs more than its shard: requests for the controller or a coordinator, and its end.
//!
//! node/shard has the request loop, which comes here through `services.rs`.

use crate::api;
use crate::broker::Broker;
use crate::cluster::stalls::cut_off;
use crate::cluster::{forward, node_apis, node_requests, quorum_task};
use crate::share;
use bytes::Bytes;
use flowstone_base::node::CONTROLLER_SHARD;
use flowstone_quotas::Kind;
use flowstone_replicas::wakes::FetchWait;
use flowstone_runtime::sleep;
use flowstone_shard::connections::client::{Client, ConnectionState};
use flowstone_shard::connections::end::End;
use flowstone_shard::connections::frames::FrameError;
use flowstone_shard::connections::open_connections::Handle;
use flowstone_shard::connections::replies::{Pending, Reply};
use flowstone_shard::quotas::enforce;
use flowstone_transport::Stream;
use flowstone_wire::{self as wire, Api, Request, RunsOn};
use futures_lite::future::or;
use std::future::{pending, ready};
use std::rc::Rc;
use std::time::Duration;
use tracing::debug;

/// How often the connection of another node is checked while its request waits.
const PEER_POLL_INTERVAL: Duration = Duration::from_millis(50);

/// Handles a request of the API table, here or at the active controller.
pub async fn answer(
    broker: &Rc<Broker>,
    state: &mut ConnectionState,
    waiting: &Rc<FetchWait>,
    request: Request,
) -> Pending {
    let client = &state.client;
    let is_lookup = |api| matches!(api, Api::Metadata | Api::FindCoordinator);
    if is_lookup(request.header.api) && client.previous_api().is_some_and(is_lookup) {
        cut_off::asks_again(broker, client);
    }
    if forward::is_needed(broker, &request) {
        return Box::pin(ready(Box::pin(pass_on(broker, client, &request)).await));
    }
    if request.header.api.row().runs_on == RunsOn::Controller {
        Box::pin(quorum_task::acls_in_force(broker)).await;
    }
    api::answer(broker, state, waiting, request).await
}

/// Has the active controller answer a request. The time of this shard counts for `request_percentage`.
async fn pass_on(broker: &Rc<Broker>, client: &Client, request: &Request) -> Reply {
    let reply = match api::refuse(broker, client, request).await {
        Some(refused) => refused,
        None => forward::pass_on(broker, client, request).await,
    };
    enforce::charge(broker, client, &[Kind::Request], || 0);
    reply
}

/// Answers a request of another node to the metadata quorum or to the active controller. The connection ends when that node
/// gives up: it connects again, while its request may wait for a disk that hangs.
pub async fn answer_node(
    broker: &Rc<Broker>,
    handle: &Handle,
    client: &mut Client,
    frame: Bytes,
) -> Result<Reply, End> {
    let Some(api) = node_apis::of_frame(&frame) else {
        let header = wire::decode(frame)?.header;
        client.asks(&header);
        return Err(End::ForBrokers(header.api.row().name));
    };
    // A follower of the metadata log waits for news.
    handle.awaits_others.set(true);
    let answered = async { Ok(node_requests::answer(broker, client, api, frame).await) };
    let gone = async {
        // The audit log needs the outcome. These requests have a timeout of their own.
        if node_apis::changes_voters(api) {
            pending::<()>().await;
        }
        closed_by_peer(&handle.socket).await;
        Err(FrameError::Closed.into())
    };
    or(answered, gone).await
}

/// Waits until the peer has closed the connection. The active controller must know that soon, even if a fetch waits.
async fn closed_by_peer(socket: &Stream) {
    loop {
        sleep(PEER_POLL_INTERVAL).await;
        if socket.traffic().peer_closed {
            return;
        }
    }
}

/// Logs the end of a connection, and tells those who keep state for it. A normal disconnect is only a debug line.
pub async fn disconnected(
    broker: &Rc<Broker>,
    state: &mut ConnectionState,
    end: &End,
    is_lost: bool,
) {
    let client = &state.client;
    if end.is_expected() {
        debug!(peer = %client.address, "{end}");
    } else {
        client.warn_of_close(&broker.peer_log, end);
    }
    share::sessions::close_all(broker, &mut state.share_sessions).await;
    if client.on_controller_listener {
        let connection = client.connection;
        let ended = move |broker: &Rc<Broker>| {
            // A node that stops takes nobody back.
            let is_lost = is_lost && !broker.connections.counts.is_closed();
            broker.quorum().disconnected(connection, is_lost);
        };
        broker.send(CONTROLLER_SHARD, ended).await;
    }
}
