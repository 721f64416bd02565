//! OffsetForLeaderEpoch (key 23): where the records of an epoch end. A consumer uses it to detect that the log
//! was truncated (KIP-320).

use super::handler::{Call, Changes, Handler, Questions, Refused, Respond};
use flowstone_base::refusal::Refusal;
use flowstone_partition::EpochEnd;
use flowstone_replicas::partition::{Partition, known_epoch};
use flowstone_types::{AclOperation, AclResource, LeaderEpoch, Uuid};
use flowstone_wire::messages::offset_for_leader_epoch_response::{
    EpochEndOffset, OffsetForLeaderTopicResult,
};
use flowstone_wire::messages::{OffsetForLeaderEpochRequest, OffsetForLeaderEpochResponse};
use std::rc::Rc;

impl Respond for OffsetForLeaderEpochRequest {
    /// Answers for every partition in the request.
    async fn respond(
        request: Self,
        Call { shard, permissions, .. }: Call<'_>,
    ) -> OffsetForLeaderEpochResponse {
        let is_broker = permissions.allows_cluster(AclOperation::ClusterAction);
        let is_from_replica = is_broker && request.replica_id.0 >= 0;
        let topics = request.topics.into_iter().map(|topic| {
            let allowed = if is_broker {
                Ok(())
            } else {
                permissions.check(AclOperation::Describe, AclResource::Topic, &topic.topic)
            };
            let items = topic.partitions.iter().map(|asked| {
                let find = |()| shard.view.resolve(&topic.topic, Uuid::ZERO, asked.partition);
                let id = allowed.clone().and_then(find);
                if let (true, Ok(id)) = (is_from_replica, &id) {
                    // A leader asks this of a follower that lacks the first records of a new partition.
                    let (id, owner) = (*id, shard.owners.of(*id));
                    shard.dispatch(owner, Box::new(move |owner| owner.replicas.hurry(id)));
                }
                (id, (asked.current_leader_epoch, asked.leader_epoch))
            });
            let items = items.collect();
            (topic, items)
        });
        let answers = shard.scatter(topics, end_of).await.into_iter().map(|(topic, ends)| {
            let partitions = topic.partitions.iter().zip(ends).map(|(asked, end)| {
                let response = EpochEndOffset::default().with_partition(asked.partition);
                match end {
                    Ok(Some(end)) => {
                        response.with_leader_epoch(end.epoch.0).with_end_offset(end.end.0)
                    }
                    // Both fields stay -1.
                    Ok(None) => response,
                    Err(refusal) => response.with_error_code(refusal.code as i16),
                }
            });
            let partitions = partitions.collect();
            OffsetForLeaderTopicResult::default()
                .with_topic(topic.topic)
                .with_partitions(partitions)
        });
        OffsetForLeaderEpochResponse::default().with_topics(answers.collect())
    }
}

impl Handler for OffsetForLeaderEpochRequest {
    const REFUSED: Option<Refused<Self>> = None;
    const CHANGES: Option<Changes<Self>> = None;

    fn questions<'a>(request: &'a Self, ask: &mut Questions<'a>) {
        ask.cluster(AclOperation::ClusterAction);
        for topic in &request.topics {
            ask.topic(AclOperation::Describe, &topic.topic);
        }
    }

    fn errors(response: &OffsetForLeaderEpochResponse) -> impl Iterator<Item = i16> {
        let partitions = response.topics.iter().flat_map(|topic| &topic.partitions);
        partitions.map(|partition| partition.error_code)
    }
}

async fn end_of(
    partition: Rc<Partition>,
    (current, epoch): (i32, i32),
) -> Result<Option<EpochEnd>, Refusal> {
    partition.end_of_epoch(known_epoch(current), LeaderEpoch(epoch))
}
