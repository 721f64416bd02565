//! The requests with which a return deletes topics and records.

use std::collections::BTreeMap;

use flowstone_client::{Cluster, Error, Network, Topic, check};
use flowstone_wire::messages::delete_records_request::{
    DeleteRecordsPartition, DeleteRecordsTopic,
};
use flowstone_wire::messages::delete_topics_request::DeleteTopicState;
use flowstone_wire::messages::{DeleteRecordsRequest, DeleteTopicsRequest};
use flowstone_wire::{ErrorCode, topic_name};

/// Gives a topic these log starts, but none beyond its `ends`.
pub(crate) async fn keep_starts(
    cluster: &mut Cluster<impl Network>,
    topic: &str,
    mut starts: BTreeMap<i32, i64>,
    ends: &BTreeMap<i32, i64>,
) -> Result<(), Error> {
    for (index, start) in &mut starts {
        *start = ends.get(index).map_or(0, |end| (*end).min(*start));
    }
    if starts.values().all(|start| *start == 0) {
        return Ok(());
    }
    let trim = async |cluster: &mut _| delete_records(cluster, topic, &starts).await;
    cluster.retry(cluster.timeout, trim).await
}

/// Waits for a topic that was created again. A broker may still list the `deleted` one.
pub(crate) async fn new_topic_soon(
    cluster: &mut Cluster<impl Network>,
    name: &str,
    deleted: Option<&Topic>,
) -> Result<Topic, Error> {
    let find = async |cluster: &mut Cluster<_>| {
        cluster.forget(name);
        let topic = cluster.topic_soon(name).await?;
        let is_old = deleted.is_some_and(|it| it.id == topic.id);
        let code = if is_old { ErrorCode::UnknownTopicOrPartition } else { ErrorCode::None };
        check(|| format!("topic {name}"), code as i16, None).map(|()| topic)
    };
    cluster.retry(cluster.timeout, find).await
}

/// By its id, so that no other topic of this name is deleted.
pub(crate) async fn delete_topic(
    cluster: &mut Cluster<impl Network>,
    topic: &Topic,
) -> Result<(), Error> {
    let wanted = DeleteTopicState::default().with_name(None).with_topic_id(topic.id);
    let request = DeleteTopicsRequest::default()
        .with_topics(vec![wanted])
        .with_timeout_ms((cluster.timeout.as_millis() / 2) as i32);
    cluster.forget(&topic.name);
    cluster.call_any(|_| request).await?.responses.iter().try_for_each(|it| {
        check(|| format!("deletion of {}", topic.name), it.error_code, it.error_message.as_deref())
    })
}

pub(crate) async fn delete_records(
    cluster: &mut Cluster<impl Network>,
    topic: &str,
    before: &BTreeMap<i32, i64>,
) -> Result<(), Error> {
    cluster.forget(topic);
    let layout = cluster.topic(topic).await?;
    for (leader, indices) in layout.by_leader(&layout.indices())? {
        let partitions = indices.into_iter().filter_map(|index| {
            let wanted = DeleteRecordsPartition::default().with_partition_index(index);
            Some(wanted.with_offset(*before.get(&index)?))
        });
        let wanted = DeleteRecordsTopic::default().with_name(topic_name(topic));
        let request = DeleteRecordsRequest::default()
            .with_topics(vec![wanted.with_partitions(partitions.collect())])
            .with_timeout_ms((cluster.timeout.as_millis() / 2) as i32);
        let response = cluster.call(leader, |_| request).await?;
        for it in response.topics.iter().flat_map(|it| &it.partitions) {
            check(|| format!("trim of {topic}-{}", it.partition_index), it.error_code, None)?;
        }
    }
    Ok(())
}
