//! Reads the partitions of a fetch, on any shard, until there are enough bytes.
//!
//! Each round reads every partition once. If that is not enough, the fetch leaves a wake-up at each partition
//! without records. The next round starts when one of them changes, until the time is over. Nothing polls.
//!
//! Partitions of this shard are read directly. Every other shard is asked once a round, for all of its
//! partitions.
//!
//! Invariant: a response is filled in the order of its request, whichever shard owns a partition. If its memory ends
//! before its limits do, the first partition is served in any case, and the others shard by shard.

pub mod partitions;
mod remote;

use crate::network::client::Client;
use crate::shard::Shard;
use flowstone_access::Question;
use flowstone_base::refusal::Refusal;
use flowstone_metadata::Image;
use flowstone_replicas::fetch::memory::{DISK_READ_BYTES_MIN, ResponseMemory};
use flowstone_replicas::fetch::partition_read::{Again, Attempt, ReadResult, Room, read_partition};
use flowstone_replicas::fetch::reader::Reader;
use flowstone_replicas::fetch::session::{PartitionKey, Wanted};
use flowstone_runtime::{deadline, now};
use flowstone_security::permissions::Permissions;
use flowstone_types::{AclOperation, AclResource, Instant, PartitionId};
use flowstone_wire::ErrorCode;
use partitions::{FetchedPartition, FetchedPartitions};
use remote::{RemoteRead, RemoteReads};
use std::collections::BTreeMap;
use std::rc::Rc;

/// How many bytes a fetch wants, and how long it waits for them.
pub struct FetchLimits {
    /// Wait until there are this many bytes.
    pub min_bytes: usize,
    /// Stop waiting at this time.
    pub until: Instant,
    /// Return at most this many bytes. Only the first batch may be larger (KIP-74).
    pub max_bytes: usize,
    /// Who fetches.
    pub reader: Reader,
}

/// Reads the partitions of `wanted` until the limits are met. Errors and diverging logs end the wait at once.
/// The returned memory must live as long as the records.
pub async fn read(
    shard: &Rc<Shard>,
    client: &Client,
    permissions: &Permissions<'_>,
    partitions: &mut FetchedPartitions,
    wanted: &[Wanted<PartitionKey>],
    mut limits: FetchLimits,
) -> (Vec<ReadResult>, ResponseMemory) {
    let (node, replicas) = (&shard.node, &shard.replicas);
    let is_follower = limits.reader.is_follower();
    if permissions.needs_foresight() {
        Box::pin(foresee(&shard.view.image(), permissions, wanted, is_follower)).await;
    }
    let follower_may =
        !is_follower || permissions.check_cluster(AclOperation::ClusterAction).is_ok();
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
    let find = |key: &PartitionKey, waiting: &Rc<_>| {
        FetchedPartition::find(shard.index, node, replicas, named(key)?, waiting)
    };
    // What a follower may read tells nothing of what a consumer may.
    let generation = || (replicas.generation() + permissions.generation(), is_follower);
    let keys = || wanted.iter().map(|wanted| &wanted.key);
    partitions.look_up(generation(), client, keys(), find);
    let unknown = partitions.unknown();
    let waiting = Rc::clone(&partitions.waiting);
    let mut remote = RemoteReads::new(shard);
    let mut counted = Vec::new();
    loop {
        if !partitions.is_current(generation()) {
            partitions.look_up(generation(), client, keys(), find);
        }
        // Created before the first read, so that no change between read and wait is missed.
        let next_move = waiting.next_move();
        // As in Kafka, a fetch waits even if some of its partitions are unknown: a consumer that still asks for a
        // deleted topic would otherwise retry without a pause. A partition that disappears now ends the wait.
        let nothing_to_wait_for =
            partitions.unknown() == wanted.len() || partitions.unknown() > unknown;
        let budget = shard.connections.memory.for_responses(limits.reader.is_follower());
        let mut round = Round {
            results: Vec::with_capacity(wanted.len()),
            bytes_left: limits.max_bytes,
            found: 0,
            counted,
            min_bytes: limits.min_bytes.min(limits.max_bytes),
            settled: nothing_to_wait_for || waiting.is_over() || now() >= limits.until,
            memory: ResponseMemory::new(budget, shard.store.let_go_bytes()),
        };
        round.read(partitions, wanted, &limits.reader, &mut remote, limits.until).await;
        if round.is_settled() {
            remote.forget_waits().await;
            partitions.keep();
            return (round.results, round.memory);
        }
        // A waiting fetch holds no memory.
        counted = round.discard();
        limits.reader = limits.reader.seen();
        deadline(limits.until, next_move).await;
        remote.forget_waits().await;
    }
}

