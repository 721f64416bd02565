//! OffsetCommit (key 8): stores a group's offsets. The answer comes once they are on stable storage.
//!
//! The next commit of the connection does not wait for that answer. The coordinator gets them in order.

use super::group_words::{code, committed_topic, existing_offsets, optional, text};
use super::handler::{Call, Changes, Fetching, Handler, Questions, Refused, Serve, response_to};
use super::offset_resets;
use crate::coordinator::group_calls::begin_commit;
use crate::coordinator::recovered_ends;
use flowstone_base::refusal::Refusal;
use flowstone_coordinators::{Answer, CommitTopic, OffsetCommit, TopicResult};
use flowstone_metadata::{Image, Topic};
use flowstone_quotas::Kind;
use flowstone_shard::connections::replies::Pending;
use flowstone_shard::quotas::enforce;
use flowstone_types::{AclOperation, AclResource};
use flowstone_wire::messages::offset_commit_request::OffsetCommitRequestTopic;
use flowstone_wire::messages::offset_commit_response::{
    OffsetCommitResponsePartition, OffsetCommitResponseTopic,
};
use flowstone_wire::messages::{OffsetCommitRequest, OffsetCommitResponse};
use flowstone_wire::{ErrorCode, topic_name};
use std::future::ready;
use std::rc::Rc;

/// No request overlaps a larger one, which so keeps its share of the memory until it is answered.
const OVERLAPPED_BYTES_MAX: usize = 16 << 10;

impl Serve for OffsetCommitRequest {
    /// Answers for every partition, once the offsets are stored. Partitions that do not exist get an error.
    async fn serve(request: Self, call: Call<'_>, _: Fetching<'_>) -> Pending {
        let Call { broker, shard, client, reply_to, began, .. } = call;
        let (commit, mut response) = check(&request, call);
        drop(request); // It holds its frame.
        if commit.topics.is_empty() {
            return call.reply(response_to::<Self>(response));
        }
        if offset_resets::is_audited(&commit, call) {
            fill(&mut response, results_of(Box::pin(offset_resets::commit(commit, call)).await));
            return call.reply(response_to::<Self>(response));
        }
        let is_small = client.limits.request_bytes <= OVERLAPPED_BYTES_MAX;
        let is_asynchronous = is_small && client.commit_pace.may_wait();
        let answer = begin_commit(broker, client.as_owner(), commit, is_asynchronous).await;
        response.throttle_time_ms = enforce::charge(shard, client, &[Kind::Request], || 0);
        let shard = Rc::clone(shard);
        let reply: Pending = Box::pin(async move {
            fill(&mut response, results_of(answer.await));
            response_to::<Self>(response).encode(&shard, reply_to, began)
        });
        if is_small { reply } else { Box::pin(ready(reply.await)) }
    }
}

impl Handler for OffsetCommitRequest {
    const REFUSED: Option<Refused<Self>> = None;
    const CHANGES: Option<Changes<Self>> = None;

    fn questions<'a>(request: &'a Self, ask: &mut Questions<'a>) {
        ask.group(AclOperation::Read, &request.group_id);
        for topic in &request.topics {
            ask.topic_or_id(AclOperation::Read, &topic.name, topic.topic_id);
        }
    }

    fn errors(response: &OffsetCommitResponse) -> impl Iterator<Item = i16> {
        let partitions = response.topics.iter().flat_map(|topic| &topic.partitions);
        partitions.map(|partition| partition.error_code)
    }
}

/// From this version on, topics have ids and no names (KIP-848).
const IDS_SINCE: i16 = 10;

