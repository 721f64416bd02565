//! Fetch (key 1): returns records of the partitions that a consumer or a follower names, once there are enough.
//!
//! This file handles the protocol: names, sessions (KIP-227), and what a response leaves out. `fetch/mod.rs` reads and waits,
//! and `fetch_response.rs` encodes.

use super::call::{Answering, Call, Fetching};
use super::fetch_response::{Fetched, without_partitions};
use crate::connections::client::Client;
use crate::connections::replies::Pending;
use crate::fetch::{self, FetchLimits, Reads};
use crate::quotas::enforce;
use crate::shard::Shard;
use crate::stages::{Timed, Timeline};
use flowstone_base::session_room::PARTITION_BYTES;
use flowstone_replicas::fetch::empty_batches::{KAFKA_GO_VERSION, replace_if_without_records};
use flowstone_replicas::fetch::partition_read::ReadResult;
use flowstone_replicas::fetch::places::Outcome;
use flowstone_replicas::fetch::reader::{ANY_REPLICA, Reader, isolation};
use flowstone_replicas::fetch::session::{
    Asked, PartitionKey, Plan, Said, SessionError, Sessions, Wanted,
};
use flowstone_replicas::fetch::tiered::ConsumerId;
use flowstone_runtime::now;
use flowstone_types::{NodeId, Offset, TOPIC_NAME_BYTES_MAX, Uuid, millis};
use flowstone_wire::fetch::Few;
use flowstone_wire::messages::{FetchRequest, FetchResponse, TopicName};
use flowstone_wire::pipelining::{Acknowledgement, Pipelining};
use flowstone_wire::{ErrorCode, string};
use std::future::ready;
use tracing::warn;

pub use super::fetch_response::errors;

/// From this version on, there are fetch sessions.
const SESSIONS_SINCE_VERSION: i16 = 7;
/// From this version on, consumers may read from followers (KIP-392).
const FOLLOWERS_ANSWER_SINCE_VERSION: i16 = 11;
/// The partitions of a fetch may take this much memory without counting in a pool.
const OWN_BYTES_MAX: u64 = 8 << 10;

/// Handles a request.
pub fn serve<'a>(request: FetchRequest, call: Call<'a>, fetching: Fetching<'a>) -> Answering<'a> {
    Box::pin(answer(request, call, fetching))
}

pub(super) async fn answer(
    request: FetchRequest,
    call: Call<'_>,
    Fetching { sessions, waiting, .. }: Fetching<'_>,
) -> Pending {
    let Call { shard, client, permissions, began, .. } = call;
    let call = Call { began: client.arrived(began), ..call };
    let is_follower = follower(&request).is_some();
    let mut plan = match plan(shard, client, sessions, &request) {
        Ok(plan) => plan,
        Err(code) => {
            let response = FetchResponse::default().with_error_code(code as i16);
            return without_partitions(call, is_follower, response);
        }
    };
    let is_session = plan.session_id != 0;
    let unanswered =
        acknowledgement(&request).filter(|_| is_session).map(|it| acknowledge(&mut plan, it));
    let acknowledges = unanswered.is_some();
    let limits = limits(shard, client, &plan, &request, unanswered);
    let isolation = limits.reader.isolation();
    // The request keeps its frame in memory, and a fetch at the log's end may wait long.
    drop(request);
    let read = fetch::read(shard, client, permissions, waiting, plan.places, limits).await;
    let Some(Reads { results: mut reads, memory, has_waited, waited_nanos, awaited }) = read else {
        return without_partitions(call, is_follower, FetchResponse::default());
    };
    let timeline =
        Timeline::of_fetch(shard.index, client.queued_nanos, began, waited_nanos, &reads, awaited);
    let partition = |(_, at)| Some(plan.places.at(at).found().ok()?.id);
    shard.stages.note_ready(Timed::fetch(is_follower), &timeline, partition);
    let bytes = reads.iter().flatten().map(|read| read.bytes).sum();
    if !is_follower {
        client.transfers(bytes);
    }
    if !is_follower && !enforce::admit_fetch(shard, client, || bytes) {
        Box::pin(fetch::take_back(shard, plan.places, &reads, 0)).await;
        plan.places.unanswered(is_session);
        // The client is over its quota. As in Kafka, it gets no partitions, and no new session.
        let session_id = if plan.incremental { plan.session_id } else { 0 };
        let response = FetchResponse::default().with_session_id(session_id);
        return without_partitions(call, is_follower, response);
    }
    if !is_follower && client.version <= KAFKA_GO_VERSION {
        for (place, read) in plan.places.due().zip(&mut reads) {
            if let Ok(read) = read {
                let from = Offset(place.wanted.offset);
                replace_if_without_records(&mut read.parts, from, client.version);
            }
        }
    }
    let pipelining = acknowledges.then_some(Pipelining { has_waited });
    let told = with_news(&mut plan, &reads);
    let response = Fetched {
        session_id: plan.session_id,
        is_follower,
        isolation,
        pipelining,
        places: plan.places,
        reads: &mut reads,
        told: &told,
    };
    let reply = response.encode(call, memory);
    plan.places.answered(reads.iter().map(|read| outcome(read, acknowledges)), is_session);
    Box::pin(ready(reply))
}

