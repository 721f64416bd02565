//! DescribeShareGroupOffsets (key 90): the start offsets of share groups, and their lag (KIP-932, KIP-1226).

use super::handler::{Call, Changes, Handler, Questions, Refused, Respond};
use crate::broker::Broker;
use crate::metrics::ends;
use crate::share::state_messages::error_of;
use crate::share::{groups, state_calls};
use flowstone_access::Question;
use flowstone_base::refusal::Refusal;
use flowstone_coordinators::{ShareOperation, Text};
use flowstone_partition::Isolation;
use flowstone_share::{NO_OFFSET, Operation, StoredState};
use flowstone_types::{AclOperation, AclResource, PartitionId, Uuid};
use flowstone_wire::messages::share::{
    AskedGroup, AskedTopic, DescribeShareGroupOffsetsRequest, DescribeShareGroupOffsetsResponse,
    GroupOffsets, PartitionOffset, TopicOffsets,
};
use flowstone_wire::{ErrorCode, by_topic};
use std::collections::{BTreeMap, BTreeSet};
use std::future::ready;
use std::iter::once;
use std::rc::Rc;

impl Respond for DescribeShareGroupOffsetsRequest {
    /// Answers for every group. A group that is named twice gets one answer.
    async fn respond(request: Self, call: Call<'_>) -> DescribeShareGroupOffsetsResponse {
        let mut seen = BTreeSet::new();
        let mut groups = Vec::new();
        for AskedGroup { group_id, topics, .. } in request.groups {
            let group = Text::from(&*group_id);
            if seen.insert(Text::clone(&group)) {
                let described = describe(&group, topics, call).await;
                let (error_code, error_message) = error_of(&described);
                let topics = described.unwrap_or_default();
                groups.push(GroupOffsets {
                    group_id,
                    topics,
                    error_code,
                    error_message,
                    ..Default::default()
                });
            }
        }
        DescribeShareGroupOffsetsResponse { groups, ..Default::default() }
    }
}

impl Handler for DescribeShareGroupOffsetsRequest {
    const REFUSED: Option<Refused<Self>> = None;
    const CHANGES: Option<Changes<Self>> = None;

    fn questions<'a>(request: &'a Self, ask: &mut Questions<'a>) {
        for group in &request.groups {
            ask.group(AclOperation::Describe, &group.group_id);
            for topic in group.topics.iter().flatten() {
                ask.topic(AclOperation::Describe, &topic.name);
            }
        }
    }

    fn errors(response: &DescribeShareGroupOffsetsResponse) -> impl Iterator<Item = i16> {
        response.groups.iter().flat_map(|group| {
            let partitions = group.topics.iter().flat_map(|topic| &topic.partitions);
            once(group.error_code).chain(partitions.map(|partition| partition.error_code))
        })
    }
}

