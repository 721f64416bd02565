//! Reads the partitions of a fetch, on any shard, until there are enough bytes.
//!
//! Each round reads the partitions that are due: all of a request without a session, and of a session those that were named
//! or have changed. It leaves a watch at each partition without records. If there are too few bytes, the next round starts
//! when a partition changes, until the time is over. Only reads from tiered storage poll. With `fetch.min.bytes`, a round first counts the bytes
//! by their positions, and reads only if they are enough.
//!
//! Partitions of this shard are read directly. The other shards that own a partition that is due are asked at the same time.
//!
//! Invariant: a response is filled in the order of its request, whichever shard owns a partition. If its memory ends
//! before its limits do, the first partition is served in any case, and the others shard by shard.

mod remote;

use crate::network::client::Client;
use crate::shard::Shard;
use flowstone_access::Question;
use flowstone_base::budget::Held;
use flowstone_base::refusal::Refusal;
use flowstone_metadata::Image;
use flowstone_replicas::fetch::memory::{Allowance, ResponseBudgets, ResponseMemory, memory_for};
use flowstone_replicas::fetch::partition_read::{
    Again, Attempt, PartitionRead, ReadResult, Room, read_partition,
};
use flowstone_replicas::fetch::places::{Found, Place, Places, Standpoint};
use flowstone_replicas::fetch::reader::Reader;
use flowstone_replicas::fetch::session::PartitionKey;
use flowstone_replicas::fetch::tiered::wake_later;
use flowstone_replicas::traffic::add;
use flowstone_replicas::wakes::FetchWait;
use flowstone_runtime::now;
use flowstone_security::permissions::Permissions;
use flowstone_types::{AclOperation, AclResource, Instant, PartitionId, Uuid};
use flowstone_wire::ErrorCode;
use futures_lite::future::or;
use remote::{RemoteRead, RemoteReads};
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

/// A fetch with many partitions waits this long for records while other fetches wait for that memory.
const CROWDED_WAIT_MAX: Duration = Duration::from_millis(500);

/// How many bytes a fetch wants, and how long it waits for them.
pub struct FetchLimits {
    /// Wait until there are this many bytes.
    pub min_bytes: usize,
    /// Stop waiting at this time.
    pub until: Instant,
    /// Whether it holds memory of the shard for its partitions.
    pub has_many_partitions: bool,
    /// Return at most this many bytes. Only the first batch may be larger (KIP-74).
    pub max_bytes: usize,
    /// Who fetches.
    pub reader: Reader,
    /// Whether it has a session. Its partitions then need their watches after the response, too.
    pub is_session: bool,
}

impl FetchLimits {
    /// As in Kafka, a fetch waits `remote.fetch.max.wait.ms` for remote records even if it asks for no wait.
    #[cold]
    fn extend_for_store(&mut self, shard: &Shard, now: Instant) {
        let wait =
            Duration::from_millis(shard.view.config().settings.remote_fetch_wait_ms_max as u64);
        let asked = if self.min_bytes.min(self.max_bytes) == 0 { now } else { self.until };
        self.until = asked.max(now.after(wait));
        (self.min_bytes, self.max_bytes) = (self.min_bytes.max(1), self.max_bytes.max(1));
    }
}

