//! Produce (key 0): appends one batch for each partition, and answers once they are committed.
//!
//! There are two steps, so that the next request of a connection does not wait for this one's flush.
//! `Begun::begin` checks and appends, in the order of the requests. `Begun::answer` waits for the commits.
//!
//! The futures of rare waits are boxed. Otherwise every request would allocate and copy their memory.

use super::call::{Answering, Call, pin_in_place};
use super::produce_checks::{check, check_with_codec};
use super::produce_errors::counted;
use super::{produce_mirror, produce_moved, produce_paused, produce_room, produce_tiered};
use crate::connections::client::Client;
use crate::connections::replies::{Pending, Reply};
use crate::connections::shares::Share;
use crate::quotas::enforce;
use crate::services::Writer;
use crate::shard::Shard;
use crate::stages::{Position, Stage, Timed, Timeline};
use crate::time_slice::TimeSlice;
use crate::verification::{Unverified, verify};
use bytes::Bytes;
use flowstone_base::refusal::Refusal;
use flowstone_batch::{Checked, Origin};
use flowstone_partition::Acks;
use flowstone_quotas::Kind;
use flowstone_replicas::causes::Cause;
use flowstone_replicas::partition::{Acknowledged, CommitWait, Partition};
use flowstone_runtime::{deadline, now, wall_clock};
use flowstone_security::permissions::Permissions;
use flowstone_store::Appended;
use flowstone_transactions::{Producer, Version};
use flowstone_types::{AclOperation, AclResource, Instant, PartitionId, millis};
use flowstone_wire::fetch::Few;
use flowstone_wire::messages::produce_request::TopicProduceData;
use flowstone_wire::messages::produce_response::{
    BatchIndexAndErrorMessage, PartitionProduceResponse, TopicProduceResponse,
};
use flowstone_wire::messages::{ProduceRequest, ProduceResponse};
use flowstone_wire::{ErrorCode, string, topic_name};
use std::collections::BTreeMap;
use std::mem::take;
use std::rc::Rc;
use std::time::Duration;
use std::vec::Drain;

/// From this version on, a broker that does not lead a partition names the leader (KIP-951).
const LEADER_HINTS_SINCE_VERSION: i16 = 10;
/// From this version on, a client knows TRANSACTION_ABORTABLE.
const ABORTABLE_SINCE_VERSION: i16 = 11;
/// From this version on, the leader adds its partition to the producer's transaction (KIP-890).
const ADDS_PARTITIONS_SINCE_VERSION: i16 = 12;

/// A commit gets at least this long, whatever timeout the request has. Kafka's timeout limits the wait for
/// other replicas, not for the broker's own disk. So clients send 0 and still expect an acknowledgement.
const COMMIT_TIMEOUT_MIN: Duration = Duration::from_secs(1);

/// Once recompression has enlarged a request's batches by this much, they are appended before the
/// rest is checked. No memory pool counts that growth.
const GROWTH_BYTES_MAX: usize = 256 << 10;

/// A request whose batches were appended or refused.
struct Begun {
    response: ProduceResponse,
    acking: Acking,
    /// Batches appended on this shard, with their positions in the response.
    local: Vec<(Position, Appended, Acknowledged)>,
    /// The outcomes from other shards.
    remote: Vec<crate::shard_mail::Answer<Outcomes>>,
    /// When the wait for the commits ends.
    until: Instant,
    /// The client's listener. The response names other leaders by their addresses on this listener
    /// (KIP-951). `None` if the client's version has no such hints.
    hints: Option<&'static str>,
    timeline: Timeline,
}

/// What the producer waits for.
#[derive(Clone, Copy)]
struct Acking {
    acks: Option<Acks>,
    /// When the wait for other replicas ends.
    until: Instant,
}

type Outcome = Result<Appended, Refusal>;

/// The result of an append: the data for the answer, and what to wait for.
type Appending = Result<(Appended, Acknowledged), Refusal>;

