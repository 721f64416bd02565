//! The requests that scenarios make, and what they need of the answers.

use std::time::{Duration, SystemTime};

use bytes::Bytes;
use flowstone_batch::BatchBuilder;
use flowstone_client::{Error, check};
use flowstone_types::{Offset, Timestamp};
use flowstone_wire::messages::create_topics_request::{
    CreatableReplicaAssignment, CreatableTopic, CreatableTopicConfig,
};
use flowstone_wire::messages::fetch_request::{FetchPartition, FetchTopic};
use flowstone_wire::messages::offset_commit_request::{
    OffsetCommitRequestPartition, OffsetCommitRequestTopic,
};
use flowstone_wire::messages::offset_fetch_request::OffsetFetchRequestTopic;
use flowstone_wire::messages::produce_request::{PartitionProduceData, TopicProduceData};
use flowstone_wire::messages::{
    CreateTopicsRequest, FetchRequest, FindCoordinatorRequest, GroupId, InitProducerIdRequest,
    OffsetCommitRequest, OffsetFetchRequest, ProduceRequest, ProduceResponse,
};
use flowstone_wire::{ErrorCode, string, topic_name};

use super::{Client, LEFT_OUT};

/// The version in which everything here produces.
pub const PRODUCE_VERSION: i16 = 8;
/// The version in which everything here fetches.
pub const FETCH_VERSION: i16 = 11;

/// How long the broker may take over an append.
const PRODUCE_TIMEOUT_MS: i32 = 10_000;

/// What a broker said of one partition's batch.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Produced {
    /// The error, or `None`.
    pub code: ErrorCode,
    /// Where the batch is; -1 with an error.
    pub base_offset: i64,
}

/// What a broker gave of one partition.
#[derive(Clone, Debug)]
pub struct Fetched {
    /// The error, or `None`.
    pub code: ErrorCode,
    /// End of what consumers may read.
    pub high_watermark: i64,
    /// Where the log begins.
    pub log_start: i64,
    /// Batches, whole.
    pub records: Bytes,
}

/// A place to read from.
#[derive(Clone, Copy)]
pub struct Wanted {
    /// The partition.
    pub partition: i32,
    /// The first offset.
    pub offset: i64,
    /// Most bytes of answer.
    pub bytes_max: i32,
    /// How long the broker may wait for one byte.
    pub wait: Duration,
}

/// Where the replicas of a new topic go.
#[derive(Clone, Debug)]
pub enum Placement {
    /// The controller places so many replicas of so many partitions.
    Spread { partitions: i32, replicas: i16 },
    /// These brokers for each partition. The first one leads.
    On(Vec<Vec<i32>>),
}

/// A number that the protocol calls an error code.
pub fn code(number: i16) -> ErrorCode {
    ErrorCode::from_number(number).unwrap_or(ErrorCode::UnknownServerError)
}

/// Makes a topic with one replica, in one attempt.
pub fn create_topic(
    client: &mut Client,
    name: &str,
    partitions: i32,
    configs: &[(&str, String)],
) -> Result<(), Error> {
    create_placed(client, name, &Placement::Spread { partitions, replicas: 1 }, configs)
}

/// The same with any replicas.
pub fn create_placed(
    client: &mut Client,
    name: &str,
    placement: &Placement,
    configs: &[(&str, String)],
) -> Result<(), Error> {
    let mut topic = CreatableTopic::default();
    topic.name = topic_name(name);
    (topic.num_partitions, topic.replication_factor) = match placement {
        Placement::Spread { partitions, replicas } => (*partitions, *replicas),
        Placement::On(all) => {
            let assignment = |(index, brokers): (i32, &Vec<i32>)| {
                CreatableReplicaAssignment::default()
                    .with_partition_index(index)
                    .with_broker_ids(brokers.iter().map(|id| (*id).into()).collect())
            };
            topic.assignments = (0..).zip(all).map(assignment).collect();
            (-1, -1)
        }
    };
    let config = |(name, value): &(&str, String)| {
        let mut config = CreatableTopicConfig::default();
        config.name = string(*name);
        config.value = Some(string(value.clone()));
        config
    };
    topic.configs = configs.iter().map(config).collect();
    let mut request = CreateTopicsRequest::default();
    request.topics = vec![topic];
    request.timeout_ms = 30_000;
    let response = client.ask(5, &request)?;
    let answer = response.topics.first();
    let code = answer.map_or(LEFT_OUT, |it| it.error_code);
    let message = answer.and_then(|it| it.error_message.as_deref());
    check(|| format!("creation of topic {name}"), code, message)
}

