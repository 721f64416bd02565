//! Visits the partitions of a ShareFetch, on any shard, until the fetch has acquired records or its time is over.
//!
//! A round asks one shard after the other, because they share the limits of the response. A partition without records notes
//! the fetch, and its task wakes the fetch when that changes.

use super::leader::enter;
use super::read::{self, Budget, READ_BYTES_MAX, Records};
use super::settings::Delivery;
use crate::broker::Broker;
use flowstone_base::budget::Held;
use flowstone_base::refusal::Refusal;
use flowstone_replicas::fetch::memory::{Allowance, memory_for};
use flowstone_replicas::wakes::FetchWait;
use flowstone_runtime::local::Notify;
use flowstone_runtime::{deadline, now, sleep, yield_now};
use flowstone_shard::shard::Shard;
use flowstone_share::{Key, Text};
use flowstone_types::{Instant, Offset, PartitionId};
use flowstone_wire::ErrorCode;
use futures_lite::future::or;
use std::rc::Rc;
use std::time::Duration;

/// How often a fetch looks again that has found some records, but fewer than `fetch.min.bytes`.
const MIN_BYTES_LOOK: Duration = Duration::from_millis(20);
/// How soon a fetch looks again whose partition changes its shard.
const MOVE_LOOK: Duration = Duration::from_millis(2);

/// One ShareFetch.
#[derive(Clone)]
pub struct Fetch {
    /// The group.
    pub group: Text,
    /// The group's configs.
    pub delivery: Delivery,
    /// The limits of the response.
    pub budget: Budget,
    /// No records are acquired until the partitions have this many bytes, or the time is over.
    pub min_bytes: usize,
    /// When the time is over.
    pub until: Instant,
}

/// The partitions that have records or an error.
pub type Found = Vec<(PartitionId, Result<Records, Refusal>)>;

/// What a round has found so far.
struct Round {
    budget: Budget,
    found: Found,
    /// The bytes that the partitions have. It is `Some` if the round only counts them.
    surveyed: Option<usize>,
    /// Whether a partition was left out because it changes its shard.
    has_missed: bool,
}

/// Acquires records of `partitions`, in their order as far as the shards allow. The returned memory must live as long as the
/// records.
pub async fn acquire(
    broker: &Rc<Broker>,
    fetch: &Fetch,
    partitions: &[PartitionId],
    connection: &FetchWait,
) -> (Found, Held) {
    let mut by_owner = Vec::new();
    let mut routed_in = None;
    let holder = fetch.budget.ask.holder;
    let woken = Rc::new(Notify::new());
    broker.shares().waiting.borrow_mut().insert(holder, Rc::clone(&woken));
    let budgets = broker.connections.memory.for_responses(false);
    let mut memory = budgets.response();
    let mut has_enough = fetch.min_bytes <= 1;
    let found = loop {
        let next_wake = woken.notified();
        if connection.is_over() {
            break Vec::new();
        }
        if routed_in != Some(broker.owners.generation()) {
            by_owner = route(broker, partitions);
            routed_in = Some(broker.owners.generation());
        }
        let is_last = now() >= fetch.until;
        let surveyed = (!has_enough && !is_last).then_some(0);
        let mut round =
            Round { budget: fetch.budget, found: Vec::new(), surveyed, has_missed: false };
        // The shards before the first one that lacks memory.
        let mut served = 0;
        for (owner, ids) in &by_owner {
            if round.is_full() {
                break;
            }
            let most = memory_for(round.budget.bytes.min(READ_BYTES_MAX * ids.len()));
            let allowed = memory.allow(most);
            let home = broker.index;
            let fetch = fetch.clone();
            let ids = ids.clone();
            let visit =
                move |owner: &Rc<Broker>| visit(Rc::clone(owner), fetch, ids, home, round, allowed);
            let rest;
            (round, rest) = broker.call(*owner, visit).await;
            memory.give_back(rest);
            served += usize::from(round.budget.lack.is_none());
        }
        // A consumer would repeat other errors without a pause.
        let has_moved = |(_, result): &(_, Result<_, Refusal>)| {
            result.as_ref().is_err_and(|why| why.code == ErrorCode::NotLeaderOrFollower)
        };
        let is_over = is_last && round.budget.lack.is_none();
        if is_over || !round.budget.is_empty || round.found.iter().any(has_moved) {
            break round.found;
        }
        // A waiting fetch holds no memory.
        memory = budgets.response();
        yield_now().await;
        match round.surveyed {
            Some(bytes) if bytes >= fetch.min_bytes => has_enough = true,
            Some(1..) => {
                _ = deadline(fetch.until.min(now().after(MIN_BYTES_LOOK)), connection.over()).await;
            }
            _ if let Some(lack) = round.budget.lack => {
                by_owner.rotate_left(served); // The first shard gets the memory.
                or(async { memory = budgets.response_with(lack).await }, connection.over()).await;
            }
            _ if round.has_missed => sleep(MOVE_LOOK).await,
            _ => _ = deadline(fetch.until, or(next_wake, connection.over())).await,
        }
    };
    broker.shares().waiting.borrow_mut().remove(&holder);
    (found, memory.held)
}

/// Groups partitions by their shards, in the order of the first partition of each.
fn route(shard: &Shard, partitions: &[PartitionId]) -> Vec<(usize, Vec<PartitionId>)> {
    let mut by_owner: Vec<(usize, Vec<PartitionId>)> = Vec::new();
    for id in partitions {
        let owner = shard.owners.of(*id);
        match by_owner.iter_mut().find(|(other, _)| *other == owner) {
            Some((_, ids)) => ids.push(*id),
            None => by_owner.push((owner, vec![*id])),
        }
    }
    by_owner
}

impl Round {
    fn is_full(&self) -> bool {
        let Budget { ask, bytes, is_empty, lack } = self.budget;
        // A large first batch might never be sent if later partitions could take its place.
        ask.records_max <= 0 || (bytes == 0 && !is_empty) || lack.is_some()
    }
}

/// Goes on with a round, on the shard that owns `ids`. Also returns the memory that is left.
async fn visit(
    broker: Rc<Broker>,
    fetch: Fetch,
    ids: Vec<PartitionId>,
    home: usize,
    mut round: Round,
    mut memory: Allowance,
) -> (Round, Allowance) {
    let holder = fetch.budget.ask.holder;
    let mut key = Key { group: fetch.group, partition: ids[0] };
    for id in ids {
        if round.is_full() {
            break;
        }
        if !broker.owners.is_here(id) {
            round.has_missed = true;
            continue;
        }
        key.partition = id;
        let result = async {
            let led = enter(&broker, &key, holder, fetch.delivery)?;
            let records = if let Some(bytes) = &mut round.surveyed {
                let next = led.next_offset()?;
                let has = next.map_or(0, |next| led.partition.log.bytes_from(Offset(next)).max(1));
                *bytes = bytes.saturating_add(has);
                Records::default()
            } else {
                read::acquire(&led, &mut round.budget, &mut memory).await?
            };
            if round.budget.is_empty {
                led.users.borrow_mut().insert(holder, Some(home));
                led.changed.notify_all();
            }
            Ok(records)
        };
        match result.await {
            Ok(Records { acquired, .. }) if acquired.is_empty() => {}
            result => round.found.push((id, result)),
        }
    }
    (round, memory)
}
