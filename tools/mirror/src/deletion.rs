//! The requests with which a return deletes topics and records.

use std::collections::BTreeMap;

use flowstone_client::{Cluster, Error, Network, Topic, check};
use flowstone_wire::ErrorCode;
use flowstone_wire::messages::DeleteTopicsRequest;
use flowstone_wire::messages::delete_topics_request::DeleteTopicState;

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
    starts.retain(|_, start| *start > 0);
    cluster.retry(cluster.timeout, async |it| it.delete_records(topic, &mut starts).await).await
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