/// What a fetch has read.
pub struct Reads {
    /// A result for each partition that is due in the end.
    pub results: Vec<ReadResult>,
    /// It must live as long as the records.
    pub memory: Held,
    /// Whether the first round found too little.
    pub has_waited: bool,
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
    let is_follower = limits.reader.is_follower();
    if is_follower && permissions.needs_foresight() {
        Box::pin(permissions.foresee([Question::cluster(AclOperation::ClusterAction)])).await;
    }
    let follower_may =
        !is_follower || permissions.check_cluster(AclOperation::ClusterAction).is_ok();
    if is_follower && follower_may && limits.is_session {
        places.changes().heard(now());
    }
    let named = |key: &PartitionKey| -> Result<PartitionId, Refusal> {
        match (is_follower, follower_may) {
            (false, _) => {
                permissions.partition(AclOperation::Read, &key.topic, key.topic_id, key.index)
            }
            (true, true) => {
                permissions.accessed(AclOperation::Read, &key.topic, key.topic_id, key.index)
            }
            // As in Kafka.
            (true, false) => Err(ErrorCode::TopicAuthorizationFailed.into()),
        }
    };
    let notes_names = limits.is_session && !is_follower;
    let find = |key: &PartitionKey, name: &mut Option<Arc<str>>| {
        if let Some(name) = name
            && shard.view.topic_name(key.topic_id).is_none()
        {
            return Err(why_deleted(shard, permissions, name, key.index));
        }
        let id = named(key)?;
        if notes_names && name.is_none() {
            *name = shard.view.topic_name(key.topic_id);
        }
        Ok(Found { id, owner: shard.owners.of(id) })
    };
    let memory = &shard.connections.memory;
    let (budgets, mut has_waited) = (memory.for_responses(is_follower), false);
    // A follower may know a new topic before its leader does. It pauses by itself after the error.
    let mut unknown_at_first = is_follower.then_some(0);
    let mut yields_at =
        if limits.has_many_partitions { now().after(CROWDED_WAIT_MAX) } else { Instant::NEVER };
    let mut is_extended = false;
    loop {
        places.refresh(standpoint(shard, permissions, &limits.reader, follower_may));
        if !is_follower && permissions.needs_foresight() {
            Box::pin(foresee(&shard.view.image(), permissions, places)).await;
        }
        places.look_up(find);
        let is_unknown =
            |place: &&Place<_>| place.found().is_err_and(Refusal::is_unknown_partition);
        let unknown = places.due().filter(is_unknown).count();
        // As in Kafka, a fetch waits even if some of its partitions are unknown: a consumer that still asks for a
        // deleted topic would otherwise retry without a pause. A partition that disappears now ends the wait.
        let nothing_to_wait_for =
            unknown == places.count() || unknown > *unknown_at_first.get_or_insert(unknown);
        let now = now();
        let yields = now >= yields_at && memory.fetches.is_awaited();
        if now >= yields_at {
            yields_at = now.after(CROWDED_WAIT_MAX);
        }
        let mut round = Round {
            shard,
            places,
            limits: &limits,
            results: Vec::with_capacity(places.due().len()),
            found: 0,
            first_found: usize::MAX,
            settled: nothing_to_wait_for || yields || !waiting.may_wait() || now >= limits.until,
            in_turn: Vec::new(),
            lack: None,
            awaits_store: false,
            memory: budgets.response(),
        };
        // A client that has gone must not keep memory for a read that hangs.
        or(round.read(budgets), waiting.over()).await;
        if waiting.is_over() {
            return None;
        }
        if round.awaits_store
            && !is_extended
            && round.found == 0
            && !round.results.iter().any(ends_the_wait)
        {
            drop(round);
            limits.extend_for_store(shard, now);
            is_extended = true;
            continue;
        }
        if round.is_last() {
            let found = places.due().filter_map(|place| place.found().ok());
            found.for_each(|found| client.touches(found.owner));
            return Some(Reads { results: round.results, memory: round.memory.held, has_waited });
        }
        let results = std::mem::take(&mut round.results);
        drop(round);
        let resting = |read: ReadResult| read.ok().filter(|_| limits.is_session)?.resting();
        places.rest_unchanged(results.into_iter().map(resting));
        (limits.reader, has_waited) = (limits.reader.seen(), true);
        shard
            .replicas
            .work
            .waiting
            .wait(waiting, places.changes(), limits.until.min(yields_at))
            .await;
    }
}

/// Tells the partitions from the place `first` on that their records were not sent, for their metrics.
pub async fn take_back(
    shard: &Shard,
    places: &Places<PartitionKey>,
    reads: &[ReadResult],
    first: usize,
) {
    for (place, read) in places.due().zip(reads).skip(first) {
        let bytes = read.as_ref().map_or(0, |read| read.bytes as u64);
        if bytes > 0
            && let Ok(Found { id, owner }) = place.found()
        {
            let note = move |owner: &Rc<Shard>| {
                if let Some(partition) = owner.replicas.find(id) {
                    add(&partition.traffic.unsent, bytes);
                }
            };
            shard.mail.send(owner, Box::new(note)).await;
        }
    }
}

/// The error for a topic that was deleted after a consumer's session had found its id. As in Kafka, the session goes by the
/// topic's name.
#[cold]
fn why_deleted(shard: &Shard, permissions: &Permissions<'_>, name: &str, index: i32) -> Refusal {
    let allowed = permissions.check(AclOperation::Read, AclResource::Topic, name);
    let namesake = allowed.and_then(|()| shard.view.resolve(name, Uuid::ZERO, index));
    namesake.err().unwrap_or_else(|| ErrorCode::InconsistentTopicId.into())
}

/// What the answers for a reader depend on now. A follower's permission is checked in each request.
fn standpoint(
    shard: &Shard,
    permissions: &Permissions<'_>,
    reader: &Reader,
    follower_may: bool,
) -> Standpoint {
    // Each interval of the audit log has a line for each topic that is read.
    let audited = shard.security.audit.round();
    let (follower, access) = match reader {
        Reader::Consumer { .. } => {
            (None, [audited, shard.security.acls_state(), Some(permissions.generation())])
        }
        Reader::Follower { node, broker_epoch, .. } => {
            (Some((*node, *broker_epoch)), [audited, Some(follower_may.into()), None])
        }
    };
    let metadata = (shard.index, shard.replicas.generation());
    Standpoint { follower, isolation: reader.isolation(), access, metadata }
}