/// What the coordinator is asked for, and a response with the errors of all other partitions.
fn check(
    request: &OffsetCommitRequest,
    Call { broker, client, permissions, .. }: Call<'_>,
) -> (OffsetCommit, OffsetCommitResponse) {
    let image = broker.view.image();
    let of_group = permissions.check(AclOperation::Read, AclResource::Group, &request.group_id);
    let may = |topic: &str| permissions.check(AclOperation::Read, AclResource::Topic, topic);
    let meant: Vec<Result<&Topic, ErrorCode>> = match of_group {
        Ok(()) => request.topics.iter().map(|t| meant(client.version, &image, &may, t)).collect(),
        Err(refusal) => vec![Err(refusal.code); request.topics.len()],
    };
    let topics = meant.iter().zip(&request.topics);
    let mut commit = OffsetCommit {
        version: client.version,
        group: text(&request.group_id),
        generation: request.generation_id_or_member_epoch,
        member: text(&request.member_id),
        instance: optional(request.group_instance_id.as_ref()),
        // In versions without this field, it is -1.
        retention_ms: request.retention_time_ms,
        topics: topics.filter_map(|(topic, asked)| existing((*topic).ok()?, asked)).collect(),
    };
    recovered_ends::add_epochs(&broker.view, client, &mut commit.topics);
    (commit, unanswered(&meant, request))
}

/// The topic that a request names, or the error for all its partitions.
fn meant<'a>(
    version: i16,
    image: &'a Image,
    may: &impl Fn(&str) -> Result<(), Refusal>,
    asked: &OffsetCommitRequestTopic,
) -> Result<&'a Topic, ErrorCode> {
    let id = (version >= IDS_SINCE).then_some(asked.topic_id);
    committed_topic(image, may, &asked.name, id)
}

/// The existing partitions of a topic, with the topic's id. `None` if none exist.
fn existing(topic: &Topic, asked: &OffsetCommitRequestTopic) -> Option<CommitTopic> {
    let offsets = asked.partitions.iter().map(|it| {
        let metadata = it.committed_metadata.as_deref();
        (it.partition_index, it.committed_offset, it.committed_leader_epoch, metadata)
    });
    existing_offsets(topic, offsets)
}

/// A response in which only the partitions that exist have no error.
fn unanswered(
    topics: &[Result<&Topic, ErrorCode>],
    request: &OffsetCommitRequest,
) -> OffsetCommitResponse {
    let topics = request.topics.iter().zip(topics).map(|(asked, topic)| {
        let partitions = asked.partitions.iter().map(|one| {
            let code = match topic.map(|topic| topic.partition(one.partition_index)) {
                Ok(Some(_)) => ErrorCode::None,
                Ok(None) => ErrorCode::UnknownTopicOrPartition,
                Err(unknown) => unknown,
            };
            OffsetCommitResponsePartition::default()
                .with_partition_index(one.partition_index)
                .with_error_code(code as i16)
        });
        OffsetCommitResponseTopic::default()
            .with_name(topic_name(&asked.name)) // A copy: a slice would keep the request's frame.
            .with_topic_id(asked.topic_id)
            .with_partitions(partitions.collect())
    });
    OffsetCommitResponse::default().with_topics(topics.collect())
}

fn results_of(answer: Answer) -> Vec<TopicResult> {
    let Answer::Commit(results) = answer else { unreachable!("a commit's answer") };
    results
}

/// Gives those partitions the coordinator's results.
fn fill(response: &mut OffsetCommitResponse, results: Vec<TopicResult>) {
    let mut results = results.into_iter().flat_map(|topic| topic.partitions);
    let partitions = response.topics.iter_mut().flat_map(|topic| &mut topic.partitions);
    for partition in partitions.filter(|partition| partition.error_code == 0) {
        partition.error_code = code(results.next().expect("one result for each that exists").error);
    }
}

#[cfg(test)]
mod tests {
    use super::super::group_words::image_with;
    use super::*;
    use flowstone_coordinators::{Error, PartitionResult};
    use flowstone_types::Uuid;
    use flowstone_wire::messages::offset_commit_request::OffsetCommitRequestPartition;
    use flowstone_wire::{Api, ReplyTo};