/// The batch of a request that was acknowledged last, with the shard that owns its partition. Its
/// wait explains a slow request.
#[derive(Clone, Copy, Default)]
struct LastBatch(Option<(usize, Position, CommitWait)>);

impl LastBatch {
    #[inline]
    fn note(&mut self, owner: usize, position: Position, wait: CommitWait) {
        if self.0.is_none_or(|(.., last)| (wait.ended, wait.durable) > (last.ended, last.durable)) {
            self.0 = Some((owner, position, wait));
        }
    }
}

/// The outcomes of the batches of one shard.
type Outcomes = (Vec<(Position, Outcome)>, LastBatch);

/// One batch on its way to the shard that owns its partition.
struct BatchToAppend {
    position: Position,
    id: PartitionId,
    /// The shard that owns the partition. It is looked up just before the batch is sent, because
    /// partitions move.
    owner: usize,
    batch: Checked,
}

impl BatchToAppend {
    fn is_transactional(&self) -> bool {
        self.batch.header.attributes.is_transactional()
    }

    fn has_moved(&self, shard: &Shard) -> bool {
        shard.owners.is_held(self.id) || shard.owners.of(self.id) != self.owner
    }

    fn producer(&self) -> Producer {
        Producer { id: self.batch.header.producer_id, epoch: self.batch.header.producer_epoch }
    }
}

/// Appends on the shard that owns the partitions. Refuses the batches of the partitions in
/// `hanging`, whose disks hang.
///
/// All partitions are looked up before the first append. Their state is seldom in the processor's
/// cache, and in this way the cache misses overlap.
fn append_entries(
    owner: &Shard,
    entries: Drain<'_, BatchToAppend>,
    acking: Acking,
    hanging: &[PartitionId],
    mut appended: impl FnMut(Position, Appending),
) {
    let has_several = entries.len() > 1;
    let look_up = |entry: &BatchToAppend| {
        let partition = owner.replicas.find(entry.id)?;
        if has_several {
            partition.prefetch();
        }
        Some(partition)
    };
    let partitions: Few<_> = entries.as_slice().iter().map(look_up).collect();
    for (BatchToAppend { position, id, batch, .. }, found) in entries.zip(partitions) {
        let appending = match found.map_or_else(|| owner.replicas.get(id), Ok) {
            Ok(partition) if hanging.contains(&id) => {
                partition.note_refusal(&batch.header);
                Err(disk_hangs())
            }
            Ok(partition) => append(owner, &partition, batch, acking),
            Err(refusal) => Err(refusal),
        };
        appended(position, appending);
    }
}

/// Handles a request.
pub fn serve(request: ProduceRequest, call: Call<'_>) -> Answering<'_> {
    Box::pin(answer(request, call))
}

pub(super) async fn answer(request: ProduceRequest, call: Call<'_>) -> Pending {
    if produce_mirror::is_of_mirror(&request) {
        return Box::pin(produce_mirror::serve(request, call)).await;
    }
    let Call { shard, client, reply_to, began, .. } = call;
    let acks = request.acks;
    if acks == 0 {
        client.sends_acks_0.get_or_init(|| shard.node.status.acks_0_producers.clone());
    }
    let mut begun = Begun::new(call, &request);
    begun.begin(call, request).await;
    // As in Kafka, a produce with `acks=0` is exempt from the request time quota.
    let kinds = if acks == 0 { &[Kind::Produce][..] } else { &[Kind::Produce, Kind::Request] };
    let throttle_ms = enforce::charge(shard, client, kinds, || client.limits.request_bytes);
    client.produced_at.set(Some(began));
    shard.node.status.record_flow.note(began);
    shard.connections.produced.update(|it| it + client.limits.request_bytes as u64);
    let last_refusal = client.last_refusal.clone();
    let shard = Rc::clone(shard);
    let arrived = client.arrived(began);
    pin_in_place(move || async move {
        begun.answer(&shard, began).await;
        let response = begun.response.with_throttle_time_ms(throttle_ms);
        if acks == 0 {
            let failed = failure(&response);
            counted(response).count(&shard, reply_to, arrived);
            return failed.map_or(Reply::Nothing, Reply::HangUp);
        }
        let response = counted(response);
        response.note_refusal(&last_refusal);
        response.encode(&shard, reply_to, arrived)
    })
}

/// Verifies the transactional batches of a request. `entries` must have at least one. Returns those that are refused.
async fn unverified(
    shard: &Rc<Shard>,
    client: &Client,
    transactional_id: &str,
    entries: &[BatchToAppend],
) -> BTreeMap<Position, Refusal> {
    let entries: Vec<&BatchToAppend> = entries.iter().filter(|it| it.is_transactional()).collect();
    let all = |code: ErrorCode| entries.iter().map(|entry| (entry.position, code.into())).collect();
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
        // NOT_ENOUGH_REPLICAS is used because every producer retries after that error.
        Unverified::Later(code) => Refusal::new(
            ErrorCode::NotEnoughReplicas,
            format!("the transaction coordinator has not verified this write: {}", code.name()),
        ),
    };
    let results = entries.iter().zip(verify(shard, Share::Produce, &writer, &writes).await);
    results.filter_map(|(entry, result)| Some((entry.position, refusal(result.err()?)))).collect()
}

