//! Reads the partitions of a fetch, on any shard, until there are enough bytes.
//!
//! Each round reads the partitions that are due. Without a session, all partitions of the request
//! are due. In a session, the partitions that were named or have changed are due. The round leaves
//! a watch at each of them. If there are too few bytes, the next round starts when a partition
//! changes, until the time is over. Only reads from tiered storage poll.
//!
//! | file | job |
//! |---|---|
//! | `limits.rs` | how many bytes the fetch wants, and what ends its wait |
//! | `lookup.rs` | finds the partitions, and checks the permissions |
//! | `flushes.rs` | passes a follower's acknowledgements to the partitions |
//! | `division.rs` | divides the bytes of the response among the partitions (pure) |
//! | `round.rs`, `remote.rs` | read the partitions, on this shard and on others |
//!
//! Invariant: a response is filled in the order of its request, whichever shard owns a partition.
//! If its memory runs out before its limits are reached, the first partition is served in any case,
//! and the others shard by shard.

mod division;
mod flushes;
mod limits;
mod lookup;
mod remote;
mod round;

pub use limits::FetchLimits;
pub use round::take_back;

use crate::connections::client::Client;
use crate::shard::Shard;
use flowstone_access::Question;
use flowstone_base::budget::Held;
use flowstone_replicas::causes::Cause;
use flowstone_replicas::fetch::partition_read::ReadResult;
use flowstone_replicas::fetch::places::Places;
use flowstone_replicas::fetch::session::PartitionKey;
use flowstone_replicas::wakes::FetchWait;
use flowstone_runtime::{now, turn_began};
use flowstone_security::permissions::Permissions;
use flowstone_types::AclOperation;
use futures_lite::future::or;
use limits::{EarlyEnd, high_watermarks_due};
use lookup::{Lookup, Sender};
use round::Round;
use std::rc::Rc;
use std::time::Duration;

/// What a fetch has read.
pub struct Reads {
    /// A result for each partition that is due in the last round.
    pub results: Vec<ReadResult>,
    /// The memory of the records. It must live as long as the records.
    pub memory: Held,
    /// Whether the first round found too little.
    pub has_waited: bool,
    /// How long the fetch has waited between its rounds.
    pub waited_nanos: u64,
    /// The cause of the fetch's longest wait for memory or for another shard.
    pub awaited: Option<Cause>,
}

/// Reads partitions until the limits are met. Errors and diverging logs end the wait at once.
///
/// Returns `None` if the client has gone.
pub async fn read(
    shard: &Rc<Shard>,
    client: &Client,
    permissions: &Permissions<'_>,
    waiting: &Rc<FetchWait>,
    places: &mut Places<PartitionKey>,
    mut limits: FetchLimits,
) -> Option<Reads> {
    if limits.reader.is_replica() && permissions.needs_foresight() {
        Box::pin(permissions.foresee([Question::cluster(AclOperation::ClusterAction)])).await;
    }
    let lookup = Lookup::new(shard, permissions, &limits.reader, limits.is_session);
    if lookup.sender == Sender::Follower && limits.is_session {
        places.changes().heard(now());
    }
    if places.has_flushed() {
        // A follower that has lost its permission has no resting partitions after this.
        places.refresh(lookup.standpoint(&limits.reader));
        flushes::tell(shard, places, &limits.reader).await;
    }
    let memory = &shard.connections.memory;
    let budgets = memory.for_responses(lookup.sender == Sender::Follower);
    let mut early_end = EarlyEnd::new(&limits);
    let mut is_extended = false;
    let mut has_waited = false;
    let mut waited_nanos = 0;
    let mut longest_wait = None;
    loop {
        places.refresh(lookup.standpoint(&limits.reader));
        if places.late_due_at(|| high_watermarks_due(shard)) <= turn_began() {
            places.take_late();
            limits.until = turn_began();
        }
        if lookup.sender == Sender::Consumer && permissions.needs_foresight() {
            Box::pin(lookup.ask_policy(places)).await;
        }
        places.look_up(|key, name| lookup.find(key, name));
        let now = now();
        let yields = early_end.may_yield(now) && memory.fetches.is_awaited();
        let is_over = now >= limits.until || !waiting.may_wait();
        let is_due = early_end.has_lost_partitions(places) || yields || is_over;
        let mut round = Round::new(shard, places, &limits, budgets, is_due);
        // A client that has gone must not keep memory for a read that hangs.
        or(round.read(), waiting.over()).await;
        if waiting.is_over() {
            return None;
        }
        longest_wait = longest_wait.max(round.longest_wait());
        if !is_extended && round.only_awaits_store() {
            drop(round);
            let wait_ms = shard.view.config().settings.remote_fetch_wait_ms_max;
            limits.extend_for_store(Duration::from_millis(wait_ms as u64), now);
            is_extended = true;
            continue;
        }
        let is_last = round.is_last();
        let (results, memory) = round.into_results();
        if is_last {
            let found = places.due().filter_map(|place| place.found().ok());
            found.for_each(|found| client.touches(found.owner));
            let awaited = longest_wait.map(|(_, cause)| cause);
            return Some(Reads { results, memory, has_waited, waited_nanos, awaited });
        }
        drop(memory);
        let resting = |read: ReadResult| read.ok().filter(|_| limits.is_session)?.resting();
        places.rest_unchanged(results.into_iter().map(resting));
        limits.reader = limits.reader.seen();
        has_waited = true;
        let late_due_at = places.late_due_at(|| high_watermarks_due(shard));
        let until = limits.until.min(early_end.yields_at).min(late_due_at);
        let since = turn_began();
        shard.replicas.work.waiting.wait(waiting, places.changes(), until).await;
        waited_nanos += turn_began().0 - since.0;
    }
}
