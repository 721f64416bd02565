//! Reads the partitions of a fetch, on any shard, until there are enough bytes.
//!
//! Each round reads the partitions that are due: all of a request without a session, and of a session those that were named
//! or have changed. It leaves a watch at each partition without records. If there are too few bytes, the next round starts
//! when a partition changes, until the time is over. Nothing polls.
//!
//! Partitions of this shard are read directly. The other shards that own a partition that is due are asked at the same time.
//!
//! Invariant: a response is filled in the order of its request, whichever shard owns a partition. If its memory ends
//! before its limits do, the first partition is served in any case, and the others shard by shard.

mod remote;

use crate::network::client::Client;
use crate::shard::Shard;
use flowstone_access::Question;
use flowstone_base::refusal::Refusal;
use flowstone_metadata::Image;
use flowstone_replicas::fetch::memory::ResponseMemory;
use flowstone_replicas::fetch::partition_read::{
    Again, Attempt, Lack, PartitionRead, ReadResult, Room, read_partition,
};
use flowstone_replicas::fetch::places::{Found, Place, Places, Standpoint};
use flowstone_replicas::fetch::reader::Reader;
use flowstone_replicas::fetch::session::PartitionKey;
use flowstone_replicas::wakes::FetchWait;
use flowstone_runtime::{deadline, now};
use flowstone_security::permissions::Permissions;
use flowstone_types::{AclOperation, AclResource, Instant, PartitionId, Uuid};
use flowstone_wire::ErrorCode;
use futures_lite::future::or;
use remote::{RemoteRead, RemoteReads};
use std::rc::Rc;
use std::sync::Arc;

/// How many bytes a fetch wants, and how long it waits for them.
pub struct FetchLimits {
    /// Wait until there are this many bytes.
    pub min_bytes: usize,
    /// Stop waiting at this time.
    pub until: Instant,
    /// Whether it may wait. Its partitions stay in memory meanwhile. If not, it may still get a permit to wait for memory.
    pub may_wait: bool,
    /// Return at most this many bytes. Only the first batch may be larger (KIP-74).
    pub max_bytes: usize,
    /// Who fetches.
    pub reader: Reader,
    /// Whether it has a session. Its partitions then need their watches after the response, too.
    pub is_session: bool,
}

/// What a fetch has read.
pub struct Read {
    /// A result for each partition that is due in the end.
    pub results: Vec<ReadResult>,
    /// Must live as long as the records.
    pub memory: ResponseMemory,
    /// Whether the fetch has no records, and would have waited if it were allowed to.
    pub is_early: bool,
}

/// Reads partitions until the limits are met. Errors and diverging logs end the wait at once.
pub async fn read(
    shard: &Rc<Shard>,
    client: &Client,
    permissions: &Permissions<'_>,
    waiting: &Rc<FetchWait>,
    places: &mut Places<PartitionKey>,
    mut limits: FetchLimits,
) -> Read {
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
        Ok(Found { id, owner: shard.node.owner_of(id) })
    };
    let uncounted = &shard.connections.memory.uncounted_fetches;
    let permit = if limits.may_wait { None } else { uncounted.try_acquire() };
    let may_wait_for_memory = limits.may_wait || permit.is_some();
    let (mut counted, mut unknown_at_first) = (Vec::new(), None);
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
        let budget = shard.connections.memory.for_responses(is_follower);
        let mut round = Round {
            shard,
            places,
            waiting,
            is_session: limits.is_session,
            may_wait: limits.may_wait,
            results: Vec::with_capacity(places.due().len()),
            bytes_left: limits.max_bytes,
            found: 0,
            counted,
            min_bytes: limits.min_bytes.min(limits.max_bytes),
            settled: nothing_to_wait_for || waiting.is_over() || now() >= limits.until,
            memory: ResponseMemory::new(budget, shard.store.let_go_bytes()),
        };
        round.read(&limits.reader, if may_wait_for_memory { limits.until } else { now() }).await;
        if round.is_last() {
            let found = places.due().filter_map(|place| place.found().ok());
            found.for_each(|found| client.touches(found.owner));
            for read in round.results.iter_mut().flatten().filter(|it| !it.rests.is_empty()) {
                round.memory.rests.append(&mut read.rests);
            }
            return Read {
                is_early: round.is_early(),
                results: round.results,
                memory: round.memory,
            };
        }
        // A waiting fetch holds no memory.
        counted = round.discard();
        limits.reader = limits.reader.seen();
        shard.replicas.work.waiting.wait(waiting, places.changes(), limits.until).await;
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
    waiting: &'a FetchWait,
    is_session: bool,
    may_wait: bool,
    /// In the order of the partitions.
    results: Vec<ReadResult>,
    /// Bytes that the response has room for.
    bytes_left: usize,
    found: usize,
    /// The bytes of each partition that earlier rounds have counted as sent. Empty if there were none.
    counted: Vec<usize>,
    min_bytes: usize,
    /// Whether the response is due now, however few bytes were found.
    settled: bool,
    memory: ResponseMemory,
}

