//! OffsetFetch (key 9): returns a group's committed offsets. Since version 8, a request has several groups
//! (KIP-709).
//!
//! As in Kafka, a topic need not exist. If no offset was committed, the answer is -1 without an error.

use super::group_words::{code, text, wire};
use super::handler::{Call, Changes, Handler, Questions, Refused, Respond};
use crate::broker::Broker;
use crate::cluster::kept_logs;
use crate::coordinator::group_calls::{fetch_offsets, partition_of};
use crate::coordinator::recovered_ends;
use flowstone_access::Question;
use flowstone_coordinators::{
    Answer, Error, FetchTopic, FetchedOffset, FetchedTopic, OffsetFetch, Text,
};
use flowstone_metadata::Image;
use flowstone_runtime::{local, spawn};
use flowstone_security::software::Software;
use flowstone_types::{AclOperation, AclResource, PartitionId, Uuid};
use flowstone_wire::lag::UnchangedSince;
use flowstone_wire::messages::offset_fetch_request::{
    OffsetFetchRequestGroup, OffsetFetchRequestTopics,
};
use flowstone_wire::messages::offset_fetch_response::{
    OffsetFetchResponseGroup, OffsetFetchResponsePartition, OffsetFetchResponsePartitions,
    OffsetFetchResponseTopic, OffsetFetchResponseTopics,
};
use flowstone_wire::messages::{OffsetFetchRequest, OffsetFetchResponse, TopicName};
use flowstone_wire::{ErrorCode, string, topic_name};
use std::collections::BTreeMap;
use std::iter::once;
use std::rc::Rc;

/// From this version on, a request has several groups.
const GROUPS_SINCE: i16 = 8;
/// From this version on, the group has an error of its own. Before, each partition has it.
const GROUP_ERROR_SINCE: i16 = 2;

/// From this version on, topics have ids and no names (KIP-848).
const IDS_SINCE: i16 = 10;

impl Respond for OffsetFetchRequest {
    /// Answers for every group.
    async fn respond(
        request: Self,
        Call { broker, client, permissions, .. }: Call<'_>,
    ) -> OffsetFetchResponse {
        let image = broker.view.image();
        let version = client.version;
        let require_stable = request.require_stable;
        let mut groups = groups_of(version, request);
        let may_group =
            |group: &str| permissions.may(AclOperation::Describe, AclResource::Group, group);
        let refused = groups.extract_if(.., |group| !may_group(&group.group_id));
        let refused: Vec<_> = refused
            .map(|group| failed(version, group, ErrorCode::GroupAuthorizationFailed as i16))
            .collect();
        let may = |topic: &str| permissions.may(AclOperation::Describe, AclResource::Topic, topic);
        let left_out: Vec<_> =
            groups.iter_mut().map(|group| take_out(&image, version, &may, group)).collect();
        let fetches = groups.iter().map(|group| fetch(&image, group, require_stable)).collect();
        let mut results = fetch_all(broker, fetches).await;
        let found_topics = results.iter().flatten().flatten();
        permissions
            .foresee(found_topics.map(|topic| {
                Question::new(AclOperation::Describe, AclResource::Topic, &topic.name)
            }))
            .await;
        for (group, result) in groups.iter().zip(&mut results) {
            // A request for all offsets comes from a tool, which must also work while a partition is offline.
            if group.topics.is_some()
                && let Ok(topics) = result
                && let Err(error) =
                    recovered_ends::guard_until_election(&broker.view, client, topics)
            {
                *result = Err(error);
            }
        }
        let groups = groups.into_iter().zip(results).zip(left_out);
        let groups = groups.map(|((group, result), left_out)| match result {
            Ok(mut topics) => {
                if group.topics.is_none() {
                    topics.retain(|topic| {
                        permissions.allows(AclOperation::Describe, AclResource::Topic, &topic.name)
                            && !kept_logs::reserves(&image, &topic.name)
                    });
                }
                recovered_ends::lower_offsets(&broker.view.image(), &mut topics);
                tell(&image, version, found(group, topics), left_out)
            }
            Err(error @ (Error::NotCoordinator | Error::CoordinatorNotAvailable))
                if require_stable && client.runs(Software::is_librdkafka) =>
            {
                to_be_repeated(&image, version, group).with_error_code(code(Some(error)))
            }
            Err(error) => failed(version, group, code(Some(error))),
        });
        respond(version, groups.chain(refused).collect())
    }
}