/// Has the policy answer what a consumer needs for the partitions that are due.
async fn foresee(image: &Image, permissions: &Permissions<'_>, places: &Places<PartitionKey>) {
    let mut topics: Vec<_> =
        places.due().map(|place| (&place.wanted.key, place.topic_name())).collect();
    topics.dedup_by(|a, b| a.0.is_beside(b.0) && a.1 == b.1);
    let names = topics.into_iter().filter_map(|(key, noted)| match key.topic_id {
        id if id.is_zero() => Some(&**key.topic),
        id => image.topics.with_id(id).map(|topic| &*topic.name).or(noted),
    });
    permissions
        .foresee(names.map(|name| Question::new(AclOperation::Read, AclResource::Topic, name)))
        .await;
}

/// One round over the partitions that are due.
struct Round<'a> {
    shard: &'a Shard,
    places: &'a Places<PartitionKey>,
    limits: &'a FetchLimits,
    /// In the order of the partitions.
    results: Vec<ReadResult>,
    /// Bytes of records in them.
    found: usize,
    /// The place of the first result with records. `usize::MAX` if there is none.
    first_found: usize,
    /// Whether the response is due now, however few bytes there are.
    settled: bool,
    /// Partitions that wait for those before them, with the number of bytes that each has.
    in_turn: Vec<(usize, usize)>,
    /// The first partition with records, and the memory that it lacks.
    lack: Option<(usize, usize)>,
    /// Whether records are on their way from tiered storage.
    awaits_store: bool,
    memory: ResponseMemory,
}

