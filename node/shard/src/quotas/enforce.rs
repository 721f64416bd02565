//! Enforces the quotas of clients.

use super::limits::THROTTLE_MIN;
use crate::connections::client::Client;
use crate::shard::Shard;
use flowstone_quotas::{Kind, quotas_of};
use flowstone_replicas::wakes::FetchWait;
use flowstone_runtime::{now, sleep_until};
use flowstone_security::principal;
use flowstone_wire::Api;
use futures_lite::future::or;
use std::future::{poll_fn, ready};
use std::pin::pin;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

/// The shard that tracks the quota use of all clients of this node.
const KEEPER_SHARD: usize = 0;
/// A fetch that gets no records because of a quota is throttled at least this long. Clients treat
/// an empty response without a throttle time as an error.
const REFUSAL_MIN: Duration = Duration::from_millis(5);

/// Looks up the quotas of a client. This is needed once for each connection, and after a change.
pub async fn look_up(shard: &Rc<Shard>, client: &mut Client) {
    let state = shard.quotas.state();
    let user = principal::user(&client.principal);
    let quotas = quotas_of(&shard.view.image(), user, client.id.as_deref().unwrap_or_default());
    let mut paces = Vec::new();
    if !quotas.is_empty() {
        let creator = Some((Arc::clone(&client.principal), client.address.ip()));
        let share = move |keeper: &Rc<Shard>| {
            let mut all = keeper.quotas.paces.borrow_mut();
            let shared = quotas
                .into_iter()
                .map(|it| (it.kind, all.share_as(creator.clone(), it, state, now())));
            ready(shared.collect())
        };
        paces = shard.call(KEEPER_SHARD, share).await;
    }
    client.limits.set(state, paces);
}

/// Runs the work for a request. With `has_quota`, measures how long this shard works on it.
pub async fn measured<T>(shard: &Shard, has_quota: bool, work: impl Future<Output = T>) -> T {
    if !has_quota {
        return work.await;
    }
    let mut work = pin!(work);
    let mut worked = Duration::ZERO;
    poll_fn(|context| {
        shard.quotas.turn.set((worked, now()));
        let polled = work.as_mut().poll(context);
        worked = shard.quotas.worked();
        polled
    })
    .await
}

/// Charges a request to the quotas of these kinds, with this shard's working time or with `bytes`.
/// Throttles the client if it has exceeded a quota. Returns the throttle time for the response, in
/// milliseconds.
pub fn charge(
    shard: &Shard,
    client: &Client,
    kinds: &[Kind],
    bytes: impl FnOnce() -> usize,
) -> i32 {
    let limits = &client.limits;
    if limits.paces.is_empty() && !limits.is_throttled() {
        return 0;
    }
    let now = now();
    let bytes = bytes();
    let paces = limits.paces.iter().filter(|(kind, _)| kinds.contains(kind));
    let taken = paces.map(|(kind, pace)| match kind {
        Kind::Request => pace.take(shard.quotas.worked().as_nanos() as u64, now),
        Kind::Produce | Kind::Fetch | Kind::Connection => pace.take(bytes as u64, now),
    });
    limits.throttle(now, taken.max().unwrap_or_default());
    limits.throttle_time_ms(now)
}

/// Whether a consumer gets these bytes. As in Kafka, it does not if the bytes or the time of its
/// request exceed a quota. The bytes are then not charged, and the consumer is throttled.
/// [`charge`] charges the time in any case.
///
/// Other clients with the same quota may use it up again and again. So the next fetch may exceed
/// the quota, if the connection has waited for its throttle time, and if no other fetch has
/// exceeded the quota.
pub fn admit_fetch(shard: &Shard, client: &Client, bytes: impl FnOnce() -> usize) -> bool {
    let limits = &client.limits;
    if limits.paces.is_empty() {
        return true;
    }
    let now = now();
    let bytes = bytes() as u64;
    let of_bytes = limits.pace(Kind::Fetch);
    let has_waited = limits.was_refused.take() && !limits.is_throttled();
    if bytes == 0 || has_waited && !is_over_fetch_quota(client) {
        limits.throttle(now, of_bytes.map_or_default(|pace| pace.take(bytes, now)));
        return true;
    }
    let worked = || shard.quotas.worked().as_nanos() as u64;
    let for_time = limits.pace(Kind::Request).map(|pace| pace.foresee(worked(), now));
    let for_time = for_time.filter(|time| *time >= THROTTLE_MIN);
    let Some(time) = for_time.or_else(|| of_bytes?.admit(bytes, now).err()) else { return true };
    limits.throttle(now, time.max(REFUSAL_MIN));
    limits.was_refused.set(true);
    false
}

/// Whether fetches have exceeded the client's `consumer_byte_rate`, on this connection or on another one.
pub fn is_over_fetch_quota(client: &Client) -> bool {
    client.limits.pace(Kind::Fetch).is_some_and(|pace| pace.foresee(0, now()) >= THROTTLE_MIN)
}

/// Waits until a client is no longer throttled. A change of quotas also ends the wait, because the
/// old quota may have been a mistake.
pub async fn wait(shard: &Shard, client: &Client, connection: &FetchWait) {
    let until = client.limits.release();
    let (api_key, _) = client.asked.get();
    if matches!(Api::from_key(api_key), Some(Api::Fetch | Api::ShareFetch)) {
        let consumer = (client.id.as_deref().unwrap_or_default(), client.address.ip());
        shard.quotas.throttled.borrow_mut().note(consumer, &client.principal, until, now());
    }
    let over = or(sleep_until(until), connection.over());
    or(over, shard.quotas.changed.notified()).await;
}