/// Applies the request to the connection's session.
fn plan<'a>(
    shard: &Shard,
    client: &Client,
    sessions: &'a mut Sessions<PartitionKey>,
    request: &FetchRequest,
) -> Result<Plan<'a, PartitionKey>, ErrorCode> {
    let sessionless = client.version < SESSIONS_SINCE_VERSION;
    let asked = Asked {
        id: request.session_id,
        epoch: if sessionless { -1 } else { request.session_epoch },
        is_follower: follower(request).is_some(),
        has_long_name: request.topics.iter().any(|it| it.topic.len() > TOPIC_NAME_BYTES_MAX),
    };
    let new_id = shard.replicas.session_ids.next();
    sessions.plan(asked, wanted(request), &forgotten(request), new_id).map_err(|why| match why {
        SessionError::IdNotFound => ErrorCode::FetchSessionIdNotFound,
        SessionError::InvalidEpoch => ErrorCode::InvalidFetchSessionEpoch,
        SessionError::TooManyUnacknowledged => {
            let follower = follower(request).map(|node| node.0);
            shard.replicas.work.lines.line(|left_out| {
                warn!(follower, left_out, "a follower has acknowledged too few responses, so its fetch session ends and it opens a new one. Check its disks");
            });
            ErrorCode::FetchSessionIdNotFound
        }
    })
}

/// Applies a follower's acknowledgement to its session. Returns how many of its earlier fetches had
/// no response when it sent this one.
fn acknowledge(plan: &mut Plan<'_, PartitionKey>, acknowledgement: Acknowledgement) -> u8 {
    let Acknowledgement { unanswered, unflushed, ahead } = acknowledgement;
    let ahead = ahead
        .into_iter()
        .map(|(id, durable)| (key(&TopicName::default(), id.topic, id.index), durable.0));
    plan.acknowledge(unflushed, ahead);
    unanswered
}

/// `unanswered` is `None` unless the request is from a follower that acknowledges responses.
fn limits(
    shard: &Shard,
    client: &Client,
    plan: &Plan<'_, PartitionKey>,
    request: &FetchRequest,
    unanswered: Option<u8>,
) -> FetchLimits {
    let only_reports = unanswered.is_some_and(|count| plan.places.had_records_in_last(count));
    let reader = match follower(request) {
        Some(node) => Reader::Follower {
            node,
            broker_epoch: request.replica_state.replica_epoch,
            is_new: true,
            acknowledges: unanswered.is_some(),
            unanswered: unanswered.unwrap_or(0),
            only_reports,
        },
        None => consumer(shard, client, request),
    };
    let quota = if reader.is_follower() { usize::MAX } else { client.limits.fetch_bytes_max() };
    let max_wait = millis(request.max_wait_ms);
    FetchLimits {
        min_bytes: if only_reports { 0 } else { request.min_bytes.max(0) as usize },
        until: now().after(max_wait),
        has_many_partitions: partition_memory(request) > 0,
        max_bytes: (request.max_bytes.max(0) as usize)
            .min(shard.node.config.settings.fetch_bytes_max as usize)
            .min(quota),
        reader,
        is_session: plan.session_id != 0,
    }
}

/// The pool memory that the partition list of a request must hold until the request is answered. It
/// is 0 for a short list, and for an incremental fetch, whose session counts the partitions. It is
/// also 0 for followers, which are few and must not wait for memory.
pub fn partition_memory(request: &FetchRequest) -> u64 {
    if request.session_epoch > 0 || follower(request).is_some() {
        return 0;
    }
    let topics = request.topics.iter();
    let bytes =
        topics.map(|it| it.topic.len() as u64 + it.partitions.len() as u64 * PARTITION_BYTES).sum();
    if bytes > OWN_BYTES_MAX { bytes } else { 0 }
}

