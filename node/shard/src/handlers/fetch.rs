//! Fetch (key 1): returns records of the partitions that a consumer or a follower names, once there are enough.
//!
//! This file handles the protocol: names, sessions (KIP-227), and what a response leaves
//! out. `fetch/mod.rs` reads and waits.

use super::call::{Answering, Call, Fetching, Response, without_successes};
use crate::connections::client::Client;
use crate::connections::replies::{Pending, Reply};
use crate::fetch::{self, FetchLimits, Reads};
use crate::leader_hints::LeaderHints;
use crate::quotas::enforce;
use crate::shard::Shard;
use bytes::Bytes;
use flowstone_base::budget::Held;
use flowstone_base::session_room::PARTITION_BYTES;
use flowstone_partition::Isolation;
use flowstone_quotas::Kind;
use flowstone_replicas::fetch::empty_batches::{KAFKA_GO_VERSION, replace_if_without_records};
use flowstone_replicas::fetch::partition_read::ReadResult;
use flowstone_replicas::fetch::places::Outcome;
use flowstone_replicas::fetch::reader::{Reader, isolation};
use flowstone_replicas::fetch::session::{
    Asked, PartitionKey, Plan, Said, SessionError, Sessions, Wanted,
};
use flowstone_replicas::fetch::tiered::ConsumerId;
use flowstone_replicas::wakes::FetchWait;
use flowstone_runtime::{now, wall_clock};
use flowstone_security::permissions::Permissions;
use flowstone_types::{NodeId, Offset, PartitionId, TOPIC_NAME_BYTES_MAX, Uuid};
use flowstone_wire::messages::fetch_response::{
    AbortedTransaction, EpochEndOffset, FetchableTopicResponse, LeaderIdAndEpoch, NodeEndpoint,
    PartitionData,
};
use flowstone_wire::messages::{BrokerId, FetchRequest, FetchResponse, ProducerId, TopicName};
use flowstone_wire::pipelining::{LogEnd, Pipelining, Unanswered};
use flowstone_wire::{ErrorCode, string};
use std::future::ready;
use std::iter::once;
use std::rc::Rc;
use std::time::Duration;

/// From this version on, there are fetch sessions.
const SESSIONS_SINCE_VERSION: i16 = 7;
/// From this version on, consumers may read from followers (KIP-392).
const FOLLOWERS_ANSWER_SINCE_VERSION: i16 = 11;
/// From this version on, a broker that does not lead a partition tells who does (KIP-951).
const LEADER_HINTS_SINCE_VERSION: i16 = 16;
/// So much memory for the partitions of a fetch is part of what each connection has.
const OWN_BYTES_MAX: u64 = 8 << 10;

/// A response and its records, as slices of the log.
#[derive(Default)]
struct Fetched {
    /// The response without its records.
    response: FetchResponse,
    /// The records of each partition, in the order of the response.
    records: Vec<Vec<Bytes>>,
}

/// Handles a request.
pub fn serve<'a>(request: FetchRequest, call: Call<'a>, fetching: Fetching<'a>) -> Answering<'a> {
    Box::pin(answer(request, call, fetching))
}

pub(super) async fn answer(
    request: FetchRequest,
    call: Call<'_>,
    fetching: Fetching<'_>,
) -> Pending {
    let Call { shard, client, permissions, reply_to, began } = call;
    let Fetching { sessions, waiting, .. } = fetching;
    let is_from_follower = follower(&request).is_some();
    let (Fetched { mut response, records }, memory) =
        handle(shard, client, permissions, sessions, waiting, request).await;
    if !is_from_follower {
        response.throttle_time_ms = enforce::charge(shard, client, &[Kind::Request], || 0);
        count_use(shard, client, &response, &records);
    }
    let response = counted(response);
    response.note_refusal(&client.last_refusal);
    let reply = response.encode_fetch(shard, reply_to, is_from_follower, records, began);
    let reply = match (reply, memory) {
        (Reply::Parts(parts), Some(memory)) => Reply::Fetched(parts, memory),
        (reply, _) => reply,
    };
    Box::pin(ready(reply))
}

