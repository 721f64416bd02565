//! ListOffsets (key 2): finds offsets by timestamp. Negative timestamps have special meanings.

use super::handler::{Call, Changes, Handler, Questions, Refused, Respond};
use crate::next_records;
use flowstone_base::refusal::Refusal;
use flowstone_partition::Isolation;
use flowstone_replicas::fetch::reader::isolation;
use flowstone_replicas::fetch::tiered::{
    ConsumerId, offset_for_timestamp, offset_of_max_timestamp,
};
use flowstone_replicas::partition::{Partition, known_epoch};
use flowstone_runtime::{deadline, now};
use flowstone_types::{
    AclOperation, AclResource, Instant, LeaderEpoch, Offset, PartitionId, Timestamp, Uuid,
};
use flowstone_wire::ErrorCode;
use flowstone_wire::messages::list_offsets_response::{
    ListOffsetsPartitionResponse, ListOffsetsTopicResponse,
};
use flowstone_wire::messages::{ListOffsetsRequest, ListOffsetsResponse};
use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::Duration;

/// The end offset of what consumers may read.
const LATEST: i64 = -1;
/// The log start offset.
const EARLIEST: i64 = -2;
/// The record with the greatest timestamp (KIP-734).
const MAX_TIMESTAMP: i64 = -3;
/// The first offset on local disks (KIP-405). Without tiered storage, it is the log start offset.
const EARLIEST_LOCAL: i64 = -4;
/// The last offset in tiered storage (KIP-1005).
const LATEST_TIERED: i64 = -5;
/// The first offset that is not yet in tiered storage (KIP-1023). Without tiered storage there is none.
const EARLIEST_PENDING_UPLOAD: i64 = -6;

/// Each special timestamp, and the first version that has it.
const SPECIAL_SINCE: [(i64, i16); 4] =
    [(MAX_TIMESTAMP, 7), (EARLIEST_LOCAL, 8), (LATEST_TIERED, 9), (EARLIEST_PENDING_UPLOAD, 11)];

/// From this version on, the answer has the leader epoch of the record.
const EPOCHS_SINCE: i16 = 4;

/// From this version on, clients know OFFSET_NOT_AVAILABLE (KIP-207).
const NOT_AVAILABLE_SINCE: i16 = 5;

/// The replica id of a consumer. A follower has its node id.
const CONSUMER: i32 = -1;
/// The replica id of a tool that asks any replica.
const DEBUGGER: i32 = -2;

/// How long a new leader waits to learn where the tiered records end. After that it answers that it knows of none, as Kafka does at once.
const LISTING_WAIT_MAX: Duration = Duration::from_secs(2);

/// The question for one partition.
#[derive(Clone, Copy)]
struct Question {
    timestamp: i64,
    current_leader_epoch: i32,
    /// `None` for a replica: it also sees what is not committed.
    isolation: Option<Isolation>,
    leader_only: bool,
    consumer: ConsumerId,
    /// The end of a search in a tiered partition (KIP-1075).
    until: Instant,
}

/// What was found. The epoch and the timestamp are -1 in the cases in which Kafka returns -1.
struct Found {
    offset: i64,
    timestamp: i64,
    epoch: LeaderEpoch,
}

impl Respond for ListOffsetsRequest {
    /// Answers for every partition in the request.
    async fn respond(
        request: Self,
        Call { shard, client, permissions, .. }: Call<'_>,
    ) -> ListOffsetsResponse {
        let image = shard.view.image();
        // For each topic, which of its partitions the request has named.
        let mut seen: BTreeMap<Uuid, Vec<bool>> = BTreeMap::new();
        let replica = request.replica_id.0;
        let isolation = (replica == CONSUMER).then(|| isolation(request.isolation_level));
        let timeout_ms = match request.timeout_ms {
            ms @ 1.. => ms as u64,
            _ => shard.view.config().settings.remote_list_offsets_timeout_ms as u64,
        };
        let until = now().after(Duration::from_millis(timeout_ms));
        let next_records = next_records::Asked::of(&request);
        let topics = request.topics.into_iter().map(|topic| {
            let allowed =
                permissions.check(AclOperation::Describe, AclResource::Topic, &topic.name);
            let mut known = image.topics.named(&topic.name).map(|known| {
                let unseen = || vec![false; known.partition_count()];
                (known.id, seen.entry(known.id).or_insert_with(unseen))
            });
            let items = topic.partitions.iter().map(|partition| {
                let index = partition.partition_index;
                let asked =
                    allowed.clone().and_then(|()| check(client.version, partition.timestamp));
                let id = asked.and_then(|()| {
                    let (topic, seen) = known.as_mut().ok_or(ErrorCode::UnknownTopicOrPartition)?;
                    note_partition(seen, index)?;
                    Ok(PartitionId { topic: *topic, index })
                });
                let question = Question {
                    timestamp: partition.timestamp,
                    current_leader_epoch: partition.current_leader_epoch,
                    isolation,
                    leader_only: replica != DEBUGGER,
                    consumer: ConsumerId::Connection(client.connection.0),
                    until,
                };
                (id, question)
            });
            let items: Vec<_> = items.collect();
            (topic, items)
        });
        let topics: Vec<_> = topics.collect();
        let items = topics.iter().flat_map(|(_, items)| items);
        shard.wait_for_new_logs(items.filter_map(|(id, _)| id.as_ref().ok().copied()), false).await;
        let answers = shard.scatter(topics.into_iter(), find).await;
        let answers = answers.into_iter().map(|(topic, found)| {
            let partitions = topic.partitions.iter().zip(found);
            let partitions = partitions
                .map(|(partition, found)| answer(client.version, partition.partition_index, found));
            let partitions = partitions.collect();
            ListOffsetsTopicResponse::default().with_name(topic.name).with_partitions(partitions)
        });
        let response = ListOffsetsResponse::default().with_topics(answers.collect());
        next_records.answer(shard, until, response).await
    }
}

