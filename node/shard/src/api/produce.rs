//! Produce (key 0): appends one batch for each partition, and answers once they are committed.
//!
//! There are two steps, so that the next request of a connection does not wait for this one's flush. `begin`
//! checks and appends, in the order of the requests. `Begun::answer` waits for the commits.
//!
//! The futures of rare waits are boxed. Otherwise every request would allocate and copy their memory.

use super::call::{Answering, Call};
use super::produce_errors::counted;
use super::{produce_mirror, produce_room};
use crate::leader_hints::LeaderHints;
use crate::network::client::Client;
use crate::network::replies::{Pending, Reply};
use crate::quotas::enforce;
use crate::services::Writer;
use crate::shard::Shard;
use crate::verification::{Unverified, verify};
use bytes::Bytes;
use flowstone_audit::kept;
use flowstone_base::refusal::Refusal;
use flowstone_batch::{self as batch, Checked, Origin, Rules};
use flowstone_partition::Acks;
use flowstone_quotas::Kind;
use flowstone_replicas::partition::Acknowledged;
use flowstone_runtime::{deadline, now, offload, wall_clock, yield_now};
use flowstone_security::permissions::Permissions;
use flowstone_store::Appended;
use flowstone_transactions::{Producer, Version};
use flowstone_types::{AclOperation, AclResource, Instant, PartitionId, Timestamp};
use flowstone_wire::messages::produce_response::{
    BatchIndexAndErrorMessage, LeaderIdAndEpoch, NodeEndpoint, PartitionProduceResponse,
    TopicProduceResponse,
};
use flowstone_wire::messages::{BrokerId, ProduceRequest, ProduceResponse};
use flowstone_wire::symptoms::Kind::RefusedBatches;
use flowstone_wire::{ErrorCode, string, topic_name};
use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::Duration;

/// From this version on, a broker that does not lead a partition tells who does (KIP-951).
const LEADER_HINTS_SINCE_VERSION: i16 = 10;
/// From this version on, a client knows TRANSACTION_ABORTABLE.
const ABORTABLE_SINCE_VERSION: i16 = 11;
/// From this version on, the leader adds its partition to the producer's transaction (KIP-890).
const ADDS_PARTITIONS_SINCE_VERSION: i16 = 12;
/// From this version on, batches may be compressed with zstd (KIP-110).
const ZSTD_SINCE_VERSION: i16 = 7;

/// A commit gets at least this long, whatever timeout the request has. Kafka's timeout limits the wait for
/// other replicas, not for the broker's own disk. So clients send 0 and still expect an acknowledgement.
const PATIENCE_MIN: Duration = Duration::from_secs(1);

/// If more bytes than this have to be recompressed, the batch is checked on another thread. gzip needs 1 ms for
/// these bytes, and 17 ms for a batch of 1 MiB. The shard would serve nobody meanwhile.
const CONVERTED_HERE_BYTES_MAX: usize = 64 << 10;
/// The same limit for a batch that is only decompressed. gzip needs 2 ms for these bytes.
const INFLATED_HERE_BYTES_MAX: usize = 1 << 20;
/// How long the batches of one request are decompressed before other clients of the shard have a turn.
const TURN_MAX: Duration = Duration::from_millis(2);

/// The error if the partition's disk has accepted no write for a while.
const DISK_HANGS: &str = "the disk of this partition is not responding";

/// A request whose batches were appended or refused.
struct Begun {
    response: ProduceResponse,
    /// Batches appended on this shard, with their places in the response.
    local: Vec<(Place, Appended, Acknowledged)>,
    /// The outcomes from other shards.
    remote: Vec<crate::shard_mail::Answer<Vec<(Place, Outcome)>>>,
    until: Instant,
    /// The client's listener, for the leaders of partitions that this broker does not lead. `None` if the client does not know
    /// such hints.
    hints: Option<&'static str>,
}

/// What the producer waits for.
#[derive(Clone, Copy)]
struct Wish {
    acks: Option<Acks>,
    /// How long it waits for other replicas.
    until: Instant,
}

type Outcome = Result<Appended, Refusal>;

/// The result of an append: the data for the answer, and what to wait for.
type Appending = Result<(Appended, Acknowledged), Refusal>;

/// The index of a topic, and of a partition within it. Request and response have the same order.
type Place = (usize, usize);

/// One batch on its way to the shard that owns its partition.
struct Entry {
    place: Place,
    id: PartitionId,
    /// It is looked up just before the batch is sent, because partitions move.
    owner: usize,
    batch: Checked,
}

impl Entry {
    fn is_transactional(&self) -> bool {
        self.batch.header.attributes.is_transactional()
    }

