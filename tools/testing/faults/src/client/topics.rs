//! Which topics there are, where their partitions begin and end, and that one goes.

use std::collections::BTreeMap;

use flowstone_client::{Error, check};
use flowstone_wire::messages::list_offsets_request::{ListOffsetsPartition, ListOffsetsTopic};
use flowstone_wire::messages::{DeleteTopicsRequest, ListOffsetsRequest};
use flowstone_wire::{ErrorCode, topic_name};

use super::cluster::partitions;
use super::{Client, LEFT_OUT, code};

/// Kafka's special times: the log's start, and its end.
pub const EARLIEST: i64 = -2;
pub(super) const LATEST: i64 = -1;

/// Deletes a topic, in one attempt.
pub fn delete_topic(client: &mut Client, name: &str) -> Result<(), Error> {
    let mut request = DeleteTopicsRequest::default();
    request.topic_names = vec![topic_name(name)];
    request.timeout_ms = 30_000;
    let response = client.ask(5, &request)?;
    let code = response.responses.first().map_or(LEFT_OUT, |it| it.error_code);
    check(|| format!("deletion of topic {name}"), code, None)
}

/// Every topic by name, with the number of its partitions.
pub fn topic_names(client: &mut Client) -> Result<Vec<(String, i32)>, Error> {
    let topics = partitions(client, None)?.into_iter();
    Ok(topics.map(|(name, states)| (name, states.len() as i32)).collect())
}

/// Where a partition's log begins, and the offset behind the last record that consumers may read; the
/// error where the broker does not lead it (yet).
pub fn offsets(
    client: &mut Client,
    topic: &str,
    partition: i32,
) -> Result<Result<(i64, i64), ErrorCode>, Error> {
    let start = offset_for_time(client, topic, partition, EARLIEST)?;
    let end = offset_for_time(client, topic, partition, LATEST)?;
    Ok(start.and_then(|start| Ok((start, end?))))
}

/// The offset of the first record that is not older than `time`, in milliseconds, or of one of Kafka's special times; -1
/// where there is none.
pub fn offset_for_time(
    client: &mut Client,
    topic: &str,
    partition: i32,
    time: i64,
) -> Result<Result<i64, ErrorCode>, Error> {
    let wanted = BTreeMap::from([(topic, vec![partition])]);
    let answer = list_offsets(client, &wanted, time)?.first().copied();
    Ok(answer.unwrap_or(Err(ErrorCode::UnknownServerError)))
}

/// The same for several partitions, in the order of the response.
pub(super) fn list_offsets(
    client: &mut Client,
    wanted: &BTreeMap<&str, Vec<i32>>,
    time: i64,
) -> Result<Vec<Result<i64, ErrorCode>>, Error> {
    let partition = |index: &i32| {
        ListOffsetsPartition::default().with_partition_index(*index).with_timestamp(time)
    };
    let topic = |(name, indexes): (&&str, &Vec<i32>)| {
        let partitions = indexes.iter().map(partition).collect();
        ListOffsetsTopic::default().with_name(topic_name(name)).with_partitions(partitions)
    };
    let request = ListOffsetsRequest::default()
        .with_replica_id((-1).into())
        .with_topics(wanted.iter().map(topic).collect());
    let response = client.ask(5, &request)?;
    let answers = response.topics.iter().flat_map(|topic| &topic.partitions);
    let offsets = answers.map(|answer| match code(answer.error_code) {
        ErrorCode::None => Ok(answer.offset),
        error => Err(error),
    });
    Ok(offsets.collect())
}
