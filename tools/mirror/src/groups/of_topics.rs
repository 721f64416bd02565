//! The offsets that all groups of one cluster have in a topic, whether the mirror copies these groups or not.
//!
//! A broker deletes them with their topic. So a return keeps them in the fork topic meanwhile.

use std::collections::BTreeMap;

use flowstone_client::{
    Cluster, Committed, Error, GroupOffsets, ListedGroup, Network, Topic, check,
};
use flowstone_wire::ErrorCode;

use super::requests;
use crate::rights::metadata_of;

/// The groups that have offsets in a topic, with these offsets.
pub async fn groups_in(
    cluster: &mut Cluster<impl Network>,
    topic: &str,
) -> Result<Vec<(ListedGroup, GroupOffsets)>, Error> {
    let read = async |cluster: &mut Cluster<_>| {
        let (mut groups, failure) = requests::groups(cluster, |_| true).await;
        groups.retain_mut(|(_, offsets)| {
            offsets.retain(|name, _| name.0 == topic);
            !offsets.is_empty()
        });
        failure.map_or(Ok(groups), Err)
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
    for (listed, offsets) in groups_in(cluster, from).await? {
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
    let known = cluster.call(broker, |_| metadata_of(&topic.name)).await?.topics;
    let is_known = known.iter().any(|it| it.topic_id == topic.id);
    let code = if is_known { ErrorCode::None } else { ErrorCode::UnknownTopicOrPartition };
    check(|| format!("topic {} on broker {broker}", topic.name), code as i16, None)
}
