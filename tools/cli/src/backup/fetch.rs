//! One fetch of whole batches from one leader. The batches are not opened.

use std::collections::BTreeMap;

use flowstone_backup::{Place, Writer};
use flowstone_wire::messages::FetchRequest;
use flowstone_wire::messages::fetch_request::{FetchPartition, FetchTopic};
use flowstone_wire::messages::fetch_response::PartitionData;
use flowstone_wire::{Uuid, topic_name};

use crate::client::Cluster;
use crate::failure::{Failure, check};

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

/// Fetches from the positions of `writer`, without waiting for records. Each partition is in the result at most once.
pub fn fetch(
    cluster: &mut Cluster,
    leader: i32,
    wanted: &[Wanted],
    writer: &Writer,
) -> Result<BTreeMap<Place, PartitionData>, Failure> {
    let response = cluster.call(leader, |version| {
        let topics = wanted.iter().map(|topic| {
            let partitions = topic.indices.iter().map(|index| {
                let (offset, epoch) =
                    writer.position(Place { generation: topic.generation, index: *index });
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
        FetchRequest::default().with_max_bytes(RESPONSE_BYTES).with_topics(topics.collect())
    })?;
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
            answers
                .insert(Place { generation: topic.generation, index: data.partition_index }, data);
        }
    }
    Ok(answers)
}
