//! Passes a request to its handler: Produce and Fetch in this crate, all others in node/broker.

use super::call::{Answering, Call, Fetching, pin_in_place};
use super::{fetch, produce};
use crate::connections::client::{Client, ConnectionState};
use crate::shard::Shard;
use crate::stages::Timed;
use flowstone_replicas::wakes::FetchWait;
use flowstone_runtime::turn_began;
use flowstone_security::permissions::Permissions;
use flowstone_wire::{Api, Request, RequestBody};
use std::rc::Rc;

/// Handles a request. The returned future gives the reply: at once, or, for a produce, once its records are committed.
///
/// The future is boxed, so that an idle connection does not hold its memory, and so that each API's
/// future has only its own size.
#[allow(clippy::async_yields_async, reason = "the queue of replies awaits the second future")]
#[allow(clippy::boxed_local, reason = "a Produce or a Fetch is a small part of the box")]
pub fn answer<'a>(
    shard: &'a Rc<Shard>,
    state: &'a mut ConnectionState,
    waiting: &'a Rc<FetchWait>,
    request: Box<Request>,
) -> Answering<'a> {
    // Keep only `reply_to` from the header. The header would keep the whole frame in memory, and a
    // request may wait long.
    let reply_to = request.header.reply_to();
    match request.body {
        // With an OPA policy, a produce goes to node/broker, which first asks the policy for its
        // permissions.
        RequestBody::Produce(request) if shard.security.policy.get().is_none() => {
            let client = &state.client;
            pin_in_place(move || async move {
                let permissions = &permissions(shard, client, Api::Produce);
                let call = Call { shard, client, permissions, reply_to, began: turn_began() };
                produce::answer(request, call).await
            })
        }
        RequestBody::Fetch(request) => {
            let ConnectionState { client, sessions, share_sessions, .. } = state;
            pin_in_place(move || async move {
                let permissions = &permissions(shard, client, Api::Fetch);
                let call = Call { shard, client, permissions, reply_to, began: turn_began() };
                fetch::answer(request, call, Fetching { sessions, share_sessions, waiting }).await
            })
        }
        _ => shard.services().answer(state, waiting, *request),
    }
}

/// The kind of a request for the metrics of stage times. `None` if its stages are not measured.
#[inline]
pub fn timed(request: &RequestBody) -> Option<Timed> {
    match request {
        RequestBody::Produce(_) => Some(Timed::Produce),
        RequestBody::Fetch(it) => Some(Timed::fetch(fetch::follower(it).is_some())),
        _ => None,
    }
}

fn permissions<'a>(shard: &'a Shard, client: &'a Client, api: Api) -> Permissions<'a> {
    Permissions::new(&shard.view, client, api.row().name, &shard.security)
}