/// The follower that has sent a request. `None` if it is from a consumer.
pub fn follower(request: &FetchRequest) -> Option<NodeId> {
    // From version 15 on, the id is in `replica_state`.
    let id = request.replica_id.0.max(request.replica_state.replica_id.0);
    (id >= 0).then_some(NodeId(id))
}

/// The follower's acknowledgement of the earlier responses. `None` unless the request is from a
/// follower that pipelines its fetches.
pub fn acknowledgement(request: &FetchRequest) -> Option<Acknowledgement> {
    follower(request)?;
    Acknowledgement::of(&request.unknown_tags)
}

fn consumer(shard: &Shard, client: &Client, request: &FetchRequest) -> Reader {
    let is_near_offered =
        !request.rack_id.is_empty() && shard.view.config().settings.reads_from_near_replicas();
    Reader::Consumer {
        id: ConsumerId::Connection(client.connection.0),
        isolation: isolation(request.isolation_level),
        // The rack is copied, because a slice would keep the request's frame in memory.
        rack: (client.version >= FOLLOWERS_ANSWER_SINCE_VERSION).then(|| string(&*request.rack_id)),
        racks: is_near_offered.then(|| shard.view.image()),
        is_repair: request.replica_id.0 == ANY_REPLICA.0,
    }
}

fn wanted(request: &FetchRequest) -> impl Iterator<Item = Wanted<PartitionKey>> {
    request.topics.iter().flat_map(|topic| {
        let name = own(&topic.topic);
        let id = topic.topic_id;
        topic.partitions.iter().map(move |partition| Wanted {
            key: key(&name, id, partition.partition),
            offset: partition.fetch_offset,
            durable: partition.fetch_offset,
            max_bytes: partition.partition_max_bytes,
            current_leader_epoch: partition.current_leader_epoch,
            last_fetched_epoch: partition.last_fetched_epoch,
            log_start: partition.log_start_offset,
            high_watermark: partition.high_watermark,
        })
    })
}

/// Copies a topic name. A slice would keep the request's frame in memory as long as the session lives.
fn own(name: &TopicName) -> TopicName {
    if name.is_empty() { TopicName::default() } else { TopicName(string(&***name)) }
}

fn forgotten(request: &FetchRequest) -> Vec<PartitionKey> {
    let topics = request.forgotten_topics_data.iter();
    topics
        .flat_map(|topic| {
            topic.partitions.iter().map(|index| key(&topic.topic, topic.topic_id, *index))
        })
        .collect()
}

fn key(topic: &TopicName, topic_id: Uuid, index: i32) -> PartitionKey {
    PartitionKey { topic: topic.clone(), topic_id, index }
}

/// `acknowledges` says that the response is for a follower that acknowledges responses.
fn outcome(read: &ReadResult, acknowledges: bool) -> Outcome {
    match read {
        Ok(read) if read.is_moved => Outcome::Refused,
        Ok(read) if read.bytes > 0 && acknowledges => {
            Outcome::Sent { end: read.next.0, rests: read.is_at_rest }
        }
        Ok(read) if read.bytes > 0 && read.is_at_rest => Outcome::RestsAt(read.next.0),
        Ok(read) if read.is_at_rest => Outcome::Rests,
        Ok(read) if read.awaits_store => Outcome::AwaitsStore,
        Ok(read) if read.is_left_out() => Outcome::LeftOut,
        Ok(_) => Outcome::GoesOn,
        Err(_) => Outcome::Refused,
    }
}

/// The partitions to include in the response: all of them in a full response, and only those with
/// records, errors or changed offsets in an incremental one.
fn with_news(plan: &mut Plan<'_, PartitionKey>, reads: &[ReadResult]) -> Few<usize> {
    let mut told = Few::with_capacity(reads.len());
    for (at, read) in reads.iter().enumerate() {
        let (said, is_always_told) = match read {
            Ok(read) => (
                read.said(),
                read.is_moved
                    || !read.parts.is_empty()
                    || read.diverging.is_some()
                    || read.elsewhere.is_some(),
            ),
            Err(_) => (Said { high_watermark: -1, log_start: -1 }, true),
        };
        if plan.places.at_mut(at).says(said) || is_always_told || !plan.incremental {
            told.push(at);
        }
    }
    told
}