async fn describe(
    group: &Text,
    topics: Option<Vec<AskedTopic>>,
    call: Call<'_>,
) -> Result<Vec<TopicOffsets>, Refusal> {
    let Call { broker, permissions, .. } = call;
    groups::check_enabled(&broker.view)?;
    permissions.check(AclOperation::Describe, AclResource::Group, group)?;
    let topics = match topics {
        Some(topics) => topics,
        None => visible_topics(group, call).await?,
    };
    let image = broker.view.image();
    let find = |topic: &AskedTopic| {
        permissions.check(AclOperation::Describe, AclResource::Topic, &topic.name)?;
        Ok(image.topics.named(&topic.name).map_or(Uuid::ZERO, |topic| topic.id))
    };
    let ids: Vec<Result<Uuid, Refusal>> = topics.iter().map(find).collect();
    let mut wanted = BTreeSet::new();
    for (topic, id) in topics.iter().zip(&ids) {
        let all = id.iter().flat_map(|id| {
            topic.partitions.iter().map(|index| PartitionId { topic: *id, index: *index })
        });
        wanted.extend(all.filter(|id| image.topics.partition(*id).is_some()));
    }
    // Without the topic of share state, no group has any.
    wanted.retain(|_| state_calls::partition_of(&image, "").is_some());
    let operations = wanted.into_iter().map(|id| (id, Operation::Summary));
    let states: BTreeMap<_, _> =
        state_calls::ask_all(broker, group, operations).await.into_iter().collect();
    let begun = states.iter().filter(|(_, state)| state.as_ref().is_ok_and(has_lag));
    let ends = high_watermarks(broker, begun.map(|(id, _)| *id)).await;

    let topic = |(AskedTopic { name, partitions, .. }, id): (AskedTopic, Result<Uuid, Refusal>)| {
        let partition = |index| {
            let offset = id.clone().and_then(|topic| {
                let id = PartitionId { topic, index };
                let state =
                    states.get(&id).cloned().unwrap_or_else(|| Ok(StoredState::default()))?;
                let lag = match ends.get(&id) {
                    Some(end) => {
                        (end - state.start_offset - i64::from(state.complete_count)).max(0)
                    }
                    None if has_lag(&state) => return Err(ErrorCode::LeaderNotAvailable.into()),
                    None => -1,
                };
                let StoredState { start_offset, leader_epoch, .. } = state;
                Ok(PartitionOffset { start_offset, leader_epoch, lag, ..Default::default() })
            });
            let (error_code, error_message) = error_of(&offset);
            PartitionOffset { index, error_code, error_message, ..offset.unwrap_or_default() }
        };
        let partitions = partitions.into_iter().map(partition).collect();
        TopicOffsets { name, topic_id: id.unwrap_or(Uuid::ZERO), partitions, ..Default::default() }
    };
    Ok(topics.into_iter().zip(ids).map(topic).collect())
}

fn has_lag(state: &StoredState) -> bool {
    state.start_offset != NO_OFFSET && state.complete_count >= 0
}

/// The partitions for which the group has state, of the topics that the client may describe.
async fn visible_topics(
    group: &Text,
    Call { broker, permissions, .. }: Call<'_>,
) -> Result<Vec<AskedTopic>, Refusal> {
    let partitions =
        groups::ask_for_partitions(broker, group, ShareOperation::ListPartitions).await?;
    let named = |id, partitions| {
        Some(AskedTopic {
            name: broker.view.topic_name(id)?.to_string(),
            partitions,
            ..Default::default()
        })
    };
    let topics = by_topic(partitions.into_iter().map(|id| (id.topic, id.index)), named);
    let mut topics: Vec<_> = topics.into_iter().flatten().collect();
    let questions =
        topics.iter().map(|it| Question::new(AclOperation::Describe, AclResource::Topic, &it.name));
    permissions.foresee(questions).await;
    topics.retain(|topic| {
        permissions.allows(AclOperation::Describe, AclResource::Topic, &topic.name)
    });
    Ok(topics)
}

/// Asks the leaders of partitions where they end. A partition whose leader does not answer is left out.
async fn high_watermarks(
    broker: &Rc<Broker>,
    partitions: impl Iterator<Item = PartitionId>,
) -> BTreeMap<PartitionId, i64> {
    let image = broker.view.image();
    let mut here = Vec::new();
    let mut elsewhere = ends::Wanted::new();
    for id in partitions {
        let Some((topic, told)) = image.topics.with_id(id.topic).zip(image.topics.partition(id))
        else {
            continue;
        };
        if told.leader == broker.node.id {
            here.push((id, ()));
        } else {
            let of_leader = elsewhere.entry(told.leader).or_default();
            of_leader.entry(Text::clone(&topic.name)).or_default().insert(id.index);
        }
    }
    let look = |owner: &Rc<Broker>, id, ()| {
        let end = owner
            .replicas
            .get(id)
            .and_then(|it| it.latest_offset(None, Isolation::ReadUncommitted));
        ready(end.ok().map(|end| (id, end.0)))
    };
    let mut found: BTreeMap<_, _> =
        broker.on_owners(here, look).await.into_iter().flatten().collect();
    for (name, ends) in ends::ask(broker, elsewhere).await {
        let Some(topic) = image.topics.named(&name).map(|topic| topic.id) else { continue };
        found.extend(ends.into_iter().map(|(index, end)| (PartitionId { topic, index }, end)));
    }
    found
}