impl Handler for OffsetFetchRequest {
    const REFUSED: Option<Refused<Self>> = None;
    const CHANGES: Option<Changes<Self>> = None;

    fn questions<'a>(request: &'a Self, ask: &mut Questions<'a>) {
        if request.groups.is_empty() {
            ask.group(AclOperation::Describe, &request.group_id);
            for topic in request.topics.iter().flatten() {
                ask.topic(AclOperation::Describe, &topic.name);
            }
        }
        for group in &request.groups {
            ask.group(AclOperation::Describe, &group.group_id);
            for topic in group.topics.iter().flatten() {
                ask.topic_or_id(AclOperation::Describe, &topic.name, topic.topic_id);
            }
        }
    }

    fn errors(response: &OffsetFetchResponse) -> impl Iterator<Item = i16> {
        let partitions = response.topics.iter().flat_map(|topic| &topic.partitions);
        let topics = response.groups.iter().flat_map(|group| &group.topics);
        let of_groups = topics.flat_map(|topic| &topic.partitions);
        once(response.error_code)
            .chain(partitions.map(|partition| partition.error_code))
            .chain(response.groups.iter().map(|group| group.error_code))
            .chain(of_groups.map(|partition| partition.error_code))
    }
}

/// Converts the request to the newest version's form.
fn groups_of(version: i16, request: OffsetFetchRequest) -> Vec<OffsetFetchRequestGroup> {
    if version >= GROUPS_SINCE {
        return request.groups;
    }
    let topics = request.topics.map(|topics| {
        let topics = topics.into_iter().map(|topic| {
            OffsetFetchRequestTopics::default()
                .with_name(topic.name)
                .with_partition_indexes(topic.partition_indexes)
        });
        topics.collect()
    });
    vec![OffsetFetchRequestGroup::default().with_group_id(request.group_id).with_topics(topics)]
}

/// Takes out the topics that get an error: those with unknown ids, and those that the client may not describe. Fills in
/// the names of topics that are given by id.
fn take_out(
    image: &Image,
    version: i16,
    may: &impl Fn(&str) -> bool,
    group: &mut OffsetFetchRequestGroup,
) -> Vec<(OffsetFetchRequestTopics, ErrorCode)> {
    let mut left_out = Vec::new();
    for mut topic in std::mem::take(group.topics.as_mut().unwrap_or(&mut Vec::new())) {
        if version >= IDS_SINCE {
            let Some(known) = image.topics.with_id(topic.topic_id) else {
                left_out.push((topic, ErrorCode::UnknownTopicId));
                continue;
            };
            topic.name = topic_name(&known.name);
        }
        if may(&topic.name) {
            group.topics.get_or_insert_default().push(topic);
        } else {
            left_out.push((topic, ErrorCode::TopicAuthorizationFailed));
        }
    }
    left_out
}

/// Adds the topics that were left out, with their errors. Since version 10, topics have ids: if all offsets of the group
/// were asked for, those of deleted topics are left out, because they have none.
fn tell(
    image: &Image,
    version: i16,
    mut found: OffsetFetchResponseGroup,
    left_out: Vec<(OffsetFetchRequestTopics, ErrorCode)>,
) -> OffsetFetchResponseGroup {
    if version >= IDS_SINCE {
        found.topics.retain_mut(|topic| {
            let known = image.topics.named(&topic.name);
            topic.topic_id = known.map_or(topic.topic_id, |known| known.id);
            topic.name = TopicName::default();
            known.is_some()
        });
    }
    found.topics.extend(left_out.into_iter().map(|(topic, error)| {
        let partitions = topic.partition_indexes.into_iter();
        let partitions = partitions.map(|index| nothing(index, error as i16));
        let name = if version >= IDS_SINCE { TopicName::default() } else { topic.name };
        OffsetFetchResponseTopics::default()
            .with_name(name)
            .with_topic_id(topic.topic_id)
            .with_partitions(partitions.collect())
    }));
    found
}