/// Counts a creation as done if the topic exists already.
pub fn accept_existing(creation: Result<(), Error>) -> Result<(), Error> {
    match creation {
        Err(error) if error.is(ErrorCode::TopicAlreadyExists) => Ok(()),
        other => other,
    }
}

/// Asks for a producer's id and epoch; the error where there is none.
pub fn init_producer(client: &mut Client) -> Result<Result<(i64, i16), ErrorCode>, Error> {
    let mut request = InitProducerIdRequest::default();
    request.transactional_id = None;
    request.transaction_timeout_ms = 60_000;
    let response = client.ask(1, &request)?;
    Ok(match code(response.error_code) {
        ErrorCode::None => Ok((response.producer_id.0, response.producer_epoch)),
        error => Err(error),
    })
}

/// A batch of these values, of no producer.
pub fn plain_batch(values: &[&[u8]]) -> Bytes {
    let mut batch = BatchBuilder::new(Offset::ZERO);
    for value in values {
        batch.push(now(), None, Some(value), &[]);
    }
    batch.build()
}

/// A produce of one partition's records, acks=all.
pub fn produce_request(topic: &str, partition: i32, records: Bytes) -> ProduceRequest {
    produce_requests(topic, [(partition, records)])
}

/// A produce of some partitions' records, acks=all.
pub fn produce_requests(
    topic: &str,
    records: impl IntoIterator<Item = (i32, Bytes)>,
) -> ProduceRequest {
    let data = |(partition, records)| {
        let mut data = PartitionProduceData::default();
        data.index = partition;
        data.records = Some(records);
        data
    };
    let mut of_topic = TopicProduceData::default();
    of_topic.name = topic_name(topic);
    of_topic.partition_data = records.into_iter().map(data).collect();
    let mut request = ProduceRequest::default();
    request.acks = -1;
    request.timeout_ms = PRODUCE_TIMEOUT_MS;
    request.topic_data = vec![of_topic];
    request
}

/// What the answer to a [`produce_request`] says.
pub fn produced(response: &ProduceResponse) -> Produced {
    let missing = Produced { code: ErrorCode::UnknownServerError, base_offset: -1 };
    produced_all(response).first().copied().unwrap_or(missing)
}

/// What the answer to [`produce_requests`] says of each partition.
pub fn produced_all(response: &ProduceResponse) -> Vec<Produced> {
    let answers = response.responses.iter().flat_map(|topic| &topic.partition_responses);
    let said =
        answers.map(|it| Produced { code: code(it.error_code), base_offset: it.base_offset });
    said.collect()
}

/// Sends one batch to one partition.
pub fn produce(
    client: &mut Client,
    topic: &str,
    partition: i32,
    records: Bytes,
) -> Result<Produced, Error> {
    let response = client.ask(PRODUCE_VERSION, &produce_request(topic, partition, records))?;
    Ok(produced(&response))
}