    fn producer(&self) -> Producer {
        Producer { id: self.batch.header.producer_id, epoch: self.batch.header.producer_epoch }
    }
}

/// Handles a request.
pub fn serve(request: ProduceRequest, call: Call<'_>) -> Answering<'_> {
    Box::pin(answer(request, call))
}

async fn answer(request: ProduceRequest, call: Call<'_>) -> Pending {
    if produce_mirror::is_of_mirror(&request) {
        return Box::pin(produce_mirror::serve(request, call)).await;
    }
    let Call { shard, client, permissions, reply_to, began } = call;
    let acks = request.acks;
    let mut begun = begin(shard, client, permissions, request, began).await;
    // As in Kafka, a client that gets no response is not held to its time.
    let kinds = if acks == 0 { &[Kind::Produce][..] } else { &[Kind::Produce, Kind::Request] };
    let throttle_ms = enforce::charge(shard, client, kinds, || client.limits.request_bytes);
    let shard = Rc::clone(shard);
    Box::pin(async move {
        begun.answer(&shard).await;
        let response = begun.response.with_throttle_time_ms(throttle_ms);
        if acks == 0 {
            let failed = failure(&response);
            counted(response).count(&shard, reply_to, began);
            return failed.map_or(Reply::Nothing, Reply::HangUp);
        }
        counted(response).encode(&shard, reply_to, began)
    })
}

/// Checks and appends the batches. The result only waits for the disk.
async fn begin(
    shard: &Rc<Shard>,
    client: &Client,
    permissions: &Permissions<'_>,
    request: ProduceRequest,
    began: Instant,
) -> Begun {
    let timeout = Duration::from_millis(request.timeout_ms.max(0) as u64);
    let may_hint = client.version >= LEADER_HINTS_SINCE_VERSION;
    let mut begun = Begun {
        response: ProduceResponse::default(),
        local: Vec::new(),
        remote: Vec::new(),
        until: began.after(timeout.max(PATIENCE_MIN)),
        hints: may_hint.then_some(client.listener),
    };
    let acks = match request.acks {
        0 => None,
        1 => Some(Acks::Leader),
        _ => Some(Acks::All),
    };
    let wish = Wish { acks, until: began.after(timeout) };
    let refused = refuse_whole(permissions, &request);
    let count = request.topic_data.iter().map(|topic| topic.partition_data.len()).sum();
    let mut entries = Vec::with_capacity(count);
    begun.response.responses.reserve_exact(request.topic_data.len());
    let mut turn = Turn::default();
    for (topic_at, topic) in request.topic_data.into_iter().enumerate() {
        let mut answer = TopicProduceResponse::default();
        // A copy: `topic.name` is a slice of the frame and would keep all records in memory until followers have them.
        if !topic.name.is_empty() {
            answer.name = topic_name(&topic.name);
        }
        answer.partition_responses.reserve_exact(topic.partition_data.len());
        answer.topic_id = topic.topic_id;
        for (at, data) in topic.partition_data.into_iter().enumerate() {
            answer.partition_responses.push(unanswered(data.index));
            let place = (topic_at, at);
            let checked = if let Some(refusal) = &refused {
                Err(refusal.clone())
            } else {
                let id = topic.topic_id;
                match permissions.partition_to_write(&topic.name, id, data.index) {
                    Ok(id) => {
                        check(shard, client, id, data.records.unwrap_or_default(), &mut turn).await
                    }
                    Err(refusal) => Err(refusal),
                }
            };
            match checked {
                Err(refusal) => fill(&mut answer.partition_responses[at], &Err(refusal)),
                Ok((id, batch)) => entries.push(Entry { place, id, owner: shard.index, batch }),
            }
        }
        begun.response.responses.push(answer);
    }
    // The next request of this connection is not read during these waits, so batches keep their order.
    if shard.new_logs.has_any() {
        Box::pin(shard.wait_for_new_logs(entries.iter().map(|entry| entry.id), true)).await;
        begun.until = begun.until.max(now().after(PATIENCE_MIN));
    }
    if entries.iter().any(Entry::is_transactional) {
        let id = request.transactional_id.as_ref().map_or("", |id| id);
        let refused = Box::pin(unverified(shard, client, id, &entries)).await;
        entries.retain(|entry| !refused.contains_key(&entry.place));
        for (place, refusal) in refused {
            begun.fill(place, &Err(refusal));
        }
    }
    let (mut entries, mut routed_in) = (entries.into_iter(), None);
    while !entries.as_slice().is_empty() {
        if routed_in != Some(shard.owners.generation()) {
            if shard.owners.holds_any() {
                Box::pin(shard.owners.settled(entries.as_slice().iter().map(|it| it.id))).await;
            }
            routed_in = Some(shard.owners.generation());
            for entry in entries.as_mut_slice() {
                entry.owner = shard.owners.of(entry.id);
            }
            // Stable, so that the batches of a partition keep their order.
            entries.as_mut_slice().sort_by_key(|entry| entry.owner);
        }
        let owner = entries.as_slice()[0].owner;
        client.touches(owner);
        let count = entries.as_slice().partition_point(|entry| entry.owner == owner);
        let mut hanging = Vec::new();
        if !produce_room::is_at(shard, owner) {
            let ids = entries.as_slice()[..count].iter().map(|entry| entry.id);
            hanging = Box::pin(produce_room::wait(shard, owner, ids)).await;
            let has_moved =
                |it: &Entry| shard.owners.is_held(it.id) || shard.owners.of(it.id) != owner;
            if entries.as_slice()[..count].iter().any(has_moved) {
                continue;
            }
        }
        let mut away = Vec::new();
        if owner == shard.index {
            begun.local.reserve_exact(count);
        }
        for entry in entries.by_ref().take(count) {
            if hanging.contains(&entry.id) {
                begun.fill(entry.place, &Err(Refusal::new(ErrorCode::RequestTimedOut, DISK_HANGS)));
            } else if owner == shard.index {
                match append(shard, entry.id, entry.batch, wish) {
                    Ok((appended, waits)) => begun.local.push((entry.place, appended, waits)),
                    Err(refusal) => begun.fill(entry.place, &Err(refusal)),
                }
            } else {
                away.push(entry);
            }
        }
        if !away.is_empty() {
            let until = begun.until;
            let work = move |owner: &Rc<Shard>| {
                let append = |e: Entry| (e.place, append(owner, e.id, e.batch, wish));
                let appended: Vec<_> = away.into_iter().map(append).collect();
                commit_all(appended, until)
            };
            begun.remote.push(Box::pin(shard.post(owner, work)).await);
        }
    }
    begun
}

/// Verifies the transactional batches of a request, of which there is at least one. Returns those that are refused.
async fn unverified(
    shard: &Rc<Shard>,
    client: &Client,
    transactional_id: &str,
    entries: &[Entry],
) -> BTreeMap<Place, Refusal> {
    let entries: Vec<&Entry> = entries.iter().filter(|it| it.is_transactional()).collect();
    let all = |code: ErrorCode| entries.iter().map(|entry| (entry.place, code.into())).collect();
    let producer = entries[0].producer();
    if transactional_id.is_empty() {
        return all(ErrorCode::TransactionalIdAuthorizationFailed);
    }
    if entries.iter().any(|entry| entry.producer() != producer) {
        return all(ErrorCode::InvalidProducerIdMapping);
    }
    let version =
        if client.version >= ADDS_PARTITIONS_SINCE_VERSION { Version::V2 } else { Version::V1 };
    let knows_abortable = client.version >= ABORTABLE_SINCE_VERSION;
    let writer = Writer { transactional_id, producer, version, knows_abortable };
    let writes: Vec<_> = entries.iter().map(|it| (it.id, it.batch.header.base_sequence)).collect();
    let refusal = |unverified| match unverified {
        Unverified::Refused(refusal) => refusal,
        // Every producer retries after this error.
        Unverified::Later(code) => Refusal::new(
            ErrorCode::NotEnoughReplicas,
            format!("the transaction coordinator has not verified this write: {}", code.name()),
        ),
    };
    let results = entries.iter().zip(verify(shard, &writer, &writes).await);
    results.filter_map(|(entry, result)| Some((entry.place, refusal(result.err()?)))).collect()
}

/// Appends a batch that this node has made itself, and waits for all in-sync replicas. It needs no permission.
pub async fn append_own(
    shard: &Rc<Shard>,
    id: PartitionId,
    records: Bytes,
    time: Duration,
) -> Result<(), Refusal> {
    let rules = shard.view.settings(id.topic)?.rules(true);
    let batch = check_with_codec(shard, records, rules, wall_clock(), &mut Turn::default()).await?;
    if !produce_room::wait(shard, shard.owners.of(id), std::iter::once(id)).await.is_empty() {
        return Err(Refusal::new(ErrorCode::RequestTimedOut, DISK_HANGS));
    }
    let until = now().after(time);
    let work = move |owner: &Rc<Shard>| {
        let appending = append(owner, id, batch, Wish { acks: Some(Acks::All), until });
        async move {
            let (appended, waits) = appending?;
            commit(appended, waits, until).await.map(drop)
        }
    };
    shard.owners.settled(std::iter::once(id)).await;
    shard.call(shard.owners.of(id), work).await
}

impl Begun {
    /// Waits until all appended batches are committed, or the request's time is over.
    async fn answer(&mut self, shard: &Shard) {
        for (place, appended, waits) in std::mem::take(&mut self.local) {
            let outcome = commit(appended, waits, self.until).await;
            self.fill(place, &outcome);
        }
        for answer in std::mem::take(&mut self.remote) {
            for (place, outcome) in answer.get().await {
                self.fill(place, &outcome);
            }
        }
        if let Some(listener) = self.hints {
            tell_leaders(shard, listener, &mut self.response);
        }
    }

    fn fill(&mut self, (topic, partition): Place, outcome: &Outcome) {
        fill(&mut self.response.responses[topic].partition_responses[partition], outcome);
    }
}

/// Names the leaders of partitions that this broker does not lead.
fn tell_leaders(shard: &Shard, listener: &'static str, response: &mut ProduceResponse) {
    let needs_hint = |answer: &PartitionProduceResponse| {
        answer.error_code == ErrorCode::NotLeaderOrFollower as i16
    };
    let topics = &mut response.responses;
    if !topics.iter().flat_map(|topic| &topic.partition_responses).any(needs_hint) {
        return;
    }
    let mut hints = LeaderHints::new(&shard.node, shard.view.image(), listener);
    for topic in topics {
        let topic_id = topic.topic_id;
        for answer in topic.partition_responses.iter_mut().filter(|answer| needs_hint(answer)) {
            let Ok(id) = shard.view.resolve(&topic.name, topic_id, answer.index) else { continue };
            let (leader, epoch) = hints.leader_of(id);
            answer.current_leader = LeaderIdAndEpoch::default()
                .with_leader_id(BrokerId(leader.0))
                .with_leader_epoch(epoch.0);
        }
    }
    let endpoints = hints.leaders.into_values().map(|broker| {
        NodeEndpoint::default()
            .with_node_id(BrokerId(broker.id.0))
            .with_host(string(broker.endpoint.host))
            .with_port(i32::from(broker.endpoint.port))
            .with_rack(broker.rack.map(string))
    });
    response.node_endpoints = endpoints.collect();
}

/// The error of a request that asked for no response. Closing the connection is the only way to tell the
/// client.
fn failure(response: &ProduceResponse) -> Option<String> {
    let mut partitions = response.responses.iter().flat_map(|topic| &topic.partition_responses);
    let code = partitions.find(|partition| partition.error_code != 0)?.error_code;
    let name = ErrorCode::from_number(code).map_or("an error", ErrorCode::name);
    Some(format!("a produce with acks=0 failed with {name}"))
}

/// The error that applies to the whole request, before any batch is checked.
fn refuse_whole(permissions: &Permissions<'_>, request: &ProduceRequest) -> Option<Refusal> {
    if !(-1..=1).contains(&request.acks) {
        return Some(ErrorCode::InvalidRequiredAcks.into());
    }
    // An empty id names no transaction: Kafka takes such a request.
    let transaction = &**request.transactional_id.as_ref().filter(|id| !id.is_empty())?;
    permissions.check(AclOperation::Write, AclResource::TransactionalId, transaction).err()
}

/// When a request began to inflate batches on the shard. Each may be small, and all together take long.
#[derive(Default)]
struct Turn(Option<Instant>);

impl Turn {
    /// Lets the other tasks of the shard run if the request has had its time.
    async fn share(&mut self) {
        if now().since(*self.0.get_or_insert_with(now)) >= TURN_MAX {
            yield_now().await;
            self.0 = Some(now());
        }
    }
}

async fn check(
    shard: &Shard,
    client: &Client,
    id: PartitionId,
    records: Bytes,
    turn: &mut Turn,
) -> Result<(PartitionId, Checked), Refusal> {
    let (settings, bytes) = (shard.view.settings(id.topic)?, records.len());
    if settings.is_internal && !client.is_admin() {
        let text = format!("clients may not write to the internal topic {}", settings.topic);
        return Err(Refusal::new(ErrorCode::InvalidTopicException, &text));
    }
    settings.check_writable()?;
    let rules = settings.rules(client.version >= ZSTD_SINCE_VERSION);
    let now = wall_clock();
    let checked = if is_plain(&records, &rules, now) {
        batch::check(records, &rules, now)
    } else {
        client.stay();
        Box::pin(check_with_codec(shard, records, rules, now, turn)).await
    };
    let batch = checked.map_err(|why| {
        shard.metrics.batch_refused(id.topic, bytes);
        note_refused(shard, client, &settings.topic, why.into())
    })?;
    client.count_use(&shard.node.status.users, id.topic, true, bytes, now);
    Ok((id, batch))
}

/// Tells the operator of a batch that is invalid or too large, because its producer may drop the error.
#[cold]
fn note_refused(shard: &Shard, client: &Client, topic: &str, refusal: Refusal) -> Refusal {
    shard.metrics.symptoms.borrow_mut().note(
        now(),
        RefusedBatches,
        format!("topic {topic}"),
        || {
            let (id, host) = (kept(client.id.as_deref().unwrap_or("")), client.address.ip());
            format!("refused a batch of client {id:?} at {host}: {}", kept(&refusal.to_string()))
        },
    );
    refusal
}

/// Whether the check of a batch neither decompresses nor compresses.
fn is_plain(records: &[u8], rules: &Rules, now: Timestamp) -> bool {
    batch::conversion_bytes(records, rules) == 0 && batch::inflated_bytes(records, rules, now) == 0
}

/// Checks a batch that is not plain: a small one here, a large one on another thread.
async fn check_with_codec(
    shard: &Shard,
    records: Bytes,
    rules: Rules,
    now: Timestamp,
    turn: &mut Turn,
) -> Result<Checked, batch::Rejected> {
    let converted = batch::conversion_bytes(&records, &rules);
    let inflated = batch::inflated_bytes(&records, &rules, now);
    let bytes_max = if converted > 0 { CONVERTED_HERE_BYTES_MAX } else { INFLATED_HERE_BYTES_MAX };
    turn.share().await;
    if converted.max(inflated) <= bytes_max
        && let Some(checked) = batch::check_within(&records, &rules, now, bytes_max)
    {
        return checked;
    }
    let window = batch::window_bytes(&records) as u64;
    let _window = shard.connections.memory.windows.take(window).await;
    offload(move || batch::check(records, &rules, now)).await
}

/// Appends on the shard that owns the partition.
fn append(shard: &Shard, id: PartitionId, batch: Checked, wish: Wish) -> Appending {
    let partition = shard.replicas.get(id)?;
    // The topic may have become a mirror topic since the batch was checked.
    shard.view.settings(id.topic)?.check_writable()?;
    let appended = partition.append(batch, Origin::Client, wish.acks)?;
    shard.replicas.room.tell(shard.index, shard.store.has_room());
    // With acks=0, an error of the own disk still closes the connection.
    let acks = wish.acks.unwrap_or(Acks::Leader);
    let waits = partition.acknowledged(acks, appended.last_offset.plus(1), wish.until);
    Ok((appended, waits))
}

async fn commit_all(appended: Vec<(Place, Appending)>, until: Instant) -> Vec<(Place, Outcome)> {
    let mut outcomes = Vec::with_capacity(appended.len());
    for (place, one) in appended {
        let outcome = match one {
            Ok((appended, waits)) => commit(appended, waits, until).await,
            Err(refusal) => Err(refusal),
        };
        outcomes.push((place, outcome));
    }
    outcomes
}

async fn commit(appended: Appended, waits: Acknowledged, until: Instant) -> Outcome {
    match deadline(until, waits).await {
        Some(Some(Ok(()))) => Ok(appended),
        // The records may or may not be in the log. The client retries, and an idempotent producer's duplicates
        // are recognised.
        Some(Some(Err(why))) => Err(why.into()),
        Some(None) => Err(ErrorCode::KafkaStorageError.into()),
        None => Err(ErrorCode::RequestTimedOut.into()),
    }
}

fn unanswered(index: i32) -> PartitionProduceResponse {
    let mut answer = PartitionProduceResponse::default();
    answer.index = index;
    answer
}

fn fill(answer: &mut PartitionProduceResponse, outcome: &Outcome) {
    match outcome {
        Ok(appended) => {
            answer.base_offset = appended.base_offset.0;
            answer.log_append_time_ms = appended.log_append_time.map_or(-1, |time| time.0);
            answer.log_start_offset = appended.log_start.0;
        }
        Err(refusal) => {
            answer.error_code = refusal.code as i16;
            answer.base_offset = -1;
            answer.log_append_time_ms = -1;
            answer.log_start_offset = -1;
            answer.error_message = refusal.message.clone().map(string);
            for (index, text) in &refusal.record_errors {
                let mut error = BatchIndexAndErrorMessage::default();
                error.batch_index = *index;
                error.batch_index_error_message = text.clone().map(string);
                answer.record_errors.push(error);
            }
        }
    }
}