impl Handler for ListOffsetsRequest {
    const REFUSED: Option<Refused<Self>> = None;
    const CHANGES: Option<Changes<Self>> = None;

    fn questions<'a>(request: &'a Self, ask: &mut Questions<'a>) {
        for topic in &request.topics {
            ask.topic(AclOperation::Describe, &topic.name);
        }
    }

    fn errors(response: &ListOffsetsResponse) -> impl Iterator<Item = i16> {
        let partitions = response.topics.iter().flat_map(|topic| &topic.partitions);
        partitions.map(|partition| partition.error_code)
    }
}

/// Notes that the request names a partition. Fails if the topic lacks it, or if the request has named it before.
fn note_partition(seen: &mut [bool], index: i32) -> Result<(), ErrorCode> {
    let is_seen = usize::try_from(index).ok().and_then(|index| seen.get_mut(index));
    let is_seen = is_seen.ok_or(ErrorCode::UnknownTopicOrPartition)?;
    if std::mem::replace(is_seen, true) { Err(ErrorCode::InvalidRequest) } else { Ok(()) }
}

fn check(version: i16, timestamp: i64) -> Result<(), Refusal> {
    let since = SPECIAL_SINCE.iter().find(|(time, _)| *time == timestamp).map(|(_, since)| *since);
    match since {
        Some(since) if version < since => Err(ErrorCode::UnsupportedVersion.into()),
        None if timestamp < EARLIEST => Err(ErrorCode::UnsupportedVersion.into()),
        _ => Ok(()),
    }
}

async fn find(partition: Rc<Partition>, question: Question) -> Result<Found, Refusal> {
    let known = known_epoch(question.current_leader_epoch);
    partition.check_epoch(known, question.leader_only)?;
    let log = &partition.log;
    let at =
        |offset: Offset| Found { offset: offset.0, timestamp: -1, epoch: log.epoch_of(offset) };
    let nothing = Found { offset: -1, timestamp: -1, epoch: LeaderEpoch::NONE };
    let end = match question.isolation {
        Some(isolation) => partition.readable_end(isolation),
        None => log.log_end(),
    };
    // A new leader may not yet know what is committed. That is asked before the search, which ends at `end`.
    let latest = question.isolation.map_or(Ok(end), |it| partition.latest_offset(known, it));
    let found = match question.timestamp {
        LATEST => {
            return Ok(Found { offset: latest?.0, timestamp: -1, epoch: partition.leader_epoch() });
        }
        EARLIEST => return Ok(at(log.log_start())),
        EARLIEST_LOCAL => return Ok(at(log.local_start())),
        LATEST_TIERED | EARLIEST_PENDING_UPLOAD => {
            return Ok(Box::pin(tiered_offset(&partition, question)).await.map_or(nothing, at));
        }
        _ => Box::pin(search(&partition, question, end)).await?,
    };
    match found {
        Some(found) => Ok(found.into()),
        None => latest.map(|_| nothing),
    }
}

/// The offset for [`LATEST_TIERED`] or [`EARLIEST_PENDING_UPLOAD`].
async fn tiered_offset(partition: &Partition, question: Question) -> Option<Offset> {
    // A leader that deletes all remote segments relies on this answer of its followers.
    let remote = partition.remote().filter(|it| !it.is_off())?;
    let until = question.until.min(now().after(LISTING_WAIT_MAX));
    let end = deadline(until, remote.tiered_end()).await.and_then(Result::ok).flatten();
    let start = partition.log.log_start();
    match (question.timestamp, end) {
        (LATEST_TIERED, end) => end.map(|end| end.plus(-1)),
        (_, Some(end)) => Some(end.max(start)),
        (_, None) => (start == partition.log.local_start()).then_some(start),
    }
}

/// Finds a record by its timestamp, below `end`.
async fn search(
    partition: &Partition,
    question: Question,
    end: Offset,
) -> Result<Option<(Offset, Timestamp, LeaderEpoch)>, Refusal> {
    let found = async {
        match question.timestamp {
            MAX_TIMESTAMP => offset_of_max_timestamp(partition, end, question.consumer).await,
            time => offset_for_timestamp(partition, Timestamp(time), end, question.consumer).await,
        }
    };
    if partition.remote().is_none() {
        return found.await;
    }
    let found = deadline(question.until, found).await;
    // The store may take long enough for another broker to lead.
    partition.check_epoch(known_epoch(question.current_leader_epoch), question.leader_only)?;
    found.unwrap_or_else(|| Err(ErrorCode::RequestTimedOut.into()))
}

impl From<(Offset, Timestamp, LeaderEpoch)> for Found {
    fn from((offset, timestamp, epoch): (Offset, Timestamp, LeaderEpoch)) -> Self {
        Self { offset: offset.0, timestamp: timestamp.0, epoch }
    }
}

fn answer(version: i16, index: i32, found: Result<Found, Refusal>) -> ListOffsetsPartitionResponse {
    let response = ListOffsetsPartitionResponse::default().with_partition_index(index);
    match found {
        Ok(found) => response
            .with_offset(found.offset)
            .with_timestamp(found.timestamp)
            .with_leader_epoch(if version < EPOCHS_SINCE { -1 } else { found.epoch.0 }),
        Err(refusal) => {
            let code = match refusal.code {
                ErrorCode::OffsetNotAvailable if version < NOT_AVAILABLE_SINCE => {
                    ErrorCode::LeaderNotAvailable
                }
                code => code,
            };
            response.with_error_code(code as i16).with_offset(-1).with_timestamp(-1)
        }
    }
}
