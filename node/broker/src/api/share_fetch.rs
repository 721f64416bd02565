//! ShareFetch (key 78): acknowledges records of a share group, and acquires the next ones (KIP-932).

use super::handler::{Call, Changes, Fetching, Handler, Questions, Refused, Serve, response_to};
use super::share_words::{Consumer, Leaders, ask_for, refusal_of};
use crate::share::fetch::{self, Fetch};
use crate::share::read::{Budget, Records};
use crate::share::sessions;
use crate::share::state_messages::error_of;
use bytes::Bytes;
use flowstone_base::budget::Held;
use flowstone_base::refusal::Refusal;
use flowstone_quotas::Kind;
use flowstone_replicas::wakes::FetchWait;
use flowstone_runtime::{deadline, now, wall_clock};
use flowstone_shard::connections::replies::{Pending, Reply};
use flowstone_shard::quotas::enforce;
use flowstone_share::{Acquired, Ask, CLOSE_EPOCH, OPEN_EPOCH, Sessions};
use flowstone_types::{PartitionId, millis};
use flowstone_wire::messages::share::{
    AcquiredRecords, FetchedPartition, FetchedTopic, ShareFetchRequest, ShareFetchResponse,
};
use flowstone_wire::{ErrorCode, by_topic};
use futures_lite::future::zip;
use std::collections::{BTreeMap, BTreeSet};
use std::future::ready;
use std::iter::once;

/// `share.acquire.mode=record_limit` (KIP-1206).
const RECORD_LIMIT: i8 = 1;

/// A response, the records of each of its partitions, and their memory.
type Fetched = (ShareFetchResponse, Vec<Vec<Bytes>>, Option<Held>);

impl Serve for ShareFetchRequest {
    async fn serve(request: Self, call: Call<'_>, fetching: Fetching<'_>) -> Pending {
        let Call { broker, client, reply_to, began, .. } = call;
        let fetched = handle(request, call, fetching.share_sessions, fetching.waiting).await;
        let (mut response, records, memory) = fetched.unwrap_or_else(|why| {
            let error_code = why.code as i16;
            let error_message = Some(why.text());
            (
                ShareFetchResponse { error_code, error_message, ..Default::default() },
                Vec::new(),
                None,
            )
        });
        // Acquired records are always sent: each would lose a delivery. The client is throttled afterwards.
        let bytes = || records.iter().flatten().map(Bytes::len).sum();
        response.throttle_time_ms =
            enforce::charge(broker, client, &[Kind::Request, Kind::Fetch], bytes);
        let response = response_to::<Self>(response);
        response.note_refusal(&client.last_refusal);
        let (reply, _) = response.encode_fetch(broker, reply_to, false, records, began);
        Box::pin(ready(match (reply, memory) {
            (Reply::Parts(parts), Some(memory)) => Reply::Fetched(parts, memory, Vec::new()),
            (reply, _) => reply,
        }))
    }
}

impl Handler for ShareFetchRequest {
    const REFUSED: Option<Refused<Self>> = None;
    const CHANGES: Option<Changes<Self>> = None;

    fn questions<'a>(request: &'a Self, ask: &mut Questions<'a>) {
        ask_for(request.group_id.as_deref(), &request.topics, ask);
    }

    fn errors(response: &ShareFetchResponse) -> impl Iterator<Item = i16> {
        let partitions = response.responses.iter().flat_map(|topic| &topic.partitions);
        let codes = partitions.flat_map(|it| [it.error_code, it.acknowledge_error_code]);
        once(response.error_code).chain(codes)
    }
}