impl Round<'_> {
    fn is_settled(&self) -> bool {
        self.settled || self.found >= self.min_bytes
    }

    fn is_last(&self) -> bool {
        !self.may_wait || self.is_settled()
    }

    fn is_early(&self) -> bool {
        if self.may_wait || self.found > 0 {
            return false;
        }
        let is_left_out = |it: &ReadResult| it.as_ref().is_ok_and(PartitionRead::is_left_out);
        if self.results.iter().any(is_left_out) {
            // Records that have no memory settle a round. But the response is empty, so the client would ask again at once.
            self.results.iter().all(|it| is_left_out(it) || !ends_the_wait(it))
        } else {
            !self.is_settled()
        }
    }

    /// Gives back the records and their memory. Returns `counted` for the next round.
    fn discard(mut self) -> Vec<usize> {
        if self.found > 0 {
            self.counted.resize(self.results.len(), 0);
            for (counted, result) in self.counted.iter_mut().zip(&self.results) {
                *counted = result.as_ref().map_or(0, |read| read.bytes).max(*counted);
            }
        }
        self.counted
    }

    async fn read(&mut self, reader: &Reader, until: Instant) {
        let all = (0..self.places.due().len()).map(|place| (place, None));
        let mut again = self.pass(reader, all).await;
        if again.is_none() {
            return;
        }
        let reader = &reader.seen();
        // Needed only if limits make some partitions wait until those before them are served.
        while !again.in_turn.is_empty() && (self.bytes_left > 0 || self.found == 0) {
            let places = std::mem::take(&mut again.in_turn).into_iter();
            let before = self.found;
            let next = self.pass(reader, places.map(|(place, has)| (place, Some(has)))).await;
            again = PlacesAgain { with_memory: again.with_memory.or(next.with_memory), ..next };
            if self.found > 0 && self.found == before {
                // No batch fits the rest of the limits.
                break;
            }
        }
        self.settled |= again.with_memory.is_some() || !again.in_turn.is_empty();
        // A response gets at least one batch. It may have to wait for memory. A large first batch does not yield to the records of
        // later partitions, since it might never be sent otherwise.
        while let Some((place, lack)) = again.with_memory
            && (self.found == 0 || lack != Lack::Read)
            && self.gets_memory(lack.bytes(), until).await
        {
            let later = std::mem::take(&mut self.found);
            let next = self.pass(reader, std::iter::once((place, None))).await;
            self.found += later;
            again.with_memory = next.with_memory.filter(|(_, next)| next.bytes() > lack.bytes());
        }
    }

    /// Waits for memory, until the time is over or the client is gone.
    async fn gets_memory(&mut self, bytes: usize, until: Instant) -> bool {
        let turn = async { deadline(until, self.memory.turn(bytes)).await.is_some() };
        let gone = async {
            self.waiting.over().await;
            false
        };
        or(turn, gone).await
    }

    /// Reads the partitions at `places`, in order. The second value of each is the number of bytes that the
    /// partition has, if it is known.
    async fn pass(
        &mut self,
        reader: &Reader,
        places: impl Iterator<Item = (usize, Option<usize>)>,
    ) -> PlacesAgain {
        let (shard, due, wants_all) = (self.shard, self.places, self.min_bytes > 1);
        let (mut again, mut elsewhere) = (PlacesAgain::default(), RemoteReads::default());
        // Bytes that earlier partitions may still take. Those have not been served yet.
        let mut claimed = 0_usize;
        for (place, has) in places {
            let (wanted, watch) = (&due.at(place).wanted, due.at(place).watch());
            let needs_watch = self.is_session || !self.is_last();
            let mut room = Room {
                bytes: self.bytes_left.saturating_sub(claimed),
                is_empty: self.found == 0 && claimed == 0,
                is_its_turn: claimed == 0,
                counted: self.counted.get(place).copied().unwrap_or(0),
            };
            let claim = |has: usize| has.min(usize::try_from(wanted.max_bytes).unwrap_or(0)).max(1);
            let partition = match due.at(place).found() {
                Err(refusal) => Err(refusal.clone()),
                Ok(Found { id, owner }) if owner == shard.index => shard.replicas.for_reading(id),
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
                    if needs_watch && (wants_all || !has_more) {
                        reader.watch(&partition, wanted, watch);
                    }
                    if has_more && !room.is_its_turn {
                        room.bytes = room.bytes.min(self.memory.spare(claimed));
                    }
                    read_partition(&partition, wanted, reader, room, &mut self.memory).await
                }
            };
            if let Again::InTurn(has) = attempt.again {
                claimed = claimed.saturating_add(claim(has));
            }
            self.take(place, attempt, &mut again);
        }
        if !elsewhere.is_empty() {
            let reads = Box::pin(elsewhere.read(shard, reader, wants_all, &mut self.memory));
            for (place, attempt) in reads.await {
                self.take(place, attempt, &mut again);
            }
            again.in_turn.sort_unstable();
        }
        again
    }

    fn take(&mut self, place: usize, attempt: Attempt, again: &mut PlacesAgain) {
        match (&attempt.again, &attempt.result) {
            (Again::InTurn(has), _) => again.in_turn.push((place, *has)),
            (Again::WithMemory(lack), _) => {
                if again.with_memory.is_none_or(|(first, _)| place < first) {
                    again.with_memory = Some((place, *lack));
                }
            }
            (Again::No, result) => {
                let bytes = result.as_ref().map_or(0, |read| read.bytes);
                self.found += bytes;
                self.bytes_left = self.bytes_left.saturating_sub(bytes);
                self.settled |= ends_the_wait(result);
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

/// Partitions to read again for the same response.
#[derive(Default)]
struct PlacesAgain {
    /// Partitions that wait for those before them, with the number of bytes that each has.
    in_turn: Vec<(usize, usize)>,
    /// The first partition that waits for memory.
    with_memory: Option<(usize, Lack)>,
}

impl PlacesAgain {
    fn is_none(&self) -> bool {
        self.in_turn.is_empty() && self.with_memory.is_none()
    }
}