/// All error codes in a response.
pub fn errors(response: &FetchResponse) -> impl Iterator<Item = i16> {
    let partitions = response.responses.iter().flat_map(|topic| &topic.partitions);
    once(response.error_code).chain(partitions.map(|partition| partition.error_code))
}

fn counted(response: FetchResponse) -> Response {
    Response::new(response, |response| without_successes(&mut errors(response)))
}

/// Notes the consumer as a user of each topic that it could read.
fn count_use(shard: &Shard, client: &Client, response: &FetchResponse, records: &[Vec<Bytes>]) {
    let mut records = records.iter();
    for topic in &response.responses {
        let slices = records.by_ref().take(topic.partitions.len()).flatten();
        let bytes = slices.map(Bytes::len).sum();
        if let Some(read) = topic.partitions.iter().find(|partition| partition.error_code == 0)
            && let Ok(id) = shard.view.resolve(&topic.topic, topic.topic_id, read.partition_index)
        {
            client.count_use(&shard.node.status.users, id.topic, false, bytes, wall_clock());
        }
    }
}

/// Answers a fetch. Also returns the memory that the records hold.
async fn handle(
    shard: &Rc<Shard>,
    client: &Client,
    permissions: &Permissions<'_>,
    sessions: &mut Sessions<PartitionKey>,
    waiting: &Rc<FetchWait>,
    request: FetchRequest,
) -> (Fetched, Option<Held>) {
    let sessionless = client.version < SESSIONS_SINCE_VERSION;
    let asked = Asked {
        id: request.session_id,
        epoch: if sessionless { -1 } else { request.session_epoch },
        is_follower: follower(&request).is_some(),
        has_long_name: request.topics.iter().any(|it| it.topic.len() > TOPIC_NAME_BYTES_MAX),
    };
    let new_id = shard.replicas.session_ids.next();
    let plan = sessions.plan(asked, wanted(&request), &forgotten(&request), new_id);
    let mut plan = match plan {
        Ok(plan) => plan,
        Err(SessionError::IdNotFound) => return refuse(ErrorCode::FetchSessionIdNotFound),
        Err(SessionError::InvalidEpoch) => return refuse(ErrorCode::InvalidFetchSessionEpoch),
    };
    let unanswered = unanswered(&request);
    let only_reports = unanswered.is_some_and(|count| plan.places.had_records_in_last(count));
    let reader = match follower(&request) {
        Some(node) => Reader::Follower {
            node,
            broker_epoch: request.replica_state.replica_epoch,
            is_new: true,
            unanswered: unanswered.unwrap_or(0),
            only_reports,
        },
        None => consumer(shard, client, &request),
    };
    let quota = if reader.is_follower() { usize::MAX } else { client.limits.fetch_bytes_max() };
    let max_wait = Duration::from_millis(request.max_wait_ms.max(0) as u64);
    let limits = FetchLimits {
        min_bytes: if only_reports { 0 } else { request.min_bytes.max(0) as usize },
        until: now().after(max_wait),
        has_many_partitions: partition_memory(&request) > 0,
        max_bytes: (request.max_bytes.max(0) as usize)
            .min(shard.node.config.settings.fetch_bytes_max as usize)
            .min(quota),
        reader,
        is_session: plan.session_id != 0,
    };
    let (isolation, is_follower) = (limits.reader.isolation(), limits.reader.is_follower());
    // The request holds its frame, and a fetch at the tail waits.
    drop(request);
    let read = fetch::read(shard, client, permissions, waiting, plan.places, limits).await;
    let Some(Reads { results: mut reads, memory, has_waited }) = read else {
        return (Fetched::default(), None);
    };
    let bytes = || reads.iter().flatten().map(|read| read.bytes).sum();
    if !is_follower {
        client.transfers(bytes());
    }
    if !is_follower && !enforce::admit_fetch(shard, client, bytes) {
        Box::pin(fetch::take_back(shard, plan.places, &reads, 0)).await;
        plan.places.unanswered(plan.session_id != 0);
        // As in Kafka: no partitions, and no new session.
        let session_id = if plan.incremental { plan.session_id } else { 0 };
        let response = FetchResponse::default().with_session_id(session_id);
        return (Fetched { response, ..Fetched::default() }, None);
    }
    if !is_follower && client.version <= KAFKA_GO_VERSION {
        for (place, read) in plan.places.due().zip(&mut reads) {
            if let Ok(read) = read {
                let from = Offset(place.wanted.offset);
                replace_if_without_records(&mut read.parts, from, client.version);
            }
        }
    }
    let mut fetched = respond(&mut plan, reads, isolation);
    if unanswered.is_some() && plan.session_id != 0 {
        plan.places.count_response(fetched.records.iter().flatten().any(|it| !it.is_empty()));
        Pipelining { has_waited }.add_to(&mut fetched.response.unknown_tags);
    }
    if client.version >= LEADER_HINTS_SINCE_VERSION {
        tell_leaders(shard, client, &mut fetched.response);
    }
    (fetched, Some(memory))
}