async fn handle(
    request: ShareFetchRequest,
    call: Call<'_>,
    all_sessions: &mut Sessions,
    connection: &FetchWait,
) -> Result<Fetched, Refusal> {
    let Call { broker, client, .. } = call;
    let consumer =
        Consumer::identify(call, request.group_id.as_deref(), request.member_id.as_deref())?;
    let group = &consumer.key.group;
    let epoch = request.session_epoch;
    check(&request)?;
    let until = now().after(millis(request.max_wait_ms));
    if epoch == OPEN_EPOCH
        && let Err(why) = sessions::open(broker, all_sessions, &consumer.key).await
    {
        // As in Kafka, the client is kept from asking again at once.
        deadline(until, connection.over()).await;
        return Err(why);
    }
    let session = all_sessions.advance(&consumer.key, epoch).map_err(refusal_of)?;
    let holder = session.holder;
    let named = request.topics.iter().flat_map(|topic| {
        topic.partitions.iter().map(|it| PartitionId { topic: topic.topic_id, index: it.index })
    });
    let named: BTreeSet<_> = named.collect();
    let mut wanted = Vec::new();
    if epoch != CLOSE_EPOCH {
        let forgotten = request.forgotten_topics.iter().flat_map(|topic| {
            topic
                .partitions
                .iter()
                .map(|index| PartitionId { topic: topic.topic_id, index: *index })
        });
        let left =
            session.update(epoch, &named, &forgotten.collect::<Vec<_>>()).map_err(refusal_of)?;
        sessions::leave(broker, group, holder, left, false).await;
        if !request.is_renew_ack {
            wanted = session.rotated();
        }
    }

    // The response to the first request of a session has all partitions. Later ones have those with news.
    let mut results: BTreeMap<PartitionId, PartitionResult> = BTreeMap::new();
    if epoch == OPEN_EPOCH {
        results.extend(named.into_iter().map(|id| (id, PartitionResult::default())));
    }
    Consumer::foresee(call, &wanted).await;
    wanted.retain(|id| match Consumer::may_read(call, *id) {
        Ok(()) => true,
        Err(why) => {
            results.entry(*id).or_default().fetched = Err(why);
            false
        }
    });
    // A client can avoid its throttle with pipelined requests or a new connection. It acquires nothing until that time is over.
    let is_over_quota = enforce::is_over_fetch_quota(client);
    if is_over_quota {
        wanted.clear();
    }
    let is_awaited = epoch != CLOSE_EPOCH && !request.is_renew_ack && !is_over_quota;
    let bytes = (request.max_bytes.max(0) as usize)
        .min(broker.node.config.settings.fetch_bytes_max as usize)
        .min(client.limits.fetch_bytes_max());
    let is_strict = request.acquire_mode == RECORD_LIMIT;
    // As in Kafka, a request for no bytes does not even get a first batch.
    let records_max = if request.max_bytes == 0 { 0 } else { request.max_records.into() };
    let ask = Ask { holder, records_max, is_strict };
    let fetch = Fetch {
        group: group.clone(),
        delivery: consumer.delivery,
        budget: Budget { ask, bytes, is_empty: true, lack: None },
        min_bytes: (request.min_bytes.max(0) as usize).min(bytes),
        // A client that has just left its last partition waits for the result of its acknowledgements.
        until: if is_awaited && (!wanted.is_empty() || !results.is_empty()) {
            until
        } else {
            now()
        },
    };
    let acknowledging = consumer.acknowledge(call, holder, &request.topics, request.is_renew_ack);
    // The request may be large, and the fetch may wait long.
    drop(request);
    let (acknowledged, (found, memory)) =
        zip(acknowledging, fetch::acquire(broker, &fetch, &wanted, connection)).await;
    if epoch == CLOSE_EPOCH {
        consumer.close(call, all_sessions).await;
    }
    for (id, result) in acknowledged {
        results.entry(id).or_default().acknowledged = result;
    }
    for (id, result) in found {
        client.touches(broker.owners.of(id));
        if let Ok(records) = &result {
            let bytes = records.parts.iter().map(Bytes::len).sum();
            client.count_use(&broker.node.status.users, id.topic, false, bytes, wall_clock());
        }
        results.entry(id).or_default().fetched = result;
    }
    let (mut response, records) = respond(call, results);
    response.acquisition_lock_timeout_ms = consumer.lock_ms();
    Ok((response, records, Some(memory)))
}

fn check(request: &ShareFetchRequest) -> Result<(), Refusal> {
    let limits = [request.max_bytes, request.min_bytes, request.max_records, request.max_wait_ms];
    let mut partitions = request.topics.iter().flat_map(|topic| &topic.partitions);
    let message = if request.is_renew_ack && limits != [0; 4] {
        "maxBytes, minBytes, maxRecords and maxWaitMs must be 0 if isRenewAck is true."
    } else if request.session_epoch == OPEN_EPOCH && partitions.any(|it| !it.batches.is_empty()) {
        "The request that opens a share session must have no acknowledgements."
    } else {
        return Ok(());
    };
    Err(Refusal::new(ErrorCode::InvalidRequest, message))
}

struct PartitionResult {
    acknowledged: Result<(), Refusal>,
    fetched: Result<Records, Refusal>,
}

impl Default for PartitionResult {
    fn default() -> Self {
        Self { acknowledged: Ok(()), fetched: Ok(Records::default()) }
    }
}

fn respond(
    call: Call<'_>,
    results: BTreeMap<PartitionId, PartitionResult>,
) -> (ShareFetchResponse, Vec<Vec<Bytes>>) {
    let mut leaders = Leaders::new(call);
    let mut records = Vec::with_capacity(results.len());
    let range = |Acquired { offsets, deliveries }| AcquiredRecords {
        first_offset: offsets.start,
        last_offset: offsets.end - 1,
        delivery_count: deliveries,
        ..Default::default()
    };
    let partitions = results.into_iter().map(|(id, PartitionResult { acknowledged, fetched })| {
        let (error_code, error_message) = error_of(&fetched);
        let (acknowledge_error_code, acknowledge_error_message) = error_of(&acknowledged);
        let Records { parts, acquired } = fetched.unwrap_or_default();
        records.push(parts);
        let partition = FetchedPartition {
            index: id.index,
            error_code,
            error_message,
            acknowledge_error_code,
            acknowledge_error_message,
            current_leader: leaders.hint(id, error_code),
            acquired_records: acquired.into_iter().map(range).collect(),
            ..Default::default()
        };
        (id.topic, partition)
    });
    let responses = by_topic(partitions, |topic_id, partitions| FetchedTopic {
        topic_id,
        partitions,
        ..Default::default()
    });
    (
        ShareFetchResponse { responses, node_endpoints: leaders.endpoints(), ..Default::default() },
        records,
    )
}