/// The answer for a partition without an offset.
fn nothing(index: i32, error_code: i16) -> OffsetFetchResponsePartitions {
    OffsetFetchResponsePartitions::default()
        .with_partition_index(index)
        .with_committed_offset(-1)
        .with_error_code(error_code)
}

fn fetch(image: &Image, group: &OffsetFetchRequestGroup, require_stable: bool) -> OffsetFetch {
    let topics = group.topics.as_ref().map(|topics| {
        let topics = topics.iter().map(|topic| FetchTopic {
            name: text(&topic.name),
            id: image.topics.named(&topic.name).map_or(Uuid::ZERO, |topic| topic.id),
            partitions: topic.partition_indexes.clone(),
        });
        topics.collect()
    });
    OffsetFetch {
        group: text(&group.group_id),
        member: group.member_id.as_ref().map_or_default(text),
        member_epoch: group.member_epoch,
        topics,
        require_stable,
    }
}

/// Fetches the offsets of all groups. Groups of one partition are asked for one after the other, the partitions
/// in parallel. So a long list of groups does not need as many tasks.
async fn fetch_all(
    broker: &Rc<Broker>,
    fetches: Vec<OffsetFetch>,
) -> Vec<Result<Vec<FetchedTopic>, Error>> {
    let mut results: Vec<_> = fetches.iter().map(|_| Err(Error::NotCoordinator)).collect();
    let mut by_partition: BTreeMap<PartitionId, Vec<(usize, OffsetFetch)>> = BTreeMap::new();
    for (place, fetch) in fetches.into_iter().enumerate() {
        if let Some(id) = partition_of(&broker.view.image(), &fetch.group) {
            by_partition.entry(id).or_default().push((place, fetch));
        }
    }
    let ask = |(id, fetches): (PartitionId, Vec<(usize, OffsetFetch)>)| {
        let broker = Rc::clone(broker);
        let (sender, coming) = local::oneshot();
        spawn(async move {
            let (places, fetches): (Vec<_>, Vec<_>) = fetches.into_iter().unzip();
            let fetch = move |broker: &Rc<Broker>| fetch_offsets(Rc::clone(broker), id, fetches);
            let answers = broker.call(broker.owners.of(id), fetch).await;
            drop(sender.send(places.into_iter().zip(answers)));
        });
        coming
    };
    let coming: Vec<_> = by_partition.into_iter().map(ask).collect();
    for answers in coming {
        for (place, answer) in answers.await.expect("a task runs to its end") {
            let Answer::Fetch(result) = answer else { unreachable!("an offset fetch's answer") };
            results[place] = result;
        }
    }
    results
}

fn found(group: OffsetFetchRequestGroup, topics: Vec<FetchedTopic>) -> OffsetFetchResponseGroup {
    let name = |name: &Text| TopicName(wire(name));
    let wants_times = UnchangedSince::is_asked(&group.unknown_tags);
    let partition = |found: FetchedOffset| {
        let mut partition = OffsetFetchResponsePartitions::default();
        if let Some(since) = found.unchanged_since.filter(|_| wants_times) {
            UnchangedSince(since).add_to(&mut partition.unknown_tags);
        }
        partition
            .with_partition_index(found.partition)
            .with_committed_offset(found.offset)
            .with_committed_leader_epoch(found.leader_epoch)
            .with_metadata(Some(string(found.metadata)))
            .with_error_code(code(found.error))
    };
    let topics = topics.into_iter().map(|topic| {
        OffsetFetchResponseTopics::default()
            .with_name(name(&topic.name))
            .with_partitions(topic.partitions.into_iter().map(partition).collect())
    });
    OffsetFetchResponseGroup::default().with_group_id(group.group_id).with_topics(topics.collect())
}

