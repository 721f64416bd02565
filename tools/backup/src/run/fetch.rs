//! The requests for records and offsets, each to one leader. The batches are not opened.

use std::collections::BTreeMap;
use std::time::Duration;

use flowstone_client::{Cluster, Error, IsolationLevel, Network, check};
use flowstone_wire::messages::FetchRequest;
use flowstone_wire::messages::fetch_request::{FetchPartition, FetchTopic};
use flowstone_wire::messages::fetch_response::PartitionData;
use flowstone_wire::{Uuid, topic_name};

use crate::{PartitionKey, Writer};

/// First version with which the broker checks that it still has the last batch that was fetched.
const LAST_EPOCH_SINCE: i16 = 12;
/// First version that names topics by their id.
const TOPIC_IDS_SINCE: i16 = 13;
const RESPONSE_BYTES: i32 = 16 << 20;
const PARTITION_BYTES: i32 = 4 << 20;

/// The partitions to fetch of one topic.
pub struct Wanted {
    pub generation: u32,
    pub name: String,
    pub id: Uuid,
    pub indices: Vec<i32>,
}

/// A response to a fetch.
pub struct Fetched {
    pub partitions: BTreeMap<PartitionKey, PartitionData>,
    /// Whether it has no batch at all, although no quota has limited it.
    pub is_empty: bool,
}

/// The end offsets of those partitions that `is_asked` accepts. The high watermark in a fetch cannot serve: that of a new
/// leader may be below acknowledged records, and only ListOffsets refuses to answer until it has caught up (KIP-207).
pub async fn end_offsets(
    cluster: &mut Cluster<impl Network>,
    leader: i32,
    wanted: &[Wanted],
    is_asked: impl Fn(PartitionKey) -> bool,
) -> Result<Vec<(PartitionKey, Result<i64, Error>)>, Error> {
    let asked = wanted.iter().flat_map(|Wanted { generation, name, indices, .. }| {
        let keys = indices.iter().map(|&index| PartitionKey { generation: *generation, index });
        keys.filter(|key| is_asked(*key)).map(|key| (key, (name.clone(), key.index)))
    });
    let (keys, names): (Vec<_>, Vec<_>) = asked.unzip();
    if keys.is_empty() {
        return Ok(Vec::new());
    }
    let ends = cluster.offsets_in(leader, &names, -1, IsolationLevel::ReadUncommitted).await?;
    Ok(keys.into_iter().zip(ends).filter(|(_, end)| !matches!(end, Ok(..0))).collect())
}

/// Fetches from the positions of `writer`.
pub async fn fetch(
    cluster: &mut Cluster<impl Network>,
    leader: i32,
    wanted: &[Wanted],
    writer: &Writer,
    max_wait: Duration,
) -> Result<Fetched, Error> {
    let response = cluster.call(leader, |version| {
        let topics = wanted.iter().map(|topic| {
            let partitions = topic.indices.iter().map(|index| {
                let (offset, epoch) =
                    writer.position(PartitionKey { generation: topic.generation, index: *index });
                FetchPartition::default()
                    .with_partition(*index)
                    .with_fetch_offset(offset)
                    .with_last_fetched_epoch(
                        epoch.filter(|_| version >= LAST_EPOCH_SINCE).unwrap_or(-1),
                    )
                    .with_partition_max_bytes(PARTITION_BYTES)
            });
            let asked = FetchTopic::default().with_partitions(partitions.collect());
            if version >= TOPIC_IDS_SINCE {
                asked.with_topic_id(topic.id)
            } else {
                asked.with_topic(topic_name(&topic.name))
            }
        });
        FetchRequest::default()
            .with_min_bytes(1)
            .with_max_wait_ms(max_wait.as_millis() as i32)
            .with_max_bytes(RESPONSE_BYTES)
            .with_topics(topics.collect())
    });
    let response = response.await?;
    check(|| format!("fetch from broker {leader}"), response.error_code, None)?;
    let by_id: BTreeMap<_, _> = wanted.iter().map(|topic| (topic.id, topic)).collect();
    let by_name: BTreeMap<_, _> = wanted.iter().map(|topic| (&*topic.name, topic)).collect();
    let mut answers = BTreeMap::new();
    for answer in response.responses {
        let name: &str = &answer.topic;
        let Some(topic) = by_name.get(name).or(by_id.get(&answer.topic_id)) else { continue };
        let count = writer.manifest().topics[&topic.generation].partitions.len() as i32;
        for data in
            answer.partitions.into_iter().filter(|data| (0..count).contains(&data.partition_index))
        {
            answers.insert(
                PartitionKey { generation: topic.generation, index: data.partition_index },
                data,
            );
        }
    }
    let is_empty = response.throttle_time_ms == 0
        && answers.values().all(|data| data.records.as_ref().is_none_or(bytes::Bytes::is_empty));
    Ok(Fetched { partitions: answers, is_empty })
}