/// Appends a batch that this node has made itself, and waits for all in-sync replicas. It needs no permission.
pub async fn append_own(
    shard: &Rc<Shard>,
    id: PartitionId,
    records: Bytes,
    time: Duration,
) -> Result<(), Refusal> {
    let rules = shard.view.settings(id.topic)?.rules(true);
    let batch =
        check_with_codec(shard, records, rules, wall_clock(), &mut TimeSlice::default()).await?;
    let room = produce_room::wait(shard, shard.owners.of(id), std::iter::once(id), None).await;
    if !room.hanging.is_empty() {
        return Err(disk_hangs());
    }
    let until = now().after(time);
    let work = move |owner: &Rc<Shard>| {
        let acking = Acking { acks: Some(Acks::All), until };
        let appending = owner.replicas.get(id).and_then(|it| append(owner, &it, batch, acking));
        async move {
            let (appended, mut waits) = appending?;
            commit(appended, &mut waits, until).await.map(drop)
        }
    };
    shard.owners.settled(std::iter::once(id)).await;
    shard.call(shard.owners.of(id), work).await
}

impl Begun {
    fn new(Call { shard, client, began, .. }: Call<'_>, request: &ProduceRequest) -> Self {
        let timeout = millis(request.timeout_ms);
        let acks = match request.acks {
            0 => None,
            1 => Some(Acks::Leader),
            _ => Some(Acks::All),
        };
        Self {
            response: ProduceResponse::default(),
            acking: Acking { acks, until: began.after(timeout) },
            local: Vec::new(),
            remote: Vec::new(),
            until: began.after(timeout.max(COMMIT_TIMEOUT_MIN)),
            hints: (client.version >= LEADER_HINTS_SINCE_VERSION).then_some(client.listener),
            timeline: Timeline::new(shard.index, client.queued_nanos, began),
        }
    }

    /// Checks and appends the batches. The next request of the connection is not read before this returns, so batches keep their order.
    async fn begin(&mut self, call: Call<'_>, request: ProduceRequest) {
        let refused = refuse_whole(call.permissions, &request);
        let transactional_id = request.transactional_id.as_ref().map_or("", |id| id);
        let entries = self.check_all(call, transactional_id, request.topic_data, refused).await;
        self.submit(call, transactional_id, entries).await;
    }