impl Round<'_> {
    fn min_bytes(&self) -> usize {
        self.limits.min_bytes.min(self.limits.max_bytes)
    }

    fn is_last(&self) -> bool {
        self.settled || self.found > 0 || self.min_bytes() == 0
    }

    /// Whether the partitions that were only counted have enough bytes, or one has as many as it may return.
    fn has_enough(&self) -> bool {
        let is_full = |&(place, has): &(usize, usize)| {
            has as i64 >= self.places.at(place).wanted.max_bytes.into()
        };
        self.in_turn.iter().map(|(_, has)| has).sum::<usize>() >= self.min_bytes()
            || self.in_turn.iter().any(is_full)
    }

    async fn read(&mut self, budgets: &ResponseBudgets) {
        let (limits, only_counts) = (self.limits, self.min_bytes() > 1 && !self.settled);
        let all = (0..self.places.due().len()).map(|place| (place, None));
        self.pass(&limits.reader, all, only_counts).await;
        let is_done = self.in_turn.is_empty() && self.lack.is_none();
        if !is_done && (!only_counts || self.settled || self.has_enough()) {
            Box::pin(self.read_rest(&limits.reader.seen(), budgets)).await;
        }
        if self.found > limits.max_bytes {
            // Later partitions were read before the size of the first batch was known.
            Box::pin(self.leave_out(self.first_found + 1)).await;
        }
    }

    /// Gives up the records of the partitions from the place `first` on.
    async fn leave_out(&mut self, first: usize) {
        if !self.limits.reader.is_follower() {
            take_back(self.shard, self.places, &self.results, first).await;
        }
        for read in self.results[first..].iter_mut().flatten().filter(|read| read.bytes > 0) {
            self.found -= std::mem::take(&mut read.bytes);
            (read.parts, read.aborted, read.has_more) = (Vec::new(), Vec::new(), true);
        }
    }

    /// Reads the partitions that have waited for those before them.
    async fn read_in_turn(&mut self, reader: &Reader) {
        while self.lack.is_none()
            && !self.in_turn.is_empty()
            && self.found < self.limits.max_bytes.max(1)
        {
            let (places, before) = (std::mem::take(&mut self.in_turn).into_iter(), self.found);
            self.pass(reader, places.map(|(place, has)| (place, Some(has))), false).await;
            if self.found > 0 && self.found == before {
                // No batch fits the rest of the limits.
                break;
            }
        }
    }

    /// Reads the partitions that the first pass has left.
    async fn read_rest(&mut self, reader: &Reader, budgets: &ResponseBudgets) {
        self.read_in_turn(reader).await;
        // A response gets its first batch, however long the memory takes. It gives up the records of later partitions meanwhile, or
        // fetches could wait for each other.
        while let Some((place, bytes)) = self.lack.take() {
            self.leave_out(0).await;
            (self.first_found, self.settled, self.memory) = (usize::MAX, true, budgets.response());
            self.memory = budgets.response_with(bytes).await;
            self.pass(reader, std::iter::once((place, None)), false).await;
            let is_left_out =
                |later: &usize| self.results[*later].as_ref().is_ok_and(PartitionRead::is_left_out);
            let later = (place + 1..self.results.len()).filter(is_left_out);
            let limit =
                |later| usize::try_from(self.places.at(later).wanted.max_bytes).unwrap_or(0);
            self.in_turn = later.map(|later| (later, limit(later))).collect();
            self.read_in_turn(reader).await;
        }
    }

    /// Reads the partitions at `places`, in order. The second value of each is the number of bytes that the
    /// partition has, if it is known.
    async fn pass(
        &mut self,
        reader: &Reader,
        places: impl Iterator<Item = (usize, Option<usize>)>,
        only_counts: bool,
    ) {
        let (shard, due, mut elsewhere) = (self.shard, self.places, RemoteReads::default());
        // Bytes that earlier partitions may still take. Those have not been served yet. If that is all, the later ones are only counted.
        let mut claimed = if only_counts { usize::MAX } else { 0 };
        for (place, has) in places {
            let (wanted, watch) = (&due.at(place).wanted, due.at(place).watch());
            let needs_watch = self.limits.is_session || !self.is_last();
            let room = Room {
                bytes: self.limits.max_bytes.saturating_sub(self.found).saturating_sub(claimed),
                is_empty: place < self.first_found && claimed == 0,
                is_its_turn: claimed == 0,
            };
            let claim = |has: usize| has.min(usize::try_from(wanted.max_bytes).unwrap_or(0)).max(1);
            let partition = match due.at(place).found() {
                Err(refusal) => Err(refusal.clone()),
                Ok(Found { id, owner }) if owner == shard.index && shard.owners.is_here(id) => {
                    shard.replicas.for_reading(id)
                }
                Ok(Found { id, owner }) => {
                    let (wanted, watch) =
                        (wanted.without_key(), needs_watch.then(|| watch.clone()));
                    elsewhere.add(owner, RemoteRead { place, id, wanted, room, has, watch });
                    claimed = claimed.saturating_add(claim(has.unwrap_or(usize::MAX)));
                    if self.results.len() == place {
                        // A placeholder until the result comes.
                        self.results.push(Err(ErrorCode::UnknownServerError.into()));
                    }
                    continue;
                }
            };
            let attempt = match partition {
                Err(refusal) => Attempt::last(Err(refusal)),
                Ok(partition) => {
                    let has_more = reader.has_more(&partition, wanted);
                    if needs_watch && (only_counts || !has_more) {
                        reader.watch(&partition, wanted, watch);
                    }
                    let mut allowance = Allowance::default();
                    if has_more {
                        // A quarter is enough for a consumer at the tail, which so needs one pass only.
                        let left = self.memory.left();
                        let spare = left.saturating_sub(claimed.saturating_mul(2)).max(left / 4);
                        allowance = self.memory.allow(memory_for(claim(room.bytes)).min(spare));
                    }
                    let attempt =
                        read_partition(&partition, wanted, reader, room, &mut allowance).await;
                    self.memory.give_back(allowance);
                    if needs_watch && attempt.awaits_store() {
                        wake_later(&partition, reader, partition.waker_of(watch));
                    }
                    attempt
                }
            };
            claimed = match attempt.again {
                Again::No => claimed,
                Again::InTurn(has) => claimed.saturating_add(claim(has)),
                Again::WithMemory(_) => usize::MAX,
            };
            self.take(place, attempt);
        }
        if !elsewhere.is_empty() {
            let reads = Box::pin(elsewhere.read(shard, reader, only_counts, &mut self.memory));
            for (place, attempt) in reads.await {
                self.take(place, attempt);
            }
            self.in_turn.sort_unstable();
        }
    }

    fn take(&mut self, place: usize, attempt: Attempt) {
        match attempt.again {
            Again::InTurn(has) => self.in_turn.push((place, has)),
            Again::WithMemory(bytes) => self.lack = Some((place, bytes)),
            Again::No => {
                if let Ok(read) = &attempt.result
                    && read.bytes > 0
                {
                    self.found += read.bytes;
                    self.first_found = self.first_found.min(place);
                }
                self.awaits_store |= attempt.awaits_store();
                self.settled |= ends_the_wait(&attempt.result);
            }
        }
        if place == self.results.len() {
            self.results.push(attempt.result);
        } else {
            self.results[place] = attempt.result;
        }
    }
}

/// Whether the response is due at once, however few bytes it has.
fn ends_the_wait(result: &ReadResult) -> bool {
    result.as_ref().map_or_else(|refusal| !refusal.is_unknown_partition(), PartitionRead::is_urgent)
}
