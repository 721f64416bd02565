//! The offsets that all groups of one cluster have in some topics, whether the mirror copies these groups or not.
//!
//! A broker deletes them with their topic. So a return keeps them in the fork topic meanwhile.

use std::collections::BTreeMap;

use flowstone_client::{
    Cluster, Committed, Error, GroupOffsets, ListedGroup, Network, Topic, check,
};
use flowstone_types::CONSUMER_OFFSETS;
use flowstone_wire::messages::MetadataRequest;
use flowstone_wire::messages::metadata_request::MetadataRequestTopic;
use flowstone_wire::{ErrorCode, topic_name};

use super::requests;

/// A group, and its offsets in the wanted topics.
pub struct Group {
    pub listed: ListedGroup,
    pub offsets: GroupOffsets,
}

/// The groups that have offsets in the wanted topics.
pub async fn groups_in(
    cluster: &mut Cluster<impl Network>,
    is_wanted: impl Fn(&str) -> bool,
) -> Result<Vec<Group>, Error> {
    let read = async |cluster: &mut Cluster<_>| {
        cluster.refresh(None).await?;
        // No broker lists the groups of a partition that has no leader.
        if let Some(offsets) = cluster.topics().get(CONSUMER_OFFSETS) {
            offsets.by_leader(&offsets.indices())?;
        }
        let mut groups = Vec::new();
        for broker in cluster.brokers.keys().copied().collect::<Vec<_>>() {
            for listed in cluster.groups_of(broker).await? {
                let mut offsets =
                    requests::offsets(cluster, broker, &listed.name, listed.is_share).await?;
                offsets.retain(|(topic, _), _| is_wanted(topic));
                groups.extend((!offsets.is_empty()).then_some(Group { listed, offsets }));
            }
        }
        Ok(groups)
    };
    cluster.retry(cluster.timeout, read).await
}

/// Why the offsets of a group with members cannot be kept.
pub fn has_members(group: &str, topic: &str) -> String {
    format!(
        "the group {group} has members, so its offsets in {topic} cannot be kept while the topic is created again. Stop its consumers"
    )
}

/// Gives each group the offsets in topic `to` that it has in topic `from`, but none beyond `ends`.
pub async fn carry_offsets(
    cluster: &mut Cluster<impl Network>,
    from: &str,
    to: &Topic,
    ends: &BTreeMap<i32, i64>,
) -> Result<(), Error> {
    for Group { listed, offsets } in groups_in(cluster, |it| it == from).await? {
        let offsets = offsets.into_iter().filter_map(|((_, index), it)| {
            let offset = it.offset.min(*ends.get(&index)?);
            Some(((to.name.clone(), index), Committed { offset, ..it }))
        });
        let offsets: GroupOffsets = offsets.collect();
        let commit = async |cluster: &mut Cluster<_>| {
            let coordinator = cluster.coordinator(&listed.name).await?;
            check_knows(cluster, coordinator, to).await?;
            requests::set_offsets(cluster, coordinator, &listed.name, listed.is_share, &offsets)
                .await
        };
        if !cluster.retry(cluster.timeout, commit).await? {
            return Err(Error::Invalid(has_members(&listed.name, from)));
        }
    }
    Ok(())
}

/// A coordinator that has yet to learn of the deletion of an earlier topic with this name would delete the new offsets.
async fn check_knows(
    cluster: &mut Cluster<impl Network>,
    broker: i32,
    topic: &Topic,
) -> Result<(), Error> {
    let wanted = MetadataRequestTopic::default().with_name(Some(topic_name(&topic.name)));
    let request = MetadataRequest::default()
        .with_topics(Some(vec![wanted]))
        .with_allow_auto_topic_creation(false);
    let known = cluster.call(broker, |_| request).await?.topics;
    let is_known = known.iter().any(|it| it.topic_id == topic.id);
    let code = if is_known { ErrorCode::None } else { ErrorCode::UnknownTopicOrPartition };
    check(|| format!("topic {} on broker {broker}", topic.name), code as i16, None)
}
