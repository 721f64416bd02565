//! The start offsets of a share group, which `flowstone groups` treats like committed offsets.

use std::collections::BTreeMap;

use flowstone_runtime::block_on;
use flowstone_wire::messages::delete_share_group_offsets_request::DeleteShareGroupOffsetsRequestTopic;
use flowstone_wire::messages::{DeleteShareGroupOffsetsRequest, GroupId};
use flowstone_wire::{string, topic_name};

use crate::client::Cluster;
use crate::failure::{Failure, check};

/// A number for each partition, by topic.
pub type Offsets = BTreeMap<String, BTreeMap<i32, i64>>;

/// The start offsets of the partitions that have one.
pub fn start_offsets(cluster: &mut Cluster, group: &str) -> Result<Offsets, Failure> {
    let node = cluster.coordinator(group)?;
    let mut offsets = Offsets::new();
    for ((topic, index), (start, _)) in block_on(cluster.share_offsets(node, group))? {
        if start >= 0 {
            offsets.entry(topic).or_default().insert(index, start);
        }
    }
    Ok(offsets)
}

/// Sets start offsets.
pub fn reset(cluster: &mut Cluster, group: &str, offsets: &Offsets) -> Result<(), Failure> {
    let node = cluster.coordinator(group)?;
    let offsets = offsets.iter().flat_map(|(topic, offsets)| {
        offsets.iter().map(move |(index, offset)| (topic, *index, *offset))
    });
    Ok(block_on(cluster.set_share_offsets(node, group, offsets))?)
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