    /// Adds a response entry for each partition, and checks each batch. Returns the batches that
    /// are still to be appended. If `refused` is set, every batch gets that error.
    async fn check_all(
        &mut self,
        call: Call<'_>,
        transactional_id: &str,
        topics: Vec<TopicProduceData>,
        refused: Option<Refusal>,
    ) -> Vec<BatchToAppend> {
        let Call { shard, client, permissions, .. } = call;
        let count = topics.iter().map(|topic| topic.partition_data.len()).sum();
        let mut entries = Vec::with_capacity(count);
        let mut slice = TimeSlice::default();
        let mut growth = 0;
        self.response.responses.reserve_exact(topics.len());
        for (topic_at, topic) in topics.into_iter().enumerate() {
            self.response.responses.push(unanswered(&topic));
            for (at, data) in topic.partition_data.into_iter().enumerate() {
                let position = (topic_at, at);
                let permitted = match &refused {
                    Some(refusal) => Err(refusal.clone()),
                    None => permissions.partition_to_write(&topic.name, topic.topic_id, data.index),
                };
                let records = data.records.unwrap_or_default();
                let received = records.len();
                match permitted {
                    Ok(id) => match check(shard, client, id, records, &mut slice).await {
                        Ok(batch) => {
                            growth += batch.header.total_len().saturating_sub(received);
                            entries.push(BatchToAppend { position, id, owner: shard.index, batch });
                        }
                        Err(refusal) => self.fill(position, &Err(refusal)),
                    },
                    Err(refusal) => self.fill(position, &Err(refusal)),
                }
                if growth >= GROWTH_BYTES_MAX {
                    growth = 0;
                    Box::pin(self.submit(call, transactional_id, take(&mut entries))).await;
                }
            }
        }
        entries
    }

    /// Appends checked batches. Before that, it waits in each of these cases, in this order:
    /// - the broker was paused, and has yet to hear from a follower or the controller;
    /// - the log of a new partition is still being opened;
    /// - the transaction coordinator has yet to verify a transactional batch;
    /// - the partition is moving to another shard;
    /// - the leader is comparing its log with tiered storage. Only `acks=0` waits for that;
    /// - too many bytes already wait for the disk;
    /// - the mailbox of the partition's shard is full.
    async fn submit(
        &mut self,
        call: Call<'_>,
        transactional_id: &str,
        mut entries: Vec<BatchToAppend>,
    ) {
        let Call { shard, client, .. } = call;
        self.timeline.waited(Stage::Local, Cause::Checks, None);
        if shard.node.status.pause.is_suspected(call.began) {
            Box::pin(produce_paused::wait(shard, entries.iter().map(|entry| entry.id))).await;
            self.timeline.waited(Stage::Local, Cause::Shard(shard.index as u16), None);
            self.until = self.until.max(now().after(COMMIT_TIMEOUT_MIN));
        }
        if shard.new_logs.has_any() {
            Box::pin(shard.wait_for_new_logs(entries.iter().map(|entry| entry.id), true)).await;
            self.timeline.waited(Stage::Local, Cause::NewLog, None);
            self.until = self.until.max(now().after(COMMIT_TIMEOUT_MIN));
        }
        if entries.iter().any(BatchToAppend::is_transactional) {
            let refused = Box::pin(unverified(shard, client, transactional_id, &entries)).await;
            self.timeline.waited(Stage::Local, Cause::Transaction, None);
            entries.retain(|entry| !refused.contains_key(&entry.position));
            for (position, refusal) in refused {
                self.fill(position, &Err(refusal));
            }
        }
        self.append_all(shard, client, entries).await;
    }

