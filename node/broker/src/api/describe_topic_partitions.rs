//! DescribeTopicPartitions (key 75, KIP-966): topics and their partitions, in pages.

use super::handler::{Call, Changes, Handler, Questions, Refused, Respond};
use super::metadata::{broker_id, first_topics_bytes, why_unknown};
use flowstone_access::Question;
use flowstone_metadata::{Image, Partition, Topic};
use flowstone_security::permissions::Permissions;
use flowstone_shard::brokers::Replicas;
use flowstone_types::{AclOperation, AclResource, NodeId, is_internal_topic};
use flowstone_wire::messages::describe_topic_partitions_response::{
    Cursor, DescribeTopicPartitionsResponsePartition, DescribeTopicPartitionsResponseTopic,
};
use flowstone_wire::messages::{
    BrokerId, DescribeTopicPartitionsRequest, DescribeTopicPartitionsResponse,
};
use flowstone_wire::{ErrorCode, topic_name};
use std::collections::BTreeSet;
use std::sync::Arc;

impl Respond for DescribeTopicPartitionsRequest {
    async fn respond(
        request: Self,
        Call { shard, client, permissions, .. }: Call<'_>,
    ) -> DescribeTopicPartitionsResponse {
        let partitions_max = shard.node.config.settings.describe_partitions_max;
        handle(partitions_max, &shard.view.image(), client.listener, permissions, &request)
    }
}

impl Handler for DescribeTopicPartitionsRequest {
    const REFUSED: Option<Refused<Self>> = None;
    const CHANGES: Option<Changes<Self>> = None;

    fn questions<'a>(request: &'a Self, ask: &mut Questions<'a>) {
        let describe = |name| Question::new(AclOperation::Describe, AclResource::Topic, name);
        if request.topics.is_empty() {
            let from = request.cursor.as_ref().map_or("", |cursor| &cursor.topic_name);
            // The topic of the cursor may have no partition left. Each other one takes room in the response.
            let mut room = request.response_partition_limit.max(1) as usize;
            let image = ask.image;
            for topic in image.topics.iter_from(from) {
                let describe = describe(&*topic.name);
                ask.add(describe);
                if room > 0 && ask.is_allowed(describe) {
                    ask.extend(describe.each_operation());
                    if &*topic.name != from {
                        room = room.saturating_sub(topic.partition_count());
                    }
                }
            }
        }
        for describe in request.topics.iter().map(|topic| describe(&**topic.name)) {
            ask.add(describe);
            if ask.is_allowed(describe) {
                ask.extend(describe.each_operation());
            }
        }
    }

    fn response_bytes(request: &Self, Call { shard, .. }: Call<'_>) -> usize {
        let image = shard.view.image();
        if request.topics.is_empty() {
            return first_topics_bytes(image.topics.iter());
        }
        first_topics_bytes(request.topics.iter().filter_map(|it| image.topics.named(&it.name)))
    }

    fn errors(response: &DescribeTopicPartitionsResponse) -> impl Iterator<Item = i16> {
        response.topics.iter().map(|topic| topic.error_code)
    }
}

/// Answers with one page of up to `partitions_max` partitions, and the cursor of the next one.
fn handle(
    partitions_max: i32,
    image: &Image,
    listener: &str,
    permissions: &Permissions<'_>,
    request: &DescribeTopicPartitionsRequest,
) -> DescribeTopicPartitionsResponse {
    let mut room = request.response_partition_limit.clamp(1, partitions_max) as usize;
    let named: BTreeSet<String> = request.topics.iter().map(|t| t.name.to_string()).collect();
    let (from_topic, mut from_partition) = match &request.cursor {
        Some(cursor) => (cursor.topic_name.to_string(), cursor.partition_index),
        None => (String::new(), 0),
    };
    let is_elsewhere =
        request.cursor.is_some() && !named.is_empty() && !named.contains(&from_topic);
    if is_elsewhere || from_partition < 0 {
        return invalid(request);
    }
    let mut refused = Vec::new();
    // Topics are sorted by name, so that a name can serve as the cursor.
    let topics: Vec<(String, Option<Arc<Topic>>)> = if named.is_empty() {
        let topics = image.topics.iter_from(&from_topic);
        topics.map(|topic| (topic.name.to_string(), Some(Arc::clone(topic)))).collect()
    } else {
        let may = |name: &String| {
            let may = permissions.may(AclOperation::Describe, AclResource::Topic, name);
            if !may {
                refused.push(refuse(name));
            }
            may
        };
        let topics = named.into_iter().filter(|name| *name >= from_topic).filter(may);
        topics.map(|name| (name.clone(), image.topics.named(&name).cloned())).collect()
    };
    let replicas = Replicas::new(image, listener);
    let mut response = DescribeTopicPartitionsResponse::default();
    for (name, topic) in topics {
        // Of named topics, only those that the client may describe are left.
        if request.topics.is_empty()
            && !permissions.allows(AclOperation::Describe, AclResource::Topic, &name)
        {
            continue;
        }
        let first = if name == from_topic { std::mem::take(&mut from_partition) } else { 0 };
        if room == 0 {
            response.next_cursor = Some(cursor(&name, first));
            break;
        }
        let Some(topic) = topic else {
            response.topics.push(unknown(permissions, &name));
            continue;
        };
        let count = topic.partition_count();
        let partitions: Vec<_> = topic
            .partitions()
            .skip(first as usize)
            .take(room)
            .map(|(index, partition)| describe(&replicas, index, partition))
            .collect();
        room -= partitions.len();
        let next = first as usize + partitions.len();
        response.topics.push(
            DescribeTopicPartitionsResponseTopic::default()
                .with_name(Some(topic_name(&name)))
                .with_topic_id(topic.id)
                .with_is_internal(is_internal_topic(&name))
                .with_topic_authorized_operations(permissions.operations(AclResource::Topic, &name))
                .with_partitions(partitions),
        );
        if next < count {
            response.next_cursor = Some(cursor(&name, next as i32));
            break;
        }
    }
    response.topics.append(&mut refused);
    response
}