/// Reports each partition as unstable. After an error of the group alone, librdkafka looks for the coordinator, but does not
/// repeat the request, and never reads these partitions.
fn to_be_repeated(
    image: &Image,
    version: i16,
    group: OffsetFetchRequestGroup,
) -> OffsetFetchResponseGroup {
    let topics = group.topics.into_iter().flatten();
    let unstable = topics.map(|topic| (topic, ErrorCode::UnstableOffsetCommit)).collect();
    tell(
        image,
        version,
        OffsetFetchResponseGroup::default().with_group_id(group.group_id),
        unstable,
    )
}

fn failed(
    version: i16,
    group: OffsetFetchRequestGroup,
    error_code: i16,
) -> OffsetFetchResponseGroup {
    let response = OffsetFetchResponseGroup::default().with_group_id(group.group_id);
    if version >= GROUP_ERROR_SINCE {
        return response.with_error_code(error_code);
    }
    let topics = group.topics.into_iter().flatten().map(|topic| {
        let partitions = topic.partition_indexes.into_iter();
        let partitions = partitions.map(|index| nothing(index, error_code)).collect();
        OffsetFetchResponseTopics::default().with_name(topic.name).with_partitions(partitions)
    });
    response.with_topics(topics.collect())
}

/// Converts the answer to the form of the request's version.
fn respond(version: i16, mut groups: Vec<OffsetFetchResponseGroup>) -> OffsetFetchResponse {
    let response = OffsetFetchResponse::default();
    if version >= GROUPS_SINCE {
        return response.with_groups(groups);
    }
    let group = groups.pop().expect("old versions ask for one group");
    let partition = |one: OffsetFetchResponsePartitions| {
        OffsetFetchResponsePartition::default()
            .with_partition_index(one.partition_index)
            .with_committed_offset(one.committed_offset)
            .with_committed_leader_epoch(one.committed_leader_epoch)
            .with_metadata(one.metadata)
            .with_error_code(one.error_code)
    };
    let topics = group.topics.into_iter().map(|topic| {
        OffsetFetchResponseTopic::default()
            .with_name(topic.name)
            .with_partitions(topic.partitions.into_iter().map(partition).collect())
    });
    response.with_topics(topics.collect()).with_error_code(group.error_code)
}

#[cfg(test)]
mod tests {
    use super::super::group_words::image_with;
    use super::*;
    use flowstone_wire::messages::GroupId;
    use flowstone_wire::messages::offset_fetch_request::OffsetFetchRequestTopic;
    use flowstone_wire::{Api, ReplyTo, topic_name};

    fn old() -> OffsetFetchRequest {
        let topic = OffsetFetchRequestTopic::default()
            .with_name(topic_name("t"))
            .with_partition_indexes(vec![3]);
        let group = GroupId(string("g"));
        OffsetFetchRequest::default().with_group_id(group).with_topics(Some(vec![topic]))
    }

    fn encodes(version: i16, response: OffsetFetchResponse) {
        let reply_to = ReplyTo { api: Api::OffsetFetch, version, correlation_id: 1 };
        reply_to.encode(&response.into(), &mut Vec::new()).unwrap();
    }

    #[test]
    fn old_versions_ask_for_one_group() {
        for version in 1..8 {
            let groups = groups_of(version, old());
            assert_eq!((groups.len(), &**groups[0].group_id), (1, "g"));
            let partition = FetchedOffset {
                partition: 3,
                offset: 7,
                leader_epoch: 1,
                in_epoch: None,
                metadata: "note".to_owned(),
                unchanged_since: None,
                error: None,
            };
            let topic =
                FetchedTopic { name: Text::from("t"), id: Uuid::ZERO, partitions: vec![partition] };
            let response = respond(version, vec![found(groups[0].clone(), vec![topic])]);
            assert_eq!(response.topics[0].partitions[0].committed_offset, 7);
            assert!(response.groups.is_empty());
            encodes(version, response);
        }
    }

