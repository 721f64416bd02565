//! DeleteRecords (key 21): deletes the records below an offset.

use super::handler::{Call, Changes, Handler, Questions, Refused, Respond};
use flowstone_audit::Change;
use flowstone_base::refusal::Refusal;
use flowstone_replicas::partition::Partition;
use flowstone_runtime::now;
use flowstone_security::audit::changes::change;
use flowstone_types::{
    AclOperation, AclResource, Instant, Offset, Uuid, is_internal_topic, millis,
};
use flowstone_wire::ErrorCode;
use flowstone_wire::messages::delete_records_response::{
    DeleteRecordsPartitionResult, DeleteRecordsTopicResult,
};
use flowstone_wire::messages::{DeleteRecordsRequest, DeleteRecordsResponse};
use std::collections::BTreeMap;
use std::rc::Rc;

/// This offset means the high watermark.
const HIGH_WATERMARK: i64 = -1;

impl Respond for DeleteRecordsRequest {
    /// Answers for every partition in the request.
    async fn respond(
        request: Self,
        Call { shard, permissions, .. }: Call<'_>,
    ) -> DeleteRecordsResponse {
        let patience = millis(request.timeout_ms);
        let until = now().after(patience);
        let topics = request.topics.into_iter().map(|topic| {
            let allowed = permissions.check(AclOperation::Delete, AclResource::Topic, &topic.name);
            let items = topic.partitions.iter().map(|partition| {
                let id = allowed.clone().and_then(|()| {
                    if is_internal_topic(&topic.name) {
                        return Err(ErrorCode::InvalidTopicException.into());
                    }
                    shard.view.resolve(&topic.name, Uuid::ZERO, partition.partition_index)
                });
                (id, (partition.offset, until))
            });
            let items = items.collect();
            (topic, items)
        });
        let answers = shard.scatter(topics, delete).await.into_iter().map(|(topic, starts)| {
            let partitions = topic.partitions.iter().zip(starts).map(|(partition, start)| {
                let response = DeleteRecordsPartitionResult::default()
                    .with_partition_index(partition.partition_index);
                match start {
                    Ok(low_watermark) => response.with_low_watermark(low_watermark.0),
                    Err(refusal) => {
                        response.with_low_watermark(-1).with_error_code(refusal.code as i16)
                    }
                }
            });
            let partitions = partitions.collect();
            DeleteRecordsTopicResult::default().with_name(topic.name).with_partitions(partitions)
        });
        DeleteRecordsResponse::default().with_topics(answers.collect())
    }
}

impl Handler for DeleteRecordsRequest {
    const REFUSED: Option<Refused<Self>> = None;
    const CHANGES: Option<Changes<Self>> = Some(changes);

    fn questions<'a>(request: &'a Self, ask: &mut Questions<'a>) {
        for topic in &request.topics {
            ask.topic(AclOperation::Delete, &topic.name);
        }
    }

    fn errors(response: &DeleteRecordsResponse) -> impl Iterator<Item = i16> {
        let partitions = response.topics.iter().flat_map(|topic| &topic.partitions);
        partitions.map(|partition| partition.error_code)
    }
}

async fn delete(
    partition: Rc<Partition>,
    (offset, until): (i64, Instant),
) -> Result<Offset, Refusal> {
    let before = (offset != HIGH_WATERMARK).then_some(Offset(offset));
    partition.delete_records(before, until).await
}

fn changes(request: &DeleteRecordsRequest, response: &DeleteRecordsResponse) -> Vec<Change> {
    // A request may name a partition many times. Each outcome has one line, with the highest offset.
    let mut offsets = BTreeMap::new();
    for (asked, topic) in request.topics.iter().zip(&response.topics) {
        for (asked, done) in asked.partitions.iter().zip(&topic.partitions) {
            let offset = if done.error_code == 0 { done.low_watermark } else { asked.offset };
            let highest = offsets.entry((&**topic.name, done.partition_index, done.error_code));
            highest.and_modify(|it: &mut i64| *it = offset.max(*it)).or_insert(offset);
        }
    }
    let partitions = offsets.into_iter().map(|((name, index, code), offset)| {
        let details = format!("partition {index} before offset {offset}");
        change("TOPIC", name, Some(&details), code)
    });
    partitions.collect()
}