    /// Each topic that a request means, and what the coordinator is asked for.
    fn read<'a>(
        version: i16,
        image: &'a Image,
        topics: &[OffsetCommitRequestTopic],
    ) -> (Vec<Result<&'a Topic, ErrorCode>>, Vec<CommitTopic>) {
        let may = |topic: &str| match topic {
            "secret" => Err(ErrorCode::TopicAuthorizationFailed.into()),
            _ => Ok(()),
        };
        let meant: Vec<_> = topics.iter().map(|t| meant(version, image, &may, t)).collect();
        let asked = meant.iter().zip(topics).filter_map(|(t, asked)| existing((*t).ok()?, asked));
        let asked = asked.collect();
        (meant, asked)
    }

    #[test]
    fn what_does_not_exist_fails_where_it_stands_and_the_rest_is_asked_for() {
        let image = image_with("t", 2);
        let topic = |name, partitions: &[i32]| {
            let one = |index| OffsetCommitRequestPartition::default().with_partition_index(index);
            let partitions = partitions.iter().copied().map(one).collect();
            let topic = OffsetCommitRequestTopic::default().with_name(topic_name(name));
            topic.with_partitions(partitions)
        };
        let secret = topic("secret", &[7]);
        let topics = vec![topic("nope", &[0]), topic("t", &[1, 9, 0]), topic("t", &[5]), secret];
        let (meant, asked) = read(9, &image, &topics);
        assert_eq!((asked.len(), asked[0].id), (1, Uuid(7)), "under the topic's id");
        let result = |partition, error| PartitionResult { partition, error };
        let partitions = vec![result(1, None), result(0, Some(Error::OffsetMetadataTooLarge))];
        let results =
            vec![TopicResult { name: asked[0].name.clone(), id: asked[0].id, partitions }];
        let request = OffsetCommitRequest::default().with_topics(topics);
        let mut response = unanswered(&meant, &request);
        fill(&mut response, results);
        let codes = response.topics.iter().flat_map(|topic| &topic.partitions);
        let codes: Vec<_> = codes.map(|one| (one.partition_index, one.error_code)).collect();
        assert_eq!(codes, [(0, 3), (1, 0), (9, 3), (0, 12), (5, 3), (7, 29)]);
        for version in 2..=9 {
            let reply_to = ReplyTo { api: Api::OffsetCommit, version, correlation_id: 1 };
            reply_to.encode(&response.clone().into(), &mut Vec::new()).unwrap();
        }
    }

    /// KafkaApis: an id that no topic has is UNKNOWN_TOPIC_ID; a partition that its topic has not is
    /// unknown as before. The answer has the ids, too.
    #[test]
    fn topics_are_known_by_their_ids_since_version_10() {
        let image = image_with("t", 1);
        let topic = |id: u128, index| {
            let one = OffsetCommitRequestPartition::default().with_partition_index(index);
            OffsetCommitRequestTopic::default().with_topic_id(Uuid(id)).with_partitions(vec![one])
        };
        let topics = vec![topic(7, 0), topic(7, 4), topic(8, 0), topic(0, 0)];
        let (meant, asked) = read(10, &image, &topics);
        assert_eq!((asked.len(), &*asked[0].name), (1, "t"));
        let partitions = vec![PartitionResult { partition: 0, error: None }];
        let results =
            vec![TopicResult { name: asked[0].name.clone(), id: asked[0].id, partitions }];
        let request = OffsetCommitRequest::default().with_topics(topics);
        let mut response = unanswered(&meant, &request);
        fill(&mut response, results);
        let told: Vec<_> = response
            .topics
            .iter()
            .map(|topic| (topic.topic_id.0, topic.partitions[0].error_code))
            .collect();
        assert_eq!(told, [(7, 0), (7, 3), (8, 100), (0, 100)]);
        let reply_to = ReplyTo { api: Api::OffsetCommit, version: 10, correlation_id: 1 };
        reply_to.encode(&response.into(), &mut Vec::new()).unwrap();
    }
}