    /// Appends the batches, one owning shard after the other. A partition may move to another shard
    /// during any wait, so the owners are looked up again after each wait.
    async fn append_all(
        &mut self,
        shard: &Rc<Shard>,
        client: &Client,
        mut entries: Vec<BatchToAppend>,
    ) {
        let mut routed_in = None;
        while !entries.is_empty() {
            if routed_in != Some(shard.owners.generation()) {
                if shard.owners.holds_any() {
                    Box::pin(shard.owners.settled(entries.iter().map(|it| it.id))).await;
                    self.timeline.waited(Stage::Local, Cause::Move, None);
                }
                routed_in = Some(shard.owners.generation());
                sort_by_owner(shard, &mut entries);
            }
            let owner = entries[0].owner;
            client.touches(owner);
            let count = entries.partition_point(|entry| entry.owner == owner);
            if self.acking.acks.is_none() && produce_tiered::is_needed(shard) {
                let of_owner = &entries[..count];
                let ids = of_owner.iter().map(|entry| entry.id).collect();
                Box::pin(produce_tiered::wait(shard, owner, ids)).await;
                self.timeline.waited(Stage::Local, Cause::TieredStorage, None);
                if of_owner.iter().any(|entry| entry.has_moved(shard)) {
                    continue;
                }
            }
            let mut hanging = Vec::new();
            if !produce_room::is_at(shard, owner) {
                let of_owner = &entries[..count];
                let ids = of_owner.iter().map(|entry| entry.id);
                // A produce that waits for a stalled disk may be refused early, to free its memory
                // for other requests. That excludes `acks=0`, because such a producer would not
                // retry.
                let share = self.acking.acks.and(Some(Share::Produce));
                let room = Box::pin(produce_room::wait(shard, owner, ids, share)).await;
                if let Some((id, dir)) = room.last {
                    let position = of_owner.iter().find(|it| it.id == id).map(|it| it.position);
                    self.timeline.waited(Stage::Local, Cause::Write(dir as u16), position);
                }
                hanging = room.hanging;
                if of_owner.iter().any(|entry| entry.has_moved(shard)) {
                    continue;
                }
            }
            let of_owner = entries.drain(..count);
            if owner == shard.index {
                self.append_here(shard, of_owner, &hanging);
            } else {
                Box::pin(self.append_at(shard, owner, of_owner.collect(), hanging)).await;
            }
        }
    }

    /// Appends batches whose partitions this shard owns. Refuses those of the partitions in
    /// `hanging`.
    fn append_here(
        &mut self,
        shard: &Shard,
        entries: Drain<'_, BatchToAppend>,
        hanging: &[PartitionId],
    ) {
        self.local.reserve_exact(entries.len());
        append_entries(
            shard,
            entries,
            self.acking,
            hanging,
            |position, appending| match appending {
                Ok((appended, waits)) => self.local.push((position, appended, waits)),
                Err(refusal) => self.fill(position, &Err(refusal)),
            },
        );
    }

    /// Sends batches to the shard `owner`, which appends them. Returns once they are in its
    /// mailbox.
    async fn append_at(
        &mut self,
        shard: &Shard,
        owner: usize,
        mut entries: Vec<BatchToAppend>,
        hanging: Vec<PartitionId>,
    ) {
        let Self { acking, until, .. } = *self;
        let work = move |owner: &Rc<Shard>| {
            let mut appended = Vec::with_capacity(entries.len());
            let note = |position, appending| appended.push((position, appending));
            append_entries(owner, entries.drain(..), acking, &hanging, note);
            commit_all(owner.index, appended, until)
        };
        self.remote.push(shard.post(owner, work).await);
    }

    /// Waits until all appended batches are committed, or the request's time is over.
    async fn answer(&mut self, shard: &Rc<Shard>, began: Instant) {
        let mut last = LastBatch::default();
        for (position, appended, mut waits) in take(&mut self.local) {
            let outcome = commit(appended, &mut waits, self.until).await;
            last.note(shard.index, position, waits.wait());
            self.fill(position, &outcome);
        }
        for answer in take(&mut self.remote) {
            let (outcomes, of_owner) = answer.get().await;
            if let Some((owner, position, wait)) = of_owner.0 {
                last.note(owner, position, wait);
            }
            for (position, outcome) in outcomes {
                self.fill(position, &outcome);
            }
        }
        if let Some((owner, position, wait)) = last.0 {
            self.timeline.committed(owner, position, wait);
        }
        self.timeline.waited(Stage::ResponseQueue, Cause::EarlierRequests, None);
        if produce_moved::has_moved(&self.response) {
            Box::pin(produce_moved::await_hand_overs(shard, &self.response, began)).await;
            self.timeline.waited(Stage::Remote, Cause::Move, None);
            if let Some(listener) = self.hints {
                produce_moved::tell_leaders(shard, listener, &mut self.response);
            }
        }
        shard.stages.note_ready(Timed::Produce, &self.timeline, |(topic, at)| {
            let topic = &self.response.responses[topic];
            shard
                .view
                .resolve(&topic.name, topic.topic_id, topic.partition_responses[at].index)
                .ok()
        });
    }