/// The answer for a topic that the client may not describe. It does not tell whether the topic exists.
fn refuse(name: &str) -> DescribeTopicPartitionsResponseTopic {
    DescribeTopicPartitionsResponseTopic::default()
        .with_error_code(ErrorCode::TopicAuthorizationFailed as i16)
        .with_name(Some(topic_name(name)))
}

/// The answer to a cursor that no page has: INVALID_REQUEST for each topic.
fn invalid(request: &DescribeTopicPartitionsRequest) -> DescribeTopicPartitionsResponse {
    let topics = request.topics.iter().map(|topic| {
        DescribeTopicPartitionsResponseTopic::default()
            .with_error_code(ErrorCode::InvalidRequest as i16)
            .with_name(Some(topic.name.clone()))
    });
    DescribeTopicPartitionsResponse::default().with_topics(topics.collect())
}

fn cursor(topic: &str, partition: i32) -> Cursor {
    Cursor::default().with_topic_name(topic_name(topic)).with_partition_index(partition)
}

fn unknown(permissions: &Permissions<'_>, name: &str) -> DescribeTopicPartitionsResponseTopic {
    DescribeTopicPartitionsResponseTopic::default()
        .with_error_code(why_unknown(name) as i16)
        .with_name(Some(topic_name(name)))
        .with_is_internal(is_internal_topic(name))
        .with_topic_authorized_operations(permissions.operations(AclResource::Topic, name))
}

fn describe(
    replicas: &Replicas<'_>,
    index: i32,
    partition: &Partition,
) -> DescribeTopicPartitionsResponsePartition {
    let ids =
        |nodes: &[NodeId]| -> Vec<BrokerId> { nodes.iter().copied().map(broker_id).collect() };
    DescribeTopicPartitionsResponsePartition::default()
        .with_partition_index(index)
        .with_leader_id(broker_id(replicas.leader(partition).unwrap_or(NodeId::NONE)))
        .with_leader_epoch(partition.leader_epoch.0)
        .with_replica_nodes(ids(&partition.replicas))
        .with_isr_nodes(ids(&partition.isr))
        .with_eligible_leader_replicas(Some(ids(&partition.eligible)))
        .with_last_known_elr(Some(ids(&partition.last_known)))
        .with_offline_replicas(replicas.offline(partition).map(broker_id).collect())
}

#[cfg(test)]
mod tests {
    use super::super::group_words::image_with;
    use super::*;
    use flowstone_base::cluster_view::ClusterView;
    use flowstone_config::Config;
    use flowstone_security::Security;
    use flowstone_shard::connections::client::Client;
    use flowstone_wire::messages::describe_topic_partitions_request::{
        Cursor as AskedCursor, TopicRequest,
    };

    /// Each topic with its error code and number of partitions, and where the next page begins.
    type Page = (Vec<(String, i16, usize)>, Option<(String, i32)>);

    /// Asks for these topics, two partitions a page.
    fn page(names: &[&str], from: Option<(&str, i32)>) -> Page {
        let topics = names.iter().map(|name| TopicRequest::default().with_name(topic_name(name)));
        let from = from.map(|(topic, partition)| {
            AskedCursor::default()
                .with_topic_name(topic_name(topic))
                .with_partition_index(partition)
        });
        let request = DescribeTopicPartitionsRequest::default()
            .with_topics(topics.collect())
            .with_response_partition_limit(2)
            .with_cursor(from);
        let config = Config::dev("data", 9092, &[]).expect("the defaults are right").config;
        let view = ClusterView::new(&config);
        let security = Security::new(&config);
        let client = Client::new(([127, 0, 0, 1], 1).into(), "PLAINTEXT", false);
        let permissions = Permissions::new(&view, &client, "", &security);
        let response = handle(2000, &image_with("t", 3), "PLAINTEXT", &permissions, &request);
        let topics = response.topics.into_iter().map(|topic| {
            (topic.name.unwrap().to_string(), topic.error_code, topic.partitions.len())
        });
        let next = response.next_cursor;
        (topics.collect(), next.map(|next| (next.topic_name.to_string(), next.partition_index)))
    }

    #[test]
    fn a_full_page_ends_before_an_unknown_topic_too() {
        let told = |name: &str, code, partitions| (name.to_owned(), code, partitions);
        let next = |name: &str, partition| Some((name.to_owned(), partition));
        let names = ["u", "t", "a"];
        let first = vec![told("a", 3, 0), told("t", 0, 2)];
        assert_eq!(page(&names, None), (first, next("t", 2)));
        assert_eq!(page(&names, Some(("t", 2))), (vec![told("t", 0, 1), told("u", 3, 0)], None));
        assert_eq!(page(&names, Some(("t", 1))), (vec![told("t", 0, 2)], next("u", 0)));
        assert_eq!(page(&names, Some(("u", 0))), (vec![told("u", 3, 0)], None));
    }

    #[test]
    fn a_cursor_names_one_of_the_topics_and_a_partition() {
        let invalid = (vec![("t".to_owned(), 42, 0)], None);
        assert_eq!(page(&["t"], Some(("a", 0))), invalid);
        assert_eq!(page(&["t"], Some(("u", 0))), invalid);
        assert_eq!(page(&["t"], Some(("t", -1))), invalid);
        let all_after = (vec![("t".to_owned(), 0, 2)], Some(("t".to_owned(), 2)));
        assert_eq!(page(&[], Some(("a", 0))), all_after, "where all are meant, it need not exist");
    }
}
