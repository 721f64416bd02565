//! DescribeProducers (key 61, KIP-664): the active producers of a partition.

use super::handler::{Call, Changes, Handler, Questions, Refused, Respond};
use flowstone_base::refusal::Refusal;
use flowstone_log::ActiveProducer;
use flowstone_replicas::partition::Partition;
use flowstone_types::{AclOperation, AclResource, Uuid};
use flowstone_wire::messages::describe_producers_request::TopicRequest;
use flowstone_wire::messages::describe_producers_response::{
    PartitionResponse, ProducerState, TopicResponse,
};
use flowstone_wire::messages::{DescribeProducersRequest, DescribeProducersResponse, ProducerId};
use flowstone_wire::string;
use std::collections::{HashMap, HashSet};
use std::rc::Rc;

impl Respond for DescribeProducersRequest {
    /// Answers once for each partition in the request.
    async fn respond(
        request: Self,
        Call { shard, permissions, .. }: Call<'_>,
    ) -> DescribeProducersResponse {
        let topics = without_repeats(request.topics).into_iter().map(|topic| {
            let allowed = permissions.check(AclOperation::Read, AclResource::Topic, &topic.name);
            let items = topic.partition_indexes.iter().map(|index| {
                let find = |()| shard.view.resolve(&topic.name, Uuid::ZERO, *index);
                (allowed.clone().and_then(find), ())
            });
            let items = items.collect();
            (topic, items)
        });
        let answers = shard.scatter(topics, active).await.into_iter().map(|(topic, found)| {
            let partitions = topic.partition_indexes.iter().zip(found).map(|(index, found)| {
                let response = PartitionResponse::default().with_partition_index(*index);
                match found {
                    Ok(active) => {
                        response.with_active_producers(active.iter().map(state).collect())
                    }
                    Err(refusal) => response
                        .with_error_code(refusal.code as i16)
                        .with_error_message(Some(string(refusal.text()))),
                }
            });
            let partitions = partitions.collect();
            TopicResponse::default().with_name(topic.name).with_partitions(partitions)
        });
        DescribeProducersResponse::default().with_topics(answers.collect())
    }
}

impl Handler for DescribeProducersRequest {
    const REFUSED: Option<Refused<Self>> = None;
    const CHANGES: Option<Changes<Self>> = None;

    fn questions<'a>(request: &'a Self, ask: &mut Questions<'a>) {
        for topic in &request.topics {
            ask.topic(AclOperation::Read, &topic.name);
        }
    }

    fn errors(response: &DescribeProducersResponse) -> impl Iterator<Item = i16> {
        let partitions = response.topics.iter().flat_map(|topic| &topic.partitions);
        partitions.map(|partition| partition.error_code)
    }
}

/// Keeps the first mention of each partition. Each repeat takes four bytes, and would copy all producers of the partition.
fn without_repeats(mut topics: Vec<TopicRequest>) -> Vec<TopicRequest> {
    let mut seen: HashMap<_, HashSet<i32>> = HashMap::new();
    for topic in &mut topics {
        let indexes = seen.entry(topic.name.clone()).or_default();
        topic.partition_indexes.retain(|index| indexes.insert(*index));
    }
    topics
}

async fn active(partition: Rc<Partition>, (): ()) -> Result<Vec<ActiveProducer>, Refusal> {
    Ok(partition.log.producers())
}

fn state(producer: &ActiveProducer) -> ProducerState {
    ProducerState::default()
        .with_producer_id(ProducerId(producer.id.0))
        .with_producer_epoch(i32::from(producer.epoch))
        .with_last_sequence(producer.last_sequence)
        .with_last_timestamp(producer.last_timestamp.0)
        .with_coordinator_epoch(producer.coordinator_epoch)
        .with_current_txn_start_offset(producer.transaction_start.map_or(-1, |start| start.0))
}

#[cfg(test)]
mod tests {
    use super::{TopicRequest, without_repeats};
    use flowstone_wire::topic_name;

    fn topic(name: &str, indexes: &[i32]) -> TopicRequest {
        TopicRequest::default().with_name(topic_name(name)).with_partition_indexes(indexes.to_vec())
    }

    #[test]
    fn a_repeated_partition_is_described_once() {
        let asked = vec![topic("a", &[0, 1, 0]), topic("b", &[0]), topic("a", &[1, 2])];
        let want = vec![topic("a", &[0, 1]), topic("b", &[0]), topic("a", &[2])];
        assert_eq!(without_repeats(asked), want);
    }
}