/// The memory that the partitions of a request take until it is answered. It is 0 if they are few, or if a session counts them.
/// Followers never wait for it: there are few of them.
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
    // The id has moved in version 15.
    let id = request.replica_id.0.max(request.replica_state.replica_id.0);
    (id >= 0).then_some(NodeId(id))
}

/// How many earlier requests had no response when this one was sent. `None` unless it is from a follower that pipelines its requests.
pub fn unanswered(request: &FetchRequest) -> Option<u8> {
    follower(request)?;
    Unanswered::of(&request.unknown_tags).map(|it| it.0)
}

fn consumer(shard: &Shard, client: &Client, request: &FetchRequest) -> Reader {
    let is_near_offered =
        !request.rack_id.is_empty() && shard.view.config().settings.reads_from_near_replicas();
    Reader::Consumer {
        id: ConsumerId::Connection(client.connection.0),
        isolation: isolation(request.isolation_level),
        // A copy: a slice would keep the request's frame in memory.
        rack: (client.version >= FOLLOWERS_ANSWER_SINCE_VERSION).then(|| string(&*request.rack_id)),
        racks: is_near_offered.then(|| shard.view.image()),
    }
}

/// Names the leaders of partitions that this broker does not lead.
fn tell_leaders(shard: &Shard, client: &Client, response: &mut FetchResponse) {
    let codes = [ErrorCode::NotLeaderOrFollower as i16, ErrorCode::FencedLeaderEpoch as i16];
    let needs_hint = |data: &PartitionData| codes.contains(&data.error_code);
    let topics = &mut response.responses;
    if !topics.iter().flat_map(|topic| &topic.partitions).any(needs_hint) {
        return;
    }
    let mut hints = LeaderHints::new(&shard.node, shard.view.image(), client.listener);
    for topic in topics {
        let id = topic.topic_id;
        for data in topic.partitions.iter_mut().filter(|data| needs_hint(data)) {
            let (leader, epoch) =
                hints.leader_of(PartitionId { topic: id, index: data.partition_index });
            data.current_leader = LeaderIdAndEpoch::default()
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

fn wanted(request: &FetchRequest) -> Vec<Wanted<PartitionKey>> {
    let mut all = Vec::with_capacity(request.topics.iter().map(|it| it.partitions.len()).sum());
    for topic in &request.topics {
        let (name, id) = (own(&topic.topic), topic.topic_id);
        all.extend(topic.partitions.iter().map(|partition| {
            Wanted {
                key: key(&name, id, partition.partition),
                offset: LogEnd::of(&partition.unknown_tags)
                    .map_or(i64::MIN, |it| it.0)
                    .max(partition.fetch_offset),
                durable: partition.fetch_offset,
                max_bytes: partition.partition_max_bytes,
                current_leader_epoch: partition.current_leader_epoch,
                last_fetched_epoch: partition.last_fetched_epoch,
                log_start: partition.log_start_offset,
                high_watermark: partition.high_watermark,
            }
        }));
    }
    all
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

fn refuse(code: ErrorCode) -> (Fetched, Option<Held>) {
    let response = FetchResponse::default().with_error_code(code as i16);
    (Fetched { response, ..Fetched::default() }, None)
}

fn respond(
    plan: &mut Plan<'_, PartitionKey>,
    reads: Vec<ReadResult>,
    isolation: Isolation,
) -> Fetched {
    let mut response = FetchResponse::default().with_session_id(plan.session_id);
    let mut records = Vec::with_capacity(reads.len());
    let mut last: Option<PartitionKey> = None;
    let outcomes: Vec<Outcome> = reads.iter().map(outcome).collect();
    for (at, mut read) in reads.into_iter().enumerate() {
        let place = plan.places.at_mut(at);
        let slices = read.as_mut().map(|read| std::mem::take(&mut read.parts)).unwrap_or_default();
        let data = partition_data(place.wanted.key.index, read, isolation);
        let said = Said { high_watermark: data.high_watermark, log_start: data.log_start_offset };
        let always = data.error_code != 0
            || !slices.is_empty()
            || data.diverging_epoch.end_offset >= 0
            || data.preferred_read_replica.0 >= 0;
        if !place.says(said) && !always && plan.incremental {
            continue;
        }
        let key = &place.wanted.key;
        records.push(slices);
        match response.responses.last_mut() {
            Some(topic) if last.as_ref().is_some_and(|last| last.is_beside(key)) => {
                topic.partitions.push(data);
            }
            _ => {
                let topic = FetchableTopicResponse::default()
                    .with_topic(key.topic.clone())
                    .with_topic_id(key.topic_id);
                response.responses.push(topic.with_partitions(vec![data]));
                last = Some(key.clone());
            }
        }
    }
    plan.places.answered(&outcomes, plan.session_id != 0);
    Fetched { response, records }
}

fn outcome(read: &ReadResult) -> Outcome {
    match read {
        Ok(read) if read.is_moved => Outcome::Refused,
        Ok(read) if read.is_at_rest => Outcome::Rests,
        Ok(read) if read.awaits_store => Outcome::AwaitsStore,
        Ok(read) if read.is_left_out() => Outcome::LeftOut,
        Ok(_) => Outcome::GoesOn,
        Err(_) => Outcome::Refused,
    }
}

fn partition_data(index: i32, read: ReadResult, isolation: Isolation) -> PartitionData {
    let data = PartitionData::default().with_partition_index(index);
    let read = match read {
        Ok(read) => read,
        Err(refusal) => {
            return data
                .with_error_code(refusal.code as i16)
                .with_high_watermark(-1)
                .with_last_stable_offset(-1)
                .with_log_start_offset(-1)
                .with_aborted_transactions(None);
        }
    };
    let mut data = data
        .with_high_watermark(read.high_watermark.0)
        .with_last_stable_offset(read.last_stable_offset.0)
        .with_log_start_offset(read.log_start.0)
        // The records themselves are in `Fetched::records`.
        .with_records(Some(Bytes::new()));
    let aborted = read.aborted.iter().map(|aborted| {
        AbortedTransaction::default()
            .with_producer_id(ProducerId(aborted.producer.0))
            .with_first_offset(aborted.first.0)
    });
    data.aborted_transactions = (isolation == Isolation::ReadCommitted).then(|| aborted.collect());
    if let Some(expired) = read.expired {
        expired.add_to(&mut data.unknown_tags);
    }
    if read.is_moved {
        data.error_code = ErrorCode::OffsetMovedToTieredStorage as i16;
    }
    if let Some(near) = read.elsewhere {
        data.preferred_read_replica = BrokerId(near.0);
    }
    if let Some(parted) = read.diverging {
        data.diverging_epoch =
            EpochEndOffset::default().with_epoch(parted.epoch.0).with_end_offset(parted.end.0);
    }
    data
}