    /// Kafka's `OffsetFetchResponse.groupError`: before version 2 there is no error at the top.
    #[test]
    fn a_group_that_cannot_be_asked_fails_where_the_version_has_room() {
        for version in 1..=9 {
            let group = groups_of(1, old()).remove(0);
            let response = respond(version, vec![failed(version, group, 14)]);
            if version < 2 {
                let partition = &response.topics[0].partitions[0];
                assert_eq!((partition.error_code, partition.committed_offset), (14, -1));
            } else if version < 8 {
                assert_eq!((response.error_code, response.topics.len()), (14, 0));
            } else {
                assert_eq!(response.groups[0].error_code, 14);
            }
            encodes(version, response);
        }
    }

    #[test]
    fn offsets_of_topics_that_the_client_may_not_describe_are_not_fetched() {
        let image = image_with("t", 1);
        for version in [7, 9, 10] {
            let topic = OffsetFetchRequestTopics::default().with_partition_indexes(vec![0]);
            let topic = match version {
                10.. => topic.with_topic_id(Uuid(7)),
                _ => topic.with_name(topic_name("t")),
            };
            let mut group = OffsetFetchRequestGroup::default().with_topics(Some(vec![topic]));
            let left_out = take_out(&image, version, &|name| name != "t", &mut group);
            assert_eq!(fetch(&image, &group, false).topics.map(|topics| topics.len()), Some(0));
            let group = tell(&image, version, found(group, Vec::new()), left_out);
            let partition = &group.topics[0].partitions[0];
            assert_eq!((partition.error_code, partition.committed_offset), (29, -1));
            encodes(version, respond(version, vec![group]));
        }
    }

    /// KafkaApis: an id that no topic has is UNKNOWN_TOPIC_ID; of all offsets of a group, those of
    /// topics that are gone are left out.
    #[test]
    fn topics_are_known_by_their_ids_since_version_10() {
        let image = image_with("t", 1);
        let topic = |id: u128| {
            OffsetFetchRequestTopics::default()
                .with_topic_id(Uuid(id))
                .with_partition_indexes(vec![0])
        };
        let offset = |name| FetchedTopic {
            name: Text::from(name),
            id: Uuid::ZERO,
            partitions: vec![FetchedOffset {
                partition: 0,
                offset: 5,
                leader_epoch: 1,
                in_epoch: None,
                metadata: String::new(),
                unchanged_since: None,
                error: None,
            }],
        };
        let told = |mut group: OffsetFetchRequestGroup, results| {
            let left_out = take_out(&image, 10, &|_| true, &mut group);
            let asked = fetch(&image, &group, false);
            let group = tell(&image, 10, found(group, results), left_out);
            let topics = group.topics.iter().map(|topic| {
                let partition = &topic.partitions[0];
                let id = topic.topic_id.0;
                (id, partition.committed_offset, partition.error_code)
            });
            let topics: Vec<_> = topics.collect();
            encodes(10, respond(10, vec![group]));
            (asked.topics.map(|topics| topics.len()), topics)
        };
        let group = OffsetFetchRequestGroup::default();
        let some = group.clone().with_topics(Some(vec![topic(8), topic(7)]));
        assert_eq!(told(some, vec![offset("t")]), (Some(1), vec![(7, 5, 0), (8, -1, 100)]));
        let none_known = group.clone().with_topics(Some(vec![topic(8)]));
        assert_eq!(told(none_known, vec![]), (Some(0), vec![(8, -1, 100)]), "not all of them");
        let all = group.with_topics(None);
        assert_eq!(told(all, vec![offset("gone"), offset("t")]), (None, vec![(7, 5, 0)]));
    }
}