/// Has the policy answer what a fetch of these partitions needs.
async fn foresee(
    image: &Image,
    permissions: &Permissions<'_>,
    wanted: &[Wanted<PartitionKey>],
    is_follower: bool,
) {
    if is_follower {
        permissions.foresee([Question::cluster(AclOperation::ClusterAction)]).await;
        return;
    }
    let topics = wanted.chunk_by(|a, b| a.key.is_beside(&b.key)).map(|topic| &topic[0].key);
    let names = topics.filter_map(|key| match key.topic_id {
        id if id.is_zero() => Some(&**key.topic),
        id => image.topics.with_id(id).map(|topic| &*topic.name),
    });
    permissions
        .foresee(names.map(|name| Question::new(AclOperation::Read, AclResource::Topic, name)))
        .await;
}

/// One round over all partitions of a fetch.
struct Round {
    /// In the order of the request.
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

impl Round {
    fn is_settled(&self) -> bool {
        self.settled || self.found >= self.min_bytes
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

    async fn read(
        &mut self,
        partitions: &FetchedPartitions,
        wanted: &[Wanted<PartitionKey>],
        reader: &Reader,
        remote: &mut RemoteReads<'_>,
        until: Instant,
    ) {
        let all = (0..wanted.len()).map(|place| (place, usize::MAX));
        let mut again = self.pass(partitions, wanted, reader, remote, all).await;
        if again.is_none() {
            return;
        }
        let reader = &reader.seen();
        // Needed only if limits make some partitions wait until those before them are served.
        while !again.in_turn.is_empty() && (self.bytes_left > 0 || self.found == 0) {
            let places = std::mem::take(&mut again.in_turn).into_iter();
            let before = self.found;
            let next = self.pass(partitions, wanted, reader, remote, places).await;
            again = PlacesAgain { with_memory: again.with_memory.or(next.with_memory), ..next };
            if self.found > 0 && self.found == before {
                // No batch fits the rest of the limits.
                break;
            }
        }
        // A response gets at least one batch. It may have to wait for memory.
        if let Some(place) = again.with_memory
            && self.found == 0
            && deadline(until, self.memory.turn()).await.is_some()
        {
            let place = std::iter::once((place, usize::MAX));
            self.pass(partitions, wanted, reader, remote, place).await;
        }
        self.settled |= again.with_memory.is_some() || !again.in_turn.is_empty();
    }

    /// Reads the partitions at `places`, in order. The second value of each is the number of bytes that the
    /// partition has, as far as it is known.
    async fn pass(
        &mut self,
        partitions: &FetchedPartitions,
        wanted: &[Wanted<PartitionKey>],
        reader: &Reader,
        remote: &mut RemoteReads<'_>,
        places: impl Iterator<Item = (usize, usize)>,
    ) -> PlacesAgain {
        let mut again = PlacesAgain::default();
        let mut elsewhere: BTreeMap<usize, Vec<RemoteRead>> = BTreeMap::new();
        let mut first_owner = None;
        // Bytes that earlier partitions may still take. Those have not been served yet.
        let mut claimed = 0_usize;
        for (place, has) in places {
            let wanted = &wanted[place];
            let mut room = Room {
                bytes: self.bytes_left.saturating_sub(claimed),
                is_empty: self.found == 0 && claimed == 0,
                is_its_turn: claimed == 0,
                counted: self.counted.get(place).copied().unwrap_or(0),
            };
            let claim = |has: usize| has.min(usize::try_from(wanted.max_bytes).unwrap_or(0)).max(1);
            let attempt = match partitions.at(place) {
                Err(refusal) => Attempt::last(Err(refusal.clone())),
                Ok(FetchedPartition { id, owner, local: None }) => {
                    let (id, wanted_there) = (*id, wanted.without_key());
                    let read = RemoteRead { place, id, wanted: wanted_there, room };
                    elsewhere.entry(*owner).or_default().push(read);
                    first_owner.get_or_insert(*owner);
                    claimed = claimed.saturating_add(claim(has));
                    if self.results.len() == place {
                        // A placeholder until the result comes.
                        self.results.push(Err(ErrorCode::UnknownServerError.into()));
                    }
                    continue;
                }
                Ok(FetchedPartition { local: Some(local), .. }) => match local.partition() {
                    Some(partition) => {
                        // The wake-up is left before the read, so that no change during the read is missed.
                        // None is needed if this partition has enough by itself.
                        let has_more = wanted.offset < reader.end_of(&partition).0;
                        if !(self.is_settled() || has_more && self.min_bytes <= 1) {
                            reader.waits_for(wanted).for_each(|on| local.wait(&partition, on));
                        }
                        if has_more && !room.is_its_turn {
                            room.bytes = room.bytes.min(self.memory.spare(claimed));
                        }
                        read_partition(&partition, wanted, reader, room, &mut self.memory).await
                    }
                    None => Attempt::last(Err(ErrorCode::NotLeaderOrFollower.into())), // Deleted just now.
                },
            };
            if let Again::InTurn(has) = attempt.again {
                claimed = claimed.saturating_add(claim(has));
            }
            self.take(place, attempt, &mut again);
        }
        // The shard that is asked first may take all of the memory. So it is that of the first partition.
        let first = first_owner.map(|owner| elsewhere.split_off(&owner)).unwrap_or_default();
        for (owner, reads) in first.into_iter().chain(elsewhere) {
            let most_of = |read: &RemoteRead| read.wanted.max_bytes.max(0) as usize;
            // A read from disk may hold more memory than a small limit says.
            let most = reads.iter().map(|read| most_of(read).max(DISK_READ_BYTES_MIN)).sum();
            let allowed = self.memory.allow(most);
            let may_wait = !self.is_settled();
            let results =
                remote.read(&partitions.waiting, owner, reader, reads, allowed, may_wait).await;
            self.memory.settle_there(allowed, results.held_bytes);
            for (place, attempt) in results.attempts {
                self.take(place, attempt, &mut again);
            }
        }
        again.in_turn.sort_unstable();
        again
    }

    fn take(&mut self, place: usize, attempt: Attempt, again: &mut PlacesAgain) {
        match (&attempt.again, &attempt.result) {
            (Again::InTurn(has), _) => again.in_turn.push((place, *has)),
            (Again::WithMemory, _) => {
                again.with_memory = Some(again.with_memory.map_or(place, |first| first.min(place)));
            }
            (Again::No, Ok(read)) => {
                self.found += read.bytes;
                self.bytes_left = self.bytes_left.saturating_sub(read.bytes);
                self.settled |= read.is_urgent();
            }
            (Again::No, Err(refusal)) => self.settled |= !refusal.is_unknown_partition(),
        }
        if place == self.results.len() {
            self.results.push(attempt.result);
        } else {
            self.results[place] = attempt.result;
        }
    }
}

/// Partitions to read again for the same response.
#[derive(Default)]
struct PlacesAgain {
    /// Partitions that wait for those before them, with the number of bytes that each has.
    in_turn: Vec<(usize, usize)>,
    /// The first partition that waits for memory.
    with_memory: Option<usize>,
}

impl PlacesAgain {
    fn is_none(&self) -> bool {
        self.in_turn.is_empty() && self.with_memory.is_none()
    }
}