    fn fill(&mut self, (topic, partition): Position, outcome: &Outcome) {
        fill(&mut self.response.responses[topic].partition_responses[partition], outcome);
    }
}

/// Looks up the owner of each batch. The batches of a partition keep their order.
fn sort_by_owner(shard: &Shard, entries: &mut [BatchToAppend]) {
    for entry in &mut *entries {
        entry.owner = shard.owners.of(entry.id);
    }
    entries.sort_by_key(|entry| entry.owner);
}

/// The error of a request with `acks=0`, if it has one. Closing the connection is the only way to
/// tell the client.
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
    // An empty transactional id names no transaction. Kafka accepts such a request too.
    let transaction = &**request.transactional_id.as_ref().filter(|id| !id.is_empty())?;
    permissions.check(AclOperation::Write, AclResource::TransactionalId, transaction).err()
}

/// Appends on the shard that owns the partition.
fn append(shard: &Shard, partition: &Partition, batch: Checked, acking: Acking) -> Appending {
    // The topic may have become a mirror topic since the batch was checked.
    shard.view.settings(partition.id.topic)?.check_writable()?;
    let appended = partition.append(batch, Origin::Client, acking.acks)?;
    shard.replicas.room.tell(shard.index, shard.store.has_room());
    // With acks=0, the batch is still awaited, so that an error of this broker's disk closes the
    // connection.
    let acks = acking.acks.unwrap_or(Acks::Leader);
    let waits = partition.acknowledged(acks, appended.last_offset.plus(1), acking.until);
    Ok((appended, waits))
}

async fn commit_all(
    owner: usize,
    appended: Vec<(Position, Appending)>,
    until: Instant,
) -> Outcomes {
    let mut outcomes = Vec::with_capacity(appended.len());
    let mut last = LastBatch::default();
    for (position, one) in appended {
        let outcome = match one {
            Ok((appended, mut waits)) => {
                let outcome = commit(appended, &mut waits, until).await;
                last.note(owner, position, waits.wait());
                outcome
            }
            Err(refusal) => Err(refusal),
        };
        outcomes.push((position, outcome));
    }
    (outcomes, last)
}

async fn commit(appended: Appended, waits: &mut Acknowledged, until: Instant) -> Outcome {
    match deadline(until, waits).await {
        Some(Some(Ok(()))) => Ok(appended),
        // The records may or may not be in the log. The client retries, and an idempotent producer's duplicates
        // are recognised.
        Some(Some(Err(why))) => Err(why.into()),
        Some(None) => Err(ErrorCode::KafkaStorageError.into()),
        None => Err(ErrorCode::RequestTimedOut.into()),
    }
}

/// The error if the partition's disk has accepted no write for a while.
fn disk_hangs() -> Refusal {
    Refusal::new(ErrorCode::RequestTimedOut, "the disk of this partition is not responding")
}

/// The response for a topic, before the outcomes of its partitions are known.
fn unanswered(topic: &TopicProduceData) -> TopicProduceResponse {
    let mut answer = TopicProduceResponse::default();
    // Copy the name. `topic.name` is a slice of the request's frame, and would keep all its records
    // in memory until the followers have them.
    if !topic.name.is_empty() {
        answer.name = topic_name(&topic.name);
    }
    answer.topic_id = topic.topic_id;
    let partitions = topic.partition_data.iter();
    answer.partition_responses =
        partitions.map(|data| PartitionProduceResponse::default().with_index(data.index)).collect();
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
