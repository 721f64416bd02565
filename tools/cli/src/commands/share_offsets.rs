//! The start offsets of a share group, which `flowstone groups` treats like committed offsets.

use std::collections::BTreeMap;

use flowstone_wire::messages::alter_share_group_offsets_request::{
    AlterShareGroupOffsetsRequestPartition, AlterShareGroupOffsetsRequestTopic,
};
use flowstone_wire::messages::delete_share_group_offsets_request::DeleteShareGroupOffsetsRequestTopic;
use flowstone_wire::messages::share::AskedGroup;
use flowstone_wire::messages::{
    AlterShareGroupOffsetsRequest, DeleteShareGroupOffsetsRequest,
    DescribeShareGroupOffsetsRequest, GroupId,
};
use flowstone_wire::{string, topic_name};

use crate::client::Cluster;
use crate::failure::{Failure, check};

/// A number for each partition, by topic.
pub type Offsets = BTreeMap<String, BTreeMap<i32, i64>>;

/// The start offsets, and the number of records from there on that are not done.
pub fn offsets_and_lags(cluster: &mut Cluster, group: &str) -> Result<(Offsets, Offsets), Failure> {
    let node = cluster.coordinator(group)?;
    let groups = vec![AskedGroup { group_id: group.to_owned(), ..AskedGroup::default() }];
    let response = cluster
        .call(node, |_| DescribeShareGroupOffsetsRequest { groups, ..Default::default() })?;
    let (mut offsets, mut lags) = (Offsets::new(), Offsets::new());
    for found in response.groups {
        check(|| format!("group {group}"), found.error_code, found.error_message.as_deref())?;
        for topic in found.topics {
            for partition in topic.partitions {
                let what =
                    || format!("offset of {}-{} in group {group}", topic.name, partition.index);
                check(what, partition.error_code, partition.error_message.as_deref())?;
                for (all, number) in
                    [(&mut offsets, partition.start_offset), (&mut lags, partition.lag)]
                {
                    if number >= 0 {
                        all.entry(topic.name.clone()).or_default().insert(partition.index, number);
                    }
                }
            }
        }
    }
    Ok((offsets, lags))
}

/// Sets start offsets.
pub fn reset(cluster: &mut Cluster, group: &str, offsets: &Offsets) -> Result<(), Failure> {
    let partition = |(index, offset): (&i32, &i64)| {
        AlterShareGroupOffsetsRequestPartition::default()
            .with_partition_index(*index)
            .with_start_offset(*offset)
    };
    let topics = offsets.iter().map(|(name, offsets)| {
        AlterShareGroupOffsetsRequestTopic::default()
            .with_topic_name(topic_name(name))
            .with_partitions(offsets.iter().map(partition).collect())
    });
    let request = AlterShareGroupOffsetsRequest::default().with_group_id(GroupId(string(group)));
    let node = cluster.coordinator(group)?;
    let response = cluster.call(node, |_| request.with_topics(topics.collect()))?;
    check(|| format!("group {group}"), response.error_code, response.error_message.as_deref())?;
    for topic in &response.responses {
        for partition in &topic.partitions {
            let what = || {
                format!(
                    "offset of {}-{} in group {group}",
                    topic.topic_name.as_str(),
                    partition.partition_index
                )
            };
            check(what, partition.error_code, partition.error_message.as_deref())?;
        }
    }
    Ok(())
}

/// Deletes the offsets of whole topics.
pub fn delete(cluster: &mut Cluster, group: &str, topics: &[&str]) -> Result<(), Failure> {
    let topics = topics.iter().map(|name| {
        DeleteShareGroupOffsetsRequestTopic::default().with_topic_name(topic_name(name))
    });
    let request = DeleteShareGroupOffsetsRequest::default().with_group_id(GroupId(string(group)));
    let node = cluster.coordinator(group)?;
    let response = cluster.call(node, |_| request.with_topics(topics.collect()))?;
    check(|| format!("group {group}"), response.error_code, response.error_message.as_deref())?;
    response.responses.iter().try_for_each(|topic| {
        let what = || format!("offsets of {} in group {group}", topic.topic_name.as_str());
        check(what, topic.error_code, topic.error_message.as_deref())
    })
}