/// A fetch of one partition.
pub fn fetch_request(topic: &str, wanted: Wanted) -> FetchRequest {
    let mut partition = FetchPartition::default();
    partition.partition = wanted.partition;
    partition.current_leader_epoch = -1;
    partition.fetch_offset = wanted.offset;
    partition.partition_max_bytes = wanted.bytes_max;
    let mut of_topic = FetchTopic::default();
    of_topic.topic = topic_name(topic);
    of_topic.partitions = vec![partition];
    let mut request = FetchRequest::default();
    request.replica_id = (-1).into();
    request.max_wait_ms = wanted.wait.as_millis() as i32;
    request.min_bytes = 1;
    request.max_bytes = wanted.bytes_max;
    request.session_epoch = -1;
    request.topics = vec![of_topic];
    request
}

/// Reads one partition.
pub fn fetch(client: &mut Client, topic: &str, wanted: Wanted) -> Result<Fetched, Error> {
    fetch_in_epoch(client, topic, wanted, -1)
}

/// The same from the leader of this epoch only; -1 for any.
pub fn fetch_in_epoch(
    client: &mut Client,
    topic: &str,
    wanted: Wanted,
    leader_epoch: i32,
) -> Result<Fetched, Error> {
    let mut request = fetch_request(topic, wanted);
    request.topics[0].partitions[0].current_leader_epoch = leader_epoch;
    let response = client.ask(FETCH_VERSION, &request)?;
    let answer = response.responses.into_iter().next().and_then(|mut it| it.partitions.pop());
    Ok(answer.map_or(
        Fetched {
            code: ErrorCode::UnknownServerError,
            high_watermark: -1,
            log_start: -1,
            records: Bytes::new(),
        },
        |answer| Fetched {
            code: code(answer.error_code),
            high_watermark: answer.high_watermark,
            log_start: answer.log_start_offset,
            records: answer.records.unwrap_or_default(),
        },
    ))
}

/// Commits an offset for a group without members.
pub fn commit(
    client: &mut Client,
    group: &str,
    topic: &str,
    partition: i32,
    offset: i64,
) -> Result<ErrorCode, Error> {
    let mut place = OffsetCommitRequestPartition::default();
    place.partition_index = partition;
    place.committed_offset = offset;
    place.committed_leader_epoch = -1;
    let mut of_topic = OffsetCommitRequestTopic::default();
    of_topic.name = topic_name(topic);
    of_topic.partitions = vec![place];
    let mut request = OffsetCommitRequest::default();
    request.group_id = GroupId(string(group.to_owned()));
    request.generation_id_or_member_epoch = -1;
    request.topics = vec![of_topic];
    let response = client.ask(7, &request)?;
    let answer = response.topics.first().and_then(|topic| topic.partitions.first());
    Ok(answer.map_or(ErrorCode::UnknownServerError, |answer| code(answer.error_code)))
}

/// What a group committed (-1: nothing), or the error: the coordinator may still be loading.
pub fn committed(
    client: &mut Client,
    group: &str,
    topic: &str,
    partition: i32,
) -> Result<Result<i64, ErrorCode>, Error> {
    let mut of_topic = OffsetFetchRequestTopic::default();
    of_topic.name = topic_name(topic);
    of_topic.partition_indexes = vec![partition];
    let mut request = OffsetFetchRequest::default();
    request.group_id = GroupId(string(group.to_owned()));
    request.topics = Some(vec![of_topic]);
    let response = client.ask(5, &request)?;
    let place = response.topics.first().and_then(|topic| topic.partitions.first());
    let error = match place {
        Some(place) if response.error_code == 0 => place.error_code,
        Some(_) | None => response.error_code,
    };
    Ok(match code(error) {
        ErrorCode::None => Ok(place.map_or(-1, |place| place.committed_offset)),
        error => Err(error),
    })
}

/// Asks who coordinates a group: that makes the topic of offsets, where there is none.
pub fn find_coordinator(client: &mut Client, group: &str) -> Result<(), Error> {
    let mut request = FindCoordinatorRequest::default();
    request.key = string(group.to_owned());
    client.ask(3, &request).map(|_| ())
}

/// The clock's time, as records carry it.
pub fn now() -> Timestamp {
    let since = SystemTime::now().duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default();
    Timestamp(since.as_millis() as i64)
}
